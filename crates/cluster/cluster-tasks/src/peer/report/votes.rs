//! Tracks which of this node's health votes the leader lacks.
//!
//! A changed vote is part of every list until the leader acknowledges it. A list may therefore be
//! lost or overtaken.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use twinsite_model::{Generation, NodeId, UpstreamName};

/// Maximum number of changed votes in one report. The next report has the others.
const CHANGES_MAX: usize = 2_048;
/// Number of unchanged votes that a periodic report repeats. That refreshes their age, and repairs
/// a lost vote.
const REPEATED_MAX: usize = 256;

/// The recipient of votes. Each one starts without any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Recipient {
    pub(super) leader: NodeId,
    pub(super) term: u64,
    /// A leader ignores reports until it has committed the generation of a forced recovery.
    pub(super) generation: Generation,
}

/// The upstreams whose votes go into one report.
#[derive(Debug)]
pub(super) struct VoteSelection {
    pub(super) upstreams: BTreeSet<UpstreamName>,
    /// The newest change in the selection. All older ones are in it too.
    pub(super) through: u64,
}

/// The votes of this node, and their unacknowledged changes.
#[derive(Debug, Default)]
pub(super) struct VoteTracker {
    recipient: Option<Recipient>,
    voted: BTreeSet<UpstreamName>,
    /// Unacknowledged changes by their number, and the reverse.
    pending: BTreeMap<u64, UpstreamName>,
    numbers: BTreeMap<UpstreamName, u64>,
    last_number: u64,
    /// The last upstream whose vote was repeated.
    repeated: Option<UpstreamName>,
}

impl VoteTracker {
    /// Records that the vote on an upstream changed, or was withdrawn.
    pub(super) fn changed(&mut self, upstream: UpstreamName, has_vote: bool) {
        if has_vote {
            self.voted.insert(upstream.clone());
        } else {
            self.voted.remove(&upstream);
        }
        self.last_number += 1;
        if let Some(former) = self.numbers.insert(upstream.clone(), self.last_number) {
            self.pending.remove(&former);
        }
        self.pending.insert(self.last_number, upstream);
    }

    /// Sets the recipient. A new one needs every vote. All changes get new numbers, so that a late
    /// acknowledgement of the former recipient has no effect.
    pub(super) fn set_recipient(&mut self, recipient: Recipient) {
        if self.recipient.replace(recipient) != Some(recipient) {
            let withdrawn: Vec<_> = self
                .numbers
                .keys()
                .filter(|name| !self.voted.contains(name))
                .cloned()
                .collect();
            for upstream in self.voted.clone().into_iter().chain(withdrawn) {
                let has_vote = self.voted.contains(&upstream);
                self.changed(upstream, has_vote);
            }
        }
    }

    /// Whether the recipient may lack a vote.
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.voted.len()
    }

    /// Selects the oldest unacknowledged changes. With `repeats`, adds the next unchanged votes in
    /// turn.
    pub(super) fn select_changes(&mut self, repeats: bool) -> VoteSelection {
        let oldest = self.pending.iter().take(CHANGES_MAX);
        let through = oldest
            .clone()
            .map(|(number, _)| *number)
            .max()
            .unwrap_or_default();

        let mut upstreams: BTreeSet<_> = oldest.map(|(_, upstream)| upstream.clone()).collect();
        if repeats {
            let start = self
                .repeated
                .take()
                .map_or(Bound::Unbounded, Bound::Excluded);
            let next = self
                .voted
                .range((start, Bound::Unbounded))
                .chain(&self.voted);
            let next = next.take(REPEATED_MAX.min(self.voted.len()));
            self.repeated = next.clone().last().cloned();
            upstreams.extend(next.cloned());
        }
        VoteSelection { upstreams, through }
    }

    /// Records that the recipient has all changes up to this number.
    pub(super) fn acknowledged(&mut self, through: u64) {
        while let Some(oldest) = self
            .pending
            .first_entry()
            .filter(|oldest| *oldest.key() <= through)
        {
            self.numbers.remove(&oldest.remove());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upstream(number: usize) -> UpstreamName {
        UpstreamName::new(format!("m{number:05}")).unwrap()
    }

    fn recipient(term: u64) -> Recipient {
        Recipient {
            leader: NodeId(1),
            term,
            generation: Generation(1),
        }
    }

    /// Returns a tracker whose votes are all acknowledged.
    fn settled(votes: usize) -> VoteTracker {
        let mut tracker = VoteTracker::default();
        (0..votes).for_each(|number| tracker.changed(upstream(number), true));
        tracker.set_recipient(recipient(1));
        tracker.acknowledged(tracker.last_number);
        tracker
    }

    #[test]
    fn one_changed_vote_is_resent_alone_until_acknowledged() {
        let mut tracker = settled(10_000);
        assert!(!tracker.has_pending());
        tracker.changed(upstream(7), true);
        let lost = tracker.select_changes(false);
        let again = tracker.select_changes(false);
        assert!(lost.upstreams == [upstream(7)].into() && again.upstreams == lost.upstreams);

        tracker.changed(upstream(7), true);
        tracker.acknowledged(again.through);
        assert!(
            tracker.has_pending(),
            "the acknowledged vote is older than the change"
        );

        let last = tracker.select_changes(false);
        tracker.acknowledged(last.through);
        assert!(!tracker.has_pending());
    }

    #[test]
    fn a_new_leader_gets_every_vote_in_bounded_reports() {
        let mut tracker = settled(5_000);
        tracker.changed(upstream(7), true);
        let late = tracker.select_changes(false);
        tracker.set_recipient(recipient(2));
        tracker.acknowledged(late.through);

        let mut sizes = Vec::new();
        while tracker.has_pending() {
            let selection = tracker.select_changes(false);
            sizes.push(selection.upstreams.len());
            tracker.acknowledged(selection.through);
        }
        assert_eq!(sizes, [2_048, 2_048, 904]);
    }

    #[test]
    fn periodic_reports_repeat_every_vote_in_turn() {
        let mut tracker = settled(1_000);
        let reports: Vec<_> = (0..4)
            .map(|_| tracker.select_changes(true).upstreams)
            .collect();
        assert!(
            reports
                .iter()
                .all(|upstreams| upstreams.len() == REPEATED_MAX)
        );
        assert_eq!(
            reports.into_iter().flatten().collect::<BTreeSet<_>>().len(),
            1_000
        );
        assert_eq!(settled(6).select_changes(true).upstreams.len(), 6);
    }

    #[test]
    fn an_acknowledged_withdrawal_leaves_no_entry() {
        let mut tracker = settled(1);
        tracker.changed(upstream(0), false);
        let selection = tracker.select_changes(true);
        assert_eq!(selection.upstreams, [upstream(0)].into());
        tracker.acknowledged(selection.through);
        assert!(
            tracker.voted.is_empty() && tracker.numbers.is_empty() && tracker.pending.is_empty()
        );
    }
}
