//! Reconciles the running node with the replicated state, revision by revision.

use crate::address::floating_ip_driver::{FloatingIpDeps, FloatingIpHandle};
use crate::address::floating_ip_supervisor::{FloatingIpSupervisor, NodeContext};
use crate::peer::peers::PeerRpc;
use crate::peer::quorum::QuorumWatch;
use crate::runtime::NodeRuntime;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::{StateChange, SubscriptionEnd};
use twinsite_controller::election_order;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{
    ClusterSpec, Event, FloatingIpName, Incarnation, NodeId, OperationId, Revision, State, Step, Token,
};

/// Maximum number of waiting changes that are applied together.
const BATCH_MAX: usize = 256;

/// Callbacks through which the node follows the state, provides driver dependencies and drains addresses.
pub trait NodeHooks: Send + 'static {
    /// Starts or restarts from this state. The changes that led to it are unknown.
    fn begin(&mut self, state: &Arc<State>);

    /// Called for each applied revision, before the node acts on it.
    fn publish(&mut self, change: &StateChange);

    /// Called when the specification has changed.
    fn configure(&mut self, spec: &ClusterSpec);

    /// Called for changes that are not limited to rooms. `events` is empty if the changes are unknown. Runs
    /// after [`Self::configure`].
    fn follow(&mut self, state: &State, events: &[Event]);

    /// Returns the driver dependencies for an address, or `None` if this machine cannot hold it.
    fn driver_deps(&mut self, ip: &FloatingIpSpec) -> Option<FloatingIpDeps>;

    /// Drains the traffic in flight at an address. Completes when none is left.
    fn drain(&mut self, ip: &FloatingIpName) -> BoxFuture<'static, ()>;

    /// Ends a drain and serves the address normally again.
    fn undrain(&mut self, ip: &FloatingIpName);
}

/// Task that applies the replicated state to the running node.
pub struct StateReconciler<M: NodeRuntime, P: PeerRpc, S: NodeHooks> {
    node_context: NodeContext<M, P>,
    /// Time of the last known quorum.
    quorum: QuorumWatch,
    hooks: S,
    ip_supervisor: FloatingIpSupervisor<M>,
    /// Revision of the specification that was last applied.
    configured: Option<Revision>,
    /// Running drains.
    draining: BTreeMap<FloatingIpName, ((OperationId, Token), CancellationToken)>,
}

impl<M: NodeRuntime, P: PeerRpc, S: NodeHooks> StateReconciler<M, P, S> {
    /// Creates the task without starting it.
    pub fn new(node_context: NodeContext<M, P>, quorum: QuorumWatch, hooks: S) -> Self {
        Self {
            node_context,
            quorum,
            hooks,
            ip_supervisor: FloatingIpSupervisor::default(),
            configured: None,
            draining: BTreeMap::new(),
        }
    }

    /// Applies state changes until cancelled, then releases every floating IP gracefully.
    pub async fn run(mut self, stop: CancellationToken) {
        let raft = self.node_context.raft.clone();
        let (state, mut changes) = raft.subscribe();
        self.begin(&state);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                change = changes.next() => {
                    let waiting = std::iter::from_fn(|| changes.next_waiting()).take(BATCH_MAX);
                    if self.apply_changes(std::iter::once(change).chain(waiting)).is_err() {
                        if raft.status().borrow().stopped.is_some() {
                            break;
                        }
                        let (state, again) = raft.subscribe();
                        changes = again;
                        self.begin(&state);
                    }
                }
            }
        }
        self.ip_supervisor.end().await;
    }

    fn begin(&mut self, state: &Arc<State>) {
        self.hooks.begin(state);
        self.reconcile(state, None);
    }

    /// Publishes every change, and then applies only the last state.
    fn apply_changes(
        &mut self,
        changes: impl Iterator<Item = Result<Arc<StateChange>, SubscriptionEnd>>,
    ) -> Result<(), SubscriptionEnd> {
        let (mut last, mut events) = (None, Vec::new());
        for change in changes {
            let change = change?;
            if change.skipped {
                (last, events) = (None, Vec::new());
                self.begin(&change.state);
            } else {
                self.hooks.publish(&change);
                events.extend_from_slice(&change.events);
                last = Some(change);
            }
        }
        if let Some(last) = last {
            self.reconcile(&last.state, Some(&events));
        }
        Ok(())
    }

    /// Applies a state. `events` lists the changes, or is `None` if they are unknown.
    fn reconcile(&mut self, state: &Arc<State>, events: Option<&[Event]>) {
        self.quorum.applied(state);
        if events.is_some_and(|events| events.iter().all(concerns_rooms_only)) {
            return;
        }
        let new_spec = state.spec.as_ref().filter(|_| self.configured != Some(state.spec_changed()));
        if let Some(spec) = new_spec {
            self.configured = Some(state.spec_changed());
            self.hooks.configure(spec);
            self.ip_supervisor.reconcile(spec, &self.node_context, |ip| self.hooks.driver_deps(ip));
        }
        self.node_context.raft.set_election_order(&election_order(state));
        self.hooks.follow(state, events.unwrap_or_default());
        if let Some(spec) = new_spec {
            self.ip_supervisor.reconcile_ports(spec);
        }
        self.reconcile_drains(state);
    }

    /// Starts and cancels drains. A planned move begins by draining the owner.
    fn reconcile_drains(&mut self, state: &State) {
        let me = (self.node_context.me, self.node_context.incarnation);
        let ip_driver = &self.node_context.ip_driver;
        self.draining.retain(|ip, (running, stop)| {
            let goes_on = due_drain(state, ip, me) == Some(*running);
            if !goes_on {
                stop.cancel();
                self.hooks.undrain(ip);
                if let Some(ip_driver) = ip_driver.of(ip) {
                    ip_driver.set_drained(None);
                    self.node_context.report_soon.notify_one();
                }
            }
            goes_on
        });
        for ip in state.floating_ips.keys() {
            let due = due_drain(state, ip, me).filter(|_| !self.draining.contains_key(ip));
            let (Some((operation, token)), Some(ip_driver)) = (due, ip_driver.of(ip)) else { continue };
            let stop = CancellationToken::new();
            self.draining.insert(ip.clone(), ((operation, token), stop.clone()));
            let empty = self.hooks.drain(ip);
            let report_soon = Arc::clone(&self.node_context.report_soon);
            let drain = drain(ip.clone(), token, ip_driver, empty, report_soon, stop);
            drop(M::spawn(self.node_context.supervisor.transient("a drain", drain)));
        }
    }
}

/// Returns the move and the token for which this incarnation must drain an address. Draining lasts from the drain
/// step until the owner changes or the move is aborted.
fn due_drain(state: &State, ip: &FloatingIpName, me: (NodeId, Incarnation)) -> Option<(OperationId, Token)> {
    let entry = state.floating_ips.get(ip)?;
    let owner = entry.owner.as_ref().filter(|owner| (owner.node, owner.incarnation) == me)?;
    // The new owner must not report a drain. The next move would take that report for its own.
    let operation = entry.operation.as_ref().filter(|operation| operation.token.is_none())?;
    let began = operation.steps.iter().any(|record| record.step == Step::Drain);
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

fn concerns_rooms_only(event: &Event) -> bool {
    matches!(event, Event::RoomPinned { .. } | Event::RoomsExpired { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use twinsite_model::Owner;
    use twinsite_model::state::FloatingIpState;
    use twinsite_model::{Epoch, Operation, OperationKind, Reason, StepRecord, WallTime};

    fn moving(kind: OperationKind, steps: &[Step]) -> Operation {
        let record = |step: &Step| StepRecord {
            step: *step,
            started: WallTime::default(),
            finished: None,
            detail: String::new(),
        };
        Operation {
            id: OperationId(1),
            ip: FloatingIpName::new("public").unwrap(),
            kind,
            reason: Reason::Operator,
            evidence: Vec::new(),
            from: None,
            target: NodeId(2),
            target_incarnation: Incarnation(1),
            by: String::new(),
            detection: Duration::ZERO,
            overrides: Vec::new(),
            fence: None,
            token: None,
            steps: steps.iter().map(record).collect(),
            ended: None,
        }
    }

    #[test]
    fn draining_lasts_until_the_owner_changes_or_the_move_ends() {
        let (ip, me, token) =
            (FloatingIpName::new("public").unwrap(), (NodeId(1), Incarnation(7)), Token::new(1, 4));
        let of = |owner: (NodeId, Incarnation), operation: Option<Operation>| {
            let (node, incarnation) = owner;
            let owner = Owner { node, incarnation, token, since: WallTime::default(), revoked: false };
            let entry = FloatingIpState {
                epoch: Epoch(4),
                owner: Some(owner),
                operation,
                ..FloatingIpState::default()
            };
            let state =
                State { floating_ips: [(ip.clone(), entry)].into_iter().collect(), ..State::default() };
            due_drain(&state, &ip, me).map(|(_, token)| token)
        };
        let planned = |steps: &[Step]| Some(moving(OperationKind::Switchover, steps));
        assert_eq!(of(me, planned(&[Step::Decide])), None, "not yet");
        assert_eq!(of(me, planned(&[Step::Decide, Step::Drain])), Some(token));
        assert_eq!(of(me, planned(&[Step::Decide, Step::Drain, Step::Fence])), Some(token), "goes on");
        assert_eq!(of(me, None), None, "called off, or over");
        assert_eq!(of(me, Some(moving(OperationKind::Failover, &[Step::Decide, Step::Drain]))), None);
        let drains = || planned(&[Step::Decide, Step::Drain]);
        assert_eq!(of((NodeId(2), Incarnation(7)), drains()), None, "somebody else's");
        assert_eq!(of((NodeId(1), Incarnation(6)), drains()), None, "an earlier incarnation's");
        let assigned = drains().map(|operation| Operation { token: Some(token), ..operation });
        assert_eq!(of(me, assigned), None, "the new owner");
    }
}
