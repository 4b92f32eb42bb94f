//! The program for benchmarks: optimised across crates, and by a profile of what it does under load. The functions on the way of a
//! request are small and many, and the compiler does better when it has seen which of them follow each other.
//!
//! The profile is made anew when the program has changed, by the cases of `twinsite-bench`, with a program that counts. Both are
//! built with the same settings, because a profile names functions as one build does.

use crate::prerequisites::ensure;
use crate::run::{TaskError, build, cargo, cargo_home, output, root, run, target};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// What the proxy is trained with: what it does all day.
const CASES: [&str; 9] =
    ["small", "small-half", "64k", "small-tls", "small-h2", "handshakes", "ws-64", "ws-16k", "ws-64-tls"];

/// Builds the program, the developers' commands and the load generator.
const BUILD: &[&str] = &["build", "-p", "twinsite", "-p", "twinsite-tools", "-p", "twinsite-bench"];

/// A cargo command in the profile `dist`. Its output contains no path of this machine, and cannot leave out safety rules.
pub fn cargo_dist(arguments: &[&str], extra_flag: Option<&str>) -> Command {
    // The folder of a registry is named after its host.
    let registries = fs::read_dir(cargo_home().join("registry/src")).into_iter().flatten().flatten();
    let folders = [(root(), "."), (target(), "target")]
        .into_iter()
        .chain(registries.map(|entry| (entry.path(), "crates")));
    let maps: Vec<_> = folders.map(|(from, to)| format!("{}={to}", from.display())).collect();
    let mut flags = vec!["--cfg=tokio_unstable".to_owned()];
    flags.extend(
        maps.iter().map(|map| format!("--remap-path-prefix={map}")).chain(extra_flag.map(str::to_owned)),
    );
    let c_flags: Vec<_> = maps.iter().map(|map| format!("'-ffile-prefix-map={map}'")).collect();
    let mut command = cargo(arguments);
    command.args(["--locked", "--profile", "dist"]).env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    command.env("CFLAGS", c_flags.join(" ")).env("CC_SHELL_ESCAPED_FLAGS", "1");
    command
}

/// Builds it, and says where it is. Without LLVM's tools it is built without a profile, and that is said.
pub fn build_dist() -> Result<PathBuf, TaskError> {
    let profile = match merger() {
        Some(merger) if ensure("h2load", "nghttp2-client") => Some(train(&merger)?),
        _ => {
            anstream::println!(
                "without llvm-tools (`rustup component add llvm-tools`) or h2load the program is built without a profile: \
                 a few per cent slower"
            );
            None
        }
    };
    let flag = profile.map(|profile| format!("-Cprofile-use={}", profile.display()));
    run(&mut cargo_dist(BUILD, flag.as_deref()))?;
    Ok(target().join("dist/twinsite"))
}

/// Lets a program that counts do what the bench asks, and says where its profile is.
fn train(merger: &Path) -> Result<PathBuf, TaskError> {
    let folder = target().join("training");
    let (counts, profile) = (folder.join("counts"), folder.join("profile"));
    run(cargo_dist(BUILD, Some(&format!("-Cprofile-generate={}", counts.display())))
        .arg("--target-dir")
        .arg(&folder))?;
    let program = folder.join("dist/twinsite");
    let made = |path: &Path| path.metadata().and_then(|about| about.modified()).ok();
    if made(&profile) > made(&program) {
        return Ok(profile); // another one would have everything built again
    }
    // Those of another build would be of other functions.
    if counts.exists() {
        fs::remove_dir_all(&counts).map_err(|source| TaskError::File { path: counts.clone(), source })?;
    }
    run(&mut build())?;
    let bench = target().join("release/twinsite-bench");
    let mut proxy = Command::new(&bench);
    proxy.args(["proxy", "--proxy", "twinsite", "--rounds", "1", "--seconds", "3", "--twinsite"]);
    proxy.arg(&program);
    proxy.args(CASES.iter().flat_map(|case| ["--case", case]));
    run(&mut proxy)?;
    // What is never seen at work is built to be small, not fast.
    if ensure("redis-server", "redis-server") && ensure("redis-benchmark", "redis-tools") {
        let mut redis = Command::new(&bench);
        redis.args(["redis", "--endpoint-only", "--rounds", "1", "--requests", "500000", "--twinsite"]);
        run(redis.arg(&program))?;
    }
    run(Command::new(merger).arg("merge").arg("-o").arg(&profile).arg(&counts))?;
    Ok(profile)
}

/// LLVM's tool that reads such counts, of the same version as the compiler.
fn merger() -> Option<PathBuf> {
    let find = || {
        let libraries = output(Command::new("rustc").args(["--print", "target-libdir"]))?;
        let merger = Path::new(&libraries).parent()?.join("bin/llvm-profdata");
        merger.is_file().then_some(merger)
    };
    find().or_else(|| {
        run(Command::new("rustup").args(["component", "add", "llvm-tools"])).ok()?;
        find()
    })
}
