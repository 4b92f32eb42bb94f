//! Deadlines of the load generators, so that one lost response cannot hang a benchmark.

use crate::error::BenchError;
use std::process::{Command, Output};
use std::time::Duration;

/// Time that a load generator gets beyond its planned duration.
pub(crate) const MARGIN: Duration = Duration::from_secs(30);
/// Exit code of `timeout` after it has killed its program.
const CODE_KILLED: i32 = 137;

/// Returns a command with the same program and arguments, which is killed after `limit`.
fn limited(command: &Command, limit: Duration) -> Command {
    let mut limited = Command::new("timeout");
    limited.args([
        "--foreground",
        "--signal=KILL",
        &limit.as_secs_f64().to_string(),
    ]);
    limited.arg(command.get_program()).args(command.get_args());
    limited
}

/// Runs a program to its end, or kills it after `limit`.
pub(crate) fn output(name: &str, command: &Command, limit: Duration) -> Result<Output, BenchError> {
    let output = limited(command, limit).output();
    let output = output.map_err(|source| BenchError::Start {
        program: "timeout".to_owned(),
        source,
    })?;

    // Older versions of `timeout` exit with 124 also after a kill.
    if matches!(output.status.code(), Some(124 | CODE_KILLED)) {
        return Err(BenchError::TimedOut(format!(
            "the end of {name}, after {limit:?}"
        )));
    }

    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hanging_program_is_ended_and_named() {
        let error = output(
            "sleep",
            Command::new("sleep").arg("30"),
            Duration::from_millis(50),
        )
        .unwrap_err();
        assert_eq!(
            error.to_string(),
            "timed out waiting for the end of sleep, after 50ms"
        );
    }
}
