//! Ordinary events in a network, in which a move would do harm or must not be missed. They take
//! minutes.

use super::hosts::{DESK, are_possible};
use super::traffic::{Client, connect, get};
use super::two_sites::{GRA, ROUTER, SBG, TwoSites, has_alarm};
use serde_json::Value;
use std::net::TcpListener;
use std::thread::sleep;
use std::time::{Duration, Instant};
use twinsite_tests::{in_namespace, owner, wait_until};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// A cluster, and the owners that it has had.
struct Situation {
    sites: TwoSites,
    tokens: Vec<Value>,
}

impl Situation {
    fn start() -> Option<Self> {
        are_possible().then(|| Self::of(TwoSites::new(|_| {})))
    }

    fn of(sites: TwoSites) -> Self {
        let mut this = Self {
            sites: sites.serving(),
            tokens: Vec::new(),
        };
        // The first announcements end, and every probe succeeds once.
        this.watch(6, |_, _| {});
        this
    }

    /// Passes the status to `check` for some seconds. Returns the number of all moves so far.
    fn watch(&mut self, time: u64, mut check: impl FnMut(&TwoSites, &Value)) -> usize {
        let began = Instant::now();
        while began.elapsed() < seconds(time) {
            let status = self
                .sites
                .wait("an owner", |status| owner(status).is_some());
            check(&self.sites, &status);
            self.tokens
                .push(status["floating_ips"][0]["owner"]["token"].clone());
            sleep(Duration::from_millis(500));
        }
        self.tokens.dedup();
        self.tokens.len() - 1
    }

    /// Returns a client that keeps its connection for as long as it works.
    fn resident(&self) -> Client {
        let mut kept = None;
        let began = Instant::now();
        let client = self.sites.client(move || {
            let mut connection = kept.take().map_or_else(connect, Ok)?;
            get(&mut connection, "/", 200)?;
            kept = Some(connection);
            Ok(())
        });
        wait_until("the client is served", seconds(10), || {
            !client.successes(began).is_empty()
        });
        client
    }

    #[track_caller]
    fn assert_failover(&mut self) {
        let began = Instant::now();
        let client = self.sites.visitor();
        assert_eq!(self.watch(20, |_, _| {}), 1);
        let gap = client.longest_gap(began);
        assert!(gap < seconds(15), "{gap:?}");
    }
}

#[test]
fn a_switch_that_reboots_moves_nothing() {
    let Some(mut situation) = Situation::start() else {
        return;
    };

    let client = situation.sites.visitor();
    let reboot = "ip link set gra down nomaster; ip link set sbg down nomaster; sleep 12
                  ip link set sbg up; sleep 2.5; ip link set gra up; sleep 6
                  ip link set gra master near; ip link set sbg master near";
    situation.sites.sh(ROUTER, reboot);

    let forwarding = Instant::now();
    let moves = situation.watch(15, |_, _| {});
    let gap = client.longest_gap(forwarding);
    assert!(
        moves == 0 && gap < seconds(3),
        "{moves} moves, unserved for {gap:?}"
    );
}

#[test]
fn a_tightened_firewall_keeps_the_standby() {
    let Some(mut situation) = Situation::start() else {
        return;
    };

    let rules = "iifname != eth1 accept; ct state established,related accept; ip daddr \
         203.0.113.10 tcp dport 80 accept; drop";
    for host in [GRA, SBG] {
        situation.sites.filter(host, "input", rules);
    }

    let moves = situation.watch(30, |_, status| {
        assert!(
            !has_alarm(status, "node-unable") && !has_alarm(status, "no-standby"),
            "{}",
            status["alarms"]
        );
    });
    assert_eq!(moves, 0);
    situation.sites.filter(GRA, "output", "tcp dport 3443 drop");
    situation.assert_failover();
}

#[test]
fn a_banned_witness_moves_nothing() {
    let Some(mut situation) = Situation::start() else {
        return;
    };

    let client = situation.resident();
    let began = Instant::now();
    situation
        .sites
        .filter(GRA, "input", "ip saddr 198.51.100.3 tcp dport 80 reject");

    let moves = situation.watch(75, |_, status| {
        assert_ne!(
            status["headline"]["severity"], "critical",
            "{}",
            status["headline"]
        );
    });
    assert_eq!(moves, 0);
    assert!(client.longest_gap(began) < seconds(2));

    situation
        .sites
        .wait("a warning names the witness", |status| {
            status["alarms"].to_string().contains("wit-1")
        });
}

#[test]
fn a_rate_limit_causes_one_move_at_most() {
    let Some(mut situation) = Situation::start() else {
        return;
    };

    let _client = situation.resident();
    let limit = "tcp dport 80 tcp flags syn meter each { ip saddr limit rate over 60/minute \
         burst 20 packets } counter drop";
    for host in [GRA, SBG] {
        situation.sites.filter(host, "input", limit);
    }

    let moves = situation.watch(180, |_, _| {});
    assert!(moves <= 1, "{moves} moves");
    assert!(
        !situation
            .sites
            .sh(GRA, "nft list table inet own-input")
            .contains("packets 0 "),
        "no probe was dropped"
    );
}

#[test]
fn a_fault_that_follows_the_address_causes_three_moves_at_most() {
    let Some(mut situation) = Situation::start() else {
        return;
    };

    let _client = situation.sites.visitor();
    let mut faulty = "";
    let mut is_explained = false;
    let moves = situation.watch(180, |sites, status| {
        let [holder, other] = if owner(status).unwrap() == "gra-1" {
            [GRA, SBG]
        } else {
            [SBG, GRA]
        };
        if std::mem::replace(&mut faulty, holder) != holder {
            sites.filter(other, "output", "");
            sleep(seconds(2));
            sites.filter(holder, "output", "tcp dport 3443 reject with tcp reset");
        }
        is_explained |=
            has_alarm(status, "not-served") && status["alarms"].to_string().contains("stays until");
    });
    assert!(
        (1..=3).contains(&moves) && is_explained,
        "{moves} moves, explained: {is_explained}"
    );
}

#[test]
fn a_client_that_provokes_errors_moves_nothing() {
    let Some(mut situation) = Situation::start() else {
        return;
    };

    let client = situation.sites.visitor();
    let began = Instant::now();
    let provoking = [("/error", 500), ("/hang-up", 502), ("/ /", 400)].map(|(path, status)| {
        situation
            .sites
            .client(move || get(&mut connect()?, path, status))
    });
    assert_eq!(situation.watch(30, |_, _| {}), 0);
    assert_eq!(
        provoking.map(|client| client.successes(began).len() > 100),
        [true; 3]
    );
    assert!(client.longest_gap(began) < seconds(2));
}

#[test]
fn a_probe_target_replaces_an_observer_beyond_the_router() {
    if !are_possible() {
        return;
    }

    let target = "198.51.100.9:443".parse().unwrap();
    let sites = TwoSites::new(|spec| spec.floating_ips[0].probe_target = Some(target));
    let listener = in_namespace(&sites.0.namespace(DESK), move || {
        TcpListener::bind(target).unwrap()
    });
    std::thread::spawn(move || listener.incoming().for_each(drop));
    sites.sh(ROUTER, "ip link set wit master near");
    sites.sh(
        "10.3.0.1",
        "ip address flush dev eth1; ip address add 203.0.113.3/24 dev eth1",
    );

    let mut situation = Situation::of(sites);
    let hardware = situation.sites.sh(GRA, "cat /sys/class/net/eth1/address");
    situation.sites.filter(
        ROUTER,
        "forward",
        &format!("ether saddr {} ip daddr 198.51.100.9 drop", hardware.trim()),
    );
    situation.assert_failover();
}
