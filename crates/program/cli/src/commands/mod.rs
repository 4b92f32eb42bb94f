//! Dispatch of commands. Each command has a module; `tree` lists them all.

mod adapt;
mod apply;
pub mod arguments;
mod automation;
pub mod bootstrap;
pub mod bundle;
mod certificates;
mod certificates_arguments;
mod certificates_withdraw;
mod check;
mod cleanup;
mod confirm;
mod connect;
mod console;
mod demo;
#[cfg(test)]
mod documented;
mod drill;
pub mod drill_arguments;
mod drill_check;
mod drill_history;
mod drill_progress;
mod drill_random;
mod drill_run;
mod events;
mod explain;
mod key_reference;
mod lab;
pub mod lab_arguments;
mod lab_status;
mod lab_supervisor;
mod lab_up;
mod live_drill;
mod live_drill_text;
mod maintenance_arguments;
mod manual;
mod members;
mod moves;
pub mod notify;
mod outcome;
mod quorum;
mod recover;
mod redis;
mod redis_arguments;
mod render;
mod restore_guard;
mod reverted;
mod rto;
mod schema;
#[cfg(test)]
mod screens;
mod server_certificates;
mod sessions;
mod sessions_arguments;
mod sessions_move;
pub mod shadow;
mod simulate_provider;
pub mod simulate_provider_arguments;
pub mod spec_arguments;
mod specs;
mod status;
pub mod tools;
mod top;
pub mod tree;
mod upstream_text;
mod upstreams;

use crate::bootstrap::ClusterFolder;
use crate::error::{CODE_DISTURBED, CliError, Exit};
use crate::runtime::runtime;
use certificates_arguments::CertificatesCommand;
use clap::CommandFactory;
use connect::client_file;
use maintenance_arguments::MembersCommand;
use std::io;
use std::process::ExitCode;
use tree::{CliArguments, CliCommand};
use twinsite_lab::meeting::{self, MeetingConfig};
use twinsite_model::MoveKind;

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Done => 0,
            Exit::Refused => 1,
            Exit::Wrong => 2,
            Exit::NoQuorum => 3,
            Exit::Disturbed => CODE_DISTURBED,
        })
    }
}

/// Runs the parsed command.
pub fn run(arguments: CliArguments) -> Result<Exit, CliError> {
    match arguments.command {
        CliCommand::Adapt(arguments) => adapt::run(&arguments),
        CliCommand::Init(arguments) => bootstrap::init(&arguments),
        CliCommand::Certify(arguments) => bootstrap::certify(&arguments),
        CliCommand::Restore(arguments) => {
            restore_guard::refuse(&arguments.folder)?;
            bootstrap::restore(&arguments)
        }
        CliCommand::Check(arguments) => check::run(&arguments),
        CliCommand::Completion { shell } => {
            clap_complete::generate(shell, &mut CliArguments::command(), "twinsite", &mut io::stdout());
            Ok(Exit::Done)
        }
        CliCommand::Manual { folder } => manual::write(CliArguments::command(), &folder)
            .map(|()| Exit::Done)
            .map_err(|source| CliError::Write { path: folder, source }),
        CliCommand::Node(arguments) => {
            Ok(twinsite_node::tasks::run(&arguments.config, arguments.log).map(|()| Exit::Done)?)
        }
        CliCommand::Guardian(arguments) => {
            Ok(twinsite_node::guardian::run(&arguments.config, arguments.log).map(|()| Exit::Done)?)
        }
        CliCommand::RedisEndpoint(arguments) => {
            Ok(twinsite_node::redis_endpoint::run(&arguments.config, arguments.log).map(|()| Exit::Done)?)
        }
        CliCommand::Sim(_) | CliCommand::CompareFailover(_) => Err(tools::exec()),
        CliCommand::Lab(command) => lab::run(&command),
        CliCommand::Drill(command) => drill::run(&command),
        CliCommand::Console(arguments) => console::run(&arguments),
        CliCommand::Demo(arguments) => demo::run(&arguments),
        CliCommand::Schema(arguments) => schema::run(&arguments),
        CliCommand::Render(command) => render::run(&command),
        CliCommand::Janitor(arguments) => Ok(cleanup::run(&arguments)),
        command => {
            enter_cluster_network(&command)?;
            block_on(run_async(command))
        }
    }
}

/// Runs a command on a new runtime, and does not wait long for the tasks that it leaves.
fn block_on(command: impl Future<Output = Result<Exit, CliError>>) -> Result<Exit, CliError> {
    let runtime = runtime()?;
    let outcome = runtime.block_on(Box::pin(command));
    runtime.shutdown_timeout(std::time::Duration::from_millis(200));
    outcome
}

/// Enters the network namespace of the command's cluster. A command with a cluster's folder must not end up in an unrelated lab.
fn enter_cluster_network(command: &CliCommand) -> Result<(), CliError> {
    let (folder, client) = match command {
        CliCommand::Certificates(CertificatesCommand::Renew(arguments)) => {
            (&arguments.folder, &arguments.client)
        }
        CliCommand::Members(MembersCommand::Replace(arguments)) => (&arguments.folder, &arguments.client),
        other => return tree::client_of(other).map_or(Ok(()), connect::enter_cluster_namespace),
    };
    // The command itself reports an unusable file.
    client_file(&ClusterFolder::at(folder), client.client.as_deref()).map_or(Ok(()), |file| file.enter())
}

async fn run_async(command: CliCommand) -> Result<Exit, CliError> {
    match command {
        CliCommand::Top(arguments) => top::run(&arguments).await,
        CliCommand::Status(arguments) => status::run(&arguments).await,
        CliCommand::Watch(arguments) => events::watch(&arguments).await,
        CliCommand::Events(arguments) => events::list(&arguments).await,
        CliCommand::Rto(arguments) => rto::run(&arguments).await,
        CliCommand::Explain(arguments) => explain::run(&arguments).await,
        CliCommand::Switchover(arguments) => moves::run(MoveKind::Switchover, &arguments).await,
        CliCommand::Failover(arguments) => moves::run(MoveKind::Failover, &arguments).await,
        CliCommand::Abort(arguments) => moves::abort(&arguments).await,
        CliCommand::Breaker(command) => automation::breaker(&command).await,
        CliCommand::Redis(command) => redis::run(&command).await,
        CliCommand::Backup(arguments) => bootstrap::backup(&arguments).await,
        CliCommand::Invite(arguments) => bootstrap::invite(&arguments).await,
        CliCommand::Join(arguments) => bootstrap::join(&arguments).await,
        CliCommand::Bundle(arguments) => bundle::run(&arguments).await,
        CliCommand::Shadow(arguments) => shadow::run(&arguments).await,
        CliCommand::Notify(command) => notify::run(&command).await,
        CliCommand::Apply(arguments) => apply::run(&arguments).await,
        CliCommand::Spec(command) => specs::run(&command).await,
        CliCommand::Pause(arguments) => automation::pause(&arguments).await,
        CliCommand::Resume(arguments) => automation::resume(&arguments).await,
        CliCommand::Upstream(command) => upstreams::upstream(&command).await,
        CliCommand::Sessions(arguments) => sessions::run(&arguments).await,
        CliCommand::Members(command) => members::members(&command).await,
        CliCommand::Certificates(command) => certificates::run(&command).await,
        CliCommand::Certificate(command) => server_certificates::run(&command).await,
        CliCommand::Recover(arguments) => recover::run(&arguments).await,
        CliCommand::SimulateProvider(arguments) => simulate_provider::run(&arguments).await,
        CliCommand::MeetingInstance(arguments) => {
            twinsite_node::exit::exit_with_stdin(arguments.exit_with_stdin);
            let config = MeetingConfig {
                listen: arguments.listen,
                name: arguments.name,
                announced_file: arguments.announced_file,
                answers_file: arguments.answers_file,
                redis: arguments.redis,
            };
            meeting::run(config).await?;
            Ok(Exit::Done)
        }
        CliCommand::Adapt(_)
        | CliCommand::Console(_)
        | CliCommand::Demo(_)
        | CliCommand::Check(_)
        | CliCommand::Init(_)
        | CliCommand::Certify(_)
        | CliCommand::Restore(_)
        | CliCommand::Completion { .. }
        | CliCommand::Manual { .. }
        | CliCommand::Node(_)
        | CliCommand::Guardian(_)
        | CliCommand::RedisEndpoint(_)
        | CliCommand::Lab(_)
        | CliCommand::Drill(_)
        | CliCommand::Render(_)
        | CliCommand::Schema(_)
        | CliCommand::Janitor(_)
        | CliCommand::CompareFailover(_)
        | CliCommand::Sim(_) => {
            unreachable!("handled without a shared runtime")
        }
    }
}
