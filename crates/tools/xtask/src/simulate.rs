//! `cargo xtask sim` and `cargo xtask mistakes`: build and run the simulation.

use crate::error::{TaskError, describe};
use crate::folders::target;
use crate::run::{build, cargo, run as run_program, run_within, time_limit};
use clap::Args;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::process::Command;
use std::time::Duration;

/// Arguments of `cargo xtask sim`.
#[derive(Args)]
pub struct SimulateArguments {
    /// Run this many seeds
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// Run seeds for this long instead, such as 10m
    #[arg(
        long = "for",
        value_name = "DURATION",
        conflicts_with_all = ["seeds", "seed"],
        value_parser = humantime::parse_duration
    )]
    budget: Option<Duration>,
    /// Begin with this seed; a random unused one if omitted
    #[arg(long)]
    first: Option<u64>,
    /// Run only this seed
    #[arg(long, conflicts_with_all = ["seeds", "first"])]
    seed: Option<u64>,
    /// Print the timeline of events (with --seed)
    #[arg(long, requires = "seed")]
    trace: bool,
}

/// Upper bound of random seeds: short enough to type, and large enough to avoid repeats.
const SEEDS: u64 = 1_000_000_000_000;

/// Usual duration of a seed on one core, in seconds.
const SEED_SECONDS: u64 = 3;

/// Returns a random first seed, so that the range is almost certainly unused.
pub fn unused_seed() -> u64 {
    RandomState::new().build_hasher().finish() % SEEDS
}

fn sim(arguments: &[&str]) -> Command {
    let mut command = Command::new(target().join("debug/twinsite"));
    command.arg("sim").args(arguments);
    command
}

/// Builds the command for a range of seeds. The range is in its arguments, so that the printed
/// command repeats the run.
fn sweep(seeds: u64, first: u64) -> Command {
    sim(&["--seeds", &seeds.to_string(), "--first", &first.to_string()])
}

/// Builds the command that runs seeds for this long.
pub fn timed_sweep(budget: Duration, first: u64) -> Command {
    sim(&[
        "--for",
        &format!("{}s", budget.as_secs()),
        "--first",
        &first.to_string(),
    ])
}

/// Builds and runs the simulation, and prints how to repeat the run.
pub fn run(arguments: &SimulateArguments) -> Result<(), TaskError> {
    run_program(&mut build())?;
    let first = arguments.first.unwrap_or_else(unused_seed);
    let time_of = |seeds: u64| Duration::from_secs(seeds.saturating_mul(SEED_SECONDS));
    let (mut command, expected) = match (arguments.seed, arguments.budget) {
        (Some(seed), _) => (sim(&["--seed", &seed.to_string()]), time_of(1)),
        (None, Some(budget)) => (timed_sweep(budget, first), budget),
        (None, None) => (sweep(arguments.seeds, first), time_of(arguments.seeds)),
    };
    command.args(arguments.trace.then_some("--trace"));
    anstream::println!("repeat it with: {}", describe(&command));
    run_within(&mut command, time_limit(expected)).map(drop)
}

/// Searches a seed for each seeded bug that its stored seed no longer exposes, and rewrites
/// `mistakes.json`.
pub fn find_seeds(filter: Option<&str>) -> Result<(), TaskError> {
    let mut command = cargo(&["test", "--workspace", "--test", "mistakes"]);
    command
        .args(["--", "--nocapture", "--include-ignored"])
        .env("TWINSITE_UPDATE_SEEDS", "1");
    run_program(command.envs(filter.map(|filter| ("TWINSITE_MISTAKE", filter)))).map(drop)
}
