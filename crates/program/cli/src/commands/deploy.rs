//! `twinsite deploy`: makes the hosts match the cluster's folder. See `docs/guides/deploy.md`.
//!
//! Each run compares the state of the hosts with the folder. So a repetition changes only what
//! differs, and finishes an interrupted run.
//!
//! | module | purpose |
//! |---|---|
//! | `ssh` | one connection to each host, through the system's `ssh` |
//! | `script` | builds the shell scripts that call the functions of `host.sh` |
//! | `package`, `wanted` | what a host should have |
//! | `survey` | what a host has |
//! | `admission` | the hosts that must stay untouched |
//! | `plan` | the difference, as steps |
//! | `cluster` | the running cluster, through its API |
//! | `host` | carries out one plan |
//! | `rollout` | takes the hosts in a safe order |

mod admission;
mod cluster;
mod host;
mod package;
mod plan;
mod rollout;
mod script;
mod ssh;
mod survey;
#[cfg(test)]
mod tests;
mod wanted;

use super::administer::backup::back_up;
use super::administer::bootstrap::read_folder_spec;
use super::connect::stored_spec;
use crate::bootstrap::ClusterFolder;
use crate::error::{CliError, Exit};
use crate::output;
use admission::Membership;
use clap::Args;
use cluster::Cluster;
use host::Host;
use package::Package;
use plan::{Activation, HostPlan, PlanOptions};
use ssh::Connection;
use std::path::PathBuf;
use survey::Survey;
use twinsite_diagnostics::shell_path;
use twinsite_model::ClusterSpec;
use twinsite_node_config::redis_settings::EndpointSettings;
use wanted::WantedHost;

/// `deploy`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # A new cluster, or an upgrade
  twinsite deploy --user root --package twinsite_0.19.0_amd64.deb
  # List the differences, and change nothing
  twinsite deploy --plan
  # After editing files in meet/hosts
  twinsite deploy

The command runs `ssh` with the IP address of each node's `peer` in cluster.toml, so
~/.ssh/config applies. The user must be root, or have sudo without a password. The command checks
all hosts before it changes any host, and updates running nodes one at a time. To change the
cluster.toml of a running cluster, use `twinsite apply`.")]
pub struct DeployArguments {
    /// Cluster folder that `twinsite init` created; if ./meet does not exist, the command looks for
    /// a single cluster folder in the current directory [default: meet]
    #[arg(
        long,
        value_name = "FOLDER",
        default_value_os_t = crate::bootstrap::default_folder(),
        hide_default_value = true
    )]
    pub folder: PathBuf,
    /// Debian package to install; repeat for each architecture [default: keep the installed
    /// package]
    #[arg(long = "package", value_name = "FILE")]
    pub packages: Vec<PathBuf>,
    /// User to log in as [default: the user that your ssh configuration selects]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Check the hosts and list the steps, but change nothing
    #[arg(long)]
    pub plan: bool,
    /// Also replace files that were changed on a host; the host keeps a copy of each
    #[arg(long)]
    pub overwrite: bool,
    /// Do not enable or reload twinsite-firewall, for example behind NAT
    #[arg(long)]
    pub no_firewall: bool,
}

/// `twinsite deploy`.
pub(super) fn run(arguments: &DeployArguments) -> Result<Exit, CliError> {
    let real_folder = ClusterFolder::at(&arguments.folder);
    let spec = real_folder.without_removed(read_folder_spec(&real_folder)?)?;
    let packages = Package::read_all(&arguments.packages)?;

    // The comparison needs an up-to-date folder, and a plan must not change the real folder.
    let copy = arguments.plan.then(|| real_folder.temporary_copy());
    let copy = copy.transpose()?;
    let folder = copy.as_ref().map_or(&real_folder, |copy| &copy.folder);

    output::line(&format!("checking {} hosts", spec.nodes.len()))?;
    let open = |node| Connection::open(node, arguments.user.as_deref());
    let connections = all_or_refuse(&spec, spec.nodes.iter().map(open))?;
    let deployment = Deployment {
        arguments,
        folder,
        spec: &spec,
        packages: &packages,
        cluster: Cluster::new(folder, &connections)?,
        connections: &connections,
    };

    let hosts = deployment.compare()?;
    for host in &hosts {
        output::escaped(&host.plan.describe(host.name()))?;
    }
    if arguments.plan {
        deployment.warn_of_other_receivers(&hosts)?;
        output::line("nothing was changed (--plan)")?;
        return Ok(Exit::Done);
    }

    let has_changes = hosts.iter().any(|host| !host.plan.is_empty());
    rollout::run(&hosts, &deployment.cluster)?;
    if has_changes {
        // The founding has changed the folder, and a new program may render other firewall rules.
        rollout::run(&deployment.compare()?, &deployment.cluster)?;
    }
    deployment.finish(has_changes)
}

struct Deployment<'a> {
    arguments: &'a DeployArguments,
    folder: &'a ClusterFolder,
    spec: &'a ClusterSpec,
    packages: &'a [Package],
    /// One connection for each node of `spec`, in the same order.
    connections: &'a [Connection],
    cluster: Cluster<'a>,
}

impl<'a> Deployment<'a> {
    /// Names each host whose restart would have to wait for a provider's route.
    fn warn_of_other_receivers(&self, hosts: &[Host<'_>]) -> Result<(), CliError> {
        // A cluster that does not run has no clients.
        let Ok(now) = self.cluster.snapshot() else {
            return Ok(());
        };

        let restarted = hosts
            .iter()
            .filter(|host| host.plan.activation > Activation::Reload);
        for node in restarted.map(|host| &host.connection.node) {
            if now.owned_by(node).is_empty()
                && let Some(why) = now.clients_at(node)
            {
                output::line(&format!("{} cannot restart now: {why}", node.name))?;
            }
        }
        Ok(())
    }

    /// Updates the folder, and compares every host with it. Changes no host.
    fn compare(&self) -> Result<Vec<Host<'a>>, CliError> {
        let state = self.cluster.update_folder()?;
        let mut lacks_redis = false;
        if let Some(state) = &state {
            let agreed = stored_spec(&state.spec_json)?;
            cluster::require_members(&agreed, self.spec, self.folder)?;
            lacks_redis = EndpointSettings::of(&agreed).is_none();
        }
        self.folder.update_hosts()?;

        let surveys = self.connections.iter().map(|connection| {
            let wanted = WantedHost::read(self.folder, &connection.node.name)?;
            let survey = Survey::take(connection, &wanted, self.packages)?;
            Ok((connection, wanted, survey))
        });
        let surveys = all_or_refuse(self.spec, surveys)?;

        let may_found = surveys.iter().any(|(_, wanted, _)| wanted.may_found);
        let has_data = surveys.iter().any(|(.., survey)| survey.has_joined());
        let options = PlanOptions {
            packages: self.packages,
            overwrites: self.arguments.overwrite,
            has_firewall: !self.arguments.no_firewall,
            lacks_redis,
        };

        let hosts = surveys.into_iter().map(|(connection, wanted, survey)| {
            let node = &connection.node;
            let membership = match &state {
                Some(state) if cluster::has_started(state, node) => Membership::Established,
                Some(_) => Membership::New,
                None => Membership::Unknown {
                    may_found,
                    has_data,
                },
            };
            let owner = admission::owner(self.folder, self.spec, node, &survey);
            admission::check(&node.name, &survey, owner, membership)?;

            let plan = HostPlan::new(wanted, &survey, options)?;
            Ok(Host { connection, plan })
        });
        all_or_refuse(self.spec, hosts)
    }

    /// Takes a backup, and reports the cluster's health.
    fn finish(&self, has_changes: bool) -> Result<Exit, CliError> {
        let health = self.cluster.wait_until_good(has_changes);

        if self.cluster.agreed_spec()? == read_folder_spec(self.folder)? {
            // The authority's key may be kept elsewhere, which fails only the trial restore.
            let client = self.cluster.client()?;
            match self.cluster.block_on(back_up(self.folder, &client)) {
                Ok(text) => output::line(&text)?,
                Err(error) => anstream::eprintln!("warning: {error}"),
            }
        } else {
            let file = shell_path(&self.folder.spec_file());
            anstream::eprintln!(
                "warning: {file} differs from the cluster's specification, so no backup was \
                 taken; run `twinsite apply {file}`"
            );
        }

        output::escaped(&format!("GOOD: {}", health?))?;
        Ok(Exit::Done)
    }
}

/// Returns the results for all nodes, or an error with one line for each failed host.
fn all_or_refuse<T>(
    spec: &ClusterSpec,
    results: impl Iterator<Item = Result<T, String>>,
) -> Result<Vec<T>, CliError> {
    let mut values = Vec::new();
    let mut problems = Vec::new();
    for (node, result) in spec.nodes.iter().zip(results) {
        match result {
            Ok(value) => values.push(value),
            Err(problem) => problems.push(format!("{} ({}): {problem}", node.name, node.peer.ip())),
        }
    }

    rollout::fail_with(problems)?;
    Ok(values)
}
