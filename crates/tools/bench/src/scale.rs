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

/// Options of the benchmark.
#[derive(clap::Args)]
pub(crate) struct ScaleOptions {
    /// The twinsite binary to measure
    #[arg(long, default_value = "target/release/twinsite")]
    twinsite: PathBuf,
    /// Only this series; may be given several times. `interface-ips` needs root
    #[arg(long, value_enum)]
    series: Vec<Series>,
    /// This size instead of the usual ones; may be given several times
    #[arg(long, requires = "series")]
    size: Vec<usize>,
    /// Write the results to this folder too. Rows that this run does not measure are kept there
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
}

/// Measures each size in a new cluster. Fails if a figure exceeds its bound.
pub(crate) fn run(options: &ScaleOptions) -> Result<(), BenchError> {
    let folder = ResultFolder::new(options.keep.as_deref(), "scale");
    let (mut rows, mut failed): (Vec<measure::ScaleRow>, u32) = (folder.earlier(), 0);
    for &series in if options.series.is_empty() { Series::value_variants() } else { &options.series } {
        for &size in if options.size.is_empty() { series.sizes() } else { &options.size } {
            anstream::eprintln!("{size} {}", series.title());
            rows.retain(|row| (row.series, row.size) != (series, size));
            let work = async |rig: &mut _| measure::measure(rig, series, size).await;
            let measured = match series {
                Series::SimulatedEdges => simulated::measure(size),
                _ => with_rig(&options.twinsite, series.network(), &series.shape(size), work),
            };
            match measured {
                Ok(row) => rows.push(row),
                Err(error) => {
                    anstream::eprintln!("  {error}");
                    failed += 1;
                }
            }
            rows.sort_by_key(|row| (row.series as u8, row.size));
            folder.save(&rows, &report::table(&rows), &report::charts(&rows))?;
        }
    }
    anstream::print!("{}", report::table(&rows));
    let excesses = report::excesses(&rows);
    if failed > 0 {
        Err(BenchError::NotAll(failed))
    } else if excesses.is_empty() {
        Ok(())
    } else {
        Err(BenchError::Unexpected(format!("figures exceed their bounds: {}", excesses.join("; "))))
    }
}
