//! Runs one series of probes for each target, and keeps their qualities.

use super::quality::{PATH_PROBE_INTERVAL, probe_path};
use crate::observe::sender::{ProbeSender, ProbeTarget};
use crate::runtime::NodeRuntime;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_controller::PathQuality;

/// Number of targets that are probed at the full pace. More targets lengthen the interval, and do
/// not raise the load.
const TARGETS_PER_INTERVAL: usize = 8;

/// The running series.
pub(super) struct PathProbes {
    sender: Arc<dyn ProbeSender>,
    interval: watch::Sender<Duration>,
    running: BTreeMap<ProbeTarget, (watch::Receiver<PathQuality>, DropGuard)>,
}

impl PathProbes {
    pub(super) fn new(sender: Arc<dyn ProbeSender>) -> Self {
        Self {
            sender,
            interval: watch::Sender::new(PATH_PROBE_INTERVAL),
            running: BTreeMap::new(),
        }
    }

    /// Replaces the targets.
    pub(super) fn configure<M: NodeRuntime>(&mut self, targets: &BTreeSet<ProbeTarget>) {
        let large = targets.iter().filter(|target| {
            !matches!(target, ProbeTarget::HostPort(_) | ProbeTarget::NamePort(_))
        });
        let rounds =
            u32::try_from(large.count().div_ceil(TARGETS_PER_INTERVAL)).unwrap_or(u32::MAX);
        self.interval
            .send_replace(PATH_PROBE_INTERVAL.saturating_mul(rounds.max(1)));
        self.running.retain(|target, _| targets.contains(target));

        for (position, target) in targets.iter().enumerate() {
            if !self.running.contains_key(target) {
                self.running.insert(
                    *target,
                    self.start::<M>(*target, position as f64 / targets.len() as f64),
                );
            }
        }
    }

    /// `phase` is the part of a lengthened interval after which the series begins.
    fn start<M: NodeRuntime>(
        &self,
        target: ProbeTarget,
        phase: f64,
    ) -> (watch::Receiver<PathQuality>, DropGuard) {
        let (publish, quality) = watch::channel(PathQuality::Unknown);
        let stop = CancellationToken::new();
        let sender = Arc::clone(&self.sender);
        let shared_interval = self.interval.subscribe();

        // A probe target decides moves alone, so it keeps the full pace.
        let interval = move || {
            if matches!(target, ProbeTarget::Handshake(_)) {
                PATH_PROBE_INTERVAL
            } else {
                *shared_interval.borrow()
            }
        };

        let series = async move {
            // Many addresses move together. Their probes must not add to the new owner's work in
            // that moment.
            M::sleep(
                interval()
                    .saturating_sub(PATH_PROBE_INTERVAL)
                    .mul_f64(phase),
            )
            .await;
            let publish = |quality| publish.send_modify(|known| *known = quality);
            probe_path::<M, _>(interval, |size| sender.probe_path(target, size), publish).await;
        };
        drop(M::spawn(stop.clone().run_until_cancelled_owned(series)));
        (quality, stop.drop_guard())
    }

    pub(super) fn quality(&self, target: ProbeTarget) -> PathQuality {
        self.running
            .get(&target)
            .map_or(PathQuality::Unknown, |(quality, _)| *quality.borrow())
    }
}
