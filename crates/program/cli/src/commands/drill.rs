//! `twinsite drill`: dispatches the subcommands.

use super::arguments::ClientArguments;
use super::drill_arguments::{DrillCommand, LiveRunArguments, ReportFormat};
use super::{connect, drill_check, drill_history, drill_random, drill_run, live_drill};
use crate::error::{CliError, Exit};
use crate::runtime::runtime;
use std::time::Duration;

/// `twinsite drill`.
pub(super) fn run(command: &DrillCommand) -> Result<Exit, CliError> {
    match command {
        DrillCommand::List(arguments) => crate::scenarios::list("DRILL", arguments.json),
        DrillCommand::Check(arguments) => drill_check::run(arguments),
        DrillCommand::Run(arguments) if arguments.live.live => {
            let LiveRunArguments { client, .. } = &arguments.live;
            let client = ClientArguments { client: client.clone(), json: arguments.outcome.json };
            on_live(&client, live_drill::run(arguments, &client))
        }
        DrillCommand::Abort(arguments) if arguments.live.live => {
            let client = arguments.live.client(false);
            on_live(&client, live_drill::abort(arguments, &client))
        }
        DrillCommand::History(arguments) if arguments.live.live => {
            let client = arguments.live.client(arguments.json);
            on_live(&client, live_drill::history(&client))
        }
        DrillCommand::Report(arguments) if arguments.live.live => {
            let client = arguments.live.client(arguments.format() == ReportFormat::Json);
            on_live(&client, live_drill::report(arguments, &client))
        }
        DrillCommand::Run(arguments) => drill_run::run(arguments),
        DrillCommand::Random(arguments) => drill_random::run(arguments),
        DrillCommand::Abort(arguments) => drill_run::abort(arguments),
        DrillCommand::History(arguments) => drill_history::list(arguments),
        DrillCommand::Report(arguments) => drill_history::show(arguments),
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
