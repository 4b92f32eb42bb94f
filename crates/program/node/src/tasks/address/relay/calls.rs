//! Reconnects the participants whose forwarded media has not followed their floating IP.
//!
//! A tunnel is *stranded* if it survives a move, and its participant's media does not.

use super::HostRelay;
use std::collections::BTreeMap;
use std::net::IpAddr;
use twinsite_cluster_tasks::{CallClients, CallTunnel};
use twinsite_floating_ip::boot_now;
use twinsite_model::spec::{AnnounceMode, MediaPlan};
use twinsite_proxy::RoomTunnel;

impl HostRelay {
    /// Returns the tunnels that must close if the selected addresses move.
    ///
    /// Their participants' media would not follow the move. Closing a participant's WebSocket makes
    /// it rejoin.
    pub(crate) fn stranded_tunnels(&self, moves: impl Fn(IpAddr) -> bool) -> Vec<RoomTunnel> {
        let spec = self.spec.load();
        // Without forwarding, no media passes the owner on its way to another host.
        if !spec.media.forward {
            return Vec::new();
        }
        // Validation ensures that a plan exists whenever a site announces a floating IP.
        let Ok(plan) = MediaPlan::of(&spec) else {
            return Vec::new();
        };

        // Browsers repeat their ICE connectivity checks, and the relay records them. The next owner
        // replays the newest ones, so that the calls continue through that owner. This works only
        // if a check nominates the path, that is, selects it for media. Firefox's check does not.
        let mut checks = self.relay.ice_checks(boot_now());
        checks.retain(|check| moves(check.flow.address));

        let mut by_upstream = BTreeMap::<_, Vec<_>>::new();
        for tunnel in self.proxy.room_tunnels() {
            by_upstream
                .entry(tunnel.upstream.clone())
                .or_default()
                .push(tunnel);
        }

        let stranded = by_upstream.into_iter().filter_map(|(upstream, tunnels)| {
            // Only the media of a site that announces a floating IP depends on the move.
            let site = spec.site(&spec.upstream(&upstream)?.site)?;
            if site.announce != AnnounceMode::Floating {
                return None;
            }

            // The checks at this instance's media ports divide its clients into those whose calls
            // follow and the others.
            let ports = plan.ports(&upstream)?.all();
            let clients = CallClients::of(
                checks
                    .iter()
                    .filter(|check| ports.contains(check.flow.tuple.port)),
            );

            // Only the client's address links a check to a tunnel, and a young tunnel may have no
            // check yet. `must_reconnect` gives one verdict for each tunnel, which is to close when
            // in doubt.
            let described: Vec<_> = tunnels
                .iter()
                .map(|tunnel| CallTunnel {
                    client: tunnel.client,
                    age: tunnel.opened.elapsed(),
                })
                .collect();
            let verdicts = tunnels.into_iter().zip(clients.must_reconnect(&described));
            Some(verdicts.filter_map(|(tunnel, must_close)| must_close.then_some(tunnel)))
        });
        stranded.flatten().collect()
    }

    /// Closes the stranded tunnels that `is_affected` selects, after a move of this address.
    pub(crate) fn reconnect_stranded(
        &self,
        address: IpAddr,
        is_affected: impl Fn(&RoomTunnel) -> bool,
    ) {
        let mut tunnels = self.stranded_tunnels(|moved| moved == address);
        tunnels.retain(is_affected);
        if !tunnels.is_empty() {
            tracing::info!(
                ip = %address,
                count = tunnels.len(),
                "reconnecting participants whose media cannot follow"
            );
        }
        tunnels.iter().for_each(RoomTunnel::end_stranded);
    }
}
