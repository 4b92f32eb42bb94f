//! The data plane of a simulated node. It takes time to finish its requests and to close its
//! connections. Only the clients of a maintenance run have sockets.

use super::driver::up_to;
use super::kernel::KernelLatency;
use super::relay::RelayProcess;
use crate::runtime::{Executor, SimRuntime};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{ClientConnections, ClientTraffic};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::LeaseStopReason;
use twinsite_floating_ip::OpenConnection;
use twinsite_model::FloatingIpName;
use twinsite_model::spec::FloatingIpSpec;

/// The longest time for the running requests. A drain waits for them twice.
const REQUESTS_MAX: Duration = Duration::from_millis(100);

pub(super) fn traffic(sockets: Option<Arc<RelayProcess>>, pace: KernelLatency) -> ClientTraffic {
    let relay = sockets
        .as_ref()
        .map(|process| process.relay.clone())
        .ok_or_else(|| "this run has no relay".into());
    ClientTraffic {
        connections: Arc::new(SimProxy {
            sockets,
            pace,
            random: Mutex::new(Executor::random()),
        }),
        relay,
    }
}

struct SimProxy {
    sockets: Option<Arc<RelayProcess>>,
    pace: KernelLatency,
    random: Mutex<fastrand::Rng>,
}

impl ClientConnections for SimProxy {
    fn served(&self) -> Vec<FloatingIpName> {
        self.sockets
            .as_ref()
            .map(|process| process.served())
            .unwrap_or_default()
    }

    fn set_draining(&self, _: &FloatingIpName, _: bool) {}

    fn drain_own_addresses(&self) {}

    fn requests_ended<'a>(&'a self, _: &'a FloatingIpName, _: bool) -> BoxFuture<'a, ()> {
        SimRuntime::sleep(up_to(&self.random, REQUESTS_MAX)).boxed()
    }

    fn sending<'a>(&'a self, _: &'a FloatingIpSpec) -> BoxFuture<'a, Vec<OpenConnection>> {
        ready(Vec::new()).boxed()
    }

    fn close<'a>(
        &'a self,
        ip: &'a FloatingIpName,
        why: LeaseStopReason,
        timeout: Duration,
    ) -> BoxFuture<'a, ()> {
        if let Some(process) = &self.sockets {
            process.close_attached(ip);
        } else if why == LeaseStopReason::Planned {
            return SimRuntime::sleep(up_to(&self.random, self.pace.goodbye_max.min(timeout)))
                .boxed();
        }
        ready(()).boxed()
    }

    /// Simulated connections close all together.
    fn open_connections(&self, _: &FloatingIpName) -> u32 {
        0
    }

    /// No run with sockets has a name.
    fn keep_in_place(&self, _: &FloatingIpName) {}

    fn has_kept_requests(&self) -> bool {
        false
    }

    /// No run with sockets stops a node without a reload.
    fn close_kept(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn stop_accepting_routed(&self, _: bool) {
        self.sockets.iter().for_each(|process| process.retire());
    }

    fn end(&self, _: bool, _: Duration) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}
