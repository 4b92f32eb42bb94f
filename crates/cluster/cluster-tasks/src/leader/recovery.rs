//! Remaining steps of a forced recovery: the generation to announce, and the operator's
//! attestation.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use twinsite_model::{Command, DisabledRule, LONG_LEASE, LongLeaseChange};
use twinsite_model::{FloatingIpName, Generation, NodeId, State};

/// A node that an operator declared lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostNode {
    /// The node's ID, which is never reused. Its name may be.
    pub id: NodeId,
    /// The node's name at that time.
    pub name: String,
}

/// Written by `twinsite recover`, read by every later start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryNote {
    /// The generation that the recovery started.
    pub generation: Generation,
    /// The voters that were declared lost.
    pub lost: Vec<LostNode>,
    /// Whether an operator attested that the lost nodes are powered off.
    pub attested: bool,
}

/// Steps of a forced recovery that are not committed yet. Each may fail and be retried.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingRecovery {
    /// The generation to announce, and the statement for the history. It must be committed before
    /// any other decision.
    pub generation: Option<(Generation, String)>,
    /// Addresses that have not moved yet and whose owner was attested to be powered off.
    pub moves: Vec<FloatingIpName>,
    /// Lost nodes that are not retired yet.
    pub retire: Vec<NodeId>,
}

impl RecoveryNote {
    /// Returns the statement for the replicated history.
    pub fn statement(&self) -> String {
        if self.lost.is_empty() {
            return "founded anew, after everything was lost".to_owned();
        }
        let names: Vec<_> = self.lost.iter().map(|node| node.name.as_str()).collect();
        let attested = if self.attested {
            "attested to be powered off"
        } else {
            "not attested to be powered off"
        };
        format!("lost: {} ({attested})", names.join(", "))
    }

    fn lost(&self, node: NodeId) -> bool {
        self.lost.iter().any(|lost| lost.id == node)
    }
}

/// Returns the remaining steps of the recovery that started the generation on this node's disk.
pub fn pending_recovery(
    note: Option<&RecoveryNote>,
    disk: Generation,
    state: &State,
) -> PendingRecovery {
    let note = note.filter(|note| note.generation == disk);
    let mut pending = PendingRecovery::default();
    if state.generation < disk {
        let unknown =
            || "a forced recovery whose note is gone: what was lost is not known".to_owned();
        pending.generation = Some((disk, note.map_or_else(unknown, RecoveryNote::statement)));
    }

    let Some(note) = note else { return pending };
    let Some(spec) = &state.spec else {
        return pending;
    };
    if note.attested {
        let waiting = state.service_ips().filter(|(_, entry)| {
            let owner = entry.owner.as_ref();
            let is_owner_lost =
                owner.is_some_and(|owner| owner.token.generation < disk && note.lost(owner.node));
            is_owner_lost && entry.operation.is_none()
        });
        pending.moves = waiting.map(|(ip, _)| ip.clone()).collect();
    }

    pending.retire = spec
        .nodes
        .iter()
        .map(|node| node.id)
        .filter(|node| note.lost(*node))
        .collect();
    pending
}

/// Returns the commands that account for the long leases of the lost nodes. The survivor may have
/// missed a move and a grant, so each lost candidate of an address may have one. Without its note, a
/// recovery may have lost any other node.
pub(crate) fn long_lease_commands(
    note: Option<&RecoveryNote>,
    me: NodeId,
    state: &State,
) -> Vec<Command> {
    let Some(spec) = &state.spec else {
        return Vec::new();
    };
    let is_lost = |node: &NodeId| note.map_or(*node != me, |note| note.lost(*node));

    let mut commands = Vec::new();
    if note.is_some_and(|note| note.attested) {
        let nodes = spec.nodes.iter().map(|node| node.id);
        commands.push(Command::AttestPowerOff {
            nodes: nodes.filter(is_lost).collect(),
        });
    } else if !DisabledRule::RecoveryIgnoresLongLease.is_seeded() {
        for ip in spec.first_entrances() {
            let candidates = spec.candidates(ip).map(|node| node.id);
            let holders: BTreeSet<_> = candidates.filter(is_lost).collect();
            let left = spec.timing().outlast(LONG_LEASE);
            if !holders.is_empty() {
                commands.push(Command::ChangeLongLease {
                    ip: ip.name.clone(),
                    change: LongLeaseChange::Assume { holders, left },
                });
            }
        }
    }

    // A cluster with an older format grants no long lease.
    commands.retain(|command| command.required_format() <= state.format);
    commands
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use twinsite_model::ClusterSpec;

    fn spec() -> ClusterSpec {
        twinsite_model::spec::from_toml(include_str!("../../../../../deploy/example/cluster.toml"))
            .unwrap()
    }

    #[test]
    fn every_step_stays_pending_until_it_is_committed() {
        let mut state = State::default();
        let whole = spec();
        let lost = whole.nodes[1].id;
        state.spec = Some(Arc::new(whole));
        let note = RecoveryNote {
            generation: Generation(2),
            lost: vec![LostNode {
                id: lost,
                name: "two".to_owned(),
            }],
            attested: true,
        };

        // The recovery did not take effect, so the note is ignored.
        assert_eq!(
            pending_recovery(Some(&note), Generation(1), &state),
            PendingRecovery::default()
        );
        let pending = pending_recovery(Some(&note), Generation(2), &state);
        assert_eq!(pending.generation, Some((Generation(2), note.statement())));
        assert_eq!(pending.retire, [lost]);
        // The generation was announced, and then the leader failed. The other steps remain.
        state.generation = Generation(2);
        let pending = pending_recovery(Some(&note), Generation(2), &state);
        assert_eq!((pending.generation, pending.retire), (None, vec![lost]));
        let mut without = spec();
        without.nodes.remove(1);
        state.spec = Some(Arc::new(without));
        assert_eq!(
            pending_recovery(Some(&note), Generation(2), &state),
            PendingRecovery::default()
        );
        // The generation is announced even without the note.
        let pending = pending_recovery(None, Generation(3), &state);
        assert!(
            pending
                .generation
                .is_some_and(|(generation, _)| generation == Generation(3))
        );
        assert_eq!(pending.retire, []);
    }
}
