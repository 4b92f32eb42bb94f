//! Which nodes answered clients through the floating address, and when.

use super::hosts::Period;
use super::{Kind, ResponderIdentity, ResponseRecord};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use twinsite_model::NodeName;

/// Responses of a node that are at most this far apart form one period.
const TOGETHER: Duration = Duration::from_millis(100);
/// Maximum number of periods kept per node.
const PERIODS_MAX: usize = 10_000;

/// Returns the periods of consecutive responses of each node, up to `until`. Responses under a
/// replaced token are left out: they belong to kept connections, whose packets the owner sends.
pub fn by_node(answers: &[ResponseRecord], until: Instant) -> BTreeMap<NodeName, Vec<Period>> {
    let mut moments: BTreeMap<&NodeName, Vec<Instant>> = BTreeMap::new();
    let mut newest = None;
    for answer in answers
        .iter()
        .filter(|answer| answer.floating && answer.received <= until)
    {
        let is_current =
            |it: &&ResponderIdentity| answer.kind == Kind::NewConnection || it.token >= newest;
        if let Some(identity) = answer.identity.as_ref().filter(is_current) {
            newest = newest.max(identity.token);
            moments
                .entry(&identity.node)
                .or_default()
                .push(answer.received);
        }
    }

    moments
        .into_iter()
        .map(|(node, moments)| (node.clone(), periods(moments)))
        .collect()
}

fn periods(mut moments: Vec<Instant>) -> Vec<Period> {
    moments.sort_unstable();
    let mut periods: Vec<Period> = Vec::new();
    for moment in moments {
        let kept = periods.len();
        match periods.last_mut() {
            Some(period) if moment.duration_since(period.to) <= TOGETHER => period.to = moment,
            _ if kept < PERIODS_MAX => periods.push(Period {
                from: moment,
                to: moment,
            }),
            _ => break,
        }
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::{Kind, ResponderIdentity};

    #[test]
    fn periods_are_split_by_pauses_and_by_node() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let answer = |node: &str, ms, floating| ResponseRecord {
            kind: Kind::NewConnection,
            sent: None,
            received: at(ms),
            identity: Some(ResponderIdentity {
                node: node.parse().unwrap(),
                token: None,
            }),
            floating,
        };

        let answers = [
            answer("gra-1", 90, true),
            answer("gra-1", 10, true),
            answer("gra-1", 191, true),
            answer("sbg-1", 200, true),
            answer("sbg-1", 220, false),
            answer("sbg-1", 900, true),
            ResponseRecord {
                identity: None,
                ..answer("gra-1", 195, true)
            },
        ];

        let found = by_node(&answers, at(500));
        let period = |from, to| Period {
            from: at(from),
            to: at(to),
        };
        let expected = [
            (
                "gra-1".parse().unwrap(),
                vec![period(10, 90), period(191, 191)],
            ),
            ("sbg-1".parse().unwrap(), vec![period(200, 200)]),
        ];
        assert_eq!(found, BTreeMap::from(expected));
    }
}
