//! Tests on a real lab: its links, with hosts that exchange datagrams, and its prober.

mod partial;

use super::names::PREFIX;
use super::*;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};
use twinsite_drill::measure::hosts::{DurationSummary, HostProbeAnalysis, Period, find};
use twinsite_drill::scenario::network_fault::{LossPercent, NetworkFault};
use twinsite_drill::scenario::topology::{ClusterShape as Size, Family, NetworkMode, StoreChoice};
use twinsite_model::{NodeName, Profile};
use twinsite_test_support::{require, skip};

const PORT: u16 = 7;
/// Ports take a moment to come up, and hosts retry address resolution after a second.
const SOON: Duration = Duration::from_secs(30);
/// No packet takes this long in a lab without slow links.
const SILENCE: Duration = Duration::from_secs(1);

/// Creates a lab. If that is impossible here, records the test as left out.
fn lab() -> Option<(Arc<LabNetwork>, Layout)> {
    lab_of(Family::Ipv4)
}

fn lab_of(family: Family) -> Option<(Arc<LabNetwork>, Layout)> {
    let size = Size {
        family,
        ..Size::default()
    };
    let layout = Layout::on(
        NetworkMode::Lab,
        1,
        Profile::Lan,
        &size,
        StoreChoice::Embedded,
    );

    match LabNetwork::up(&layout) {
        Ok(lab) => return Some((lab, layout)),
        Err(LabError::Command { command, problem }) if !command.starts_with("ip netns add") => {
            panic!("{command}: {problem}")
        }
        Err(why @ LabError::Link(_)) => panic!("{why}"),
        Err(why) => skip(&format!("links of a lab: {why}")),
    }
    None
}

/// Returns the name and address of a site's first node.
fn place(layout: &Layout, site: &SiteName) -> (String, IpAddr) {
    let node = layout.nodes.iter().find(|node| node.site == *site).unwrap();
    (node.name.to_string(), node.ip)
}

fn socket(host: &str, address: SocketAddr) -> UdpSocket {
    let namespace = namespace(host);
    let bind = move || {
        enter(&namespace).unwrap();
        UdpSocket::bind(address).unwrap()
    };
    std::thread::spawn(bind).join().unwrap()
}

/// Starts an echo server that runs until the process exits.
fn echo(host: &str, ip: IpAddr) -> SocketAddr {
    let socket = socket(host, SocketAddr::new(ip, PORT));
    let address = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 2_048];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            drop(socket.send_to(&buffer[..length], from));
        }
    });
    address
}

/// A host that sends datagrams to an echo server.
struct EchoClient {
    socket: UdpSocket,
    number: u32,
}

impl EchoClient {
    fn new(host: &str, ip: IpAddr, to: SocketAddr) -> Self {
        let socket = socket(host, SocketAddr::new(ip, 0));
        socket.connect(to).unwrap();
        socket.set_read_timeout(Some(SILENCE)).unwrap();
        Self { socket, number: 0 }
    }

    fn send(&mut self, length: usize) -> u32 {
        self.number += 1;
        let mut datagram = vec![0; length];
        datagram[..4].copy_from_slice(&self.number.to_be_bytes());
        self.socket.send(&datagram).unwrap();
        self.number
    }

    /// Returns the number in the next reply, or `None` on timeout.
    fn answer(&self) -> Option<u32> {
        let mut buffer = [0; 2_048];
        self.socket.recv(&mut buffer).ok()?;
        Some(u32::from_be_bytes(*buffer.first_chunk().unwrap()))
    }

    fn comes_through(&mut self) {
        let deadline = Instant::now() + SOON;
        while self.round_trip().is_none() {
            assert!(Instant::now() < deadline, "no packet passes");
        }
    }

    /// Runs an exchange whose replies must all arrive, however late.
    fn patiently<T>(&mut self, exchange: impl FnOnce(&mut Self) -> T) -> T {
        self.socket.set_read_timeout(Some(SOON)).unwrap();
        let result = exchange(self);
        self.socket.set_read_timeout(Some(SILENCE)).unwrap();
        result
    }

    /// Measures one round trip. Skips replies to earlier datagrams.
    fn round_trip(&mut self) -> Option<Duration> {
        let sent_at = Instant::now();
        let number = self.send(100);
        while let Some(answered) = self.answer() {
            if answered == number {
                return Some(sent_at.elapsed());
            }
        }
        None
    }
}

#[test]
#[ignore = "needs root and a process of its own"]
fn links_apply_delay_rate_loss_and_cuts() {
    let Some((lab, layout)) = lab() else { return };
    let gra = &layout.sites[0];
    let sbg = &layout.sites[1];
    let (near, near_ip) = place(&layout, gra);
    let (far, far_ip) = place(&layout, sbg);
    let address = echo(&far, far_ip);
    let public = echo(&far, layout.public_address(far_ip));
    let mut asker = EchoClient::new(&near, near_ip, address);
    let mut neighbour = EchoClient::new(&near, layout.public_address(near_ip), public);
    let mut client = EchoClient::new(CLIENTS, layout.client(0), public);
    let whole = LinkShape::default();
    asker.comes_through();
    neighbour.comes_through();
    client.comes_through();

    let slow = LinkShape {
        delay: Duration::from_millis(60),
        ..whole
    };
    lab.set_link(gra, sbg, slow).unwrap();
    let one_way = asker.patiently(EchoClient::round_trip).unwrap();
    assert!(one_way >= slow.delay, "{one_way:?}");
    lab.set_link(sbg, gra, slow).unwrap();
    let both_ways = asker.patiently(EchoClient::round_trip).unwrap();
    assert!(both_ways >= 2 * slow.delay, "{both_ways:?}");
    lab.set_link(sbg, gra, whole).unwrap();

    // At 100 kB/s, twenty datagrams of 1 kB take 0.2 s.
    lab.set_link(
        gra,
        sbg,
        LinkShape {
            rate: Some(100_000),
            ..whole
        },
    )
    .unwrap();
    let began = Instant::now();
    let sent: Vec<_> = (0..20).map(|_| asker.send(1_000)).collect();
    let answered: Vec<_> = sent
        .iter()
        .map_while(|_| asker.patiently(|asker| asker.answer()))
        .collect();
    assert_eq!(answered, sent, "in order, and none is lost");
    assert!(
        began.elapsed() >= Duration::from_millis(190),
        "{:?}",
        began.elapsed()
    );

    lab.set_link(
        gra,
        sbg,
        LinkShape {
            loss: LossPercent::try_from(50).unwrap(),
            ..whole
        },
    )
    .unwrap();
    for _ in 0..200 {
        asker.send(100);
    }
    let mut answered = 0;
    while asker.answer().is_some() {
        answered += 1;
    }
    // The chance of a result outside this range is below one in ten million.
    assert!((60..=140).contains(&answered), "{answered} of 200");

    for (from, to) in [(gra, sbg), (sbg, gra)] {
        lab.set_link(gra, sbg, whole).unwrap();
        lab.set_link(sbg, gra, whole).unwrap();
        assert!(asker.patiently(EchoClient::round_trip).is_some());
        lab.set_link(from, to, LinkShape { cut: true, ..whole })
            .unwrap();
        assert_eq!(asker.round_trip(), None, "{from} -> {to} is cut");
        assert_eq!(neighbour.round_trip(), None, "in both networks");
        assert!(
            client.patiently(EchoClient::round_trip).is_some(),
            "and clients have ways of their own"
        );
    }
    let bridge = std::thread::spawn(move || {
        enter(&lab.clients()).unwrap();
        let shown = Command::new("ip")
            .args(["-oneline", "link", "show", "br0"])
            .output()
            .unwrap();
        enter(&namespace(&far)).unwrap();

        let known = Command::new("ip")
            .args(["neigh", "show", &layout.gateway().ip.to_string()])
            .output()
            .unwrap();
        drop(lab);
        (
            String::from_utf8(shown.stdout).unwrap(),
            String::from_utf8(known.stdout).unwrap(),
        )
    });
    let (shown, known) = bridge.join().unwrap();
    let mac = shown
        .split("link/ether ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .unwrap();
    assert!(
        known.contains(mac),
        "{far_ip} knows the clients' bridge, {mac}, and no other: {known}"
    );
}

fn output_on(host: &str, command: &[&str]) -> String {
    let mut ip = Command::new("ip");
    let output = ip
        .args(["netns", "exec", &namespace(host)])
        .args(command)
        .output()
        .unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs root and a process of its own"]
fn a_cut_host_is_unreachable_but_its_link_stays_up() {
    let Some((lab, layout)) = lab() else { return };
    let (near, near_ip) = place(&layout, &layout.sites[0]);
    let (far, far_ip) = place(&layout, &layout.sites[1]);
    let address = echo(&far, far_ip);
    let public = echo(&far, layout.public_address(far_ip));
    let mut askers = [
        EchoClient::new(&near, near_ip, address),
        EchoClient::new(CLIENTS, layout.client(0), public),
    ];
    askers.iter_mut().for_each(EchoClient::comes_through);
    lab.cut_host(&far).unwrap();
    assert_eq!(askers.each_mut().map(EchoClient::round_trip), [None, None]);

    let link = output_on(&far, &["ip", "-oneline", "link", "show", INTERFACE]);
    assert!(link.contains("LOWER_UP"), "its cable is as it was: {link}");
    lab.heal_hosts().unwrap();
    askers.iter_mut().for_each(EchoClient::comes_through);
    assert!(matches!(lab.cut_host("nobody"), Err(LabError::NoHost(_))));
}

#[test]
#[ignore = "needs root and a process of its own"]
fn a_flushed_packet_filter_has_no_rules_and_the_neighbours_keep_theirs() {
    let Some((_lab, layout)) = lab() else { return };
    let Some(_nft) = require("nft") else { return };
    let [(one, _), (other, _)] = [0, 1].map(|site| place(&layout, &layout.sites[site]));
    for host in [&one, &other] {
        output_on(host, &["nft", "add", "table", "inet", "some"]);
    }
    flush_firewall(&one).unwrap();
    assert_eq!(output_on(&one, &["nft", "list", "ruleset"]), "");
    assert!(output_on(&other, &["nft", "list", "ruleset"]).contains("some"));
}

#[test]
#[ignore = "needs root and a process of its own"]
fn a_disk_is_filled_freed_and_unmounted() {
    let folder = tempfile::tempdir().unwrap();
    let at = folder.path().join("data");
    std::fs::create_dir(&at).unwrap();
    let disk = match Disk::mount(&at, 8) {
        Ok(disk) => disk,
        Err(why) => return skip(&format!("a disk that is full: {why}")),
    };
    let write = || std::fs::write(at.join("file"), [0; 100]).map_err(|error| error.kind());
    assert_eq!(write(), Ok(()));
    std::fs::remove_file(at.join("file")).unwrap();
    disk.fill().unwrap();
    assert_eq!(write(), Err(io::ErrorKind::StorageFull));
    disk.free().unwrap();
    disk.free().unwrap();
    assert_eq!(write(), Ok(()));
    drop(disk);
    assert!(!at.join("file").exists(), "it was on the small disk");

    // The next lab removes the leftovers of a killed one. No process has this PID.
    let left = format!("{PREFIX}{}-disk", u32::MAX);
    run("mount", &["-t", "tmpfs", &left, &at.to_string_lossy()]).unwrap();
    remove_leftovers();
    assert!(
        !std::fs::read_to_string("/proc/self/mounts")
            .unwrap()
            .contains(&left)
    );
}

/// Adds the floating address to a host, or removes it.
fn set_address(layout: &Layout, verb: &str, host: &str) {
    let address = host_prefix(layout.floating.ip());
    let namespace = namespace(host);
    let mut arguments = vec![
        "-netns", &namespace, "address", verb, &address, "dev", INTERFACE,
    ];
    if layout.family == Family::Ipv6 && verb == "add" {
        arguments.push("nodad");
    }
    run("ip", &arguments).unwrap();
}

/// Waits until exactly these hosts answer probes, and a little longer.
fn answer(prober: &Prober, hosts: &[&str]) {
    let expected: Vec<NodeName> = hosts.iter().map(|host| host.parse().unwrap()).collect();
    let deadline = Instant::now() + SOON;
    let mut since = None;
    while since.is_none_or(|since: Instant| since.elapsed() < A_WHILE) {
        let answering = prober.answering(Duration::from_millis(50));
        if answering == expected {
            since.get_or_insert_with(Instant::now);
        } else {
            since = None;
        }
        assert!(
            Instant::now() < deadline,
            "{answering:?} answer, not {expected:?}"
        );
        std::thread::sleep(Duration::from_millis(5));
    }
}

const A_WHILE: Duration = Duration::from_millis(200);

fn found(prober: Prober) -> HostProbeAnalysis {
    let probing = prober.finish().unwrap();
    let (from, to) = probing.between.unwrap();
    let found = find(&probing, Period { from, to });
    assert!(!found.unproven, "{found:?}");
    assert!(
        found.hosts.iter().all(|host| host.probes > 0),
        "everybody is asked: {found:?}"
    );
    found
}

/// The prober detects two answering hosts and measures the overlap. It does not report a clean
/// handover as an overlap.
#[test]
#[ignore = "needs root and a process of its own"]
fn the_prober_distinguishes_an_overlap_from_a_handover() {
    for family in [Family::Ipv4, Family::Ipv6] {
        let Some((lab, layout)) = lab_of(family) else {
            return;
        };
        two_hosts_are_found(&lab, &layout);
    }
}

fn two_hosts_are_found(lab: &LabNetwork, layout: &Layout) {
    let prober = lab.prober(layout).unwrap();
    answer(&prober, &[]);
    set_address(layout, "add", "gra-1");
    answer(&prober, &["gra-1"]);
    set_address(layout, "delete", "gra-1");
    answer(&prober, &[]);
    set_address(layout, "add", "sbg-2");
    answer(&prober, &["sbg-2"]);
    let handover = found(prober);
    assert_eq!(
        handover.two_hosts,
        DurationSummary::default(),
        "{handover:?}"
    );
    assert_eq!(handover.dark_frames, 0, "{handover:?}");
    assert!(handover.nobody.longest >= A_WHILE, "{handover:?}");

    let prober = lab.prober(layout).unwrap();
    answer(&prober, &["sbg-2"]);
    set_address(layout, "add", "gra-1");
    answer(&prober, &["gra-1", "sbg-2"]);
    set_address(layout, "delete", "sbg-2");
    answer(&prober, &["gra-1"]);
    let both = found(prober);
    // The proven time may be shorter by the probe intervals, which grow on a busy machine.
    assert!(
        both.two_hosts.total + 4 * (both.apart + both.every) >= A_WHILE,
        "{both:?}"
    );
    assert!(
        both.evidence[0]
            .line
            .starts_with("gra-1 and sbg-2 both answered probes for "),
        "{both:?}"
    );
}

/// Probes a host that ignores echo requests but still sends frames with the address, which would
/// attract the traffic.
fn probe_leaking_host(family: Family, answers_nobody: &'static str) -> Option<HostProbeAnalysis> {
    let (lab, layout) = lab_of(family)?;
    let ignore_echoes = move || {
        enter(&namespace("gra-2")).unwrap();
        std::fs::write(answers_nobody, "1").unwrap();
    };
    std::thread::spawn(ignore_echoes).join().unwrap();
    set_address(&layout, "add", "gra-2");

    let prober = lab.prober(&layout).unwrap();
    set_address(&layout, "add", "gra-1");
    answer(&prober, &["gra-1"]);

    // No host has that address, so the sender first tries to resolve it.
    let nobody = SocketAddr::new(layout.site_address(&layout.sites[1]), PORT);
    let mut asker = EchoClient::new("gra-2", layout.floating.ip(), nobody);
    asker.send(100);
    answer(&prober, &["gra-1"]);
    Some(found(prober))
}

#[test]
#[ignore = "needs root and a process of its own"]
fn ipv4_frames_of_a_blocked_host_are_detected() {
    let ignore = "/proc/sys/net/ipv4/icmp_echo_ignore_all";
    let Some(found) = probe_leaking_host(Family::Ipv4, ignore) else {
        return;
    };

    assert_eq!(
        (found.dark_frames, found.two_hosts),
        (1, DurationSummary::default()),
        "{found:?}"
    );
    assert!(
        found.evidence[0]
            .line
            .starts_with("gra-2 sent an ARP request with the address"),
        "{found:?}"
    );
}

#[test]
#[ignore = "needs root and a process of its own"]
fn ipv6_frames_of_a_blocked_host_are_detected() {
    let ignore = "/proc/sys/net/ipv6/icmp/echo_ignore_all";
    let Some(found) = probe_leaking_host(Family::Ipv6, ignore) else {
        return;
    };

    assert_eq!(
        (found.dark_frames, found.two_hosts),
        (1, DurationSummary::default()),
        "{found:?}"
    );
    assert!(
        found.evidence[0]
            .line
            .starts_with("gra-2 sent a packet with the address"),
        "{found:?}"
    );
}
