//! `twinsite-bench scale`: time, memory and traffic of real clusters of growing size.

mod measure;
mod report;
mod series;
mod simulated;
mod takeover;

use crate::error::BenchError;
use crate::results::ResultFolder;
use crate::rig::with_rig;
use clap::ValueEnum;
use series::Series;
use std::path::PathBuf;
use std::time::Duration;

/// Usual duration of the measurement of one size.
const ROW_TIME: Duration = Duration::from_mins(1);
/// Time after which the measurement of one size fails.
const ROW_TIME_MAX: Duration = Duration::from_mins(15);

/// Options of the benchmark.
#[derive(clap::Args)]
pub(crate) struct ScaleOptions {
    /// The twinsite binary to measure
    #[arg(long, default_value = "target/release/twinsite")]
    twinsite: PathBuf,
    /// Only this series; may be given several times. `interface-ips` and `interface-connections`
    /// need root
    #[arg(long, value_enum)]
    series: Vec<Series>,
    /// This size instead of the usual ones; may be given several times
    #[arg(long, requires = "series")]
    size: Vec<usize>,
    /// Write the results to this folder too. Rows that this run does not measure are kept there
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
}

impl ScaleOptions {
    /// Returns the series and the size of each row to measure.
    fn selection(&self) -> impl Iterator<Item = (Series, usize)> {
        let all = if self.series.is_empty() {
            Series::value_variants()
        } else {
            &self.series
        };
        all.iter().flat_map(|series| {
            let sizes = if self.size.is_empty() {
                series.sizes()
            } else {
                &self.size
            };
            sizes.iter().map(|size| (*series, *size))
        })
    }

    pub(crate) fn expected_duration(&self) -> Duration {
        ROW_TIME * self.selection().count() as u32
    }
}

/// Measures each size in a new cluster. Fails if a figure exceeds its bound.
pub(crate) fn run(options: &ScaleOptions) -> Result<(), BenchError> {
    let folder = ResultFolder::new(options.keep.as_deref(), "scale");
    let mut rows: Vec<measure::ScaleRow> = folder.earlier();

    let mut failed: u32 = 0;
    for (series, size) in options.selection() {
        anstream::eprintln!("{size} {}", series.title());
        rows.retain(|row| (row.series, row.size) != (series, size));
        let work = async |rig: &mut _| {
            let measured =
                tokio::time::timeout(ROW_TIME_MAX, measure::measure(rig, series, size)).await;
            measured.map_err(|_| BenchError::TimedOut("the measurement".to_owned()))?
        };

        let measured = match series {
            Series::SimulatedEdges => simulated::measure(size),
            _ => with_rig(
                &options.twinsite,
                series.network(),
                &series.shape(size),
                work,
            ),
        };

        match measured {
            Ok(row) => {
                anstream::eprint!("{}", report::table(std::slice::from_ref(&row)));
                rows.push(row);
            }
            Err(error) => {
                anstream::eprintln!("  {error}");
                failed += 1;
            }
        }
        rows.sort_by_key(|row| (row.series as u8, row.size));
        folder.save(&rows, &report::table(&rows), &report::charts(&rows))?;
    }

    anstream::print!("{}", report::table(&rows));
    let excesses = report::excesses(&rows);
    if failed > 0 {
        Err(BenchError::NotAll(failed))
    } else if excesses.is_empty() {
        Ok(())
    } else {
        Err(BenchError::Unexpected(format!(
            "figures exceed their bounds: {}",
            excesses.join("; ")
        )))
    }
}
