//! Follows the names whose records point away from this node. Clients keep arriving here until
//! their caches expire. After that, a client that is disconnected here returns at the new owner.

use crate::address::arrivals::{Arrival, Arrivals, assignment};
use std::collections::BTreeMap;
use twinsite_controller::{RoutingView, keeps_connections};
use twinsite_model::spec::NEW_RECORD_TTL;
use twinsite_model::{
    BootTime, DisabledRule, FloatingIpName, Incarnation, NodeId, Owner, Reason, State, Token,
};

/// The names that are known to point to another node.
#[derive(Debug, Default)]
pub(super) struct Departures(BTreeMap<FloatingIpName, Departure>);

#[derive(Debug)]
struct Departure {
    /// The token of the owner that this node knows.
    token: Token,
    since: BootTime,
    /// Whether one TTL has passed.
    has_expired: bool,
}

/// This node's own observations, which the replicated state lacks.
pub(super) struct NameObservations<'a, R> {
    pub(super) me: NodeId,
    pub(super) now: BootTime,
    pub(super) arrivals: &'a Arrivals,
    /// Whether the node has known of no quorum for the long delay.
    pub(super) is_cut_off: bool,
    /// Returns the newest reading of a name's records.
    pub(super) reading: R,
}

impl Departures {
    /// Follows the owners and the records. Returns the names whose caches have just expired.
    pub(super) fn update(
        &mut self,
        state: &State,
        seen: &NameObservations<'_, impl Fn(&FloatingIpName) -> Option<RoutingView>>,
    ) -> Vec<FloatingIpName> {
        let mut before = std::mem::take(&mut self.0);
        let mut expired = Vec::new();
        let names = state.spec.iter().flat_map(|spec| spec.names());

        for ip in names.filter(|ip| !ip.is_spare()).map(|ip| &ip.name) {
            if seen.arrivals.of(ip) == Arrival::Pending {
                continue;
            }
            let Some(owner) = state.owner(ip) else {
                continue;
            };

            // Without a quorum, only the records tell an owner that the others have replaced it.
            let reading = (seen.reading)(ip);
            let names_another = |it: &RoutingView| it.to.is_some_and(|node| node != seen.me);
            let is_replaced = seen.is_cut_off && reading.as_ref().is_some_and(names_another);
            if owner.node == seen.me && !is_replaced {
                continue;
            }

            let known = before.remove(ip).filter(|it| it.token == owner.token);
            let mut departure = known.unwrap_or(Departure {
                token: owner.token,
                since: seen.now,
                has_expired: false,
            });
            let ttl = reading.map_or(NEW_RECORD_TTL, |reading| reading.ttl);
            if !departure.has_expired && seen.now.since(departure.since) >= ttl {
                departure.has_expired = true;
                expired.push(ip.clone());
            }
            self.0.insert(ip.clone(), departure);
        }
        expired
    }

    /// Whether the records have pointed to another node for one TTL.
    pub(super) fn has_left(&self, ip: &FloatingIpName) -> bool {
        self.0.get(ip).is_some_and(|it| it.has_expired)
    }

    /// Returns the names that this node has lost while it was cut off. It must send their clients
    /// away, because each of their rooms may have opened a second time at the new owner.
    pub(super) fn lost<'a>(
        &'a self,
        state: &'a State,
        me: NodeId,
    ) -> impl Iterator<Item = FloatingIpName> + 'a {
        let is_lost = move |ip: &&FloatingIpName| {
            let is_mine = state.owner(ip).is_some_and(|owner| owner.node == me);
            DisabledRule::ReplacedOwnerKeepsClients.hook(is_mine && self.has_left(ip), false)
        };
        self.0.keys().filter(is_lost).cloned()
    }
}

/// Whether the connections that a name has left at this process must close: the operator has asked
/// for that, or the name has left for a fault that may last.
pub(super) fn closes_connections(
    state: &State,
    ip: &FloatingIpName,
    me: (NodeId, Incarnation),
) -> bool {
    let Some(made) = assignment(state, ip) else {
        return false;
    };

    // A node that has learnt of the move is no longer silent.
    let is_sound = keeps_connections(made.kind, made.reason) || made.reason == Reason::OwnerSilent;
    let is_me = |from: &Owner| (from.node, from.incarnation) == me;
    made.from.as_ref().is_some_and(is_me) && !is_sound
}
