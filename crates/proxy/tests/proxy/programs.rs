//! Test fixture: other programs as clients and as proxies in front.

use std::io::Write;
use std::path::Path;
use tokio::process::Command;

/// Returns a command for an installed program. Without the program, it reports the test as left out.
pub(crate) fn program(name: &str) -> Option<Command> {
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
    let Some(file) = std::env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.exists())
    else {
        left_out(name);
        return None;
    };
    let mut command = Command::new(file);
    command.kill_on_drop(true);
    Some(command)
}

/// Whether a file is installed. Without the file, it reports the test as left out.
pub(crate) fn is_installed(file: &str) -> bool {
    let exists = Path::new(file).exists();
    if !exists {
        left_out(file);
    }
    exists
}

#[allow(clippy::print_stderr, reason = "a test run by hand reports it on the terminal")]
fn left_out(missing: &str) {
    let line = format!("{}: {missing} is not installed", std::thread::current().name().unwrap_or_default());
    let Some(path) = std::env::var_os("TWINSITE_LEFT_OUT") else { return eprintln!("left out: {line}") };
    let mut file = std::fs::OpenOptions::new().create(true).append(true).open(path).unwrap();
    writeln!(file, "{line}").unwrap();
}

/// Returns a `curl` that ignores the user's settings and accepts the test certificate.
pub(crate) fn curl() -> Option<Command> {
    let mut curl = program("curl")?;
    curl.args(["--disable", "--silent", "--insecure", "--noproxy", "*", "--max-time", "10"]);
    Some(curl)
}
