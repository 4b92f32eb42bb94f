//! `cargo xtask test`: fetches the tools of the tests, and calls nextest. `.config/nextest.toml` has the schedule.

use crate::error::TaskError;
use crate::folders::{target, temporary_folder};
use crate::prerequisites;
use crate::run::{build, cargo, run, settle_disk};
use clap::Args;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// The nice value that root gives to the nodes of a test cluster. The tests take it too. Otherwise the nodes of several
/// clusters would leave no processor time for their links, servers and clients.
const NODE_NICE: i32 = -10;

/// Arguments of `cargo xtask test`.
#[derive(Args)]
pub struct TestArguments {
    /// Arguments for `cargo nextest run`, such as a part of a test's name
    #[arg(allow_hyphen_values = true)]
    nextest: Vec<String>,
}

/// Runs the tests of tiers 1 and 2.
pub fn run_all(arguments: &TestArguments) -> Result<(), TaskError> {
    prerequisites::for_tests()?;
    // nextest would not build the programs, because they belong to other packages than the end-to-end tests.
    run(build().arg("--all-targets"))?;
    settle_disk()?;
    take_skipped();
    rustix::process::setpriority_process(None, NODE_NICE).ok();
    let result = run(nextest().args(&arguments.nextest));
    for line in take_skipped() {
        anstream::println!("skipped {line}");
    }
    result?;
    if arguments.nextest.is_empty() {
        // nextest does not run the examples in the documentation.
        run(&mut cargo(&["test", "--profile=quick", "--workspace", "--doc"]))?;
    }
    Ok(())
}

/// Builds the command that runs the tests of all targets, also those that `cargo test` leaves out.
pub fn nextest() -> Command {
    let mut command = cargo(&["nextest", "run", "--cargo-profile=quick", "--workspace"]);
    command.args(["--all-targets", "--run-ignored=all"]);
    command.env("TWINSITE_SKIPPED", skipped_file()).env("TMPDIR", temporary_folder());
    command
}

fn skipped_file() -> PathBuf {
    target().join("skipped.txt")
}

/// Returns the tests that were skipped since the last call, with their reasons.
pub fn take_skipped() -> Vec<String> {
    let text = fs::read_to_string(skipped_file()).unwrap_or_default();
    fs::remove_file(skipped_file()).ok();
    text.lines().map(str::to_owned).collect()
}
