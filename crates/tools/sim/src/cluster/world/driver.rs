//! The floating IP driver of a simulated node. It uses the machine's kernel, with a delay for every operation.

use super::guardian::Guardian;
use super::kernel::Kernel;
use super::relay::RelayProcess;
use crate::cluster::faults::obstacles::Obstacle;
use crate::cluster::seeded_bug::SeededBug;
use crate::runtime::{Executor, SimRuntime};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{DataPlane, FloatingIpDeps};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::LeaseStopReason;
use twinsite_floating_ip::{AddressProvider, AddressProviderError, Fencing, Observation, ProviderFuture};
use twinsite_model::{BootTime, FloatingIpName, Incarnation, Token};

/// Latencies of the kernel and the data plane.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KernelLatency {
    /// Maximum time to change a rule.
    pub(crate) rule_max: Duration,
    /// Maximum time to close the connections. A shorter timeout reduces it.
    pub(crate) goodbye_max: Duration,
}

/// Builds the driver's dependencies for one node incarnation and one address.
pub(crate) fn tools(
    ip: &FloatingIpName,
    kernel: &Kernel,
    guardian: &Guardian,
    incarnation: Incarnation,
    pace: KernelLatency,
    mistake: Option<SeededBug>,
    relay: Option<Arc<RelayProcess>>,
) -> FloatingIpDeps {
    let address = Address {
        ip: ip.clone(),
        kernel: kernel.clone(),
        guardian: guardian.clone(),
        pace,
        random: Mutex::new(Executor::random()),
        mistake,
    };
    FloatingIpDeps {
        provider: Arc::new(address),
        data_plane: Arc::new(Connections { relay, pace, random: Mutex::new(Executor::random()) }),
        guard: Arc::new(guardian.line(incarnation)),
        interface: None,
    }
}

struct Address {
    ip: FloatingIpName,
    kernel: Kernel,
    guardian: Guardian,
    pace: KernelLatency,
    random: Mutex<fastrand::Rng>,
    mistake: Option<SeededBug>,
}

fn up_to(random: &Mutex<fastrand::Rng>, max: Duration) -> Duration {
    let max = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(random.lock().u64(..=max))
}

impl AddressProvider for Address {
    fn fencing(&self) -> Fencing {
        Fencing::KernelDeadline
    }

    fn hold(&self, token: Token, until: BootTime) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(async move {
            assert!(
                self.guardian.knows(&self.ip, token),
                "{token} is held, but the guardian does not know it"
            );
            SimRuntime::sleep(up_to(&self.random, self.pace.rule_max)).await;
            let begins = self.until(token).is_none();
            if let Some(error) = self.kernel.obstacle().filter(|_| begins).and_then(Obstacle::holding_error) {
                return Err(error);
            }
            let forgets_the_deadline = self.mistake == Some(SeededBug::NoKernelDeadline);
            self.kernel.hold(
                &self.ip,
                token,
                if forgets_the_deadline { BootTime(Duration::MAX) } else { until },
            );
            Ok(())
        })
    }

    fn set_ports(&self, _: &[u16]) {}

    fn end(&self, token: Token) {
        self.kernel.silence(&self.ip, Some(token));
    }

    fn until(&self, token: Token) -> Option<BootTime> {
        self.kernel.answers(&self.ip).filter(|(held, _)| *held == token).map(|(_, until)| until)
    }

    fn close(&self) -> ProviderFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    fn release(&self) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(async move {
            SimRuntime::sleep(up_to(&self.random, self.pace.rule_max)).await;
            if self.mistake != Some(SeededBug::ReleasedAndStillThere) {
                self.kernel.silence(&self.ip, None);
            }
            Ok(())
        })
    }

    fn observe(&self) -> Observation {
        let attached = self.kernel.answers(&self.ip).map(|(token, _)| token);
        Observation { attached, ..Observation::default() }
    }
}

/// A data plane that takes time to close its connections.
struct Connections {
    relay: Option<Arc<RelayProcess>>,
    pace: KernelLatency,
    random: Mutex<fastrand::Rng>,
}

impl DataPlane for Connections {
    fn close<'a>(
        &'a self,
        ip: &'a FloatingIpName,
        why: LeaseStopReason,
        timeout: Duration,
    ) -> ProviderFuture<'a, ()> {
        let takes = match why {
            LeaseStopReason::Planned => up_to(&self.random, self.pace.goodbye_max.min(timeout)),
            LeaseStopReason::Involuntary => Duration::ZERO,
        };
        let Some(process) = &self.relay else { return Box::pin(SimRuntime::sleep(takes)) };
        let handover = async move {
            why == LeaseStopReason::Planned
                && process.relay.finish_handover::<SimRuntime>(ip, timeout / 2).await
        };
        Box::pin(process.close(ip, handover))
    }
}
