//! Dispatch of commands. Each command has a module; `tree` lists them all.

mod adapt;
mod apply;
pub mod arguments;
mod automation;
pub mod bundle;
mod certificates;
mod certificates_arguments;
mod check;
mod confirm;
mod connect;
mod demo;
mod drill;
pub mod drill_arguments;
mod drill_check;
mod drill_history;
mod drill_progress;
mod drill_random;
mod drill_run;
mod events;
mod explain;
pub mod founding;
mod janitor;
mod lab;
pub mod lab_arguments;
mod lab_keeper;
mod lab_status;
mod lab_up;
mod live_drill;
mod live_drill_text;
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
mod reverted;
mod rto;
mod schema;
mod sessions;
mod sessions_arguments;
mod sessions_move;
pub mod shadow;
mod simulate_provider;
pub mod simulate_provider_arguments;
pub mod spec_arguments;
mod specs;
mod status;
mod still_alive;
pub mod tools;
pub mod tree;
mod upkeep_arguments;
mod upstreams;

use crate::error::{CODE_DISTURBED, CliError, Exit};
use crate::founding::Folder;
use crate::runtime::runtime;
use certificates_arguments::CertificatesCommand;
use clap::CommandFactory;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use tree::{Arguments, Command};
use twinsite_model::MoveKind;
use twinsite_testbed::lab::Lab;
use twinsite_testbed::meeting::{self, MeetingConfig};
use upkeep_arguments::MembersCommand;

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
pub fn run(arguments: Arguments) -> Result<Exit, CliError> {
    match arguments.command {
        Command::Adapt(arguments) => adapt::run(&arguments),
        Command::Init(arguments) => founding::init(&arguments),
        Command::Certify(arguments) => founding::certify(&arguments),
        Command::Restore(arguments) => {
            still_alive::refuse(&arguments.folder)?;
            founding::restore(&arguments)
        }
        Command::Check(arguments) => check::run(&arguments),
        Command::Completion { shell } => {
            clap_complete::generate(shell, &mut Arguments::command(), "twinsite", &mut io::stdout());
            Ok(Exit::Done)
        }
        Command::Manual { folder } => manual::write(Arguments::command(), &folder)
            .map(|()| Exit::Done)
            .map_err(|source| CliError::Write { path: folder, source }),
        Command::Node(arguments) => {
            Ok(twinsite_node::tasks::run(&arguments.config, arguments.log).map(|()| Exit::Done)?)
        }
        Command::Guardian(arguments) => {
            Ok(twinsite_node::guardian::run(&arguments.config, arguments.log).map(|()| Exit::Done)?)
        }
        Command::RedisEndpoint(arguments) => {
            Ok(twinsite_node::redis_endpoint::run(&arguments.config, arguments.log).map(|()| Exit::Done)?)
        }
        Command::Sim(_) | Command::CompareFailover(_) => Err(tools::exec()),
        Command::Lab(command) => lab::run(&command),
        Command::Drill(command) => drill::run(&command),
        Command::Schema(arguments) => schema::run(&arguments),
        Command::Render(command) => render::run(&command),
        Command::Janitor(arguments) => Ok(janitor::run(&arguments)),
        command => {
            enter_cluster_network(&command)?;
            let lab = match &command {
                Command::Demo(arguments) => demo::enter_lab(arguments)?,
                _ => None,
            };
            let runtime = runtime()?;
            let outcome = runtime.block_on(run_async(command, lab));
            runtime.shutdown_timeout(std::time::Duration::from_millis(200));
            outcome
        }
    }
}

/// Enters the network namespace of the command's cluster. A command with a cluster's folder must not end up in an unrelated lab.
fn enter_cluster_network(command: &Command) -> Result<(), CliError> {
    let (folder, client) = match command {
        Command::Certificates(CertificatesCommand::Renew(arguments)) => {
            (&arguments.folder, &arguments.client)
        }
        Command::Members(MembersCommand::Replace(arguments)) => (&arguments.folder, &arguments.client),
        other => return tree::client_of(other).map_or(Ok(()), connect::enter_by),
    };
    // The command itself reports an unusable file.
    certificates::client_file(&Folder::at(folder), client.client.as_deref())
        .map_or(Ok(()), |file| file.enter())
}

async fn run_async(command: Command, lab: Option<Arc<Lab>>) -> Result<Exit, CliError> {
    match command {
        Command::Demo(arguments) => demo::run(arguments, lab).await,
        Command::Status(arguments) => status::run(&arguments).await,
        Command::Watch(arguments) => events::watch(&arguments).await,
        Command::Events(arguments) => events::list(&arguments).await,
        Command::Rto(arguments) => rto::run(&arguments).await,
        Command::Explain(arguments) => explain::run(&arguments).await,
        Command::Switchover(arguments) => moves::run(MoveKind::Switchover, &arguments).await,
        Command::Failover(arguments) => moves::run(MoveKind::Failover, &arguments).await,
        Command::Abort(arguments) => moves::abort(&arguments).await,
        Command::Breaker(command) => automation::breaker(&command).await,
        Command::Redis(command) => redis::run(&command).await,
        Command::Backup(arguments) => founding::backup(&arguments).await,
        Command::Invite(arguments) => founding::invite(&arguments).await,
        Command::Join(arguments) => founding::join(&arguments).await,
        Command::Bundle(arguments) => bundle::run(&arguments).await,
        Command::Shadow(arguments) => shadow::run(&arguments).await,
        Command::Notify(command) => notify::run(&command).await,
        Command::Apply(arguments) => apply::run(&arguments).await,
        Command::Spec(command) => specs::run(&command).await,
        Command::Pause(arguments) => automation::pause(&arguments).await,
        Command::Resume(arguments) => automation::resume(&arguments).await,
        Command::Upstream(command) => upstreams::upstream(&command).await,
        Command::Sessions(arguments) => sessions::run(&arguments).await,
        Command::Members(command) => members::members(&command).await,
        Command::Certificates(command) => certificates::run(&command).await,
        Command::Recover(arguments) => recover::run(&arguments).await,
        Command::SimulateProvider(arguments) => simulate_provider::run(&arguments).await,
        Command::MeetingInstance(arguments) => {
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
        Command::Adapt(_)
        | Command::Check(_)
        | Command::Init(_)
        | Command::Certify(_)
        | Command::Restore(_)
        | Command::Completion { .. }
        | Command::Manual { .. }
        | Command::Node(_)
        | Command::Guardian(_)
        | Command::RedisEndpoint(_)
        | Command::Lab(_)
        | Command::Drill(_)
        | Command::Render(_)
        | Command::Schema(_)
        | Command::Janitor(_)
        | Command::CompareFailover(_)
        | Command::Sim(_) => {
            unreachable!("handled without a shared runtime")
        }
    }
}
