//! One trial: one cause against one system.

use super::system_under_test::{READY_MAX, SystemUnderTest};
use super::{Cause, CompareError};
use serde::Serialize;
use std::time::{Duration, Instant};
use tokio::time::{sleep, sleep_until};
use twinsite_drill::http_client::IDENTITY_PATH;
use twinsite_drill::measure::hosts::{self, Period};
use twinsite_drill::measure::{Kind, Recorder, gap};
use twinsite_drill::scenario::load_plan::LoadPlan;
use twinsite_lab::lab::{LabNetwork, Prober};
use twinsite_lab::load::LoadGenerator;
use twinsite_model::NodeName;

/// How long a cause lasts, before it is repaired.
pub const LASTS: Duration = Duration::from_secs(6);
/// Time for which clients must get responses before the cause, and again after the repair.
const BEFORE: Duration = Duration::from_millis(800);
/// How long one host must have been the only one that answers.
const STEADY: Duration = Duration::from_secs(1);
/// A host counts as answering if it responded within this time.
const RECENT: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The measurements of one trial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Trial {
    /// The longest time in which new connections got no answer, while the cause lasted.
    pub gap_ms: u64,
    /// The longest such time afterwards, when the cause was repaired.
    pub return_gap_ms: u64,
    /// The proven time in which two hosts answered concurrently, including the repair.
    pub two_hosts_ms: u64,
    /// For how long no host answered probes, while the cause lasted.
    pub nobody_ms: u64,
    /// Requests of patient clients that failed, while the cause lasted.
    pub failed_requests: u64,
    /// Requests of patient clients that were answered.
    pub requests: u64,
    /// Attempts of all clients that were refused or broken, whether or not they tried again.
    pub failed_attempts: u64,
    /// The owner before the cause.
    pub before: NodeName,
    /// The hosts that answered at the end of the cause.
    pub after: Vec<NodeName>,
    /// The longest time between two probes of a host. Shorter events may have been missed.
    pub probes_apart_max_ms: u64,
}

/// Returns the load for all systems: new connections, and a few patient keep-alive clients.
fn plan() -> LoadPlan {
    LoadPlan {
        http_clients: 8,
        http_pause: Duration::from_millis(20),
        path: IDENTITY_PATH.to_owned(),
        connect_every: Duration::from_millis(2),
        participants: 0,
        logins: false,
        ..twinsite_drill::scenario::LoadSettings::default().plan()
    }
}

/// Waits for a steady state, applies the cause, waits, repairs, and waits for a steady state again.
pub(super) async fn perform(
    cause: Cause,
    system_under_test: &mut dyn SystemUnderTest,
    lab: &LabNetwork,
) -> Result<Trial, CompareError> {
    system_under_test.ready().await?;
    let layout = system_under_test.layout().clone();
    let prober = lab.prober(&layout)?;
    let before = steady(&prober).await?;
    let load = LoadGenerator::start(&plan(), &layout);
    wait_for_responses(load.recorder()).await?;
    let began = Instant::now();
    if cause == Cause::HostCut {
        lab.cut_host(before.as_str())?;
    }
    system_under_test.apply_cause(cause, &before).await?;
    sleep_until((began + LASTS).into()).await;
    let ended = Instant::now();
    let after = prober.answering(RECENT);
    let seen = load.recorder().recording();
    lab.heal_hosts()?;
    system_under_test.repair()?;
    steady(&prober).await?;
    wait_for_responses(load.recorder()).await?;
    let returned = Instant::now();
    load.stop().await;
    let probing = prober.finish()?;

    let whole = load.recorder().recording();
    let connections = whole
        .answers
        .iter()
        .filter(|answer| answer.kind == Kind::NewConnection);
    let moments: Vec<_> = connections.map(|answer| answer.received).collect();
    let found = hosts::find(
        &probing,
        Period {
            from: began,
            to: ended,
        },
    );
    let attempts = twinsite_drill::report::Attempts::of(&seen.requests, &seen.connects);
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    Ok(Trial {
        gap_ms: ms(gap::longest(moments.iter().copied(), began, ended).lasts()),
        return_gap_ms: ms(gap::longest(moments.iter().copied(), ended, returned).lasts()),
        two_hosts_ms: twinsite_drill::audit::ceil_ms(found.two_hosts.total),
        nobody_ms: ms(found.nobody.longest),
        failed_requests: seen.requests.failures(),
        requests: seen.requests.ok,
        failed_attempts: attempts.refused + attempts.broken,
        before,
        after,
        probes_apart_max_ms: twinsite_drill::audit::ceil_ms(found.apart),
    })
}

/// Waits until clients have had responses for a while. One answering host is not enough, because it
/// may not have announced the address to the network yet.
async fn wait_for_responses(recorder: &Recorder) -> Result<(), CompareError> {
    let deadline = Instant::now() + READY_MAX;
    let mut since = None;
    loop {
        let recent = recorder
            .last_answer()
            .is_some_and(|last| last.elapsed() <= RECENT);
        since = if recent {
            since.or_else(|| Some(Instant::now()))
        } else {
            None
        };
        if since.is_some_and(|since: Instant| since.elapsed() >= BEFORE) {
            return Ok(());
        }

        if Instant::now() >= deadline {
            return Err(CompareError::NoAnswers { timeout: READY_MAX });
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Waits until exactly one host has answered for a while, and returns that host.
async fn steady(prober: &Prober) -> Result<NodeName, CompareError> {
    let deadline = Instant::now() + READY_MAX;
    let mut only: Option<(NodeName, Instant)> = None;
    loop {
        let answering = prober.answering(RECENT);
        only = match (answering.as_slice(), only) {
            ([host], Some((same, since))) if *host == same => Some((same, since)),
            ([host], _) => Some((host.clone(), Instant::now())),
            _ => None,
        };
        if let Some((host, _)) = only.as_ref().filter(|(_, since)| since.elapsed() >= STEADY) {
            return Ok(host.clone());
        }

        if Instant::now() >= deadline {
            return Err(CompareError::NotSteady {
                timeout: READY_MAX,
                answering,
            });
        }
        sleep(LOOK_EVERY).await;
    }
}
