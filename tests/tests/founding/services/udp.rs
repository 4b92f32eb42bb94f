//! A UDP server on each host uses the address, behind the fence.

use crate::founding::SOON;
use crate::founding::hosts::{DESK, are_possible};
use crate::founding::two_sites::{FLOATING, GRA, ROUTER, SBG, TwoSites, has_alarm};
use parking_lot::Mutex;
use std::fs;
use std::net::UdpSocket;
use std::sync::Arc;
use std::thread::spawn;
use std::time::Duration;
use twinsite_tests::{in_namespace, wait_until};

const PORT: u16 = 5_060;
const CLIENT: (&str, u16) = ("198.51.100.9", PORT);
const PAUSE: Duration = Duration::from_millis(10);

/// The hosts that the client has heard in turn, and the last one that responded to a request, as a
/// capital letter.
type Heard = Arc<Mutex<(Vec<u8>, u8)>>;

/// Each server responds, and also sends unasked. A second host that the network lets through is
/// thus heard at once.
fn start_servers_and_client(sites: &TwoSites) -> Heard {
    let heard = Heard::default();
    for (host, letter) in [(GRA, b'g'), (SBG, b's')] {
        sites.sh(host, "sysctl -qw net.ipv4.ip_nonlocal_bind=1");
        let socket = in_namespace(&sites.0.namespace(host), || {
            UdpSocket::bind((FLOATING.ip(), PORT)).unwrap()
        });
        socket.set_read_timeout(Some(PAUSE)).unwrap();

        let wanted = Arc::downgrade(&heard);
        spawn(move || {
            while wanted.strong_count() > 0 {
                let is_asked = socket.recv(&mut [0]).is_ok();
                socket
                    .send_to(
                        &[if is_asked {
                            letter.to_ascii_uppercase()
                        } else {
                            letter
                        }],
                        CLIENT,
                    )
                    .ok();
            }
        });
    }

    let socket = in_namespace(&sites.0.namespace(DESK), || {
        UdpSocket::bind(CLIENT).unwrap()
    });
    socket.set_read_timeout(Some(PAUSE)).unwrap();

    let wanted = Arc::downgrade(&heard);
    spawn(move || {
        let mut letter = [0];
        while let Some(heard) = wanted.upgrade() {
            if socket.recv(&mut letter).is_ok() {
                let (hosts, last) = &mut *heard.lock();
                hosts.push(letter[0].to_ascii_lowercase());
                hosts.dedup();
                if letter[0].is_ascii_uppercase() {
                    *last = letter[0];
                    continue;
                }
            }
            socket.send_to(b"?", (FLOATING.ip(), PORT)).ok();
        }
    });
    heard
}

#[test]
fn one_host_serves_after_a_kill_a_freeze_a_cut_and_a_failing_check() {
    if !are_possible() {
        return;
    }
    let sites = TwoSites::new(|spec| spec.policy.failovers_max = 100);
    let folder = sites.0.folder.path().to_owned();
    let file = |name: &str, host: &str| folder.join(format!("{name}-{host}"));
    for host in [GRA, SBG] {
        let broken = file("broken", host);
        let roles = file("roles", host);
        let section = format!(
            "[program]\n\
             check = \"sh -c 'test ! -e {}.$TWINSITE_ROLE'\"\n\
             on_change = \"sh -c 'echo $TWINSITE_ADDRESS $TWINSITE_ROLE $TWINSITE_TOKEN >> \
             {}'\"\n",
            broken.display(),
            roles.display()
        );
        let path = sites.0.of(host).join("etc/twinsite/node.toml");
        fs::write(&path, fs::read_to_string(&path).unwrap() + &section).unwrap();
    }
    let sites = &sites.serving();
    let heard = start_servers_and_client(sites);
    let has_learnt = |host: &str, role: &str| {
        let calls = fs::read_to_string(file("roles", host)).unwrap_or_default();
        calls
            .lines()
            .next_back()
            .is_some_and(|line| line.starts_with(&format!("{} {role} 1.", FLOATING.ip())))
    };
    let is_served_by = |host: &str| {
        let letter = if host == GRA { b'G' } else { b'S' };
        wait_until(&format!("a response of {host}"), SOON, || {
            heard.lock().1 == letter && has_learnt(host, "owner")
        });
    };
    let repaired = |former: &str| {
        sites.wait("the repair", |status| {
            status["headline"]["severity"] == "good"
        });
        wait_until("the former owner's role", SOON, || {
            has_learnt(former, "standby")
        });
    };
    is_served_by(GRA);
    let plan = sites.ask(&["switchover", "--to", "sbg", "--plan"]).out;
    assert!(plan.contains("local program is not kept"), "{plan}");

    sites.kill_the_node(GRA);
    is_served_by(SBG);
    sites.0.run(GRA, "systemctl enable --now twinsite-node");
    repaired(GRA);

    let processes = "$(cat /run/twinsite/twinsite-guardian.pid /run/twinsite/twinsite-node.pid)";
    sites.0.run(SBG, &format!("kill -STOP {processes}"));
    is_served_by(GRA);
    sites.0.run(SBG, &format!("kill -KILL {processes}"));
    sites.0.run(
        SBG,
        "sleep 0.5; systemctl enable --now twinsite-guardian twinsite-node",
    );
    repaired(SBG);

    // Only the other nodes lose it. Its clients would still hear it.
    sites.sh(ROUTER, "ip link set port0 nomaster");
    is_served_by(SBG);
    wait_until("the role of the host that is cut off", SOON, || {
        has_learnt(GRA, "standby")
    });
    sites.sh(ROUTER, "ip link set port0 master br0");
    repaired(GRA);

    fs::write(file("broken", SBG).with_added_extension("owner"), "").unwrap();
    sites.wait("the alarm", |status| {
        has_alarm(status, "program-fails") || has_alarm(status, "node-degraded")
    });
    is_served_by(GRA);
    assert_eq!(String::from_utf8_lossy(&heard.lock().0), "gsgsg");

    sites.0.run(GRA, "systemctl stop twinsite-node");
    assert!(has_learnt(GRA, "standby"));
}
