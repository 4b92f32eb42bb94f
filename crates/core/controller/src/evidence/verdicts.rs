//! Derives verdicts from health votes. The node that gets the clients decides, because an upstream
//! serves them only if that node reaches it. Without such a node, a majority of the live observers
//! decides.
//!
//! The probes apply rise and fall; this module only counts votes. It recounts an upstream when one
//! of its votes or its verdict changes, and all upstreams when the set of observers changes.

use crate::report::{DETAIL_LENGTH_MAX, FailedProbes, NodeReport, UpstreamView};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::DisabledRule;
use twinsite_model::state::EVIDENCE_MAX;
use twinsite_model::{BootTime, Incarnation, NewVerdict, NodeId, UpstreamName, Verdict};

/// Maximum number of verdicts in one command. With the longest evidence, they fill half of a log
/// entry.
const VERDICTS_MAX: usize = 256;

/// The observers' health votes, and the upstreams that need a recount.
#[derive(Debug, Clone, Default)]
pub(crate) struct HealthVotes {
    votes: BTreeMap<UpstreamName, BTreeMap<NodeId, Vote>>,
    /// Incarnation and sequence number of each observer's newest report with votes.
    sources: BTreeMap<NodeId, (Incarnation, u64)>,
    /// Number of each observer's bad votes, and of its good ones.
    counts: BTreeMap<NodeId, [usize; 2]>,
    /// The upstreams on which each observer's vote is bad.
    failing: BTreeMap<NodeId, BTreeSet<UpstreamName>>,
    /// Number of times that a vote has changed in more than its text and age.
    pub(crate) changes: u64,
    changed: BTreeSet<UpstreamName>,
    /// The observers of the last count.
    observers: Observers,
    /// The upstreams that would be ejected without a majority, each with the time at which it does.
    ejections: BTreeMap<UpstreamName, BootTime>,
    /// Total number of votes examined, for the scaling tests.
    pub(crate) work: u64,
}

/// The nodes whose votes count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Observers {
    pub(crate) all: BTreeSet<NodeId>,
    /// Those whose votes come first.
    pub(crate) deciding: BTreeSet<NodeId>,
    /// The database servers, on which those votes only decide a tie. A change of the writer harms
    /// more than a move of the address.
    pub(crate) by_majority: BTreeSet<UpstreamName>,
    /// Time after which their votes eject an upstream without a majority. Its rooms would outlast a
    /// shorter cut.
    pub(crate) dissent_delay: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Vote {
    pub(crate) healthy: bool,
    pub(crate) failed: FailedProbes,
    pub(crate) detail: String,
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
    /// Stores the votes of a report, unless a newer report had votes. That report repeated all
    /// unacknowledged ones.
    pub(crate) fn take(&mut self, received: BootTime, report: &NodeReport) {
        let node = report.node;
        let changes = &report.vote_changes;
        let known = self.sources.get(&node).copied();
        let is_restarted = known.is_some_and(|(incarnation, _)| incarnation < report.incarnation);
        let has_votes = report.upstreams.is_some()
            || !changes.votes.is_empty()
            || !changes.withdrawn.is_empty();
        let is_stale = known >= Some((report.incarnation, report.seq));
        if is_stale || !(has_votes || is_restarted) {
            return;
        }

        self.sources.insert(node, (report.incarnation, report.seq));

        // A restart and a complete list both replace all earlier votes of the node.
        let all = report.upstreams.iter().flatten();
        if is_restarted || report.upstreams.is_some() {
            self.withdraw_others(node, &all.clone().map(|view| &view.upstream).collect());
        }
        for upstream in &changes.withdrawn {
            self.withdraw(node, upstream);
        }
        for view in all.chain(&changes.votes) {
            self.work += 1;
            self.vote(received, node, view);
        }
    }

    /// Drops the votes of nodes that are no longer members.
    pub(crate) fn retain_nodes(&mut self, is_member: impl Fn(NodeId) -> bool) {
        let removed: Vec<_> = self
            .sources
            .extract_if(.., |node, _| !is_member(*node))
            .collect();
        for (node, _) in removed {
            self.withdraw_others(node, &BTreeSet::new());
            self.failing.remove(&node);
            self.counts.remove(&node);
        }
    }

    /// Drops all votes on these upstreams, because they were cast on other servers.
    pub(crate) fn forget(&mut self, upstreams: &[UpstreamName]) {
        for upstream in upstreams {
            let nodes: Vec<_> = self.sources.keys().copied().collect();
            for node in nodes {
                self.withdraw(node, upstream);
            }
        }
    }

    /// Withdraws all votes of a node, except those on the `kept` upstreams.
    fn withdraw_others(&mut self, node: NodeId, kept: &BTreeSet<&UpstreamName>) {
        let voted = self
            .votes
            .iter()
            .filter(|(upstream, votes)| votes.contains_key(&node) && !kept.contains(upstream));
        let withdrawn: Vec<_> = voted.map(|(upstream, _)| upstream.clone()).collect();
        for upstream in &withdrawn {
            self.withdraw(node, upstream);
        }
    }

    fn withdraw(&mut self, node: NodeId, upstream: &UpstreamName) {
        let Some(votes) = self.votes.get_mut(upstream) else {
            return;
        };
        if let Some(vote) = votes.remove(&node) {
            self.changes += 1;
            self.failing.entry(node).or_default().remove(upstream);
            self.counts.entry(node).or_default()[usize::from(vote.healthy)] -= 1;
        }
        if votes.is_empty() {
            self.votes.remove(upstream);
        }
    }

    fn vote(&mut self, received: BootTime, node: NodeId, view: &UpstreamView) {
        let votes = self.votes.entry(view.upstream.clone()).or_default();
        let detail = view.detail.chars().take(DETAIL_LENGTH_MAX).collect();
        let before = votes.insert(
            node,
            Vote {
                healthy: view.healthy,
                failed: view.failed,
                detail,
                probed_at: received - view.age,
            },
        );

        let counts = self.counts.entry(node).or_default();
        counts[usize::from(view.healthy)] += 1;
        if let Some(before) = &before {
            counts[usize::from(before.healthy)] -= 1;
        }

        if let Some(before) = before
            && before.healthy == view.healthy
        {
            self.changes += u64::from(before.failed != view.failed);
            return;
        }

        self.changes += 1;
        self.changed.insert(view.upstream.clone());
        let failing = self.failing.entry(node).or_default();
        if view.healthy {
            failing.remove(&view.upstream);
        } else {
            failing.insert(view.upstream.clone());
        }
    }

    /// Returns the upstreams that a node finds unhealthy.
    pub(crate) fn failing(&self, node: NodeId) -> impl Iterator<Item = &UpstreamName> {
        self.failing.get(&node).into_iter().flatten()
    }

    pub(crate) fn get(&self, node: NodeId, upstream: &UpstreamName) -> Option<&Vote> {
        self.votes.get(upstream)?.get(&node)
    }

    pub(crate) fn has_votes(&self, node: NodeId) -> bool {
        self.counts
            .get(&node)
            .is_some_and(|counts| *counts != [0, 0])
    }

    /// Returns a node's vote on an upstream.
    pub(crate) fn is_good(&self, node: NodeId, upstream: &UpstreamName) -> Option<bool> {
        Some(self.get(node, upstream)?.healthy)
    }

    /// Whether a node finds any upstream healthy, besides the `ignored` ones; `None` if it has no
    /// such votes.
    pub(crate) fn has_good_vote<'a>(
        &self,
        node: NodeId,
        ignored: impl Iterator<Item = &'a UpstreamName>,
    ) -> Option<bool> {
        let mut counts = *self.counts.get(&node)?;
        for is_good in ignored.filter_map(|upstream| self.is_good(node, upstream)) {
            counts[usize::from(is_good)] -= 1;
        }
        (counts != [0, 0]).then_some(counts[1] > 0)
    }

    /// Schedules a recount of upstreams whose committed verdict changed. A command with an unknown
    /// outcome may have been applied after the last count.
    pub(crate) fn count_again(&mut self, upstreams: Vec<UpstreamName>) {
        self.changed.extend(upstreams);
    }

    /// Schedules a full recount, because the state may differ from the last count.
    pub(crate) fn count_all_again(&mut self) {
        self.observers = Observers::default();
    }

    /// Returns the verdicts that differ from `known`, counting only `observers`. `name` supplies
    /// node names for the evidence. Verdicts beyond the limit of one command stay for the next
    /// call.
    pub(crate) fn due(
        &mut self,
        now: BootTime,
        observers: &Observers,
        known: impl Fn(&UpstreamName) -> Option<Verdict>,
        name: impl Fn(NodeId) -> String,
    ) -> Vec<NewVerdict> {
        if *observers != self.observers {
            self.observers.clone_from(observers);
            self.changed = self.votes.keys().cloned().collect();
        }

        let overdue = self.ejections.iter().filter(|(_, at)| now >= **at);
        self.changed
            .extend(overdue.map(|(upstream, _)| upstream.clone()));
        let mut due = Vec::new();
        while due.len() < VERDICTS_MAX
            && let Some(upstream) = self.changed.pop_first()
        {
            due.extend(self.differing(now, &upstream, &known, &name));
        }

        due
    }

    /// Counts the votes on an upstream. Returns the verdict if it differs from the committed
    /// verdict.
    fn differing(
        &mut self,
        now: BootTime,
        upstream: &UpstreamName,
        known: &impl Fn(&UpstreamName) -> Option<Verdict>,
        name: &impl Fn(NodeId) -> String,
    ) -> Option<NewVerdict> {
        let ejects_at = self
            .ejections
            .remove(upstream)
            .unwrap_or(now + self.observers.dissent_delay);
        let votes = self.votes.get(upstream)?;
        self.work += votes.len() as u64;

        let of_all = Tally::of(votes, &self.observers.all).majority();
        let of_deciding = Tally::of(votes, &self.observers.deciding).majority();
        let is_by_majority = self.observers.by_majority.contains(upstream);
        let health = if DisabledRule::VerdictsOverruleOwner.hook(is_by_majority, true) {
            of_all.or(of_deciding)?
        } else {
            of_deciding.or(of_all)?
        };
        if health == known(upstream)? {
            return None;
        }

        let is_disputed = of_all != Some(health);
        if is_disputed && health == Verdict::Unhealthy && now < ejects_at {
            self.ejections.insert(upstream.clone(), ejects_at);
            return None;
        }

        let evidence = evidence(votes, &self.observers.all, name);
        Some(NewVerdict {
            upstream: upstream.clone(),
            health,
            evidence,
        })
    }

    /// Returns the latest probe results of these observers, for each upstream.
    pub(crate) fn evidence(
        &self,
        now: BootTime,
        observers: &BTreeSet<NodeId>,
        name: impl Fn(NodeId) -> String,
    ) -> BTreeMap<UpstreamName, ProbeEvidence> {
        let newest = self.votes.iter().filter_map(|(upstream, votes)| {
            let oldest = observers
                .iter()
                .filter_map(|node| Some(votes.get(node)?.probed_at))
                .min()?;
            Some((
                upstream.clone(),
                ProbeEvidence {
                    lines: evidence(votes, observers, &name),
                    age: now.since(oldest),
                },
            ))
        });
        newest.collect()
    }
}

/// Returns one line for each observer, with the failed probes first.
fn evidence(
    votes: &BTreeMap<NodeId, Vote>,
    observers: &BTreeSet<NodeId>,
    name: &impl Fn(NodeId) -> String,
) -> Vec<String> {
    let mut votes: Vec<_> = votes
        .iter()
        .filter(|(node, _)| observers.contains(node))
        .collect();
    votes.sort_by_key(|(_, vote)| vote.healthy);

    let line = |(node, vote): (&NodeId, &Vote)| {
        let result = if vote.healthy { "good" } else { "bad" };
        format!("{}: {result} ({})", name(*node), vote.detail)
    };
    votes.into_iter().take(EVIDENCE_MAX).map(line).collect()
}

/// The votes of some observers on one upstream.
#[derive(Clone, Copy)]
struct Tally {
    observers: usize,
    good: usize,
    bad: usize,
}

impl Tally {
    fn of(votes: &BTreeMap<NodeId, Vote>, observers: &BTreeSet<NodeId>) -> Self {
        let counted = || votes.iter().filter(|(node, _)| observers.contains(node));
        let good = counted().filter(|(_, vote)| vote.healthy).count();
        Self {
            observers: observers.len(),
            good,
            bad: counted().count() - good,
        }
    }

    /// Returns `None` without a majority. The verdict then stays unchanged.
    const fn majority(self) -> Option<Verdict> {
        if 2 * self.good > self.observers {
            Some(Verdict::Healthy)
        } else if 2 * self.bad > self.observers {
            Some(Verdict::Unhealthy)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::VoteChanges;

    const NOW: BootTime = BootTime(Duration::from_secs(100));

    fn upstream(name: &str) -> UpstreamName {
        UpstreamName::new(name).unwrap()
    }

    fn report(node: u64, views: &[(&str, bool)]) -> NodeReport {
        let view = |(name, healthy): &(&str, bool)| UpstreamView {
            upstream: upstream(name),
            failed: FailedProbes::default(),
            healthy: *healthy,
            detail: "probed".to_owned(),
            age: Duration::from_secs(node),
        };
        let upstreams = Some(views.iter().map(view).collect());
        NodeReport {
            upstreams,
            ..NodeReport::empty(NodeId(node), Incarnation(1), 1)
        }
    }

    /// Returns a report of node 1 with only these changes.
    fn changes(seq: u64, views: &[(&str, bool)], withdrawn: &[&str]) -> NodeReport {
        let votes = report(1, views).upstreams.unwrap();
        let vote_changes = Box::new(VoteChanges {
            votes,
            withdrawn: withdrawn.iter().copied().map(upstream).collect(),
        });
        NodeReport {
            vote_changes,
            ..NodeReport::empty(NodeId(1), Incarnation(1), seq)
        }
    }

    fn due(
        opinions: &mut HealthVotes,
        nodes: &[u64],
        known: Verdict,
    ) -> Vec<(UpstreamName, Verdict)> {
        let observers = Observers {
            all: nodes.iter().copied().map(NodeId).collect(),
            ..Observers::default()
        };
        let due = opinions.due(NOW, &observers, |_| Some(known), |node| format!("n{node}"));
        due.into_iter()
            .map(|verdict| (verdict.upstream, verdict.health))
            .collect()
    }

    #[test]
    fn evidence_has_the_age_of_the_oldest_live_probe() {
        let mut opinions = HealthVotes::default();
        (1..=3).for_each(|node| opinions.take(NOW, &report(node, &[("m1", true)])));
        let heard = BTreeSet::from([NodeId(1), NodeId(2)]);
        let evidence = &opinions.evidence(NOW + Duration::from_secs(10), &heard, |node| {
            node.to_string()
        })[&upstream("m1")];
        assert_eq!(
            (evidence.lines.len(), evidence.age),
            (2, Duration::from_secs(12))
        );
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
    fn an_undecided_tie_keeps_the_verdict_until_an_observer_drops_out() {
        let mut opinions = HealthVotes::default();
        opinions.take(NOW, &report(1, &[("m1", false)]));
        opinions.take(NOW, &report(2, &[("m1", true)]));
        assert_eq!(due(&mut opinions, &[1, 2], Verdict::Healthy), []);
        assert_eq!(
            due(&mut opinions, &[1], Verdict::Healthy),
            [(upstream("m1"), Verdict::Unhealthy)]
        );
    }

    #[test]
    fn the_first_vote_does_not_decide_without_a_majority() {
        let mut opinions = HealthVotes::default();
        opinions.take(NOW, &report(1, &[("m1", true)]));
        assert_eq!(due(&mut opinions, &[1, 2, 3], Verdict::Unknown), []);
        opinions.take(NOW, &report(2, &[("m1", true)]));
        assert_eq!(
            due(&mut opinions, &[1, 2, 3], Verdict::Unknown),
            [(upstream("m1"), Verdict::Healthy)]
        );
    }

    #[test]
    fn a_missing_list_keeps_votes_and_an_omission_withdraws() {
        let mut opinions = HealthVotes::default();
        opinions.take(NOW, &report(1, &[("m1", true)]));
        opinions.take(NOW, &changes(2, &[], &[]));
        assert_eq!(due(&mut opinions, &[1], Verdict::Unknown).len(), 1);

        opinions.take(
            NOW,
            &NodeReport {
                seq: 3,
                ..report(1, &[])
            },
        );
        assert!(opinions.votes.is_empty());
    }

    #[test]
    fn votes_of_an_overtaken_report_count_unless_newer_ones_arrived() {
        let mut opinions = HealthVotes::default();
        opinions.take(NOW, &changes(2, &[], &[]));
        opinions.take(NOW, &changes(1, &[("m1", true)], &[]));
        assert_eq!(
            due(&mut opinions, &[1], Verdict::Unknown),
            [(upstream("m1"), Verdict::Healthy)]
        );
        opinions.take(NOW, &changes(4, &[("m1", true)], &[]));
        opinions.take(NOW, &changes(3, &[("m1", false)], &[]));
        assert_eq!(due(&mut opinions, &[1], Verdict::Healthy), []);
    }

    #[test]
    fn a_withdrawal_a_restart_and_a_removal_leave_no_votes() {
        let restarted = NodeReport::empty(NodeId(1), Incarnation(2), 1);
        let ends: [&dyn Fn(&mut HealthVotes); 3] = [
            &|opinions| opinions.take(NOW, &changes(2, &[], &["m1"])),
            &|opinions| opinions.take(NOW, &restarted),
            &|opinions| opinions.retain_nodes(|_| false),
        ];
        for end in ends {
            let mut opinions = HealthVotes::default();
            opinions.take(NOW, &changes(1, &[("m1", true)], &[]));
            end(&mut opinions);
            assert!(opinions.votes.is_empty());
        }
    }

    #[test]
    fn many_verdicts_are_proposed_in_bounded_commands() {
        let names: Vec<_> = (0..600).map(|n| format!("m{n}")).collect();
        let mut opinions = HealthVotes::default();
        opinions.take(
            NOW,
            &report(
                1,
                &names
                    .iter()
                    .map(|name| (name.as_str(), true))
                    .collect::<Vec<_>>(),
            ),
        );

        assert_eq!(
            [(); 4].map(|()| due(&mut opinions, &[1], Verdict::Unknown).len()),
            [256, 256, 88, 0]
        );
    }

    #[test]
    fn a_changed_vote_recounts_only_its_upstream() {
        let names: Vec<_> = (0..1_000).map(|n| format!("m{n}")).collect();
        let views: Vec<_> = names.iter().map(|name| (name.as_str(), true)).collect();
        let mut opinions = HealthVotes::default();
        for node in 1..=5 {
            opinions.take(NOW, &report(node, &views));
        }
        due(&mut opinions, &[1, 2, 3, 4, 5], Verdict::Healthy);

        let changed = changes(2, &[("m7", false)], &[]);
        let before = opinions.work;
        opinions.take(NOW, &changed);
        due(&mut opinions, &[1, 2, 3, 4, 5], Verdict::Healthy);
        assert_eq!(
            opinions.work - before,
            1 + 5,
            "the changed vote, and the votes of one upstream"
        );
    }
}
