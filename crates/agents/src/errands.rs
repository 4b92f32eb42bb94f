//! Looks at the provider of a routed address, and goes on the errands that the leader sends this node on.
//!
//! An errand is one call. Before it is made, a quorum confirms that the errand still stands: this node may have been
//! cut off or stood still, and its own copy of the state be old. After [`Errand::within`], counted from before the
//! question, no call is begun and one that is under way is given up, so that whoever recalls the errand and waits
//! knows that there is none.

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

/// How often a provider is looked at when nothing is expected of it, as a share of the time that a call may take.
const LOOK_SHARE: u32 = 2;
/// The same while it is expected to change something.
const LOOK_SOON_SHARE: u32 = 8;

/// What this node can say of its errands and of what it saw. Clones share it.
#[derive(Clone, Default)]
pub struct Errands(Arc<Mutex<BTreeMap<FloatingIpName, Said>>>);

/// What is said of one address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Said {
    /// What its provider said last, if it answered.
    pub routing: Option<RoutingView>,
    /// End of the validity of `routing`. A running node has queried the provider again by then; a suspended one has not.
    routing_expires: BootTime,
    /// The last errand that ended, and how.
    pub errand: Option<(ErrandId, ErrandEnd)>,
    /// Why the provider did not answer the last question.
    unseen: Option<String>,
    /// Why the last errand came to nothing, until the address is where it should be.
    undone: Option<String>,
    /// What an examination found: why the next errand would come to nothing.
    found: Vec<String>,
}

impl Said {
    /// A copy without expired routing.
    fn at(&self, now: BootTime) -> Self {
        Self { routing: self.routing.clone().filter(|_| now < self.routing_expires), ..self.clone() }
    }

    /// Whether this node could move the address, as far as it knows.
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

    /// What is said of an address.
    pub fn of<M: Machine>(&self, ip: &FloatingIpName) -> Said {
        self.all().get(ip).map(|said| said.at(M::boot_now())).unwrap_or_default()
    }

    /// What is said of every address that this node has a way to the provider of.
    pub fn each<M: Machine>(&self) -> BTreeMap<FloatingIpName, Said> {
        self.all().iter().map(|(ip, said)| (ip.clone(), said.at(M::boot_now()))).collect()
    }

    /// An examination of the way to the provider found this; nothing if it is empty.
    pub fn found(&self, ip: &FloatingIpName, findings: Vec<String>) -> bool {
        self.say(ip, |said| said.found = findings)
    }

    /// There is no way to the provider any more. That errands have ended is still known.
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

/// Goes on errands for one address, in one life of a node.
pub struct Runner<M: Machine, P: Peers> {
    /// The address.
    pub ip: FloatingIpName,
    /// This node.
    pub me: NodeId,
    /// This life.
    pub incarnation: Incarnation,
    /// The consensus.
    pub raft: Consensus<M>,
    /// The way to whoever leads.
    pub peers: P,
    /// The way to the provider.
    pub api: Arc<dyn RoutedApi>,
    /// Where what is to be reported is put down.
    pub errands: Errands,
    /// Told when there is something new to report.
    pub changed: Arc<Notify>,
}

impl<M: Machine, P: Peers> Runner<M, P> {
    /// Looks and goes until cancelled.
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
            // Before anything is agreed nothing follows from a look, and how long one may take is not known either.
            let is_agreed = state.spec.is_some();
            let call = timing(&self.raft).provider_call;
            if is_agreed {
                self.look(&state, call).await;
            }
            let awaited = self.is_awaited(&state);
            let again = call / if awaited { LOOK_SOON_SHARE } else { LOOK_SHARE };
            let again = again.max(self.api.pause(awaited));
            // Only what concerns the errands of this address brings the next look forward.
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

    /// The errand that this life is to go on, and has not gone on yet.
    fn sent_on(&self, state: &State) -> Option<Errand> {
        let errand = state.floating_ips.get(&self.ip)?.errand.as_ref()?;
        let mine = (errand.by, errand.incarnation) == (self.me, self.incarnation);
        let gone = self.errands.of::<M>(&self.ip).errand.is_some_and(|(last, _)| last >= errand.id);
        (mine && !gone).then(|| errand.clone())
    }

    /// How the errands of the address stand.
    fn standing(&self, state: &State) -> (ErrandId, Option<ErrandId>, Option<NodeId>) {
        let entry = state.floating_ips.get(&self.ip);
        let errand = entry.and_then(|entry| entry.errand.as_ref()).map(|errand| errand.id);
        let owner = entry.and_then(|entry| entry.owner.as_ref()).map(|owner| owner.node);
        (entry.map_or(ErrandId(0), |entry| entry.errands), errand, owner)
    }

    /// Whether the provider is about to change something, or to be asked to.
    fn is_awaited(&self, state: &State) -> bool {
        let Some(entry) = state.floating_ips.get(&self.ip) else { return false };
        let owner = entry.owner.as_ref().map(|owner| owner.node);
        let seen = self.errands.of::<M>(&self.ip).routing;
        entry.errand.is_some() || seen.is_none_or(|seen| seen.busy || seen.to != owner)
    }

    async fn look(&self, state: &State, within: Duration) {
        let (errands, under_way, owner) = self.standing(state);
        // What is seen during an errand says nothing about what comes of it.
        let after = if under_way.is_some() { ErrandId(errands.0.saturating_sub(1)) } else { errands };
        // Time for this query, the pause, a call and the next query.
        let expires = M::boot_now() + (3 * within + self.api.pause(false).max(within / LOOK_SHARE));
        let seen = match M::timeout(within, self.api.routing()).await {
            Ok(Ok(routing)) => Ok(RoutingView { to: routing.to, busy: routing.busy, after }),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("the provider did not answer within {} ms", within.as_millis())),
        };
        self.say(|said| {
            // Said once: the words may change from one time to the next.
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

    /// One call, if the errand still stands.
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

    /// Whether, through a quorum that is asked now, the errand stands and the owner is whom it is for.
    async fn still_stands(&self, errand: &Errand, until: BootTime) -> bool {
        let within = until.since(M::boot_now());
        let Some(state) = confirmed(&self.raft, &self.peers, self.me, within).await else { return false };
        let Some(entry) = state.floating_ips.get(&self.ip) else { return false };
        let known = entry.errand.as_ref().is_some_and(|known| known.id == errand.id && !known.recalled);
        let owned = entry.owner.as_ref().is_some_and(|owner| owner.token == errand.token && !owner.revoked);
        known && owned
    }
}
