//! A routed address end to end. The routing table of the lab's clients locates the address, and an
//! operator's program changes it slowly, like a provider.

use super::exec_provider::ExecProvider;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};
use twinsite_model::spec::{self, ProviderKind, ServerName};
use twinsite_model::{ClusterSpec, Timing};
use twinsite_tests::{PersistentLab, in_namespace, lab_is_possible, profile, retry};

const ADDRESS: &str = "198.51.100.7";
const SOON: Duration = Duration::from_secs(30);

/// Waits until the status of the routed address meets a condition.
#[track_caller]
fn wait_for_address(lab: &PersistentLab, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let find = |status: &Value| {
        status["floating_ips"]
            .as_array()?
            .iter()
            .find(|ip| ip["name"] == "routed" && wanted(ip))
            .cloned()
    };
    find(&lab.wait(what, |status| find(status).is_some())).unwrap()
}

/// Returns the node that responds to a new connection at the address.
fn responding_node() -> Option<String> {
    responding_node_at(socket_address())
}

fn socket_address() -> SocketAddr {
    SocketAddr::new(ADDRESS.parse().unwrap(), 8080)
}

fn responding_node_at(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2)).ok()?;
    stream
        .set_read_timeout(Some(Duration::from_secs(2)))
        .unwrap();
    stream
        .write_all(b"GET /.well-known/twinsite HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        .ok()?;

    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let body: Value = serde_json::from_str(answer.split("\r\n\r\n").nth(1)?).ok()?;
    Some(body["node"].as_str()?.to_owned())
}

/// Probes the address continuously. Reports the nodes that responded, and the number of failed
/// probes.
pub(super) struct Client {
    over: Arc<AtomicBool>,
    thread: JoinHandle<(Vec<String>, u32)>,
}

impl Client {
    pub(super) fn start(lab: &PersistentLab, address: SocketAddr) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let namespace = lab.namespace("clients");
        let ends = Arc::clone(&over);
        let thread = std::thread::spawn(move || {
            in_namespace(&namespace, move || {
                let mut answered = Vec::new();
                let mut silent = 0;
                while !ends.load(Ordering::Relaxed) {
                    match responding_node_at(address) {
                        Some(node) if answered.last() != Some(&node) => answered.push(node),
                        Some(_) => {}
                        None => silent += 1,
                    }
                    sleep(Duration::from_millis(10));
                }
                (answered, silent)
            })
        });
        Self { over, thread }
    }

    pub(super) fn end(self) -> (Vec<String>, u32) {
        self.over.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

/// Adds the address to the specification, with each host's main address as its server name.
fn add_address(lab: &PersistentLab) -> ClusterSpec {
    let shown = lab.ask(&["spec", "show"]);
    let mut spec = spec::from_toml(&shown.out).unwrap();
    for node in spec.nodes.iter_mut().filter(|node| node.kind.may_own()) {
        node.provider_server = Some(ServerName::new(node.http[0].ip().to_string()).unwrap());
    }

    let mut ip = spec.floating_ips[0].clone();
    ip.name = "routed".parse().unwrap();
    ip.address = Some(ADDRESS.parse::<IpAddr>().unwrap());
    ip.ports = vec![8080];
    ip.provider = ProviderKind::Exec;
    ip.interface = Some("lo".to_owned().try_into().unwrap());
    spec.floating_ips.push(ip);
    lab.apply(&spec);
    spec
}

/// Stops a node's process again and again for this time, each time for longer than the slack.
fn stall(lab: &PersistentLab, node: &str, time: Duration) {
    let status = lab.control("status", &["--json"]).assert_success().json();
    let hosts = status["hosts"].as_array().unwrap();
    let mut processes = hosts
        .iter()
        .flat_map(|host| host["processes"].as_array().unwrap());
    let pid = processes.find(|process| process["name"] == node).unwrap()["pid"]
        .as_i64()
        .unwrap();
    let pid = Pid::from_raw(pid.try_into().unwrap()).unwrap();

    let slack = Timing::of(profile()).slack;
    let end = Instant::now() + time;
    while Instant::now() < end {
        for (signal, pause) in [(Signal::STOP, 2 * slack), (Signal::CONT, slack / 2)] {
            kill_process(pid, signal).unwrap();
            sleep(pause);
        }
    }
}

fn owner(ip: &Value) -> &str {
    ip["owner"]["node"].as_str().unwrap_or_default()
}

fn is_routed_to_its_owner(ip: &Value) -> bool {
    let sights = ip["provider"].as_array().unwrap();
    let there = |sight: &Value| sight["node"] == owner(ip) && sight["busy"] == false;
    !owner(ip).is_empty()
        && !sights.is_empty()
        && sights.iter().all(there)
        && ip["moving"].is_null()
        && ip["pending"].is_null()
}

/// Starts a lab with one node at each site, and adds the routed address.
fn start(name: &str) -> (PersistentLab, ExecProvider, ClusterSpec) {
    let lab = PersistentLab::up(
        name,
        &[
            "--nodes-per-site",
            "1",
            "--instances-per-site",
            "1",
            "--profile",
            &profile().to_string(),
        ],
        &[],
    );
    let clients = lab.namespace("clients");
    let provider = ExecProvider::start(&lab.directory(), Duration::from_secs(1), move |to| {
        let route = ["-n", &clients, "route", "replace", ADDRESS, "via", to];
        assert!(Command::new("ip").args(route).status().unwrap().success());
    });
    // The witness makes all provider calls, because no owner has credentials.
    provider.add_to(&lab.directory().join("wit-1/node.toml"));
    lab.done("kill", &["wit-1"]);
    lab.done("start", &["wit-1"]);
    let spec = add_address(&lab);
    (lab, provider, spec)
}

#[test]
fn a_routed_address_is_served_while_it_moves_and_without_a_quorum() {
    if !lab_is_possible() {
        return;
    }
    let (lab, provider, spec) = start("routed");

    let placed = wait_for_address(
        &lab,
        "the address is placed and routed",
        is_routed_to_its_owner,
    );
    let first = owner(&placed).to_owned();
    let ask = lab.namespace("clients");
    assert_eq!(in_namespace(&ask, responding_node), Some(first.clone()));
    assert_eq!(placed["provider"][0]["asked_by"], "wit-1", "{placed:#}");
    let other = spec
        .nodes
        .iter()
        .find(|node| node.kind.may_own() && *node.name.as_str() != first)
        .unwrap();
    let other = other.name.to_string();

    lab.ask(&["switchover", "--to", &other])
        .assert_one_line(&["routed", "`--ip`"]);

    // A planned move: the old owner serves until the provider has changed its routes.
    let client = Client::start(&lab, socket_address());
    lab.ask(&["switchover", "--ip", "routed", "--to", &other])
        .assert_success();
    wait_for_address(
        &lab,
        "it is routed to the other site, and everybody sees so",
        |ip| owner(ip) == other && is_routed_to_its_owner(ip) && ip["agree"] == true,
    );
    let (answered, silent) = client.end();
    assert_eq!(answered, [first.clone(), other.clone()]);
    assert!(
        silent <= 1,
        "only what was under way at that moment is lost: {silent}"
    );

    // Without a quorum, the owner serves old and new clients long after its lease has expired.
    // It does so even if its machine stalls at the expiry. Only the holder of a leased address is
    // killed for that.
    if lab.owner() != first {
        lab.ask(&[
            "switchover",
            "--ip",
            spec.floating_ips[0].name.as_str(),
            "--to",
            &first,
        ])
        .assert_success();
    }
    let client = Client::start(&lab, socket_address());
    for node in [first.as_str(), "wit-1"] {
        lab.done("freeze", &[node]);
    }
    stall(
        &lab,
        &other,
        Timing::of(profile()).lease + Duration::from_secs(1),
    );
    sleep(Duration::from_secs(4));
    assert_eq!(client.end(), (vec![other.clone()], 0));
    for node in [first.as_str(), "wit-1"] {
        // The holder of the lab's own floating IP has been killed by its guardian.
        for verb in ["thaw", "start"] {
            lab.control(verb, &[node]);
        }
    }
    wait_for_address(&lab, "it is well again", is_routed_to_its_owner);

    // The owner's host dies: the other node becomes the owner, and the provider follows.
    let slow_provider = provider.hold();
    lab.done("kill", &[&format!("{other}/guardian")]);
    lab.done("kill", &[&other]);
    wait_for_address(&lab, "the move waits for the provider", |ip| {
        ip["pending"].is_string()
    });
    let status = lab.ask(&["status"]).out;
    assert!(status.contains("\n  PENDING "), "{status}");
    drop(slow_provider);
    wait_for_address(&lab, "the other one has it", |ip| {
        owner(ip) == first && is_routed_to_its_owner(ip)
    });
    assert_eq!(in_namespace(&ask, responding_node), Some(first));
}

#[test]
fn clients_of_a_dead_node_wait_until_it_listens_again() {
    if !lab_is_possible() {
        return;
    }
    let (lab, provider, _) = start("waiting");
    let placed = wait_for_address(&lab, "the address is routed", is_routed_to_its_owner);
    let clients = lab.namespace("clients");

    let _slow_provider = provider.hold();
    lab.done("kill", &[owner(&placed)]);
    retry("a connection is not refused", SOON, || {
        let address = SocketAddr::new(ADDRESS.parse().unwrap(), 8080);
        let connect = move || TcpStream::connect_timeout(&address, Duration::from_secs(1));
        match in_namespace(&clients, connect) {
            Err(error) if error.kind() == ErrorKind::TimedOut => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });

    lab.done("start", &[owner(&placed)]);
    let node = retry("the node responds again", SOON, || {
        in_namespace(&clients, responding_node).ok_or("no response")
    });
    assert_eq!(node, owner(&placed));
}
