//! `cargo xtask fuzz`: coverage-guided fuzzing of the readers in `crates/tools/fuzz/targets`.

use crate::error::TaskError;
use crate::folders::target;
use crate::run::{TIME_LIMIT, cargo, make_folder, run_within};
use crate::tools::{self, CARGO_FUZZ};
use clap::Args;
use std::time::Duration;

const FOLDER: &str = "crates/tools/fuzz/targets";
const READERS: [&str; 4] = ["http1", "resp", "caddyfile", "toml"];

/// Arguments of `cargo xtask fuzz`.
#[derive(Args)]
pub struct FuzzArguments {
    /// The readers to fuzz
    #[arg(value_parser = READERS, default_values = READERS)]
    readers: Vec<String>,
    /// Time for each reader
    #[arg(
        long = "for",
        value_name = "DURATION",
        default_value = "10m",
        value_parser = humantime::parse_duration
    )]
    budget: Duration,
}

/// Fuzzes each reader until one fails. The inputs that reach new code are kept for the next run.
pub fn run_all(arguments: &FuzzArguments) -> Result<(), TaskError> {
    tools::ensure_cargo_tool(CARGO_FUZZ)?;
    for reader in &arguments.readers {
        let corpus = target().join("fuzz/corpus").join(reader);
        make_folder(&corpus)?;

        // The readers have no `unsafe`, and a sanitizer would need a nightly compiler.
        let mut command = cargo(&[
            "fuzz",
            "run",
            "--dev",
            "--features=fuzzer",
            "--sanitizer",
            "none",
            "--fuzz-dir",
            FOLDER,
            "--target-dir",
        ]);

        command
            .arg(target().join("fuzz"))
            .arg(reader)
            .arg(corpus)
            .arg(format!("{FOLDER}/seeds/{reader}"));
        command.args([
            "--",
            "-timeout=60",
            &format!("-max_total_time={}", arguments.budget.as_secs().max(1)),
        ]);
        run_within(&mut command, TIME_LIMIT.saturating_add(arguments.budget))?;
    }
    Ok(())
}
