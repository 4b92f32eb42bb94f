//! `twinsite-bench loss`: the packet loss at which a simulated cluster begins to move its address
//! needlessly.

use crate::error::BenchError;
use std::time::Duration;
use twinsite_model::Profile;
use twinsite_sim::cluster::simulate_loss;

/// Time that one core needs for a simulated minute.
const TIME_PER_MINUTE: Duration = Duration::from_millis(500);

/// Options of the simulation.
#[derive(clap::Args)]
pub(crate) struct LossOptions {
    /// Lost packets in each direction, in percent; may be given several times
    #[arg(
        long,
        default_values_t = [1, 3, 5, 10, 15],
        value_parser = clap::value_parser!(u32).range(..=50)
    )]
    percent: Vec<u32>,
    /// Simulated time for each loss
    #[arg(long, default_value_t = 60)]
    minutes: u32,
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl LossOptions {
    pub(crate) fn expected_duration(&self) -> Duration {
        TIME_PER_MINUTE * self.minutes * self.percent.len() as u32
    }
}

/// Prints a row for each loss.
pub(crate) fn run(options: &LossOptions) -> Result<(), BenchError> {
    anstream::println!(
        "| loss | minutes | moves | interruptions | elections |\n|---:|---:|---:|---:|---:|"
    );
    for percent in &options.percent {
        let duration = Duration::from_mins(options.minutes.into());
        let found = simulate_loss(options.seed, Profile::Region, 10 * percent, duration)
            .map_err(BenchError::Unexpected)?;
        anstream::println!(
            "| {percent} % | {} | {} | {} | {} |",
            options.minutes,
            found.moves,
            found.interruptions,
            found.elections
        );
    }
    Ok(())
}
