//! Probes of the floating IPs from outside. Their result is authoritative, because they take the
//! same path as clients.
//!
//! The probe at an address's main port asks for its *identity*: the responding node, and its token.

mod pace;
mod ports;
mod result;
mod slots;
#[cfg(test)]
mod tests;

pub use ports::PortResults;
pub use result::{ExternalProbeResult, ExternalProbeResults};

use super::sender::{ProbeSender, Responder};
use crate::runtime::NodeRuntime;
use futures_util::future::{join, join_all};
use pace::ProbePace;
use parking_lot::{Mutex, MutexGuard};
use ports::PortHistory;
use slots::{ProbeSlots, batch_of};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, FloatingIpName};

/// Time after which the probes of a silent address return to the normal pace, because the cause of
/// a lasting silence may be a rate limit.
const FAST_PACE_DURATION: Duration = Duration::from_secs(10);
/// The shortest pause between probes.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Time after a change of owner at which an unanswered probe is sent a second time.
const REPEAT_AFTER_MOVE: Duration = Duration::from_millis(200);
/// The shortest pause between checks of the other ports.
const OTHER_PORTS_PAUSE: Duration = Duration::from_secs(1);

/// Probes floating IPs until dropped.
pub struct ExternalProber {
    sender: Arc<dyn ProbeSender>,
    answers: watch::Sender<ExternalProbeResults>,
    running: Mutex<BTreeMap<FloatingIpName, ProbeHandle>>,
    /// Whether this node owns each address.
    local: Mutex<BTreeMap<FloatingIpName, bool>>,
    slots: Arc<Mutex<ProbeSlots>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ProbeConfig {
    address: SocketAddr,
    /// The other ports, which only have to accept a connection.
    others: Vec<u16>,
    pace: ProbePace,
}

struct ProbeHandle {
    probe: Arc<AddressProbe>,
    _stop: DropGuard,
}

impl ExternalProber {
    /// Creates the prober, with no targets yet.
    pub fn new(sender: Arc<dyn ProbeSender>) -> Self {
        Self {
            sender,
            answers: watch::Sender::default(),
            running: Mutex::default(),
            local: Mutex::default(),
            slots: Arc::default(),
        }
    }

    /// Keeps one probe task running for each floating IP, and restarts those whose settings have
    /// changed. `target` returns the address to probe, or `None` if a probe is pointless.
    pub(crate) fn configure<M: NodeRuntime>(
        &self,
        spec: &ClusterSpec,
        target: impl Fn(&FloatingIpSpec) -> Option<IpAddr>,
    ) {
        let pace = ProbePace::of(spec);
        let config = |ip: &FloatingIpSpec| {
            // An address without a port for plain HTTP is not probed.
            let address = SocketAddr::new(target(ip)?, ip.probe_port()?);
            // The node's `dial` setting translates destinations, for networks that rewrite
            // addresses. A translation may cover only the main port, so the other ports are then
            // not probed.
            let is_direct = self.sender.resolve(address) == address;
            let others = ip
                .ports
                .iter()
                .copied()
                .filter(|port| is_direct && *port != address.port())
                .collect();

            Some((
                ip.name.clone(),
                ProbeConfig {
                    address,
                    others,
                    pace,
                },
            ))
        };

        let wanted: BTreeMap<_, _> = spec
            .floating_ips
            .with_spares()
            .iter()
            .filter_map(config)
            .collect();
        let mut running = self.running();

        // The target of a name changes with its owner. A port that has answered must still count
        // as silent if it fails there.
        let mut histories: BTreeMap<_, _> = spec
            .names()
            .filter_map(|ip| {
                let history = running.get(&ip.name)?.probe.history.lock();
                Some((&ip.name, history.for_next_owner(&ip.ports)))
            })
            .collect();

        // Dropping a handle stops its probe, whose last result is then outdated.
        running.retain(|ip, handle| wanted.get(ip) == Some(&handle.probe.config));
        self.answers.send_if_modified(|answers| {
            let outdated = answers.keys().any(|ip| !running.contains_key(ip));
            if outdated {
                Arc::make_mut(answers).retain(|ip, _| running.contains_key(ip));
            }
            outdated
        });

        for (ip, config) in wanted {
            running.entry(ip).or_insert_with_key(|ip| {
                self.start_probe::<M>(ip, config, histories.remove(ip).unwrap_or_default())
            });
        }
    }

    /// Starts the task that probes one address until its handle is dropped.
    fn start_probe<M: NodeRuntime>(
        &self,
        ip: &FloatingIpName,
        config: ProbeConfig,
        history: PortHistory,
    ) -> ProbeHandle {
        let probe = Arc::new(AddressProbe {
            ip: ip.clone(),
            config,
            sender: Arc::clone(&self.sender),
            answers: self.answers.clone(),
            owner_changed: Notify::new(),
            slots: Arc::clone(&self.slots),
            history: Mutex::new(history),
        });
        // This node may have become the owner before this probe existed.
        probe.history.lock().is_local = self.local.lock().get(ip) == Some(&true);

        let stop = CancellationToken::new();
        let work = Arc::clone(&probe);
        drop(M::spawn(stop.clone().run_until_cancelled_owned(
            async move {
                join(work.follow_identity::<M>(), work.follow_other_ports::<M>()).await;
            },
        )));
        ProbeHandle {
            probe,
            _stop: stop.drop_guard(),
        }
    }

    /// Subscribes to the latest result for each address.
    pub fn answers(&self) -> watch::Receiver<ExternalProbeResults> {
        self.answers.subscribe()
    }

    /// Returns the latest results for the ports of an address.
    pub fn ports(&self, ip: &FloatingIpName) -> PortResults {
        self.running()
            .get(ip)
            .map(|handle| handle.probe.history.lock().results())
            .unwrap_or_default()
    }

    /// Probes this address soon, because it has a new owner. `is_local`: that is this node.
    pub(crate) fn owner_changed<M: NodeRuntime>(&self, ip: &FloatingIpName, is_local: bool) {
        self.local.lock().insert(ip.clone(), is_local);
        if let Some(ProbeHandle { probe, .. }) = self.running().get(ip) {
            probe.history.lock().is_local = is_local;
            let ProbePace {
                move_delay,
                interval,
                ..
            } = probe.config.pace;
            self.slots.lock().pause(M::boot_now(), move_delay, interval);
            probe.owner_changed.notify_one();
        }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, ProbeHandle>> {
        self.running.lock()
    }
}

async fn wait_for_slot<M: NodeRuntime>(slots: &Mutex<ProbeSlots>, pace: ProbePace) {
    loop {
        let slot = slots.lock().reserve(M::boot_now(), pace.gap);
        let start = batch_of(slot, pace.batch_period);
        M::sleep(start.since(M::boot_now())).await;
        if !slots.lock().is_paused(M::boot_now()) {
            return;
        }
    }
}

struct AddressProbe {
    ip: FloatingIpName,
    config: ProbeConfig,
    sender: Arc<dyn ProbeSender>,
    answers: watch::Sender<ExternalProbeResults>,
    owner_changed: Notify,
    slots: Arc<Mutex<ProbeSlots>>,
    history: Mutex<PortHistory>,
}

impl AddressProbe {
    /// Keeps asking which node answers at the address, and publishes the results. A silent address
    /// is probed faster for `FAST_PACE_DURATION` after its last answer or change of owner.
    /// The end of a brief silence is thus seen before that silence causes a move.
    async fn follow_identity<M: NodeRuntime>(&self) {
        let pace = self.config.pace;
        let mut fast_until = M::boot_now() + FAST_PACE_DURATION;
        let mut follows_move = false;

        loop {
            let began = M::boot_now();
            let silent = !self.probe_identity::<M>(follows_move).await;
            follows_move = false;
            if !silent {
                fast_until = began + FAST_PACE_DURATION;
            }

            let interval = if silent && began < fast_until {
                pace.silent_interval
            } else if silent {
                pace.interval
            } else {
                // The wait for the batch must not lengthen the interval.
                pace.interval.saturating_sub(pace.batch_period)
            };
            let pause = interval
                .saturating_sub(M::boot_now().since(began))
                .max(PAUSE_MIN);
            tokio::select! {
                biased;
                () = M::sleep(pause) => {}
                // Addresses move together. `move_delay` lets the new owner take them all first.
                () = self.owner_changed.notified() => {
                    follows_move = true;
                    fast_until = M::boot_now() + FAST_PACE_DURATION;
                    if !pace.move_delay.is_zero() {
                        M::sleep(pace.move_delay).await;
                    }
                }
            }

            // The probes of all answering addresses take turns, because one large burst would
            // compete with a takeover. A silent address skips that queue, to keep its faster pace.
            if !silent && !pace.gap.is_zero() {
                wait_for_slot::<M>(&self.slots, pace).await;
            }
        }
    }

    /// Asks once which node answers at the address, and publishes the result. Returns whether a
    /// node has answered.
    async fn probe_identity<M: NodeRuntime>(&self, follows_move: bool) -> bool {
        let identity = match self.identify::<M>(follows_move).await {
            Ok(responder) => ExternalProbeResult::Answered(responder),
            Err(detail) => ExternalProbeResult::Silent {
                port: Some(self.config.address.port()),
                detail,
            },
        };
        let silent = matches!(identity, ExternalProbeResult::Silent { .. });

        // A new responder's other ports are probed before it is published. Otherwise the former
        // owner's results at those ports could verify the move.
        let is_new_responder =
            !silent && self.history.lock().identity().as_ref() != Some(&identity);
        let other_port_results = if is_new_responder {
            self.probe_other_ports().await
        } else {
            Vec::new()
        };
        self.publish::<M>(|history| {
            history.record(other_port_results);
            history.record_identity(self.config.address.port(), identity);
        });
        !silent
    }

    /// Sends an identity probe, and a second one if the owner changes meanwhile or has just
    /// changed. The first probe's SYN is lost if the new owner has not bound the address yet, and
    /// the kernel would wait a second to repeat it. Only the first probe can report a failure.
    async fn identify<M: NodeRuntime>(&self, follows_move: bool) -> Result<Responder, String> {
        let ProbeConfig { address, pace, .. } = self.config;
        let second_probe = async {
            if !follows_move {
                self.owner_changed.notified().await;
                // `follow_identity` must see the change too.
                self.owner_changed.notify_one();
            }
            M::sleep(REPEAT_AFTER_MOVE + pace.move_delay).await;
            self.sender.identify(address, pace.timeout).await
        };

        tokio::select! {
            biased;
            result = self.sender.identify(address, pace.timeout) => result,
            Ok(responder) = second_probe => Ok(responder),
        }
    }

    /// Runs on its own, so that one silent port delays no other.
    async fn follow_other_ports<M: NodeRuntime>(&self) {
        if self.config.others.is_empty() {
            return;
        }
        loop {
            M::sleep(OTHER_PORTS_PAUSE.max(self.config.pace.interval)).await;
            let identity = self.history.lock().identity();
            let results = self.probe_other_ports().await;
            if self.history.lock().identity() == identity {
                self.publish::<M>(|history| history.record(results));
            }
        }
    }

    /// Returns the error at each of the other ports.
    async fn probe_other_ports(&self) -> Vec<(u16, Option<String>)> {
        let probe = |port: u16| async move {
            let address = SocketAddr::new(self.config.address.ip(), port);
            let connected = self.sender.connect(address, self.config.pace.timeout).await;
            (
                port,
                connected.err().map(|error| format!("port {port}: {error}")),
            )
        };
        join_all(self.config.others.iter().copied().map(probe)).await
    }

    fn publish<M: NodeRuntime>(&self, change: impl FnOnce(&mut PortHistory)) {
        let mut history = self.history.lock();
        change(&mut history);
        let Some(answer) = history.conclude(M::boot_now()) else {
            return;
        };

        drop(history);
        self.answers.send_if_modified(|answers| {
            let changed = answers.get(&self.ip) != Some(&answer);
            if changed {
                Arc::make_mut(answers).insert(self.ip.clone(), answer);
            }
            changed
        });
    }
}
