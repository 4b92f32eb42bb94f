//! Media to the address reaches the instance that owns the port, and only through the current
//! holder.

use crate::hosts::{Hosts, hosts_or_return};
use crate::{HolderProcess, SOON, V4, V6, holder};
use socket2::{Domain, Socket, Type};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};
use twinsite_floating_ip::{Flow, ForwardedAddress, IceCheck, IceCheckReader, forward_media};
use twinsite_model::spec::media::MediaRoute;

/// The test port of each instance.
const PORTS: [(&str, u16); 2] = [("a", 40_010), ("b", 41_010)];

fn unspecified(like: IpAddr) -> IpAddr {
    if like.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

fn forwarded(address: IpAddr) -> Vec<ForwardedAddress> {
    let host = |last: u8| match address {
        IpAddr::V4(_) => IpAddr::from([10, 77, 0, last]),
        IpAddr::V6(_) => Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, last.into()).into(),
    };
    let route = |ports: &str, last| MediaRoute {
        ports: ports.parse().unwrap(),
        to: host(last),
    };
    vec![ForwardedAddress {
        address,
        routes: vec![route("40000-40999", 2), route("41000-41999", 3)],
    }]
}

/// Starts an instance that responds with its host's name.
fn receive(hosts: &Hosts, host: &'static str, port: u16, like: IpAddr) {
    let here = SocketAddr::new(unspecified(like), port);
    let bind = move || {
        let socket = Socket::new(Domain::for_address(here), Type::DGRAM, None).unwrap();
        if here.is_ipv6() {
            socket.set_only_v6(true).unwrap(); // the IPv4 socket is still bound
        }
        socket.bind(&here.into()).unwrap();
        UdpSocket::from(socket)
    };
    let socket = hosts.inside(host, bind);
    std::thread::spawn(move || {
        while let Ok((_, from)) = socket.recv_from(&mut [0; 64]) {
            socket.send_to(host.as_bytes(), from).ok();
        }
    });
}

/// A client that keeps using one socket.
struct Client(UdpSocket);

impl Client {
    fn new(hosts: &Hosts, to: SocketAddr) -> Self {
        let socket = hosts.inside("client", move || {
            UdpSocket::bind((unspecified(to.ip()), 0)).unwrap()
        });
        socket
            .set_read_timeout(Some(Duration::from_millis(100)))
            .unwrap();
        socket.connect(to).unwrap();
        Self(socket)
    }

    fn reaches(&self, host: &str) -> bool {
        let deadline = Instant::now() + SOON;
        std::iter::repeat_with(|| self.ask())
            .take_while(|_| Instant::now() < deadline)
            .any(|answer| answer.as_deref() == Some(host))
    }

    fn ask(&self) -> Option<String> {
        self.0.send(b"?").ok()?;
        let mut buffer = [0; 64];
        let length = self.0.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }
}

#[track_caller]
fn reached(hosts: &Hosts, address: IpAddr) {
    for (host, port) in PORTS {
        let client = Client::new(hosts, SocketAddr::new(address, port));
        assert!(
            client.reaches(host),
            "{address} {port}: {}",
            hosts.describe("a")
        );
    }
}

#[test]
fn media_reaches_its_instance_through_the_current_holder() {
    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("media_reaches_its_instance_through_the_current_holder");
    for host in ["a", "b"] {
        hosts.at(
            host,
            "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
        );
    }

    for address in [V4, V6] {
        for (host, port) in PORTS {
            receive(&hosts, host, port, address);
        }
        let forward =
            |host| hosts.inside(host, move || forward_media(&forwarded(address)).unwrap());
        let mut a = HolderProcess::start(&hosts, "a", address);
        let mut b = HolderProcess::start(&hosts, "b", address);
        assert!(forward("a") && forward("b"), "there was no leftover");
        assert!(!forward("a"), "all is there");
        a.hold(1);
        reached(&hosts, address);
        let flow = Client::new(&hosts, SocketAddr::new(address, PORTS[1].1));
        assert!(flow.reaches("b"));

        // The client keeps sending, and the host that released the address must not respond.
        a.release();
        std::thread::sleep(Duration::from_millis(50));
        while flow.0.recv(&mut [0; 64]).is_ok() {}
        assert_eq!(flow.ask(), None, "{address}: no process holds it");
        b.hold(2);
        reached(&hosts, address);
        assert!(
            flow.reaches("b"),
            "{address}: the conversation goes on through the other host"
        );

        for damage in [
            "nft flush ruleset",
            "nft flush chain inet twinsite_media send",
        ] {
            hosts.at("b", damage);
            assert!(forward("b"), "after `{damage}`");
            reached(&hosts, address);
        }
        for host in ["a", "b"] {
            assert!(hosts.inside(host, || forward_media(&[]).unwrap()));
            assert!(
                !hosts.inside(host, || forward_media(&[]).unwrap()),
                "no leftover remains"
            );
            assert!(
                !hosts
                    .at(host, "nft list ruleset")
                    .contains("twinsite_media")
            );
        }
        b.release();
    }
}

#[test]
fn the_next_holder_repeats_only_the_checks_of_answered_flows() {
    const CHECK: &[u8] = b"\0\x01\0\0\x21\x12\xa4\x42transaction!";

    if holder::run_if_child() {
        return;
    }

    let hosts = hosts_or_return!("the_next_holder_repeats_only_the_checks_of_answered_flows");
    let reader = hosts.inside("a", || IceCheckReader::open().unwrap());

    for address in [V4, V6] {
        let [mut a, mut b] = PORTS.map(|(host, port)| {
            hosts.at(
                host,
                "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
            );
            receive(&hosts, host, port, address);
            hosts.inside(host, move || forward_media(&forwarded(address)).unwrap());
            HolderProcess::start(&hosts, host, address)
        });
        a.hold(1);

        let calls = PORTS.map(|(host, port)| {
            let client = Client::new(&hosts, SocketAddr::new(address, port));
            assert!(client.reaches(host));
            let unanswered = Client::new(&hosts, SocketAddr::new(address, port + 1));
            (0..4).for_each(|_| drop(unanswered.0.send(CHECK)));
            client.0.send(CHECK).unwrap();

            let deadline = Instant::now() + SOON;
            let read = std::iter::repeat_with(|| reader.read())
                .find(|it| !it.is_empty() || Instant::now() > deadline)
                .unwrap();
            let flow = Flow::new(
                client.0.local_addr().unwrap(),
                client.0.peer_addr().unwrap(),
            );
            let check = IceCheck {
                flow,
                request: CHECK.to_vec(),
            };
            assert_eq!(read, std::slice::from_ref(&check));
            (client, check)
        });

        a.release();
        b.hold(2);
        reached(&hosts, address);
        for (client, check) in calls {
            while client.0.recv(&mut [0; 64]).is_ok() {}
            hosts.inside("b", move || check.repeat().unwrap());
            client.0.set_read_timeout(Some(SOON)).unwrap();
            assert!(
                client.0.recv(&mut [0; 64]).is_ok(),
                "no response through the new holder: {:?}",
                client.0
            );
        }
        b.release();
    }
}
