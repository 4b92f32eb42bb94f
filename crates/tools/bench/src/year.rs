//! `twinsite-bench year`: the resources of three simulated nodes over a year's events.

use crate::accounting;
use crate::error::BenchError;
use crate::results::ResultFolder;
use crate::usage::{Usage, UsageHistory};
use std::path::PathBuf;
use std::time::Duration;
use twinsite_sim::cluster::simulate_year;

/// Simulated time in which the stores fill. Rooms stay for an hour, and the certificates are all
/// issued after four.
const WARM_UP: Duration = Duration::from_hours(8);
/// Duration of the run on one core.
pub(crate) const EXPECTED_DURATION: Duration = Duration::from_mins(20);

/// Options of the simulation.
#[derive(clap::Args)]
pub(crate) struct YearOptions {
    /// Write the results to this folder too
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
}

/// Runs the simulation. Fails if a resource has grown after the warm-up.
pub(crate) fn run(options: &YearOptions) -> Result<(), BenchError> {
    let mut history = UsageHistory::new("tasks");
    let mut last = None;
    let simulated = simulate_year(Duration::from_hours(24), |sample| {
        let usage = Usage {
            at: sample.elapsed.as_secs_f64() / 3_600.0,
            memory_mb: accounting::anonymous_memory(&[std::process::id()].into()) as f64 / 1e6,
            disk_mb: sample.disk_bytes as f64 / 1e6,
            handles: sample.tasks as f64,
        };
        anstream::eprintln!(
            "hour {:.1}: {:.1} MB of memory, {:.1} MB of disk",
            usage.at,
            usage.memory_mb,
            usage.disk_mb
        );
        history.add("three nodes", usage);
        last = Some(sample.clone());
    });
    simulated.map_err(BenchError::Unexpected)?;

    let settled = history.since(WARM_UP.as_secs_f64() / 3_600.0);
    let counts = last.map(|last| {
        let events: Vec<_> = last
            .events
            .iter()
            .map(|(event, count)| format!("{event:?} {count}"))
            .collect();
        format!(
            "Events: {}. They caused {} moves and {} log entries.",
            events.join(", "),
            last.moves,
            last.revision
        )
    });

    let table = format!("{}\n{}\n", settled.table(), counts.unwrap_or_default());
    ResultFolder::new(options.keep.as_deref(), "year").save(
        &history,
        &table,
        &[history.charts("hours")],
    )?;
    anstream::print!("{table}");
    settled.check_flat()
}
