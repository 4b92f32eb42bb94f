//! Runs a test in a process without other tests.
//!
//! A child process has copies of all descriptors until it executes its program. So a socket or lock
//! can outlive its close while another test starts a program.

use std::process::{Command, Stdio};
use std::{env, thread};

const IS_ALONE: &str = "TWINSITE_TEST_IS_ALONE";

/// Runs the current test in a new process, and returns true if it passes. Returns false in that
/// process.
#[allow(clippy::unwrap_used, reason = "a failure ends the test")]
pub fn passed_in_own_process() -> bool {
    if env::var_os(IS_ALONE).is_some() {
        return false;
    }

    let mut test = Command::new(env::current_exe().unwrap());
    test.args([
        "--include-ignored",
        "--exact",
        thread::current().name().unwrap(),
    ])
    .env(IS_ALONE, "1");

    let output = test.stderr(Stdio::inherit()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("ok. 1 passed"), "{printed}");
    true
}
