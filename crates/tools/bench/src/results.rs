//! The files of one benchmark: its figures as JSON, its table, and its plots.

use crate::error::BenchError;
use crate::plot::{self, Chart};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs;
use std::path::{Path, PathBuf};

/// The place of the files. Without a folder, it has none.
pub(crate) struct ResultFolder(Option<PathBuf>);

impl ResultFolder {
    pub(crate) fn new(folder: Option<&Path>, name: &str) -> Self {
        Self(folder.map(|folder| folder.join(name)))
    }

    /// Returns the figures of an earlier run, if they can be read.
    pub(crate) fn earlier<T: DeserializeOwned + Default>(&self) -> T {
        let bytes = self
            .0
            .as_ref()
            .and_then(|stem| fs::read(stem.with_extension("json")).ok());
        bytes
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    pub(crate) fn save(
        &self,
        figures: &impl Serialize,
        table: &str,
        charts: &[Vec<Chart>],
    ) -> Result<(), BenchError> {
        let json = serde_json::to_string_pretty(figures)
            .map_err(|error| BenchError::io("the report")(error.into()))?;
        self.write(&[("json", &json), ("md", table), ("svg", &plot::svg(charts))])
    }

    /// Writes texts, each under its file extension.
    pub(crate) fn write(&self, files: &[(&str, &str)]) -> Result<(), BenchError> {
        let Some(stem) = &self.0 else { return Ok(()) };
        for (extension, text) in files {
            let path = stem.with_extension(extension);
            let written = path
                .parent()
                .map_or(Ok(()), fs::create_dir_all)
                .and_then(|()| fs::write(&path, text));
            written.map_err(BenchError::io(path.display().to_string()))?;
        }
        Ok(())
    }
}

/// Returns the command that started this benchmark. `cargo xtask` passes its own in a variable.
pub(crate) fn typed_command() -> String {
    std::env::var("TWINSITE_BENCH_COMMAND").unwrap_or_else(|_| {
        let arguments: Vec<_> = std::env::args().skip(1).collect();
        format!("twinsite-bench {}", arguments.join(" "))
    })
}
