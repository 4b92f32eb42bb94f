//! Dispatch of commands. Each command has a module; `tree` lists them all.

pub mod administer;
pub mod arguments;
mod check;
pub mod configure;
mod confirm;
mod connect;
#[cfg(test)]
mod documented;
mod drill;
pub mod inspect;
mod lab;
mod manual;
pub mod operate;
mod outcome;
mod render;
#[cfg(test)]
mod screens;
pub mod shadow;
pub mod tools;
pub mod tree;

use crate::bootstrap::ClusterFolder;
use crate::error::{CODE_DISTURBED, CliError, Exit};
use crate::runtime::runtime;
use administer::certificates_arguments::CertificatesCommand;
use clap::CommandFactory;
use connect::client_file;
use operate::maintenance_arguments::MembersCommand;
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
        CliCommand::Adapt(arguments) => configure::adapt::run(&arguments),
        CliCommand::Init(arguments) => administer::bootstrap::init(&arguments),
        CliCommand::Certify(arguments) => administer::bootstrap::certify(&arguments),
        CliCommand::Restore(arguments) => {
            administer::restore_guard::refuse(&arguments.folder)?;
            administer::bootstrap::restore(&arguments)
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
        CliCommand::Console(arguments) => inspect::console::run(&arguments),
        CliCommand::Demo(arguments) => lab::demo::run(&arguments),
        CliCommand::Schema(arguments) => configure::schema::run(&arguments),
        CliCommand::Render(command) => render::run(&command),
        CliCommand::Janitor(arguments) => Ok(drill::cleanup::run(&arguments)),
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
        CliCommand::Top(arguments) => inspect::top::run(&arguments).await,
        CliCommand::Status(arguments) => inspect::status::run(&arguments).await,
        CliCommand::Watch(arguments) => inspect::events::watch(&arguments).await,
        CliCommand::Events(arguments) => inspect::events::list(&arguments).await,
        CliCommand::Rto(arguments) => inspect::rto::run(&arguments).await,
        CliCommand::Explain(arguments) => inspect::explain::run(&arguments).await,
        CliCommand::Switchover(arguments) => operate::moves::run(MoveKind::Switchover, &arguments).await,
        CliCommand::Failover(arguments) => operate::moves::run(MoveKind::Failover, &arguments).await,
        CliCommand::Abort(arguments) => operate::moves::abort(&arguments).await,
        CliCommand::Breaker(command) => operate::automation::breaker(&command).await,
        CliCommand::Redis(command) => operate::redis::run(&command).await,
        CliCommand::Backup(arguments) => administer::bootstrap::backup(&arguments).await,
        CliCommand::Invite(arguments) => administer::bootstrap::invite(&arguments).await,
        CliCommand::Join(arguments) => administer::bootstrap::join(&arguments).await,
        CliCommand::Bundle(arguments) => inspect::bundle::run(&arguments).await,
        CliCommand::Shadow(arguments) => shadow::run(&arguments).await,
        CliCommand::Notify(command) => operate::notify::run(&command).await,
        CliCommand::Apply(arguments) => configure::apply::run(&arguments).await,
        CliCommand::Spec(command) => configure::specs::run(&command).await,
        CliCommand::Pause(arguments) => operate::automation::pause(&arguments).await,
        CliCommand::Resume(arguments) => operate::automation::resume(&arguments).await,
        CliCommand::Upstream(command) => operate::upstreams::upstream(&command).await,
        CliCommand::Sessions(arguments) => operate::sessions::run(&arguments).await,
        CliCommand::Members(command) => administer::members::members(&command).await,
        CliCommand::Certificates(command) => administer::certificates::run(&command).await,
        CliCommand::Certificate(command) => administer::server_certificates::run(&command).await,
        CliCommand::Recover(arguments) => administer::recover::run(&arguments).await,
        CliCommand::SimulateProvider(arguments) => lab::simulate_provider::run(&arguments).await,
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
