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
//! | `obstacles` | what would keep a node from working on its host |
//! | `plan` | the difference, as steps |
//! | `cluster` | the running cluster, through its API |
//! | `host` | carries out one plan |
//! | `rollout` | takes the hosts in a safe order |
//! | `profile` | chooses the timing profile of a new cluster |

mod admission;
mod cluster;
mod host;
mod obstacles;
mod package;
mod plan;
mod profile;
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
use crate::{format, output};
use admission::Membership;
use clap::Args;
use cluster::{Cluster, Snapshot};
use host::Host;
use package::Package;
use plan::{Activation, HostPlan, PlanOptions};
use ssh::Connection;
use std::path::PathBuf;
use survey::Survey;
use twinsite_api::v1;
use twinsite_diagnostics::shell_path;
use twinsite_model::spec::NodeSpec;
use twinsite_model::spec::validate;
use twinsite_model::{ClusterSpec, Format, NodeName};
use twinsite_node_config::redis_settings::PrimarySource;
use wanted::WantedHost;

/// `deploy`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # A new cluster, or an upgrade
  twinsite deploy --user root --package twinsite_0.19.0_amd64.deb
  # Try a new version on one host first
  twinsite deploy --package twinsite_0.19.0_amd64.deb --host sbg-1
  # List the differences, and change nothing
  twinsite deploy --plan
  # After editing files in meet/hosts
  twinsite deploy

The command runs `ssh` with the IP address of each node's `peer` in cluster.toml, so
~/.ssh/config applies. The user must be root, or have sudo without a password. The command checks
all hosts before it changes any host, and updates running nodes one at a time. To change the
cluster.toml of a running cluster, use `twinsite apply`. After an upgrade, you can deploy the
previous package again for a week, or until `twinsite upgrade finish`.")]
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
    /// Check and change only the host of this node; repeat for several [default: all hosts]
    #[arg(long = "host", value_name = "NAME")]
    pub hosts: Vec<NodeName>,
    /// User to log in as [default: the user that your ssh configuration selects]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Check the hosts and list the steps, but change nothing
    #[arg(long)]
    pub plan: bool,
    /// Also replace files that were changed on a host, which keeps a copy of each, and put back
    /// versions that a host has replaced
    #[arg(long)]
    pub overwrite: bool,
    /// Do not enable or reload twinsite-firewall, for example behind NAT, and do not check ufw or
    /// firewalld
    #[arg(long)]
    pub no_firewall: bool,
    /// Promise that no hypervisor pauses the hosts for a snapshot or a live migration, so that a
    /// new cluster of virtual machines can get the profile `region`
    #[arg(long)]
    pub never_paused: bool,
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

    let (selected, others) = select_hosts(&spec, &arguments.hosts)?;
    output::line(&format!("checking {} hosts", selected.len()))?;
    let open = |node| Connection::open(node, arguments.user.as_deref());
    let connections = all_or_refuse(selected.iter().map(|node| {
        let hint = "; to leave a host out, name the others with --host";
        (*node, open(node).map_err(|why| why + hint))
    }))?;

    // The other hosts serve only as a way to the cluster's API, and may be down.
    let detours: Vec<_> = others.into_iter().filter_map(|it| open(it).ok()).collect();
    let deployment = Deployment {
        arguments,
        folder,
        spec: &spec,
        packages: &packages,
        cluster: Cluster::new(folder, &spec, connections.iter().chain(&detours).collect())?,
        connections: &connections,
    };

    let hosts = deployment.compare()?;
    for host in &hosts {
        output::escaped(&host.plan.describe(host.name()))?;
    }
    for finding in validate::clear_text(&spec) {
        anstream::eprintln!("warning: {finding}");
    }
    if arguments.plan {
        deployment.warn_of_other_receivers(&hosts)?;
        if folder.is_profile_choice_due()? {
            output::line("then: measure the hosts, and choose the timing profile")?;
        }
        output::line("nothing was changed (--plan)")?;
        return Ok(Exit::Done);
    }

    // A warning may be about a host that this run leaves out.
    let accepts_warning = deployment.is_partial() && deployment.cluster.has_warning();
    let has_changes = hosts.iter().any(|host| !host.plan.is_empty());
    rollout::run(&hosts, &deployment.cluster)?;
    let chooses_profile = folder.is_profile_choice_due()?;
    if chooses_profile {
        profile::choose(folder, &deployment.cluster, arguments.never_paused)?;
    }

    let has_changes = has_changes || chooses_profile;
    if has_changes {
        // The founding has changed the folder, and a new program may render other firewall rules.
        rollout::run(&deployment.compare()?, &deployment.cluster)?;
    }
    deployment.finish(has_changes, accepts_warning)
}

/// Returns the named nodes and the others. Without a name, all nodes are selected.
fn select_hosts<'s>(
    spec: &'s ClusterSpec,
    names: &[NodeName],
) -> Result<(Vec<&'s NodeSpec>, Vec<&'s NodeSpec>), CliError> {
    if let Some(unknown) = names.iter().find(|name| spec.node_named(name).is_none()) {
        let known: Vec<_> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
        return Err(CliError::Usage(format!(
            "--host {unknown}: there is no such node; write one of: {}",
            known.join(", ")
        )));
    }

    let is_selected = |node: &&NodeSpec| names.is_empty() || names.contains(&node.name);
    Ok(spec.nodes.iter().partition(is_selected))
}

struct Deployment<'a> {
    arguments: &'a DeployArguments,
    folder: &'a ClusterFolder,
    spec: &'a ClusterSpec,
    packages: &'a [Package],
    /// One connection for each selected host.
    connections: &'a [Connection],
    cluster: Cluster<'a>,
}

impl<'a> Deployment<'a> {
    /// Whether `--host` leaves some hosts out.
    const fn is_partial(&self) -> bool {
        self.connections.len() < self.spec.nodes.len()
    }

    /// Names each host whose restart would have to wait for a provider's route.
    fn warn_of_other_receivers(&self, hosts: &[Host<'_>]) -> Result<(), CliError> {
        // A cluster that does not run has no clients.
        let Ok(now) = self.cluster.snapshot() else {
            return Ok(());
        };

        let restarted = hosts
            .iter()
            .filter(|host| host.plan.activation > Activation::Reload);
        for host in restarted {
            if let Some(line) = now.restart_delay(&host.connection.node) {
                output::line(&line)?;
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
            lacks_redis = PrimarySource::of(&agreed).is_none();
        }
        self.folder.update_hosts()?;

        let survey = |connection: &'a Connection| {
            let wanted = WantedHost::read(self.folder, &connection.node.name)?;
            let survey = Survey::take(connection, &wanted, self.packages)?;
            Ok((connection, wanted, survey))
        };
        let surveys = all_or_refuse(self.connections.iter().map(|it| (&it.node, survey(it))))?;

        // A host that is left out may have the data of a cluster.
        let may_found = !self.is_partial() && surveys.iter().any(|(_, it, _)| it.may_found);
        let has_data = self.is_partial() || surveys.iter().any(|(.., it)| it.has_joined());
        let is_founding = state.is_none() && !has_data;
        if is_founding && let Some(finding) = validate::clear_text(self.spec).first() {
            return Err(CliError::Refused(format!("cluster.toml: {finding}")));
        }

        let options = PlanOptions {
            packages: self.packages,
            overwrites: self.arguments.overwrite,
            has_firewall: !self.arguments.no_firewall,
            lacks_redis,
            format: state.as_ref().map(|state| Format(state.format)),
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
            let plan = admission::check(&node.name, &survey, owner, membership)
                .and_then(|()| HostPlan::new(wanted, &survey, options));
            (node, plan.map(|plan| Host { connection, plan }))
        });
        let hosts = all_or_refuse(hosts)?;

        if is_founding {
            self.folder.begin_profile_choice()?;
        }
        Ok(hosts)
    }

    /// Takes a backup, and reports the cluster's health.
    fn finish(&self, has_changes: bool, accepts_warning: bool) -> Result<Exit, CliError> {
        let health = self
            .cluster
            .wait_until_good(self.connections, has_changes, accepts_warning);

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

        let now = self.cluster.snapshot().ok();
        if let Some(until) = now.as_ref().and_then(|now| now.health.format_held_until_ms) {
            output::line(&format!(
                "You can go back with the previous package until {}. `twinsite upgrade finish` \
                 ends that earlier.",
                format::time(until)
            ))?;
        }

        output::escaped(&health?)?;
        if let Some(now) = now.filter(Snapshot::awaits_start) {
            self.print_how_to_start(&now)?;
        }
        Ok(Exit::Done)
    }

    /// Names the upstreams that the operator still has to start, with the command for an instance.
    fn print_how_to_start(&self, now: &Snapshot) -> Result<(), CliError> {
        let has_instances = !self.spec.instances().is_empty();
        output::line(if has_instances {
            "\nNext, build edumeet in /opt/meeting/server on each host, and start it:\n"
        } else {
            "\nNext, start your service:\n"
        })?;

        let upstreams = now.state.upstreams.iter();
        for upstream in upstreams.filter(|it| it.verdict() == v1::Verdict::Unhealthy) {
            let name = &upstream.name;
            let is_its_host = |node: &&NodeSpec| {
                let instances = self.spec.instances_at(node);
                instances.iter().any(|it| it.name.as_str() == name)
            };
            let hosts = self.spec.nodes.iter().filter(is_its_host);
            let hosts: Vec<_> = hosts.map(|node| node.name.as_str()).collect();

            output::escaped(&if hosts.is_empty() {
                format!("  {name} at {}", upstream.address)
            } else {
                let hosts = hosts.join(" or ");
                format!("  on {hosts}: systemctl enable --now meeting-{name}")
            })?;
        }

        let client = self.folder.admin().as_deref().map(shell_path);
        let option = client.map(|file| format!(" --client {file}"));
        output::line(&format!(
            "\nThen `twinsite status{}` shows GOOD.",
            option.unwrap_or_default()
        ))
    }
}

/// Returns the results for all nodes, or an error with one line for each failed host.
fn all_or_refuse<'n, T>(
    results: impl Iterator<Item = (&'n NodeSpec, Result<T, String>)>,
) -> Result<Vec<T>, CliError> {
    let mut values = Vec::new();
    let mut problems = Vec::new();
    for (node, result) in results {
        match result {
            Ok(value) => values.push(value),
            Err(problem) => problems.push(format!("{} ({}): {problem}", node.name, node.peer.ip())),
        }
    }

    rollout::fail_with(problems)?;
    Ok(values)
}
