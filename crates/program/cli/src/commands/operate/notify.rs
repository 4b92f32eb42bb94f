//! `twinsite notify`: tests the notification targets.

use crate::error::{CliError, Exit};
use crate::output;
use clap::{Args, Subcommand};
use std::path::PathBuf;
use twinsite_node_config::config;
use twinsite_notify::{NotificationTarget, send_heartbeat};

/// `notify`.
#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Send a test notification to every target in `[notify]`
    #[command(after_help = "Examples:
  twinsite notify test
  twinsite notify test --config node.toml

Run it as root, or as a user who can read the files named in [notify]. The exit code is 1 if a delivery
fails.")]
    Test(NotifyArguments),
}

/// `notify test`.
#[derive(Debug, Args)]
pub struct NotifyArguments {
    /// Node configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/twinsite/node.toml")]
    pub config: PathBuf,
}

/// `twinsite notify`.
pub async fn run(command: &NotifyCommand) -> Result<Exit, CliError> {
    let NotifyCommand::Test(arguments) = command;
    let loaded = config::load(&arguments.config)?;
    let targets = NotificationTarget::all(&loaded.node.notify);
    let heartbeat = &loaded.node.notify.heartbeat;
    if targets.is_empty() && heartbeat.is_none() {
        return Err(CliError::Refused(format!(
            "{}: [notify] has no recipient; docs/alarms.md shows how to add one",
            arguments.config.display()
        )));
    }
    let message = twinsite_node::tasks::test_message(loaded.spec.cluster.clone(), loaded.me.name.clone());
    let mut exit = Exit::Done;
    let mut print_result = |whom: &str, result: Result<(), String>| {
        if result.is_err() {
            exit = Exit::Refused;
        }
        output::line(&match result {
            Ok(()) => format!("sent: {whom}"),
            Err(error) => format!("NOT sent: {whom}: {error}"),
        })
    };
    for target in targets {
        print_result(&target.name(), target.deliver(&message).await.map_err(|error| error.to_string()))?;
    }
    if let Some(heartbeat) = heartbeat {
        let name = format!("the heartbeat monitor in {}", heartbeat.url_file.display());
        print_result(&name, send_heartbeat(heartbeat).await.map_err(|error| error.to_string()))?;
    }
    Ok(exit)
}
