//! Builds in the profile `dist`. Releases and benchmarks use the same program.

use crate::run::{TaskError, cargo, cargo_home, root, run, target};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// A cargo command in the profile `dist`. Its output contains no path of this machine, and cannot leave out safety rules.
pub fn cargo_dist(arguments: &[&str]) -> Command {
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

/// Builds the program, the developers' commands and the load generator. Returns the path of the program.
pub fn build_dist() -> Result<PathBuf, TaskError> {
    run(&mut cargo_dist(&["build", "-p", "twinsite", "-p", "twinsite-tools", "-p", "twinsite-bench"]))?;
    Ok(target().join("dist/twinsite"))
}
