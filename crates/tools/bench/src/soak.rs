//! `twinsite-bench soak`: a cluster in the lab, with clients and a fault each minute.

mod faults;

use crate::error::BenchError;
use crate::results::ResultFolder;
use crate::rig::{REQUEST_TIMEOUT, Rig, join_room, with_rig};
use crate::usage::{Usage, UsageHistory};
use faults::SoakFault;
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use twinsite_drill::http_client;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode};
use twinsite_lab::layout::Layout;
use twinsite_model::MoveKind;

/// Time for which a fault lasts.
const FAULT_LASTS: Duration = Duration::from_secs(10);
/// Pause between two requests of the clients. Every tenth request opens a WebSocket in a new room.
const CLIENT_PAUSE: Duration = Duration::from_millis(200);
/// Number of WebSockets that stay open.
const SOCKETS_OPEN: usize = 10;

/// Options of the soak test.
#[derive(clap::Args)]
pub(crate) struct SoakOptions {
    /// The twinsite binary to measure
    #[arg(long, default_value = "target/release/twinsite")]
    twinsite: PathBuf,
    /// Duration, and number of faults
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u32).range(1..=10_080))]
    minutes: u32,
    /// Number of moves before the measurement. The default fills the histories of changes and of
    /// incident reports
    #[arg(long, default_value_t = 520)]
    warm_up: usize,
    /// Write the results to this folder too, after each minute
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
}

impl SoakOptions {
    /// A move of the warm-up takes about a second.
    pub(crate) fn expected_duration(&self) -> Duration {
        Duration::from_mins(self.minutes.into()) + Duration::from_secs(self.warm_up as u64)
    }
}

/// Runs the test. Fails if the cluster does not recover from a fault, or if a resource has grown.
pub(crate) fn run(options: &SoakOptions) -> Result<(), BenchError> {
    with_rig(
        &options.twinsite,
        NetworkMode::Lab,
        &ClusterShape::default(),
        async |rig| {
            let layout = rig.cluster.layout().clone();
            let requests = Cell::new((0, 0));
            tokio::select! {
                result = soak(rig, options, &requests) => result,
                never = send_requests(&layout, &requests) => match never {},
            }
        },
    )
}

async fn soak(
    rig: &mut Rig,
    options: &SoakOptions,
    requests: &Cell<(u64, u64)>,
) -> Result<(), BenchError> {
    warm_up(rig, options.warm_up).await?;
    requests.take();

    let folder = ResultFolder::new(options.keep.as_deref(), "soak");
    let mut history = UsageHistory::new("descriptors");
    let mut processes = BTreeMap::<_, Vec<_>>::new();
    let began = Instant::now();

    let mut table = String::new();
    for minute in 0..=options.minutes {
        sleep_until(began + Duration::from_mins(minute.into())).await;
        for node in rig.voters() {
            let mut both = rig.process(&node.name);
            let runs = processes.entry(node.name.clone()).or_default();
            runs.push(both.clone());
            runs.dedup();
            both.extend(
                rig.cluster
                    .pids()
                    .of(&ProcessName::Guardian(node.name.clone())),
            );

            let data = rig
                .cluster
                .directory()
                .join(node.name.as_str())
                .join("data");
            history.add(node.name.as_str(), Usage::of(minute.into(), &both, &data));
        }

        let restarts: Vec<_> = processes
            .iter()
            .map(|(node, runs)| format!("{node} {}", runs.len() - 1))
            .collect();
        let (served, failed) = requests.get();
        table = format!(
            "{}\n\
             {minute} faults in {minute} minutes. Requests: {served} served, {failed} failed. \
             Restarts: {}.\n",
            history.table(),
            restarts.join(", ")
        );

        folder.save(&history, &table, &[history.charts("minutes")])?;
        if minute < options.minutes {
            let fault = SoakFault::ALL[minute as usize % SoakFault::ALL.len()];
            anstream::eprintln!(
                "minute {minute}: {served} requests served, {failed} failed; next fault: {fault:?}"
            );
            fault.inject(rig, minute as usize).await?;
            sleep(FAULT_LASTS).await;
            faults::repair(rig).await?;
        }
    }

    anstream::print!("{table}");
    history.check_flat()
}

/// Fills the bounded histories, so that the measurement shows only unbounded growth.
async fn warm_up(rig: &mut Rig, moves: usize) -> Result<(), BenchError> {
    faults::repair(rig).await?;
    let owners: Vec<_> = rig
        .voters()
        .into_iter()
        .filter(|node| node.kind.may_own())
        .collect();
    faults::make_owner(rig, &owners[0].name).await?;

    for (number, to) in owners.iter().cycle().skip(1).take(moves).enumerate() {
        if number % 20 == 0 {
            faults::replace_names(rig, 1_000_000 + number).await?;
        }
        rig.move_ip(
            MoveKind::Failover,
            rig.cluster.layout().floating_ip.as_str(),
            &to.name,
        )
        .await?;
    }
    sleep(FAULT_LASTS).await; // the last incident reports follow their moves
    faults::repair(rig).await
}

/// Sends requests to the floating IP, and counts the served and the failed ones.
async fn send_requests(layout: &Layout, counts: &Cell<(u64, u64)>) -> Infallible {
    let mut sockets = VecDeque::new();
    let mut number = 0_usize;
    loop {
        number += 1;
        let client = layout.client(number);
        let is_served = if number.is_multiple_of(10) {
            let socket =
                join_room(client, layout.floating, &format!("room-{number}"), number).await;
            sockets.truncate(SOCKETS_OPEN - 1);
            socket.map(|socket| sockets.push_front(socket)).is_some()
        } else {
            http_client::get_once(client, layout.floating, "/health", REQUEST_TIMEOUT)
                .await
                .is_ok_and(|page| page.status == 200)
        };

        counts.update(|(served, failed)| {
            (
                served + u64::from(is_served),
                failed + u64::from(!is_served),
            )
        });
        sleep(CLIENT_PAUSE).await;
    }
}
