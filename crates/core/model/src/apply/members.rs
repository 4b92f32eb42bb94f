//! Rules for members: a node id permanently identifies one machine, and a withdrawn certificate
//! stays withdrawn.

use super::HandlerResult;
use super::refusal::Refusal;
use crate::apply::Effect;
use crate::certificates::{CertificateSerial, REASON_LENGTH_MAX, WITHDRAWN_MAX, Withdrawal};
use crate::event::Event;
use crate::ids::NodeId;
use crate::spec::{ClusterSpec, NodeSpec};
use crate::state::{NodeIncarnation, State};
use crate::time::WallTime;

/// Returns a refusal if another member already has the id of a node being added.
fn id_in_use(known: &ClusterSpec, node: &NodeSpec) -> Option<Refusal> {
    let member = known
        .node(node.id)
        .filter(|member| member.name != node.name)?;
    Some(Refusal::NodeIdInUse {
        id: node.id,
        name: member.name.clone(),
    })
}

/// Like `id_in_use`, but for a whole specification, which may rename a member. A node counts as
/// another machine only if its address differs too.
fn id_reused_by_other_machine(known: &ClusterSpec, node: &NodeSpec) -> Option<Refusal> {
    let has_moved = known
        .node(node.id)
        .is_some_and(|member| member.peer != node.peer);
    if !has_moved {
        return None;
    }
    id_in_use(known, node)
}

impl State {
    /// Rejects a node with the id of another member.
    pub(super) fn id_is_free(&self, known: &ClusterSpec, node: &NodeSpec) -> Result<(), Refusal> {
        if self.format.protects_node_ids()
            && let Some(refusal) = id_in_use(known, node)
        {
            return Err(refusal);
        }
        Ok(())
    }

    /// Rejects a specification that gives a member's id to another machine.
    pub(super) fn ids_keep_their_machines(
        &self,
        known: &ClusterSpec,
        new: &ClusterSpec,
    ) -> Result<(), Refusal> {
        if !self.format.protects_node_ids() {
            return Ok(());
        }
        new.nodes
            .iter()
            .find_map(|node| id_reused_by_other_machine(known, node))
            .map_or(Ok(()), Err)
    }

    pub(super) fn withdraw_certificate(
        &mut self,
        now: WallTime,
        by: &str,
        serial: &CertificateSerial,
        reason: &str,
    ) -> HandlerResult {
        if self.withdrawn_certificates.contains_key(serial) {
            return Ok((Effect::Unchanged, Vec::new()));
        }
        if self.withdrawn_certificates.len() >= WITHDRAWN_MAX {
            return Err(Refusal::TooManyWithdrawn);
        }

        let reason: String = reason.chars().take(REASON_LENGTH_MAX).collect();
        let event = Event::CertificateWithdrawn {
            serial: serial.clone(),
            by: by.to_owned(),
            reason: reason.clone(),
        };
        let withdrawal = Withdrawal {
            since: now,
            by: by.to_owned(),
            reason,
        };
        self.withdrawn_certificates
            .insert(serial.clone(), withdrawal);
        self.expose_secrets();
        Ok((Effect::Done, vec![event]))
    }

    /// Makes the cluster replace the secrets that an excluded node knew. The state does not know
    /// the holder of a serial number, so every withdrawal counts. A client's next connection then
    /// needs a full handshake.
    pub(super) fn expose_secrets(&mut self) {
        if self.format.replaces_exposed_secrets() {
            self.ticket_keys.clear();
            self.acme
                .accounts
                .values_mut()
                .for_each(|account| account.is_key_exposed = true);
        }
    }

    /// Records that a member has started a new process. Only the recorded incarnation can be given
    /// a floating IP, a provider call or a drill. Rejects a node that is no member, and a program
    /// that cannot read the cluster's format.
    pub(super) fn record_incarnation(
        &mut self,
        node: NodeId,
        recorded: NodeIncarnation,
    ) -> HandlerResult {
        if self.retired_nodes.contains(&node) {
            return Err(Refusal::RetiredNode(node));
        }
        if self
            .spec
            .as_ref()
            .ok_or(Refusal::NoSpec)?
            .node(node)
            .is_none()
        {
            return Err(Refusal::UnknownNode(node));
        }

        let reads = recorded.format_max;
        let used = self.format;
        if reads < used {
            return Err(Refusal::FormatTooOld { node, reads, used });
        }

        let incarnation = recorded.incarnation;
        // A node's incarnation grows with each start from the same data directory. A report without
        // a greater one is thus repeated or late, and must not replace the record.
        if self
            .nodes
            .get(&node)
            .is_some_and(|known| known.incarnation >= incarnation)
        {
            return Ok((Effect::Unchanged, Vec::new()));
        }
        self.nodes.insert(node, recorded);
        Ok((Effect::Done, vec![Event::NodeStarted { node, incarnation }]))
    }
}
