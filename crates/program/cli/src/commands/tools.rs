//! Passes a developer's command on to the program `twinsite-tools`.

use crate::error::CliError;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// Returns the program of this name beside the running one, or else the bare name for a search in
/// `PATH`.
pub fn find(name: &str) -> PathBuf {
    let beside = std::env::current_exe()
        .ok()
        .map(|own| own.with_file_name(name));
    beside
        .filter(|path| path.is_file())
        .unwrap_or_else(|| name.into())
}

/// Replaces this process, so that signals and the exit code pass unchanged. Returns only on
/// failure.
pub(super) fn exec() -> CliError {
    let source = Command::new(find("twinsite-tools"))
        .args(std::env::args_os().skip(1))
        .exec();
    if source.kind() != ErrorKind::NotFound {
        return CliError::System {
            what: "start twinsite-tools",
            source,
        };
    }

    CliError::Refused(
        "this command needs the program twinsite-tools in the same folder as twinsite or in \
         PATH; install the package twinsite-tools, or run `cargo build --release --package \
         twinsite-tools` in a checkout"
            .to_owned(),
    )
}
