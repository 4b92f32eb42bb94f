//! This node's connection to its guardian. The node holds no address without it. After a guardian
//! restart, the node reconnects and resends its held addresses.

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::record_task_progress;
use twinsite_guardian::{
    GuardianClient, GuardianConnection, GuardianError, HeldAddress, LeasedAddress,
};
use twinsite_model::{BootTime, FloatingIpName, Incarnation, Token};

/// Pause between connection attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The connection to the guardian. Clones share it.
#[derive(Clone)]
pub(crate) struct GuardianHandle(Arc<Inner>);

struct Inner {
    client: ArcSwap<GuardianClient>,
    /// The addresses reported as held. Locked while sending, so that a new connection starts with
    /// the complete list.
    held: Mutex<BTreeMap<FloatingIpName, LeasedAddress>>,
}

/// Time limits for running without a guardian.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GuardianTimeouts {
    /// Time after which the node is unfit to hold addresses.
    pub fit: Duration,
    /// Time after which the node exits.
    pub alive: Duration,
}

impl GuardianHandle {
    /// Connects to the guardian, waiting up to `timeout` for one that is still starting.
    pub(crate) async fn connect(
        data: &Path,
        incarnation: Incarnation,
        timeout: Duration,
    ) -> Result<Self, GuardianError> {
        let client = dial_until(data, incarnation, Instant::now() + timeout)
            .await?
            .begin([])?;
        Ok(Self(Arc::new(Inner {
            client: ArcSwap::from_pointee(client),
            held: Mutex::default(),
        })))
    }

    /// Reconnects after guardian restarts. Both `timeouts` count from the loss of the connection.
    ///
    /// Calls `set_unfit(true)` after `fit`, and `set_unfit(false)` after every reconnection.
    /// Cancels `gone` and returns after `alive`. The caller must then release the addresses and
    /// exit, because no process would kill a hung node.
    pub(crate) async fn maintain(
        self,
        data: PathBuf,
        incarnation: Incarnation,
        timeouts: GuardianTimeouts,
        set_unfit: impl Fn(bool) + Send,
        gone: CancellationToken,
    ) {
        loop {
            record_task_progress();
            self.0.client.load_full().lost().await;
            tracing::warn!("guardian is gone; reconnecting");

            let lost_at = Instant::now();
            let mut reconnected = self
                .reconnect(&data, incarnation, lost_at + timeouts.fit)
                .await;
            if reconnected.is_err() {
                // This task releases nothing itself. `holding` fails without a guardian, and its
                // caller gives up an address on a shared network if that failure lasts.
                tracing::error!("guardian still missing; node takes no further floating IP");
                set_unfit(true);
                reconnected = self
                    .reconnect(&data, incarnation, lost_at + timeouts.alive)
                    .await;
            }

            match reconnected {
                Ok(()) => {
                    tracing::info!("guardian reconnected");
                    set_unfit(false);
                }
                Err(error) => {
                    tracing::error!(
                        %error,
                        "guardian did not return; node releases its addresses and exits"
                    );
                    gone.cancel();
                    return;
                }
            }
        }
    }

    /// Connects again, and resends the held addresses.
    async fn reconnect(
        &self,
        data: &Path,
        incarnation: Incarnation,
        deadline: Instant,
    ) -> Result<(), GuardianError> {
        loop {
            let connection = dial_until(data, incarnation, deadline).await?;
            let held = self.held();
            match connection.begin(held.values().cloned()) {
                Ok(client) => {
                    self.0.client.store(Arc::new(client));
                    return Ok(());
                }
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => {} // the guardian disconnected again
            }
        }
    }

    /// Reports that an address is held until `until`.
    pub(crate) fn holding(
        &self,
        holding: HeldAddress,
        until: BootTime,
        slack: Duration,
    ) -> Result<(), GuardianError> {
        // A routed address is held on without a guardian, so the next one must get this deadline.
        let mut held = self.held();
        held.insert(holding.ip.clone(), (holding.clone(), until, slack));
        self.0.client.load().holding(holding, until, slack)
    }

    /// Reports that an address was released.
    pub(crate) fn released(&self, ip: &FloatingIpName, token: Token) -> Result<(), GuardianError> {
        let mut held = self.held();
        held.retain(|name, (holding, _, _)| name != ip || holding.token > token);
        self.0.client.load().released(ip, token)
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, LeasedAddress>> {
        self.0.held.lock()
    }
}

async fn dial_until(
    data: &Path,
    incarnation: Incarnation,
    deadline: Instant,
) -> Result<GuardianConnection, GuardianError> {
    loop {
        match GuardianClient::dial(data, incarnation).await {
            Ok(connection) => return Ok(connection),
            Err(error) if Instant::now() + RETRY_DELAY >= deadline => return Err(error),
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use twinsite_floating_ip::boot_now;
    use twinsite_guardian::{EndedToken, GuardianConfig, ReleaseObserver, run};
    use twinsite_test_support::until;

    struct NoopReleases;
    impl ReleaseObserver for NoopReleases {
        fn ended(&self, _: EndedToken) {}
    }

    fn guardian(data: &Path) -> (CancellationToken, tokio::task::JoinHandle<()>) {
        let stop = CancellationToken::new();
        let config = GuardianConfig {
            data: data.to_owned(),
        };
        let stopped = stop.clone();
        let guardian =
            tokio::spawn(
                async move { run(&config, Arc::new(NoopReleases), stopped).await.unwrap() },
            );
        (stop, guardian)
    }

    fn holding() -> HeldAddress {
        let ip = FloatingIpName::new("public").unwrap();
        HeldAddress {
            ip,
            addresses: Vec::new(),
            interface: None,
            token: Token::new(1, 1),
        }
    }

    #[tokio::test]
    async fn the_node_is_unfit_until_its_guardian_returns() {
        let data = tempfile::tempdir().unwrap();
        let (stop, first) = guardian(data.path());
        let guard = GuardianHandle::connect(data.path(), Incarnation(1), Duration::from_mins(1))
            .await
            .unwrap();
        let slack = Duration::from_millis(20);
        let lease_end = || boot_now() + Duration::from_secs(3_600);
        guard.holding(holding(), lease_end(), slack).unwrap();

        let unfit = Arc::new(AtomicBool::new(false));
        let gone = CancellationToken::new();
        let unfit_flag = Arc::clone(&unfit);
        let timeouts = GuardianTimeouts {
            fit: Duration::from_millis(100),
            alive: Duration::from_mins(1),
        };
        let missing = move |missing| unfit_flag.store(missing, Ordering::SeqCst);
        let keeping = guard.clone().maintain(
            data.path().to_owned(),
            Incarnation(1),
            timeouts,
            missing,
            gone.clone(),
        );
        tokio::spawn(keeping);

        stop.cancel();
        first.await.unwrap();
        until("unfit", || unfit.load(Ordering::SeqCst)).await;
        assert!(guard.holding(holding(), lease_end(), slack).is_err());
        // The held addresses survive the guardian's loss, and are sent to the next guardian
        // automatically.
        assert_eq!(guard.held().len(), 1);
        let (stop, second) = guardian(data.path());
        until("fit again", || !unfit.load(Ordering::SeqCst)).await;
        guard.holding(holding(), lease_end(), slack).unwrap();
        guard.released(&holding().ip, holding().token).unwrap();
        assert!(guard.held().is_empty());

        stop.cancel();
        second.await.unwrap();
        assert!(!gone.is_cancelled());
        until("unfit again", || unfit.load(Ordering::SeqCst)).await;
        tokio::time::pause();
        tokio::time::timeout(Duration::from_secs(61), gone.cancelled())
            .await
            .unwrap();
    }
}
