//! `twinsite drill history` and `report`: shows saved reports.

use super::arguments::{ArchiveArguments, HistoryArguments, ReportArguments, ReportFormat};
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::{env, fs};
use twinsite_drill::archive::{self, Archive, ArchiveEntry};
use twinsite_drill::report::{DrillReport, RunReport};
use twinsite_drill::statistics;

/// `twinsite drill history`.
pub(super) fn list(arguments: &HistoryArguments) -> Result<Exit, CliError> {
    let entries = archive(&arguments.archive)?.entries()?;
    if arguments.json {
        output::json(&entries.iter().map(as_json).collect())?;
        return Ok(Exit::Done);
    }

    let mut table = output::table(&[
        "WHEN (UTC)",
        "SCENARIO",
        "ON",
        "RUNS",
        "HTTP GAP",
        "VERDICT",
        "ID",
    ]);

    for entry in &entries {
        match &entry.report {
            Ok(report) => {
                let gap = median_of_runs(report, |run| run.gap_ms.http);
                table.add_row([
                    archive::utc(report.began_ms)
                        .replace('T', " ")
                        .replace('Z', ""),
                    report.scenario.clone(),
                    report.origin.as_str().to_owned(),
                    report.runs.len().to_string(),
                    gap.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms")),
                    report.verdict.as_str().to_owned(),
                    entry.id.clone(),
                ]);
            }
            // Report an unreadable entry and continue with the others.
            Err(error) => anstream::eprintln!("twinsite: {error}"),
        }
    }

    if entries.is_empty() {
        anstream::eprintln!("no drill reports yet; `twinsite drill run` creates one");
    } else {
        output::line(&table.to_string())?;
    }

    Ok(Exit::Done)
}

fn as_json(entry: &ArchiveEntry) -> serde_json::Value {
    match &entry.report {
        Ok(report) => json!({
            "id": entry.id,
            "folder": entry.folder,
            "began_ms": report.began_ms,
            "scenario": report.scenario,
            "origin": report.origin,
            "profile": report.profile,
            "store": report.store,
            "verdict": report.verdict,
            "runs": report.runs.len(),
            "http_gap_ms": median_of_runs(report, |run| run.gap_ms.http),
            "websocket_gap_ms": median_of_runs(report, |run| run.gap_ms.websocket),
            "broken": report.broken,
        }),
        Err(error) => json!({ "id": entry.id, "folder": entry.folder, "error": error.to_string() }),
    }
}

/// Returns the median over the runs that have the value. For an even count it is the upper middle
/// value.
fn median_of_runs(report: &DrillReport, number: fn(&RunReport) -> Option<u64>) -> Option<u64> {
    statistics::median(report.runs.iter().filter_map(number))
}

/// `twinsite drill report`.
pub(super) fn show(arguments: &ReportArguments) -> Result<Exit, CliError> {
    let (_, report) = archive(&arguments.archive)?.find(arguments.id.as_deref())?;
    output_report(&report, arguments.format(), arguments.output.as_deref())
}

/// Prints a report, or writes it to a file.
pub(super) fn output_report(
    report: &DrillReport,
    format: ReportFormat,
    into: Option<&Path>,
) -> Result<Exit, CliError> {
    let text = match format {
        ReportFormat::Text => {
            let Some(file) = into else {
                report
                    .write_text(&mut anstream::stdout())
                    .map_err(CliError::Output)?;
                return Ok(Exit::Done);
            };
            let mut plain = anstream::StripStream::new(Vec::new());
            report.write_text(&mut plain).map_err(CliError::Output)?;
            return write(file, &plain.into_inner());
        }
        ReportFormat::Json => report
            .to_json()
            .map_err(|error| CliError::Output(error.into()))?,
        ReportFormat::Junit => archive::junit(report),
        ReportFormat::Html => archive::page(report),
    };

    match into {
        Some(file) => write(file, text.as_bytes()),
        None => output::line(text.trim_end()).map(|()| Exit::Done),
    }
}

fn write(file: &Path, text: &[u8]) -> Result<Exit, CliError> {
    fs::write(file, text).map_err(|source| CliError::Write {
        path: file.to_owned(),
        source,
    })?;
    Ok(Exit::Done)
}

/// Returns the archive given by `--reports`, or the default one.
pub(super) fn archive(arguments: &ArchiveArguments) -> Result<Archive, CliError> {
    if let Some(folder) = &arguments.reports {
        return Ok(Archive::at(folder));
    }

    let home = || Some(PathBuf::from(env::var_os("HOME")?).join(".local/state"));
    // The XDG specification requires ignoring a relative path.
    let state = env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
        .or_else(home);
    let missing = || {
        let problem = "neither HOME nor XDG_STATE_HOME gives a location for reports: name a \
             folder with --reports DIR";
        CliError::Usage(problem.to_owned())
    };
    Ok(Archive::at(
        state.ok_or_else(missing)?.join("twinsite/drills"),
    ))
}
