//! The rules that all tests share: how a test is skipped, how it waits, and which time limits
//! apply.

#![allow(clippy::panic, reason = "a test's tools end the test")]

mod own_process;
mod polling;

pub use own_process::passed_in_own_process;
pub use polling::{eventually, until};

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs, io, thread};

/// Time that a loaded machine may add to any step.
const LOAD_ALLOWANCE: Duration = Duration::from_secs(20);
/// Time for which a loaded machine may stall a running connection.
const STALL_ALLOWANCE: Duration = Duration::from_secs(4);

/// Reports that the current test, or a part of it, cannot run on this machine. The caller then
/// returns.
///
/// # Panics
/// If the variable `CI` is set, because a green run must prove that every test ran.
#[track_caller]
pub fn skip(why: &str) {
    let line = format!("{}: {why}\n", thread::current().name().unwrap_or("a test"));
    assert!(
        env::var_os("CI").is_none(),
        "CI is set, so no test may be skipped: {line}"
    );

    // The test harness would hide the output of `eprintln`.
    write!(io::stderr(), "skipped {line}").ok();
    if let Some(path) = env::var_os("TWINSITE_SKIPPED") {
        let file = fs::OpenOptions::new().create(true).append(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

/// Returns the path of a program, or [skips](skip) the test if it is missing.
#[track_caller]
pub fn require(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&path)
        .map(|folder| folder.join(program))
        .find(|file| file.is_file());
    if found.is_none() {
        skip(&format!(
            "`{program}` is missing; `cargo xtask test` fetches it"
        ));
    }
    found
}

/// Returns the place of a Debian package's file, unpacked or installed, or [skips](skip) the test
/// if it is missing.
#[track_caller]
pub fn require_file(path: &str) -> Option<PathBuf> {
    let unpacked = env::var_os("TWINSITE_TOOLS")
        .map(|root| PathBuf::from(root).join(path.trim_start_matches('/')));
    let found = unpacked
        .into_iter()
        .chain([path.into()])
        .find(|file| file.is_file());
    if found.is_none() {
        skip(&format!("{path} is missing; `cargo xtask test` fetches it"));
    }
    found
}

/// Whether the test has the machine to itself, and must therefore meet strict times.
/// `cargo xtask accept` asks for that.
pub fn is_strict() -> bool {
    env::var_os("TWINSITE_STRICT").is_some()
}

/// Returns an upper limit for a measured duration: `strict` if [`is_strict`], or else one that a
/// loaded machine keeps.
pub fn time_limit(strict: Duration) -> Duration {
    if is_strict() {
        strict
    } else {
        strict * 3 + LOAD_ALLOWANCE
    }
}

/// Like [`time_limit`], for a pause in a connection that must keep running. A connection that hangs
/// fails it on any machine.
pub fn pause_limit(strict: Duration) -> Duration {
    if is_strict() {
        strict
    } else {
        strict + STALL_ALLOWANCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_missing_program_is_reported_and_fails_under_ci() {
        const CHILD: &str = "TWINSITE_TEST_CHILD";

        if env::var_os(CHILD).is_some() {
            return assert_eq!(require("no-such-program"), None);
        }

        let name = "tests::a_missing_program_is_reported_and_fails_under_ci";
        let mut child = Command::new(env::current_exe().unwrap());
        child.arg(name).env_clear().env(CHILD, "1");
        let skipped = child.output().unwrap();
        let printed = String::from_utf8_lossy(&skipped.stderr);
        assert!(skipped.status.success(), "{skipped:?}");
        assert!(
            printed.starts_with(&format!("skipped {name}: `no-such-program` is missing")),
            "{printed}"
        );
        assert!(!child.env("CI", "true").output().unwrap().status.success());
    }
}
