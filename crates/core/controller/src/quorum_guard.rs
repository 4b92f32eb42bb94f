//! Refuses the removal of a voter, or the withdrawal of its certificate, unless the other voters
//! are a quorum.
//!
//! Only a voter that is sound, and that no earlier request has excluded, counts for that quorum. A
//! refusal also needs the first reports of all other voters.

use crate::evidence::leader_term::Subject;
use crate::evidence::view::View;
use crate::evidence::voters::{VoterCount, VoterFault};
use crate::operator::OperatorRefusal;
use twinsite_model::{CertificateSerial, NodeId};

/// Checks that the voters which remain after a removal are a quorum of their own number.
pub(crate) fn check_removal(
    view: &View<'_>,
    me: NodeId,
    node: NodeId,
) -> Result<(), OperatorRefusal> {
    require_no_pending_exclusion(view)?;

    let mut voters = voters(view);
    if !voters.contains(&node) {
        return Ok(());
    }

    voters.retain(|voter| *voter != node);
    if voters.is_empty() {
        return Err(OperatorRefusal::LastVoter(view.name(node)));
    }

    let needed = voters.len() / 2 + 1;
    let count = VoterCount::among(view, me, voters.iter().copied());
    let (heard, silent): (Vec<_>, Vec<_>) = voters
        .iter()
        .partition(|voter| can_vote(view, &count, **voter));
    if heard.len() >= needed {
        return Ok(());
    }

    require_first_reports(view)?;
    let name = |node: NodeId| view.name(node);
    let with_fault = |node: NodeId| match count.unsound.get(&node) {
        None | Some(VoterFault::Missing) => name(node),
        Some(fault) => format!("{} ({})", name(node), fault.describe(&name)),
    };
    let names = |nodes: Vec<NodeId>| nodes.into_iter().map(with_fault).collect();
    Err(OperatorRefusal::RemovalEndsQuorum {
        node: view.name(node),
        heard: names(heard),
        silent: names(silent),
        needed,
    })
}

/// Checks that the voters with other certificates are a quorum of all voters. A voter whose
/// certificate is withdrawn still counts for the size of the quorum.
pub(crate) fn check_withdrawal(
    view: &View<'_>,
    me: NodeId,
    serial: &CertificateSerial,
    is_used_by_leader: bool,
) -> Result<(), OperatorRefusal> {
    require_no_pending_exclusion(view)?;

    let uses_certificate = |voter: NodeId| {
        if voter == me {
            return is_used_by_leader;
        }
        reported_serial(view, voter) == Some(serial)
    };

    let voters = voters(view);
    let others = voters
        .iter()
        .copied()
        .filter(|voter| !uses_certificate(*voter));
    let count = VoterCount::among(view, me, others);
    let remaining = voters
        .iter()
        .filter(|voter| can_vote(view, &count, **voter));
    if remaining.count() > voters.len() / 2 {
        return Ok(());
    }

    require_first_reports(view)?;
    match voters.into_iter().find(|voter| uses_certificate(*voter)) {
        Some(voter) => Err(OperatorRefusal::WithdrawalEndsQuorum(view.name(voter))),
        // The quorum rests on voters whose reports are missing, and the certificate may be theirs.
        None => Err(OperatorRefusal::NotDone),
    }
}

/// Returns the voters of the consensus. A removed voter is among them until it has left.
fn voters(view: &View<'_>) -> Vec<NodeId> {
    if view.index.voters.is_empty() {
        view.voters().map(|node| node.id).collect()
    } else {
        view.index.voters.iter().copied().collect()
    }
}

/// Whether a voter is sound, and will keep its vote. The last report of an excluded voter stays
/// fresh for a while.
fn can_vote(view: &View<'_>, count: &VoterCount, voter: NodeId) -> bool {
    let is_sound = count.sound.contains(&voter);
    let is_removed = view.state.retired_nodes.contains(&voter);
    let is_withdrawn = reported_serial(view, voter)
        .is_some_and(|serial| view.state.withdrawn_certificates.contains_key(serial));

    is_sound && !is_removed && !is_withdrawn
}

/// Returns the serial number of the certificate that a voter uses, if the voter is heard.
fn reported_serial<'a>(view: &View<'a>, voter: NodeId) -> Option<&'a CertificateSerial> {
    let report = view.contact(voter).heard()?;
    Some(&report.certificate.as_ref()?.serial)
}

/// Admits one removal or withdrawal at a time, because two would each count on the other's voter.
/// The client repeats a request after this refusal.
fn require_no_pending_exclusion(view: &View<'_>) -> Result<(), OperatorRefusal> {
    if view.leader_term.proposals.is_busy(&Subject::Exclusion) {
        return Err(OperatorRefusal::NotDone);
    }
    Ok(())
}

fn require_first_reports(view: &View<'_>) -> Result<(), OperatorRefusal> {
    match view.awaits_first_reports(view.voters()) {
        Some(_) => Err(OperatorRefusal::LeaderYoung),
        None => Ok(()),
    }
}
