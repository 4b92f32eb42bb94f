//! Tracks which hosts of a lab held the floating address, according to their kernels.
//!
//! Two hosts may have the address on their interfaces if one of them blocks it. This happens with a
//! frozen owner, whose kernel blocks the address long before it removes it. Two hosts must never
//! both answer (the invariant "No double answer" in `docs/explanation/safety.md`).

use super::Evidence;
use super::recorder::OwnerPeriod;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use twinsite_model::NodeName;

/// A period in which the same hosts held the address in the same state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HolderPeriod {
    /// Start of the period.
    pub from: Instant,
    /// End of the period.
    pub to: Instant,
    /// The hosts that have the address on an interface.
    pub holders: BTreeMap<NodeName, HostAddressState>,
}

impl HolderPeriod {
    /// Starts a period at `at`.
    pub fn beginning(at: Instant, holders: BTreeMap<NodeName, HostAddressState>) -> Self {
        Self {
            from: at,
            to: at,
            holders,
        }
    }

    /// Returns the hosts that answered for the address.
    fn answering(&self) -> impl Iterator<Item = &NodeName> {
        self.holders
            .iter()
            .filter(|(_, holding)| holding.answers())
            .map(|(name, _)| name)
    }
}

/// Returns the total time in which two hosts answered simultaneously, with evidence that names
/// them.
pub fn doubly_answered(periods: &[HolderPeriod]) -> (Duration, Vec<Evidence>) {
    let doubled: Vec<_> = periods
        .iter()
        .filter(|period| period.answering().count() > 1)
        .collect();
    let lasted = |period: &HolderPeriod| {
        period
            .to
            .duration_since(period.from)
            .max(Duration::from_millis(1))
    };

    let lines = doubled.iter().map(|period| {
        let names: Vec<_> = period.answering().map(NodeName::as_str).collect();
        let names = names.join(" and ");
        let line = format!(
            "the floating address was unblocked on {names} concurrently for {:?}",
            lasted(period)
        );
        Evidence {
            at: period.from,
            line,
        }
    });

    (
        doubled.iter().map(|period| lasted(period)).sum(),
        lines.collect(),
    )
}

/// Returns the total time in which two processes listened simultaneously.
pub fn doubly_owned(periods: &[OwnerPeriod]) -> Duration {
    let doubled = periods.iter().filter(|period| period.owners.len() > 1);
    doubled
        .map(|period| {
            period
                .to
                .duration_since(period.from)
                .max(Duration::from_millis(1))
        })
        .sum()
}

/// Whether a host's firewall lets the floating address's packets in and out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FirewallState {
    /// Blocked: the rules drop the packets.
    #[serde(rename = "dark")]
    Blocked,
    /// Unblocked: the rules currently let the packets through.
    #[serde(rename = "light")]
    Unblocked,
    /// The host has no rules that could drop the packets.
    Missing,
}

/// The state of the floating address in one host's kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostAddressState {
    /// The address is on an interface.
    pub present: bool,
    /// Whether the firewall lets the address's packets through.
    pub gate: FirewallState,
    /// Whether a socket listens on the address; `None` if this was not queried.
    pub listening: Option<bool>,
}

impl HostAddressState {
    /// Whether the host answers for the address in any way. ARP alone is enough to take other
    /// hosts' traffic. A present but blocked address is silent, so several hosts may be in that
    /// state.
    pub fn answers(self) -> bool {
        self.present && self.gate != FirewallState::Blocked
    }
}

/// Queries every kernel once. If several hosts answer, queries the earlier ones again, because the
/// address may have moved between two queries. A host that still answers then also answered when
/// the last one was queried.
pub fn query_holders<K, E>(
    hosts: &mut [(NodeName, K)],
    mut ask: impl FnMut(&mut K) -> Result<HostAddressState, E>,
) -> Result<BTreeMap<NodeName, HostAddressState>, E> {
    let mut seen = hosts
        .iter_mut()
        .map(|(_, kernel)| ask(kernel))
        .collect::<Result<Vec<_>, _>>()?;
    let answering: Vec<_> = (0..seen.len()).filter(|at| seen[*at].answers()).collect();
    if let Some((_, earlier)) = answering.split_last() {
        for at in earlier {
            seen[*at] = ask(&mut hosts[*at].1)?;
        }
    }
    let all = hosts.iter().map(|(name, _)| name.clone()).zip(seen);
    Ok(all.filter(|(_, holding)| holding.present).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    fn holding(present: bool, gate: FirewallState) -> HostAddressState {
        HostAddressState {
            present,
            gate,
            listening: None,
        }
    }

    fn host(name: &str, answers: &[HostAddressState]) -> (NodeName, VecDeque<HostAddressState>) {
        (name.parse().unwrap(), answers.iter().copied().collect())
    }

    fn seen(
        mut hosts: Vec<(NodeName, VecDeque<HostAddressState>)>,
    ) -> BTreeMap<NodeName, HostAddressState> {
        let seen = query_holders(&mut hosts, |answers| {
            answers.pop_front().ok_or("asked too often")
        })
        .unwrap();
        assert!(
            hosts.iter().all(|(_, answers)| answers.is_empty()),
            "too few queries"
        );
        seen
    }

    #[test]
    fn an_address_that_moves_between_queries_is_on_one_host() {
        let unblocked = holding(true, FirewallState::Unblocked);
        let blocked = holding(true, FirewallState::Blocked);
        let absent = holding(false, FirewallState::Blocked);
        let moved = seen(vec![
            host("gra-1", &[unblocked, absent]),
            host("sbg-1", &[unblocked]),
        ]);
        assert_eq!(
            moved,
            BTreeMap::from([("sbg-1".parse().unwrap(), unblocked)])
        );

        let twice = seen(vec![
            host("gra-1", &[unblocked, unblocked]),
            host("sbg-1", &[unblocked]),
        ]);
        assert_eq!(twice.len(), 2);

        let frozen = seen(vec![
            host("gra-1", &[blocked]),
            host("gra-2", &[absent]),
            host("sbg-1", &[unblocked]),
        ]);
        assert_eq!(frozen.len(), 2, "a blocked address is recorded too");
    }

    #[test]
    fn only_two_answering_hosts_are_a_violation() {
        let from = Instant::now();
        let period = |hosts: &[(&str, FirewallState)]| HolderPeriod {
            from,
            to: from + Duration::from_millis(30),
            holders: hosts
                .iter()
                .map(|(name, gate)| (name.parse().unwrap(), holding(true, *gate)))
                .collect(),
        };

        let legal = [
            period(&[]),
            period(&[
                ("gra-1", FirewallState::Blocked),
                ("sbg-1", FirewallState::Unblocked),
            ]),
        ];
        assert_eq!(doubly_answered(&legal), (Duration::ZERO, Vec::new()));

        let (lasted, lines) = doubly_answered(&[period(&[
            ("gra-1", FirewallState::Missing),
            ("sbg-1", FirewallState::Unblocked),
        ])]);
        assert_eq!(lasted, Duration::from_millis(30));
        assert!(lines[0].line.contains("gra-1 and sbg-1"), "{lines:?}");
    }
}
