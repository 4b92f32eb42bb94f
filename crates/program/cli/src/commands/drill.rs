//! `twinsite drill`: dispatches the subcommands.

pub(super) mod arguments;
mod check;
pub(crate) mod cleanup;
mod history;
mod live;
pub(crate) mod live_text;
mod progress;
mod random;
mod run;

use super::arguments::ClientArguments;
use super::connect;
use crate::error::{CliError, Exit};
use crate::runtime::runtime;
use arguments::{DrillCommand, LiveRunArguments, ReportFormat};
use std::time::Duration;

/// `twinsite drill`.
pub(super) fn run(command: &DrillCommand) -> Result<Exit, CliError> {
    match command {
        DrillCommand::List(arguments) => crate::scenarios::list("DRILL", arguments.json),
        DrillCommand::Check(arguments) => check::run(arguments),
        DrillCommand::Run(arguments) if arguments.live.live => {
            let LiveRunArguments { client, .. } = &arguments.live;
            let client = ClientArguments {
                client: client.clone(),
                json: arguments.outcome.json,
            };
            on_live(&client, live::run(arguments, &client))
        }
        DrillCommand::Abort(arguments) if arguments.live.live => {
            let client = arguments.live.client(false);
            on_live(&client, live::abort(arguments, &client))
        }
        DrillCommand::History(arguments) if arguments.live.live => {
            let client = arguments.live.client(arguments.json);
            on_live(&client, live::history(&client))
        }
        DrillCommand::Report(arguments) if arguments.live.live => {
            let client = arguments
                .live
                .client(arguments.format() == ReportFormat::Json);
            on_live(&client, live::report(arguments, &client))
        }
        DrillCommand::Run(arguments) => run::run(arguments),
        DrillCommand::Random(arguments) => random::run(arguments),
        DrillCommand::Abort(arguments) => run::abort(arguments),
        DrillCommand::History(arguments) => history::list(arguments),
        DrillCommand::Report(arguments) => history::show(arguments),
    }
}

/// Runs a subcommand against the live cluster.
fn on_live(
    client: &ClientArguments,
    work: impl Future<Output = Result<Exit, CliError>>,
) -> Result<Exit, CliError> {
    connect::enter_cluster_namespace(client)?;
    let runtime = runtime()?;
    let outcome = runtime.block_on(work);
    runtime.shutdown_timeout(Duration::from_millis(200));
    outcome
}
