//! `cargo xtask test`: selects tests, fetches their tools, and calls nextest.
//! `.config/nextest.toml` has the schedule.

mod needs;
mod selection;

use crate::child;
use crate::error::{TaskError, describe};
use crate::folders::{target, temporary_folder};
use crate::run::{TIME_LIMIT, cargo, run, settle_disk};
use crate::tools::{CARGO_NEXTEST, ensure_cargo_tool};
use crate::{lint, prerequisites};
use clap::Args;
use selection::{Selection, Workspace};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// The nice value that root gives to the nodes of a test cluster. The tests take it too. Otherwise
/// the nodes of several clusters would leave no processor time for their links, servers and
/// clients.
const NODE_NICE: i32 = -10;

/// Arguments of `cargo xtask test`.
#[derive(Args)]
pub struct TestArguments {
    /// Run all tests of these areas. An area is a folder of `crates` or a crate (`traffic`,
    /// `proxy`), or a module of the end-to-end tests (`redis`, `founding::acme`)
    #[arg(value_name = "AREA")]
    areas: Vec<String>,
    /// Run every test, and check the crates' documentation
    #[arg(long, conflicts_with = "areas")]
    all: bool,
    /// Arguments for `cargo nextest run`, such as a part of a test's name
    #[arg(last = true)]
    nextest: Vec<String>,
}

/// Runs the selected tests.
pub fn run_selected(arguments: &TestArguments) -> Result<(), TaskError> {
    let workspace = Workspace::read()?;
    let selection = match arguments.areas.as_slice() {
        [] if arguments.all => Selection::everything(&workspace),
        [] => Selection::sample(&workspace),
        areas => Selection::of_areas(&workspace, areas)?,
    };

    // An option of `nextest run` may be unknown to `nextest list`, so only the leading names narrow
    // the list.
    let names = arguments
        .nextest
        .iter()
        .take_while(|argument| !argument.starts_with('-'));
    prepare(nextest("list").args(selection.arguments()).args(names))?;
    settle_disk()?;

    take_skipped();
    rustix::process::setpriority_process(None, NODE_NICE).ok();
    let result = run(nextest("run")
        .args(selection.arguments())
        .args(&arguments.nextest));
    for line in take_skipped() {
        anstream::println!("skipped {line}");
    }
    result?;

    if arguments.all && arguments.nextest.is_empty() {
        // nextest does not run the examples in the documentation.
        run(&mut cargo(&["test", "--workspace", "--doc"]))?;
        lint::check_documentation()?;
    }
    Ok(())
}

/// Builds the tests that a command of `nextest list` selects, and fetches what they need.
pub fn prepare(list: &mut Command) -> Result<(), TaskError> {
    ensure_cargo_tool(CARGO_NEXTEST)?;
    let (status, printed) = child::capture(list.arg("--message-format=oneline"), TIME_LIMIT)?;
    if !status.success() {
        return Err(TaskError::Ended {
            program: describe(list),
            status,
        });
    }

    let tests = String::from_utf8_lossy(&printed);
    prerequisites::fetch(&tests.lines().flat_map(needs::of_test).collect())
}

/// Builds a command of nextest that also covers the targets and the tests that `cargo test` leaves
/// out.
pub fn nextest(verb: &str) -> Command {
    let mut command = cargo(&["nextest", verb, "--all-targets", "--run-ignored=all"]);
    command
        .env("TWINSITE_SKIPPED", skipped_file())
        .env("TMPDIR", temporary_folder());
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
