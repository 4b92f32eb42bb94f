//! Builds in the profile `dist`, with profile-guided optimisation (PGO).
//!
//! An instrumented build runs the benchmarks, and its counts guide the real build. Both need the
//! same settings, because the counts refer to functions by their symbol names.

use crate::error::TaskError;
use crate::folders::{cargo_home, root, target};
use crate::run::{build, cargo, output, run};
use crate::tools::ensure_all;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Variable that names the counts of an earlier training. Trainings differ, so only equal counts
/// give an equal program.
const COUNTS_VARIABLE: &str = "TWINSITE_PROFDATA";
/// Variable that names `llvm-profdata`, for a compiler that rustup cannot complete.
const MERGER_VARIABLE: &str = "LLVM_PROFDATA";
/// Cases of `twinsite-bench proxy` for the training.
const CASES: &str = "small small-half 64k 10m small-tls 64k-tls small-h2 handshakes-browser \
     ws-64 ws-16k ws-64-tls ws-open";

/// A cargo command in the profile `dist`. Its output contains no path of this machine.
fn cargo_dist(arguments: &[&str], pgo_flag: String) -> Command {
    // The folder of a registry is named after its host.
    let registries = fs::read_dir(cargo_home().join("registry/src"))
        .into_iter()
        .flatten()
        .flatten();
    let folders = [(root(), "."), (target(), "target")]
        .into_iter()
        .chain(registries.map(|entry| (entry.path(), "crates")));
    let maps: Vec<_> = folders
        .map(|(from, to)| format!("{}={to}", from.display()))
        .collect();
    let mut flags = vec!["--cfg=tokio_unstable".to_owned()];
    flags.extend(
        maps.iter()
            .map(|map| format!("--remap-path-prefix={map}"))
            .chain([pgo_flag]),
    );

    let mut c_flags: Vec<_> = maps
        .iter()
        .map(|map| format!("'-ffile-prefix-map={map}'"))
        .collect();
    let is_gcc = output(Command::new("cc").arg("--version"))
        .is_some_and(|version| !version.contains("clang"));
    if cfg!(target_arch = "x86_64") && is_gcc {
        // aws-lc copies its AES-GCM context for each TLS record. With GCC's default, `rep movsq`,
        // that was 1 % of a profile.
        c_flags.push("-mstringop-strategy=libcall".to_owned());
    }

    let mut command = cargo(arguments);
    command
        .args(["--locked", "--profile", "dist"])
        .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    command
        .env("CFLAGS", c_flags.join(" "))
        .env("CC_SHELL_ESCAPED_FLAGS", "1");
    command
}

fn cargo_optimised(arguments: &[&str]) -> Result<Command, TaskError> {
    Ok(cargo_dist(
        arguments,
        format!("-Cprofile-use={}", counts()?.display()),
    ))
}

/// Builds the program with additional flags for its last crate. Returns its path.
pub fn build_program(flags: &[&str]) -> Result<PathBuf, TaskError> {
    let mut command = cargo_optimised(&["rustc", "-p", "twinsite"])?;
    // Only the program serves clients, so only it gets the slower kind of link-time optimisation.
    command.args(["--", "-Clto=fat"]).args(flags);
    run(&mut command)?;
    Ok(target().join("dist/twinsite"))
}

/// Builds a program of `crates/tools`. Returns its path.
pub fn build_tool(package: &str) -> Result<PathBuf, TaskError> {
    // With all three packages, the dependencies have the same features as for the program.
    let packages = [
        "--package=twinsite",
        "--package=twinsite-tools",
        "--package=twinsite-bench",
    ];
    run(cargo_optimised(&["build", "--no-default-features", "--bin", package])?.args(packages))?;
    Ok(target().join("dist").join(package))
}

/// Returns the file with the counts for the current sources. Trains first if necessary.
pub fn counts() -> Result<PathBuf, TaskError> {
    if let Some(given) = std::env::var_os(COUNTS_VARIABLE) {
        return fs::canonicalize(&given).map_err(|source| TaskError::File {
            path: given.into(),
            source,
        });
    }

    let merger = llvm_profdata()?;
    let folder = target().join("training");
    let mut instrumented = cargo_dist(
        &["rustc", "-p", "twinsite"],
        "-Cprofile-generate".to_owned(),
    );

    // The counters are placed before linking, so this link needs little optimisation.
    run(instrumented
        .arg("--target-dir")
        .arg(&folder)
        .args(["--", "-Copt-level=1"]))?;

    let program = folder.join("dist/twinsite");
    let counts = folder.join("twinsite.profdata");
    let modified = |path: &Path| {
        path.metadata()
            .and_then(|metadata| metadata.modified())
            .ok()
    };

    if modified(&counts) < modified(&program) {
        let raw = tempfile::tempdir().map_err(|source| TaskError::File {
            path: std::env::temp_dir(),
            source,
        })?;
        train(&program, raw.path())?;
        run(Command::new(merger)
            .args(["merge", "-o"])
            .arg(&counts)
            .arg(raw.path()))?;
    }

    Ok(counts)
}

/// Runs the proxy and the Redis endpoint of the instrumented program under load. It writes its
/// counts to `raw`.
fn train(program: &Path, raw: &Path) -> Result<(), TaskError> {
    ensure_all(&[("redis-server", "redis-server")]);
    run(build().args(["--bin", "twinsite-bench"]))?;

    let bench = |arguments: &[&str]| {
        let mut command = Command::new(target().join("debug/twinsite-bench"));
        command
            .args(arguments)
            .args(["--rounds", "1", "--twinsite"])
            .arg(program);
        command.env("LLVM_PROFILE_FILE", raw.join("%m.profraw"));
        command
    };

    let cases = CASES.split(' ').flat_map(|case| ["--case", case]);
    run(bench(&["proxy", "--proxy", "twinsite", "--seconds", "3"]).args(cases))?;
    run(&mut bench(&[
        "redis",
        "--endpoint-only",
        "--requests",
        "500000",
    ]))
    .map(drop)
}

/// Finds the tool that merges counts, in the version of the compiler. Installs it if necessary.
fn llvm_profdata() -> Result<PathBuf, TaskError> {
    if let Some(given) = std::env::var_os(MERGER_VARIABLE) {
        return Ok(given.into());
    }
    let libraries =
        output(Command::new("rustc").args(["--print", "target-libdir"])).unwrap_or_default();
    let tool = Path::new(&libraries).with_file_name("bin/llvm-profdata");
    if !tool.is_file() {
        run(Command::new("rustup").args(["component", "add", "llvm-tools"]))?;
    }
    Ok(tool)
}
