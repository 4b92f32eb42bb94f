//! A reload closes no connection, and disturbs the cluster as little as it can.

use super::fixture::SOON;
use super::traffic::{Kind, Record};
use super::visitors::{Delay, visit_during};
use super::{SECOND, assert_undisturbed, carried, start};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use twinsite_lab::layout::HTTP_PORT;
use twinsite_model::spec::{HumanDuration, from_toml};
use twinsite_tests::{owner, wait_until};

/// Reloads owners, keepers and standbys, and once with a program that fails.
fn connections_outlast_reloads(is_routed: bool) {
    let Some(fixture) = start(false, is_routed, 20) else {
        return;
    };
    for node in ["gra-1", "gra-2", "gra-1", "sbg-1"] {
        fixture.reload(node);
        assert_eq!(fixture.closes(), 0, "after the reload of {node}");
    }
    fixture.switch_to("gra-1");
    carried(&fixture, "gra-1", 24);
    let mut control =
        UnixStream::connect(fixture.config("gra-1").with_file_name("data/node.sock")).unwrap();
    writeln!(control, r#"{{"reload": {{"program": "/bin/false"}}}}"#).unwrap();
    let response = BufReader::new(control).lines().next().unwrap().unwrap();
    assert!(
        response.contains("the former program runs again"),
        "{response}"
    );
    fixture.switch_to("gra-1");
    // A new guardian must not take the first process for a hung node.
    fixture.lab.done("kill", &["gra-1/guardian"]);
    fixture.lab.done("start", &["gra-1/guardian"]);
    std::thread::sleep(2 * SECOND);
    assert_undisturbed(&fixture);

    // The first process has no state any more. Its successor tells it that a room has moved.
    for site in ["sbg", "gra"] {
        fixture
            .lab
            .ask(&[
                "sessions", "move", "--to", site, "--within", "0s", "--over", "1s",
            ])
            .assert_success();
        fixture.lab.ask(&["sessions", "stay"]).assert_success();
    }
    let has_moved = |(kind, record): &(Kind, Record)| *kind != Kind::Talking || record.closes > 0;
    wait_until("all rooms have moved", SOON, || {
        fixture.clients.records.all().iter().all(has_moved)
    });
}

#[test]
fn connections_outlast_reloads_of_every_role() {
    connections_outlast_reloads(false);
}

#[test]
fn connections_outlast_reloads_with_a_routed_address() {
    connections_outlast_reloads(true);
}

/// The provider is held, so a call would not end. Both signals go to one process, which stands in
/// for its successors.
#[test]
fn a_routed_address_stays_through_a_reload_and_refuses_no_client() {
    let Some(fixture) = start(false, true, 5) else {
        return;
    };

    let _held = fixture.hold_route();
    let server = SocketAddr::new(fixture.clients.server.ip(), HTTP_PORT);
    let node = || {
        let control =
            UnixStream::connect(fixture.config("gra-1").with_file_name("data/node.sock")).ok()?;
        Some(rustix::net::sockopt::socket_peercred(&control).ok()?.pid)
    };

    let outcomes = visit_during(
        &fixture.lab.namespace("clients"),
        server,
        Delay::Response,
        || {
            fixture.reload("gra-1");
            fixture.clients.add(Kind::Talking, 1, SECOND);
            fixture.settle();
            let signalled: Pid = node().unwrap();
            for _ in 0..2 {
                let former = node();
                kill_process(signalled, Signal::HUP).unwrap();
                wait_until("the successor", SOON, || {
                    node().is_some_and(|pid| Some(pid) != former)
                });
                assert_eq!(owner(&fixture.settle()).unwrap(), "gra-1");
            }
        },
    );
    assert!(outcomes.keys().eq([&Ok(())]), "{outcomes:?}");
    assert_eq!(
        (fixture.closes(), fixture.take_senders()),
        (0, vec!["gra-1"])
    );
}

/// The node's exit would end its connections, if it waited two leases for a candidate.
#[test]
fn a_reload_waits_for_no_missing_candidate() {
    let Some(fixture) = start(false, false, 5) else {
        return;
    };

    let mut spec = from_toml(&fixture.lab.ask(&["spec", "show"]).assert_success().out).unwrap();
    spec.timing.lease = Some(HumanDuration(20 * SECOND));
    spec.floating_ips[0].sites.truncate(1);
    fixture.lab.apply(&spec);
    fixture.settle();
    fixture.lab.done("kill", &["gra-2"]);
    fixture.lab.wait("the loss of the standby", |status| {
        status["floating_ips"][0]["failover"]["possible"] == false
    });
    twinsite_tests::run(&[
        "reload",
        "--config",
        fixture.config("gra-1").to_str().unwrap(),
    ])
    .assert_success();

    assert_eq!(fixture.closes(), 0);
    assert!(
        fixture
            .clients
            .records
            .all()
            .iter()
            .all(|(_, record)| record.longest_pause < 9 * SECOND)
    );
}
