//! Polls the provider of a routed address, and makes the provider calls that the leader assigns to this node.
//!
//! Before each call, a quorum confirms that the call is still wanted. This node may have been partitioned or
//! stalled, so its state may be stale. [`ProviderCall::timeout`] counts from before that check. After it, no call
//! starts and a running one is abandoned. A leader that cancels the call and waits that long therefore knows
//! that none is in flight.

use crate::machine::NodeRuntime;
use crate::peers::PeerRpc;
use crate::quorum::{confirmed_state, wait_for_change};
use crate::timing::timing;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use twinsite_consensus::Consensus;
use twinsite_controller::{ProviderView, RoutingView};
use twinsite_floating_ip::routed::{RoutedApi, RoutedError};
use twinsite_model::{
    BootTime, DisabledRule, DisabledRules, FloatingIpName, Incarnation, NodeId, ProviderCall, ProviderCallId,
    ProviderCallOutcome, State,
};

#[cfg(test)]
mod tests;

/// Idle polling interval, as a divisor of the provider call timeout.
const LOOK_SHARE: u32 = 2;
/// Polling interval while a routing change is expected, as a divisor of the provider call timeout.
const LOOK_SOON_SHARE: u32 = 8;

/// This node's provider call results and routing observations, by address. Clones share them.
#[derive(Clone, Default)]
pub struct ProviderStatusMap(Arc<Mutex<BTreeMap<FloatingIpName, ProviderCallStatus>>>);

/// Provider status of one address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProviderCallStatus {
    /// Routing returned by the last query, if it succeeded.
    pub routing: Option<RoutingView>,
    /// End of the validity of `routing`. A running node has queried the provider again by then; a suspended one has not.
    routing_expires: BootTime,
    /// The last finished provider call and its outcome.
    pub call: Option<(ProviderCallId, ProviderCallOutcome)>,
    /// Error of the last routing query.
    unseen: Option<String>,
    /// Error of the last provider call. Cleared once the address is routed to its owner.
    undone: Option<String>,
    /// Findings of the preflight check: reasons why the next call would fail.
    found: Vec<String>,
}

impl ProviderCallStatus {
    /// Returns a copy without expired routing.
    fn at(&self, now: BootTime) -> Self {
        Self { routing: self.routing.clone().filter(|_| now < self.routing_expires), ..self.clone() }
    }

    /// Returns whether this node expects to be able to move the address.
    pub fn provider(&self) -> ProviderView {
        let why: Vec<_> =
            self.unseen.iter().chain(&self.undone).chain(&self.found).map(String::as_str).collect();
        if why.is_empty() { ProviderView::Able } else { ProviderView::Unable { why: why.join("; ") } }
    }
}

impl ProviderStatusMap {
    fn all(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, ProviderCallStatus>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the status of one address.
    pub fn of<M: NodeRuntime>(&self, ip: &FloatingIpName) -> ProviderCallStatus {
        self.all().get(ip).map(|status| status.at(M::boot_now())).unwrap_or_default()
    }

    /// Returns the status of every address for which this node has a provider client.
    pub fn each<M: NodeRuntime>(&self) -> BTreeMap<FloatingIpName, ProviderCallStatus> {
        self.all().iter().map(|(ip, status)| (ip.clone(), status.at(M::boot_now()))).collect()
    }

    /// Stores the findings of a preflight check; an empty list means that it passed. Returns whether the status changed.
    pub fn set_findings(&self, ip: &FloatingIpName, findings: Vec<String>) -> bool {
        self.update_status(ip, |status| status.found = findings)
    }

    /// Clears the status of an address whose provider client was removed. Keeps the outcome of the last call.
    pub fn forget(&self, ip: &FloatingIpName) {
        if let Some(status) = self.all().get_mut(ip) {
            *status = ProviderCallStatus { call: status.call, ..ProviderCallStatus::default() };
        }
    }

    fn update_status(&self, ip: &FloatingIpName, change: impl FnOnce(&mut ProviderCallStatus)) -> bool {
        let mut all = self.all();
        let status = all.entry(ip.clone()).or_default();
        let before = status.clone();
        change(status);
        *status != ProviderCallStatus { routing_expires: status.routing_expires, ..before }
    }
}

/// Makes the provider calls for one address during one incarnation of a node.
pub struct ProviderCallRunner<M: NodeRuntime, P: PeerRpc> {
    /// The address.
    pub ip: FloatingIpName,
    /// This node.
    pub me: NodeId,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// Raft handle.
    pub raft: Consensus<M>,
    /// Peer client, used to reach the leader.
    pub peers: P,
    /// Client for the provider's API.
    pub api: Arc<dyn RoutedApi>,
    /// Stores the status for this node's reports.
    pub provider_statuses: ProviderStatusMap,
    /// Notified when the status changes.
    pub changed: Arc<Notify>,
}

impl<M: NodeRuntime, P: PeerRpc> ProviderCallRunner<M, P> {
    /// Polls the provider and makes assigned calls until cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let (_, mut changes) = self.raft.subscribe();
        loop {
            let state = self.raft.state();
            if let Some(call) = self.assigned_call(&state) {
                let span = tracing::debug_span!("provider_call", ip = %self.ip, call = %call.id);
                let end = self.make_call(&call).instrument(span).await;
                tracing::info!(ip = %self.ip, errand = %call.id, end = end.as_str(), "provider call ended");
                self.update_status(|status| status.call = Some((call.id, end)));
                continue;
            }
            // Without a committed specification, a query has no use and its timeout is unknown.
            let is_agreed = state.spec.is_some();
            let call = timing(&self.raft).provider_call;
            if is_agreed {
                self.poll_routing(&state, call).await;
            }
            let awaited = self.is_change_expected(&state);
            let again = call / if awaited { LOOK_SOON_SHARE } else { LOOK_SHARE };
            let again = again.max(self.api.poll_interval(awaited));
            // Only a change that affects the provider calls of this address triggers an early poll.
            let is_as_before = |now: &State| {
                now.spec.is_some() == is_agreed && self.call_state(now) == self.call_state(&state)
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = wait_for_change(&self.raft, &mut changes, is_as_before) => {}
                () = M::sleep(again) => {}
            }
        }
    }

    fn update_status(&self, change: impl FnOnce(&mut ProviderCallStatus)) {
        if self.provider_statuses.update_status(&self.ip, change) {
            self.changed.notify_one();
        }
    }

    /// Returns the call that is assigned to this incarnation and has not been made yet.
    fn assigned_call(&self, state: &State) -> Option<ProviderCall> {
        let call = state.floating_ips.get(&self.ip)?.call.as_ref()?;
        let mine = (call.by, call.incarnation) == (self.me, self.incarnation);
        let gone = self.provider_statuses.of::<M>(&self.ip).call.is_some_and(|(last, _)| last >= call.id);
        (mine && !gone).then(|| call.clone())
    }

    /// Returns the latest call ID, the pending call and the owner of the address.
    fn call_state(&self, state: &State) -> (ProviderCallId, Option<ProviderCallId>, Option<NodeId>) {
        let entry = state.floating_ips.get(&self.ip);
        let pending = entry.and_then(|entry| entry.call.as_ref()).map(|call| call.id);
        let owner = entry.and_then(|entry| entry.owner.as_ref()).map(|owner| owner.node);
        (entry.map_or(ProviderCallId(0), |entry| entry.last_call), pending, owner)
    }

    /// Whether a routing change is in progress or about to be requested.
    fn is_change_expected(&self, state: &State) -> bool {
        let Some(entry) = state.floating_ips.get(&self.ip) else { return false };
        let owner = entry.owner.as_ref().map(|owner| owner.node);
        let seen = self.provider_statuses.of::<M>(&self.ip).routing;
        entry.call.is_some() || seen.is_none_or(|seen| seen.busy || seen.to != owner)
    }

    async fn poll_routing(&self, state: &State, timeout: Duration) {
        let (last_call, under_way, owner) = self.call_state(state);
        // Routing observed during a call does not show the result of that call.
        let after =
            if under_way.is_some() { ProviderCallId(last_call.0.saturating_sub(1)) } else { last_call };
        // Time for this query, the pause, a call and the next query.
        let expires = M::boot_now() + (3 * timeout + self.api.poll_interval(false).max(timeout / LOOK_SHARE));
        let seen = match M::timeout(timeout, self.api.routing()).await {
            Ok(Ok(routing)) => Ok(RoutingView { to: routing.to, busy: routing.busy, after }),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the provider did not respond within {} ms", timeout.as_millis())),
        };
        self.update_status(|status| {
            // Log only the first failure, because the error text may differ each time.
            if let Some(why) = seen.as_ref().err().filter(|_| status.unseen.is_none()) {
                tracing::warn!(ip = %self.ip, %why, "cannot read the route of a floating IP from its provider");
            }
            let is_done = seen.as_ref().is_ok_and(|seen| seen.to.is_some() && seen.to == owner);
            status.undone = status.undone.take().filter(|_| !is_done);
            status.routing_expires = expires;
            (status.routing, status.unseen) = match seen {
                Ok(seen) => (Some(seen), None),
                Err(why) => (None, Some(why)),
            };
        });
    }

    /// Makes one provider call, if it is still wanted.
    async fn make_call(&self, call: &ProviderCall) -> ProviderCallOutcome {
        let until = M::boot_now() + call.timeout;
        if !DisabledRules::for_thread().has(DisabledRule::ProviderCallWithoutRecheck)
            && !self.is_still_wanted(call, until).await
        {
            return ProviderCallOutcome::NotMade;
        }
        let until = if DisabledRules::for_thread().has(DisabledRule::ProviderCallWithoutEnd) {
            until + 20 * call.timeout
        } else {
            until
        };
        let rest = until.since(M::boot_now());
        if rest.is_zero() {
            return ProviderCallOutcome::NotMade;
        }
        let late = || RoutedError::Unanswered(format!("within {} ms", call.timeout.as_millis()));
        let called = M::timeout(rest, self.api.route(call, until)).await.unwrap_or_else(|_| Err(late()));
        if let Err(error) = &called {
            tracing::warn!(ip = %self.ip, errand = %call.id, %error, "provider call failed");
        }
        self.update_status(|status| status.undone = called.as_ref().err().map(ToString::to_string));
        match called {
            Ok(()) => ProviderCallOutcome::Accepted,
            Err(RoutedError::Refused(_)) => ProviderCallOutcome::Refused,
            Err(RoutedError::Unanswered(_)) => ProviderCallOutcome::Unanswered,
        }
    }

    /// Checks through a fresh quorum round that the call is not cancelled and that its token is still the owner's.
    async fn is_still_wanted(&self, call: &ProviderCall, until: BootTime) -> bool {
        let timeout = until.since(M::boot_now());
        let Some(state) = confirmed_state(&self.raft, &self.peers, self.me, timeout).await else {
            return false;
        };
        let Some(entry) = state.floating_ips.get(&self.ip) else { return false };
        let known = entry.call.as_ref().is_some_and(|known| known.id == call.id && !known.recalled);
        let owned = entry.owner.as_ref().is_some_and(|owner| owner.token == call.token && !owner.revoked);
        known && owned
    }
}
