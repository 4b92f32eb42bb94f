//! Stores reports as files, one folder per drill. A folder holds the scenario and the report as
//! JSON, JUnit XML and HTML. For a failed drill it also holds the last log output of nodes and
//! guardians.
//!
//! A report is written under a temporary name and then renamed, so it is never partly visible. The
//! newest [`ENTRIES_MAX`] reports are kept. The runner of a drill holds the archive's
//! [`DrillClaim`], through which other processes find and abort the drill.

mod claim;
mod junit;
mod markup;
mod page;
mod picture;
mod scale;
#[cfg(test)]
mod tests;

pub use claim::{ActiveLocalDrill, DrillClaim};
pub use junit::junit;
pub use page::page;

use crate::process_identity::ProcessIdentity;
use crate::report::{DrillReport, REPORT_VERSION};
use serde::Deserialize;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// How many reports are kept; older ones are removed.
pub const ENTRIES_MAX: usize = 200;
/// The longest report that is read or written, in bytes.
pub const REPORT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// File name of the HTML report.
pub const PAGE: &str = "report.html";
const JSON: &str = "report.json";
const JUNIT: &str = "report.xml";
const SCENARIO: &str = "scenario.toml";
const LOGS: &str = "logs";
/// Name prefix of an unfinished entry. The writing process's PID and start time follow it.
const NEW: &str = ".new-";
/// Maximum length of the scenario name within an entry's name.
const NAME_MAX: usize = 64;
/// Maximum number of drills with the same name that start in the same second.
const SAME_SECOND_MAX: u32 = 99;
/// The last second with a four-digit year, in milliseconds since 1970.
const LAST_MS: u64 = 253_402_300_799_000;

/// An error in storing, finding or reading a report.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A file operation failed.
    #[error(
        "drill archive: {}: {source}; choose another folder with --reports DIR or TWINSITE_REPORTS",
        path.display()
    )]
    Io {
        /// The affected path.
        path: PathBuf,
        source: io::Error,
    },
    /// There is no such report.
    #[error("there is no report `{id}` in {}; `twinsite drill history` lists them", root.display())]
    Unknown {
        /// The requested report ID.
        id: String,
        /// The archive's folder.
        root: PathBuf,
    },
    /// The archive has no reports.
    #[error("there is no report in {} yet; create one with `twinsite drill run`", root.display())]
    Empty {
        /// The archive's folder.
        root: PathBuf,
    },
    /// A report cannot be read or parsed.
    #[error("{}: {problem}", path.display())]
    Unreadable {
        path: PathBuf,
        /// Description of the problem.
        problem: String,
    },
    /// Another drill is running.
    #[error(
        "a drill runs already: `{}`, process {}; wait until it ends, or stop it with `twinsite \
         drill abort`",
        running.scenario,
        running.identity.pid
    )]
    Taken { running: ActiveLocalDrill },
}

/// A report in the archive.
#[derive(Debug)]
pub struct ArchiveEntry {
    /// The entry's name: the start time in UTC and the scenario's name.
    pub id: String,
    pub folder: PathBuf,
    /// The report, or the error from reading it.
    pub report: Result<DrillReport, ArchiveError>,
}

/// A folder with reports.
#[derive(Debug, Clone)]
pub struct Archive {
    root: PathBuf,
}

impl Archive {
    /// Returns the archive in this folder. The folder need not exist yet.
    pub fn at(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// Returns the archive's folder.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Stores a report and the scenario's text, if given. Returns the new folder. Removes the
    /// oldest entries beyond the limit.
    pub fn keep(
        &self,
        report: &DrillReport,
        scenario: Option<&str>,
    ) -> Result<PathBuf, ArchiveError> {
        self.make_root()?;
        self.remove_unfinished();
        let failed = |path: &Path, source| ArchiveError::Io {
            path: path.to_owned(),
            source,
        };
        let json = report
            .to_json()
            .map_err(|error| failed(&self.root.join(JSON), error.into()))?;
        if json.len() as u64 > REPORT_BYTES_MAX {
            let source = io::Error::other(format!(
                "the report is longer than {REPORT_BYTES_MAX} bytes"
            ));
            return Err(failed(&self.root.join(JSON), source));
        }

        let own = ProcessIdentity::own().map_err(|error| failed(&self.root, error))?;
        let new = self.root.join(format!("{NEW}{}-{}", own.pid, own.started));
        let written = DirBuilder::new().create(&new).and_then(|()| {
            write(&new.join(JSON), &json)?;
            write(&new.join(JUNIT), &junit(report))?;
            write(&new.join(PAGE), &page(report))?;
            write_logs(&new.join(LOGS), report)?;
            scenario.map_or(Ok(()), |text| write(&new.join(SCENARIO), text))
        });
        let kept = written.and_then(|()| self.name(&new, report));
        if kept.is_err() {
            // If this fails, the next call removes the leftovers.
            fs::remove_dir_all(&new).ok();
        }

        let kept = kept.map_err(|error| failed(&new, error))?;
        self.prune()?;
        Ok(kept)
    }

    /// Renames a finished entry to its final name.
    fn name(&self, new: &Path, report: &DrillReport) -> io::Result<PathBuf> {
        let id = id(report);
        for number in 1..=SAME_SECOND_MAX {
            let folder = self.root.join(if number == 1 {
                id.clone()
            } else {
                format!("{id}-{number}")
            });
            match fs::rename(new, &folder) {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::AlreadyExists
                    ) => {}
                renamed => return renamed.map(|()| folder),
            }
        }
        Err(io::Error::other("too many drills in one second"))
    }

    /// Returns all entries, oldest first. An unreadable report is included with its error.
    pub fn entries(&self) -> Result<Vec<ArchiveEntry>, ArchiveError> {
        let entry = |id: String| {
            let folder = self.root.join(&id);
            let report = read(&folder.join(JSON));
            ArchiveEntry { id, folder, report }
        };
        Ok(self.ids()?.into_iter().map(entry).collect())
    }

    /// Returns the report with this ID, or the newest one.
    pub fn find(&self, id: Option<&str>) -> Result<(String, DrillReport), ArchiveError> {
        let ids = self.ids()?;
        let id =
            match id {
                // Open only listed entries, so that user input never becomes a path.
                Some(wanted) => ids.into_iter().find(|id| id == wanted).ok_or_else(|| {
                    ArchiveError::Unknown {
                        id: wanted.to_owned(),
                        root: self.root.clone(),
                    }
                })?,
                None => ids.into_iter().next_back().ok_or(ArchiveError::Empty {
                    root: self.root.clone(),
                })?,
            };
        let report = read(&self.root.join(&id).join(JSON))?;
        Ok((id, report))
    }

    /// Returns the names of all entries, oldest first.
    fn ids(&self) -> Result<Vec<String>, ArchiveError> {
        let failed = |source| ArchiveError::Io {
            path: self.root.clone(),
            source,
        };
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed)?,
        };

        let mut ids = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed)?;
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            ids.extend(
                entry
                    .file_name()
                    .into_string()
                    .ok()
                    .filter(|id| is_folder && is_id(id)),
            );
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Removes the oldest entries beyond the limit. Leaves folders with other names alone.
    fn prune(&self) -> Result<(), ArchiveError> {
        let ids = self.ids()?;
        for id in ids.iter().take(ids.len().saturating_sub(ENTRIES_MAX)) {
            let path = self.root.join(id);
            match fs::remove_dir_all(&path) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(ArchiveError::Io { path, source });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes unfinished entries of killed processes. Ignores errors, so that the new report is
    /// still stored.
    fn remove_unfinished(&self) {
        let Ok(entries) = fs::read_dir(&self.root) else {
            return;
        };

        for entry in entries.flatten() {
            let name = entry.file_name();
            let Some(identity) = name
                .to_str()
                .and_then(|name| parse_process_identity(name.strip_prefix(NEW)?))
            else {
                continue;
            };
            if !identity.is_alive() || ProcessIdentity::own().is_ok_and(|own| own == identity) {
                fs::remove_dir_all(entry.path()).ok();
            }
        }
    }

    fn make_root(&self) -> Result<(), ArchiveError> {
        let made = DirBuilder::new().recursive(true).create(&self.root);
        made.map_err(|source| ArchiveError::Io {
            path: self.root.clone(),
            source,
        })
    }
}

/// Reads a report. Fails if this program does not support its version.
pub fn read(path: &Path) -> Result<DrillReport, ArchiveError> {
    #[derive(Deserialize)]
    struct Head {
        version: u32,
    }

    let unreadable = |problem: String| ArchiveError::Unreadable {
        path: path.to_owned(),
        problem,
    };
    let mut json = Vec::new();
    let file = File::open(path).map_err(|error| unreadable(error.to_string()))?;
    file.take(REPORT_BYTES_MAX + 1)
        .read_to_end(&mut json)
        .map_err(|error| unreadable(error.to_string()))?;
    if json.len() as u64 > REPORT_BYTES_MAX {
        return Err(unreadable(format!(
            "longer than {REPORT_BYTES_MAX} bytes, which is the limit for a report"
        )));
    }

    let is_none = |error: serde_json::Error| unreadable(format!("not a drill report: {error}"));
    let Head { version } = serde_json::from_slice(&json).map_err(is_none)?;
    if version != REPORT_VERSION {
        let problem = format!(
            "a report of version {version}, and this program reads version {REPORT_VERSION}; \
             use the twinsite that wrote it"
        );
        return Err(unreadable(problem));
    }

    serde_json::from_slice(&json).map_err(is_none)
}

/// Writes the logs of each run that has any, for example to `logs/1/node-gra-1.log`.
fn write_logs(folder: &Path, report: &DrillReport) -> io::Result<()> {
    for run in report.runs.iter().filter(|run| !run.logs.is_empty()) {
        let folder = folder.join(run.run.to_string());
        DirBuilder::new().recursive(true).create(&folder)?;
        for log in &run.logs {
            File::create_new(folder.join(format!("{}.log", log.name)))?.write_all(&log.end)?;
        }
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Returns the entry's name, for example `20261128T104421Z-site-loss`.
fn id(report: &DrillReport) -> String {
    let moment: String = utc(report.began_ms)
        .chars()
        .filter(|c| !matches!(c, '-' | ':'))
        .collect();
    let plain = |c: char| {
        if c.is_ascii_lowercase() || c.is_ascii_digit() {
            c
        } else {
            '-'
        }
    };
    let name: String = report.scenario.chars().map(plain).take(NAME_MAX).collect();
    format!("{moment}-{name}")
}

/// Whether `name` has the form of an entry's name.
fn is_id(name: &str) -> bool {
    let Some((moment, scenario)) = name.split_once('-') else {
        return false;
    };
    let digits =
        |part: &str, count| part.len() == count && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_moment = moment
        .strip_suffix('Z')
        .and_then(|moment| moment.split_once('T'))
        .is_some_and(|(day, time)| digits(day, 8) && digits(time, 6));
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    is_moment && !scenario.is_empty() && scenario.bytes().all(is_plain)
}

/// Parses the `PID-STARTED` part of a file name.
fn parse_process_identity(text: &str) -> Option<ProcessIdentity> {
    let (pid, started) = text.split_once('-')?;
    Some(ProcessIdentity {
        pid: pid.parse().ok()?,
        started: started.parse().ok()?,
    })
}

/// Formats a time in UTC, to the second: `2026-11-28T10:44:21Z`.
pub fn utc(unix_ms: u64) -> String {
    let since = Duration::from_millis(unix_ms.min(LAST_MS));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since).to_string()
}
