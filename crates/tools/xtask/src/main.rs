//! `cargo xtask`: checks and packages this project. One command runs a sample of the checks, and
//! one the strict ones.

#![allow(
    unreachable_pub,
    reason = "a binary has no exports; `pub` marks a module's interface"
)]

mod accept;
mod animation;
#[cfg(test)]
mod architecture;
mod bench;
mod child;
mod dist;
mod drills;
mod error;
mod folders;
mod fuzz;
#[cfg(test)]
mod links;
mod lint;
mod package;
mod prerequisites;
mod release;
mod results;
mod run;
mod sbom;
mod simulate;
mod test;
mod tools;

use clap::{Parser, Subcommand};
use std::process::ExitCode;

#[derive(Parser)]
#[command(
    name = "cargo xtask",
    about = "Test and package this project",
    after_help = "Examples:\n  cargo xtask test\n  cargo xtask test redis\n  cargo xtask test \
         cluster -- a_full_disk\n  cargo xtask accept core-drills\n  cargo xtask sim --for \
         10m\n  cargo xtask bench failover\n  cargo xtask package"
)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run what `cargo test` leaves out: the other crates, and one test of each kind with real
    /// peers and kernels; fetches their tools
    Test(test::TestArguments),
    /// Check format, lints, licences and the sources of dependencies
    Lint,
    /// Fuzz the readers of HTTP/1, RESP, Caddyfiles and TOML with `cargo fuzz`
    Fuzz(fuzz::FuzzArguments),
    /// Run the strict checks, in an estimated three hours; reports in target/reports
    Accept(accept::AcceptArguments),
    /// Compare with other programs, in the same run; reports in target/reports
    Bench(bench::BenchArguments),
    /// Record the README's animation from a failover of the demo, in docs/failover.gif
    Animation,
    /// Build the program as a release does, in target/dist
    Dist,
    /// Build the Debian package twinsite, in target/package
    Package(package::PackageArguments),
    /// Build the packages, static program, bill of materials and checksums, in target/package
    Release,
    /// Run the seeded simulation of whole clusters
    Sim(simulate::SimulateArguments),
    /// Store a current seed for each seeded bug of the simulation in mistakes.json, which spares
    /// the tests a search
    Mistakes {
        /// Only the seeded bugs with this text in their name
        name: Option<String>,
    },
}

fn main() -> ExitCode {
    let result = match Arguments::parse().task {
        Task::Test(arguments) => test::run_selected(&arguments),
        Task::Lint => lint::run_all(),
        Task::Fuzz(arguments) => fuzz::run_all(&arguments),
        Task::Accept(arguments) => accept::run_parts(&arguments),
        Task::Bench(arguments) => bench::measure(&arguments),
        Task::Animation => animation::record(),
        Task::Dist => {
            dist::build_program(&[]).map(|program| anstream::println!("{}", program.display()))
        }
        Task::Package(arguments) => package::build(&arguments),
        Task::Release => release::build(),
        Task::Sim(arguments) => simulate::run(&arguments),
        Task::Mistakes { name } => simulate::find_seeds(name.as_deref()),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            anstream::eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}
