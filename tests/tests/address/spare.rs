//! A spare address finds a broken failover before any real one, and no client notices anything.

use super::routed::Client;
use super::two_sites::{ROUTED, ROUTED_SPARE, SECOND_PORT, TwoSites, set_fault};
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};
use twinsite_lab::layout::METRICS_PORT;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_provider_simulator::Simulator;
use twinsite_tests::{in_namespace, lab_is_possible, metric};

const FAILED: &str = r#"twinsite_rehearsal_failed{ip="public",node="sbg-1"}"#;

impl TwoSites {
    fn metric(&self, name: &'static str) -> Option<f64> {
        let address = SocketAddr::new(self.spec.nodes[0].peer.ip(), METRICS_PORT);
        in_namespace(&self.lab.namespace("gra-1"), move || metric(address, name))
    }

    /// Makes the standby admit its second port only at its own address. Without a spare, no probe
    /// shows that.
    fn drop_port_at_standby(&self) {
        let own = self.host(1);
        for command in [
            "add table inet operator".to_owned(),
            "add chain inet operator in { type filter hook input priority 0 ; }".to_owned(),
            format!("add rule inet operator in ip daddr != {own} tcp dport {SECOND_PORT} drop"),
        ] {
            self.lab.run_on("sbg-1", &format!("nft {command}"));
        }
    }

    fn add_spare(&mut self) {
        let first = self.spec.floating_ips[0].clone();
        let address = match first.address {
            Some(IpAddr::V4(shared)) if shared != ROUTED => (shared.to_bits() + 1).into(),
            _ => ROUTED_SPARE,
        };
        self.spec.floating_ips.push(FloatingIpSpec {
            name: "spare".parse().unwrap(),
            address: Some(address.into()),
            spare_of: Some(first.name.clone()),
            ..first
        });
        self.lab.apply(&self.spec);
    }

    #[track_caller]
    fn wait_for_warning(&self, cause: &str) {
        let status = self.wait("the standby's failure", |status| {
            rehearsals(status)[1]["failure"].is_string()
        });
        assert_eq!(status["headline"]["severity"], "warning", "{status:#}");

        let text = self.lab.ask(&["status"]).out;
        let line = text.lines().find(|line| line.contains("REHEARSAL  sbg-1"));
        assert!(line.is_some_and(|line| line.contains(cause)), "{text}");
        assert!(text.contains("The rehearsal of a failover"), "{text}");
    }
}

fn rehearsals(status: &Value) -> &Value {
    &status["floating_ips"][0]["spare"]["rehearsals"]
}

#[track_caller]
fn assert_undisturbed(client: Client) {
    assert_eq!(client.end(), (vec!["gra-1".to_owned()], 0));
}

/// Expects a warning with this cause for a fault of OVH, and then runs `afterwards`.
fn ovh_fault_is_reported(
    name: &str,
    fault: &str,
    cause: &str,
    afterwards: fn(&TwoSites, &Simulator),
) {
    if !lab_is_possible() {
        return;
    }
    let mut cluster = TwoSites::up(name);
    let (simulator, _runtime) = cluster.route_at_ovh();
    let client = cluster.serve();

    set_fault(&simulator, fault);
    cluster.add_spare();
    cluster.wait_for_warning(cause);
    afterwards(&cluster, &simulator);
    assert_undisturbed(client);
    assert_eq!(simulator.view().over_limit, 0);
}

#[test]
fn credentials_that_may_not_move_are_reported_and_new_ones_are_tried() {
    let fault = "revoked-permission action=ip:apiovh:move";
    ovh_fault_is_reported("sp1", fault, "ip:apiovh:move", |cluster, simulator| {
        simulator.heal(None).unwrap();
        cluster.write_secret();
        cluster.wait("a good status", |status| {
            rehearsals(status)[1]["passed_ms"].is_u64() && status["headline"]["severity"] == "good"
        });
    });
}

#[test]
fn a_failing_task_is_reported() {
    ovh_fault_is_reported("sp2", "task-ends how=ovh-error", "ovhError", |_, _| ());
}

#[test]
fn a_route_that_never_arrives_is_reported() {
    let fault = "task-ends how=gap delay=1h";
    ovh_fault_is_reported("sp3", fault, "get no response", |_, _| ());
}

#[test]
fn a_dropped_port_is_reported_at_a_provider() {
    if !lab_is_possible() {
        return;
    }
    let mut cluster = TwoSites::up("sp4");
    let _simulator = cluster.route_at_ovh();
    let client = cluster.serve();

    cluster.drop_port_at_standby();
    cluster.add_spare();
    cluster.wait_for_warning("port 8081");
    assert_undisturbed(client);
}

#[test]
fn a_dropped_port_is_reported_on_a_shared_network_until_it_is_repaired() {
    if !lab_is_possible() {
        return;
    }
    let mut cluster = TwoSites::up("sp5");
    let client = cluster.serve();
    cluster.add_spare();
    let rehearsal = cluster.lab.ask(&["rehearse"]).assert_success();
    assert!(rehearsal.out.contains("sbg-1 passed"), "{}", rehearsal.out);

    assert_eq!(cluster.metric(FAILED), Some(0.0));
    let epoch = r#"twinsite_floating_ip_epoch{ip="spare"}"#;
    assert_eq!(cluster.metric(epoch), None, "it would raise an alert");

    // The probes of the resting spare find this, without another move.
    cluster.drop_port_at_standby();
    cluster.wait_for_warning("port 8081");
    assert_eq!(cluster.metric(FAILED), Some(1.0));
    let rehearsal = cluster.lab.ask(&["rehearse"]);
    assert_eq!(rehearsal.code, 1, "{}", rehearsal.out);

    let repair = "nft delete table inet operator";
    cluster.lab.run_on("sbg-1", repair);
    cluster.wait("a good status", |status| {
        status["headline"]["severity"] == "good"
    });
    assert_undisturbed(client);
}
