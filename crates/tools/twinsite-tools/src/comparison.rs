//! Compares twinsite with keepalived, in one lab and one run. The owner of an address is cut off,
//! killed, frozen or asked to leave. The comparison measures how long clients get no response, and
//! how long two hosts answer concurrently.
//!
//! Each system has two hosts, one per site, and twinsite has a witness at a third. In every round
//! each system is restarted and runs each cause once. The order of the systems rotates between
//! rounds, so that other load on the machine affects all alike.
//!
//! All systems get the same clients and the same prober. Clients request a page that the host
//! itself serves, so that neither system has a second hop. For keepalived, which has no proxy, the
//! sample meeting server responds; for twinsite, the node's own page.
//!
//! A new connection starts every 2 ms and times out after
//! [`CONNECT_TIMEOUT`](twinsite_drill::http_client::CONNECT_TIMEOUT). A SYN is retransmitted only
//! after a second, but that cannot hide a recovery, because the next connection finds it 2 ms
//! later.
//!
//! * The **gap** is the longest time without a response on any connection while the cause lasts
//!   ([`LASTS`]). The time after the repair is counted separately.
//! * **Two hosts** is the time in which `measure::hosts` proves that two hosts answered. It
//!   includes the repair, when a cut host returns or a frozen process resumes.

mod keepalived;
mod numbers;
mod system_under_test;
mod trial;

pub use numbers::Comparison;
pub use trial::{LASTS, Trial};

use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use twinsite_drill::cluster_api::{ClusterApi, ClusterApiError};
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_lab::engine::EngineError;
use twinsite_lab::lab::{LabError, LabNetwork};
use twinsite_lab::layout::Layout;
use twinsite_lab::process::{Cluster, Launcher, ProcessError};
use twinsite_model::{NodeName, Profile};
use twinsite_scheduling::CpuIdleInhibitor;

/// A system that manages the floating address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum System {
    /// keepalived with its default of one advert a second.
    #[serde(rename = "keepalived-1s")]
    KeepalivedSecond,
    /// keepalived, ten adverts a second.
    #[serde(rename = "keepalived-100ms")]
    KeepalivedTenth,
    /// twinsite with its default timings.
    #[serde(rename = "twinsite-wan")]
    TwinsiteWan,
    /// twinsite with its timings for one region. Only its sites are 10 ms apart, and lose 1 % of
    /// their packets.
    #[serde(rename = "twinsite-region")]
    TwinsiteRegion,
    /// twinsite with its fast timings.
    #[serde(rename = "twinsite-lan")]
    TwinsiteLan,
}

impl System {
    pub const ALL: [Self; 5] = [
        Self::KeepalivedSecond,
        Self::KeepalivedTenth,
        Self::TwinsiteWan,
        Self::TwinsiteRegion,
        Self::TwinsiteLan,
    ];

    /// Returns the system's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::KeepalivedSecond => "keepalived-1s",
            Self::KeepalivedTenth => "keepalived-100ms",
            Self::TwinsiteWan => "twinsite-wan",
            Self::TwinsiteRegion => "twinsite-region",
            Self::TwinsiteLan => "twinsite-lan",
        }
    }
}

/// Why the address moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The owner's host loses all traffic in both directions. Its interface stays up, so it does
    /// not notice.
    HostCut,
    /// SIGKILL to the owner's process; for keepalived, to all its processes on that host.
    Killed,
    /// SIGSTOP to the same processes.
    Frozen,
    /// A switchover; for keepalived, a lower priority at the owner.
    Planned,
}

impl Cause {
    pub const ALL: [Self; 4] = [Self::HostCut, Self::Killed, Self::Frozen, Self::Planned];

    /// Returns the cause's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::HostCut => "host-cut",
            Self::Killed => "killed",
            Self::Frozen => "frozen",
            Self::Planned => "planned",
        }
    }
}

#[derive(Debug, Clone)]
pub struct ComparisonOptions {
    /// Number of trials per system and cause.
    pub runs: u32,
    /// The systems to compare.
    pub systems: Vec<System>,
    /// The causes to run.
    pub causes: Vec<Cause>,
    /// The launcher of the programs.
    pub launcher: Launcher,
}

/// Creates an API client for a cluster.
pub type ApiClientFactory<'a> =
    dyn Fn(&Cluster) -> Result<Box<dyn ClusterApi>, ClusterApiError> + Sync + 'a;

/// Why a measurement failed.
#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    /// A lab operation failed.
    #[error(transparent)]
    Lab(#[from] LabError),
    /// A process operation failed.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The cluster did not become ready.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A call to the cluster's API failed.
    #[error("the cluster API call failed: {0}")]
    Api(#[from] ClusterApiError),
    /// Not exactly one host answers.
    #[error(
        "after {} exactly one host should answer for the floating address; answering: {}",
        humantime::format_duration(*timeout),
        names(answering)
    )]
    NotSteady {
        /// The time waited.
        timeout: Duration,
        /// The hosts that answer.
        answering: Vec<NodeName>,
    },
    /// The clients got no responses.
    #[error("after {} clients are still not answered", humantime::format_duration(*timeout))]
    NoAnswers {
        /// The time waited.
        timeout: Duration,
    },
}

fn names(nodes: &[NodeName]) -> String {
    let names: Vec<_> = nodes.iter().map(NodeName::as_str).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(" and ")
    }
}

/// One host at each site.
fn shape() -> ClusterShape {
    ClusterShape {
        nodes_per_site: 1,
        instances_per_site: 1,
        ..ClusterShape::default()
    }
}

/// Returns the lab layout that all systems use, with the given timing profile.
pub fn layout(profile: Profile) -> Layout {
    // In a lab addresses do not depend on the block.
    Layout::on(
        NetworkMode::Lab,
        0,
        profile,
        &shape(),
        StoreChoice::Embedded,
    )
}

/// Runs all trials. The lab must match [`layout`], and this process must be in the clients'
/// namespace. A failed measurement is recorded, and the others continue.
pub async fn compare(
    lab: &Arc<LabNetwork>,
    options: &ComparisonOptions,
    connect: &ApiClientFactory<'_>,
    on_progress: &mut (dyn FnMut(&str) + Send),
) -> Comparison {
    let _awake = CpuIdleInhibitor::keep();
    let mut trials: BTreeMap<(System, Cause), Vec<Trial>> = BTreeMap::new();
    let mut failed = Vec::new();

    let mut systems = options.systems.clone();
    for round in 1..=options.runs {
        for system in &systems {
            let now = format!("round {round}/{}: {}", options.runs, system.as_str());
            if let Err(error) = run_system(
                lab,
                *system,
                options,
                connect,
                &now,
                on_progress,
                &mut trials,
            )
            .await
            {
                let why = format!("{now}: {error}");
                on_progress(&why);
                failed.push(why);
            }
        }

        // Rotate the order between rounds, so that no system always runs first.
        let first = usize::from(!systems.is_empty());
        systems.rotate_left(first);
    }
    Comparison::new(options.runs, &trials, failed)
}

/// Runs every cause once against one system.
async fn run_system(
    lab: &Arc<LabNetwork>,
    system: System,
    options: &ComparisonOptions,
    connect: &ApiClientFactory<'_>,
    now: &str,
    on_progress: &mut (dyn FnMut(&str) + Send),
    trials: &mut BTreeMap<(System, Cause), Vec<Trial>>,
) -> Result<(), CompareError> {
    on_progress(&format!("{now}: starting"));
    // The previous system was killed without cleanup, so remove its leftovers.
    lab.clear_hosts(layout(Profile::Wan).floating.ip())?;
    let mut system_under_test =
        system_under_test::start(lab, system, &options.launcher, connect).await?;
    let mut outcome = Ok(());
    for cause in &options.causes {
        on_progress(&format!("{now}: {}", cause.as_str()));
        match trial::perform(*cause, system_under_test.as_mut(), lab).await {
            Ok(trial) => {
                on_progress(&format!(
                    "  gap {} ms, at the repair {} ms, two hosts {} ms, {} failed requests",
                    trial.gap_ms, trial.return_gap_ms, trial.two_hosts_ms, trial.failed_requests
                ));
                trials.entry((system, *cause)).or_default().push(trial);
            }
            Err(error) => {
                outcome = Err(error);
                break;
            }
        }
    }

    system_under_test.end().await;
    // Heal after a system instead of before it, because newly created ports cannot be configured
    // yet.
    lab.heal_hosts()?;
    outcome
}
