//! Activates routing tables, and gives up lost upstreams.
//!
//! A lost upstream is *given up* if each of its routes has an alternative. Its tunnels watch that
//! flag, and close.

use super::Proxy;
use crate::balance::loss::Reachability;
use crate::route::table::{RoutingTable, TableUpdate};
use parking_lot::MutexGuard;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use twinsite_model::{OwnProbes, State, UpstreamName, WallTime};

/// Number of unhealthy upstreams that one review checks without a change. A hung upstream is lost
/// by time alone.
const REVIEWED_IN_TURN: usize = 100;

/// The unhealthy upstreams that the next review checks, as indices into the current table.
#[derive(Debug, Default)]
pub(super) struct ReviewQueue {
    /// Upstreams whose verdict changed since the last review.
    changed: BTreeSet<usize>,
    /// The upstream with which the turn continues.
    next: usize,
    /// The upstreams whose drain was overdue at the last review.
    overdue: BTreeSet<UpstreamName>,
    /// The state that was published last, before the correction by `own_probes`.
    agreed: State,
    own_probes: OwnProbes,
}

impl Proxy {
    /// Locks the queue. The lock also serialises publications and reviews.
    fn reviews(&self) -> MutexGuard<'_, ReviewQueue> {
        self.inner.reviews.lock()
    }

    /// Routes by this state from now on. Closes the tunnels to upstreams that are given up, so that
    /// their clients reconnect and rejoin their rooms.
    pub fn publish(&self, state: &State) {
        let mut reviews = self.reviews();
        reviews.agreed = state.clone();
        self.activate(&mut reviews);
    }

    /// Corrects the published state by this node's probes.
    pub fn set_own_probes(&self, own_probes: &OwnProbes) {
        let mut reviews = self.reviews();
        if reviews.own_probes != *own_probes {
            reviews.own_probes.clone_from(own_probes);
            self.activate(&mut reviews);
        }
    }

    fn activate(&self, reviews: &mut ReviewQueue) {
        let state = &reviews.own_probes.apply_to(&reviews.agreed);
        let former = self.inner.table.load_full();
        let TableUpdate {
            table,
            affected,
            is_rebuilt,
            affects_tls,
        } = former.updated(state, &self.inner.stats);
        if affects_tls {
            self.inner.tls.follow(&table);
        }

        // An upstream is affected if its verdict or its alternatives may have changed. One that has
        // recovered is no longer lost, and regains its share of requests gradually.
        let affected_upstreams = || affected.iter().map(|index| &table.upstreams[*index]);
        for upstream in affected_upstreams() {
            upstream
                .load
                .apply_verdict(state.verdict(&upstream.name), table.health.slow_start.0);
        }

        // This precedes the table, so that older rules never judge a session of the new table.
        if is_rebuilt && let Some(spec) = &state.spec {
            self.end_sessions_outside(Arc::clone(spec));
            self.note_removed_primaries(&former, &table);
        }

        // The table is stored before any tunnel closes, so that reconnecting clients are routed by
        // the new one.
        self.inner.table.store(Arc::new(table.clone()));
        for upstream in affected_upstreams() {
            let is_standby = &upstream.load.is_standby;
            is_standby.store(upstream.is_standby, Ordering::Relaxed);
            upstream.load.set_given_up(table.gives_up(upstream));
        }

        // In a rebuilt table, all upstreams are affected. A new specification
        // may have removed upstreams, whose tunnels must close too.
        if is_rebuilt {
            let loads: BTreeSet<_> = table
                .upstreams
                .iter()
                .map(|it| Arc::as_ptr(&it.load))
                .collect();
            for upstream in former.upstreams.iter() {
                if !loads.contains(&Arc::as_ptr(&upstream.load)) {
                    upstream.load.set_given_up(true);
                }
            }

            // The queued indices belong to the former table.
            reviews.changed.clear();
        }
        // The next `review_upstreams` checks whether the unhealthy ones among these are lost.
        reviews.changed.extend(affected);
    }

    /// Says whether the published state may be older than the cluster's. Meanwhile, the requests
    /// of an application with `policy.one_site` wait. The caller limits that time.
    pub fn set_state_in_doubt(&self, is_in_doubt: bool) {
        let _reviews = self.reviews();
        let mut table = RoutingTable::clone(&self.inner.table.load());
        table.is_state_in_doubt = is_in_doubt;
        self.inner.table.store(Arc::new(table));
    }

    /// Closes the connections to each upstream whose drain has passed its deadline, if each of its
    /// routes has a healthy alternative. Call it several times a second.
    pub fn review_drains(&self, now: WallTime) {
        let mut reviews = self.reviews();
        let table = self.inner.table.load();
        let overdue: BTreeSet<_> = table.overdue_drains(now).cloned().collect();

        let names = overdue.union(&reviews.overdue);
        for upstream in names.filter_map(|name| table.upstream(name)) {
            let is_overdue = overdue.contains(&upstream.name);
            upstream
                .load
                .is_overdue
                .store(is_overdue, Ordering::Relaxed);
            upstream.load.set_given_up(table.gives_up(upstream));
        }
        reviews.overdue = overdue;
    }

    /// Says whether the probes of an upstream fail to connect. While they do, its tunnels and quiet
    /// streams send keep-alives. Returns the local and the remote address of a few of those.
    pub fn doubt_upstream(
        &self,
        name: &UpstreamName,
        is_doubted: bool,
    ) -> Vec<(std::net::SocketAddr, std::net::SocketAddr)> {
        const SAMPLE_SIZE: usize = 8;
        let table = self.inner.table.load();
        let Some(load) = table.upstream(name).map(|upstream| &upstream.load) else {
            return Vec::new();
        };

        // The open connections watch this channel, so it also wakes them when the doubt changes.
        load.given_up
            .send_if_modified(|_| load.loss.set_doubt(is_doubted));
        load.loss.watched(SAMPLE_SIZE)
    }

    /// Checks unhealthy upstreams against this node's probe results, and closes the tunnels to
    /// those that are gone or hung. Call it several times a second, with the upstreams that were
    /// `probed` meanwhile.
    pub fn review_upstreams<'a>(
        &self,
        probed: impl Iterator<Item = &'a UpstreamName>,
        probes: impl Fn(&UpstreamName) -> Option<Reachability>,
    ) {
        let mut reviews = self.reviews();
        let table = self.inner.table.load();
        let mut due = std::mem::take(&mut reviews.changed);
        due.extend(probed.filter_map(|name| Some(table.upstream(name)?.index)));

        // A hung upstream becomes lost without any event. So each call also checks a limited number
        // of the unhealthy ones, and continues where the last call stopped.
        let in_turn = table
            .unhealthy
            .range(reviews.next..)
            .chain(table.unhealthy.range(..reviews.next));
        for (index, ()) in in_turn.take(REVIEWED_IN_TURN) {
            due.insert(*index);
            reviews.next = index + 1;
        }

        for index in due
            .into_iter()
            .filter(|index| table.unhealthy.contains_key(index))
        {
            let upstream = &table.upstreams[index];
            let was_lost = upstream.load.is_lost();
            let had_vanished = upstream.load.loss.has_vanished();
            upstream.load.loss.review(probes(&upstream.name));
            if upstream.load.is_lost() != was_lost {
                upstream.load.set_given_up(table.gives_up(upstream));
            } else if upstream.load.loss.has_vanished() != had_vanished {
                // The waiting requests watch this channel.
                upstream.load.given_up.send_modify(|_| {});
            }
        }
    }
}
