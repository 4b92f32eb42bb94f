//! An alarm reaches a webhook beyond the router while any voter can deliver it.

use std::fs;
use std::time::Duration;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_lab::lab::LabNetwork;
use twinsite_lab::layout::Layout;
use twinsite_lab::process::{ClusterOptions, Launcher};
use twinsite_model::{NodeName, Profile};
use twinsite_tests::{TestCluster, lab_is_possible, owner, program, retry, wait_until};

/// Time from a fault until its alarm has arrived.
const ALARM_TIMEOUT: Duration = Duration::from_secs(30);
const SOON: Duration = Duration::from_secs(90);

struct Lab {
    test: TestCluster,
    owner: NodeName,
    /// The leader.
    standby: NodeName,
    witness: NodeName,
}

/// Runs a test with one node at each site and a witness. The test's thread stays in the lab's
/// network.
fn in_lab(work: impl AsyncFnOnce(&mut Lab)) {
    if !lab_is_possible() {
        return;
    }

    let shape = ClusterShape {
        nodes_per_site: 1,
        instances_per_site: 1,
        ..ClusterShape::default()
    };
    let layout = Layout::on(
        NetworkMode::Lab,
        0,
        Profile::Wan,
        &shape,
        StoreChoice::Embedded,
    );
    let network = LabNetwork::up(&layout).unwrap();
    network.enter().unwrap();

    let options = ClusterOptions {
        launcher: Launcher::new(program()),
        directory: None,
        profile: Profile::Wan,
        shape,
        store: StoreChoice::Embedded,
        lab: Some(network),
    };

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let test = TestCluster::start_as(options).await;
        wait_until("the standby is ready", SOON, || test.is_ready_for_moves());
        let owner: NodeName = owner(&test.status().unwrap()).unwrap().parse().unwrap();
        let other = |may_own| {
            layout
                .nodes
                .iter()
                .find(|node| node.kind.may_own() == may_own && node.name != owner)
                .unwrap()
                .name
                .clone()
        };

        let standby = other(true);
        let witness = other(false);
        let mut lab = Lab {
            test,
            owner,
            standby,
            witness,
        };
        lab.wait_for_leader();
        work(&mut lab).await;
        lab.test.stop().await;
    });
}

impl Lab {
    fn wait_for_leader(&self) {
        self.test.settle_leader();
        self.test.wait("the standby leads", SOON, |status| {
            status["leader"] == self.standby.as_str()
        });
    }

    fn expect_alarm(&self, name: &str) {
        retry(name, ALARM_TIMEOUT, || {
            let arrived = self.test.cluster.notified_alarms();
            arrived
                .contains(name)
                .then_some(())
                .ok_or(format!("the webhook has {arrived:?}"))
        });
    }

    /// Causes an alarm that is unrelated to the network.
    async fn expect_next_alarm(&mut self) {
        assert!(
            !self
                .test
                .cluster
                .notified_alarms()
                .contains("site-unhealthy")
        );

        let layout = self.test.cluster.layout();
        let site = &layout.node(&self.standby).unwrap().site;
        let instance = layout
            .instances
            .iter()
            .find(|instance| instance.site == *site)
            .unwrap()
            .name
            .clone();
        self.test
            .cluster
            .kill(&ProcessName::Instance(instance))
            .await
            .unwrap();
        self.expect_alarm("site-unhealthy");
    }

    async fn pull_cable(&mut self, node: NodeName, alarm: &str) {
        assert!(!self.test.cluster.notified_alarms().contains(alarm));
        self.test
            .cluster
            .add_network_fault(&node, NetworkFault::NoCarrier)
            .unwrap();
        self.expect_alarm(alarm);
        self.expect_next_alarm().await;
    }
}

#[test]
fn alarms_arrive_without_the_cable_of_the_leader() {
    in_lab(async |lab| lab.pull_cable(lab.standby.clone(), "node-unable").await);
}

#[test]
fn alarms_arrive_without_the_cable_of_the_owner() {
    in_lab(async |lab| lab.pull_cable(lab.owner.clone(), "node-unable").await);
}

#[test]
fn alarms_arrive_without_the_cable_of_the_witness() {
    in_lab(async |lab| lab.pull_cable(lab.witness.clone(), "node-degraded").await);
}

#[test]
fn alarms_arrive_from_a_leader_without_targets() {
    in_lab(async |lab| {
        let path = lab
            .test
            .cluster
            .directory()
            .join(lab.standby.as_str())
            .join("node.toml");
        let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        config.remove("notify").unwrap();

        fs::write(path, config.to_string()).unwrap();
        lab.test
            .cluster
            .terminate(&TestCluster::node(&lab.standby))
            .await
            .unwrap();
        lab.test.start_missing();
        lab.wait_for_leader();
        lab.expect_next_alarm().await;
    });
}
