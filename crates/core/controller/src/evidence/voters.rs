//! Judges the voters: which of them could carry a failover, and which could lead.
//!
//! A voter is *sound* while it runs, stores entries, and responds to the other sound voters in
//! time. Forecasts, alarms and the guards of operators' requests read this judgement, and so does the
//! choice of the leader. Raft still accepts the vote of an unsound voter.

use super::links::{self, LinkFault};
use super::view::View;
use crate::report::{FaultKind, RoundTrip};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::NodeKind;
use twinsite_model::{DisabledRule, NodeId};

/// Time that a write may take with any timings. A busy disk needs that long.
const WRITE_TIME_ALLOWED: Duration = Duration::from_millis(100);

/// The voters, divided by whether they could carry a failover.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VoterCount {
    pub sound: Vec<NodeId>,
    pub unsound: BTreeMap<NodeId, VoterFault>,
}

/// The reason why a voter does not count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VoterFault {
    /// The leader has no fresh report.
    Missing,
    /// The voter has reported this fault of its disk or its descriptors.
    Reported(String),
    /// The voter keeps crashing soon after its start.
    CrashLoop,
    /// The voter lacks entries that were committed a lease ago.
    Lagging,
    /// Each commit to the voter's disk takes this long, so its vote would come too late.
    SlowDisk(Duration),
    /// The link to another voter is not sound.
    Link { peer: NodeId, fault: LinkFault },
}

impl VoterFault {
    /// Describes the fault in a clause about the voter.
    pub fn describe(&self, name: &dyn Fn(NodeId) -> String) -> String {
        match self {
            Self::Missing => "it is not heard".to_owned(),
            Self::Reported(why) => why.clone(),
            Self::CrashLoop => "it keeps crashing after its start".to_owned(),
            Self::SlowDisk(time) => format!("a write to its disk takes {} ms", time.as_millis()),
            Self::Lagging => "it does not store new entries".to_owned(),
            Self::Link { peer, fault } => match fault {
                LinkFault::Unsteady => format!("its link to {} loses many packets", name(*peer)),
                LinkFault::Slow(time) => format!(
                    "its round trip to {} takes {} ms",
                    name(*peer),
                    time.as_millis()
                ),
                LinkFault::Unanswered => format!("its pings to {} time out", name(*peer)),
                LinkFault::Closed(node) if node == peer => {
                    format!("the peer port of {} is closed to it", name(*peer))
                }
                LinkFault::Closed(_) => format!("its peer port is closed to {}", name(*peer)),
            },
        }
    }
}

impl VoterCount {
    /// Judges all voters. `me` is the leader.
    pub(crate) fn of(view: &View<'_>, me: NodeId) -> Self {
        Self::among(view, me, view.voters().map(|node| node.id))
    }

    /// Judges these voters. Their links to any other node do not matter.
    pub(crate) fn among(view: &View<'_>, me: NodeId, voters: impl Iterator<Item = NodeId>) -> Self {
        let mut count = Self::default();
        for voter in voters {
            match own_fault(view, me, voter) {
                Some(fault) => drop(count.unsound.insert(voter, fault)),
                None => count.sound.push(voter),
            }
        }

        while let Some((voter, fault)) = worst_connected(view, &count.sound) {
            count.sound.retain(|other| *other != voter);
            count.unsound.insert(voter, fault);
        }

        if DisabledRule::HeardVoterCounts.is_seeded() {
            let heard = count
                .unsound
                .extract_if(.., |_, fault| *fault != VoterFault::Missing);
            count.sound.extend(heard.map(|(voter, _)| voter));
        }
        count
    }

    /// Returns how many more voters may fail without the loss of the quorum.
    pub fn tolerated_failures(&self) -> u32 {
        let all = self.sound.len() + self.unsound.len();
        self.sound.len().saturating_sub(all / 2 + 1) as u32
    }

    /// Returns the voters without a fresh report.
    pub(crate) fn missing(&self) -> Vec<NodeId> {
        let missing = self
            .unsound
            .iter()
            .filter(|(_, fault)| **fault == VoterFault::Missing);
        missing.map(|(voter, _)| *voter).collect()
    }

    /// Returns the time in which a sound voter gets the responses of a majority of all voters.
    pub(crate) fn quorum_round_trip(&self, view: &View<'_>, from: NodeId) -> Duration {
        let time_to = |voter: &NodeId| links::response_time(view, from, *voter);
        let mut times: Vec<_> = self.sound.iter().map(time_to).collect();
        times.sort_unstable();
        times
            .get(view.voters().count() / 2)
            .copied()
            .unwrap_or_default()
    }
}

/// Returns why a voter should not lead, in a clause about it. A leader needs no fault of its own,
/// and sound links to a majority that has none either. It need not reach the other voters.
pub(crate) fn unfit_to_lead(view: &View<'_>, voter: NodeId) -> Option<String> {
    if let Some(fault) = own_fault(view, view.leader, voter) {
        return Some(fault.describe(&|node| view.name(node)));
    }
    // Votes pass in small packets, but the requests that nodes forward to a leader do not.
    if links::is_in_black_hole(view, voter) {
        return Some("its links drop large packets".to_owned());
    }

    // A voter that this leader does not hear may still reach another one.
    let supports = |peer: NodeId| {
        let peer_fault = own_fault(view, view.leader, peer);
        peer_fault.is_none_or(|fault| fault == VoterFault::Missing)
            && links::fault(view, voter, peer).is_none()
    };
    let supporters = view.voters().filter(|peer| supports(peer.id));
    (supporters.count() <= view.voters().count() / 2)
        .then(|| "it has no sound links to a quorum".to_owned())
}

/// Returns the time of a write to a voter's disk, which is that voter's round trip to itself.
pub(crate) fn write_time(view: &View<'_>, voter: NodeId) -> Duration {
    let report = view.contact(voter).heard();
    match report.and_then(|report| report.round_trips.get(&voter)) {
        Some(RoundTrip::Takes(time)) => *time,
        Some(RoundTrip::Unanswered) | None => Duration::ZERO,
    }
}

/// Returns the fault of a voter that does not depend on its links.
fn own_fault(view: &View<'_>, me: NodeId, voter: NodeId) -> Option<VoterFault> {
    let Some(report) = view.contact(voter).heard() else {
        return (voter != me).then_some(VoterFault::Missing);
    };

    let reports = &view.leader_term.reports;
    let kinds = [FaultKind::Disk, FaultKind::Descriptors];
    let present = kinds.iter().find_map(|kind| report.faults.get(kind));
    if let Some(why) = present.map(String::as_str).or(reports.fatal_fault(voter)) {
        return Some(VoterFault::Reported(why.to_owned()));
    }
    if reports.is_in_crash_loop(voter) {
        return Some(VoterFault::CrashLoop);
    }

    let write_time = write_time(view, voter);
    if write_time > links::round_trip_limit(view.timing).max(WRITE_TIME_ALLOWED) {
        return Some(VoterFault::SlowDisk(write_time));
    }
    view.lags(voter).then_some(VoterFault::Lagging)
}

/// Returns the voter with the most faulty links to the others. In a tie, that is one with a
/// closed port, or else a witness.
fn worst_connected(view: &View<'_>, voters: &[NodeId]) -> Option<(NodeId, VoterFault)> {
    let faulty_links = |voter: NodeId| {
        let peers = voters.iter();
        peers.filter_map(move |peer| Some((*peer, links::fault(view, voter, *peer)?)))
    };
    let is_witness = |voter| {
        view.node(voter)
            .is_some_and(|node| node.kind == NodeKind::Witness)
    };

    let is_closed = |voter| faulty_links(voter).any(|(_, fault)| fault == LinkFault::Closed(voter));

    let voter = voters
        .iter()
        .copied()
        .max_by_key(|it| (faulty_links(*it).count(), is_closed(*it), is_witness(*it)))?;
    let (peer, fault) = faulty_links(voter).next()?;
    Some((voter, VoterFault::Link { peer, fault }))
}
