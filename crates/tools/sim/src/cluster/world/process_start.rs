//! The parts of the simulated world that a starting node gets.

use super::guardian::Guardian;
use super::instances::Files;
use super::kernel::{Kernel, KernelLatency};
use super::net::NetHandle;
use super::paths::HostProbes;
use super::probe_model::ProbeModel;
use super::provider::SimProvider;
use super::relay::RelayProcess;
use super::rooms::Meetings;
use crate::cluster::checks::watch::Watches;
use crate::cluster::managed::servers::HostRedis;
use crate::cluster::seeded_bug::SeededBug;
use crate::runtime::ProcessId;
use std::sync::Arc;
use twinsite_cluster_tasks::RecoveryNote;
use twinsite_consensus::RaftOptions;
use twinsite_model::{ClusterSpec, Incarnation, SiteName};

#[derive(Clone)]
pub(crate) struct ProcessStart {
    pub(crate) process: ProcessId,
    pub(crate) incarnation: Incarnation,
    pub(crate) options: RaftOptions,
    /// The note left by a forced recovery.
    pub(crate) recovery: Option<RecoveryNote>,
    /// The specification in the node's file.
    pub(crate) spec: Arc<ClusterSpec>,
    pub(crate) end: NetHandle,
    pub(crate) kernel: Kernel,
    pub(crate) guardian: Guardian,
    pub(crate) sight: ProbeModel,
    pub(crate) host_probes: HostProbes,
    pub(crate) pace: KernelLatency,
    pub(crate) provider: SimProvider,
    pub(crate) mistake: Option<SeededBug>,
    pub(crate) watches: Watches,
    /// The node's site, and the announcement files.
    pub(crate) site: SiteName,
    pub(crate) files: Files,
    pub(crate) meetings: Meetings,
    /// The managed Redis resources of the host.
    pub(crate) redis: Option<HostRedis>,
    pub(crate) relay: Option<Arc<RelayProcess>>,
}
