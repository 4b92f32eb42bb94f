#![doc = include_str!("../OVERVIEW.md")]

mod bootstrap;
pub mod client_file;
pub mod commands;
pub mod error;
mod files;
mod format;
pub mod local_cluster;
pub mod output;
mod privileges;
mod progress;
pub mod runtime;
mod scenarios;
mod shadow;
pub mod signals;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use commands::tree::CliArguments;
use error::{CliError, Exit};
use std::process::ExitCode;

/// Parses the arguments of this process, passes them to `dispatch`, and prints its error.
pub fn run(
    version: &'static str,
    dispatch: fn(CliArguments) -> Result<Exit, CliError>,
) -> ExitCode {
    // tonic and the other libraries use the process-wide crypto provider. None is installed yet.
    twinsite_connector::crypto_provider().install_default().ok();
    let matches = CliArguments::command().version(version).get_matches();
    let result =
        dispatch(CliArguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()));
    twinsite_node_config::telemetry::flush();

    match result {
        Ok(exit) => exit.into(),
        Err(error) => {
            // An error about a file has one line for each mistake.
            for line in error.to_string().lines() {
                anstream::eprintln!("twinsite: {line}");
            }
            // Scripts expect one document.
            if wants_json(&matches) && !output::has_printed() {
                output::json(&error.to_json()).ok(); // standard error already has the message
            }
            ExitCode::from(error.code())
        }
    }
}

/// Whether the command or its subcommand has the option `--json`.
fn wants_json(matches: &ArgMatches) -> bool {
    matches!(matches.try_get_one("json"), Ok(Some(true)))
        || matches.subcommand().is_some_and(|(_, it)| wants_json(it))
}
