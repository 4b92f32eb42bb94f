//! The command line. See `OVERVIEW.md`.

mod bootstrap;
pub mod client_file;
pub mod commands;
pub mod error;
mod format;
pub mod local_cluster;
pub mod output;
mod progress;
pub mod runtime;
mod scenarios;
mod shadow;
pub mod signals;

use clap::Parser;
use commands::tree::CliArguments;
use error::{CliError, Exit};
use std::process::ExitCode;

/// Parses the arguments of this process, passes them to `dispatch`, and prints its error.
pub fn run(dispatch: fn(CliArguments) -> Result<Exit, CliError>) -> ExitCode {
    // tonic and the other libraries use the process-wide crypto provider. None is installed yet.
    twinsite_connector::crypto_provider().install_default().ok();
    let result = dispatch(CliArguments::parse());
    twinsite_host::telemetry::flush();
    match result {
        Ok(exit) => exit.into(),
        Err(error) => {
            // An error about a file has one line for each mistake.
            for line in error.to_string().lines() {
                anstream::eprintln!("twinsite: {line}");
            }
            ExitCode::from(error.code())
        }
    }
}
