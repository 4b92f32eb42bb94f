//! The async runtime of commands.

use crate::error::CliError;

/// Creates the tokio runtime for a command.
pub fn runtime() -> Result<tokio::runtime::Runtime, CliError> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build();
    runtime.map_err(|source| CliError::System { what: "start the runtime", source })
}
