//! Adds the commit to the version. Only this small crate depends on it, so a new commit rebuilds
//! little.

use std::path::Path;
use std::process::Command;

/// Runs git on this project's own repository. Unpacked sources may lie inside another one.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .arg("--git-dir=../../.git")
        .args(arguments)
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn main() {
    let commit = git(&["rev-parse", "--short=8", "HEAD"]);
    println!(
        "cargo::rustc-env=TWINSITE_COMMIT={}",
        commit.as_deref().unwrap_or("unknown commit")
    );
    println!("cargo::rerun-if-changed=build.rs");
    for file in ["HEAD", "logs/HEAD"] {
        // A missing file would count as changed in every build.
        if let Some(path) =
            git(&["rev-parse", "--git-path", file]).filter(|path| Path::new(path).exists())
        {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}
