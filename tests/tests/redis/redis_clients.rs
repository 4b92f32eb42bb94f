//! Real client libraries at the Redis endpoint, while its servers change and fail. The programs are
//! in `tests/redis-clients`.
#![allow(clippy::print_stdout, reason = "the tests print what they measured")]

use super::program::{Program, ask};
use super::sentinel::{free_port, redis};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_model::Profile;
use twinsite_tests::{TestCluster, installed_scripts, require, retry, skip};

const SOON: Duration = Duration::from_secs(60);
const LIBRARIES: [&str; 6] = [
    "redis-3",
    "redis-4",
    "redis-5",
    "redis-6",
    "ioredis-5",
    "ioredis-6",
];
const CONNECT_REDIS: [&str; 6] = ["6", "7", "8", "9", "10", "11"];
const PYTHON_VERSIONS: &str = include_str!("../../redis-clients/python-versions.txt");

/// Returns the first result of a command that does not meet a condition.
fn check(
    programs: &mut [Program],
    command: &str,
    is_right: impl Fn(&Value) -> bool,
) -> Result<(), String> {
    let results = ask(programs, command);
    let wrong = programs
        .iter()
        .zip(results)
        .find(|(_, results)| !results.as_array().unwrap().iter().all(&is_right));
    wrong.map_or(Ok(()), |(program, results)| {
        Err(format!("{}, {command}: {results}", program.name))
    })
}

/// Returns the folder with the programs and their packages. Records the test as skipped if a
/// prerequisite is missing.
fn installed() -> Option<PathBuf> {
    require("redis-server")?;
    installed_scripts("redis-clients")
}

async fn cluster() -> TestCluster {
    let shape = ClusterShape {
        managed_redis: true,
        instances_per_site: 1,
        ..ClusterShape::default()
    };
    let cluster = TestCluster::start_shaped(StoreChoice::Embedded, Profile::Wan, shape).await;
    cluster.redis_pair();
    cluster
}

fn switch_primary(cluster: &TestCluster) {
    let primary = cluster.redis_pair();
    let mut servers = cluster
        .cluster
        .layout()
        .managed_servers()
        .map(|(node, _)| node.name.clone());
    let other = servers.find(|node| *node != primary).unwrap();
    retry("the switch", SOON, || {
        let output = cluster.ask(&["redis", "switch", other.as_str()]);
        if output.code == 0 {
            Ok(())
        } else {
            Err(output.err)
        }
    });
}

async fn kill_primary(cluster: &mut TestCluster) {
    let primary = ProcessName::ManagedRedis(cluster.redis_pair());
    cluster.cluster.kill(&primary).await.unwrap();
}

fn node_logins(folder: &Path, library: &str, address: SocketAddr, versions: &[&str]) -> Command {
    let mut command = Command::new("node");
    command
        .current_dir(folder)
        .args(["logins.mjs", library, &address.to_string()])
        .args(versions);
    command
}

/// Returns, for each library, the versions of connect-redis with which it logs in and out directly
/// at Redis.
fn working_pairs(folder: &Path) -> Vec<Vec<&'static str>> {
    let port = free_port();
    let data = tempfile::tempdir().unwrap();
    let _server = redis(
        &["--save", "", "--dir", data.path().to_str().unwrap()],
        port,
    );

    let probe = |library| {
        Program::start(
            library,
            node_logins(
                folder,
                library,
                ([127, 0, 0, 1], port).into(),
                &CONNECT_REDIS,
            )
            .env("PROBE", "1"),
        )
    };

    let mut programs = LIBRARIES.map(probe);
    let results = ["visit", "visit", "logout", "visit"].map(|command| ask(&mut programs, command));
    let works = |library: usize, version: usize| {
        results
            .iter()
            .map(|step| &step[library][version])
            .eq(&[1, 2, 0, 1].map(Value::from))
    };

    let versions = |library| {
        (0..)
            .zip(CONNECT_REDIS)
            .filter(|(at, _)| works(library, *at))
            .map(|(_, name)| name)
            .collect()
    };
    (0..LIBRARIES.len()).map(versions).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_client_that_works_at_redis_works_at_the_endpoint() {
    let Some(folder) = installed() else { return };
    let pairs = working_pairs(&folder);
    let mut cluster = cluster().await;
    let endpoint = cluster.endpoint("sbg-2");
    let mut programs = Vec::new();
    for (library, versions) in LIBRARIES.iter().zip(&pairs) {
        if versions.is_empty() {
            skip(&format!(
                "{library} does not work with this version of Node.js"
            ));
        } else {
            programs.push(Program::start(
                library,
                &mut node_logins(&folder, library, endpoint, versions),
            ));
        }
    }
    for version in PYTHON_VERSIONS.lines() {
        let mut command = Command::new("python3");
        command
            .arg(folder.join("logins.py"))
            .arg(endpoint.to_string())
            .env("PYTHONPATH", folder.join("python").join(version));
        programs.push(Program::start(version, &mut command));
    }

    check(&mut programs, "visit", |visits| visits == 1).unwrap();
    ask(&mut programs, "reconnect");
    check(&mut programs, "visit", |visits| visits == 2).unwrap();
    switch_primary(&cluster);
    check(&mut programs, "visit", |visits| visits == 3).unwrap();
    // A library may report the loss of its connection once.
    kill_primary(&mut cluster).await;
    retry("logins after the failover", SOON, || {
        check(&mut programs, "visit", |visits| visits.as_u64() >= Some(3))
    });
    cluster.start_missing();
    cluster.redis_pair();

    let servers: Vec<_> = cluster
        .cluster
        .layout()
        .managed_servers()
        .map(|(node, _)| node.name.clone())
        .collect();
    for server in servers {
        cluster
            .cluster
            .kill(&ProcessName::ManagedRedis(server))
            .await
            .unwrap();
    }
    check(&mut programs, "visit", |error| {
        error
            .as_str()
            .is_some_and(|text| !text.starts_with("no response"))
    })
    .unwrap();
    cluster.start_missing();
    retry("logins after the outage", SOON, || {
        check(&mut programs, "visit", Value::is_u64)
    });
    check(&mut programs, "logout", |visits| visits == 0).unwrap();
    check(&mut programs, "visit", |visits| visits == 1).unwrap();

    let row = |(library, versions): (&&str, &Vec<&str>)| {
        format!(
            "| {} | {} |",
            library.replace('-', " "),
            versions.join(", ")
        )
    };
    let mut rows: Vec<_> = LIBRARIES
        .iter()
        .zip(&pairs)
        .filter(|(_, versions)| !versions.is_empty())
        .map(row)
        .collect();
    rows.push(format!(
        "| redis-py {} | |",
        PYTHON_VERSIONS
            .replace("redis==", "")
            .trim()
            .replace('\n', ", ")
    ));
    let is_documented = rows
        .iter()
        .all(|row| include_str!("../../../docs/guides/redis.md").contains(row));
    // The pairs that work depend on the version of Node.js.
    let node = Command::new("node")
        .arg("--version")
        .output()
        .unwrap()
        .stdout;
    println!("{}{}", String::from_utf8_lossy(&node), rows.join("\n"));
    assert!(
        is_documented || !node.starts_with(b"v20."),
        "docs/guides/redis.md needs the table above"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn socketio_adapters_a_rate_limiter_and_a_job_queue_outlive_a_change_of_primary() {
    let Some(folder) = installed() else { return };
    let mut cluster = cluster().await;
    let endpoints = ["gra-2", "sbg-2"].map(|node| cluster.endpoint(node).to_string());
    let start = |words: &str| {
        Program::start(
            words,
            Command::new("node")
                .current_dir(&folder)
                .args(words.split(' '))
                .args(&endpoints),
        )
    };

    let adapters = [
        "pubsub redis-4",
        "pubsub redis-6",
        "pubsub ioredis-6",
        "streams redis-6",
    ];

    let mut programs = adapters.map(|words| start(&format!("adapter.mjs {words}")));
    let mut jobs = [start("jobs.mjs")];

    for change in ["none", "planned", "crash"] {
        ask(&mut programs, "start");
        ask(&mut jobs, "start");

        match change {
            "planned" => switch_primary(&cluster),
            "crash" => {
                let lost = cluster.redis_pair();
                kill_primary(&mut cluster).await;
                retry("another primary", SOON, || {
                    let is_new = |shown: &Value| {
                        shown["primary"]["node"]
                            .as_str()
                            .is_some_and(|node| node != lost.as_str())
                    };
                    cluster.ask(&["redis", "show", "--json"]).json_if(is_new)
                });
            }
            _ => {}
        }

        assert!(ask(&mut jobs, "report")[0].as_u64() >= Some(2), "{change}");
        for (report, program) in ask(&mut programs, "report").iter().zip(&programs) {
            println!("{}, {change}: {report}", program.name);
            let [consumed, failed, counted] =
                ["consumed", "failed", "counted"].map(|key| report[key].as_i64().unwrap());
            assert_eq!(
                (&report["sockets"], &report["repeated"]),
                (&json!(1), &json!(0)),
                "{}, {change}",
                program.name
            );

            // A command with an unknown outcome may have counted.
            assert!(
                counted <= consumed + failed && counted >= consumed,
                "{report}"
            );
            assert!(
                change != "none" || (report["lost"] == 0 && failed == 0),
                "{report}"
            );
        }
    }
}
