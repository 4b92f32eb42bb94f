//! `pause`, `resume` and `breaker`: control of automatic moves.

use crate::commands::arguments::{BreakerCommand, PauseArguments, QueryArguments};
use crate::commands::connect::connect;
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};

/// `twinsite pause`.
pub(crate) async fn pause(arguments: &PauseArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let revision = client.pause(arguments.duration.map(|duration| duration.0), &arguments.reason).await?;
    done(&arguments.client, revision, "automatic moves are paused until the pause expires")
}

/// `twinsite resume`.
pub(crate) async fn resume(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let revision = connect(&arguments.client)?.resume().await?;
    done(&arguments.client, revision, "automatic moves may happen again")
}

/// `twinsite breaker`.
pub(crate) async fn breaker(command: &BreakerCommand) -> Result<Exit, CliError> {
    let BreakerCommand::Reset(arguments) = command;
    let revision = connect(&arguments.client)?.reset_breaker().await?;
    done(&arguments.client, revision, "the breaker is closed: automatic moves may happen again")
}
