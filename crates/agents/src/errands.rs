//! Polls the provider of a routed address, and makes the provider calls that the leader assigns to this node.
//!
//! Before each call, a quorum confirms that the call is still wanted. This node may have been partitioned or
//! stalled, so its state may be stale. [`Errand::within`] counts from before that check. After it, no call
//! starts and a running one is abandoned. A leader that cancels the call and waits that long therefore knows
//! that none is in flight.

use crate::machine::Machine;
use crate::peers::Peers;
use crate::quorum::{confirmed, differs};
use crate::timing::timing;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_controller::{ProviderView, RoutingView};
use twinsite_floating_ip::routed::{RoutedApi, RoutedError};
use twinsite_model::{
    BootTime, Errand, ErrandEnd, ErrandId, Fault, Faults, FloatingIpName, Incarnation, NodeId, State,
};

#[cfg(test)]
mod tests;

/// Idle polling interval, as a divisor of the provider call timeout.
const LOOK_SHARE: u32 = 2;
/// Polling interval while a routing change is expected, as a divisor of the provider call timeout.
const LOOK_SOON_SHARE: u32 = 8;

/// This node's provider call results and routing observations, by address. Clones share them.
#[derive(Clone, Default)]
pub struct Errands(Arc<Mutex<BTreeMap<FloatingIpName, Said>>>);

/// Provider status of one address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Said {
    /// Routing returned by the last query, if it succeeded.
    pub routing: Option<RoutingView>,
    /// End of the validity of `routing`. A running node has queried the provider again by then; a suspended one has not.
    routing_expires: BootTime,
    /// The last finished provider call and its outcome.
    pub errand: Option<(ErrandId, ErrandEnd)>,
    /// Error of the last routing query.
    unseen: Option<String>,
    /// Error of the last provider call. Cleared once the address is routed to its owner.
    undone: Option<String>,
    /// Findings of the preflight check: reasons why the next call would fail.
    found: Vec<String>,
}

impl Said {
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

impl Errands {
    fn all(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, Said>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the status of one address.
    pub fn of<M: Machine>(&self, ip: &FloatingIpName) -> Said {
        self.all().get(ip).map(|said| said.at(M::boot_now())).unwrap_or_default()
    }

    /// Returns the status of every address for which this node has a provider client.
    pub fn each<M: Machine>(&self) -> BTreeMap<FloatingIpName, Said> {
        self.all().iter().map(|(ip, said)| (ip.clone(), said.at(M::boot_now()))).collect()
    }

    /// Stores the findings of a preflight check; an empty list means that it passed. Returns whether the status changed.
    pub fn found(&self, ip: &FloatingIpName, findings: Vec<String>) -> bool {
        self.say(ip, |said| said.found = findings)
    }

    /// Clears the status of an address whose provider client was removed. Keeps the outcome of the last call.
    pub fn forget(&self, ip: &FloatingIpName) {
        if let Some(said) = self.all().get_mut(ip) {
            *said = Said { errand: said.errand, ..Said::default() };
        }
    }

    fn say(&self, ip: &FloatingIpName, change: impl FnOnce(&mut Said)) -> bool {
        let mut all = self.all();
        let said = all.entry(ip.clone()).or_default();
        let before = said.clone();
        change(said);
        *said != Said { routing_expires: said.routing_expires, ..before }
    }
}

/// Makes the provider calls for one address during one incarnation of a node.
pub struct Runner<M: Machine, P: Peers> {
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
    pub errands: Errands,
    /// Notified when the status changes.
    pub changed: Arc<Notify>,
}

impl<M: Machine, P: Peers> Runner<M, P> {
    /// Polls the provider and makes assigned calls until cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let (_, mut changes) = self.raft.subscribe();
        loop {
            let state = self.raft.state();
            if let Some(errand) = self.sent_on(&state) {
                let end = self.go(&errand).await;
                tracing::info!(ip = %self.ip, errand = %errand.id, end = end.as_str(), "an errand at the provider");
                self.say(|said| said.errand = Some((errand.id, end)));
                continue;
            }
            // Without a committed specification, a query has no use and its timeout is unknown.
            let is_agreed = state.spec.is_some();
            let call = timing(&self.raft).provider_call;
            if is_agreed {
                self.look(&state, call).await;
            }
            let awaited = self.is_awaited(&state);
            let again = call / if awaited { LOOK_SOON_SHARE } else { LOOK_SHARE };
            let again = again.max(self.api.pause(awaited));
            // Only a change that affects the provider calls of this address triggers an early poll.
            let is_as_before =
                |now: &State| now.spec.is_some() == is_agreed && self.standing(now) == self.standing(&state);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = differs(&self.raft, &mut changes, is_as_before) => {}
                () = M::sleep(again) => {}
            }
        }
    }

    fn say(&self, change: impl FnOnce(&mut Said)) {
        if self.errands.say(&self.ip, change) {
            self.changed.notify_one();
        }
    }

    /// Returns the call that is assigned to this incarnation and has not been made yet.
    fn sent_on(&self, state: &State) -> Option<Errand> {
        let errand = state.floating_ips.get(&self.ip)?.errand.as_ref()?;
        let mine = (errand.by, errand.incarnation) == (self.me, self.incarnation);
        let gone = self.errands.of::<M>(&self.ip).errand.is_some_and(|(last, _)| last >= errand.id);
        (mine && !gone).then(|| errand.clone())
    }

    /// Returns the latest call ID, the pending call and the owner of the address.
    fn standing(&self, state: &State) -> (ErrandId, Option<ErrandId>, Option<NodeId>) {
        let entry = state.floating_ips.get(&self.ip);
        let errand = entry.and_then(|entry| entry.errand.as_ref()).map(|errand| errand.id);
        let owner = entry.and_then(|entry| entry.owner.as_ref()).map(|owner| owner.node);
        (entry.map_or(ErrandId(0), |entry| entry.errands), errand, owner)
    }

    /// Whether a routing change is in progress or about to be requested.
    fn is_awaited(&self, state: &State) -> bool {
        let Some(entry) = state.floating_ips.get(&self.ip) else { return false };
        let owner = entry.owner.as_ref().map(|owner| owner.node);
        let seen = self.errands.of::<M>(&self.ip).routing;
        entry.errand.is_some() || seen.is_none_or(|seen| seen.busy || seen.to != owner)
    }

    async fn look(&self, state: &State, within: Duration) {
        let (errands, under_way, owner) = self.standing(state);
        // Routing observed during a call does not show the result of that call.
        let after = if under_way.is_some() { ErrandId(errands.0.saturating_sub(1)) } else { errands };
        // Time for this query, the pause, a call and the next query.
        let expires = M::boot_now() + (3 * within + self.api.pause(false).max(within / LOOK_SHARE));
        let seen = match M::timeout(within, self.api.routing()).await {
            Ok(Ok(routing)) => Ok(RoutingView { to: routing.to, busy: routing.busy, after }),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the provider did not answer within {} ms", within.as_millis())),
        };
        self.say(|said| {
            // Log only the first failure, because the error text may differ each time.
            if let Some(why) = seen.as_ref().err().filter(|_| said.unseen.is_none()) {
                tracing::warn!(ip = %self.ip, %why, "the provider of a floating IP was not seen");
            }
            let is_done = seen.as_ref().is_ok_and(|seen| seen.to.is_some() && seen.to == owner);
            said.undone = said.undone.take().filter(|_| !is_done);
            said.routing_expires = expires;
            (said.routing, said.unseen) = match seen {
                Ok(seen) => (Some(seen), None),
                Err(why) => (None, Some(why)),
            };
        });
    }

    /// Makes one provider call, if it is still wanted.
    async fn go(&self, errand: &Errand) -> ErrandEnd {
        let until = M::boot_now() + errand.within;
        if !Faults::here().has(Fault::ErrandWithoutRecheck) && !self.still_stands(errand, until).await {
            return ErrandEnd::NotMade;
        }
        let until =
            if Faults::here().has(Fault::ErrandWithoutEnd) { until + 20 * errand.within } else { until };
        let rest = until.since(M::boot_now());
        if rest.is_zero() {
            return ErrandEnd::NotMade;
        }
        let late = || RoutedError::Unanswered(format!("within {} ms", errand.within.as_millis()));
        let called = M::timeout(rest, self.api.route(errand, until)).await.unwrap_or_else(|_| Err(late()));
        if let Err(error) = &called {
            tracing::warn!(ip = %self.ip, errand = %errand.id, %error, "an errand at the provider");
        }
        self.say(|said| said.undone = called.as_ref().err().map(ToString::to_string));
        match called {
            Ok(()) => ErrandEnd::Accepted,
            Err(RoutedError::Refused(_)) => ErrandEnd::Refused,
            Err(RoutedError::Unanswered(_)) => ErrandEnd::Unanswered,
        }
    }

    /// Checks through a fresh quorum round that the call is not cancelled and that its token is still the owner's.
    async fn still_stands(&self, errand: &Errand, until: BootTime) -> bool {
        let within = until.since(M::boot_now());
        let Some(state) = confirmed(&self.raft, &self.peers, self.me, within).await else { return false };
        let Some(entry) = state.floating_ips.get(&self.ip) else { return false };
        let known = entry.errand.as_ref().is_some_and(|known| known.id == errand.id && !known.recalled);
        let owned = entry.owner.as_ref().is_some_and(|owner| owner.token == errand.token && !owner.revoked);
        known && owned
    }
}
