//! A kept connection bears what a direct one bears. Any other fault of the relay costs one
//! reconnect.

use super::fixture::{Fixture, SOON};
use super::traffic::Kind;
use super::{SECOND, carried, start, start_without_clients, with_clients};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use twinsite_lab::layout::{HTTP_PORT, HTTPS_PORT, PEER_PORT};
use twinsite_tests::{in_namespace, owner, time_limit, wait_until};

/// The time of the liveness rule with `wan`.
const LIVENESS: Duration = Duration::from_millis(13_900);
/// The time within which clients have data again, if their packets do not arrive.
const RECONNECT_MAX: Duration = Duration::from_secs(10);

#[test]
fn the_loss_of_a_keeper_costs_one_reconnect() {
    failures_of_the_relay_cost_one_reconnect(&[("kill", "gra-1")]);
}

#[test]
fn other_failures_of_the_relay_cost_one_reconnect() {
    failures_of_the_relay_cost_one_reconnect(&[
        ("freeze", "gra-1"),
        ("kill", "sbg-1"),
        ("freeze", "sbg-1"),
        ("cut", "sbg"),
        ("flush", "gra-1"),
        ("flush", "sbg-1"),
    ]);
}

/// `gra-1` carries the connections and `sbg-1` relays them, when each fault strikes.
fn failures_of_the_relay_cost_one_reconnect(faults: &[(&str, &str)]) {
    let Some(fixture) = start(true, false, 20) else {
        return;
    };

    let lab = &fixture.lab;
    let epoch = |status: &Value| {
        status["floating_ips"][0]["owner"]["token"]
            .as_str()
            .unwrap()[2..]
            .parse::<usize>()
            .unwrap()
    };

    let flush = |host| {
        ["nft flush ruleset", "ip -6 rule flush priority 10"].map(|line| lab.run_on(host, line))
    };

    for (round, &(fault, host)) in faults.iter().enumerate() {
        // A restart ends the connections of the last round.
        fixture.switch_to("gra-1");
        if round > 0 {
            for other in ["gra-2", "sbg-1", "sbg-2"] {
                lab.done("kill", &[other]);
                lab.done("start", &[other]);
                fixture.settle();
            }
        }

        fixture.wait_for_data(SOON);
        fixture.switch_to("sbg-1");
        let before = epoch(&carried(&fixture, "gra-1", 24));
        let closes = fixture.wait_for_data(SOON);
        fixture.take_senders();

        let began = Instant::now();
        match fault {
            "cut" => drop(lab.done("link", &["gra", host, "--cut"])),
            "flush" => drop(flush(host)),
            _ => drop(lab.done(fault, &[host])),
        }
        std::thread::sleep(SECOND / 5); // packets in transit prove nothing

        let after = fixture.wait_for_data(time_limit(LIVENESS));
        let took = began.elapsed();
        let reconnects = after
            .iter()
            .zip(closes)
            .map(|(after, before)| after.1.closes - before.1.closes)
            .max();
        let senders = fixture.take_senders();
        let status = lab.wait("an owner", |status| owner(status).is_some());
        println!(
            "{fault} {host}: all have data after {took:.1?}, with {reconnects:?} reconnects; \
             sent by {senders:?}"
        );
        assert!(reconnects <= Some(1) && senders.len() <= 1 + epoch(&status) - before);

        lab.done("link", &["gra", "sbg", "--heal"]);
        lab.control("thaw", &[host]);
        lab.control("start", &[host]);
    }
}

fn relay_alarms(status: &Value) -> Vec<String> {
    let alarms = status["alarms"]
        .as_array()
        .unwrap()
        .iter()
        .map(Value::to_string);
    alarms
        .filter(|alarm| alarm.contains("kept connections got no packets"))
        .collect()
}

/// The hosts masquerade, and deny outgoing connections. The path to the clients has a small MTU.
#[test]
fn connections_outlast_strict_hosts_a_reset_link_and_a_short_cut() {
    let Some(fixture) = start_without_clients(false, false) else {
        return;
    };
    let address = fixture.clients.server.ip();
    for host in ["gra-1", "sbg-1"] {
        fixture.add_rule(
            host,
            "nat hook postrouting priority 100",
            "oifname eth0 masquerade",
        );
        let rule =
            format!("ip saddr {address} tcp sport {HTTPS_PORT} ct state != established drop");
        fixture.add_rule(host, "filter hook output priority 0", &rule);
    }
    let fixture = with_clients(fixture, 5);
    let lab = &fixture.lab;
    // A router would fragment these replies if it may, and drop them otherwise.
    let rule = format!("ip saddr {address} ip length > 1200 ip frag-off & 0x4000 != 0 drop");
    fixture.switch_to("sbg-1");
    fixture.add_rule(
        "gra-1",
        "filter hook postrouting priority 0",
        &format!("oifname \"twrelay*\" {rule}"),
    );
    assert_eq!(fixture.closes(), 0);
    assert!(
        lab.run_on("sbg-1", "ip -details rule show priority 10")
            .lines()
            .all(|rule| rule.contains("proto kernel"))
    );

    lab.run_on(
        "gra-1",
        &format!(
            "ss -K -t dst {}:{PEER_PORT}",
            fixture.private_address("sbg-1")
        ),
    );
    std::thread::sleep(2 * SECOND);
    assert_eq!(fixture.closes(), 0, "after a reset of the link");

    // The kernel ends the cut, so that a busy machine cannot prolong it.
    let keeper = fixture.private_address("gra-1");
    fixture.nft(
        "sbg-1",
        "add set inet test cut { type ipv4_addr; flags timeout; }",
    );
    fixture.add_rule(
        "sbg-1",
        "filter hook input priority 0",
        "ip saddr @cut drop",
    );
    fixture.nft(
        "sbg-1",
        &format!("add element inet test cut {{ {keeper} timeout 2s }}"),
    );
    std::thread::sleep(4 * SECOND);
    assert_eq!(fixture.closes(), 0, "after a cut");

    // The new owner's tickle ACKs must pass the same rules.
    lab.done("kill", &["gra-1"]);
    std::thread::sleep(SECOND / 5);
    fixture.wait_for_data(time_limit(LIVENESS));
}

/// Each rule lets the host's own connections pass. Only relayed replies lack the flag "don't
/// fragment".
const LOSSES: [(&str, &str, &str); 3] = [
    (
        "sbg-1",
        "filter hook output priority 0",
        "tcp sport 8443 ip frag-off & 0x4000 == 0 ct state established drop",
    ),
    (
        "gra-1",
        "filter hook input priority 0",
        "iifname \"twrelay*\" drop",
    ),
    (
        "gra-1",
        "filter hook output priority 0",
        "oifname \"twrelay*\" drop",
    ),
];

fn lost_packets_cost_one_reconnect((host, hook, rule): (&str, &str, &str)) {
    let Some(fixture) = start(false, false, 5) else {
        return;
    };
    let lab = &fixture.lab;
    let plan = |node| lab.ask(&["switchover", "--to", node, "--plan"]).out;
    wait_until("the plan counts streams too", SOON, || {
        plan("sbg-1").contains(" 9 connections in ")
    });
    fixture.add_rule(host, hook, rule);
    let began = Instant::now();
    fixture.switch_to("sbg-1");
    wait_until(
        "every client has reconnected",
        time_limit(RECONNECT_MAX),
        || {
            fixture
                .clients
                .records
                .all()
                .iter()
                .all(|(_, record)| record.closes > 0)
        },
    );
    assert_eq!(fixture.closes(), 9);
    println!(
        "{host}, {rule}: all have data after {:.1?}",
        began.elapsed()
    );
    let alarms = relay_alarms(&lab.wait("the alarm", |status| !relay_alarms(status).is_empty()));
    assert!(alarms.len() == 1 && alarms[0].contains(host), "{alarms:?}");
    assert!(
        plan("gra-1").contains(&format!("unless the relay of {host} works again")),
        "{}",
        plan("gra-1")
    );

    // Only connections that pass the host in the same role end the alarm.
    fixture.nft(host, "flush table inet test");
    fixture
        .lab
        .ask(&["switchover", "--to", "gra-1", "--close"])
        .assert_success();
    assert_eq!(fixture.closes(), 18);
    lab.wait("the alarm at the next leader", |status| {
        relay_alarms(status).len() == 1
    });
    fixture.switch_to("sbg-1");
    wait_until("the proof", SOON, || {
        plan("gra-1").contains("would stay open")
    });
    lab.wait("the end of the alarm", |status| {
        relay_alarms(status).is_empty()
    });
    assert_eq!(fixture.closes(), 18);

    lab.ask(&["switchover", "--to", "sbg-2", "--close"])
        .assert_success();
    wait_until(
        "the connections of the earlier move have closed too",
        SOON,
        || fixture.closes() == 27,
    );
}

#[test]
fn replies_that_the_owner_loses_cost_one_reconnect() {
    lost_packets_cost_one_reconnect(LOSSES[0]);
}

/// The keeper sees only a silence, at one address.
#[test]
fn requests_that_the_owner_begins_to_lose_cost_one_reconnect() {
    let Some(fixture) = start(false, false, 5) else {
        return;
    };

    fixture.switch_to("sbg-1");
    std::thread::sleep(6 * SECOND);
    fixture.add_rule(
        "sbg-1",
        "filter hook postrouting priority 0",
        "oifname \"twrelay*\" drop",
    );

    wait_until(
        "every client has reconnected",
        time_limit(RECONNECT_MAX),
        || {
            fixture
                .clients
                .records
                .all()
                .iter()
                .all(|(_, record)| record.closes == 1)
        },
    );

    let alarms = relay_alarms(
        &fixture
            .lab
            .wait("the alarm", |status| !relay_alarms(status).is_empty()),
    );
    assert!(alarms[0].contains("sbg-1"), "{alarms:?}");
}

#[test]
fn packets_that_the_keeper_loses_cost_one_reconnect() {
    LOSSES[1..]
        .iter()
        .copied()
        .for_each(lost_packets_cost_one_reconnect);
}

/// Returns a download whose client reads nothing.
fn unread_download(fixture: &Fixture) -> TcpStream {
    let server = SocketAddr::new(fixture.clients.server.ip(), HTTP_PORT);
    let mut stream = in_namespace(&fixture.lab.namespace("clients"), move || {
        TcpStream::connect(server).unwrap()
    });
    stream
        .write_all(b"GET /Download/0 HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream.read_exact(&mut [0]).unwrap();
    stream
}

/// No other connection is kept, so no other client vouches for the way.
#[test]
fn a_client_that_reads_nothing_or_sleeps_keeps_its_connection() {
    let Some(fixture) = start_without_clients(false, false) else {
        return;
    };

    fixture.set_body_idle_timeout(2 * SOON);

    let mut download = unread_download(&fixture);
    fixture.switch_to("sbg-1");
    std::thread::sleep(40 * SECOND);
    let asleep = format!("tcp dport {} drop", download.local_addr().unwrap().port());
    fixture.add_rule("clients", "filter hook input priority 0", &asleep);
    std::thread::sleep(20 * SECOND);
    fixture.nft("clients", "flush table inet test");
    assert_eq!(relay_alarms(&carried(&fixture, "gra-1", 1)), [""; 0]);

    // That exceeds the client's own buffer.
    download.read_exact(&mut vec![0; 8 << 20]).unwrap();
}

#[test]
fn downloads_on_a_narrow_line_delay_no_message_and_no_lease() {
    let Some(fixture) = start(false, false, 10) else {
        return;
    };

    fixture.clients.add(Kind::Download, 10, Duration::ZERO);
    fixture.wait_for_data(SOON);
    for (from, to) in [("gra", "sbg"), ("sbg", "gra")] {
        fixture
            .lab
            .done("link", &[from, to, "--delay", "5ms", "--rate", "1250000"]);
    }
    fixture.switch_to("sbg-1");
    std::thread::sleep(15 * SECOND);

    let records = fixture.wait_for_data(SOON);
    let mut echoes: Vec<_> = records
        .iter()
        .filter(|(kind, _)| *kind == Kind::Talking)
        .map(|(_, it)| it.last_pause)
        .collect();
    echoes.sort_unstable();
    println!("median echo {:.0?}", echoes[5]);
    assert!(echoes[5] < time_limit(Duration::from_millis(150)));
    assert_eq!(
        (fixture.closes(), owner(&fixture.settle()).unwrap().as_str()),
        (0, "sbg-1")
    );
}
