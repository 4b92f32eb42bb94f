//! A cluster in network namespaces, started by `twinsite lab up`.

use crate::{
    CommandOutput, exits, in_namespace, metric, owner, program, retry, run, run_command, wait_until,
};
use parking_lot::Mutex;
use serde_json::Value;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use twinsite_lab::layout::{Layout, METRICS_PORT};

/// A lab that is shut down on drop. Its test fails if a process exits without an order.
pub struct PersistentLab {
    /// Its name, which is unique on this machine.
    pub name: String,
    /// The output of `lab up --json`.
    pub up: Value,
    /// The nodes that the test has frozen. Their guardians may kill them.
    frozen: Mutex<Vec<String>>,
}

impl PersistentLab {
    /// The name of a lab of this test process.
    pub fn name(suffix: &str) -> String {
        format!("test-{}-{suffix}", std::process::id())
    }

    /// Starts a lab with these options and environment variables.
    #[track_caller]
    pub fn up(suffix: &str, options: &[&str], environment: &[(&str, &str)]) -> Self {
        let name = Self::name(suffix);
        let mut command = Command::new(program());
        command
            .args(["lab", "up", "--embedded", "--json", "--name", &name])
            .args(options);
        command.envs(environment.iter().copied());
        Self {
            up: run_command(command).assert_success().json(),
            name,
            frozen: Mutex::default(),
        }
    }

    pub fn namespace(&self, host: &str) -> String {
        format!("twinsite-lab-{}-{host}", self.up["pid"])
    }

    /// Applies a specification. Retries, because a new cluster first commits the newest format.
    ///
    /// # Panics
    /// If the cluster keeps rejecting it.
    pub fn apply(&self, spec: &twinsite_model::ClusterSpec) {
        let file = self.directory().join("applied.toml");
        let text = twinsite_model::spec::to_toml(spec).unwrap_or_else(|error| panic!("{error}"));
        std::fs::write(&file, text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        retry("apply", Duration::from_mins(1), || {
            let output = self.ask(&["apply", &file.display().to_string()]);
            if output.code == 0 {
                Ok(())
            } else {
                Err(output.out + &output.err)
            }
        });
    }

    /// The folder with the files of the cluster.
    pub fn directory(&self) -> PathBuf {
        self.up["directory"].as_str().unwrap_or_default().into()
    }

    /// Runs `twinsite lab VERB` for this lab.
    pub fn control(&self, verb: &str, arguments: &[&str]) -> CommandOutput {
        if verb == "freeze" {
            self.frozen
                .lock()
                .extend(arguments.iter().map(ToString::to_string));
        }
        run(&[&["lab", verb, "--name", &self.name], arguments].concat())
    }

    /// Runs `twinsite lab VERB`, which must succeed. Returns its output.
    #[track_caller]
    pub fn done(&self, verb: &str, arguments: &[&str]) -> String {
        self.control(verb, arguments).assert_success().out
    }

    /// Runs a program in the network of a host. It must succeed. Returns its output.
    #[track_caller]
    pub fn run_on(&self, host: &str, line: &str) -> String {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.namespace(host)])
            .args(line.split(' '));
        run_command(command).assert_success().out
    }

    /// Runs a command of an operator against the cluster.
    pub fn ask(&self, arguments: &[&str]) -> CommandOutput {
        run(&[
            arguments,
            &[
                "--client",
                self.up["client_file"].as_str().unwrap_or_default(),
            ],
        ]
        .concat())
    }

    /// Waits for a `status --json` with a quorum that meets a condition.
    #[track_caller]
    pub fn wait(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        retry(what, Duration::from_mins(1), || {
            self.ask(&["status", "--json"]).json_if(&wanted)
        })
    }

    /// Waits until each possible successor of the owner knows the connections that are open now.
    ///
    /// A count alone would not show that, because the nodes' probes are connections too. But the
    /// replication keeps the order, so this waits for many later connections.
    ///
    /// # Panics
    /// If the floating IP refuses them.
    pub fn wait_for_replicated_connections(&self, layout: &Layout, owner: &str) {
        /// More than all other connections of a test.
        const LATER: u32 = 128;

        let others = layout
            .nodes
            .iter()
            .filter(|node| node.kind.may_own() && node.name.as_str() != owner);
        let others: Vec<_> = others
            .map(|node| SocketAddr::new(node.ip, METRICS_PORT))
            .collect();
        let floating = layout.floating;
        in_namespace(&self.namespace("clients"), move || {
            let connect = |_| {
                TcpStream::connect(floating).unwrap_or_else(|error| panic!("{floating}: {error}"))
            };
            let _later: Vec<_> = (0..LATER).map(connect).collect();
            for node in others {
                wait_until(
                    "the successors know the connections",
                    Duration::from_mins(1),
                    || {
                        metric(node, "twinsite_connections_noted{of=\"other_nodes\"}")
                            >= Some(LATER.into())
                    },
                );
            }
        });
    }

    /// Waits until the floating IP has an owner, and returns its name.
    #[track_caller]
    pub fn owner(&self) -> String {
        owner(&self.wait("an owner", |status| owner(status).is_some())).unwrap_or_default()
    }
}

impl Drop for PersistentLab {
    fn drop(&mut self) {
        let mut found = Vec::new();
        for host in std::fs::read_dir(self.directory())
            .into_iter()
            .flatten()
            .flatten()
        {
            let was_frozen = self
                .frozen
                .lock()
                .iter()
                .any(|node| host.file_name() == node.as_str());
            found.extend(exits::in_logs(&host.path(), was_frozen));
        }

        self.control("down", &[]);
        exits::fail_for(&found);
    }
}
