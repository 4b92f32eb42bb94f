//! `twinsite-bench rush`: the owner's proxy is killed, and all its TLS WebSockets return together.

mod clients;
mod haproxy;

use crate::accounting::cpu_time;
use crate::error::BenchError;
use crate::programs::version;
use crate::results::{ResultFolder, typed_command};
use crate::rig::{REQUEST_TIMEOUT, Rig, wait_for_leader_elsewhere, with_rig};
use clients::{Clients, Join, ROOM_SIZE};
use haproxy::HaproxyPair;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use twinsite_drill::http_client::get_once;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode};
use twinsite_lab::layout::Layout;
use twinsite_model::NodeName;
use twinsite_model::spec::{AnnounceMode, RouteSpec};

/// Usual duration of one system's run.
const RUN_TIME: Duration = Duration::from_secs(30);
/// Pause before the crash, in which the joins' messages end.
const QUIET: Duration = Duration::from_secs(2);
const METHOD: &str = "\
- Each run has a new lab with one proxy and three sample instances at each site. All processes share the machine with the clients.
- The owner's proxy gets SIGKILL. twinsite has the timings `wan` and keeps its rooms in Redis.
- HAProxy hashes the room's name, and both hosts share their ticket keys. keepalived advertises every 100 ms, and resigns as soon as HAProxy has exited.
- Each client has its own address, and resumes its TLS session if it can. It reconnects immediately, and 100 ms after each failure. An attempt may take 20 s.
- The processor times count from the crash until all clients are back. For twinsite, the proxy's time includes the witness, the guardians and Redis. The clients' time includes the lab's links.
";

#[derive(clap::Args)]
pub(crate) struct RushOptions {
    /// The twinsite binary to measure
    #[arg(long, default_value = "target/release/twinsite")]
    twinsite: PathBuf,
    /// The HAProxy to compare with
    #[arg(long, default_value = "haproxy", value_name = "PROGRAM")]
    haproxy: PathBuf,
    /// Number of runs of each system
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Number of rooms, with ten WebSockets each
    #[arg(long, default_value_t = 900, value_parser = clap::value_parser!(u16).range(1..=900))]
    rooms: u16,
    /// Write the results to this folder too, as `rush.md`
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
    /// Description of this machine, for the results
    #[arg(long, value_name = "TEXT", default_value = "this machine")]
    machine: String,
}

#[derive(Clone, Copy)]
enum System {
    Twinsite,
    Haproxy,
}

impl RushOptions {
    pub(crate) fn expected_duration(&self) -> Duration {
        2 * self.rounds * RUN_TIME
    }

    fn sockets(&self) -> usize {
        usize::from(self.rooms) * ROOM_SIZE
    }
}

pub(crate) fn compare(options: &RushOptions) -> Result<(), BenchError> {
    version("Redis", "redis-server", "--version")?;
    let peers = [
        version("HAProxy", &options.haproxy, "-vv")?,
        version("keepalived", "keepalived", "--version")?,
    ];
    let mut systems = [
        (
            System::Twinsite,
            version("twinsite", &options.twinsite, "--version")?,
        ),
        (System::Haproxy, peers.join(" with ")),
    ];

    let shape = ClusterShape {
        nodes_per_site: 1,
        https: true,
        announce: AnnounceMode::Site,
        ..ClusterShape::default()
    };

    let mut rows = Vec::new();
    for round in 1..=options.rounds {
        for (system, name) in &systems {
            let work = async |rig: &mut _| measure(rig, *system, options).await;
            let row = format!(
                "| {name} | {round} | {} |",
                with_rig(&options.twinsite, NetworkMode::Lab, &shape, work)?
            );
            anstream::eprintln!("{row}");
            rows.push(row);
        }
        systems.reverse();
    }

    rows.sort();
    let table = format!(
        "| system | run | half are back | 99 % | all | processor: proxy | instances | clients | \
         failed attempts | resumed sessions | split rooms |\n\
         |---|---:|---:|---:|---:|---:|---:|---:|---|---:|---:|\n\
         {}\n\n\
         {} TLS WebSockets in {} rooms, on {}; by `{}`. Times count from the crash.\n\n\
         {METHOD}",
        rows.join("\n"),
        options.sockets(),
        options.rooms,
        options.machine,
        typed_command()
    );
    anstream::print!("{table}");
    ResultFolder::new(options.keep.as_deref(), "rush").write(&[("md", &table)])
}

/// Returns the cells of one run.
async fn measure(
    rig: &mut Rig,
    system: System,
    options: &RushOptions,
) -> Result<String, BenchError> {
    // The drills' short timeout and their audit are no defaults.
    rig.apply(|spec| {
        spec.sessions.audit = false;
        spec.routes[0].connect_timeout =
            RouteSpec::new(spec.routes[0].name.clone()).connect_timeout;
    })
    .await?;
    rig.settle().await?;

    let owner = rig.owner().await?;
    let layout = rig.cluster.layout().clone();
    let mut haproxy = match system {
        System::Twinsite => wait_for_leader_elsewhere(rig, &owner)
            .await
            .map(|()| None)?,
        System::Haproxy => Some(HaproxyPair::replace_nodes(rig, &options.haproxy, &owner).await?),
    };
    let mut clients = Clients::connect(&layout, options.sockets()).await?;
    tokio::time::sleep(QUIET).await;

    let mut processes = rig.cluster.pids().all();
    processes.extend(haproxy.iter().flat_map(HaproxyPair::processes));
    let parties = parties(processes, &owner);
    let times_before = parties.each_ref().map(cpu_time);

    let crashed_at = Instant::now();
    match &mut haproxy {
        Some(pair) => pair.kill(&owner).await?,
        None => rig.cluster.kill(&ProcessName::Node(owner)).await?,
    }

    let joins = clients.next_joins().await?;
    let [proxy_time, instance_time, client_time] = [0, 1, 2].map(|party| {
        let time = cpu_time(&parties[party]).saturating_sub(times_before[party]);
        time.as_secs_f64()
    });

    let [half, most, all] = [50, 99, 100].map(|percent| {
        joins[(joins.len() * percent).div_ceil(100) - 1]
            .at
            .duration_since(crashed_at)
            .as_secs_f64()
    });
    let failed = describe_failures(&joins);
    let resumed = joins.iter().filter(|join| join.is_resumed).count();
    let split = split_rooms(&layout, options.rooms.into()).await?;
    if let Some(pair) = haproxy {
        pair.stop().await;
    }

    Ok(format!(
        "{half:.2} s | {most:.2} s | {all:.2} s | {proxy_time:.2} s | {instance_time:.2} s | \
         {client_time:.2} s | {failed} | {resumed} | {split}"
    ))
}

/// Returns the processes of the surviving proxy, of the instances, and of the clients.
fn parties(processes: Vec<(ProcessName, u32)>, owner: &NodeName) -> [BTreeSet<u32>; 3] {
    let mut proxy = BTreeSet::new();
    let mut instances = BTreeSet::new();
    for (name, pid) in processes {
        match name {
            ProcessName::Node(host) | ProcessName::Guardian(host) if host == *owner => continue,
            ProcessName::Instance(_) => instances.insert(pid),
            _ => proxy.insert(pid),
        };
    }

    [proxy, instances, BTreeSet::from([std::process::id()])]
}

/// Counts the failed attempts by their cause.
fn describe_failures(joins: &[Join]) -> String {
    let mut counts = BTreeMap::<_, u32>::new();
    for failure in joins.iter().flat_map(|join| &join.failures) {
        *counts.entry(failure).or_default() += 1;
    }
    if counts.is_empty() {
        return "none".to_owned();
    }

    let causes: Vec<_> = counts
        .iter()
        .map(|(failure, count)| format!("{count} {failure}"))
        .collect();
    causes.join(", ")
}

/// Asks the instances, and returns the number of rooms that several of them have.
async fn split_rooms(layout: &Layout, expected: usize) -> Result<usize, BenchError> {
    let mut places = BTreeMap::<String, u32>::new();
    for instance in &layout.instances {
        let page = get_once(
            layout.operator(),
            instance.address,
            "/rooms",
            REQUEST_TIMEOUT,
        )
        .await
        .ok();

        let list: Option<serde_json::Value> =
            page.and_then(|page| serde_json::from_slice(&page.body).ok());
        let rooms = list.as_ref().and_then(|list| list["rooms"].as_object());
        for room in rooms
            .ok_or_else(|| BenchError::TimedOut(format!("the rooms of {}", instance.name)))?
            .keys()
        {
            *places.entry(room.clone()).or_default() += 1;
        }
    }

    if places.len() != expected {
        return Err(BenchError::Unexpected(format!(
            "the instances have {} of {expected} rooms",
            places.len()
        )));
    }

    Ok(places.values().filter(|count| **count > 1).count())
}
