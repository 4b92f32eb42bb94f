//! Restarts instances that read their announced address only at start-up: one per site at a time,
//! empty ones first.

use crate::tasks::Raft;
use crate::tasks::command::{self, CommandError};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use twinsite_announce::{AnnounceEndpoint, Instance, next_to_restart};
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress, rounds};
use twinsite_connector::{ConnectTarget, Connector, Purpose};
use twinsite_consensus::TokioRuntime;
use twinsite_model::dial::DialMap;
use twinsite_model::{NodeId, State, UpstreamName, Verdict};
use twinsite_node_config::config::{CommandLine, InstanceConfig};
use twinsite_rooms::Sessions;

/// Interval for checking whether a restart is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time that an instance must be next in line before its restart. Updates from other nodes take a
/// moment, and addresses may move back.
const RESTART_DELAY: Duration = Duration::from_secs(10);
/// Time after which an instance that no node has restarted is skipped in favour of the next one.
const TURN_TIMEOUT: Duration = Duration::from_mins(3);
/// Timeout for the restart command, and for the instance to respond afterwards.
const RESTART_TIMEOUT: Duration = Duration::from_mins(1);
/// Pause after a failed restart.
const RETRY_DELAY: Duration = Duration::from_mins(1);

/// Maximum size of the file with an instance's start address, in bytes.
const STARTED_BYTES_MAX: usize = 4_096;
/// Timeout of one attempt to connect to a restarted instance.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A local instance with its restart command.
struct RestartableInstance {
    upstream: UpstreamName,
    command: CommandLine,
    /// File with the address that the instance was last started with.
    started: PathBuf,
}

/// The instance that is next in line at this site, on whichever host.
struct Turn {
    upstream: UpstreamName,
    since: Instant,
}

/// Restarts this node's instances.
pub(crate) struct InstanceRestarter {
    me: NodeId,
    raft: Raft,
    sessions: Sessions,
    endpoint: AnnounceEndpoint,
    connector: Connector,
    instances: Vec<RestartableInstance>,
}

/// Why an instance was not restarted.
#[derive(Debug, thiserror::Error)]
enum InstanceRestartError {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("the instance did not accept connections within a minute after its restart")]
    Silent,
    #[error("{}: {source}", path.display())]
    Note { path: PathBuf, source: io::Error },
}

impl InstanceRestarter {
    /// Creates the restarter for the instances that have a restart command.
    pub(crate) fn new(
        me: NodeId,
        raft: Raft,
        sessions: Sessions,
        endpoint: AnnounceEndpoint,
        dial: DialMap,
        instances: &[InstanceConfig],
    ) -> Self {
        let instances = instances.iter().filter_map(|instance| {
            let mut started = instance.announced_file.clone().into_os_string();
            started.push(".started");
            let upstream = instance.upstream.clone();
            let command = instance.restart.clone()?;
            Some(RestartableInstance {
                upstream,
                command,
                started: started.into(),
            })
        });

        Self {
            me,
            raft,
            sessions,
            endpoint,
            connector: Connector::for_probes(dial),
            instances: instances.collect(),
        }
    }

    /// Restarts this host's instances that were started with an outdated address. An instance
    /// restarts once it has been next in line at its site for `RESTART_DELAY`.
    ///
    /// Returns only when cancelled, even on a host without instances, because the node exits if
    /// this task ends.
    pub(crate) async fn run(self, stop: CancellationToken) {
        if self.instances.is_empty() {
            return stop.cancelled().await;
        }

        let mut ticks = rounds(CHECK_INTERVAL);

        let mut turn: Option<Turn> = None;
        // Other hosts' instances that were not restarted in their turn, and must not block the
        // rest.
        let mut passed_over = BTreeSet::new();

        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            let Some(outdated) = stop.run_until_cancelled(self.outdated_instances()).await else {
                return;
            };

            record_task_progress();
            let next = self.next(&self.raft.state(), &outdated, &passed_over);
            // Another instance is next, so its wait begins. Once none is left, the skipped ones get
            // a new chance.
            if turn.as_ref().map(|turn| &turn.upstream) != next.as_ref() {
                turn = next.map(|upstream| Turn {
                    upstream,
                    since: Instant::now(),
                });
                if turn.is_none() {
                    passed_over.clear();
                }
                continue;
            }

            let Some(Turn { upstream, since }) = &turn else {
                continue;
            };

            // Another host's instance is restarted by its own node, which may be down.
            let local_instance = self
                .instances
                .iter()
                .find(|instance| instance.upstream == *upstream);
            let Some(instance) = local_instance else {
                if since.elapsed() > TURN_TIMEOUT {
                    passed_over.insert(upstream.clone());
                }
                continue;
            };

            if since.elapsed() < RESTART_DELAY {
                continue;
            }
            let Some(address) = outdated.get(upstream) else {
                continue;
            };

            if self
                .restart_or_pause(instance, address, &stop)
                .await
                .is_none()
            {
                return;
            }

            // The next turn waits anew, even if it is the same instance's after a failure.
            turn = None;
        }
    }

    /// Restarts an instance, which then announces `address`, and pauses after a failure. Returns
    /// `None` if the node stops meanwhile.
    async fn restart_or_pause(
        &self,
        instance: &RestartableInstance,
        address: &str,
        stop: &CancellationToken,
    ) -> Option<()> {
        let upstream = &instance.upstream;
        tracing::warn!(
            %upstream,
            address,
            "restarting meeting instance to change its announced address"
        );

        let listening = async {
            timeout(RESTART_TIMEOUT, self.wait_until_listening(upstream))
                .await
                .is_ok()
        };
        let done = stop
            .run_until_cancelled(instance.restart(address, listening))
            .await?;

        let outcome = if done.is_ok() { "done" } else { "failed" };
        metrics::counter!("twinsite_instance_restarts_total", "outcome" => outcome).increment(1);
        if let Err(error) = done {
            tracing::error!(%upstream, %error, "meeting instance restart failed");
            stop.run_until_cancelled(sleep(RETRY_DELAY)).await?;
        }
        Some(())
    }

    /// Returns the local instances that were started with an outdated address, each with the
    /// correct one. Also reports each instance's address to the endpoint, because the instance
    /// cannot.
    async fn outdated_instances(&self) -> BTreeMap<UpstreamName, String> {
        let mut outdated = BTreeMap::new();
        for instance in &self.instances {
            let Some(wanted) = self.endpoint.published(&instance.upstream) else {
                continue;
            };
            let started = instance.start_address(&wanted).await;
            self.endpoint
                .record_report(&instance.upstream, started.clone(), 10 * CHECK_INTERVAL);
            if started != wanted {
                outdated.insert(instance.upstream.clone(), wanted);
            }
        }
        outdated
    }

    /// Returns the instance of this site that must restart next, on whichever host. `mine` has the
    /// outdated instances of this host.
    ///
    /// Every node makes this choice from shared data, so that they need no coordination.
    /// The outdated instance with the fewest participants comes first. The result is `None` if no
    /// instance is outdated, if another has just gone down, or with the policy `observe_only`.
    fn next(
        &self,
        state: &State,
        mine: &BTreeMap<UpstreamName, String>,
        passed_over: &BTreeSet<UpstreamName>,
    ) -> Option<UpstreamName> {
        let spec = state
            .spec
            .as_ref()
            .filter(|spec| !spec.policy.observe_only)?;
        let site = &spec.node(self.me)?.site;
        let expected = state.expected_announcement(site);
        // The verdicts have the cluster's time, which may be ahead of this host's clock.
        let now = TokioRuntime::wall_now().max(state.wall);
        let connections = self.sessions.connections();

        let is_ours =
            |upstream: &UpstreamName| self.instances.iter().any(|ours| ours.upstream == *upstream);

        let instances = spec
            .http_upstreams()
            .filter(|upstream| upstream.site == *site)
            .map(|upstream| {
                let name = &upstream.name;
                let announced = state.announced.get(name).map(|record| record.address);

                // An instance is wrong if it announces an outdated address. For another host's,
                // only the state shows that.
                let is_wrong = if is_ours(name) {
                    mine.contains_key(name)
                } else {
                    announced.is_some() && announced != expected && !passed_over.contains(name)
                };

                // Another instance that has just gone down may be restarting, which delays the next
                // turn.
                let down = state
                    .verdicts
                    .get(name)
                    .filter(|record| record.health == Verdict::Unhealthy);
                let down_for =
                    down.map(|record| Duration::from_millis(now.0.saturating_sub(record.since.0)));
                // Each node counts only its own connections to the instance.
                let people = connections
                    .values()
                    .filter_map(|counts| counts.upstreams.get(name))
                    .sum();

                Instance {
                    upstream: name.clone(),
                    is_wrong,
                    down_for,
                    people,
                }
            });
        next_to_restart(&instances.collect::<Vec<_>>()).cloned()
    }

    /// Completes when the instance accepts connections.
    async fn wait_until_listening(&self, upstream: &UpstreamName) {
        loop {
            sleep(CHECK_INTERVAL / 2).await;
            let state = self.raft.state();
            let Some(upstream) = state.spec.as_ref().and_then(|spec| spec.upstream(upstream))
            else {
                return;
            };

            let target = ConnectTarget::cleartext(&*upstream.address);
            if self
                .connector
                .connect(&target, Purpose::Requests, CONNECT_TIMEOUT)
                .await
                .is_ok()
            {
                return;
            }
        }
    }
}

impl RestartableInstance {
    /// Returns the address that the instance was started with. An instance that was never restarted
    /// from here is assumed to have started with the `current` one.
    async fn start_address(&self, current: &str) -> String {
        let path = self.started.clone();
        let text =
            spawn_blocking(move || twinsite_diagnostics::read_text(&path, STARTED_BYTES_MAX).ok())
                .await;
        let text = text.ok().flatten().unwrap_or_default();
        if !text.trim().is_empty() {
            return text.trim().to_owned();
        }

        if let Err(error) = self.record_start_address(current).await {
            tracing::warn!(
                upstream = %self.upstream,
                %error,
                "instance start address not recorded"
            );
        }

        current.to_owned()
    }

    async fn record_start_address(&self, address: &str) -> Result<(), InstanceRestartError> {
        let path = self.started.clone();
        let text = format!("{address}\n");
        let written = tokio::fs::write(&path, text).await;
        written.map_err(|source| InstanceRestartError::Note { path, source })
    }

    /// Runs the restart command. `listens` then returns whether the instance accepts connections in
    /// time.
    async fn restart(
        &self,
        address: &str,
        listens: impl Future<Output = bool>,
    ) -> Result<(), InstanceRestartError> {
        command::run(&self.command, &[], RESTART_TIMEOUT).await?;
        // A slow instance has the new address too. Another restart would only delay it.
        self.record_start_address(address).await?;
        if listens.await {
            Ok(())
        } else {
            Err(InstanceRestartError::Silent)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(folder: &tempfile::TempDir, script: &str) -> RestartableInstance {
        let command = CommandLine {
            program: "sh".to_owned(),
            arguments: vec!["-c".to_owned(), script.to_owned()],
        };
        RestartableInstance {
            upstream: "meet-1".parse().unwrap(),
            command,
            started: folder.path().join("started"),
        }
    }

    #[tokio::test]
    async fn a_command_may_write_more_than_a_pipe_holds() {
        let folder = tempfile::tempdir().unwrap();
        let instance = instance(
            &folder,
            "echo no such unit >&2; head -c 1000000 /dev/zero >&2; exit 5",
        );
        assert_eq!(instance.start_address("192.0.2.1").await, "192.0.2.1");

        let error = instance
            .restart("192.0.2.2", async { true })
            .await
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "`sh` ended with exit status: 5: no such unit"
        );
        assert_eq!(instance.start_address("192.0.2.2").await, "192.0.2.1");
    }

    #[tokio::test]
    async fn an_instance_that_listens_late_counts_as_restarted() {
        let folder = tempfile::tempdir().unwrap();
        let instance = instance(&folder, "true");
        assert_eq!(instance.start_address("192.0.2.1").await, "192.0.2.1");
        let result = instance.restart("192.0.2.2", async { false }).await;
        assert!(
            matches!(result, Err(InstanceRestartError::Silent)),
            "{result:?}"
        );
        assert_eq!(instance.start_address("192.0.2.2").await, "192.0.2.2");
    }
}
