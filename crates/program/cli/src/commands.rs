//! Dispatch of commands. Each command has a module; `tree` lists them all.

pub mod administer;
pub mod arguments;
mod check;
#[cfg(test)]
mod command_reference;
pub mod configure;
mod confirm;
mod connect;
mod deploy;
#[cfg(test)]
mod documented;
mod drill;
#[cfg(test)]
mod help_examples;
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
use crate::runtime::block_on;
use administer::certificates_arguments::CertificatesCommand;
use arguments::ClientArguments;
use clap::CommandFactory;
use connect::{at_cluster, client_file, enter_cluster_namespace};
use operate::maintenance_arguments::MembersCommand;
use std::io;
use std::path::Path;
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

/// Like [`at_cluster`], and keeps the cluster's folder up to date if the caller has it.
fn with_folder(
    client: &ClientArguments,
    command: impl Future<Output = Result<Exit, CliError>>,
) -> Result<Exit, CliError> {
    at_cluster(client, administer::folder_sync::and_follow(client, command))
}

/// Runs the parsed command.
pub fn run(arguments: CliArguments) -> Result<Exit, CliError> {
    match arguments.command {
        CliCommand::Adapt(arguments) => configure::adapt::run(&arguments),
        CliCommand::Init(arguments) => administer::bootstrap::init(&arguments),
        CliCommand::Deploy(arguments) => deploy::run(&arguments),
        CliCommand::Restore(arguments) => {
            administer::restore_guard::refuse(&arguments.folder)?;
            administer::backup::restore(&arguments)
        }
        CliCommand::Check(arguments) => check::run(&arguments),
        CliCommand::Completion { shell } => {
            clap_complete::generate(
                shell,
                &mut CliArguments::command(),
                "twinsite",
                &mut io::stdout(),
            );
            Ok(Exit::Done)
        }
        CliCommand::Manual { folder } => manual::write(CliArguments::command(), &folder)
            .map(|()| Exit::Done)
            .map_err(|source| CliError::Write {
                path: folder,
                source,
            }),
        CliCommand::Node(arguments) => {
            Ok(twinsite_node::tasks::run(&arguments.config, arguments.log).map(|()| Exit::Done)?)
        }
        CliCommand::Reload(arguments) => block_on(administer::maintenance::reload(&arguments)),
        CliCommand::Guardian(arguments) => Ok(twinsite_node::guardian::run(
            &arguments.config,
            arguments.log,
        )
        .map(|()| Exit::Done)?),
        CliCommand::RedisEndpoint(arguments) => Ok(twinsite_node::redis_endpoint::run(
            &arguments.config,
            arguments.log,
        )
        .map(|()| Exit::Done)?),
        CliCommand::Sim(_) | CliCommand::CompareFailover(_) => Err(tools::exec()),
        CliCommand::Lab(command) => lab::run(&command),
        CliCommand::Drill(command) => drill::run(&command),
        CliCommand::Console(arguments) => inspect::console::run(&arguments),
        CliCommand::Demo(arguments) => lab::demo::run(&arguments),
        CliCommand::Schema(arguments) => configure::schema::run(&arguments),
        CliCommand::Render(command) => render::run(&command),
        CliCommand::Janitor(arguments) => Ok(drill::cleanup::run(&arguments)),
        CliCommand::Top(arguments) => at_cluster(&arguments.client, inspect::top::run(&arguments)),
        CliCommand::Status(arguments) => {
            with_folder(&arguments.client, inspect::status::run(&arguments))
        }
        CliCommand::Watch(arguments) => {
            at_cluster(&arguments.client, inspect::events::watch(&arguments))
        }
        CliCommand::Events(arguments) => {
            at_cluster(&arguments.client, inspect::events::list(&arguments))
        }
        CliCommand::Rto(arguments) => at_cluster(&arguments.client, inspect::rto::run(&arguments)),
        CliCommand::Explain(arguments) => {
            at_cluster(&arguments.client, inspect::explain::run(&arguments))
        }
        CliCommand::Switchover(arguments) if arguments.empty || arguments.returns => at_cluster(
            &arguments.common.client,
            operate::whole_sites::run(&arguments),
        ),
        CliCommand::Switchover(arguments) => {
            let common = &arguments.common;
            let closes = arguments.close;
            at_cluster(
                &common.client,
                operate::moves::run(MoveKind::Switchover, common, closes),
            )
        }
        CliCommand::Failover(arguments) => at_cluster(
            &arguments.client,
            operate::moves::run(MoveKind::Failover, &arguments, false),
        ),
        CliCommand::Abort(arguments) => {
            at_cluster(&arguments.client, operate::moves::abort(&arguments))
        }
        CliCommand::Rehearse(arguments) => {
            at_cluster(&arguments.client, operate::rehearse::rehearse(&arguments))
        }
        CliCommand::Upgrade(command) => {
            at_cluster(command.client(), administer::upgrade::run(&command))
        }
        CliCommand::Breaker(command) => {
            at_cluster(command.client(), operate::automation::breaker(&command))
        }
        CliCommand::Redis(command) => at_cluster(command.client(), operate::redis::run(&command)),
        CliCommand::Backup(arguments) => {
            enter_network_of_folder(&arguments.folder, &arguments.client)?;
            block_on(administer::backup::backup(&arguments))
        }
        CliCommand::Invite(arguments) => block_on(administer::bootstrap::invite(&arguments)),
        CliCommand::Join(arguments) => block_on(administer::bootstrap::join(&arguments)),
        CliCommand::Bundle(arguments) => block_on(inspect::bundle::run(&arguments)),
        CliCommand::Shadow(arguments) => block_on(shadow::run(&arguments)),
        CliCommand::Notify(command) => operate::notify::run(&command),
        CliCommand::Apply(arguments) => {
            with_folder(&arguments.client, configure::apply::run(&arguments))
        }
        CliCommand::Spec(command) => with_folder(command.client(), configure::specs::run(&command)),
        CliCommand::Pause(arguments) => {
            at_cluster(&arguments.client, operate::automation::pause(&arguments))
        }
        CliCommand::Resume(arguments) => {
            at_cluster(&arguments.client, operate::automation::resume(&arguments))
        }
        CliCommand::Upstream(command) => {
            at_cluster(command.client(), operate::upstreams::upstream(&command))
        }
        CliCommand::Sessions(arguments) => {
            at_cluster(arguments.client(), operate::sessions::run(&arguments))
        }
        CliCommand::Members(command) => {
            match &command {
                MembersCommand::Replace(it) => enter_network_of_folder(&it.folder, &it.client)?,
                MembersCommand::Add(it) if it.file.is_none() => {
                    enter_network_of_folder(&it.folder, &it.client)?;
                }
                other => enter_cluster_namespace(other.client())?,
            }
            block_on(administer::members::members(&command))
        }
        CliCommand::Certificates(command) => {
            match &command {
                CertificatesCommand::Renew(it) => enter_network_of_folder(&it.folder, &it.client)?,
                CertificatesCommand::List(it) => enter_cluster_namespace(&it.client)?,
                CertificatesCommand::Withdraw(it) => enter_cluster_namespace(&it.client)?,
                CertificatesCommand::Install(_) | CertificatesCommand::Issue(_) => {}
            }
            block_on(administer::certificates::run(&command))
        }
        CliCommand::Certificate(command) => at_cluster(
            command.client(),
            administer::server_certificates::run(&command),
        ),
        CliCommand::Recover(arguments) => block_on(administer::recover::run(&arguments)),
        CliCommand::SimulateProvider(arguments) => {
            block_on(lab::simulate_provider::run(&arguments))
        }
        CliCommand::MeetingInstance(arguments) => {
            twinsite_node::exit::exit_with_stdin(arguments.exit_with_stdin);
            let config = MeetingConfig {
                listen: arguments.listen,
                name: arguments.name,
                announced_file: arguments.announced_file,
                answers_file: arguments.answers_file,
                redis: arguments.redis,
            };
            block_on(async { Ok(meeting::run(config).await.map(|()| Exit::Done)?) })
        }
    }
}

/// Enters the network namespace of a folder's cluster, so that the command does not end up in an
/// unrelated lab.
fn enter_network_of_folder(folder: &Path, client: &ClientArguments) -> Result<(), CliError> {
    // The command itself reports an unusable file.
    client_file(&ClusterFolder::at(folder), client.client.as_deref())
        .map_or(Ok(()), |file| file.enter())
}
