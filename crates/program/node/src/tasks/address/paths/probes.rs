//! Runs one series of probes for each target, and keeps their qualities.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use twinsite_cluster_tasks::{PATH_PROBE_INTERVAL, PATH_PROBE_TIMEOUT, ProbeOutcome, ProbeSize, probe_path};
use twinsite_connector::Connector;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::PathQuality;
use twinsite_health::{PathProbeError, probe_handshake, probe_handshake_from, probe_padded};
use twinsite_model::Token;
use twinsite_model::dial::DialMap;

/// Number of targets that are probed at the full pace. More targets lengthen the interval, and do not raise the load.
const TARGETS_PER_INTERVAL: usize = 8;

/// The far end of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProbeTarget {
    /// A floating IP under this token. A new owner begins a new series.
    Floating(SocketAddr, Token),
    /// A candidate's own public address.
    Host(SocketAddr),
    /// An operator's probe target, which gets no data.
    Handshake(SocketAddr),
    /// The same from a floating IP, so that the probe passes that address's gateway.
    HandshakeFrom(IpAddr, SocketAddr),
    /// A port of a floating IP, at a candidate's own public address.
    HostPort(SocketAddr),
}

/// The running series.
pub(super) struct PathProbes {
    connector: Arc<Connector>,
    interval: watch::Sender<Duration>,
    running: BTreeMap<ProbeTarget, (watch::Receiver<PathQuality>, AbortOnDropHandle<()>)>,
}

impl PathProbes {
    pub(super) fn new(dial: DialMap) -> Self {
        Self {
            connector: Arc::new(Connector::new(dial)),
            interval: watch::Sender::new(PATH_PROBE_INTERVAL),
            running: BTreeMap::new(),
        }
    }

    /// Replaces the targets.
    pub(super) fn configure(&mut self, targets: BTreeSet<ProbeTarget>) {
        let large = targets.iter().filter(|target| !matches!(target, ProbeTarget::HostPort(_)));
        let rounds = u32::try_from(large.count().div_ceil(TARGETS_PER_INTERVAL)).unwrap_or(u32::MAX);
        self.interval.send_replace(PATH_PROBE_INTERVAL.saturating_mul(rounds.max(1)));
        self.running.retain(|target, _| targets.contains(target));
        for target in targets {
            if !self.running.contains_key(&target) {
                self.running.insert(target, self.start(target));
            }
        }
    }

    fn start(&self, target: ProbeTarget) -> (watch::Receiver<PathQuality>, AbortOnDropHandle<()>) {
        let (publish, quality) = watch::channel(PathQuality::Unknown);
        let (connector, shared_interval) = (Arc::clone(&self.connector), self.interval.subscribe());
        // A probe target decides moves alone, so it keeps the full pace.
        let interval = move || {
            if matches!(target, ProbeTarget::Handshake(_)) {
                PATH_PROBE_INTERVAL
            } else {
                *shared_interval.borrow()
            }
        };
        let series = async move {
            // Many addresses move together. Their probes must not add to the new owner's work in that moment.
            tokio::time::sleep(interval().saturating_sub(PATH_PROBE_INTERVAL).mul_f64(fastrand::f64())).await;
            let send = |size| send(&connector, target, size);
            probe_path::<TokioRuntime, _>(interval, send, |quality| {
                publish.send_modify(|known| *known = quality);
            })
            .await;
        };
        (quality, AbortOnDropHandle::new(tokio::spawn(series)))
    }

    pub(super) fn quality(&self, target: ProbeTarget) -> PathQuality {
        self.running.get(&target).map_or(PathQuality::Unknown, |(quality, _)| *quality.borrow())
    }
}

async fn send(connector: &Connector, target: ProbeTarget, size: ProbeSize) -> ProbeOutcome {
    let result = match (target, size) {
        (ProbeTarget::HandshakeFrom(source, at), _) => {
            probe_handshake_from(source, at, PATH_PROBE_TIMEOUT).await
        }
        (ProbeTarget::Floating(at, _) | ProbeTarget::Host(at), ProbeSize::Large) => {
            probe_padded(connector, at, PATH_PROBE_TIMEOUT).await
        }
        (
            ProbeTarget::Floating(at, _)
            | ProbeTarget::Host(at)
            | ProbeTarget::Handshake(at)
            | ProbeTarget::HostPort(at),
            _,
        ) => probe_handshake(connector, at, PATH_PROBE_TIMEOUT).await,
    };
    match result {
        Ok(()) => ProbeOutcome::Complete,
        Err(PathProbeError::Late) => ProbeOutcome::Connected,
        Err(PathProbeError::Unconnected) => ProbeOutcome::Unconnected,
    }
}
