//! `twinsite shadow`: predicts a cluster's decisions while observing the existing setup.
//!
//! * `looking.rs` probes the hosts, instances and addresses.
//! * `would_be.rs` runs the controller on those results, with ideal nodes.
//! * `outages.rs` measures each address's downtime, both real and predicted.
//! * `story.rs` prints the observations, the predictions and the comparison.
//!
//! The command opens connections like any client, and does not listen, write or change anything. It observes
//! from one location, whereas a cluster would observe from all of its nodes.

mod looking;
mod outages;
mod story;
mod would_be;

use looking::Doors;
use outages::{Change, Outages};
use std::collections::BTreeMap;
use std::time::Duration;
use story::{Account, Story};
use tokio::time::{MissedTickBehavior, interval};
use twinsite_agents::Machine;
use twinsite_consensus::TokioRuntime;
use twinsite_model::{ClusterSpec, FloatingIpName};
use would_be::WouldBe;

use crate::error::CliError;

/// Step interval of the shadow cluster. It is cheap, and far shorter than any WAN lease.
const STEP: Duration = Duration::from_millis(50);

/// Observes and reports until `ended` completes, then prints the summary.
pub(crate) async fn run(
    spec: ClusterSpec,
    json: bool,
    ended: impl Future<Output = ()>,
) -> Result<(), CliError> {
    let mut story = Story::new(&spec, json);
    let mut doors = Doors::open(&spec);
    let mut would_be = WouldBe::new(spec.clone(), TokioRuntime::boot_now(), TokioRuntime::wall_now());
    let mut accounts: BTreeMap<FloatingIpName, Account> = BTreeMap::new();
    let mut steps = interval(STEP);
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tokio::pin!(ended);
    let began = TokioRuntime::boot_now();
    let mut blind = Outages::default();
    story.begins()?;
    loop {
        tokio::select! {
            () = &mut ended => break,
            _ = steps.tick() => {}
        }
        let now = TokioRuntime::boot_now();
        let Some(seen) = doors.look() else { continue };
        story.seen(&seen)?;
        for said in would_be.step(now, TokioRuntime::wall_now(), &seen) {
            story.said(now, &said, would_be.state())?;
        }
        let sees = would_be.hears_a_quorum();
        if let Some(change) = blind.see(now, sees) {
            story.blind(change)?;
        }
        for (ip, answers) in &seen.addresses {
            let account = accounts.entry(ip.clone()).or_default();
            if !sees {
                // If most hosts are unreachable, the likely cause is this host's own network.
                account.today.forget();
                account.would_be.forget();
                continue;
            }
            if let Some(change) = account.today.see(now, *answers) {
                story.today(ip, change)?;
            }
            if let Some(Change::Over(away)) = account.would_be.see(now, would_be.answers(now, ip)) {
                story.would_answer(ip, away)?;
            }
        }
    }
    let now = TokioRuntime::boot_now();
    blind.end(now);
    for account in accounts.values_mut() {
        account.today.end(now);
        account.would_be.end(now);
    }
    story.ends(now.since(began), blind.sum(), &accounts)
}
