//! The proxy and the kernel's sockets, as a move or a stop uses them.

use super::HostRelay;
use crate::tasks::address::listening::local_addresses;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::time::Duration;
use twinsite_cluster_tasks::ClientConnections;
use twinsite_controller::LeaseStopReason;
use twinsite_floating_ip::{OpenConnection, sending_connections};
use twinsite_model::FloatingIpName;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_proxy::CloseMode;

impl ClientConnections for HostRelay {
    fn served(&self) -> Vec<FloatingIpName> {
        self.proxy.served().into_iter().map(|(ip, _)| ip).collect()
    }

    fn set_draining(&self, ip: &FloatingIpName, is_draining: bool) {
        if is_draining {
            self.proxy.drain_floating(ip);
        } else {
            self.proxy.undrain_floating(ip);
        }
    }

    fn drain_own_addresses(&self) {
        self.proxy.set_draining(true);
    }

    fn requests_ended<'a>(&'a self, ip: &'a FloatingIpName, keeps: bool) -> BoxFuture<'a, ()> {
        self.proxy.drained(ip, keeps).boxed()
    }

    fn sending<'a>(&'a self, ip: &'a FloatingIpSpec) -> BoxFuture<'a, Vec<OpenConnection>> {
        let addresses = local_addresses(&self.spec.load(), ip, self.me);
        let list = move || {
            let lists = addresses.into_iter().map(sending_connections);
            lists.collect::<Result<Vec<_>, _>>()
        };

        async move {
            let listed = tokio::task::spawn_blocking(list).await;
            let lists = listed
                .unwrap_or_else(|error| Err(error.into()))
                .unwrap_or_else(|error| {
                    tracing::warn!(
                        address = ip.label(),
                        %error,
                        "listing the connections failed; the drain may end early"
                    );
                    Vec::new()
                });

            // Other programs use a host's own addresses too.
            let is_client =
                |it: &OpenConnection| !ip.is_name() || ip.ports.contains(&it.local.port());
            lists.into_iter().flatten().filter(is_client).collect()
        }
        .boxed()
    }

    fn keep_in_place(&self, ip: &FloatingIpName) {
        self.proxy.keep_in_place(ip);
    }

    fn close<'a>(
        &'a self,
        ip: &'a FloatingIpName,
        why: LeaseStopReason,
        timeout: Duration,
    ) -> BoxFuture<'a, ()> {
        let mode = match why {
            LeaseStopReason::Planned => CloseMode::Planned,
            LeaseStopReason::Involuntary => {
                self.connections.note_cut_off(ip);
                CloseMode::Involuntary
            }
        };
        let close = move || {
            let proxy = self.proxy.clone();
            let ip = ip.clone();
            async move { proxy.close_floating(&ip, mode, timeout).await }.boxed()
        };

        // Waking every connection would delay the caller's thread, which sends heartbeats and
        // fences other addresses.
        async move {
            if let Some(proxy_thread) = self.proxy.runtime_for_listener()
                && proxy_thread.spawn(close()).await.is_ok()
            {
                return;
            }
            close().await;
        }
        .boxed()
    }

    fn open_connections(&self, ip: &FloatingIpName) -> u32 {
        self.proxy.in_flight(ip).connections
    }

    fn has_kept_requests(&self) -> bool {
        let load = self.proxy.kept(false);
        load.requests > load.event_streams
    }

    fn close_kept(&self) -> BoxFuture<'_, ()> {
        self.close_all().boxed()
    }

    fn stop_accepting_routed(&self, has_successor: bool) {
        if has_successor {
            self.hold_handshakes();
        }
        self.closing.cancel();
    }

    fn end(&self, keeps: bool, grace: Duration) -> BoxFuture<'_, ()> {
        if keeps {
            self.proxy.retire().boxed()
        } else {
            self.proxy.shutdown(grace).boxed()
        }
    }
}
