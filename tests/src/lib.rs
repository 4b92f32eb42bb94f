//! End-to-end tests of whole processes.
//!
//! This library has the shared helpers: it locates the program, and starts and queries clusters.

#![allow(clippy::panic, reason = "a test's tools end the test")]

mod drill;
pub mod exits;
mod lab_support;
mod lone;
mod machine;
mod managed_redis;
mod ordinary_user;
mod persistent_lab;
mod probe;
mod scripts;
mod socketio;

pub use drill::{assert_drill_holds, run_drill};
pub use lab_support::{in_namespace, lab_is_possible, lab_namespaces, metric};
pub use lone::LoneNode;
pub use machine::DebianContainer;
pub use managed_redis::{REDIS_COMMAND_TIMEOUT, RedisClient};
pub use ordinary_user::OrdinaryUser;
pub use persistent_lab::PersistentLab;
pub use probe::{http_get, http_ok, retry, wait_until};
pub use scripts::installed_scripts;
pub use socketio::SocketIo;
pub use twinsite_test_support::{is_strict, pause_limit, require, require_file, skip, time_limit};

use serde_json::Value;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use twinsite_api::{Client, ClientOptions, ClientTls};
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_lab::layout::{Layout, NodeLayout};
use twinsite_lab::process::{Cluster, ClusterOptions, Launcher};
use twinsite_model::{NodeName, Profile};

/// Time in which a process must exit after the test has provoked that.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the folder of the programs that were built together with this test.
pub fn build_folder() -> PathBuf {
    let test = std::env::current_exe().unwrap_or_default();
    test.ancestors().nth(2).unwrap_or(Path::new(".")).to_owned()
}

/// Path of the program: `TWINSITE_PROGRAM`, or else the one built in the same profile as this test.
///
/// # Panics
/// If it was not built.
pub fn program() -> PathBuf {
    let program = std::env::var_os("TWINSITE_PROGRAM")
        .map_or_else(|| build_folder().join("twinsite"), PathBuf::from);
    assert!(
        program.exists(),
        "{}: build it first: cargo build --workspace",
        program.display()
    );
    program
}

/// Number of repetitions: the environment variable's value, or `sample`.
pub fn count(variable: &str, sample: usize) -> usize {
    std::env::var(variable)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(sample)
}

/// Returns the lines of the shell blocks in a page of the manual, without their comments.
pub fn shell_lines(page: &str) -> impl Iterator<Item = &str> {
    let blocks = page
        .split("```sh\n")
        .skip(1)
        .filter_map(|block| block.split("```").next());
    blocks
        .flat_map(str::lines)
        .filter_map(|line| line.split(" #").next())
        .map(str::trim)
}

/// Returns the timings for a test that works with any. With `lan`, a cluster needs the machine to
/// itself.
pub fn profile() -> Profile {
    if is_strict() {
        Profile::Lan
    } else {
        Profile::Wan
    }
}

/// One node and one meeting instance at each site, and the witness.
pub fn smallest_shape() -> ClusterShape {
    ClusterShape {
        nodes_per_site: 1,
        instances_per_site: 1,
        ..ClusterShape::default()
    }
}

/// Output and exit code of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
    /// The exit code; -1 if a signal ended it.
    pub code: i32,
}

impl CommandOutput {
    fn new(output: &Output) -> Self {
        Self {
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
            code: output.status.code().unwrap_or(-1),
        }
    }

    /// Asserts a failure with a one-line error that contains all these parts. Log lines, which
    /// begin with a time, are ignored.
    ///
    /// # Panics
    /// If the assertion fails.
    #[track_caller]
    pub fn assert_one_line(&self, wanted: &[&str]) {
        assert_ne!(self.code, 0, "{self:?}");
        let is_log = |line: &str| {
            line.starts_with(|first: char| first.is_ascii_digit()) && line.contains("Z ERROR ")
        };
        let lines: Vec<_> = self.err.lines().filter(|line| !is_log(line)).collect();
        let [line] = lines.as_slice() else {
            panic!("one line of error, please: {self:?}")
        };

        assert!(line.starts_with("twinsite: "), "{line}");
        for part in wanted {
            assert!(line.contains(part), "{part:?} is missing in: {line}");
        }
        assert!(!self.err.contains("panicked"), "{self:?}");
    }

    /// Asserts exit code 0.
    #[track_caller]
    #[allow(clippy::return_self_not_must_use, reason = "most callers only assert")]
    pub fn assert_success(self) -> Self {
        assert_eq!(self.code, 0, "{self:?}");
        self
    }

    /// The JSON of a successful command if it meets a condition, or else all output.
    pub fn json_if(self, wanted: impl Fn(&Value) -> bool) -> Result<Value, String> {
        (self.code == 0)
            .then(|| self.json())
            .filter(wanted)
            .ok_or(self.out + &self.err)
    }

    /// Standard output as JSON.
    ///
    /// # Panics
    /// If it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Runs the program to completion, for at most three minutes.
///
/// # Panics
/// If it cannot be started or times out.
pub fn run(arguments: &[&str]) -> CommandOutput {
    let mut command = Command::new(program());
    command.args(arguments);
    run_command(command)
}

/// Runs a command to completion, for at most three minutes.
///
/// # Panics
/// If it cannot be started or times out.
pub fn run_command(command: Command) -> CommandOutput {
    run_command_within(command, Duration::from_mins(3))
}

/// Like [`run_command`], with another deadline.
pub fn run_command_within(mut command: Command, limit: Duration) -> CommandOutput {
    if command.get_envs().all(|(name, _)| name != "RUST_LOG") {
        command.env("RUST_LOG", "error");
    }
    command.env_remove("TWINSITE_CLIENT");

    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{error}"));
    let pid = rustix::process::Pid::from_child(&child);
    let (sender, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = ended.recv_timeout(limit) else {
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).ok();
        panic!("{command:?} did not end within {limit:?}");
    };
    CommandOutput::new(&output.unwrap_or_else(|error| panic!("{command:?}: {error}")))
}

/// A running cluster with an operator's client file. Its test fails if a process exits without an
/// order.
pub struct TestCluster {
    pub cluster: Cluster,
    client: PathBuf,
}

impl TestCluster {
    /// Starts the [smallest](smallest_shape) cluster that can fail over, with the default timings.
    ///
    /// # Panics
    /// If it does not become healthy.
    pub async fn start_small() -> Self {
        Self::start_shaped(StoreChoice::Embedded, Profile::Wan, smallest_shape()).await
    }

    /// Starts the standard cluster and waits until it is healthy.
    ///
    /// # Panics
    /// If it does not become healthy.
    pub async fn start(store: StoreChoice) -> Self {
        Self::start_with(store, profile()).await
    }

    /// Starts the standard cluster with a timing profile. Slow profiles suit tests that do not
    /// measure speed.
    ///
    /// # Panics
    /// If it does not become healthy.
    pub async fn start_with(store: StoreChoice, profile: Profile) -> Self {
        Self::start_shaped(store, profile, ClusterShape::default()).await
    }

    /// Starts a cluster of the given shape.
    ///
    /// # Panics
    /// If it does not become healthy.
    pub async fn start_shaped(store: StoreChoice, profile: Profile, shape: ClusterShape) -> Self {
        let options = ClusterOptions {
            launcher: Launcher::new(program()),
            directory: None,
            profile,
            shape,
            store,
            lab: None,
        };
        let lab = Self::start_as(options).await;
        wait_until("every standby is ready", Duration::from_mins(1), || {
            lab.is_ready_for_moves()
        });
        lab
    }

    /// Whether the leader accepts a move to any node. The address is served earlier, as soon as one
    /// node is ready.
    pub fn is_ready_for_moves(&self) -> bool {
        let all = |list: &Value, holds: &dyn Fn(&Value) -> bool| {
            list.as_array().is_some_and(|list| list.iter().all(holds))
        };
        let explained = self.ask(&["explain", "--json"]);
        explained.code == 0
            && all(&explained.json(), &|ip| {
                ip["moving"].is_null() && all(&ip["candidates"], &|node| node["unfit"].is_null())
            })
            && self.status().is_some_and(|status| {
                all(&status["upstreams"], &|upstream| {
                    upstream["verdict"] == "healthy"
                })
            })
    }

    /// Moves the leadership away from the owner's site, so that the cluster does not do that in the
    /// middle of a test.
    pub fn settle_leader(&self) {
        const TIMEOUT: Duration = Duration::from_secs(30);

        let layout = self.cluster.layout();
        let owner = owner(&self.wait("an owner", TIMEOUT, |status| owner(status).is_some()));
        let site = layout
            .nodes
            .iter()
            .find(|node| owner.as_deref() == Some(node.name.as_str()))
            .map(|node| &node.site);
        let standby = layout
            .nodes
            .iter()
            .find(|node| node.kind.may_own() && Some(&node.site) != site);

        let standby = standby
            .unwrap_or_else(|| panic!("no standby at another site"))
            .name
            .as_str();
        wait_until("the standby leads", TIMEOUT, || {
            self.ask(&["members", "lead", standby]).code == 0
        });
        wait_until("the leader is ready", TIMEOUT, || self.is_ready_for_moves());
    }

    /// Starts a cluster with these options.
    ///
    /// # Panics
    /// If it does not become healthy.
    pub async fn start_as(options: ClusterOptions) -> Self {
        let cluster = Cluster::start(options, &mut |_| {})
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        let client = write_client_file(cluster.directory(), cluster.layout());
        Self { cluster, client }
    }

    /// Runs a CLI command against the cluster.
    pub fn ask(&self, arguments: &[&str]) -> CommandOutput {
        let client = self.client.display().to_string();
        run(&[arguments, &["--client", &client]].concat())
    }

    /// Returns the operator's TLS credentials and the cluster's CA.
    ///
    /// # Panics
    /// If the cluster's files are missing.
    pub fn tls(&self) -> ClientTls {
        let read = |file: &str| {
            let path = self.cluster.directory().join(file);
            fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
        };
        ClientTls {
            ca: read("ca.pem"),
            cert: read("operator.pem"),
            key: read("operator.key"),
        }
    }

    /// The domain name in every node's certificate.
    pub fn domain(&self) -> String {
        format!("{}.twinsite.internal", self.cluster.layout().cluster)
    }

    /// Returns an API client that uses these nodes.
    ///
    /// # Panics
    /// If its certificates are unusable.
    pub fn client(&self, nodes: &[NodeLayout]) -> Client {
        let endpoints = nodes
            .iter()
            .map(|node| self.cluster.layout().api(node))
            .collect();
        let options = ClientOptions::new(endpoints, self.tls(), self.domain());
        Client::new(options).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns `status --json`; `None` while no node with a quorum responds.
    pub fn status(&self) -> Option<Value> {
        let output = self.ask(&["status", "--json"]);
        (output.code == 0).then(|| output.json())
    }

    /// Waits until `status` meets a condition.
    ///
    /// # Panics
    /// If it times out.
    pub fn wait(&self, what: &str, timeout: Duration, wanted: impl Fn(&Value) -> bool) -> Value {
        retry(what, timeout, || {
            self.ask(&["status", "--json"]).json_if(&wanted)
        })
    }

    /// Starts every process that the test has ended.
    ///
    /// # Panics
    /// If a process cannot be started, or has exited unexpectedly.
    pub fn start_missing(&mut self) {
        self.assert_no_unordered_exit();
        for process in self.cluster.processes() {
            self.cluster
                .start_process(&process)
                .unwrap_or_else(|error| panic!("{error}"));
        }
    }

    /// Waits until a process exits by itself, which the test has provoked.
    ///
    /// # Panics
    /// If it keeps running, or another process has exited.
    #[track_caller]
    pub fn expect_exit(&mut self, process: &ProcessName) {
        wait_until("the exit", EXIT_TIMEOUT, || !self.cluster.runs(process));

        let exits = self.cluster.take_unordered_exits();
        assert!(
            exits.iter().all(|exit| exit.process == *process),
            "{exits:?}"
        );
    }

    /// Checks that another program of the test has killed every node, and that no node had exited
    /// before that.
    ///
    /// # Panics
    /// If any exit has another cause.
    pub fn expect_all_nodes_killed(&mut self) {
        let nodes = self.cluster.layout().nodes.clone();
        for node in &nodes {
            wait_until("the exit", EXIT_TIMEOUT, || {
                !self.cluster.runs(&Self::node(&node.name))
            });
            exits::fail_for(&exits::in_logs(
                &self.cluster.directory().join(node.name.as_str()),
                false,
            ));
        }

        for exit in self.cluster.take_unordered_exits() {
            let was_killed = exit.ended.signal() == Some(rustix::process::Signal::KILL.as_raw());
            assert!(
                was_killed && matches!(exit.process, ProcessName::Node(_)),
                "{exit}"
            );
        }
    }

    /// Kills all processes, and waits for them.
    ///
    /// # Panics
    /// If a process has exited unexpectedly.
    pub async fn stop(mut self) {
        let all = self.cluster.processes();
        self.cluster
            .kill_all(&all)
            .await
            .unwrap_or_else(|error| panic!("{error}"));
    }

    fn assert_no_unordered_exit(&mut self) {
        let exits = self.cluster.take_unordered_exits();
        let described = exits.iter().map(|exit| {
            format!(
                "{exit}:\n{}",
                exits::last_lines(&self.cluster.log(&exit.process))
            )
        });
        exits::fail_for(&described.collect::<Vec<_>>());
    }

    pub fn node(name: &NodeName) -> ProcessName {
        ProcessName::Node(name.clone())
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.assert_no_unordered_exit();
    }
}

/// The name of the floating IP's owner.
pub fn owner(status: &Value) -> Option<String> {
    Some(
        status["floating_ips"][0]["owner"]["node"]
            .as_str()?
            .to_owned(),
    )
}

/// Whether a node's reports reach the leader.
pub fn is_reporting(status: &Value, name: &str) -> bool {
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    nodes.any(|node| node["name"] == name && node["heard"] == true)
}

/// Whether every node's reports reach the leader.
pub fn all_are_reporting(status: &Value) -> bool {
    status["nodes"]
        .as_array()
        .is_some_and(|nodes| nodes.iter().all(|node| node["heard"] == true))
}

fn write_client_file(directory: &Path, layout: &Layout) -> PathBuf {
    let path = directory.join("client.toml");
    fs::write(&path, client_file(layout, &layout.nodes)).unwrap_or_else(|error| panic!("{error}"));
    path
}

/// Returns the text of a client file for these nodes.
fn client_file(layout: &Layout, nodes: &[NodeLayout]) -> String {
    let endpoints: Vec<_> = nodes
        .iter()
        .map(|node| format!("\"{}\"", layout.api(node)))
        .collect();
    format!(
        "cluster = \"{}\"\n\
         endpoints = [{}]\n\n\
         [tls]\n\
         ca = \"ca.pem\"\n\
         cert = \"operator.pem\"\n\
         key = \"operator.key\"\n",
        layout.cluster,
        endpoints.join(", ")
    )
}
