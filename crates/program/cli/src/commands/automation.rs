//! `pause`, `resume` and `breaker`: control of automatic moves.

use super::arguments::{BreakerCommand, PauseArguments, QueryArguments};
use super::connect::connect;
use super::outcome::done;
use crate::error::{CliError, Exit};

/// `twinsite pause`.
pub(super) async fn pause(arguments: &PauseArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let revision = client.pause(arguments.duration.map(|duration| duration.0), &arguments.reason).await?;
    done(&arguments.client, revision, "automatic moves are paused until the pause expires")
}

/// `twinsite resume`.
pub(super) async fn resume(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let revision = connect(&arguments.client)?.resume().await?;
    done(&arguments.client, revision, "automatic moves may happen again")
}

/// `twinsite breaker`.
pub(super) async fn breaker(command: &BreakerCommand) -> Result<Exit, CliError> {
    let BreakerCommand::Reset(arguments) = command;
    let revision = connect(&arguments.client)?.reset_breaker().await?;
    done(&arguments.client, revision, "the breaker is closed: automatic moves may happen again")
}
