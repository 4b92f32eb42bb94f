//! Test fixture: other programs as clients and as proxies in front.

use tokio::process::Command;
use twinsite_test_support::require;

/// Returns a command for a program, or skips the test.
pub(crate) fn program(name: &str) -> Option<Command> {
    let mut command = Command::new(require(name)?);
    command.kill_on_drop(true);
    Some(command)
}

/// Returns a `curl` that ignores the user's settings and accepts the test certificate.
pub(crate) fn curl() -> Option<Command> {
    let mut curl = program("curl")?;
    curl.args([
        "--disable",
        "--silent",
        "--insecure",
        "--noproxy",
        "*",
        "--max-time",
        "30",
    ]);
    Some(curl)
}
