//! Load balancing: chooses the upstream for a request.

pub(crate) mod live_rooms;
pub(crate) mod loss;
pub(crate) mod outlier_detection;
pub(crate) mod placement;
pub(crate) mod room_name;
pub(crate) mod rooms;
pub(crate) mod sticky;

use crate::route::table::{Route, RoutingTable, Selection, Upstream};
use std::cell::Cell;
use std::sync::atomic::Ordering;
use twinsite_model::spec::Balance;
use twinsite_model::{FloatingIpName, RoomKey, UpstreamName, rendezvous};

/// The round-robin counter of one core.
#[derive(Debug, Default)]
pub(crate) struct RoundRobin {
    round_robin: Cell<u32>,
}

impl RoundRobin {
    fn next(&self) -> u32 {
        self.round_robin
            .replace(self.round_robin.get().wrapping_add(1))
    }
}

/// Chooses an upstream for a connection, or for a request without a room, skipping those already
/// `tried`.
///
/// An upstream that this node has ejected is chosen only if no other is left. `client` is the
/// client's address as text.
pub(crate) fn choose<'a>(
    table: &'a RoutingTable,
    selection: &'a Selection,
    ip: Option<&FloatingIpName>,
    client: &[u8],
    tried: &[UpstreamName],
    turns: &RoundRobin,
) -> Option<&'a Upstream> {
    let among = |takes: &dyn Fn(&Upstream) -> bool| {
        table.tiers(selection, ip).find_map(|tier| {
            let upstreams = tier.iter().map(|index| &table.upstreams[*index]);
            let left =
                upstreams.filter(|upstream| !tried.contains(&upstream.name) && takes(upstream));
            let chosen = one_of(left.clone(), selection, client, turns)?;

            // A hash promises the same upstream, so its requests wait.
            if has_room(chosen) || selection.balance == Balance::IpHash {
                return Some(chosen);
            }

            one_of(
                left.filter(|upstream| has_room(upstream)),
                selection,
                client,
                turns,
            )
            .or(Some(chosen))
        })
    };
    if !table.ejects() {
        return among(&|_| true);
    }
    among(&|upstream| !upstream.load.outlier_detector.is_ejected()).or_else(|| among(&|_| true))
}

fn has_room(upstream: &Upstream) -> bool {
    upstream
        .slots
        .as_ref()
        .is_none_or(|(_, slots)| slots.available_permits() > 0)
}

fn one_of<'a>(
    left: impl Iterator<Item = &'a Upstream> + Clone,
    selection: &Selection,
    client: &[u8],
    turns: &RoundRobin,
) -> Option<&'a Upstream> {
    // Fast path: usually all weights are equal and no upstream is in slow start.
    let alike = !selection.is_uneven
        && left
            .clone()
            .all(|upstream| upstream.load.slow_start_state.share().is_none());

    match selection.balance {
        Balance::First => left.clone().next(),
        Balance::IpHash if alike => by_hash(left, client),
        Balance::IpHash => by_weighted_hash(left, client),
        Balance::RoundRobin if alike => {
            let count = u32::try_from(left.clone().count()).unwrap_or(u32::MAX);
            left.clone().nth(turns.next().checked_rem(count)? as usize)
        }
        Balance::RoundRobin => by_weighted_turn(left, turns.next()),
        Balance::LeastConn => {
            // The fewest connections relative to weight. Cross-multiplication avoids a division.
            left.min_by(|one, other| {
                let burden =
                    |upstream: &Upstream| f64::from(upstream.load.open.load(Ordering::Relaxed) + 1);
                let of = |one: &Upstream, other: &Upstream| burden(one) * share(other);
                of(one, other).total_cmp(&of(other, one))
            })
        }
    }
}

/// Returns the effective weight of an upstream, which is reduced during slow start.
fn share(upstream: &Upstream) -> f64 {
    f64::from(upstream.weight) * upstream.load.slow_start_state.share().unwrap_or(1.0)
}

/// Chooses the upstream for a new room. The result is the same on every node and for every client.
pub(crate) fn upstream_for_room<'a>(
    table: &'a RoutingTable,
    route: &'a Route,
    ip: Option<&FloatingIpName>,
    room: RoomKey,
) -> Option<&'a Upstream> {
    let tier = table.tiers(&route.selection, ip).next()?;
    let upstreams = tier.iter().map(|index| &table.upstreams[*index]);
    if route.selection.is_uneven {
        // Ignores slow start, because its state differs from node to node.
        return rendezvous::choose_weighted(
            upstreams,
            |upstream| address_and_weight(upstream),
            &room.0,
        );
    }
    by_hash(upstreams, &room.0)
}

fn by_hash<'a>(candidates: impl Iterator<Item = &'a Upstream>, key: &[u8]) -> Option<&'a Upstream> {
    rendezvous::choose(candidates, |upstream| &*upstream.target.address, key)
}

/// Hashes by weight. An upstream in slow start gets only a growing fraction of its keys, and a key
/// that has reached it stays there.
fn by_weighted_hash<'a>(
    candidates: impl Iterator<Item = &'a Upstream> + Clone,
    key: &[u8],
) -> Option<&'a Upstream> {
    let warm = candidates.clone().filter(|upstream| {
        let Some(share) = upstream.load.slow_start_state.share() else {
            return true;
        };
        // Use a hash independent of the choosing hash, or high-scoring keys would be admitted
        // first.
        let part = rendezvous::score(upstream.name.as_str(), key);
        rendezvous::fraction(part) < share
    });
    rendezvous::choose_weighted(warm, |upstream| address_and_weight(upstream), key).or_else(|| {
        rendezvous::choose_weighted(candidates, |upstream| address_and_weight(upstream), key)
    })
}

fn address_and_weight(upstream: &Upstream) -> (&str, u32) {
    (&upstream.target.address, upstream.weight)
}

/// Weighted round robin. Multiples of the golden ratio spread evenly over any partition (Weyl
/// sequence).
fn by_weighted_turn<'a>(
    candidates: impl Iterator<Item = &'a Upstream> + Clone,
    turn: u32,
) -> Option<&'a Upstream> {
    const GOLDEN: f64 = 0.618_033_988_749_894_9;
    let total: f64 = candidates.clone().map(share).sum();
    let mut at = (f64::from(turn) * GOLDEN).fract() * total;
    let last = candidates.clone().last();
    let mut candidates = candidates;
    candidates
        .find(|upstream| {
            at -= share(upstream);
            at < 0.0
        })
        .or(last)
}
