//! Derives verdicts from health votes, by a majority of the live observers. One node's bad link therefore
//! ejects no upstream.
//!
//! The probes apply rise and fall; this module only counts votes. It recounts an upstream when one of its
//! votes or its verdict changes, and all upstreams when the set of observers changes.

use crate::report::{DETAIL_LENGTH_MAX, NodeReport, UpstreamView};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::state::EVIDENCE_MAX;
use twinsite_model::{BootTime, NewVerdict, NodeId, UpstreamName, Verdict};

/// The observers' health votes, and the upstreams that need a recount.
#[derive(Debug, Clone, Default)]
pub(crate) struct HealthVotes {
    votes: BTreeMap<UpstreamName, BTreeMap<NodeId, Vote>>,
    /// The upstreams that each observer has voted on, so that an omitted vote can be withdrawn.
    voted: BTreeMap<NodeId, BTreeSet<UpstreamName>>,
    changed: BTreeSet<UpstreamName>,
    /// The observers of the last count.
    observers: BTreeSet<NodeId>,
    /// Total number of votes examined, for the scaling tests.
    pub(crate) work: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Vote {
    healthy: bool,
    detail: String,
    probed_at: BootTime,
}

/// The newest probe results for one upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeEvidence {
    /// One line for each observer.
    pub lines: Vec<String>,
    /// Age of the oldest probe.
    pub age: Duration,
}

impl HealthVotes {
    /// Stores the votes of a report.
    pub(crate) fn take(&mut self, received: BootTime, report: &NodeReport) {
        let Some(views) = &report.upstreams else { return };
        let before = self.voted.remove(&report.node).unwrap_or_default();
        let now: BTreeSet<_> = views.iter().map(|view| view.upstream.clone()).collect();
        for withdrawn in before.difference(&now) {
            if let Some(votes) = self.votes.get_mut(withdrawn) {
                votes.remove(&report.node);
            }
            self.changed.insert(withdrawn.clone());
        }
        for view in views {
            self.work += 1;
            self.vote(received, report.node, view);
        }
        self.voted.insert(report.node, now);
    }

    fn vote(&mut self, received: BootTime, node: NodeId, view: &UpstreamView) {
        let votes = self.votes.entry(view.upstream.clone()).or_default();
        let detail = view.detail.chars().take(DETAIL_LENGTH_MAX).collect();
        let before =
            votes.insert(node, Vote { healthy: view.healthy, detail, probed_at: received - view.age });
        if before.is_none_or(|before| before.healthy != view.healthy) {
            self.changed.insert(view.upstream.clone());
        }
    }

    /// Schedules a recount of upstreams whose committed verdict changed. A command with an unknown outcome
    /// may have been applied after the last count.
    pub(crate) fn count_again(&mut self, upstreams: Vec<UpstreamName>) {
        self.changed.extend(upstreams);
    }

    /// Schedules a full recount, because the state may differ from the last count.
    pub(crate) fn count_all_again(&mut self) {
        self.observers.clear();
    }

    /// Returns the verdicts that differ from `known`, counting only `observers`. `name` supplies node names
    /// for the evidence.
    pub(crate) fn due(
        &mut self,
        observers: &BTreeSet<NodeId>,
        known: impl Fn(&UpstreamName) -> Option<Verdict>,
        name: impl Fn(NodeId) -> String,
    ) -> Vec<NewVerdict> {
        let changed = std::mem::take(&mut self.changed);
        let mut due = Vec::new();
        if *observers == self.observers {
            for upstream in &changed {
                due.extend(self.differing(observers, upstream, &known, &name));
            }
        } else {
            self.observers.clone_from(observers);
            let all: Vec<_> = self.votes.keys().cloned().collect();
            for upstream in &all {
                due.extend(self.differing(observers, upstream, &known, &name));
            }
        }
        due
    }

    fn differing(
        &mut self,
        observers: &BTreeSet<NodeId>,
        upstream: &UpstreamName,
        known: &impl Fn(&UpstreamName) -> Option<Verdict>,
        name: &impl Fn(NodeId) -> String,
    ) -> Option<NewVerdict> {
        let votes = self.votes.get(upstream)?;
        self.work += votes.len() as u64;
        let known = known(upstream)?;
        let counted = || votes.iter().filter(|(node, _)| observers.contains(node));
        let good = counted().filter(|(_, vote)| vote.healthy).count();
        let bad = counted().count() - good;
        let health = verdict(observers.len(), good, bad)?;
        if health == known {
            return None;
        }
        Some(NewVerdict { upstream: upstream.clone(), health, evidence: evidence(votes, observers, name) })
    }

    /// Returns the latest probe results of these observers, for each upstream.
    pub(crate) fn evidence(
        &self,
        now: BootTime,
        observers: &BTreeSet<NodeId>,
        name: impl Fn(NodeId) -> String,
    ) -> BTreeMap<UpstreamName, ProbeEvidence> {
        let newest = self.votes.iter().filter_map(|(upstream, votes)| {
            let oldest = observers.iter().filter_map(|node| Some(votes.get(node)?.probed_at)).min()?;
            Some((
                upstream.clone(),
                ProbeEvidence { lines: evidence(votes, observers, &name), age: now.since(oldest) },
            ))
        });
        newest.collect()
    }
}

/// Returns one line for each observer.
fn evidence(
    votes: &BTreeMap<NodeId, Vote>,
    observers: &BTreeSet<NodeId>,
    name: &impl Fn(NodeId) -> String,
) -> Vec<String> {
    let line = |(node, vote): (&NodeId, &Vote)| {
        let word = if vote.healthy { "good" } else { "bad" };
        format!("{}: {word} ({})", name(*node), vote.detail)
    };
    votes.iter().filter(|(node, _)| observers.contains(node)).take(EVIDENCE_MAX).map(line).collect()
}

/// Returns the majority vote of the live observers. Returns `None` without a majority, and the verdict then
/// stays unchanged.
fn verdict(observers: usize, good: usize, bad: usize) -> Option<Verdict> {
    let quorum = observers / 2 + 1;
    if good >= quorum {
        Some(Verdict::Healthy)
    } else if bad >= quorum {
        Some(Verdict::Unhealthy)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::Incarnation;

    const NOW: BootTime = BootTime(Duration::from_secs(100));

    fn upstream(name: &str) -> UpstreamName {
        UpstreamName::new(name).unwrap()
    }

    fn report(node: u64, views: &[(&str, bool)]) -> NodeReport {
        let view = |(name, healthy): &(&str, bool)| UpstreamView {
            upstream: upstream(name),
            healthy: *healthy,
            detail: "probed".to_owned(),
            age: Duration::from_secs(node),
        };
        let upstreams = Some(views.iter().map(view).collect());
        NodeReport { upstreams, ..NodeReport::empty(NodeId(node), Incarnation(1), 1) }
    }

    fn due(opinions: &mut HealthVotes, nodes: &[u64], known: Verdict) -> Vec<(UpstreamName, Verdict)> {
        let observers = nodes.iter().copied().map(NodeId).collect();
        let due = opinions.due(&observers, |_| Some(known), |node| format!("n{node}"));
        due.into_iter().map(|verdict| (verdict.upstream, verdict.health)).collect()
    }

    #[test]
    fn evidence_has_the_age_of_the_oldest_live_probe() {
        let mut opinions = HealthVotes::default();
        (1..=3).for_each(|node| opinions.take(NOW, &report(node, &[("m1", true)])));
        let heard = BTreeSet::from([NodeId(1), NodeId(2)]);
        let evidence = &opinions.evidence(NOW + Duration::from_secs(10), &heard, |node| node.to_string())
            [&upstream("m1")];
        assert_eq!((evidence.lines.len(), evidence.age), (2, Duration::from_secs(12)));
    }

    #[test]
    fn one_bad_link_ejects_no_upstream() {
        let mut opinions = HealthVotes::default();
        opinions.take(NOW, &report(1, &[("m1", false), ("m2", false)]));
        opinions.take(NOW, &report(2, &[("m1", true), ("m2", true)]));
        opinions.take(NOW, &report(3, &[("m1", true), ("m2", false)]));
        let due = due(&mut opinions, &[1, 2, 3], Verdict::Healthy);
        assert_eq!(due, [(upstream("m2"), Verdict::Unhealthy)]);
    }

    #[test]
    fn a_tie_keeps_the_verdict_until_an_observer_drops_out() {
        let mut opinions = HealthVotes::default();
        opinions.take(NOW, &report(1, &[("m1", false)]));
        opinions.take(NOW, &report(2, &[("m1", true)]));
        assert_eq!(due(&mut opinions, &[1, 2], Verdict::Healthy), []);
        assert_eq!(due(&mut opinions, &[1], Verdict::Healthy), [(upstream("m1"), Verdict::Unhealthy)]);
    }

    #[test]
    fn the_first_vote_does_not_decide_without_a_majority() {
        let mut opinions = HealthVotes::default();
        opinions.take(NOW, &report(1, &[("m1", true)]));
        assert_eq!(due(&mut opinions, &[1, 2, 3], Verdict::Unknown), []);
        opinions.take(NOW, &report(2, &[("m1", true)]));
        assert_eq!(due(&mut opinions, &[1, 2, 3], Verdict::Unknown), [(upstream("m1"), Verdict::Healthy)]);
    }

    #[test]
    fn a_missing_list_keeps_votes_and_an_omission_withdraws() {
        let mut opinions = HealthVotes::default();
        opinions.take(NOW, &report(1, &[("m1", true)]));
        let silent = NodeReport { upstreams: None, ..report(1, &[]) };
        opinions.take(NOW, &silent);
        assert_eq!(due(&mut opinions, &[1], Verdict::Unknown).len(), 1);
        opinions.take(NOW, &report(1, &[]));
        assert_eq!(due(&mut opinions, &[1], Verdict::Unknown), []);
    }

    #[test]
    fn a_changed_vote_recounts_only_its_upstream() {
        let names: Vec<_> = (0..1_000).map(|n| format!("m{n}")).collect();
        let mut views: Vec<_> = names.iter().map(|name| (name.as_str(), true)).collect();
        let mut opinions = HealthVotes::default();
        for node in 1..=5 {
            opinions.take(NOW, &report(node, &views));
        }
        due(&mut opinions, &[1, 2, 3, 4, 5], Verdict::Healthy);
        views[7].1 = false;
        let changed = report(1, &views);
        let before = opinions.work;
        opinions.take(NOW, &changed);
        due(&mut opinions, &[1, 2, 3, 4, 5], Verdict::Healthy);
        assert_eq!(opinions.work - before, 1_000 + 5, "the report once, and the votes of one upstream");
    }
}
