//! `pause`, `resume` and `breaker`: control of automatic moves.

use crate::commands::arguments::{ClientArguments, QueryArguments, duration};
use crate::commands::connect::connect;
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use clap::{Args, Subcommand};
use twinsite_model::spec::HumanDuration;

/// `twinsite pause`.
pub(crate) async fn pause(arguments: &PauseArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let revision = client
        .pause(
            arguments.duration.map(|duration| duration.0),
            &arguments.reason,
        )
        .await?;
    done(
        &arguments.client,
        revision,
        "automatic moves are paused until the pause expires",
    )
}

/// `twinsite resume`.
pub(crate) async fn resume(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let revision = connect(&arguments.client)?.resume().await?;
    done(
        &arguments.client,
        revision,
        "automatic moves may happen again",
    )
}

/// `twinsite breaker`.
pub(crate) async fn breaker(command: &BreakerCommand) -> Result<Exit, CliError> {
    let BreakerCommand::Reset(arguments) = command;
    let revision = connect(&arguments.client)?.reset_breaker().await?;
    done(
        &arguments.client,
        revision,
        "the breaker is closed: automatic moves may happen again",
    )
}

/// `breaker`.
#[derive(Debug, Subcommand)]
pub enum BreakerCommand {
    /// Reset the count of automatic failovers, so that the breaker blocks no move, and clear the
    /// warnings of failed moves
    #[command(after_help = "Examples:
  # Look at the moves that opened the breaker, and then reset it
  twinsite events
  twinsite breaker reset

The breaker opens after `policy.failovers_max` automatic failovers within
`policy.failover_window` (by default 2 in 1h). While the breaker is open, the cluster does not
take a floating IP from a node that still serves some clients. The cluster still replaces a node
that is lost or serves nobody, unless `failovers_max` is 0. The breaker never blocks a manual
move.")]
    Reset(QueryArguments),
}

impl BreakerCommand {
    pub(crate) fn client(&self) -> &ClientArguments {
        match self {
            Self::Reset(arguments) => &arguments.client,
        }
    }
}

/// `pause`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite pause --for 30m --reason 'switch replacement at gra'

During a pause, no node takes over from a dead host. Manual moves still work. `twinsite resume`
ends the pause early.")]
pub struct PauseArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// Length of the pause; every pause expires automatically [default: `policy.pause_default` in
    /// cluster.toml, or 1h]
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    pub duration: Option<HumanDuration>,
    /// Reason to show to other operators
    #[arg(long, default_value = "")]
    pub reason: String,
}
