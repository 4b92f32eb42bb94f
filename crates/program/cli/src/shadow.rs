//! `twinsite shadow`: predicts a cluster's decisions while observing the existing setup.
//!
//! * `probes.rs` probes the hosts, instances and addresses.
//! * `shadow_cluster.rs` runs the controller on those results, with ideal nodes.
//! * `outages.rs` measures each address's downtime, both real and predicted.
//! * `report.rs` prints the observations, the predictions and the comparison.
//!
//! The command opens connections like any client, and does not listen, write or change anything. It
//! observes from one location, whereas a cluster would observe from all of its nodes.

mod outages;
mod probes;
mod report;
mod shadow_cluster;

use outages::{OutageEvent, OutageTracker};
use probes::HostProbes;
use report::{DowntimeComparison, ShadowReporter};
use shadow_cluster::ShadowCluster;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_model::{ClusterSpec, FloatingIpName};

use crate::error::CliError;

/// Step interval of the shadow cluster. It is cheap, and far shorter than any WAN lease.
const STEP: Duration = Duration::from_millis(50);

/// Observes and reports until `ended` completes, then prints the summary.
pub(crate) async fn run(
    spec: ClusterSpec,
    json: bool,
    ended: impl Future<Output = ()>,
) -> Result<(), CliError> {
    let mut story = ShadowReporter::new(&spec, json);
    let mut address_listeners = HostProbes::start(&spec);
    let mut shadow_cluster = ShadowCluster::new(
        spec.clone(),
        TokioRuntime::boot_now(),
        TokioRuntime::wall_now(),
    );
    let mut accounts: BTreeMap<FloatingIpName, DowntimeComparison> = BTreeMap::new();
    let mut steps = interval(STEP);
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tokio::pin!(ended);

    let began = TokioRuntime::boot_now();
    let mut blind = OutageTracker::default();
    story.print_start()?;

    loop {
        tokio::select! {
            () = &mut ended => break,
            _ = steps.tick() => {}
        }

        let now = TokioRuntime::boot_now();
        let Some(seen) = address_listeners.snapshot() else {
            continue;
        };

        story.print_observation(&seen)?;
        for event in shadow_cluster.step(now, TokioRuntime::wall_now(), &seen) {
            story.print_prediction(&event, shadow_cluster.state())?;
        }

        let sees = shadow_cluster.reaches_quorum();
        if let Some(change) = blind.observe(now, sees) {
            story.print_quorum_change(change)?;
        }

        for (ip, answers) in &seen.addresses {
            let account = accounts.entry(ip.clone()).or_default();
            if !sees {
                // If most hosts are unreachable, the likely cause is this host's own network.
                account.today.forget();
                account.shadow_cluster.forget();
                continue;
            }

            if let Some(change) = account.today.observe(now, *answers) {
                story.print_real_outage(ip, change)?;
            }

            if let Some(OutageEvent::Over(away)) = account
                .shadow_cluster
                .observe(now, shadow_cluster.answers(now, ip))
            {
                story.print_predicted_recovery(ip, away)?;
            }
        }
    }

    let now = TokioRuntime::boot_now();
    blind.end(now);
    for account in accounts.values_mut() {
        account.today.end(now);
        account.shadow_cluster.end(now);
    }
    story.print_summary(now.since(began), blind.sum(), &accounts)
}
