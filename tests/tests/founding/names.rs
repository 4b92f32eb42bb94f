//! Failover by DNS, with a real name server. `gra` has its public address on an interface, and `sbg`
//! is behind the address translation of a cloud.

use super::hosts::{DESK, are_possible};
use super::traffic::{Connection, connect_to, get, serve_all};
use super::two_sites::{GRA, ROUTER, SBG, TwoSites, WITNESS, has_alarm};
use super::{SOON, name_server};
use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};
use twinsite_tests::{in_namespace, owner, retry, time_limit, wait_until};

const NAME: &str = "meet.example.org";
const NAME_SERVER: &str = "198.51.100.9";
const GRA_PUBLIC: &str = "203.0.113.1";
const SBG_PUBLIC: &str = "192.0.2.2";
const TTL: Duration = Duration::from_secs(5);
/// Time after which the cluster would have changed the record for a fault.
const DECISION_TIME: Duration = Duration::from_secs(13);

/// Maps [`SBG_PUBLIC`] to the host's own address, also for hosts in the same network.
const TRANSLATION: &str = "nft 'table ip cloud {
    chain in { type nat hook prerouting priority -100; ip daddr 192.0.2.2 dnat to 203.0.113.2; }
    chain out { type nat hook postrouting priority 100; ip saddr 203.0.113.0/24 ct status dnat masquerade; }
}'";

struct NamedCluster {
    sites: TwoSites,
    server_command: String,
}

impl NamedCluster {
    /// Starts a cluster whose name points to `gra`.
    fn start() -> Option<Self> {
        if !are_possible() {
            return None;
        }
        let sites = TwoSites::network();
        let record = format!("meet {} A {GRA_PUBLIC}", TTL.as_secs());
        let server_command = name_server::prepare(sites.0.folder.path(), NAME_SERVER, &record)?;

        sites.sh(ROUTER, TRANSLATION);
        for host in [GRA, SBG, WITNESS, DESK] {
            let resolver = format!("echo nameserver {NAME_SERVER} > /etc/resolv.conf");
            sites
                .0
                .run(host, &format!("rm -f /etc/resolv.conf; {resolver}"));
        }
        let init = format!(
            "twinsite init --site gra={GRA} --site sbg={SBG} --witness wit={WITNESS} \
             --instance gra={GRA}:3443 --instance sbg={SBG}:3443 \
             --public gra={GRA_PUBLIC} --public sbg={SBG_PUBLIC} \
             --announce gra={GRA_PUBLIC} --announce sbg={SBG_PUBLIC} \
             --dns-name {NAME} --dns-service rfc2136 --dns-server {NAME_SERVER} \
             --dns-key-file dns.secret"
        );
        sites.0.run(DESK, &init);
        sites.install_files();

        let this = Self {
            sites,
            server_command,
        };
        this.start_name_server();
        Some(Self {
            sites: this.sites.serving(),
            ..this
        })
    }

    fn start_name_server(&self) {
        let command = &self.server_command;
        let start = format!("setsid {command} >> named.log 2>&1 & echo $! > named.pid");
        self.sites.0.run(DESK, &start);
        wait_until("the name server", SOON, || !self.record().is_empty());
    }

    /// Returns the name's addresses, as a client without a cache gets them.
    fn record(&self) -> String {
        let look_up = format!("getent ahostsv4 {NAME} | grep STREAM | cut -d' ' -f1");
        self.sites.0.run(DESK, &look_up).trim().to_owned()
    }

    /// Returns the number of records that the name server has added.
    fn changes(&self) -> usize {
        let log = self.sites.0.run(DESK, "cat named.log");
        log.matches("adding an RR").count()
    }

    fn open_tunnel(&self, address: &'static str) -> Connection {
        in_namespace(&self.sites.0.namespace(DESK), move || {
            retry("a tunnel", SOON, || request(address, "/tunnel", 101))
        })
    }

    fn wait_until_good(&self) {
        let is_good = |status: &serde_json::Value| status["headline"]["severity"] == "good";
        self.sites.wait("all is well", is_good);
    }
}

fn request(address: &str, path: &str, status: u16) -> io::Result<Connection> {
    let address = SocketAddr::new(address.parse().unwrap(), 80);
    let mut connection = connect_to(address, time_limit(Duration::from_secs(2)))?;
    get(&mut connection, path, status)?;
    Ok(connection)
}

/// The upstream sends nothing through a tunnel, so only its end makes a read return.
fn is_open(tunnel: &mut Connection) -> bool {
    let read = tunnel.read(&mut [0; 4]);
    read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

#[test]
fn a_switchover_keeps_the_clients_of_the_old_address_and_a_lost_site_loses_the_name() {
    let Some(cluster) = NamedCluster::start() else {
        return;
    };
    let sites = &cluster.sites;
    let mut tunnel = cluster.open_tunnel(GRA_PUBLIC);
    let failures = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&failures);
    let stale_client = sites.client(move || {
        let result = request(GRA_PUBLIC, "/", 200).map(drop);
        counted.fetch_add(usize::from(result.is_err()), Ordering::Relaxed);
        result
    });

    sites.switch_to("sbg");
    assert_eq!(cluster.record(), SBG_PUBLIC);
    let switched = Instant::now();

    // The former owner is in use for as long as it has a client, also after the TTL.
    let unfinished = sites.ask(&["members", "wait", "gra-1", "--timeout", "8s"]);
    assert_eq!(unfinished.code, 1, "{unfinished:?}");
    assert!(is_open(&mut tunnel));
    assert!(!stale_client.successes(switched + TTL).is_empty());
    assert_eq!(failures.load(Ordering::Relaxed), 0);

    drop((tunnel, stale_client));
    let wait = ["members", "wait", "gra-1", "--timeout", "50s"];
    sites.ask(&wait).assert_success();
    cluster.wait_until_good();
    assert_eq!(cluster.changes(), 1);

    let lost = Instant::now();
    sites.sh(SBG, "ip link set eth0 down; ip link set eth1 down");
    wait_until("the failover", SOON, || cluster.record() == GRA_PUBLIC);
    assert!(lost.elapsed() < time_limit(Duration::from_secs(20)));
    cluster.open_tunnel(GRA_PUBLIC);
    assert_eq!(cluster.changes(), 2);
}

#[test]
fn short_faults_change_no_record_and_disconnect_nobody_else() {
    let Some(cluster) = NamedCluster::start() else {
        return;
    };
    let sites = &cluster.sites;
    let restart = "systemctl restart twinsite-guardian twinsite-node";
    sites.0.run(GRA, restart);
    let mut tunnel = cluster.open_tunnel(GRA_PUBLIC);
    cluster.wait_until_good();

    sites.0.run(GRA, "systemctl reload twinsite-node");
    sites.0.run(WITNESS, restart);
    cluster.wait_until_good();
    assert!(is_open(&mut tunnel), "a reload, and the witness's restart");

    sites.filter(GRA, "input", &format!("ip saddr {SBG} drop"));
    sleep(Duration::from_secs(5));
    sites.filter(GRA, "input", "");
    let healed = Instant::now();

    sites.0.run(DESK, "kill $(cat named.pid)");
    sites.wait("an alarm", |it| has_alarm(it, "provider-unable"));
    cluster.start_name_server();
    sleep(DECISION_TIME.saturating_sub(healed.elapsed()));
    assert!(
        is_open(&mut tunnel),
        "a cut, and an unreachable name server"
    );

    let status = sites.wait("an owner", |status| owner(status).is_some());
    let history = sites.ask(&["events"]).out;
    assert_eq!(owner(&status).unwrap(), "gra-1", "{history}");
    assert_eq!(cluster.changes(), 0);
}

#[test]
fn a_wrong_port_forward_a_mistyped_address_and_a_dead_key_are_found_in_time() {
    let Some(cluster) = NamedCluster::start() else {
        return;
    };
    let sites = &cluster.sites;
    let has_trouble = |status: &serde_json::Value| status["headline"]["severity"] != "good";

    // The standby's public port leads to a web server that is no node.
    let forward =
        "insert rule ip cloud in ip daddr 192.0.2.2 tcp dport 80 dnat to 203.0.113.2:3443";
    let other = in_namespace(&sites.0.namespace(SBG), || {
        TcpListener::bind("203.0.113.2:3443")
    });
    serve_all(other.unwrap());
    sites.sh(ROUTER, &format!("nft '{forward}'"));
    sites.wait("a warning about the standby", has_trouble);
    assert_ne!(sites.ask(&["switchover", "--to", "sbg"]).code, 0);
    sites.sh(ROUTER, &format!("nft flush ruleset; {TRANSLATION}"));
    cluster.wait_until_good();

    let edit = format!("sed '/public_addresses/ s/{GRA_PUBLIC}/203.0.113.19/' meet/cluster.toml");
    sites.0.run(DESK, &format!("{edit} > mistyped.toml"));
    let mistyped = sites.0.folder.path().join("mistyped.toml");
    let refused = sites.ask(&["apply", mistyped.to_str().unwrap(), "--yes"]);
    assert!(
        refused.code == 1 && refused.err.contains("switchover"),
        "{refused:?}"
    );
    assert_eq!(cluster.changes(), 0);

    // The name servers still respond, so only a check keeps the refusal in mind. Its finding follows
    // the error of the call.
    sites.0.run(
        DESK,
        "sed -i 's/c2Vj/d3Jv/' named.conf; kill -HUP $(cat named.pid)",
    );
    let has_dead_key = |status: &serde_json::Value| has_alarm(status, "provider-unable");
    sites
        .ask(&["switchover", "--to", "sbg", "--no-wait"])
        .assert_success();
    sites.wait("the refusal", has_dead_key);
    sites.wait("the check", |status| {
        let text = status.to_string();
        text.contains("copy the key's secret from the server; the name server")
    });
}
