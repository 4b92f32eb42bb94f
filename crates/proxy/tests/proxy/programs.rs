//! Test fixture: other programs as clients and as proxies in front.

use std::path::PathBuf;
use tokio::process::Command;
use twinsite_test_support::{require, skip};

/// Returns a command for a program, or skips the test.
pub(crate) fn program(name: &str) -> Option<Command> {
    let mut command = Command::new(require(name)?);
    command.kill_on_drop(true);
    Some(command)
}

/// Returns the path of a file from an unpacked or installed package, or skips the test.
pub(crate) fn package_file(relative: &str) -> Option<PathBuf> {
    let roots = std::env::var_os("TWINSITE_TOOLS").into_iter().chain(["/".into()]);
    let found = roots.map(|root| PathBuf::from(root).join(relative)).find(|file| file.exists());
    if found.is_none() {
        skip(&format!("/{relative} is missing; `cargo xtask test` fetches it"));
    }
    found
}

/// Returns a `curl` that ignores the user's settings and accepts the test certificate.
pub(crate) fn curl() -> Option<Command> {
    let mut curl = program("curl")?;
    curl.args(["--disable", "--silent", "--insecure", "--noproxy", "*", "--max-time", "30"]);
    Some(curl)
}
