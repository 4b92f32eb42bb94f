//! Keeps this node's clients at the writer of each route with `primary_only`.
//!
//! The task lets a quorum confirm the state, and gives the orders of [`gate`] to the proxy. It
//! tells the leader when the other servers have lost their clients.

pub(crate) mod gate;
pub(crate) mod status;

use crate::context::NodeContext;
use crate::peer::peers::PeerRpc;
use crate::peer::quorum::{confirmed_state, wait_while_state};
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use gate::{RoleClaim, WriterGate};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::state::writer::{WRITER_PERMIT, WriterOrders};
use twinsite_model::{BootTime, State, UpstreamName};

/// Interval between two orders to the proxy.
const REVIEW_INTERVAL: Duration = Duration::from_millis(50);
/// Pause between two confirmations.
const CONFIRMATION_PAUSE: Duration = Duration::from_millis(250);

/// The probes and the proxy of a host.
pub trait WriterHost: Send + Sync + 'static {
    /// Returns the result of this node's probes of a server.
    fn claim(&self, upstream: &UpstreamName) -> RoleClaim;
    /// Replaces the orders of the proxy.
    fn enforce(&self, orders: WriterOrders);
    /// Whether a process of this host may still have a connection to a deposed server.
    fn may_use_deposed(&self) -> bool;
}

/// Runs the task of a node with a proxy. Never returns.
pub async fn follow_writers<M: NodeRuntime, P: PeerRpc>(
    context: Arc<NodeContext<M, P>>,
    host: impl WriterHost,
) {
    let (_, mut changes) = context.raft.subscribe();
    loop {
        host.enforce(WriterOrders::new());
        context.writers.lock().in_use.clear();
        record_task_progress();
        wait_while_state(&context.raft, &mut changes, |state| !needs_writers(state)).await;

        let confirmed_at = Mutex::new(None);
        tokio::select! {
            biased;
            () = confirm(&context, &confirmed_at) => {}
            () = review(&context, &confirmed_at, &host) => {}
        }
    }
}

fn needs_writers(state: &State) -> bool {
    state
        .spec
        .as_ref()
        .is_some_and(|spec| spec.primary_routes().next().is_some())
}

/// Keeps recording a time at which no newer state than this node's was committed.
async fn confirm<M: NodeRuntime, P: PeerRpc>(
    context: &NodeContext<M, P>,
    confirmed_at: &Mutex<Option<BootTime>>,
) {
    let NodeContext {
        raft, peers, me, ..
    } = context;
    loop {
        let requested_at = M::boot_now();
        let confirmed = confirmed_state(raft, peers, *me, WRITER_PERMIT / 2).await;
        if confirmed.is_some() {
            *confirmed_at.lock() = Some(requested_at);
        }
        M::sleep(CONFIRMATION_PAUSE).await;
    }
}

/// Gives orders to the proxy while any route has `primary_only`.
async fn review<M: NodeRuntime, P: PeerRpc>(
    context: &NodeContext<M, P>,
    confirmed_at: &Mutex<Option<BootTime>>,
    host: &impl WriterHost,
) {
    let mut gate = WriterGate::new(M::boot_now());
    loop {
        // The state is read second, so that it is at least as new as the confirmation.
        let by_keepers = context.quorum.long_leases.confirmed_at();
        gate.confirmed_at = by_keepers.max(*confirmed_at.lock());
        let state = context.raft.state();
        if !needs_writers(&state) {
            return;
        }

        let now = M::boot_now();
        host.enforce(gate.orders(now, &state, &|upstream| host.claim(upstream)));
        if gate.permit_end(now).is_some() && !host.may_use_deposed() {
            acknowledge(context, &state);
        }

        note_use(context, &state, host);
        record_task_progress();
        M::sleep(REVIEW_INTERVAL).await;
    }
}

fn acknowledge<M: NodeRuntime, P: PeerRpc>(context: &NodeContext<M, P>, state: &State) {
    let before = std::mem::replace(&mut context.writers.lock().followed, state.revision);
    if state.writers.values().any(|writer| writer.chosen > before) {
        context.report_soon.notify_one();
    }
}

fn note_use<M: NodeRuntime, P: PeerRpc>(
    context: &NodeContext<M, P>,
    state: &State,
    host: &impl WriterHost,
) {
    let writers = state.writers.iter();
    let in_use = writers
        .map(|(route, it)| (route.clone(), !host.claim(&it.upstream).ends_connections()))
        .collect();

    let mut status = context.writers.lock();
    if status.in_use != in_use {
        status.in_use = in_use;
        context.report_soon.notify_one();
    }
}
