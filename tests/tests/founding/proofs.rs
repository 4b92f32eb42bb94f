//! Real faults of the parts of a client's path, which no heartbeat shows.

use super::hosts::{DESK, are_possible};
use super::two_sites::{GRA, ROUTER, SBG, TwoSites, WITNESS};
use serde_json::Value;
use std::fs;
use std::time::Duration;
use twinsite_tests::{owner, require, retry};

/// Time in which a fault must show, rollouts included.
const MINUTE: Duration = Duration::from_mins(1);

impl TwoSites {
    /// Waits until `explain` has this finding for a kind of part at a node.
    #[track_caller]
    fn wait_for_finding(&self, node: &str, kind: &str, finding: &str) {
        retry(&format!("{kind} at {node} is {finding}"), MINUTE, || {
            self.ask(&["explain", "--json"]).json_if(|explained| {
                let mut proofs = explained[0]["proofs"].as_array().into_iter().flatten();
                proofs
                    .any(|it| it["node"] == node && it["kind"] == kind && it["finding"] == finding)
            })
        });
    }

    /// Asserts that a part is proved, fails by `fault` without a move, and is proved again after
    /// `repair`. Returns the status during the fault.
    #[track_caller]
    fn breaks(&self, node: &str, kind: &str, fault: impl Fn(), repair: impl Fn()) -> Value {
        self.wait_for_finding(node, kind, "proved");
        fault();
        self.wait_for_finding(node, kind, "failed");
        let status = self.wait("a warning", |it| it["headline"]["severity"] == "warning");
        assert_eq!(owner(&status).as_deref(), Some("gra-1"));

        repair();
        self.wait_for_finding(node, kind, "proved");
        self.wait("all is well", |it| it["headline"]["severity"] == "good");
        status
    }

    /// Runs the rendered `config.js` of a host's instance, which answers the nodes' probes.
    fn load_config(&self, host: &str, instance: &str, cookie_secret: &str) {
        let start = format!(
            "kill $(cat {instance}.pid) || true
             twinsite render config-js {instance} --cluster meet/cluster.toml >{instance}.js || exit
             sed -i 's/^const SHARED_COOKIE_SECRET = [^;]*/const SHARED_COOKIE_SECRET = null/' {instance}.js
             COOKIE_SECRET={cookie_secret} setsid node -e \
               \"require('./{instance}.js'); setInterval(() => {{}}, 1000)\" >/dev/null 2>&1 &
             echo $! >{instance}.pid"
        );
        self.0.run(host, &start);
    }
}

fn can_fail_over(status: &Value) -> bool {
    status["floating_ips"][0]["failover"]["possible"] == true
}

#[test]
fn closed_media_ports_and_another_cookie_secret_are_found() {
    if !are_possible() || require("node").is_none() {
        return;
    }
    let sites = TwoSites::new(|_| {}).serving();
    sites.load_config(GRA, "gra-meet-1", "one");
    sites.load_config(SBG, "sbg-meet-1", "one");

    for (host, node, verdict) in [
        (SBG, "sbg-1", "drop"),
        (SBG, "sbg-1", "reject"),
        (GRA, "gra-1", "drop"),
    ] {
        let rule = format!("iifname eth1 udp dport 40000-49999 {verdict}");
        let close = || sites.filter(host, "input", &rule);
        let status = sites.breaks(node, "media", close, || sites.filter(host, "input", ""));
        assert_eq!(can_fail_over(&status), host == GRA, "{status:#}");
    }

    let load = |secret| sites.load_config(SBG, "sbg-meet-1", secret);
    sites.breaks("sbg-1", "cookies", || load("two"), || load("one"));
}

#[test]
fn other_files_of_the_same_size_are_found() {
    if !are_possible() {
        return;
    }
    let sites = TwoSites::new(|spec| {
        let route = serde_json::json!({
            "name": "app",
            "hosts": ["app.example.org"],
            "files": { "root": "/var/lib/twinsite/app" },
        });
        let route = serde_json::from_value(route).unwrap();
        spec.routes.insert(0, route);
    });
    let publish = |host, page| {
        let root = sites.0.of(host).join("var/lib/twinsite/app");
        fs::create_dir_all(&root).unwrap();
        fs::write(root.join("index.html"), page).unwrap();
    };
    publish(GRA, "new");
    publish(SBG, "new");

    let root = sites.0.of(SBG).join("var/lib/twinsite/app/index.html");
    let sites = sites.serving();
    let replace = |page| fs::write(&root, page).unwrap();
    let status = sites.breaks("sbg-1", "files", || replace("old"), || replace("new"));
    assert!(can_fail_over(&status), "{status:#}");
}

#[test]
fn a_standby_outside_the_network_cannot_take_over() {
    if !are_possible() {
        return;
    }

    // As in a vRack, the hosts have no address of their own in that network.
    let sites = TwoSites::new(|spec| spec.floating_ips[0].gateway = "203.0.113.254".parse().ok());
    for host in [GRA, SBG] {
        sites.sh(host, "ip address flush dev eth1");
    }
    let sites = sites.serving();

    let set_port = |setting: &str| drop(sites.sh(ROUTER, &format!("ip link set sbg {setting}")));
    let status = sites.breaks(
        "sbg-1",
        "link",
        || set_port("nomaster"),
        || set_port("master near"),
    );
    assert!(!can_fail_over(&status), "{status:#}");
}

#[test]
fn replies_that_vanish_in_a_tunnel_are_found() {
    if !are_possible() {
        return;
    }
    let sites = TwoSites::new(|_| {}).serving();
    sites.wait_for_finding("gra-1", "way-back", "proved");

    let _client = sites.visitor();
    let tunnel = "ip route add 198.51.100.3 via 203.0.113.254
                  ip link add vpn up type veth peer name vpn-end; ip link set vpn-end up
                  ip route replace default dev vpn";
    sites.sh(GRA, tunnel);

    sites.wait_for_finding("gra-1", "way-back", "failed");
    sites.wait("a warning", |it| it["headline"]["severity"] != "good");
}

#[test]
fn an_external_redis_that_refuses_writes_is_found() {
    if !are_possible() || require("redis-server").is_none() {
        return;
    }
    let sites = TwoSites::new(|spec| spec.redis.url = Some(format!("redis://{DESK}:6379")));
    let server = "setsid redis-server --protected-mode no --save '' >/dev/null 2>&1 &";
    sites.0.run(DESK, server);
    for host in [GRA, SBG] {
        let start = "printf '\\n[redis]\\nlisten = \"127.0.0.1:6379\"\\n' >>/etc/twinsite/node.toml
                     systemctl enable --now twinsite-redis-endpoint";
        sites.0.run(host, start);
    }
    let sites = sites.serving();

    let limit = |bytes| {
        let command = format!("redis-cli config set maxmemory {bytes}");
        sites.0.run(DESK, &command);
    };
    sites.breaks("gra-1", "redis", || limit(1), || limit(0));
}

#[test]
fn a_host_with_the_address_in_its_own_configuration_keeps_its_vote() {
    if !are_possible() {
        return;
    }
    let sites = TwoSites::new(|_| {}).serving();

    sites.0.run(SBG, "systemctl stop twinsite-node");
    sites.sh(SBG, "ip address add 203.0.113.10/24 dev eth1");
    sites.0.run(
        SBG,
        "systemctl enable --now twinsite-guardian twinsite-node",
    );
    sites.wait_for_finding("sbg-1", "host", "failed");

    sites.0.lose(WITNESS);
    sites.wait("a quorum without the witness", |status| {
        status["quorum"] == true && status["tolerated_failures"] == 0
    });
    sites.wait_for_finding("sbg-1", "host", "failed");
}
