//! A former owner never fights its successor, and a false sign of a successor harms nobody.
#![allow(clippy::print_stdout, reason = "the tests print what they measured")]

use super::SOON;
use super::guest::{self, GUEST_MAC, GUEST_PORT, Guest};
use super::hosts::{self, DESK, Hosts, SPARE};
use super::tutorial::TUTORIAL_HOSTS;
use crate::operation::participant::Participant;
use pnet_datalink::{Channel, Config};
use serde_json::Value;
use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use twinsite_tests::{count, in_namespace, retry};

const FLOATING: &str = "203.0.113.10";
const FLOATING_BYTES: [u8; 4] = [203, 0, 113, 10];
const GRA: &str = TUTORIAL_HOSTS[0];
const SBG: &str = TUTORIAL_HOSTS[1];
const WITNESS: &str = TUTORIAL_HOSTS[2];
const CLIENT: &str = "--client meet/people/admin/client.toml";

/// The guest resumes where it stopped, so no program can prevent its first frames.
const FIRST_FRAMES: Duration = Duration::from_millis(300);
/// Time in which a former owner could still believe in its lease.
const WATCH_TIME: Duration = Duration::from_millis(3_500);

const BROADCAST: [u8; 6] = [0xff; 6];
const ARP: [u8; 2] = [0x08, 0x06];
const IPV4: [u8; 2] = [0x08, 0x00];

/// What a paused guest can learn when it resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Isolation {
    /// The frames of the pause wait in its port, and the leader responds.
    None,
    /// The frames of the pause wait, but the other nodes stay silent.
    FromNodes,
    /// The frames of the pause are lost too, so only its hardware clock tells.
    FromNodesAndClaims,
}

/// A frame that a host has sent from the floating IP.
struct Frame {
    at: Instant,
    is_announcement: bool,
}

/// Describes a web service with the defaults of `init`, and starts the nodes of these hosts.
fn start_cluster(started: &[&str], options: &str) -> Hosts {
    let hosts = Hosts::without_addresses(&TUTORIAL_HOSTS);
    for host in started.iter().chain(&[SPARE, DESK]) {
        let routes = "ip route add 203.0.113.0/24 dev eth0";
        hosts.run(host, &format!("ip address add {host}/8 dev eth0; {routes}"));
    }

    hosts.run(
        DESK,
        &format!(
        "twinsite init --site gra={GRA} --site sbg={SBG} --witness wit={WITNESS} --service web \
           --instance gra={DESK}:3001 --instance sbg={DESK}:3002 --floating-ip {FLOATING} \
           --interface eth0 {options}
         for port in 3001 3002; do
           twinsite meeting-instance --listen {DESK}:$port --name web-$port --announced-file none \
             >/dev/null 2>&1 &
         done"
    ),
    );

    let names = TUTORIAL_HOSTS.into_iter().zip(["gra-1", "sbg-1", "wit-1"]);
    for (host, name) in names.filter(|(host, _)| started.contains(host)) {
        hosts.run(
            host,
            &format!(
                "cp -r meet/hosts/{name}/. /etc/twinsite
             systemctl enable --now twinsite-guardian twinsite-node"
            ),
        );
    }
    hosts
}

fn start_with_guest() -> Option<(Hosts, Guest)> {
    guest::kit().filter(|_| hosts::are_possible())?;
    let hosts = start_cluster(&[SBG, WITNESS], "");
    let guest = Guest::boot(&hosts, GRA, "meet/hosts/gra-1");
    Some((hosts, guest))
}

fn status(hosts: &Hosts) -> Value {
    let output = hosts.shell(DESK, &format!("twinsite status --json {CLIENT}"));
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Moves the address to gra-1 if necessary, and returns the token once a failover is possible.
fn settle_at_gra(hosts: &Hosts) -> Value {
    retry("gra-1 as the owner", SOON, || {
        let status = status(hosts);
        let ip = &status["floating_ips"][0];
        if ip["owner"]["node"] != "gra-1" {
            let commands = ["breaker reset", "switchover --close --to gra-1"];
            for command in commands {
                hosts.shell(DESK, &format!("twinsite {command} {CLIENT}"));
            }
        }

        let is_settled = ip["owner"]["node"] == "gra-1" && ip["failover"]["possible"] == true;
        is_settled
            .then(|| ip["owner"]["token"].clone())
            .ok_or(status.to_string())
    })
}

fn channel(hosts: &Hosts, host: &str, interface: &'static str) -> Channel {
    in_namespace(&hosts.namespace(host), move || {
        let mut interfaces = pnet_datalink::interfaces().into_iter();
        let interface = interfaces.find(|it| it.name == interface).unwrap();
        pnet_datalink::channel(&interface, Config::default()).unwrap()
    })
}

/// Captures the frames from the floating IP that enter the switch at a port.
fn capture(hosts: &Hosts, port: &'static str, source: [u8; 6]) -> Receiver<Frame> {
    let Channel::Ethernet(_, mut frames) = channel(hosts, "switch", port) else {
        panic!("the port is no Ethernet");
    };

    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        while let Ok(frame) = frames.next() {
            let has = |at: usize, bytes: &[u8]| frame.get(at..at + bytes.len()) == Some(bytes);
            let is_arp = has(12, &ARP) && has(28, &FLOATING_BYTES);
            let is_packet = has(12, &IPV4) && has(26, &FLOATING_BYTES);
            if has(6, &source) && (is_arp || is_packet) {
                let at = Instant::now();
                let is_announcement = is_arp && has(0, &BROADCAST);
                drop(sender.send(Frame {
                    at,
                    is_announcement,
                }));
            }
        }
    });
    receiver
}

/// Keeps asking for the address, so that any host that holds it answers.
fn keep_asking(hosts: &Hosts) {
    let Channel::Ethernet(mut asker, _) = channel(hosts, SPARE, "eth0") else {
        panic!("the port is no Ethernet");
    };
    std::thread::spawn(move || {
        while let Some(Ok(())) = asker.send_to(&arp_request([10, 1, 0, 3]), None) {
            std::thread::sleep(Duration::from_millis(5));
        }
    });
}

/// Pauses the owner until its successor serves, and returns the time at which it resumes.
fn pause(hosts: &Hosts, guest: &mut Guest, isolation: Isolation) -> Instant {
    guest.order("stop");
    if isolation != Isolation::None {
        for host in [SBG, WITNESS] {
            hosts.run(host, &format!("ip route add blackhole {GRA}"));
        }
    }
    if isolation == Isolation::FromNodesAndClaims {
        hosts.run("switch", &format!("ip link set {GUEST_PORT} nomaster"));
    }

    // The successor's announcements end within a few seconds, so the pause outlasts them.
    retry("the failover", SOON, || {
        let request = format!("curl -sf --noproxy '*' --max-time 0.5 {FLOATING}");
        let is_served = hosts.shell(DESK, &request).status.success();
        is_served.then_some(()).ok_or(String::new())
    });
    std::thread::sleep(WATCH_TIME);

    hosts.run("switch", &format!("ip link set {GUEST_PORT} master br0"));
    let resumed_at = Instant::now();
    guest.order("cont");
    resumed_at
}

#[test]
fn a_paused_owner_falls_silent_when_it_resumes() {
    let Some((hosts, mut guest)) = start_with_guest() else {
        return;
    };
    let frames = capture(&hosts, GUEST_PORT, GUEST_MAC);
    keep_asking(&hosts);

    let isolations = [
        Isolation::None,
        Isolation::FromNodes,
        Isolation::FromNodesAndClaims,
    ];
    for isolation in isolations
        .into_iter()
        .cycle()
        .take(count("TWINSITE_ROUNDS", 3))
    {
        settle_at_gra(&hosts);
        assert!(frames.try_iter().count() > 0, "the capture sees the owner");

        let resumed_at = pause(&hosts, &mut guest, isolation);
        std::thread::sleep(WATCH_TIME);
        let late: Vec<_> = frames.try_iter().filter(|it| it.at > resumed_at).collect();
        let last = late.last().map(|frame| frame.at - resumed_at);
        println!(
            "{isolation:?}: {} frames, the last after {last:?}",
            late.len()
        );
        assert!(last < Some(FIRST_FRAMES) && !late.iter().any(|frame| frame.is_announcement));

        for host in [SBG, WITNESS] {
            hosts.run(host, "ip route flush type blackhole");
        }
    }
}

#[test]
fn a_flush_never_lets_a_frozen_or_dead_owner_answer() {
    if !hosts::are_possible() {
        return;
    }

    // The address outlives the lease of `lan` by the longest time.
    let hosts = start_cluster(&TUTORIAL_HOSTS, "--profile lan");
    let former = capture(&hosts, "port0", hardware_address(&hosts, GRA));
    let successor = capture(&hosts, "port1", hardware_address(&hosts, SBG));
    keep_asking(&hosts);
    let [node, guardian] =
        ["node", "guardian"].map(|it| format!("$(cat /run/twinsite/twinsite-{it}.pid)"));

    for node_signal in ["STOP", "KILL"] {
        settle_at_gra(&hosts);
        successor.try_iter().for_each(drop);
        assert!(former.try_iter().count() > 0, "the capture sees the owner");

        hosts.run(
            GRA,
            &format!("kill -STOP {guardian}; kill -{node_signal} {node}; nft flush ruleset"),
        );
        let took_over_at = successor.recv_timeout(SOON).unwrap().at;

        // The guardian now kills a frozen node, and then removes the address.
        hosts.run(GRA, &format!("kill -CONT {guardian}"));
        std::thread::sleep(WATCH_TIME);
        let late = former.try_iter().filter(|frame| frame.at > took_over_at);
        assert_eq!(late.count(), 0, "after SIG{node_signal}");
        hosts.run(GRA, "systemctl enable --now twinsite-node");
    }

    // The guardian's kills were intended.
    hosts.run(
        GRA,
        "sed -i '/killing it/d' /var/lib/twinsite/twinsite-guardian.log",
    );
}

fn hardware_address(hosts: &Hosts, host: &str) -> [u8; 6] {
    let text = hosts.run(host, "cat /sys/class/net/eth0/address");
    let bytes = text
        .trim()
        .split(':')
        .map(|byte| u8::from_str_radix(byte, 16).unwrap());
    bytes.collect::<Vec<_>>().try_into().unwrap()
}

#[test]
fn a_jump_of_the_clocks_disconnects_nobody() {
    let Some((hosts, guest)) = start_with_guest() else {
        return;
    };
    let token = settle_at_gra(&hosts);
    let participant = Participant::join(&hosts.namespace(DESK), FLOATING);

    // This sets the guest's wall clock and its hardware clock, which looks like a pause.
    for seconds in [10, -10, 3_600, -3_600] {
        let jump = format!("date -s @$(($(date +%s) + {seconds})) && hwclock -w && echo done");
        assert!(guest.run(&hosts, &jump).ends_with("done\n"));
        std::thread::sleep(WATCH_TIME);
    }

    participant.assert_connected();
    assert_eq!(settle_at_gra(&hosts), token);
    let log = std::fs::read_to_string(hosts.folder.path().join("guest.log")).unwrap();
    assert!(
        log.contains("this machine was paused"),
        "the node has seen no jump"
    );
}

/// Loses the other hosts, so that gra-1 serves under its long lease.
fn leave_owner_alone(hosts: &Hosts) {
    hosts.lose(WITNESS);
    retry("the long lease", SOON, || {
        let reasons = hosts
            .shell(DESK, &format!("twinsite explain {CLIENT}"))
            .stdout;
        let reasons = String::from_utf8(reasons).unwrap();
        reasons
            .contains("has a long lease")
            .then_some(())
            .ok_or(reasons)
    });
    hosts.lose(SBG);
}

#[test]
fn an_owner_that_regains_its_lease_resets_the_clients_that_it_has_lost() {
    if !hosts::are_possible() {
        return;
    }
    let hosts = start_cluster(&TUTORIAL_HOSTS, "--profile region");
    settle_at_gra(&hosts);
    leave_owner_alone(&hosts);

    // This client only listens, so it cannot notice the loss of its connection.
    let connect = || TcpStream::connect((FLOATING, 80)).unwrap();
    let mut listener = in_namespace(&hosts.namespace(DESK), connect);
    listener.set_read_timeout(Some(WATCH_TIME)).unwrap();

    // The first pause lets the node record the connection.
    let node = "$(cat /run/twinsite/twinsite-node.pid)";
    hosts.run(
        GRA,
        &format!("sleep 0.5; kill -STOP {node}; sleep 1.5; kill -CONT {node}"),
    );

    let end = listener.read(&mut [0]).map_err(|error| error.kind());
    assert_eq!(end, Err(ErrorKind::ConnectionReset));
    hosts.run(
        DESK,
        &format!("curl -sf --noproxy '*' --max-time 10 {FLOATING}"),
    );
}

#[test]
fn a_strangers_claim_disconnects_nobody_even_under_a_long_lease() {
    if !hosts::are_possible() {
        return;
    }
    let hosts = start_cluster(&TUTORIAL_HOSTS, "");
    settle_at_gra(&hosts);
    let participant = Participant::join(&hosts.namespace(DESK), FLOATING);

    let Channel::Ethernet(mut stranger, _) = channel(&hosts, SPARE, "eth0") else {
        panic!("the port is no Ethernet");
    };
    let mut claim_for_two_leases = || {
        for _ in 0..12 {
            stranger
                .send_to(&arp_request(FLOATING_BYTES), None)
                .unwrap()
                .unwrap();
            std::thread::sleep(Duration::from_millis(500));
        }
    };
    claim_for_two_leases();

    leave_owner_alone(&hosts);
    claim_for_two_leases();

    participant.assert_connected();
    let log = hosts.run(GRA, "cat /var/lib/twinsite/twinsite-node.log");
    assert!(
        log.contains("another host answers"),
        "the owner has seen no claim"
    );
}

/// Returns a request for the floating IP from a host that is no node. With the floating IP as its
/// sender, it is a claim.
fn arp_request(sender: [u8; 4]) -> Vec<u8> {
    const STRANGER_MAC: [u8; 6] = [2, 0, 0, 0, 9, 9];
    const ETHERNET_IPV4_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];

    let header: [&[u8]; 4] = [&BROADCAST, &STRANGER_MAC, &ARP, &ETHERNET_IPV4_REQUEST];
    let addresses: [&[u8]; 4] = [&STRANGER_MAC, &sender, &[0; 6], &FLOATING_BYTES];
    [header.concat(), addresses.concat()].concat()
}
