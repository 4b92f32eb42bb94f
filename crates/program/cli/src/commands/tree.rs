//! The tree of all commands.

use super::administer::backup::{BackupArguments, RestoreArguments};
use super::administer::bootstrap::{InitArguments, InviteArguments, JoinArguments};
use super::administer::certificates_arguments::CertificatesCommand;
use super::administer::server_certificates::ServerCertificateCommand;
use super::administer::upgrade::UpgradeCommand;
use super::arguments::{
    AbortArguments, CheckArguments, CompareArguments, DemoArguments, ExplainArguments,
    MeetingArguments, MoveArguments, NodeArguments, QueryArguments, RecoverArguments,
    ReloadArguments, SimArguments, StatusArguments, SwitchoverArguments, WatchArguments,
};
use super::configure::adapt::AdaptArguments;
use super::configure::schema::SchemaArguments;
use super::configure::spec_arguments::{ApplyArguments, SpecCommand};
use super::deploy::DeployArguments;
use super::drill::arguments::DrillCommand;
use super::drill::cleanup::CleanupArguments;
use super::inspect::bundle::BundleArguments;
use super::inspect::console::ConsoleArguments;
use super::lab::arguments::LabCommand;
use super::lab::simulate_provider_arguments::SimulateProviderArguments;
use super::operate::automation::{BreakerCommand, PauseArguments};
use super::operate::maintenance_arguments::{MembersCommand, UpstreamCommand};
use super::operate::notify::NotifyCommand;
use super::operate::redis_arguments::RedisSubcommand;
use super::operate::rehearse::RehearseArguments;
use super::operate::sessions_arguments::SessionsArguments;
use super::render::RenderCommand;
use super::shadow::ShadowArguments;
use clap::{Parser, Subcommand};
use clap_complete::Shell;
use std::path::PathBuf;

/// The commands by task, on one screen. A test checks that every command is here.
const HELP_TEMPLATE: &str = "{about}

{usage-heading} {usage}

Get started:
  demo         Run a whole cluster on this machine
  init         Describe a new cluster, and create the files for its hosts
  deploy       Install and start the cluster on its hosts, through SSH
  status       Show which node serves, and whether a failover is possible now
  switchover   Move a floating IP away from a healthy node, for planned work

Every day:
  explain      Explain why a node has a floating IP, and which would take over
  console      Show the live status in a browser
  failover     Move a floating IP away from an unhealthy node
  upstream     List, drain or undrain upstreams
  apply        Apply an edited cluster.toml to the running cluster

Inspect:       events, top, watch, rto, support-bundle
Control:       pause, resume, abort, breaker, sessions, redis
Configure:     spec, certificate, notify, render, adapt, schema
Hosts:         check, members, invite, join, credentials, upgrade
Disasters:     backup, recover, restore
Rehearse:      rehearse, drill, lab, shadow, simulate-provider, sim
Services:      node, reload, guardian, redis-endpoint
This program:  help, completion, --version{after-help}";

/// High availability for a service that runs at two sites
#[derive(Debug, Parser)]
#[command(
    name = "twinsite",
    version,
    max_term_width = 110,
    help_template = HELP_TEMPLATE,
    after_help = "Examples:
  twinsite help switchover

Exit codes:  0 success   1 refused or failed   2 invalid usage   3 no quorum
             4 no node responded   5 a drill's machine stalled: run it again"
)]
pub struct CliArguments {
    /// Command to run
    #[command(subcommand)]
    pub command: CliCommand,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Start a demo cluster on this machine: two sites, a witness, upstreams and Redis
    Demo(DemoArguments),
    /// Run a persistent test cluster on a virtual network, to inspect and to inject faults into
    #[command(subcommand)]
    Lab(LabCommand),
    /// Inject faults into a test cluster, or rehearse moves on the live cluster, and report the
    /// effect on clients
    #[command(subcommand)]
    Drill(DrillCommand),
    /// Run the seeded fault simulation and check that no rule is broken
    Sim(SimArguments),
    /// Create the folder of a new cluster: its certificate authority, its cluster.toml and the
    /// files for each host
    Init(Box<InitArguments>),
    /// Set up or update all hosts through SSH: the package, the files of the cluster folder, Redis
    /// and the firewall
    Deploy(DeployArguments),
    /// Finish an upgrade that `twinsite deploy` has installed
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Send one host its files over the network, using a single-use token
    Invite(InviteArguments),
    /// Fetch this host's files with a token from `twinsite invite`
    Join(JoinArguments),
    /// Update the cluster folder with the data that `twinsite restore` needs
    Backup(BackupArguments),
    /// Create the cluster again from a backup after all hosts have lost their data
    Restore(RestoreArguments),
    /// Simulate a routing provider's API (OVH, Hetzner) to rehearse without touching your account
    SimulateProvider(SimulateProviderArguments),
    /// Run one node of a cluster
    #[command(after_help = "Examples:
  twinsite node --config /etc/twinsite/node.toml
  twinsite node --config node.toml --log json")]
    Node(NodeArguments),
    /// Replace this host's running node with a new process, without closing connections
    #[command(after_help = "Examples:
  twinsite reload --config node.toml
  # The service runs the same command
  systemctl reload twinsite-node

The node releases its floating IPs, and starts this twinsite executable as its new process. The
old process runs until its connections have ended. If the new executable fails to start, the old
executable runs again.")]
    Reload(ReloadArguments),
    /// Run a node's guardian, which kills the node if it hangs and reports the node's exit to the
    /// cluster
    #[command(after_help = "Examples:
  # The guardian reads the same file as its node
  twinsite guardian --config /etc/twinsite/node.toml

The service twinsite-guardian runs this command on every host. A node without a guardian holds no
floating IP.")]
    Guardian(NodeArguments),
    /// Run the local Redis proxy for upstreams; it keeps client connections open while Redis
    /// fails over
    #[command(after_help = "Examples:
  # The endpoint reads the same file as its node
  twinsite redis-endpoint --config /etc/twinsite/node.toml
  # Send a command, as an upstream does
  redis-cli -p 6379 set a b")]
    RedisEndpoint(NodeArguments),
    /// Show the floating IP owners, node and upstream health, and whether failover is possible now
    Status(StatusArguments),
    /// Open the cluster's live page in a browser, with the rights of your certificate
    Console(ConsoleArguments),
    /// Show the cluster's live overview in the terminal
    #[command(after_help = "Examples:
  twinsite top
  # Print the overview once
  twinsite top | cat")]
    Top(QueryArguments),
    /// Print the cluster's changes as they happen
    Watch(WatchArguments),
    /// List recent outages and moves of the floating IPs, with the duration of each step
    #[command(after_help = "Examples:
  twinsite events
  twinsite events --json | jq '.[0].steps'
  twinsite events --json | jq '.[].outages[]'")]
    Events(QueryArguments),
    /// Show the measured recovery times of failovers and switchovers, phase by phase
    #[command(after_help = "Examples:
  twinsite rto
  twinsite rto --json \\
    | jq '.[] | select(.way == \"released\").handover.median_ms'")]
    Rto(QueryArguments),
    /// Explain why each floating IP is on its current owner, and whether it could fail over now
    Explain(ExplainArguments),
    /// Move a floating IP away from a healthy owner, for planned work
    #[command(after_help = "Examples:
  twinsite switchover --to sbg --plan
  twinsite switchover --to sbg
  twinsite switchover --to sbg --close
  twinsite switchover --to gra-2 --no-wait
  twinsite switchover --to sbg --empty --within 2h
  twinsite switchover --return

The owner is the node that answers for the floating IP. Where possible, the old owner keeps its
open connections until they end. Otherwise running requests get time to finish, and clients
reconnect once. --plan shows which case applies. If the owner does not respond, use
`twinsite failover`.")]
    Switchover(SwitchoverArguments),
    /// Move a floating IP away from an unhealthy owner
    #[command(after_help = "Examples:
  twinsite failover --plan
  twinsite failover --to sbg
  twinsite failover --to sbg-2 --override target-reaches-store

The owner is the node that answers for the floating IP. A failover does not wait for the owner's
requests to finish, and also works when the owner does not respond. For planned work, use
`twinsite switchover`.")]
    Failover(MoveArguments),
    /// Abort a move before the address itself has moved
    Abort(AbortArguments),
    /// Test the failover to every node with a spare address, which no client uses
    Rehearse(RehearseArguments),
    /// Reset the breaker, which limits automatic failovers to prevent flapping
    #[command(subcommand)]
    Breaker(BreakerCommand),
    /// Show or change the primary of the managed Redis
    #[command(subcommand)]
    Redis(RedisSubcommand),
    /// Convert a Caddyfile to routes and upstreams, with warnings where twinsite behaves
    /// differently
    Adapt(AdaptArguments),
    /// Observe your current setup read-only and report how a twinsite cluster would have acted
    Shadow(ShadowArguments),
    /// Apply an edited cluster.toml to the running cluster, and show the changes
    Apply(ApplyArguments),
    /// Show the specification (the cluster.toml that is in force), list its versions, or roll it
    /// back
    #[command(subcommand)]
    Spec(SpecCommand),
    /// Pause automatic moves, including failovers, for a limited time
    Pause(PauseArguments),
    /// Resume automatic moves
    #[command(after_help = "Examples:
  twinsite resume")]
    Resume(QueryArguments),
    /// List, drain or undrain upstreams
    #[command(subcommand)]
    Upstream(UpstreamCommand),
    /// List rooms per instance, or move them to another site
    #[command(after_help = "Examples:
  twinsite sessions
  twinsite sessions --json | jq .nodes
  twinsite sessions move --to sbg --within 2h

A room is one meeting. An instance is a process of edumeet behind the proxy.")]
    Sessions(SessionsArguments),
    /// List, add, remove or replace members, or transfer the leadership
    #[command(subcommand)]
    Members(MembersCommand),
    /// List, renew or import the HTTPS certificates that clients get
    #[command(
        subcommand,
        after_help = "For the certificates of nodes and users, see `twinsite credentials`."
    )]
    Certificate(ServerCertificateCommand),
    /// List, issue, renew, withdraw or install the certificates of nodes and users
    #[command(
        subcommand,
        name = "credentials",
        after_help = "For the HTTPS certificates that clients get, see `twinsite certificate`."
    )]
    Certificates(CertificatesCommand),
    /// Check a configuration file, this host, or all hosts of a running cluster
    Check(CheckArguments),
    /// Send a test notification
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Write a support bundle (state, logs, reports; no secrets)
    #[command(name = "support-bundle")]
    Bundle(BundleArguments),
    /// Continue with one surviving node after the majority of the voting nodes is lost permanently
    Recover(RecoverArguments),
    /// Generate configuration for edumeet, firewalls, systemd or Prometheus
    #[command(subcommand)]
    Render(RenderCommand),
    /// Print the JSON Schema of a file format
    Schema(SchemaArguments),
    /// Print completions for a shell
    #[command(after_help = "Examples:
  twinsite completion bash > /etc/bash_completion.d/twinsite
  twinsite completion zsh > ~/.zfunc/_twinsite")]
    Completion {
        /// Shell to print completions for
        shell: Shell,
    },
    /// Write the manual pages to a folder (used by `cargo xtask package`)
    #[command(hide = true)]
    Manual {
        /// Output folder
        folder: PathBuf,
    },
    /// Run a small upstream with rooms, for demos and drills
    #[command(hide = true)]
    MeetingInstance(MeetingArguments),
    /// Clean up after a killed drill (started by the drill)
    #[command(hide = true)]
    Janitor(CleanupArguments),
    /// Compare failover times with keepalived in a lab (used by `cargo xtask bench failover`)
    #[command(hide = true)]
    CompareFailover(CompareArguments),
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_help_names_every_command_on_one_screen() {
        let words: Vec<_> = HELP_TEMPLATE.split([' ', ',', '\n']).collect();
        for command in CliArguments::command()
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
        {
            assert!(
                words.contains(&command.get_name()),
                "{}",
                command.get_name()
            );
        }

        assert!(
            CliArguments::command()
                .render_help()
                .to_string()
                .lines()
                .count()
                <= 32
        );
    }
}
