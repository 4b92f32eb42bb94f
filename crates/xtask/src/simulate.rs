//! `cargo xtask sim`: the seeded simulations, built for speed.

use crate::run::{TaskError, build, describe, run as run_program, target};
use clap::Args;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::process::Command;

/// What to simulate.
#[derive(Args)]
pub struct Arguments {
    /// Run this many seeds
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// Begin with this seed; one that was never used, if not given
    #[arg(long)]
    first: Option<u64>,
    /// Run only this seed
    #[arg(long, conflicts_with_all = ["seeds", "first"])]
    seed: Option<u64>,
    /// Print what happened, step by step (with --seed)
    #[arg(long, requires = "seed")]
    trace: bool,
}

/// Seeds of the simulation without consensus for each one of whole clusters: they take as long.
const QUICK_FOR_EACH: u64 = 20;
/// Seeds are drawn below this: short enough to be typed, and too many to come twice.
const SEEDS: u64 = 1_000_000_000_000;

/// The simulation of whole clusters.
pub const CLUSTERS: &[&str] = &["release/twinsite", "sim"];
/// The simulation of the controller by itself.
pub const CONTROLLER: &[&str] = &["release/twinsite-sim"];

/// A seed from which on none was ever used.
pub fn unused_seed() -> u64 {
    RandomState::new().build_hasher().finish() % SEEDS
}

/// A simulation of this many seeds. Its own arguments say which, so that whoever prints it tells how to repeat it.
pub fn sweep(program: &[&str], seeds: u64, first: u64) -> Command {
    let mut command = Command::new(target().join(program[0]));
    command.args(&program[1..]).args(["--seeds", &seeds.to_string(), "--first", &first.to_string()]);
    command
}

/// Runs a simulation, and prints how to repeat it.
fn run_told(command: &mut Command) -> Result<(), TaskError> {
    anstream::println!("repeat it with: {}", describe(command));
    run_program(command).map(drop)
}

/// Builds and runs the simulations: whole clusters, and the controller by itself.
pub fn run(arguments: &Arguments) -> Result<(), TaskError> {
    run_program(&mut build())?;
    if let Some(seed) = arguments.seed {
        let mut whole = Command::new(target().join(CLUSTERS[0]));
        whole.args(&CLUSTERS[1..]).args(["--seed", &seed.to_string()]);
        if arguments.trace {
            whole.arg("--trace");
        }
        return run_program(&mut whole).map(drop);
    }
    let first = arguments.first.unwrap_or_else(unused_seed);
    run_told(&mut sweep(CLUSTERS, arguments.seeds, first))?;
    run_told(&mut sweep(CONTROLLER, arguments.seeds.saturating_mul(QUICK_FOR_EACH), first))
}
