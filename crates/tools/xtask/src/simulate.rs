//! `cargo xtask sim`: builds and runs the simulation.

use crate::run::{TaskError, build, describe, run as run_program, target};
use clap::Args;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::process::Command;

/// Arguments of `cargo xtask sim`.
#[derive(Args)]
pub struct SimulateArguments {
    /// Run this many seeds
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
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

/// Returns a random first seed, so that the range is almost certainly unused.
pub fn unused_seed() -> u64 {
    RandomState::new().build_hasher().finish() % SEEDS
}

/// Builds the command for a range of seeds. The range is in its arguments, so that the printed command repeats the run.
pub fn sweep(seeds: u64, first: u64) -> Command {
    let mut command = Command::new(target().join("quick/twinsite"));
    command.args(["sim", "--seeds", &seeds.to_string(), "--first", &first.to_string()]);
    command
}

/// Builds and runs the simulation, and prints how to repeat the run.
pub fn run(arguments: &SimulateArguments) -> Result<(), TaskError> {
    run_program(&mut build())?;
    let mut command = match arguments.seed {
        Some(seed) => {
            let mut command = Command::new(target().join("quick/twinsite"));
            command.args(["sim", "--seed", &seed.to_string()]).args(arguments.trace.then_some("--trace"));
            command
        }
        None => sweep(arguments.seeds, arguments.first.unwrap_or_else(unused_seed)),
    };
    anstream::println!("repeat it with: {}", describe(&command));
    run_program(&mut command).map(drop)
}
