//! A simulated provider that routes the floating address of a lab. It runs in the clients'
//! namespace. Every host that may own the address always has it, and clients reach the host to
//! which the provider routes it.

use crate::lab::LabNetwork;
use crate::layout::{Layout, NodeLayout};
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use twinsite_drill::measure::hosts::Period;
use twinsite_drill::scenario::provider_plan::{ProviderFaultSpec, ProviderPlan};
use twinsite_model::NodeName;
use twinsite_model::spec::ServerName;
use twinsite_provider_simulator::{
    Address, Config, Delay, PORT, SimulatedProvider as Api, SimulatedServer, Simulator,
    SimulatorStartError,
};

#[derive(Debug, thiserror::Error)]
pub enum LabProviderError {
    /// The provider cannot be started.
    #[error("the simulated provider cannot start: {0}")]
    Start(#[from] SimulatorStartError),
    /// A name is invalid, which is a bug in this program.
    #[error("the simulated provider cannot start: {0}")]
    Name(String),
    /// The provider does not support this fault.
    #[error("the simulated provider: {0}")]
    Fault(String),
}

/// The settings and credentials with which nodes call the provider.
pub(crate) struct Access {
    /// The section of `node.toml`.
    pub(crate) section: &'static str,
    /// The section's keys. Files are in the folder [`Access::FOLDER`], next to the node's own
    /// folder.
    pub(crate) keys: BTreeMap<&'static str, String>,
    pub(crate) files: Vec<(&'static str, String)>,
}

impl Access {
    pub(crate) const FOLDER: &'static str = "provider";
}

/// The running simulated provider.
pub struct LabProvider {
    simulator: Simulator,
    /// The highest number of a permanent fault. Faults with higher numbers belong to a drill.
    usual_faults: u64,
    nodes: BTreeMap<ServerName, NodeName>,
}

impl fmt::Debug for LabProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provider")
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

impl LabProvider {
    /// Starts the provider and routes the address to the first host.
    pub async fn start(
        plan: &ProviderPlan,
        layout: &Layout,
        lab: &LabNetwork,
    ) -> Result<Self, LabProviderError> {
        let wrong = |error: &dyn fmt::Display| LabProviderError::Name(error.to_string());
        let owners: Vec<_> = layout
            .nodes
            .iter()
            .filter(|node| node.kind.may_own())
            .collect();
        let mut servers = Vec::new();
        let mut nodes = BTreeMap::new();
        for node in owners {
            let name = server_name(plan.api, layout, node);
            nodes.insert(name.clone(), node.name.clone());
            servers.push(server(name, node, layout.public_address(node.ip)));
        }

        let Some(first) = servers.first().map(|server| server.name.clone()) else {
            return Err(LabProviderError::Name(
                "no node may own the address".to_owned(),
            ));
        };

        let block = layout
            .floating
            .ip()
            .to_string()
            .parse()
            .map_err(|error| wrong(&error))?;
        let mut tasks = Config::default().tasks;
        if plan.api == Api::HetznerRobot {
            tasks.takes = Delay::Between(Duration::from_secs(40), Duration::from_mins(1));
        }

        let config = Config {
            tasks,
            listen: SocketAddr::new(layout.outside(), PORT),
            time_scale: plan.time_scale,
            namespace: Some(lab.clients()),
            servers,
            addresses: vec![Address {
                block,
                routed_to: first,
            }],
            faults: plan.faults.iter().map(|fault| fault.0.clone()).collect(),
            ..Config::default()
        };

        let simulator = Simulator::start(plan.api, config, None).await?;
        let usual_faults = simulator
            .view()
            .faults
            .iter()
            .map(|fault| fault.number)
            .max()
            .unwrap_or(0);
        Ok(Self {
            simulator,
            usual_faults,
            nodes,
        })
    }

    /// Returns the settings and credentials with which nodes call the provider.
    pub(crate) fn access(&self) -> Access {
        let config = self.simulator.config();
        let mut keys = BTreeMap::from([
            ("endpoint", self.simulator.url()),
            ("ca_file", format!("../{}/ca.pem", Access::FOLDER)),
        ]);
        let mut files = vec![("ca.pem", self.simulator.authority().to_owned())];
        let mut secret = |key, file, secret: &str| {
            keys.insert(key, format!("../{}/{file}", Access::FOLDER));
            files.push((file, secret.to_owned()));
        };

        match self.simulator.provider() {
            Api::Ovh => {
                if let Some(key) = config.ovh.keys.first() {
                    secret(
                        "application_secret_file",
                        "application.secret",
                        key.application_secret.reveal(),
                    );
                    secret(
                        "consumer_key_file",
                        "consumer.key",
                        key.consumer_key.reveal(),
                    );
                    keys.insert("application_key", key.application_key.clone());
                }
            }
            Api::HetznerRobot => {
                let password = config.robot.password.as_ref();
                secret(
                    "password_file",
                    "password",
                    password.map_or("", |password| password.reveal()),
                );
                keys.insert("user", config.robot.user.clone());
            }
        }

        Access {
            section: self.simulator.provider().as_str(),
            keys,
            files,
        }
    }

    pub fn inject(&self, fault: &ProviderFaultSpec) -> Result<(), LabProviderError> {
        self.simulator
            .fault(fault.0.clone())
            .map(drop)
            .map_err(LabProviderError::Fault)
    }

    /// Clears the faults that a drill has injected.
    pub fn mend(&self) {
        let faults = self.simulator.view().faults;
        for fault in faults
            .iter()
            .filter(|fault| fault.number > self.usual_faults)
        {
            // The fault may have expired meanwhile.
            drop(self.simulator.heal(Some(fault.number)));
        }
    }

    /// Whether the address is routed to this node and no route change is pending.
    pub fn is_settled_at(&self, node: &NodeName) -> bool {
        self.simulator.view().addresses.iter().all(|address| {
            !address.is_busy
                && address
                    .routed_to
                    .as_ref()
                    .and_then(|server| self.nodes.get(server))
                    == Some(node)
        })
    }

    /// Returns the number of all calls, and of those that broke one of the provider's limits.
    pub fn calls(&self) -> (u64, u64) {
        let view = self.simulator.view();
        (view.calls, view.over_limit)
    }

    /// Returns how much of a period the provider spent on moves.
    pub fn worked_in(&self, period: Period) -> Duration {
        covered(&self.simulator.work(), period)
    }

    /// Like [`Self::worked_in`], plus the time for which the rate limit may hide each failed move.
    pub fn delayed_in(&self, period: Period) -> Duration {
        covered(
            &with_failures(self.simulator.work(), &self.simulator.failures()),
            period,
        )
    }
}

/// Time from the failure of a move to the next call: one polling interval, one read and the call.
const FAILURE_DELAY: Duration = Duration::from_millis(2_500);

/// A period of the provider's work. Its end is `None` while it lasts.
type Work = (Instant, Option<Instant>);

fn with_failures(mut work: Vec<Work>, failures: &[Instant]) -> Vec<Work> {
    work.extend(failures.iter().map(|at| (*at, Some(*at + FAILURE_DELAY))));
    work.sort_unstable();
    work
}

/// Returns how much of a period the intervals in `work` cover. They are sorted by start and may
/// overlap.
fn covered(work: &[Work], period: Period) -> Duration {
    let mut covered = Duration::ZERO;
    let mut until = period.from;
    for (from, to) in work {
        let from = (*from).max(until);
        let to = to.unwrap_or(period.to).min(period.to);
        covered += to.saturating_duration_since(from);
        until = until.max(to);
    }
    covered
}

/// Returns the provider's name for a node's server.
#[allow(clippy::expect_used)] // built from a node's name or address
pub(crate) fn server_name(api: Api, layout: &Layout, node: &NodeLayout) -> ServerName {
    let name = match api {
        Api::Ovh => format!("{}.servers.example", node.name),
        Api::HetznerRobot => layout.public_address(node.ip).to_string(),
    };
    ServerName::new(name).expect("letters, digits, dots, dashes and colons name a server")
}

fn server(name: ServerName, node: &NodeLayout, public: IpAddr) -> SimulatedServer {
    SimulatedServer {
        name,
        region: format!("eu-west-{}", node.site),
        number: u32::try_from(node.id.0).ok(),
        ip: if let IpAddr::V4(ip) = public {
            Some(ip)
        } else {
            None
        },
        ipv6_net: None,
        via: Some(public),
        device: None,
        command: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_at_the_same_time_counts_once() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let work = [
            (at(0), Some(at(12))),
            (at(11), Some(at(14))),
            (at(18), None),
        ];

        let covered = |from, to| {
            covered(
                &work,
                Period {
                    from: at(from),
                    to: at(to),
                },
            )
            .as_secs()
        };
        assert_eq!(
            [
                covered(10, 20),
                covered(14, 18),
                covered(11, 12),
                covered(0, 30)
            ],
            [6, 0, 1, 26]
        );
    }

    #[test]
    fn a_failure_excuses_only_one_polling_interval() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let work = vec![
            (at(0), Some(at(4))),
            (at(5), Some(at(9))),
            (at(15), Some(at(19))),
        ];
        let delayed = covered(
            &with_failures(work, &[at(4), at(9)]),
            Period {
                from: at(0),
                to: at(19),
            },
        );
        assert_eq!(delayed, Duration::from_secs(9 + 4) + FAILURE_DELAY);
    }

    #[test]
    fn faults_use_the_syntax_of_the_simulator() {
        let parse = |text: &str| ProviderFaultSpec::try_from(text.to_owned());
        assert_eq!(
            parse(" down  for=10m ").unwrap().to_string(),
            "down for=10m"
        );
        assert!(parse("").unwrap_err().contains("as in"));
        assert!(parse("rain").unwrap_err().contains("unknown variant"));
    }
}
