//! Measures a cluster of one size.

use super::series::Series;
use super::takeover::{self, OwnerFault, Takeover};
use crate::accounting;
use crate::error::BenchError;
use crate::rig::{Rig, join_room, wait_for_leader_elsewhere, wait_until};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::time::sleep;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::statistics;
use twinsite_model::RoomKey;

/// Time over which the idle cluster is measured.
pub(super) const IDLE: Duration = Duration::from_secs(8);
/// Pause between the moves of all addresses and the next fault. The first announcements and probes
/// end in this time.
const AFTER_MOVES: Duration = Duration::from_secs(2);
/// Number of specifications and of kills, of which the median counts.
const ROUNDS: usize = 5;
/// Number of WebSockets in a room.
const ROOM_SIZE: usize = 10;

/// The figures of one size. A simulated cluster lacks some, and a single address has no spread.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ScaleRow {
    pub(super) series: Series,
    pub(super) size: usize,
    pub(super) apply_ms: Option<f64>,
    pub(super) decide_ms: Option<f64>,
    /// Time from a kill until every address responds.
    pub(super) killed_ms: f64,
    /// Time from the first address until the last, after a kill.
    pub(super) spread_ms: Option<f64>,
    /// The longest such time in any takeover.
    pub(super) spread_max_ms: Option<f64>,
    /// Time from a freeze until every address responds.
    pub(super) frozen_ms: Option<f64>,
    pub(super) start_ms: f64,
    /// Use of a core by the busiest node.
    pub(super) cpu_percent: f64,
    /// Memory of the largest node, without the program's file.
    pub(super) memory_mb: f64,
    pub(super) traffic_kb_per_second: Option<f64>,
}

pub(super) async fn measure(
    rig: &mut Rig,
    series: Series,
    size: usize,
) -> Result<ScaleRow, BenchError> {
    rig.settle().await?;
    let mut applied = Vec::new();
    rig.apply(|spec| series.grow(spec, size)).await?;
    rig.settle().await?;
    for _ in 0..ROUNDS {
        let time = rig
            .apply(|spec| spec.policy.pause_default.0 += Duration::from_secs(1))
            .await?;
        applied.push(time);
        // the other nodes still work on this specification, on the same processors
        sleep(time * 4).await;
    }

    if series == Series::Rooms {
        fill_redis(rig, size).await?;
    }

    let mut owner = takeover::gather(rig).await?;
    // The traffic between the sites depends on the leader's place.
    wait_for_leader_elsewhere(rig, &owner).await?;
    let sockets = if matches!(series, Series::Connections | Series::InterfaceConnections) {
        size
    } else {
        0
    };
    let mut open = open_sockets(rig, sockets).await?;
    sleep(IDLE / 4).await;

    let began = Instant::now();
    let cpu = rig.cpu_times();
    let bytes = rig.cluster.bytes_between_sites();

    // A part of the probes' interval may contain all probes or none.
    sleep(if series == Series::Upstreams {
        rig.spec.health.interval.0
    } else {
        IDLE
    })
    .await;

    let seconds = began.elapsed().as_secs_f64();
    let busiest = rig
        .cpu_times()
        .into_iter()
        .zip(cpu)
        .map(|(after, before)| after.saturating_sub(before))
        .max();

    let traffic = (rig.cluster.bytes_between_sites() - bytes) as f64 / seconds;
    let nodes = rig.cluster.layout().nodes.iter();
    let memory = nodes
        .map(|node| accounting::anonymous_memory(&rig.process(&node.name)))
        .max();
    let mut takeovers = Vec::new();
    for fault in [OwnerFault::Killed; ROUNDS]
        .into_iter()
        .chain([OwnerFault::Frozen])
    {
        if !takeovers.is_empty() {
            owner = takeover::gather(rig).await?;
            drop(open);
            open = open_sockets(rig, sockets).await?;
        }
        wait_for_leader_elsewhere(rig, &owner).await?;
        if matches!(series, Series::FloatingIps | Series::InterfaceIps) {
            sleep(AFTER_MOVES).await;
        }

        let takeover = takeover::measure(rig, &owner, fault).await?;
        anstream::eprintln!("  {fault:?}: {takeover:.0?}");
        takeovers.push(takeover);
    }

    sleep(Duration::from_millis(1_100)).await; // an ended process is noticed after a second
    rig.settle().await?;
    if rig.ended > 0 {
        return Err(BenchError::Unexpected(format!(
            "{} processes ended without a fault",
            rig.ended
        )));
    }

    let killed = |time: fn(&Takeover) -> Duration| {
        median_millis(takeovers[..ROUNDS].iter().map(time).collect())
    };
    let spread = |it: &Takeover| it.all.saturating_sub(it.first);
    let has_spread = rig.spec.floating_ips.with_spares().len() > 1;

    // The node that has bootstrapped the cluster waits for Raft's start delay, and the others do
    // not.
    let start = takeovers
        .iter()
        .map(|it| it.start)
        .min()
        .unwrap_or_default();

    Ok(ScaleRow {
        series,
        size,
        apply_ms: Some(median_millis(applied)),
        decide_ms: Some(killed(|takeover| takeover.decided)),
        killed_ms: killed(|takeover| takeover.all),
        spread_ms: has_spread.then(|| killed(spread)),
        spread_max_ms: if has_spread {
            takeovers.iter().map(spread).max().map(millis)
        } else {
            None
        },
        frozen_ms: Some(millis(takeovers[ROUNDS].all)),
        start_ms: millis(start),
        cpu_percent: busiest.unwrap_or_default().as_secs_f64() / seconds * 100.0,
        memory_mb: memory.unwrap_or_default() as f64 / 1e6,
        traffic_kb_per_second: Some(traffic / 1e3),
    })
}

pub(super) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns the median in milliseconds.
fn median_millis(times: Vec<Duration>) -> f64 {
    statistics::median(times).map_or(f64::NAN, millis)
}

async fn open_sockets(rig: &Rig, count: usize) -> Result<Vec<TcpStream>, BenchError> {
    let layout = rig.cluster.layout();
    let join = async |number: usize| {
        join_room(
            layout.client(number),
            layout.floating,
            &format!("room-{}", number / ROOM_SIZE),
            number,
        )
        .await
    };

    let open: Vec<_> = stream::iter(0..count)
        .map(join)
        .buffer_unordered(32)
        .filter_map(async |socket| socket)
        .collect()
        .await;
    if open.len() < count {
        return Err(BenchError::Unexpected(format!(
            "only {} of {count} WebSockets opened",
            open.len()
        )));
    }
    Ok(open)
}

/// Stores pinned rooms, and restarts each node so that it loads them.
async fn fill_redis(rig: &mut Rig, rooms: usize) -> Result<(), BenchError> {
    let layout = rig.cluster.layout().clone();
    let client = redis::Client::open(layout.redis_url().unwrap_or_default())?;
    let mut connection = client.get_multiplexed_async_connection().await?;
    let prefix = format!("twinsite:{{{}}}:pin:", layout.cluster);

    // A node writes the first pin, so that the copies have the real format.
    let _socket = join_room(layout.client(0), layout.floating, "first", 0).await;
    let keys: Vec<String> = redis::cmd("KEYS")
        .arg(format!("{prefix}*"))
        .query_async(&mut connection)
        .await?;
    let pin: String = redis::cmd("GET")
        .arg(keys.first())
        .query_async(&mut connection)
        .await?;

    for first in (0..rooms).step_by(10_000) {
        let mut command = redis::cmd("MSET");
        for number in first..rooms.min(first + 10_000) {
            let room = RoomKey(
                (number as u128)
                    .wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835)
                    .to_be_bytes(),
            );
            command.arg(format!("{prefix}{room}")).arg(&pin);
        }
        command.exec_async(&mut connection).await?;
    }

    for node in rig.voters() {
        let process = ProcessName::Node(node.name.clone());
        rig.cluster.terminate(&process).await?;
        rig.cluster.start_process(&process)?;
        rig.wait_ready(&node).await?;
    }

    // The nodes load in the background, and are idle afterwards.
    let is_quiet = async || {
        let before: Duration = rig.cpu_times().into_iter().sum();
        sleep(Duration::from_millis(500)).await;
        rig.cpu_times()
            .into_iter()
            .sum::<Duration>()
            .saturating_sub(before)
            < Duration::from_millis(150)
    };
    wait_until("the nodes to load the rooms", Duration::ZERO, is_quiet)
        .await
        .map(drop)
}
