//! Without the relay, a move closes no connection without need, and leaves no dead one open.

use super::SOON;
use super::hosts::{DESK, are_possible};
use super::traffic::{Client, Connection, LARGE_BYTES, connect, get};
use super::two_sites::{GRA, ROUTER, SBG, TwoSites, use_provider};
use std::io::Read;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};
use twinsite_tests::{in_namespace, retry, time_limit, wait_until};

const TUNNELS: usize = 20;

/// Clients that keep a tunnel open, and send no data. A success of a client is the end of its
/// tunnel.
struct Tunnels {
    clients: [Client; TUNNELS],
    open: Arc<AtomicUsize>,
}

impl Tunnels {
    fn open(sites: &TwoSites) -> Self {
        let open = Arc::new(AtomicUsize::new(0));
        let clients = [&open; TUNNELS].map(Arc::clone).map(|open| {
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
        let this = Self { clients, open };
        wait_until("all tunnels are open", SOON, || this.are_open());
        this
    }

    fn are_open(&self) -> bool {
        self.open.load(Ordering::Relaxed) == TUNNELS
    }

    /// Waits until every client has a new tunnel, and returns the number of closed ones.
    fn closes(&self, since: Instant) -> usize {
        let closes = || {
            self.clients
                .iter()
                .map(|client| client.successes(since).len())
        };
        wait_until("all tunnels are new", SOON, || {
            closes().all(|count| count > 0) && self.are_open()
        });
        closes().sum()
    }
}

/// Reads the large response for eight seconds. The proxy has long passed it to its kernel by then.
fn read_slowly(mut connection: Connection) -> bool {
    (0..80).all(|_| {
        sleep(Duration::from_millis(100));
        connection
            .read_exact(&mut vec![0; LARGE_BYTES / 80])
            .is_ok()
    })
}

#[test]
fn a_switchover_and_a_stop_close_each_tunnel_once_and_finish_downloads() {
    if !are_possible() {
        return;
    }

    let sites = TwoSites::new(|spec| spec.policy.drain_timeout.0 = SOON)
        .without_relay()
        .serving();
    let tunnels = Tunnels::open(&sites);
    let request = |path: &'static str| {
        in_namespace(&sites.0.namespace(DESK), move || {
            retry(path, SOON, || {
                connect().and_then(|mut it| get(&mut it, path, 200).map(|()| it))
            })
        })
    };

    let cost = |event: &dyn Fn()| {
        let _events = request("/events");
        let mut download = request("/download");
        let began = Instant::now();

        // This one ends last, so that the other download does not keep the drain open for it.
        let large = request("/large");
        let slow_client = spawn(move || read_slowly(large));
        event();

        let is_prompt = began.elapsed() < Duration::from_secs(40);
        let downloads = [
            download.read_exact(&mut [0; 50]).is_ok(),
            slow_client.join().unwrap(),
        ];
        (tunnels.closes(began), downloads, is_prompt)
    };

    let switchover = cost(&|| sites.switch_to("sbg"));
    let stop = cost(&|| drop(sites.0.run(SBG, "systemctl stop twinsite-node")));
    assert_eq!(
        [switchover, stop],
        [(TUNNELS, [true; 2], true); 2],
        "closes, whole downloads from a slow upstream and to a slow client, no wait for the events"
    );
}

#[test]
#[allow(clippy::print_stdout, reason = "the manual has this time")]
fn quiet_clients_behind_a_source_filter_follow_a_routed_move() {
    if !are_possible() {
        return;
    }

    let sites = TwoSites::new(use_provider).without_relay().serving();
    let tunnels = Tunnels::open(&sites);
    let began = Instant::now();
    sites
        .ask(&["switchover", "--to", "sbg", "--no-wait"])
        .assert_success();
    assert_eq!(tunnels.closes(began), TUNNELS);

    let took = sites.1.as_ref().unwrap().route_age();
    println!("all clients are back {took:.1?} after the change of the route");
    assert!(took < time_limit(Duration::from_secs(4)));
}

#[test]
fn an_instance_loses_only_the_connections_of_a_lost_owner() {
    if !are_possible() {
        return;
    }

    let sites = TwoSites::new(|_| {}).serving();
    let _open = [GRA, DESK].map(|host| {
        in_namespace(&sites.0.namespace(host), || {
            TcpStream::connect((SBG, 3443)).unwrap()
        })
    });
    let has = |host| {
        sites
            .sh(SBG, "ss -tn state established sport 3443")
            .contains(host)
    };
    assert!(has(GRA));

    sites.sh(ROUTER, "ip link set gra down; ip link set port0 down");
    wait_until("the connections are gone", Duration::from_secs(10), || {
        !has(GRA)
    });
    assert!(has(DESK));
}
