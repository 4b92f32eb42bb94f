//! Simulated external probes of the addresses. Probes have network delay, and get no response across a partition.

use super::net::Net;
use super::probe_model::{ProbeModel, ProbeResults};
use crate::runtime::{Executor, Raft, SimRuntime};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use twinsite_cluster_tasks::{ExternalProbes, timing};
use twinsite_consensus::AsyncRuntime;
use twinsite_controller::OutsideView;
use twinsite_model::{ClusterName, NodeId};

/// Maximum one-way delay of a probe.
pub(super) const WAY_MAX: Duration = Duration::from_millis(20);
/// Factor by which probing speeds up while an address is silent.
const SILENCE_FACTOR: u32 = 4;

/// Probes periodically until the node's process ends, and immediately when `soon` is notified.
pub(super) fn probe(
    me: NodeId,
    sight: ProbeModel,
    net: Net,
    raft: Raft,
    soon: Arc<Notify>,
) -> watch::Receiver<ProbeResults> {
    let known = watch::Sender::default();
    let answers = known.subscribe();
    let mut random = Executor::random();
    drop(SimRuntime::spawn(async move {
        let mut way = move || Duration::from_nanos(random.u64(..=WAY_MAX.as_nanos() as u64));
        loop {
            SimRuntime::sleep(way()).await;
            let state = raft.state();
            let floating_ips = state.spec.iter().flat_map(|spec| &spec.floating_ips);
            let now: ProbeResults = floating_ips
                .map(|ip| {
                    let answered = sight.answers(&ip.name, me, |holder| net.is_open(me, holder));
                    let silent = || OutsideView::Silent { port: None, detail: "nobody answers".to_owned() };
                    let answered = answered.map(|(node, token)| OutsideView::Answered { node, token });
                    (ip.name.clone(), answered.unwrap_or_else(silent))
                })
                .collect();
            drop(state);
            SimRuntime::sleep(way()).await;
            let silent = now.values().any(|answer| answer.token().is_none());
            known.send_if_modified(|known| {
                let changed = *known != now;
                *known = now;
                changed
            });
            let lease = timing(&raft).lease;
            let every = (lease / 4).clamp(Duration::from_millis(50), Duration::from_secs(1));
            tokio::select! {
                biased;
                () = soon.notified() => {}
                () = SimRuntime::sleep(if silent { every / SILENCE_FACTOR } else { every }) => {}
            }
        }
    }));
    answers
}

pub(super) struct SimExternalProbes(pub(super) watch::Receiver<ProbeResults>);

impl ExternalProbes for SimExternalProbes {
    fn answers(&mut self, _: &ClusterName) -> ProbeResults {
        self.0.borrow_and_update().clone()
    }

    async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await; // the task ends with its process
        }
    }
}
