//! The program that an acceptance run is about.

use crate::error::TaskError;
use crate::results::revision;
use crate::run::output;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::process::Command;

/// Number of hexadecimal digits of a program's SHA-256 sum that name its build.
const CHECKSUM_DIGITS: usize = 8;

/// Identifies a program and the tests that judge it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramId {
    pub commit: String,
    /// The name of the program's folder, which is cargo's profile, and the start of its checksum.
    pub build: String,
}

impl ProgramId {
    pub fn of(program: &Path) -> Result<Self, TaskError> {
        let printed = output(Command::new("sha256sum").arg(program)).unwrap_or_default();
        let Some(checksum) = printed.get(..CHECKSUM_DIGITS) else {
            return Err(TaskError::Failed(format!(
                "sha256sum cannot read {}; give --program the file of a built twinsite",
                program.display()
            )));
        };

        let folder = program.parent().and_then(Path::file_name);
        Ok(Self {
            commit: revision(),
            build: format!("{} {checksum}", folder.unwrap_or_default().display()),
        })
    }
}
