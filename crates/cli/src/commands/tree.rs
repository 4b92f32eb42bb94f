//! The tree of all commands.

use super::adapt::AdaptArguments;
use super::arguments::{
    AbortArguments, BreakerCommand, CheckArguments, ClientArguments, CompareArguments, DemoArguments,
    ExplainArguments, MeetingArguments, MoveArguments, NodeArguments, PauseArguments, QueryArguments,
    RecoverArguments, SimArguments, StatusArguments, WatchArguments,
};
use super::bundle::BundleArguments;
use super::certificates_arguments::CertificatesCommand;
use super::drill_arguments::DrillCommand;
use super::founding::{
    BackupArguments, CertifyArguments, InitArguments, InviteArguments, JoinArguments, RestoreArguments,
};
use super::janitor::JanitorArguments;
use super::lab_arguments::LabCommand;
use super::notify::NotifyCommand;
use super::redis_arguments::RedisCommand;
use super::render::RenderCommand;
use super::schema::SchemaArguments;
use super::sessions_arguments::SessionsArguments;
use super::shadow::ShadowArguments;
use super::simulate_provider_arguments::SimulateProviderArguments;
use super::spec_arguments::{ApplyArguments, SpecCommand};
use super::upkeep_arguments::{MembersCommand, UpstreamCommand};
use clap::{Parser, Subcommand};
use clap_complete::Shell;
use std::path::PathBuf;

/// High availability for a service that runs at two sites
#[derive(Debug, Parser)]
#[command(
    name = "twinsite",
    version,
    max_term_width = 110,
    after_help = "Examples:
  twinsite demo                                    a whole cluster on this machine, to look at and to break
  twinsite drill run owner-killed                  kill the owner of the floating IP and measure what clients see
  twinsite lab up                                  the same on a network of its own, which stays (needs root)
  twinsite status                                  who owns what, and whether it could fail over now
  twinsite switchover --to sbg --plan              what a planned move would do, without doing it

Exit codes: 0 done; 1 refused or failed; 2 wrong usage; 3 no quorum (the answer is this node's own, and old);
4 nobody answered; 5 the machine that measured a drill stood still: run it again."
)]
pub struct Arguments {
    /// What to do
    #[command(subcommand)]
    pub command: Command,
}

/// What can be done.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a whole cluster on this machine: two sites, a witness, meeting instances, Redis
    Demo(DemoArguments),
    /// Make a network of this machine's own with a cluster in it, which stays: to look at, to enter, and to break
    #[command(subcommand)]
    Lab(LabCommand),
    /// Break a cluster of its own on purpose, or rehearse moves on the live one; measure what clients see, and keep the
    /// report
    #[command(subcommand)]
    Drill(DrillCommand),
    /// Live through seeded disasters with whole simulated clusters, and see that no rule is broken
    Sim(SimArguments),
    /// Found a cluster: its authority, its specification, and the files of each host
    Init(InitArguments),
    /// Give one host its files over the network, by a token that works once
    Invite(InviteArguments),
    /// Take the files of this host from where it was invited
    Join(JoinArguments),
    /// Let a person in, or a program: as viewer, operator or admin
    Certify(CertifyArguments),
    /// Keep what a new cluster needs, should everything be lost
    Backup(BackupArguments),
    /// Found the cluster anew after everything was lost
    Restore(RestoreArguments),
    /// Imitate the API of a provider that routes addresses (OVH, Hetzner), to rehearse without touching yours
    SimulateProvider(SimulateProviderArguments),
    /// Run one node of a cluster
    #[command(after_help = "Examples:
  twinsite node --config /etc/twinsite/node.toml
  twinsite node --config node.toml --log json")]
    Node(NodeArguments),
    /// Run the guardian of a node: it outlives the node, ends it when it hangs, and says so to the cluster
    #[command(after_help = "Examples:
  twinsite guardian --config /etc/twinsite/node.toml      the same file as its node")]
    Guardian(NodeArguments),
    /// Be the Redis of this host's meeting servers: one that never closes a connection, whatever becomes of the real ones
    #[command(after_help = "Examples:
  twinsite redis-endpoint --config /etc/twinsite/node.toml      the same file as its node
  redis-cli -p 6379 set a b                                     as a meeting server does")]
    RedisEndpoint(NodeArguments),
    /// Show who owns what, what is healthy, and whether it could fail over now
    Status(StatusArguments),
    /// Follow the cluster's changes as they happen
    Watch(WatchArguments),
    /// List recent moves of the floating IPs, with the time of each step
    #[command(after_help = "Examples:
  twinsite events
  twinsite events --json | jq '.[0].steps'")]
    Events(QueryArguments),
    /// How long failovers and planned moves took, phase by phase: the recovery time to count with
    #[command(after_help = "Examples:
  twinsite rto
  twinsite rto --json | jq '.[] | select(.way == \"released\").handover.median_ms'")]
    Rto(QueryArguments),
    /// Explain why things are as they are, and what could happen now
    Explain(ExplainArguments),
    /// Move a floating IP while both sides are up: drained, without a failed request
    #[command(after_help = "Examples:
  twinsite switchover --to sbg --plan
  twinsite switchover --to sbg
  twinsite switchover --to gra-2 --no-wait")]
    Switchover(MoveArguments),
    /// Move a floating IP although its owner is not well
    #[command(after_help = "Examples:
  twinsite failover --plan
  twinsite failover --to sbg
  twinsite failover --to sbg-2 --override target-reaches-store")]
    Failover(MoveArguments),
    /// Call off a move that has not moved anything yet
    Abort(AbortArguments),
    /// Close the breaker after too many automatic moves
    #[command(subcommand)]
    Breaker(BreakerCommand),
    /// Show which Redis of the cluster is primary, or make another one
    #[command(subcommand)]
    Redis(RedisCommand),
    /// Say what a Caddyfile means as routes and upstreams, and where twinsite does otherwise
    Adapt(AdaptArguments),
    /// Watch what stands there today, and tell what a cluster would have done; touches nothing
    Shadow(ShadowArguments),
    /// Agree on the specification in a file, after a look at what that changes
    Apply(ApplyArguments),
    /// Show the agreed specification, what it was before, and go back
    #[command(subcommand)]
    Spec(SpecCommand),
    /// Stop automatic moves for a while
    Pause(PauseArguments),
    /// Let automatic moves happen again
    #[command(after_help = "Examples:
  twinsite resume")]
    Resume(QueryArguments),
    /// List upstreams, drain one, or end a drain
    #[command(subcommand)]
    Upstream(UpstreamCommand),
    /// List rooms and where they are, or take them to another site
    #[command(after_help = "Examples:
  twinsite sessions
  twinsite sessions --json | jq .nodes
  twinsite sessions move --to sbg --within 2h")]
    Sessions(SessionsArguments),
    /// List, add, remove and replace members, and choose who leads
    #[command(subcommand)]
    Members(MembersCommand),
    /// List, renew and withdraw the certificates of nodes and people
    #[command(subcommand)]
    Certificates(CertificatesCommand),
    /// Check configuration and timing before a node starts
    Check(CheckArguments),
    /// Try whether people are told when something happens
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Collect what somebody needs who is to help, without secrets, in one file
    Bundle(BundleArguments),
    /// Forced recovery when the quorum is lost for good: offline, on one survivor, by a person who names what is lost
    Recover(RecoverArguments),
    /// Print configuration for what stands beside a cluster: meeting servers, firewalls, systemd, Prometheus
    #[command(subcommand)]
    Render(RenderCommand),
    /// Print the JSON Schema of a file format
    Schema(SchemaArguments),
    /// Print completions for a shell
    #[command(after_help = "Examples:
  twinsite completion bash > /etc/bash_completion.d/twinsite
  twinsite completion zsh > ~/.zfunc/_twinsite")]
    Completion {
        /// The shell
        shell: Shell,
    },
    /// Write the manual pages into a folder; `cargo xtask package` does
    #[command(hide = true)]
    Manual {
        /// The folder
        folder: PathBuf,
    },
    /// A small meeting server for demos and drills
    #[command(hide = true)]
    MeetingInstance(MeetingArguments),
    /// Take away what a killed drill leaves; a drill starts it
    #[command(hide = true)]
    Janitor(JanitorArguments),
    /// Measure failovers beside keepalived in a lab; `cargo xtask bench failover` runs it
    #[command(hide = true)]
    CompareFailover(CompareArguments),
}

/// How the cluster is reached that a command asks.
pub(super) fn client_of(command: &Command) -> Option<&ClientArguments> {
    Some(match command {
        Command::Status(arguments) => &arguments.client,
        Command::Watch(arguments) => &arguments.client,
        Command::Explain(arguments) => &arguments.client,
        Command::Switchover(arguments) | Command::Failover(arguments) => &arguments.client,
        Command::Abort(arguments) => &arguments.client,
        Command::Apply(arguments) => &arguments.client,
        Command::Pause(arguments) => &arguments.client,
        Command::Backup(arguments) => &arguments.client,
        Command::Events(arguments)
        | Command::Rto(arguments)
        | Command::Resume(arguments)
        | Command::Redis(RedisCommand::Show(arguments))
        | Command::Breaker(BreakerCommand::Reset(arguments))
        | Command::Spec(SpecCommand::History(arguments))
        | Command::Upstream(UpstreamCommand::List(arguments))
        | Command::Members(MembersCommand::List(arguments)) => &arguments.client,
        Command::Redis(RedisCommand::Switch(arguments)) => &arguments.client,
        Command::Sessions(arguments) => arguments.client(),
        Command::Upstream(UpstreamCommand::Drain(arguments) | UpstreamCommand::Undrain(arguments)) => {
            &arguments.client
        }
        Command::Spec(SpecCommand::Show(arguments)) => &arguments.client,
        Command::Spec(SpecCommand::Rollback(arguments)) => &arguments.client,
        Command::Members(MembersCommand::Add(arguments)) => &arguments.client,
        Command::Members(MembersCommand::Remove(arguments)) => &arguments.client,
        Command::Members(MembersCommand::Replace(arguments)) => &arguments.client,
        Command::Members(MembersCommand::Lead(arguments)) => &arguments.client,
        Command::Certificates(CertificatesCommand::List(arguments)) => &arguments.client,
        Command::Certificates(CertificatesCommand::Renew(arguments)) => &arguments.client,
        Command::Certificates(CertificatesCommand::Withdraw(arguments)) => &arguments.client,
        Command::Demo(_)
        | Command::Adapt(_)
        | Command::Init(_)
        | Command::Invite(_)
        | Command::Join(_)
        | Command::Certify(_)
        | Command::Restore(_)
        | Command::Lab(_)
        | Command::Drill(_)
        | Command::Render(_)
        | Command::Schema(_)
        | Command::Janitor(_)
        | Command::Certificates(CertificatesCommand::Install(_))
        | Command::Sim(_)
        | Command::SimulateProvider(_)
        | Command::Node(_)
        | Command::Notify(_)
        | Command::Bundle(_)
        | Command::Guardian(_)
        | Command::RedisEndpoint(_)
        | Command::Check(_)
        | Command::Recover(_)
        | Command::CompareFailover(_)
        | Command::Completion { .. }
        | Command::Manual { .. }
        | Command::MeetingInstance(_)
        | Command::Shadow(_) => return None,
    })
}
