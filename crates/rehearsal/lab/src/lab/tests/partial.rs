//! Tests that each partial fault breaks its own path and no other, and that the router filters
//! sources.

use super::*;
use crate::layout::{MEETING_PORT, PEER_PORT};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

/// Sizes of a request and its echo: within one packet, and several full packets.
const SMALL: usize = 100;
const LARGE: usize = 8_000;

/// Runs a closure in a host's namespace.
fn on<T: Send + 'static>(
    host: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    let namespace = namespace(host);
    std::thread::spawn(move || {
        enter(&namespace).unwrap();
        work()
    })
}

/// Starts a TCP echo server that runs until the process exits.
fn tcp_echo(host: &str, address: SocketAddr) -> SocketAddr {
    let listener = on(host, move || TcpListener::bind(address).unwrap())
        .join()
        .unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    address
}

fn exchange(to: SocketAddr, length: usize) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&to, SILENCE)?;
    stream.set_read_timeout(Some(SILENCE))?;
    let mut bytes = vec![0; length];
    stream.write_all(&bytes)?;
    stream.read_exact(&mut bytes)
}

/// The paths to and from the host `gra-1`: name, source host, destination and size.
struct Paths(Vec<(&'static str, &'static str, SocketAddr, usize)>);

impl Paths {
    fn start(layout: &Layout) -> Self {
        let node = &layout.nodes[0];
        let public = tcp_echo("gra-1", layout.own_http(node));
        let peer = tcp_echo("gra-1", SocketAddr::new(node.ip, PEER_PORT));
        let upstream = tcp_echo(
            "gra-meet-1",
            SocketAddr::new(layout.instances[0].address.ip(), MEETING_PORT),
        );

        Self(vec![
            ("client", CLIENTS, public, SMALL),
            ("large", CLIENTS, public, LARGE),
            ("witness", "wit-1", public, SMALL),
            ("segment", "sbg-1", public, SMALL),
            ("loopback", "gra-1", public, LARGE),
            ("peer", "sbg-1", peer, SMALL),
            ("large-peer", "gra-2", peer, LARGE),
            ("upstream", "gra-1", upstream, LARGE),
        ])
    }

    /// Returns the names of the paths that fail.
    fn broken(&self) -> String {
        let attempts = self.0.iter().copied();
        let attempts =
            attempts.map(|(name, host, to, length)| (name, on(host, move || exchange(to, length))));
        let attempts: Vec<_> = attempts.collect();
        let mut lookup = Command::new("ip");
        lookup.args([
            "netns",
            "exec",
            &namespace("gra-1"),
            "getent",
            "ahosts",
            "gra-meet-1.lab.test.",
        ]);

        let found = lookup
            .env("RES_OPTIONS", "timeout:1 attempts:1")
            .output()
            .unwrap()
            .stdout;
        let resolved = String::from_utf8(found)
            .unwrap()
            .contains(&self.0[7].2.ip().to_string());
        let failed = attempts
            .into_iter()
            .filter_map(|(name, attempt)| attempt.join().unwrap().err().map(|_| name));
        failed
            .chain((!resolved).then_some("resolver"))
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[track_caller]
    fn wait_until_broken(&self, expected: &str, when: &str) {
        let deadline = Instant::now() + SOON;
        loop {
            let broken = self.broken();
            if broken == expected {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "{when}: `{broken}` fail, not `{expected}`"
            );
        }
    }
}

fn lab_with_nft(family: Family) -> Option<(Arc<LabNetwork>, Layout)> {
    if let Err(why) = require_nft() {
        skip(&format!("partial faults of a network: {why}"));
        return None;
    }
    lab_of(family)
}

fn each_fault_breaks_only_its_paths(family: Family) {
    let Some((lab, layout)) = lab_with_nft(family) else {
        return;
    };

    let paths = Paths::start(&layout);
    paths.wait_until_broken("", "at first");
    for (fault, broken) in [
        (NetworkFault::NoCarrier, "client large witness segment"),
        (NetworkFault::DeadUplink, "client large witness segment"),
        (NetworkFault::NoDefaultRoute, "client large witness"),
        (NetworkFault::GatewayDrops, "client large witness"),
        (NetworkFault::PublicBlackHole, "large"),
        (NetworkFault::PeerBlackHole, "large-peer"),
        (NetworkFault::NoUpstreams, "upstream"),
        (NetworkFault::SilentResolver, "resolver"),
    ] {
        lab.add_fault("gra-1", fault).unwrap();
        paths.wait_until_broken(broken, fault.as_str());
        let link = output_on("gra-1", &["ip", "-oneline", "link", "show", INTERFACE]);
        assert_eq!(
            link.contains("NO-CARRIER"),
            fault == NetworkFault::NoCarrier,
            "{fault}: {link}"
        );
        lab.heal_hosts().unwrap();
        paths.wait_until_broken("", &format!("after {fault}"));
    }

    let files = resolver::files_of(&namespace("gra-1"));
    assert!(files.exists());
    drop(lab);
    assert!(!files.exists());
}

#[test]
#[ignore = "needs root and a process of its own"]
fn each_fault_breaks_only_its_ipv4_paths() {
    each_fault_breaks_only_its_paths(Family::Ipv4);
}

#[test]
#[ignore = "needs root and a process of its own"]
fn each_fault_breaks_only_its_ipv6_paths() {
    each_fault_breaks_only_its_paths(Family::Ipv6);
}

#[test]
#[ignore = "needs root and a process of its own"]
fn heavy_loss_applies_to_both_directions() {
    let Some((lab, layout)) = lab_with_nft(Family::Ipv4) else {
        return;
    };

    let server = echo("gra-1", layout.public_address(layout.nodes[0].ip));
    let mut client = EchoClient::new(CLIENTS, layout.client(0), server);
    client.comes_through();
    lab.add_fault("gra-1", NetworkFault::HeavyLoss).unwrap();

    let mut answered = 0;
    // Two batches, because a socket's buffer holds only about 250 datagrams.
    for _ in 0..2 {
        for _ in 0..200 {
            client.send(100);
        }
        answered += std::iter::from_fn(|| client.answer()).count();
    }

    // 144 are expected, and 240 with loss in one direction. The chance of a result outside this
    // range is below one in a million.
    assert!((94..=194).contains(&answered), "{answered} of 400");
}

#[test]
#[ignore = "needs root and a process of its own"]
fn the_router_drops_foreign_source_addresses() {
    for family in [Family::Ipv4, Family::Ipv6] {
        let Some((_lab, layout)) = lab_of(family) else {
            return;
        };

        let server = echo(CLIENTS, layout.client(0));
        let private = layout.nodes[0].ip;
        EchoClient::new("gra-1", layout.public_address(private), server).comes_through();
        EchoClient::new("gra-1", private, echo(CLIENTS, layout.operator())).comes_through();
        assert_eq!(
            EchoClient::new("gra-1", private, server).round_trip(),
            None,
            "{family:?}"
        );
    }
}
