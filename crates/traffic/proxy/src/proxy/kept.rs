//! Connections that outlive their floating IP or their node: after a planned move, and after a
//! reload.
//!
//! Before a planned move, the handover binds each socket to the relay. An address's `keepable`
//! group has the admitted clients from other hosts, and only that group is kept.

use super::Proxy;
use super::floating::{CLOSE_TIMEOUT, close_groups};
use crate::accept::client_socket::FloatingSocket;
use crate::accept::group::{CloseMode, ConnectionCounts, Group, Phase};
use crate::balance::live_rooms::{LiveRoom, RoomTunnel};
use crate::route::table::UpstreamGuard;
use crate::runtime::timers::coarse_now;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use twinsite_model::{FloatingIpName, RoomKey, UpstreamName};

/// The upstream of a tunnel, and its room if it has one.
pub type TunnelPlace = (UpstreamName, Option<RoomKey>);

pub(super) struct KeptGroup {
    /// `None` for the node's own addresses.
    ip: Option<FloatingIpName>,
    group: Arc<Group>,
    /// Time at which the address last left this node. `close_kept_idle` and `close_kept` count
    /// their time limits from then.
    since: Instant,
}

/// A tunnel of an earlier process of this node. It counts like an own tunnel until it is dropped.
pub struct AdoptedTunnel {
    upstream: UpstreamGuard,
    room: Option<LiveRoom>,
}

impl AdoptedTunnel {
    /// Whether an own tunnel would be closed now.
    pub fn must_close(&self) -> bool {
        *self.upstream.load.given_up.borrow()
            || self
                .room
                .as_ref()
                .is_some_and(|room| room.close_signal.is_sent())
    }
}

impl Proxy {
    /// Returns the sockets that a handover of this floating IP still has to bind. While the calls
    /// repeat, no connection closes before its socket is bound.
    pub fn unbound_sockets(&self, ip: &FloatingIpName) -> Vec<FloatingSocket> {
        self.groups(ip)
            .map(|groups| groups.keepable.unbound_sockets())
            .unwrap_or_default()
    }

    /// Lets the connections of a floating IP outlive its lease. Returns false if a socket is not
    /// bound, or the group is closed. The handover then binds the `unbound_sockets`, and retries.
    ///
    /// A bound socket sends through the relay to the address's owner, whose lease covers its
    /// packets.
    pub fn keep_floating(&self, ip: &FloatingIpName) -> bool {
        // This takes the lock under which connections join a group, so none joins during the call.
        let floating = &mut *self.floating();
        let Some(current) = floating
            .groups
            .get_mut(ip)
            .map(|groups| &mut groups.keepable)
        else {
            // The address has no connections, so none can be lost.
            return true;
        };

        // `detach` ends the group's lease check, and refuses if a socket is not bound.
        if matches!(current.phase(), Phase::Closed(_)) || !current.detach() {
            return false;
        }

        // Later connections are not bound, so they join a new group that still checks the lease.
        // That group inherits the phase, so that a drain continues.
        let next = Group::new(current.lease.clone());
        next.set_phase(current.phase());
        let group = std::mem::replace(current, next);
        let ip = Some(ip.clone());
        let since = Instant::now();

        // `Phase::Kept` would close idle connections, so `close_kept_idle` sets it only later. A
        // close cannot reach its client until the next owner relays it, and a request sent
        // meanwhile would fail. `Draining(None)` lets requests finish, and leaves tunnels open.
        group.set_phase(Phase::Draining(None));

        // Connections from earlier moves of this address also count their time from this move.
        for kept in &mut floating.kept {
            if kept.ip == ip {
                kept.since = since;
            }
        }
        floating.kept.push(KeptGroup { ip, group, since });
        true
    }

    /// Counts the connections of a floating IP among those at the node's own addresses, which
    /// [`Self::retire`] keeps. That suits a name, whose connections arrive at such addresses.
    pub fn keep_in_place(&self, ip: &FloatingIpName) {
        let floating = &mut *self.floating();
        let Some(groups) = floating.groups.remove(ip) else {
            return;
        };

        for group in groups.both() {
            group.detach_in_place();
            floating.kept.push(KeptGroup {
                ip: None,
                group: Arc::clone(group),
                since: Instant::now(),
            });
        }
    }

    /// Closes the idle connections of the addresses that left at least this long ago.
    pub fn close_kept_idle(&self, age: Duration) {
        for kept in &self.floating().kept {
            if kept.since.elapsed() >= age && kept.group.phase() != Phase::Kept {
                kept.group.set_phase(Phase::Kept);
            }
        }
    }

    /// Stops accepting at the node's own addresses, so that a new process can listen there. Their
    /// connections are kept.
    pub async fn retire(&self) {
        self.stop_accepting().await;
        let group = Arc::clone(&self.inner.own);
        self.floating().kept.push(KeptGroup {
            ip: None,
            group,
            since: Instant::now(),
        });
        // Without its node, this process cannot place the room of a further request.
        self.close_kept_idle(Duration::ZERO);
    }

    /// Returns the counts of the kept connections. `is_own` selects those at the node's own
    /// addresses.
    pub fn kept(&self, is_own: bool) -> ConnectionCounts {
        self.floating()
            .kept
            .iter()
            .filter(|kept| kept.ip.is_none() == is_own)
            .map(|kept| kept.group.load())
            .sum()
    }

    /// Closes the kept connections that `is_due` selects by their floating IP, and by the time
    /// since it left.
    pub async fn close_kept(&self, is_due: impl Fn(Option<&FloatingIpName>, Duration) -> bool) {
        let is_over = |kept: &mut KeptGroup| {
            kept.group.load().connections == 0 || is_due(kept.ip.as_ref(), kept.since.elapsed())
        };
        let due: Vec<_> = self.floating().kept.extract_if(.., is_over).collect();
        close_groups(
            &due.iter().map(|kept| &kept.group).collect::<Vec<_>>(),
            CloseMode::Planned,
            CLOSE_TIMEOUT,
        )
        .await;
    }

    /// Returns the number of tunnels at each place.
    pub fn tunnel_places(&self) -> BTreeMap<TunnelPlace, u32> {
        let mut places: BTreeMap<_, _> = self
            .connections()
            .into_iter()
            .map(|(name, count)| ((name, None), count))
            .collect();

        // The totals include the tunnels of rooms, so move each of those to its own place.
        for (room, upstream) in self.live_rooms() {
            *places.entry((upstream.clone(), Some(room))).or_default() += 1;
            places
                .entry((upstream, None))
                .and_modify(|count| *count = count.saturating_sub(1));
        }
        places.retain(|_, count| *count > 0);
        places
    }

    pub fn room_tunnels(&self) -> Vec<RoomTunnel> {
        self.inner.live.tunnels()
    }

    /// Returns the number of running requests that a move of any floating IP would keep or close.
    pub fn floating_requests(&self) -> u32 {
        self.floating()
            .groups
            .values()
            .map(|groups| groups.keepable.load().requests)
            .sum()
    }

    /// Returns the upstreams with a request or a tunnel, each with the time since a tunnel last got
    /// data from it.
    pub fn upstream_silences(&self) -> Vec<(UpstreamName, Duration)> {
        let table = self.inner.table.load();
        let used = table
            .upstreams
            .iter()
            .filter(|upstream| upstream.load.open.load(Ordering::Relaxed) > 0);
        used.map(|upstream| {
            (
                upstream.name.clone(),
                upstream.load.loss.silence(coarse_now()),
            )
        })
        .collect()
    }

    /// Counts the data that an earlier process has got from an upstream. Returns whether that
    /// upstream is lost or removed.
    pub fn adopt_activity(&self, name: &UpstreamName, silence: Duration) -> bool {
        let table = self.inner.table.load();
        let Some(upstream) = table.upstream(name) else {
            return true;
        };

        let received_at = coarse_now().saturating_sub(silence);
        upstream.load.loss.received(received_at);
        upstream.load.is_lost()
    }

    /// Takes the successor's verdict on all upstreams. The quiet streams of a lost one end.
    pub fn set_lost(&self, lost: &[UpstreamName]) {
        for upstream in self.inner.table.load().upstreams.iter() {
            upstream.load.loss.set_lost(lost.contains(&upstream.name));
        }
    }

    /// Whether an upstream must have no clients, because the application runs at another site.
    pub fn is_standby(&self, name: &UpstreamName) -> bool {
        let table = self.inner.table.load();
        table.upstream(name).is_some_and(|it| it.is_standby)
    }

    /// Ends the tunnels and streams to an upstream that is a standby for the successor.
    pub fn leave_standby(&self, name: &UpstreamName) {
        if let Some(upstream) = self.inner.table.load().upstream(name) {
            upstream.load.is_standby.store(true, Ordering::Relaxed);
            upstream.load.set_given_up(true);
        }
    }

    /// Counts a tunnel of an earlier process. Returns `None` if its upstream is unknown.
    pub fn adopt_tunnel(&self, (name, room): &TunnelPlace) -> Option<AdoptedTunnel> {
        let upstream = self.inner.table.load().upstream(name)?.load.open(true);
        Some(AdoptedTunnel {
            upstream,
            room: room.map(|room| self.inner.live.register(room, name, None)),
        })
    }

    /// Closes a room's tunnels to an upstream, or without a room all of them.
    pub fn close_tunnels(&self, (name, room): &TunnelPlace) {
        match room {
            Some(room) => self.inner.live.close(*room, |upstream| upstream == name),
            None => {
                if let Some(upstream) = self.inner.table.load().upstream(name) {
                    upstream.load.set_given_up(true);
                }
            }
        }
    }
}
