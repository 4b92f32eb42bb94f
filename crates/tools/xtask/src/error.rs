//! The error of a task.

use crate::folders::root;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

/// Why a task failed.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    /// A program could not be started.
    #[error("cannot start `{program}`: {source}")]
    Start {
        program: String,
        source: std::io::Error,
    },
    /// A program exited with an error.
    #[error("`{program}` ended with {status}")]
    Ended {
        /// The program and its arguments.
        program: String,
        status: ExitStatus,
    },
    /// A program did not exit in time.
    #[error(
        "`{program}` did not end within {} and was stopped; run it alone to see where it hangs",
        humantime::format_duration(*limit)
    )]
    TimedOut {
        /// The program and its arguments.
        program: String,
        /// The time that it had.
        limit: Duration,
    },
    /// Some checks failed.
    #[error("{0}")]
    Failed(String),
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        path: PathBuf,
        source: std::io::Error,
    },
}

/// Formats a command as a person would type it in the project's folder.
pub fn describe(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let name = program
        .file_name()
        .unwrap_or(command.get_program())
        .to_string_lossy()
        .into_owned();
    let root = root();
    command.get_args().fold(name, |line, argument| {
        let argument = Path::new(argument);
        line + " "
            + &argument
                .strip_prefix(&root)
                .unwrap_or(argument)
                .to_string_lossy()
    })
}
