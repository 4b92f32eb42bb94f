//! Builds in the profile `dist`. Releases and benchmarks use the same program.

use crate::run::{TaskError, cargo, cargo_home, root, run, target};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// A cargo command in the profile `dist`. Its output contains no path of this machine, and cannot leave out safety rules.
fn cargo_dist(arguments: &[&str]) -> Command {
    // The folder of a registry is named after its host.
    let registries = fs::read_dir(cargo_home().join("registry/src")).into_iter().flatten().flatten();
    let folders = [(root(), "."), (target(), "target")]
        .into_iter()
        .chain(registries.map(|entry| (entry.path(), "crates")));
    let maps: Vec<_> = folders.map(|(from, to)| format!("{}={to}", from.display())).collect();
    let mut flags = vec!["--cfg=tokio_unstable".to_owned()];
    flags.extend(maps.iter().map(|map| format!("--remap-path-prefix={map}")));
    let c_flags: Vec<_> = maps.iter().map(|map| format!("'-ffile-prefix-map={map}'")).collect();
    let mut command = cargo(arguments);
    command.args(["--locked", "--profile", "dist"]).env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    command.env("CFLAGS", c_flags.join(" ")).env("CC_SHELL_ESCAPED_FLAGS", "1");
    command
}

/// Builds the program with additional flags for its last crate. Returns its path.
pub fn build_program(flags: &[&str]) -> Result<PathBuf, TaskError> {
    let mut command = cargo_dist(&["rustc", "-p", "twinsite"]);
    // Only the program has a size limit, so only it pays for the slower kind of link-time optimisation.
    command.args(["--", "-Clto=fat"]).args(flags);
    if cfg!(target_arch = "x86_64") {
        // Rust links with lld there. Folding identical functions and packing relocations (glibc 2.36) shrink the program.
        command.arg("-Clink-arg=-Wl,--icf=all,-z,pack-relative-relocs");
    }
    run(&mut command)?;
    Ok(target().join("dist/twinsite"))
}

/// Builds a program of `crates/tools`. Returns its path.
pub fn build_tool(package: &str) -> Result<PathBuf, TaskError> {
    // With all three packages, the dependencies have the same features as for the program.
    run(&mut cargo_dist(&[
        "build",
        "-p",
        "twinsite",
        "-p",
        "twinsite-tools",
        "-p",
        "twinsite-bench",
        "--bin",
        package,
    ]))?;
    Ok(target().join("dist").join(package))
}
