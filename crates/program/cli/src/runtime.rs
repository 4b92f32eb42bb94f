//! The async runtime of commands.

use crate::error::{CliError, Exit};

pub fn runtime() -> Result<tokio::runtime::Runtime, CliError> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build();
    runtime.map_err(|source| CliError::System {
        what: "start the runtime",
        source,
    })
}

/// Runs a command on a new runtime, and does not wait long for the tasks that it leaves.
pub(crate) fn block_on(
    command: impl Future<Output = Result<Exit, CliError>>,
) -> Result<Exit, CliError> {
    let runtime = runtime()?;
    let outcome = runtime.block_on(Box::pin(command));
    runtime.shutdown_timeout(std::time::Duration::from_millis(200));
    outcome
}
