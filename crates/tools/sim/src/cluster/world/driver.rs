//! The floating IP driver of a simulated node. It uses the machine's kernel, with a delay for every
//! operation.

use super::guardian::Guardian;
use super::kernel::{Kernel, KernelLatency};
use super::process_start::ProcessStart;
use super::relay::RelayProcess;
use crate::cluster::faults::obstacles::Obstacle;
use crate::cluster::seeded_bug::SeededBug;
use crate::runtime::{Executor, SimRuntime};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{DataPlane, FloatingIpDeps};
use twinsite_consensus::AsyncRuntime;
use twinsite_floating_ip::{
    AddressProvider, AddressProviderError, Fencing, Observation, ProviderFuture,
};
use twinsite_model::{BootTime, FloatingIpName, Token};

/// Builds the driver's dependencies for one node incarnation and one address.
pub(crate) fn tools(
    ip: &FloatingIpName,
    process: &ProcessStart,
    data_plane: Arc<dyn DataPlane>,
) -> FloatingIpDeps {
    let ProcessStart {
        kernel,
        guardian,
        incarnation,
        pace,
        mistake,
        relay,
        ..
    } = process;
    kernel.set_closed(ip, false);

    let address = Address {
        ip: ip.clone(),
        kernel: kernel.clone(),
        guardian: guardian.clone(),
        pace: *pace,
        random: Mutex::new(Executor::random()),
        mistake: *mistake,
        relay: relay.clone(),
    };
    FloatingIpDeps {
        provider: Arc::new(address),
        data_plane,
        guard: Arc::new(guardian.line(*incarnation)),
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
    relay: Option<Arc<RelayProcess>>,
}

pub(super) fn up_to(random: &Mutex<fastrand::Rng>, max: Duration) -> Duration {
    let max = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(random.lock().u64(..=max))
}

impl AddressProvider for Address {
    fn fencing(&self) -> Fencing {
        Fencing::KernelDeadline
    }

    fn hold(
        &self,
        token: Token,
        until: BootTime,
    ) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(async move {
            assert!(
                self.guardian.knows(&self.ip, token),
                "{token} is held, but the guardian does not know it"
            );

            SimRuntime::sleep(up_to(&self.random, self.pace.rule_max)).await;
            let begins = self.until(token).is_none();
            if begins && let Some(error) = self.kernel.obstacle().and_then(Obstacle::holding_error)
            {
                return Err(error);
            }

            if let Some(process) = &self.relay {
                process.open_listener(&self.ip);
            }

            let forgets_the_deadline = self.mistake == Some(SeededBug::NoKernelDeadline);
            self.kernel.hold(
                &self.ip,
                token,
                if forgets_the_deadline {
                    BootTime(Duration::MAX)
                } else {
                    until
                },
            );
            Ok(())
        })
    }

    fn set_ports(&self, ports: &[u16]) {
        self.kernel.set_closed(&self.ip, ports.is_empty());
    }

    fn end(&self, token: Token) {
        self.kernel.silence(&self.ip, Some(token));
    }

    fn until(&self, token: Token) -> Option<BootTime> {
        self.kernel
            .answers(&self.ip)
            .filter(|(held, _)| *held == token)
            .map(|(_, until)| until)
    }

    fn close(&self) -> ProviderFuture<'_, ()> {
        self.relay
            .iter()
            .for_each(|process| process.close_listener(&self.ip));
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
        Observation {
            attached,
            ..Observation::default()
        }
    }
}
