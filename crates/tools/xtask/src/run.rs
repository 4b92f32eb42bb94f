//! Helpers that run other programs and report their failures.

use crate::child;
use crate::error::{TaskError, describe};
use crate::folders::root;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Deadline of a program without a closer one. An optimised build on a slow machine takes half of
/// it.
pub const TIME_LIMIT: Duration = Duration::from_hours(2);

/// Creates a folder with its parents.
pub fn make_folder(path: &Path) -> Result<(), TaskError> {
    std::fs::create_dir_all(path).map_err(|source| TaskError::File {
        path: path.to_owned(),
        source,
    })
}

/// Reads a text file.
pub fn read(path: &Path) -> Result<String, TaskError> {
    std::fs::read_to_string(path).map_err(|source| TaskError::File {
        path: path.to_owned(),
        source,
    })
}

/// Writes a text file.
pub fn write(path: &Path, text: &str) -> Result<(), TaskError> {
    std::fs::write(path, text).map_err(|source| TaskError::File {
        path: path.to_owned(),
        source,
    })
}

/// Builds a command for the `cargo` that runs this program.
pub fn cargo(arguments: &[&str]) -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(arguments).current_dir(root());

    // The variable replaces the flags of `.cargo/config.toml`, which the simulation needs.
    if let Ok(flags) = std::env::var("RUSTFLAGS") {
        command.env("RUSTFLAGS", flags + " --cfg tokio_unstable");
    }

    // Remove the package variables that `cargo run` sets. Otherwise, build scripts that track them
    // would rerun after each manual cargo call, and all their dependents would be rebuilt.
    for name in std::env::vars_os().map(|(name, _)| name) {
        let is_package_variable = name.to_str().is_some_and(|name| {
            name.starts_with("CARGO_PKG_")
                || name.starts_with("CARGO_MANIFEST_")
                || name == "CARGO_BIN_NAME"
        });
        if is_package_variable {
            command.env_remove(name);
        }
    }

    command
}

/// Runs a program to completion, with inherited output.
pub fn run(command: &mut Command) -> Result<Duration, TaskError> {
    run_within(command, TIME_LIMIT)
}

/// Like [`run`], with another deadline.
pub fn run_within(command: &mut Command, limit: Duration) -> Result<Duration, TaskError> {
    let began = Instant::now();
    let program = describe(command);
    let status = child::status(command, limit)?;
    if status.success() {
        Ok(began.elapsed())
    } else {
        Err(TaskError::Ended { program, status })
    }
}

/// Flushes pending writes to disk, mainly those of builds, because they would slow the next
/// measurement.
pub fn settle_disk() -> Result<(), TaskError> {
    run(&mut Command::new("sync")).map(drop)
}

/// Runs a program and returns its output, or `None` if it is missing or fails.
pub fn output(command: &mut Command) -> Option<String> {
    let (status, printed) = child::capture(command.stderr(Stdio::null()), TIME_LIMIT).ok()?;
    status
        .success()
        .then(|| String::from_utf8_lossy(&printed).trim().to_owned())
}

/// Returns the deadline for work of this expected duration. Some machines are three times slower
/// than others.
pub fn time_limit(expected: Duration) -> Duration {
    expected
        .saturating_mul(4)
        .saturating_add(Duration::from_mins(5))
}

/// Formats an expected duration, rounded up to minutes.
pub fn about(expected: Duration) -> String {
    format!("about {} min", expected.as_secs().div_ceil(60))
}

/// Builds the whole workspace. A single package would select other features of its
/// dependencies and rebuild them.
pub fn build() -> Command {
    cargo(&["build", "--workspace"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Cargo names a folder after each unit before it compiles any, so a compiler that fails is
    /// enough.
    #[test]
    #[ignore = "runs cargo"]
    fn the_demo_the_tools_and_one_test_share_their_build() {
        let folder = tempfile::tempdir().unwrap();
        let wrapper = folder.path().join("wrapper");
        write(
            &wrapper,
            "#!/bin/sh\ncase \"$*\" in *--emit*) exit 1 ;; esac\nexec \"$@\"\n",
        )
        .unwrap();
        run(Command::new("chmod").arg("+x").arg(&wrapper)).unwrap();

        for selection in [
            "build --bin twinsite --features testing",
            "test",
            "build --workspace",
            "test --workspace --test e2e",
            "test -p twinsite -p twinsite-controller",
        ] {
            let mut command = cargo(&selection.split(' ').collect::<Vec<_>>());
            command
                .args(["--offline", "--target-dir"])
                .arg(folder.path());
            assert_eq!(output(command.env("RUSTC_WRAPPER", &wrapper)), None);

            let units = std::fs::read_dir(folder.path().join("debug/.fingerprint"))
                .unwrap()
                .flatten();
            let builds = units.filter(|unit| {
                unit.file_name()
                    .to_string_lossy()
                    .starts_with("twinsite-api-")
            });
            assert_eq!(
                builds.count(),
                1,
                "`cargo {selection}` builds a library again"
            );
        }
    }

    /// Different features of a package cause a rebuild of all its dependents. A plain build has no
    /// seeded faults.
    #[test]
    #[ignore = "runs cargo"]
    fn the_demo_and_the_tests_ask_for_the_same_features() {
        let packages = |arguments: &[&str]| -> BTreeSet<String> {
            let mut command = cargo(&[
                "tree",
                "--offline",
                "--locked",
                "--prefix",
                "none",
                "--format",
                "{p} {f}",
            ]);
            let printed = output(command.args(arguments)).unwrap();
            printed
                .lines()
                .map(|line| line.trim_end_matches(" (*)").trim_end().to_owned())
                .collect()
        };

        let plain = packages(&["--edges", "no-dev"]);
        assert_eq!(
            plain
                .iter()
                .find(|line| line.contains("seeded-faults") || line.contains("test-util")),
            None
        );

        let mut run = packages(&[
            "--edges",
            "no-dev",
            "--package",
            "twinsite",
            "--features",
            "testing",
        ]);
        run.retain(|line| !line.starts_with("twinsite "));

        let build = packages(&["--edges", "no-dev", "--workspace"]);
        let test = packages(&["--workspace"]);
        assert!(run.len() > 100);
        assert_eq!(
            run.iter().find(|line| line.contains("crates/tools/")),
            None,
            "the demo builds a tool"
        );

        let otherwise =
            |less: &BTreeSet<String>, more| less.difference(more).cloned().collect::<Vec<_>>();
        let none: [&str; 0] = [];
        assert_eq!(
            otherwise(&run, &build),
            none,
            "built otherwise by `cargo build --workspace`"
        );
        assert_eq!(
            otherwise(&build, &test),
            none,
            "built otherwise by `cargo test --workspace`"
        );
    }
}
