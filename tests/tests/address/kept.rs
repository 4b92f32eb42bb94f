//! Connections outlast planned moves and reloads, and a failure of the relay costs one reconnect.
#![allow(clippy::print_stdout, reason = "the manual has these figures")]

mod cost;
mod faults;
mod fixture;
mod reloads;
mod traffic;
mod visitors;

use fixture::{Fixture, SOON};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use traffic::Kind;
use twinsite_lab::layout::HTTP_PORT;
use twinsite_model::spec::{HumanDuration, from_toml};
use twinsite_tests::{is_strict, lab_is_possible, owner, pause_limit, require, retry, wait_until};
use visitors::{Delay, visit_during};

const SECOND: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Starts a lab in which `gra-1` serves these WebSockets, an event stream, a download and an
/// upload.
fn start(is_ipv6: bool, is_routed: bool, sockets: usize) -> Option<Fixture> {
    start_with_firewalls(is_ipv6, is_routed, sockets, &[])
}

fn start_without_clients(is_ipv6: bool, is_routed: bool) -> Option<Fixture> {
    require("nft")?;
    if !lab_is_possible() {
        return None;
    }
    Some(Fixture::start(is_ipv6, is_routed)).inspect(|fixture| fixture.switch_to("gra-1"))
}

fn start_with_firewalls(
    is_ipv6: bool,
    is_routed: bool,
    sockets: usize,
    hosts: &[&str],
) -> Option<Fixture> {
    let fixture = start_without_clients(is_ipv6, is_routed)?;
    for host in hosts {
        fixture.add_firewall(host);
    }
    Some(with_clients(fixture, sockets))
}

fn with_clients(fixture: Fixture, sockets: usize) -> Fixture {
    fixture
        .clients
        .add(Kind::Talking, sockets, SECOND * (1 + sockets as u32 / 300));
    for kind in [Kind::Listening, Kind::Events, Kind::Download, Kind::Upload] {
        fixture.clients.add(kind, 1, Duration::ZERO);
    }
    assert_eq!(fixture.closes(), 0);
    fixture.clients.records.forget_pauses();
    fixture.take_senders();
    fixture
}

fn carried(fixture: &Fixture, node: &str, count: usize) -> Value {
    let has = |it: &Value| it["name"] == node && it["carried_connections"] == count;
    fixture
        .lab
        .wait(&format!("{node} carries {count}"), |status| {
            status["nodes"].as_array().unwrap().iter().any(has)
        })
}

#[track_caller]
fn assert_undisturbed(fixture: &Fixture) {
    assert_eq!(fixture.closes(), 0);
    let records = fixture.clients.records.all();
    let (kind, record) = records
        .iter()
        .max_by_key(|(_, record)| record.longest_pause)
        .unwrap();
    println!(
        "{} connections; longest pause {:.0?} ({kind:?})",
        records.len(),
        record.longest_pause
    );
    assert!(record.longest_pause < pause_limit(PAUSE_MAX));
}

/// Moves the address there and back, and then through three hosts. Each owner accepts connections
/// of its own.
fn connections_outlast_moves(is_ipv6: bool, is_routed: bool) {
    let (sockets, round_trips) = if is_strict() { (1_000, 3) } else { (50, 1) };
    let Some(fixture) = start_with_firewalls(is_ipv6, is_routed, sockets, &["gra-1", "sbg-1"])
    else {
        return;
    };
    let plan = fixture
        .lab
        .ask(&["switchover", "--to", "sbg-1", "--plan"])
        .out;
    assert!(
        plan.contains("would stay open; gra-1 carries them"),
        "{plan}"
    );
    let owners = [
        ["sbg-1", "gra-1"].repeat(round_trips),
        vec!["sbg-1", "gra-2"],
    ]
    .concat();
    for node in &owners {
        fixture.switch_to(node);
        fixture.clients.add(Kind::Talking, 1, Duration::ZERO);
        assert_eq!(fixture.closes(), 0, "at {node}");
    }
    assert_undisturbed(&fixture);
    // The former owner of a routed address learns of the switch from the first relayed packet.
    let senders = fixture.take_senders();
    assert!(
        fixture.is_routed() || senders == [&["gra-1"], &owners[..]].concat(),
        "{senders:?}"
    );
    fixture.wait_for_data(SOON);
    assert_eq!(fixture.take_senders(), ["gra-2"]);

    let kept = sockets + 4 + round_trips;
    carried(&fixture, "gra-1", kept);
    let status = fixture.lab.ask(&["status"]).out;
    assert!(
        status.contains(&format!("gra-1 still carries {kept} connections")),
        "{status}"
    );
    let wait = |node, timeout| {
        fixture
            .lab
            .ask(&["members", "wait", node, "--timeout", timeout])
            .code
    };
    assert_eq!(
        [
            wait("gra-1", "1s"),
            wait("gra-2", "1m"),
            wait("sbg-2", "1m")
        ],
        [1, 1, 0]
    );
    let Fixture { clients, lab, .. } = fixture;
    drop(clients);
    lab.ask(&["members", "wait", "gra-1", "--timeout", "1m"])
        .assert_success();
    let rules = || {
        lab.run_on("gra-1", "nft list tables")
            + &lab.run_on("gra-1", "ip rule")
            + &lab.run_on("gra-1", "ip -6 rule")
    };
    wait_until("the relay's rules are gone", SOON, || {
        !["twrelay", "fwmark"]
            .iter()
            .any(|word| rules().contains(word))
    });
}

#[test]
fn connections_outlast_moves_of_a_routed_ipv6_address() {
    connections_outlast_moves(true, true);
}

#[test]
fn connections_outlast_moves_of_an_ipv6_address() {
    connections_outlast_moves(true, false);
}

#[test]
fn connections_outlast_moves_of_a_routed_ipv4_address() {
    connections_outlast_moves(false, true);
}

/// The route changes after the move has ended unverified. The former owner still hands over, also
/// the newer connections.
#[test]
fn connections_outlast_a_provider_that_is_slower_than_its_timeout() {
    let Some(fixture) = start(false, true, 5) else {
        return;
    };
    let mut spec = from_toml(&fixture.lab.ask(&["spec", "show"]).assert_success().out).unwrap();
    spec.timing.provider_call = Some(HumanDuration(SECOND));
    fixture.lab.apply(&spec);
    fixture.settle();

    let held = fixture.hold_route();
    fixture
        .lab
        .ask(&["switchover", "--to", "sbg-1", "--no-wait"])
        .assert_success();

    // A move waits for 60 timeouts of a call while the provider works on it.
    let task_limit = 60 * SECOND;
    retry("the timeout of the move", task_limit + SOON, || {
        fixture.lab.ask(&["status", "--json"]).json_if(|status| {
            owner(status).is_some_and(|it| it == "sbg-1")
                && status["floating_ips"][0]["moving"].is_null()
        })
    });

    for kind in [Kind::Talking, Kind::Listening] {
        fixture.clients.add(kind, 1, Duration::ZERO);
    }
    assert_eq!(
        (fixture.closes(), fixture.take_senders()),
        (0, vec!["gra-1"])
    );
    drop(held);
    wait_until("the new route", SOON, || {
        fixture.take_senders().contains(&"sbg-1")
    });
    assert_eq!(fixture.closes(), 0);
    carried(&fixture, "gra-1", 11);

    // A site that may no longer own the address gives it up.
    let has_address = || {
        fixture
            .lab
            .run_on("gra-2", "ip address show dev lo")
            .contains("10.88.0.99")
    };
    assert!(has_address());
    spec.floating_ips[0].sites.remove(0);
    fixture.lab.apply(&spec);
    wait_until("the removal of the address", SOON, || !has_address());
}

/// A handover has a fixed deadline, which no test can widen. Another cluster's load can use it up.
mod alone {
    use super::*;

    #[test]
    fn requests_that_begin_during_a_move_are_answered() {
        let Some(fixture) = start(false, false, 1) else {
            return;
        };

        let server = SocketAddr::new(fixture.clients.server.ip(), HTTP_PORT);
        let moves = || {
            ["sbg-1", "gra-1"]
                .repeat(5)
                .into_iter()
                .for_each(|node| fixture.switch_to(node));
        };

        let outcomes = [Delay::Handshake, Delay::Response].map(|delay| {
            (
                delay,
                visit_during(&fixture.lab.namespace("clients"), server, delay, moves),
            )
        });
        println!("{outcomes:?}");
        assert!(
            outcomes
                .iter()
                .all(|(_, counts)| counts.keys().eq([&Ok(())]))
        );
        assert_undisturbed(&fixture);
    }
}

mod sample {
    use super::*;

    #[test]
    fn connections_outlast_moves_of_an_ipv4_address() {
        connections_outlast_moves(false, false);
    }
}
