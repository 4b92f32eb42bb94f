//! A cluster with a managed Redis, the default timings and the default timeout of commands.
//!
//! The cluster runs in network namespaces. So the kernel retransmits what a cut has dropped, which
//! the relays on loopback addresses do not.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;
use tokio::runtime::Runtime;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_lab::lab::{LabHost, LabNetwork};
use twinsite_lab::layout::Layout;
use twinsite_lab::process::{ClusterOptions, Launcher};
use twinsite_lab::wan::LinkShape;
use twinsite_model::{NodeName, Profile};
use twinsite_tests::{
    RedisClient, TestCluster, all_are_reporting, exits, in_namespace, lab_is_possible, program,
    require, retry, run, smallest_shape, wait_until,
};

pub(super) const SOON: Duration = Duration::from_secs(60);
/// One-way delay between sites. It keeps commands and replies in flight when a fault begins.
const LINK_DELAY: Duration = Duration::from_millis(5);

/// The endpoint of one host.
#[derive(Clone)]
pub(super) struct Endpoint {
    namespace: String,
    pub address: SocketAddr,
}

impl Endpoint {
    pub(super) fn connect(&self) -> RedisClient {
        let address = self.address;
        in_namespace(&self.namespace, move || RedisClient::connect(address)).unwrap()
    }

    /// Returns a command that runs a program on this endpoint's host.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace, program]);
        command
    }
}

pub(super) struct RedisLab {
    pub test: TestCluster,
    pub endpoints: BTreeMap<NodeName, Endpoint>,
    /// The processes of reloaded nodes, which are no children of the test.
    successors: BTreeMap<NodeName, Pid>,
    runtime: Runtime,
}

impl RedisLab {
    /// Starts one node at each site and a witness, or skips the test. The calling thread stays in
    /// the lab's network.
    pub(super) fn start() -> Option<Self> {
        require("redis-server")?;
        if !lab_is_possible() {
            return None;
        }

        let shape = ClusterShape {
            managed_redis: true,
            ..smallest_shape()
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
        let endpoints = endpoints(&layout, network.hosts());

        let runtime = Runtime::new().unwrap();
        let test = runtime.block_on(TestCluster::start_as(ClusterOptions {
            launcher: Launcher::new(program()),
            directory: None,
            profile: Profile::Wan,
            shape,
            store: StoreChoice::Embedded,
            lab: Some(network),
        }));

        let lab = Self {
            test,
            endpoints,
            successors: BTreeMap::new(),
            runtime,
        };
        lab.heal();
        lab.settle();
        Some(lab)
    }

    /// Waits until `twinsite redis show --json` meets a condition, and returns that output.
    pub(super) fn show_when(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        retry(what, SOON, || {
            self.test.ask(&["redis", "show", "--json"]).json_if(&wanted)
        })
    }

    /// Waits until all nodes report and the primary has a replica. Returns the primary's node.
    pub(super) fn settle(&self) -> NodeName {
        self.test.wait("every node", SOON, all_are_reporting);
        let shown = self.show_when("a pair of servers", |shown| {
            let are_linked = (0..2).all(|server| shown["servers"][server]["linked"] == true);
            are_linked && shown["primary"]["paired"] == true && shown["changing"].is_null()
        });
        shown["primary"]["node"].as_str().unwrap().parse().unwrap()
    }

    /// Returns the node beside the other server.
    pub(super) fn other(&self, node: &NodeName) -> NodeName {
        self.endpoints
            .keys()
            .find(|other| *other != node)
            .unwrap()
            .clone()
    }

    /// Connects directly to the server beside a node.
    pub(super) fn server(&self, node: &NodeName) -> RedisClient {
        let mut servers = self.test.cluster.layout().managed_servers();
        let (_, address) = servers.find(|(host, _)| host.name == *node).unwrap();
        Endpoint {
            address,
            ..self.endpoints[node].clone()
        }
        .connect()
    }

    pub(super) fn wait_for_primary(&self, node: &NodeName) {
        self.show_when("the change of primary", |shown| {
            shown["primary"]["node"] == node.as_str()
        });
    }

    pub(super) fn switch_to(&self, node: &NodeName) {
        self.test
            .ask(&["redis", "switch", node.as_str()])
            .assert_success();
        self.wait_for_primary(node);
    }

    pub(super) fn wait_until_ready_for_moves(&self) {
        wait_until("the standby is ready", SOON, || {
            self.test.is_ready_for_moves()
        });
    }

    /// Cuts the links between the sites of the nodes that `is_cut` selects, and heals the others.
    pub(super) fn cut(&self, is_cut: impl Fn(&NodeName, &NodeName) -> bool) {
        self.shape_links(is_cut, None);
    }

    /// Limits every link to this many bytes per second.
    pub(super) fn narrow(&self, rate: u64) {
        self.shape_links(|_, _| false, Some(rate));
    }

    fn shape_links(&self, is_cut: impl Fn(&NodeName, &NodeName) -> bool, rate: Option<u64>) {
        let nodes = &self.test.cluster.layout().nodes;
        for from in nodes {
            for to in nodes.iter().filter(|to| to.site != from.site) {
                let shape = LinkShape {
                    cut: is_cut(&from.name, &to.name) || is_cut(&to.name, &from.name),
                    delay: LINK_DELAY,
                    rate,
                    ..LinkShape::default()
                };
                self.test
                    .cluster
                    .set_link(&from.site, &to.site, shape)
                    .unwrap();
            }
        }
    }

    pub(super) fn heal(&self) {
        self.cut(|_, _| false);
    }

    pub(super) fn reload(&mut self, node: &NodeName) {
        let config = self
            .test
            .cluster
            .directory()
            .join(node.as_str())
            .join("node.toml");
        // A node refuses a reload while the cluster still recovers from an earlier fault.
        let message = retry("a reload", SOON, || {
            let output = run(&["reload", "--config", config.to_str().unwrap()]);
            (output.code == 0).then_some(output.out).ok_or(output.err)
        });

        let pid = message.split([' ', ';']).find_map(|word| word.parse().ok());
        self.successors
            .insert(node.clone(), pid.and_then(Pid::from_raw).unwrap());
        self.test.expect_exit(&TestCluster::node(node));
    }

    pub(super) fn kill(&mut self, process: &ProcessName) {
        if let ProcessName::Node(node) = process
            && let Some(successor) = self.successors.remove(node)
        {
            kill_process(successor, Signal::KILL).unwrap();
        } else {
            self.runtime
                .block_on(self.test.cluster.kill(process))
                .unwrap();
        }
    }

    pub(super) fn restart(&mut self, process: &ProcessName) {
        let _entered = self.runtime.enter();
        self.test.cluster.start_process(process).unwrap();
    }
}

impl Drop for RedisLab {
    /// Keeps the logs of a failed test. It prints their crashes and kills, because a reloaded node
    /// is no child whose exit the test would notice.
    #[allow(clippy::print_stdout, reason = "the logs explain a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(folder) = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))
        {
            let folder = folder.keep();
            for process in self.test.cluster.processes() {
                let name = format!("{process}.log").replace(' ', "-");
                drop(std::fs::copy(
                    self.test.cluster.log(&process),
                    folder.join(name),
                ));
            }

            for exit in exits::in_logs(&folder, false) {
                println!("{exit}");
            }
            println!("the logs are in {}", folder.display());
        }
    }
}

fn endpoints(layout: &Layout, hosts: &[LabHost]) -> BTreeMap<NodeName, Endpoint> {
    let endpoints = layout.managed_servers().map(|(node, _)| {
        let host = hosts.iter().find(|host| host.name == node.name.as_str());
        let endpoint = Endpoint {
            namespace: host.unwrap().namespace.clone(),
            address: layout.endpoint(node).unwrap(),
        };
        (node.name.clone(), endpoint)
    });
    endpoints.collect()
}
