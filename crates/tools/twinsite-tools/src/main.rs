//! The commands of `twinsite` that only developers run. `twinsite` starts this program with its own
//! arguments.

#![allow(
    unreachable_pub,
    reason = "a binary has no exports; `pub` marks a module's interface"
)]

mod compare;
mod comparison;
mod sim;
mod sweep;

use std::process::ExitCode;
use twinsite_cli::commands::tree::CliCommand;
use twinsite_cli::error::CliError;
use twinsite_cli::runtime::runtime;

fn main() -> ExitCode {
    twinsite_cli::run(env!("CARGO_PKG_VERSION"), |arguments| {
        match arguments.command {
            CliCommand::Sim(arguments) => sim::run(&arguments),
            CliCommand::CompareFailover(arguments) => {
                let lab = compare::enter_lab()?;
                runtime()?.block_on(compare::run(arguments, lab))
            }
            _ => Err(CliError::Usage(
                "twinsite-tools runs only `sim` and `compare-failover`; use `twinsite`".to_owned(),
            )),
        }
    })
}
