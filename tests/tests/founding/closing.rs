//! A move closes no connection without need, and leaves no dead one open.

use super::SOON;
use super::hosts::{DESK, are_possible};
use super::traffic::{connect, get};
use super::two_sites::{GRA, ROUTER, SBG, TwoSites};
use std::io::Read;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use twinsite_tests::{in_namespace, retry, wait_until};

const TUNNELS: usize = 20;

#[test]
fn a_switchover_and_a_stop_close_each_tunnel_once_and_finish_downloads() {
    if !are_possible() {
        return;
    }
    let sites = TwoSites::new(|spec| spec.policy.drain_timeout.0 = SOON).serving();
    let open = Arc::new(AtomicUsize::new(0));
    // A success of these clients is the end of a tunnel.
    let tunnels = [&open; TUNNELS].map(Arc::clone).map(|open| {
        sites.client(move || {
            let mut connection = connect()?;
            get(&mut connection, "/tunnel", 101)?;
            connection.get_ref().set_read_timeout(None)?;
            open.fetch_add(1, Ordering::Relaxed);
            drop(connection.read_exact(&mut [0; 4]));
            open.fetch_sub(1, Ordering::Relaxed);
            Ok(())
        })
    });
    let request = |path: &'static str| {
        in_namespace(&sites.0.namespace(DESK), move || {
            retry(path, SOON, || connect().and_then(|mut it| get(&mut it, path, 200).map(|()| it)))
        })
    };
    let all_are_open =
        || wait_until("all tunnels are open", SOON, || open.load(Ordering::Relaxed) == TUNNELS);
    let cost = |event: &dyn Fn()| {
        all_are_open();
        let (_events, mut download, began) = (request("/events"), request("/download"), Instant::now());
        event();
        let is_prompt = began.elapsed() < Duration::from_secs(40);
        all_are_open();
        let closes: usize = tunnels.iter().map(|tunnel| tunnel.successes(began).len()).sum();
        (closes, download.read_exact(&mut [0; 50]).is_ok(), is_prompt)
    };
    let switchover = cost(&|| sites.switch_to("sbg"));
    let stop = cost(&|| drop(sites.0.run(SBG, "systemctl stop twinsite-node")));
    assert_eq!(
        [switchover, stop],
        [(TUNNELS, true, true); 2],
        "closes, whole download, no wait for the events"
    );
}

#[test]
fn an_instance_loses_only_the_connections_of_a_lost_owner() {
    if !are_possible() {
        return;
    }
    let sites = TwoSites::new(|_| {}).serving();
    let _open = [GRA, DESK]
        .map(|host| in_namespace(&sites.0.namespace(host), || TcpStream::connect((SBG, 3443)).unwrap()));
    let has = |host| sites.sh(SBG, "ss -tn state established sport 3443").contains(host);
    assert!(has(GRA));
    sites.sh(ROUTER, "ip link set gra down; ip link set port0 down");
    wait_until("the connections are gone", Duration::from_secs(10), || !has(GRA));
    assert!(has(DESK));
}
