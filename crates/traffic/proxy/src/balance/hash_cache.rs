//! The fast path of `ip_hash`. The hash needs a score for each upstream, but its result is the same
//! for most requests of a connection.

use crate::route::table::{RoutingTable, Upstream};
use std::cell::RefCell;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use twinsite_model::spec::Balance;
use twinsite_model::{FloatingIpName, rendezvous};

/// The last result of `ip_hash` on one connection.
#[derive(Default)]
pub(crate) struct HashCache(RefCell<Option<Winner>>);

/// The upstream with the highest score in a route's best tier, and the inputs of that result.
struct Winner {
    /// Every change of a verdict or a route makes a new table. This reference keeps a new one from
    /// getting the same address.
    table: Weak<RoutingTable>,
    route: usize,
    client: IpAddr,
    upstream: usize,
}

impl HashCache {
    /// Returns the upstream that [`super::choose`] would give a client's first attempt, or `None`
    /// if only that function can tell. `key` is the client's address as text.
    pub(crate) fn choose<'t>(
        &self,
        table: &'t Arc<RoutingTable>,
        route: usize,
        ip: Option<&FloatingIpName>,
        client: IpAddr,
        key: &[u8],
    ) -> Option<&'t Upstream> {
        let selection = &table.routes[route].selection;
        if selection.balance != Balance::IpHash || selection.is_uneven {
            return None;
        }

        let mut cached = self.0.borrow_mut();
        let is_valid = |winner: &&Winner| {
            winner.table.as_ptr() == Arc::as_ptr(table)
                && winner.route == route
                && winner.client == client
        };
        let index = if let Some(winner) = cached.as_ref().filter(is_valid) {
            winner.upstream
        } else {
            let best_tier = table.tiers(selection, ip).next()?;
            let address = |index: &&usize| &*table.upstreams[**index].target.address;
            let upstream = *rendezvous::choose(best_tier, address, key)?;
            *cached = Some(Winner {
                table: Arc::downgrade(table),
                route,
                client,
                upstream,
            });
            upstream
        };

        // If the winner takes its full share, the state of the others cannot change the choice.
        let winner = &table.upstreams[index];
        let takes_full_share = !winner.load.outlier_detector.is_ejected()
            && winner.load.slow_start_state.share().is_none();
        takes_full_share.then_some(winner)
    }
}
