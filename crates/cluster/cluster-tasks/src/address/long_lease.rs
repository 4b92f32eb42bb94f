//! The owner's side of the long lease, which `twinsite_model::state::long_lease` explains.
//!
//! One task asks the quorum whether the lease still stands, and asks the keepers to confirm it. The
//! address, the Redis permits, the writers and the rooms then treat such a *confirmation* as they
//! treat that of a quorum.

use crate::peer::peers::PeerRpc;
use crate::peer::quorum::{confirmed_state, wait_while_state};
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use crate::timing::timing;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use twinsite_consensus::Consensus;
use twinsite_model::{
    BootTime, DisabledRule, FloatingIpName, Incarnation, LONG_LEASE, LongLease, NodeId, Revision,
    SiteName, State, Timing, Token,
};

/// The keepers' last confirmation of one long lease.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmation {
    pub(crate) token: Token,
    /// Time before the keepers were asked.
    pub(crate) at: BootTime,
    /// Time from which no confirmation follows, unless a quorum renews the lease.
    ends_at: BootTime,
}

/// The confirmations of this process's long leases. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct LongLeaseWatch(Arc<Mutex<Confirmations>>);

#[derive(Debug, Default)]
struct Confirmations {
    newest: BTreeMap<FloatingIpName, Confirmation>,
    /// The highest token of each address that this process has given up.
    given_up: BTreeMap<FloatingIpName, Token>,
    /// The site to which this process has moved the application without a quorum.
    application_site: Option<SiteName>,
    /// The period of the Redis barrier in which this node has gone alone.
    alone_in: Option<Revision>,
}

impl LongLeaseWatch {
    pub(crate) fn of(&self, ip: &FloatingIpName) -> Option<Confirmation> {
        self.0.lock().newest.get(ip).copied()
    }

    /// Returns the time of the newest confirmation. A state that is read afterwards counts as
    /// confirmed at that time.
    pub(crate) fn confirmed_at(&self) -> Option<BootTime> {
        self.0.lock().newest.values().map(|it| it.at).max()
    }

    /// Whether this process serves under a long lease now.
    pub fn is_held(&self, now: BootTime, timing: &Timing) -> bool {
        self.confirmed_at()
            .is_some_and(|at| now < at + timing.lease)
    }

    /// Returns the rest of each long lease under which this process serves.
    pub fn time_left(&self, now: BootTime, timing: &Timing) -> BTreeMap<FloatingIpName, Duration> {
        let confirmations = self.0.lock();
        let newest = confirmations.newest.iter();
        let held = newest.filter(|(_, it)| now < it.at + timing.lease);
        held.map(|(ip, it)| (ip.clone(), it.ends_at.since(now)))
            .collect()
    }

    /// Sets the site of the application that this node's reports ask the cluster to adopt.
    pub fn set_application_site(&self, site: Option<&SiteName>) {
        self.0.lock().application_site = site.cloned();
    }

    pub(crate) fn application_site(&self) -> Option<SiteName> {
        self.0.lock().application_site.clone()
    }

    /// Lets this node's permits name no replica. Its disk must have that decision already.
    pub(crate) fn go_alone_in(&self, period: Revision) {
        self.0.lock().alone_in = Some(period);
    }

    pub(crate) fn is_alone_in(&self, period: Revision) -> bool {
        self.0.lock().alone_in == Some(period)
    }

    /// Ends the confirmations for a token. Call this before its release, on which the leader relies.
    pub(super) fn give_up(&self, ip: &FloatingIpName, token: Token) {
        let mut confirmations = self.0.lock();
        let highest = confirmations.given_up.entry(ip.clone()).or_insert(token);
        *highest = token.max(*highest);
    }

    fn record(&self, ip: &FloatingIpName, confirmation: Confirmation) {
        let mut confirmations = self.0.lock();
        if confirmations.given_up.get(ip) < Some(&confirmation.token) {
            confirmations.newest.insert(ip.clone(), confirmation);
        }
    }
}

/// Returns the long leases that a keeper confirms.
///
/// A restarted node may have an older state than it once reported. Its state is new enough as soon
/// as it records this incarnation.
pub(crate) fn confirmed_by(state: &State, me: (NodeId, Incarnation)) -> BTreeSet<Revision> {
    let is_current = state.nodes.get(&me.0).map(|it| it.incarnation) == Some(me.1);
    let standing = state.standing_long_leases().filter(|_| is_current);
    standing.map(|(_, lease)| lease.id).collect()
}

/// The task that keeps the long leases of one process confirmed.
pub(super) struct LongLeaseHolder<M: NodeRuntime, P: PeerRpc> {
    pub(super) me: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) raft: Consensus<M>,
    pub(super) peers: P,
    pub(super) watch: LongLeaseWatch,
    /// For each lease, the time before the last quorum round that found it standing.
    pub(super) renewed_at: Mutex<BTreeMap<Revision, BootTime>>,
}

impl<M: NodeRuntime, P: PeerRpc> LongLeaseHolder<M, P> {
    /// Never returns.
    pub(super) async fn run(self) {
        let (_, mut changes) = self.raft.subscribe();
        loop {
            record_task_progress();
            wait_while_state(&self.raft, &mut changes, |it| self.own(it).is_empty()).await;
            tracing::warn!("every quorum needs this site, so this node has a long lease");

            tokio::select! {
                biased;
                () = self.keep_confirmed() => {}
                () = self.keep_renewed() => {}
            }
            tracing::info!("the long lease has ended");
        }
    }

    fn own<'s>(&self, state: &'s State) -> Vec<(&'s FloatingIpName, &'s LongLease)> {
        if DisabledRule::EndingLongLeaseRenewed.is_seeded() {
            let leases = state.long_leases.iter();
            return leases
                .filter(|(_, it)| it.holders.contains(&self.me))
                .collect();
        }
        state.long_leases_of(self.me, self.incarnation).collect()
    }

    async fn keep_renewed(&self) {
        loop {
            let lease = timing(&self.raft).lease;
            let requested_at = M::boot_now();
            if let Some(state) = confirmed_state(&self.raft, &self.peers, self.me, lease).await {
                let own = self.own(&state).into_iter();
                *self.renewed_at.lock() = own.map(|(_, it)| (it.id, requested_at)).collect();
            }
            M::sleep(lease / 2).await;
        }
    }

    /// Returns when the state no longer gives this process a long lease.
    async fn keep_confirmed(&self) {
        loop {
            // The state is read second, so that it is at least as new as the confirmation.
            let asked_at = M::boot_now();
            let state = self.raft.state();
            let own = self.own(&state);
            if own.is_empty() {
                return;
            }

            let keepers = own.iter().flat_map(|(_, lease)| &lease.keepers);
            let responses = self.ask(keepers.copied().collect()).await;
            for (ip, lease) in own {
                let mut others = lease.keepers.iter().filter(|it| **it != self.me);
                let is_confirmed = others.all(|keeper| responses[keeper].contains(&lease.id));
                if DisabledRule::KeepersNotAsked.hook(is_confirmed, true) {
                    self.confirm(ip, lease, asked_at);
                }
            }

            record_task_progress();
            M::sleep(timing(&self.raft).renew).await;
        }
    }

    /// Returns the leases that each other keeper confirms.
    async fn ask(&self, keepers: BTreeSet<NodeId>) -> BTreeMap<NodeId, BTreeSet<Revision>> {
        let timeout = 2 * timing(&self.raft).round_trip_max();
        let others = keepers.into_iter().filter(|keeper| *keeper != self.me);
        let questions = others
            .map(|keeper| async move { (keeper, self.peers.long_leases(keeper, timeout).await) });
        join_all(questions).await.into_iter().collect()
    }

    fn confirm(&self, ip: &FloatingIpName, lease: &LongLease, at: BootTime) {
        let renewed_at = self.renewed_at.lock().get(&lease.id).copied();
        let (Some(token), Some(renewed_at)) = (lease.token, renewed_at) else {
            return;
        };

        let ends_at = renewed_at + LONG_LEASE;
        if DisabledRule::LongLeaseWithoutEnd.hook(at < ends_at, true) {
            self.watch.record(ip, Confirmation { token, at, ends_at });
        }
    }
}
