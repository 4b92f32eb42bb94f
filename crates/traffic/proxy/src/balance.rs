//! Load balancing: chooses the upstream for a request.
//!
//! A *tier* is a route's upstreams with the same health at one site. The table lists the best tier
//! first, and a later one is used only if no earlier one has a candidate. A *slot* is a place
//! within an upstream's `connections_max`.

pub(crate) mod hash_cache;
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
/// An upstream that this node has ejected is chosen only if no other is left. `client` is the key
/// for `ip_hash`: the client's address as text, or the route's `hash_key`. `ip` is the floating IP
/// that the client used, which determines the order of the sites.
pub(crate) fn choose<'a>(
    table: &'a RoutingTable,
    selection: &'a Selection,
    ip: Option<&FloatingIpName>,
    client: &[u8],
    tried: &[UpstreamName],
    turns: &RoundRobin,
) -> Option<&'a Upstream> {
    let choose_among = |skips_ejected: bool| {
        let is_eligible =
            |upstream: &Upstream| !skips_ejected || !upstream.load.outlier_detector.is_ejected();

        table.tiers(selection, ip).find_map(|tier| {
            let candidates = tier
                .iter()
                .map(|index| &table.upstreams[*index])
                .filter(|upstream| !tried.contains(&upstream.name) && is_eligible(upstream));
            let chosen = by_policy(candidates.clone(), selection, client, turns)?;

            // `ip_hash` promises a client the same upstream each time. So its request waits for a
            // slot there, while other policies look for a free upstream.
            if has_free_slot(chosen) || selection.balance == Balance::IpHash {
                return Some(chosen);
            }

            // If the whole tier is full, the request waits at its first choice.
            let free = candidates.filter(|upstream| has_free_slot(upstream));
            Some(by_policy(free, selection, client, turns).unwrap_or(chosen))
        })
    };

    if table.ejects()
        && let Some(upstream) = choose_among(true)
    {
        return Some(upstream);
    }

    choose_among(false)
}

fn has_free_slot(upstream: &Upstream) -> bool {
    upstream
        .slots
        .as_ref()
        .is_none_or(|(_, slots)| slots.available_permits() > 0)
}

/// Chooses among the upstreams of one tier by the route's `balance`.
fn by_policy<'a>(
    candidates: impl Iterator<Item = &'a Upstream> + Clone,
    selection: &Selection,
    client: &[u8],
    turns: &RoundRobin,
) -> Option<&'a Upstream> {
    // Fast path: usually all weights are equal and no upstream is in slow start.
    let has_equal_weights = !selection.is_uneven
        && candidates
            .clone()
            .all(|upstream| upstream.load.slow_start_state.share().is_none());

    match selection.balance {
        Balance::First => candidates.clone().next(),
        Balance::IpHash if has_equal_weights => by_hash(candidates, client),
        Balance::IpHash => by_weighted_hash(candidates, client),
        Balance::RoundRobin if has_equal_weights => {
            let count = u32::try_from(candidates.clone().count()).unwrap_or(u32::MAX);
            candidates
                .clone()
                .nth(turns.next().checked_rem(count)? as usize)
        }
        Balance::RoundRobin => by_weighted_turn(candidates, turns.next()),
        Balance::LeastConn => {
            // The fewest connections relative to weight. The new request counts too, so that
            // weights also decide among idle upstreams. Cross-multiplication avoids a division.
            let load =
                |upstream: &Upstream| f64::from(upstream.load.open.load(Ordering::Relaxed) + 1);
            candidates.min_by(|one, other| {
                let one_load = load(one) * share(other);
                let other_load = load(other) * share(one);
                one_load.total_cmp(&other_load)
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
    const INVERSE_GOLDEN_RATIO: f64 = 0.618_033_988_749_894_9;
    let total: f64 = candidates.clone().map(share).sum();
    let mut at = (f64::from(turn) * INVERSE_GOLDEN_RATIO).fract() * total;

    // Rounding can leave a remainder, which belongs to the last candidate.
    let mut chosen = None;
    for upstream in candidates {
        chosen = Some(upstream);
        at -= share(upstream);
        if at < 0.0 {
            break;
        }
    }
    chosen
}
