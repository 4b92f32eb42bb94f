//! `twinsite notify`: tests the notification targets.

use crate::commands::arguments::ClientArguments;
use crate::commands::connect::{at_cluster, connect};
use crate::error::{CliError, Exit};
use crate::output;
use crate::runtime::block_on;
use clap::{Args, Subcommand};
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_api::v1;
use twinsite_diagnostics::one_line;
use twinsite_node_config::config;
use twinsite_notify::{NotificationTarget, send_heartbeat};

const NODE_FILE: &str = "/etc/twinsite/node.toml";
/// Time for all deliveries of all hosts.
const TIMEOUT: Duration = Duration::from_secs(45);

/// `notify`.
#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Send a test notification to every target in `[notify]`
    #[command(after_help = "Examples:
  # Every running node sends through each of its targets
  twinsite notify test --all
  # This host sends; run it as root
  twinsite notify test --config node.toml

Without an option, the command tests this host if this host has a node. Otherwise the command
tests all hosts. The exit code is 1 if a delivery fails.")]
    Test(NotifyArguments),
}

/// `notify test`.
#[derive(Debug, Args)]
pub struct NotifyArguments {
    /// Node configuration file
    #[arg(long, value_name = "FILE", default_value = NODE_FILE)]
    pub config: PathBuf,
    /// Let all running nodes send the test
    #[arg(long)]
    pub all: bool,
    /// Client file for --all [default: ./client.toml, then /etc/twinsite/client.toml]
    #[arg(long, env = "TWINSITE_CLIENT", value_name = "FILE")]
    pub client: Option<PathBuf>,
}

/// `twinsite notify`.
pub fn run(command: &NotifyCommand) -> Result<Exit, CliError> {
    let NotifyCommand::Test(arguments) = command;
    if arguments.all || (arguments.config == Path::new(NODE_FILE) && !arguments.config.exists()) {
        let client = ClientArguments {
            client: arguments.client.clone(),
            json: false,
        };
        return at_cluster(&client, test_all_hosts(&client));
    }
    block_on(test_this_host(arguments))
}

async fn test_all_hosts(arguments: &ClientArguments) -> Result<Exit, CliError> {
    let request = v1::CheckHostsRequest {
        test_notifications: true,
        ..v1::CheckHostsRequest::default()
    };
    let hosts = connect(arguments)?
        .check_hosts(request, TIMEOUT)
        .await?
        .hosts;

    let mut exit = Exit::Done;
    for v1::HostCheck {
        node_name,
        error,
        deliveries,
        ..
    } in &hosts
    {
        if deliveries.is_empty() || deliveries.iter().any(|delivery| !delivery.error.is_empty()) {
            exit = Exit::Refused;
        }

        if deliveries.is_empty() {
            let why = if error.is_empty() {
                "[notify] has no recipient; docs/guides/monitoring.md shows how to add one"
            } else {
                error
            };
            output::line(&format!("{node_name}: NOT sent: {}", one_line(why)))?;
        }

        for v1::TestDelivery { target, error } in deliveries {
            let line = if error.is_empty() {
                format!("sent: {target}")
            } else {
                format!("NOT sent: {target}: {error}")
            };
            output::line(&format!("{node_name}: {}", one_line(&line)))?;
        }
    }
    Ok(exit)
}

async fn test_this_host(arguments: &NotifyArguments) -> Result<Exit, CliError> {
    let loaded = config::load(&arguments.config)?;
    let targets = NotificationTarget::all(&loaded.node.notify);
    let heartbeat = &loaded.node.notify.heartbeat;
    if targets.is_empty() && heartbeat.is_none() {
        return Err(CliError::Refused(format!(
            "{}: [notify] has no recipient; docs/guides/monitoring.md shows how to add one",
            arguments.config.display()
        )));
    }

    let message =
        twinsite_node::tasks::test_message(loaded.spec.cluster.clone(), loaded.me.name.clone());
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
        print_result(
            &target.name(),
            target
                .deliver(&message)
                .await
                .map_err(|error| error.to_string()),
        )?;
    }

    if let Some(heartbeat) = heartbeat {
        let name = format!("the heartbeat monitor in {}", heartbeat.url_file.display());
        print_result(
            &name,
            send_heartbeat(heartbeat)
                .await
                .map_err(|error| error.to_string()),
        )?;
    }

    Ok(exit)
}
