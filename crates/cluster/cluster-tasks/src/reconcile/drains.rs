//! Starts and cancels the drains with which planned moves begin.

use crate::address::floating_ip_driver::FloatingIpHandle;
use crate::clients::ClientTraffic;
use crate::context::NodeContext;
use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_model::{
    DisabledRule, FloatingIpName, Incarnation, NodeId, OperationId, State, Step, Token,
};

#[derive(Default)]
pub(super) struct Drains(BTreeMap<FloatingIpName, RunningDrain>);

struct RunningDrain {
    /// The move that waits for the drain.
    operation: OperationId,
    /// The ownership that the move ends.
    token: Token,
    stop: CancellationToken,
}

impl Drains {
    /// Cancels the drains whose moves no longer need them, and starts those that are due. A drain
    /// lets the running requests at an address finish, and then tells the leader that the move can
    /// continue.
    pub(super) fn reconcile<M: NodeRuntime, P: PeerRpc>(
        &mut self,
        state: &State,
        context: &NodeContext<M, P>,
        traffic: &ClientTraffic,
    ) {
        self.cancel_obsolete(state, context, traffic);
        self.start_due(state, context, traffic);
    }

    fn cancel_obsolete<M: NodeRuntime, P: PeerRpc>(
        &mut self,
        state: &State,
        context: &NodeContext<M, P>,
        traffic: &ClientTraffic,
    ) {
        let me = (context.me, context.incarnation);
        self.0.retain(|ip, running| {
            let is_still_due = due_drain(state, ip, me) == Some((running.operation, running.token));
            // The move has passed the address on, or was aborted. Its drain must neither hold
            // clients off nor count for a later move.
            if !is_still_due {
                running.stop.cancel();
                traffic.connections.set_draining(ip, false);
                if let Some(ip_driver) = context.ip_driver.of(ip) {
                    ip_driver.set_drained(None);
                    context.report_soon.notify_one();
                }
            }
            is_still_due
        });
    }

    /// Starts a task for each due drain that has none. The task marks the address's driver as
    /// drained, and this node's next report carries that mark to the leader.
    fn start_due<M: NodeRuntime, P: PeerRpc>(
        &mut self,
        state: &State,
        context: &NodeContext<M, P>,
        traffic: &ClientTraffic,
    ) {
        let me = (context.me, context.incarnation);
        for ip in state
            .spec
            .iter()
            .flat_map(|spec| spec.floating_ips.with_spares())
        {
            if self.0.contains_key(&ip.name) {
                continue;
            }
            let Some((operation, token)) = due_drain(state, &ip.name, me) else {
                continue;
            };
            let Some(ip_driver) = context.ip_driver.of(&ip.name) else {
                continue;
            };

            let stop = CancellationToken::new();
            self.0.insert(
                ip.name.clone(),
                RunningDrain {
                    operation,
                    token,
                    stop: stop.clone(),
                },
            );
            // This call starts the drain, and the future completes when the running requests have
            // ended. An address that moves through a hosting provider's API waits only for the
            // handover. Until the route changes, its clients would reconnect to this same node.
            let drained = traffic.drain_for_move::<M>(ip);
            let report_soon = Arc::clone(&context.report_soon);
            let drain = drain(
                ip.name.clone(),
                token,
                ip_driver,
                drained,
                report_soon,
                stop,
            );
            drop(M::spawn(
                context
                    .supervisor
                    .transient(format!("the drain of {}", ip.name), drain),
            ));
        }
    }
}

/// Returns the move and the token for which this incarnation must drain an address. Draining lasts
/// from the drain step until the owner changes or the move is aborted.
fn due_drain(
    state: &State,
    ip: &FloatingIpName,
    me: (NodeId, Incarnation),
) -> Option<(OperationId, Token)> {
    let entry = state.floating_ips.get(ip)?;
    let owner = entry
        .owner
        .as_ref()
        .filter(|owner| (owner.node, owner.incarnation) == me)?;

    // The new owner must not report a drain. The next move would take that report for its own.
    let operation = entry.operation.as_ref()?;
    let is_new_owner = operation.token.is_some();
    let is_new_owner = DisabledRule::NewOwnerDrains.hook(is_new_owner, false);
    if is_new_owner {
        return None;
    }

    let began = operation
        .steps
        .iter()
        .any(|record| record.step == Step::Drain);
    (operation.kind.drains() && began).then_some((operation.id, owner.token))
}

/// Waits until the address is drained, then triggers a report.
async fn drain(
    ip: FloatingIpName,
    token: Token,
    ip_driver: Arc<FloatingIpHandle>,
    empty: BoxFuture<'static, ()>,
    report_soon: Arc<Notify>,
    stop: CancellationToken,
) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = empty => {
            ip_driver.set_drained(Some(token));
            tracing::debug!(%ip, %token, "drained");
            report_soon.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example::moving;
    use twinsite_model::state::FloatingIpState;
    use twinsite_model::{Epoch, Operation, OperationKind, Owner, WallTime};

    #[test]
    fn draining_lasts_until_the_owner_changes_or_the_move_ends() {
        let ip = FloatingIpName::new("public").unwrap();
        let me = (NodeId(1), Incarnation(7));
        let token = Token::new(1, 4);
        let of = |owner: (NodeId, Incarnation), operation: Option<Operation>| {
            let (node, incarnation) = owner;
            let owner = Owner {
                node,
                incarnation,
                token,
                since: WallTime::default(),
                revoked: false,
            };

            let entry = FloatingIpState {
                epoch: Epoch(4),
                owner: Some(owner),
                operation,
                ..FloatingIpState::default()
            };
            let state = State {
                floating_ips: [(ip.clone(), entry)].into_iter().collect(),
                ..State::default()
            };
            due_drain(&state, &ip, me).map(|(_, token)| token)
        };

        let planned = |steps: &[Step]| Some(moving(OperationKind::Switchover, steps));
        assert_eq!(of(me, planned(&[Step::Decide])), None, "not yet");
        assert_eq!(of(me, planned(&[Step::Decide, Step::Drain])), Some(token));
        assert_eq!(
            of(me, planned(&[Step::Decide, Step::Drain, Step::Fence])),
            Some(token),
            "goes on"
        );

        assert_eq!(of(me, None), None, "called off, or over");
        assert_eq!(
            of(
                me,
                Some(moving(
                    OperationKind::Failover,
                    &[Step::Decide, Step::Drain]
                ))
            ),
            None
        );

        let drains = || planned(&[Step::Decide, Step::Drain]);
        assert_eq!(
            of((NodeId(2), Incarnation(7)), drains()),
            None,
            "somebody else's"
        );
        assert_eq!(
            of((NodeId(1), Incarnation(6)), drains()),
            None,
            "an earlier incarnation's"
        );

        let assigned = drains().map(|operation| Operation {
            token: Some(token),
            ..operation
        });
        assert_eq!(of(me, assigned), None, "the new owner");
    }
}
