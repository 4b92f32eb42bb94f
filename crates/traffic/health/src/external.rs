//! External probes of floating IPs. Their result is authoritative, because they take the same path as clients.

mod ports;

pub use ports::{PortResults, PortState};

use crate::exchange::get;
use crate::probe_slots::ProbeSlots;
use futures_util::future::join_all;
use http::HeaderValue;
use parking_lot::{Mutex, MutexGuard};
use ports::PortHistory;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_connector::{ConnectTarget, Connector, Purpose};
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterName, FloatingIpName, Incarnation, NodeId, Token};

/// When an address falls silent or moves, probes run this many times faster.
const SILENCE_FACTOR: u32 = 4;
/// Time after which they return to the normal pace, because the cause of a lasting silence may be a rate limit.
const FAST_FOR: Duration = Duration::from_secs(10);
/// The shortest pause between probes.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The shortest pause between checks of the other ports.
const OTHER_PORTS_PAUSE: Duration = Duration::from_secs(1);
/// Time for each address in a round of probes. Many addresses thus lengthen the round, and do not raise the load.
const TIME_PER_ADDRESS: Duration = Duration::from_millis(20);
/// Minimum time between the probes of two responding addresses. It delays the last step of 100 moves by up to a second.
const GAP: Duration = Duration::from_millis(10);
/// The page at which every node identifies itself.
pub(crate) const WHO_PATH: &str = "/.well-known/twinsite";

/// The result of probing a floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExternalProbeResult {
    /// A node of a cluster answered.
    Answered {
        cluster: String,
        node: NodeId,
        /// The token under which it answers.
        token: Token,
        /// The node's incarnation.
        incarnation: Incarnation,
    },
    /// No response arrived, or the response was not from twinsite.
    Silent {
        /// The silent port. `None`: the whole address.
        port: Option<u16>,
        /// Human-readable cause. Equal causes have equal text.
        detail: String,
    },
}

impl ExternalProbeResult {
    /// Returns the result from the viewpoint of this cluster. A node of another cluster counts as silence,
    /// because its ID and token have no meaning here.
    #[must_use]
    pub fn for_cluster(&self, ours: &ClusterName) -> Self {
        match self {
            Self::Answered { cluster, .. } if cluster != ours.as_str() => {
                Self::Silent { port: None, detail: format!("a node of another cluster, {cluster}, answers") }
            }
            other => other.clone(),
        }
    }
}

/// All probe results, by floating IP.
pub type ExternalProbeResults = Arc<BTreeMap<FloatingIpName, ExternalProbeResult>>;

/// Probes floating IPs until dropped.
pub struct ExternalProber {
    connector: Arc<Connector>,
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

/// The timing of the probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbePace {
    /// Interval while the address responds.
    interval: Duration,
    /// Interval while it is silent.
    silent_interval: Duration,
    /// Delay of the first probe after a change of the owner. The other responding addresses pause for the same time.
    move_delay: Duration,
    /// [`GAP`], or zero if the probes are not spread.
    gap: Duration,
    timeout: Duration,
}

impl ProbePace {
    /// Returns the timing for a lease.
    pub fn of_lease(lease: Duration) -> Self {
        let interval = (lease / 4).clamp(Duration::from_millis(50), Duration::from_secs(1));
        let timeout = (lease / 2).clamp(Duration::from_millis(150), Duration::from_secs(1));
        let (move_delay, gap) = (Duration::ZERO, Duration::ZERO);
        Self { interval, silent_interval: interval / SILENCE_FACTOR, move_delay, gap, timeout }
    }

    /// Limits the rate of the probes of this many responding addresses. Silent ones keep their pace, so that a brief
    /// silence is corrected before it causes a move.
    #[must_use]
    pub fn shared_by(self, addresses: usize) -> Self {
        let round = TIME_PER_ADDRESS.saturating_mul(u32::try_from(addresses).unwrap_or(u32::MAX));
        // The addresses move together, and the new owner first has to take them all.
        let move_delay = (round.saturating_sub(TIME_PER_ADDRESS) / 4).min(self.interval);
        let gap = if addresses > 1 { GAP } else { Duration::ZERO };
        Self { interval: self.interval.max(round), move_delay, gap, ..self }
    }
}

struct ProbeHandle {
    probe: Arc<AddressProbe>,
    _stop: DropGuard,
}

impl ExternalProber {
    /// Creates the prober, with no targets yet.
    pub fn start(dial: DialMap) -> Self {
        Self {
            connector: Arc::new(Connector::new(dial)),
            answers: watch::Sender::default(),
            running: Mutex::default(),
            local: Mutex::default(),
            slots: Arc::default(),
        }
    }

    /// Replaces the targets and the timing.
    pub fn configure(&self, pace: ProbePace, targets: Vec<(FloatingIpName, SocketAddr, Vec<u16>)>) {
        let mut running = self.running();
        let config = |(ip, address, others)| (ip, ProbeConfig { address, others, pace });
        let wanted: BTreeMap<_, _> = targets.into_iter().map(config).collect();
        running.retain(|ip, handle| wanted.get(ip) == Some(&handle.probe.config));
        self.answers.send_if_modified(|answers| {
            let outdated = answers.keys().any(|ip| !running.contains_key(ip));
            if outdated {
                Arc::make_mut(answers).retain(|ip, _| running.contains_key(ip));
            }
            outdated
        });
        for (ip, config) in wanted {
            if running.contains_key(&ip) {
                continue;
            }
            let probe = Arc::new(AddressProbe {
                ip: ip.clone(),
                config,
                connector: Arc::clone(&self.connector),
                answers: self.answers.clone(),
                soon: Notify::new(),
                slots: Arc::clone(&self.slots),
                history: Mutex::default(),
            });
            probe.history.lock().is_local = self.local.lock().get(&ip) == Some(&true);
            let (stop, work) = (CancellationToken::new(), Arc::clone(&probe));
            tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
                tokio::join!(work.follow_identity(), work.follow_other_ports());
            }));
            running.insert(ip, ProbeHandle { probe, _stop: stop.drop_guard() });
        }
    }

    /// Subscribes to the latest result for each address.
    pub fn answers(&self) -> watch::Receiver<ExternalProbeResults> {
        self.answers.subscribe()
    }

    /// Returns the latest results for the ports of an address.
    pub fn ports(&self, ip: &FloatingIpName) -> PortResults {
        self.running().get(ip).map(|handle| handle.probe.history.lock().results()).unwrap_or_default()
    }

    /// Probes this address soon, because it has a new owner. `is_local`: that is this node.
    pub fn owner_changed(&self, ip: &FloatingIpName, is_local: bool) {
        self.local.lock().insert(ip.clone(), is_local);
        if let Some(ProbeHandle { probe, .. }) = self.running().get(ip) {
            probe.history.lock().is_local = is_local;
            let ProbePace { move_delay, interval, .. } = probe.config.pace;
            self.slots.lock().pause(Instant::now(), move_delay, interval);
            probe.soon.notify_one();
        }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<FloatingIpName, ProbeHandle>> {
        self.running.lock()
    }
}

async fn wait_for_slot(slots: &Mutex<ProbeSlots>, gap: Duration) {
    loop {
        let slot = slots.lock().reserve(Instant::now(), gap);
        sleep_until(slot).await;
        if !slots.lock().is_paused(Instant::now()) {
            return;
        }
    }
}

/// The probes of one address.
struct AddressProbe {
    ip: FloatingIpName,
    config: ProbeConfig,
    connector: Arc<Connector>,
    answers: watch::Sender<ExternalProbeResults>,
    soon: Notify,
    slots: Arc<Mutex<ProbeSlots>>,
    history: Mutex<PortHistory>,
}

impl AddressProbe {
    async fn follow_identity(&self) {
        let (pace, mut fast_until) = (self.config.pace, Instant::now() + FAST_FOR);
        loop {
            let began = Instant::now();
            let identity = ask(&self.connector, &self.config).await;
            let silent = matches!(identity, ExternalProbeResult::Silent { .. });
            // The results of another owner must not verify a move.
            let is_new = !silent && self.history.lock().identity().as_ref() != Some(&identity);
            let others = if is_new { self.probe_other_ports().await } else { Vec::new() };
            self.publish(|history| {
                history.record(others);
                history.record_identity(self.config.address.port(), identity);
            });
            if !silent {
                fast_until = began + FAST_FOR;
            }
            let every = if silent && began < fast_until { pace.silent_interval } else { pace.interval };
            tokio::select! {
                () = sleep(every.saturating_sub(began.elapsed()).max(PAUSE_MIN)) => {}
                () = self.soon.notified() => {
                    fast_until = Instant::now() + FAST_FOR;
                    if !pace.move_delay.is_zero() {
                        sleep(pace.move_delay).await;
                    }
                }
            }
            if !silent && !pace.gap.is_zero() {
                wait_for_slot(&self.slots, pace.gap).await;
            }
        }
    }

    /// Runs on its own, so that one silent port delays no other.
    async fn follow_other_ports(&self) {
        if self.config.others.is_empty() {
            return;
        }
        loop {
            sleep(OTHER_PORTS_PAUSE.max(self.config.pace.interval)).await;
            let identity = self.history.lock().identity();
            let results = self.probe_other_ports().await;
            if self.history.lock().identity() == identity {
                self.publish(|history| history.record(results));
            }
        }
    }

    /// Returns the error at each of the other ports.
    async fn probe_other_ports(&self) -> Vec<(u16, Option<String>)> {
        let probe = |port: u16| async move {
            let target =
                ConnectTarget::cleartext(SocketAddr::new(self.config.address.ip(), port).to_string());
            let connected =
                self.connector.connect(&target, Purpose::Requests, self.config.pace.timeout).await;
            (port, connected.err().map(|error| format!("port {port}: {error}")))
        };
        join_all(self.config.others.iter().copied().map(probe)).await
    }

    fn publish(&self, change: impl FnOnce(&mut PortHistory)) {
        let mut history = self.history.lock();
        change(&mut history);
        let Some(answer) = history.conclude(Instant::now()) else { return };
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

async fn ask(connector: &Connector, config: &ProbeConfig) -> ExternalProbeResult {
    let port = Some(config.address.port());
    let trace = (http::HeaderName::from_static("x-twinsite-trace"), HeaderValue::from_static("1"));
    match get(
        connector,
        &ConnectTarget::cleartext(config.address.to_string()),
        WHO_PATH,
        &[trace],
        config.pace.timeout,
    )
    .await
    {
        Err(error) => ExternalProbeResult::Silent { port, detail: error.to_string() },
        Ok(answer) if !answer.status.is_success() => {
            ExternalProbeResult::Silent { port, detail: format!("answers {}", answer.status) }
        }
        Ok(answer) => parse_identity(&answer.body).unwrap_or_else(|| ExternalProbeResult::Silent {
            port,
            detail: "another program answers".to_owned(),
        }),
    }
}

fn parse_identity(body: &[u8]) -> Option<ExternalProbeResult> {
    let json: serde_json::Value = serde_json::from_slice(body).ok()?;
    let incarnation = u64::from_str_radix(json.get("incarnation")?.as_str()?, 16).ok()?;
    Some(ExternalProbeResult::Answered {
        cluster: json.get("cluster")?.as_str()?.to_owned(),
        node: NodeId(json.get("node_id")?.as_u64()?),
        token: json.get("token")?.as_str()?.parse().ok()?,
        incarnation: Incarnation(incarnation),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Starts probes of two ports. The first is the one with the identity page.
    async fn probe_two_ports(host: &str) -> (ExternalProber, FloatingIpName, TcpListener, TcpListener) {
        let (first, second) =
            (TcpListener::bind((host, 0)).await.unwrap(), TcpListener::bind((host, 0)).await.unwrap());
        let (prober, ip) =
            (ExternalProber::start(DialMap::default()), FloatingIpName::new("public").unwrap());
        let pace = ProbePace { timeout: Duration::from_secs(20), ..ProbePace::of_lease(Duration::ZERO) };
        let others = vec![second.local_addr().unwrap().port()];
        prober.configure(pace, vec![(ip.clone(), first.local_addr().unwrap(), others)]);
        (prober, ip, first, second)
    }

    async fn respond(listener: &TcpListener, token: &str) {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert_ne!(stream.read(&mut [0; 1_024]).await.unwrap(), 0);
        let body = format!(r#"{{"cluster":"demo","node_id":1,"token":"{token}","incarnation":"1"}}"#);
        stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{body}").as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn a_new_owner_inherits_no_open_port() {
        let (prober, ip, first, second) = probe_two_ports("127.44.9.3").await;
        let (mut answers, closed) = (prober.answers(), second.local_addr().unwrap().port());
        respond(&first, "1.1").await;
        answers.changed().await.unwrap();
        assert!(matches!(answers.borrow()[&ip], ExternalProbeResult::Answered { .. }));
        drop(second);
        respond(&first, "1.2").await;
        answers.changed().await.unwrap();
        assert!(
            matches!(answers.borrow()[&ip], ExternalProbeResult::Silent { port, .. } if port == Some(closed))
        );
    }

    #[tokio::test]
    async fn a_closed_first_port_hides_no_other() {
        let (prober, ip, first, second) = probe_two_ports("127.44.9.4").await;
        let [closed, open] = [&first, &second].map(|listener| listener.local_addr().unwrap().port());
        drop(first);
        let deadline = Instant::now() + Duration::from_secs(30);
        while prober.ports(&ip).states.len() < 2 && Instant::now() < deadline {
            sleep(PAUSE_MIN).await;
        }
        assert_eq!(
            prober.ports(&ip).states,
            [(closed, PortState::Unreached), (open, PortState::Open)].into()
        );
    }

    #[test]
    fn many_addresses_lengthen_only_the_interval_of_responding_ones() {
        let pace = ProbePace::of_lease(Duration::from_secs(3));
        assert_eq!(pace.shared_by(1), pace);
        assert_eq!(pace.shared_by(37).interval, pace.interval);
        let (interval, move_delay) = (Duration::from_secs(2), Duration::from_millis(495));
        assert_eq!(pace.shared_by(100), ProbePace { interval, move_delay, gap: GAP, ..pace });
    }

    #[test]
    fn parses_only_a_complete_node_identity() {
        let body = br#"{"cluster":"demo","node":"gra-1","node_id":1,"token":"1.7","incarnation":"00000000000000ff"}"#;
        let answered = ExternalProbeResult::Answered {
            cluster: "demo".to_owned(),
            node: NodeId(1),
            token: Token::new(1, 7),
            incarnation: Incarnation(255),
        };
        assert_eq!(parse_identity(body), Some(answered.clone()));
        let cluster = |name: &str| ClusterName::new(name).unwrap();
        assert_eq!(answered.for_cluster(&cluster("demo")), answered);
        let ExternalProbeResult::Silent { detail, .. } = answered.for_cluster(&cluster("other")) else {
            panic!("another cluster's answer counted");
        };
        assert!(detail.contains("demo"), "{detail}");
        for other in [&b"<html>"[..], b"{}", br#"{"cluster":"demo","node_id":1,"incarnation":"ff"}"#] {
            assert_eq!(parse_identity(other), None);
        }
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Any response body parses to a node identity that round-trips, or to `None`.
        #[test]
        fn fuzz_answer_from_outside(bytes in twinsite_fuzz::mutated(vec![
            br#"{"cluster":"demo","node":"gra-1","node_id":1,"token":"1.7","incarnation":"00000000000000ff"}"#.to_vec(),
        ])) {
            if let Some(ExternalProbeResult::Answered { cluster, node, token, incarnation }) = parse_identity(&bytes) {
                let cluster = serde_json::Value::from(cluster);
                let serialized = format!(
                    r#"{{"cluster":{cluster},"node_id":{node},"token":"{token}","incarnation":"{:x}"}}"#, incarnation.0
                );
                proptest::prop_assert_eq!(parse_identity(serialized.as_bytes()), parse_identity(&bytes));
            }
        }
    }
}
