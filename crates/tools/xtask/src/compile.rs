//! Builds the programs and the tests, and lints them in the same pass.
//!
//! `.cargo/rustc-for-tests` compiles test executables with clippy. They contain all code of the workspace, so no separate
//! `cargo clippy` has to check the dependencies again.

use crate::child::capture;
use crate::run::{TIME_LIMIT, TaskError, cargo_for_tests, describe, read};
use serde::Deserialize;
use std::path::PathBuf;

/// The lines of cargo's JSON output that matter here.
#[derive(Deserialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
enum Message {
    CompilerMessage { message: Diagnostic },
    CompilerArtifact { profile: Profile, executable: Option<PathBuf> },
}

#[derive(Deserialize)]
struct Diagnostic {
    rendered: String,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Results of one run of cargo. It also repeats the diagnostics of crates that were built before.
#[derive(Debug, Default, PartialEq, Eq)]
struct Build {
    diagnostics: Vec<String>,
    test_executables: Vec<PathBuf>,
}

impl Build {
    fn parse(output: &str) -> Self {
        let mut build = Self::default();
        for message in output.lines().filter_map(|line| serde_json::from_str(line).ok()) {
            match message {
                Message::CompilerMessage { message } => build.diagnostics.push(message.rendered),
                Message::CompilerArtifact { profile, executable } => {
                    build.test_executables.extend(executable.filter(|_| profile.test));
                }
            }
        }
        build
    }

    fn run() -> Result<Self, TaskError> {
        let mut command = cargo_for_tests(&["build", "--workspace", "--profile=quick", "--bins", "--tests"]);
        command.args(["--keep-going", "--message-format=json"]);
        let program = describe(&command);
        let (status, printed) = capture(&mut command, TIME_LIMIT)?;
        let build = Self::parse(&String::from_utf8_lossy(&printed));
        anstream::eprint!("{}", build.diagnostics.concat());
        if status.success() { Ok(build) } else { Err(TaskError::Ended { program, status }) }
    }
}

/// Builds everything. Returns the number of warnings of rustc and clippy.
pub fn build_and_lint() -> Result<usize, TaskError> {
    let build = Build::run()?;
    let mut is_linted = true;
    for executable in &build.test_executables {
        // A plain `cargo test` builds without clippy, and cargo does not detect the difference. Clippy marks
        // its dependency file.
        if !read(&executable.with_extension("d"))?.contains("CLIPPY_ARGS") {
            std::fs::remove_file(executable)
                .map_err(|source| TaskError::File { path: executable.clone(), source })?;
            is_linted = false;
        }
    }
    Ok(if is_linted { build } else { Build::run()? }.diagnostics.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_and_test_executables_are_read_from_the_output_of_cargo() {
        let output = r#"{"reason":"compiler-message","message":{"level":"warning","rendered":"unused"}}
            {"reason":"compiler-artifact","profile":{"test":true},"executable":"deps/e2e-1"}
            {"reason":"compiler-artifact","profile":{"test":false},"executable":"twinsite"}
            {"reason":"build-finished","success":true}"#;
        let expected =
            Build { diagnostics: vec!["unused".into()], test_executables: vec!["deps/e2e-1".into()] };
        assert_eq!(Build::parse(output), expected);
    }
}
