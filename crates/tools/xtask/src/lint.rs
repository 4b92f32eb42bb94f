//! `cargo xtask lint`: rustfmt, clippy, TypeScript, Ruff and cargo-deny.

use crate::error::TaskError;
use crate::folders::{cargo_home, root, target};
use crate::run::{cargo, run};
use crate::tools::{self, CARGO_DENY};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The product's workspace, and the package that has its own.
const MANIFESTS: [&str; 2] = ["Cargo.toml", "crates/tools/models/Cargo.toml"];

/// Runs the checks until one fails.
pub fn run_all() -> Result<(), TaskError> {
    for manifest in MANIFESTS {
        run(&mut cargo(&[
            "fmt",
            "--all",
            "--check",
            "--manifest-path",
            manifest,
        ]))?;
    }

    // The feature and the flag add the targets of `cargo fuzz`, and change no dependency of the
    // product.
    let [product, models] = MANIFESTS;
    run(clippy(product, &["--features=twinsite-fuzz-targets/targets"]).arg("--cfg=fuzzing"))?;
    run(&mut clippy(models, &[]))?;

    check_scripts("media")?;
    check_scripts("animation")?;
    check_python()?;
    tools::ensure_cargo_tool(CARGO_DENY)?;
    run(&mut cargo(&[
        "deny",
        "--log-level",
        "error",
        "check",
        "licenses",
        "bans",
        "sources",
    ]))?;
    if holds_advisories(&cargo_home().join("advisory-dbs")) {
        run(&mut cargo(&["deny", "--offline", "check", "advisories"]))?;
    } else {
        anstream::println!(
            "known vulnerabilities were not checked; `cargo deny fetch db` brings their list"
        );
    }
    Ok(())
}

fn clippy(manifest: &str, options: &[&str]) -> Command {
    let mut command = cargo(&[
        "clippy",
        "--workspace",
        "--all-targets",
        "--manifest-path",
        manifest,
    ]);
    command
        .args(options)
        .arg("--target-dir")
        .arg(target())
        .args(["--", "--deny", "warnings"]);
    command
}

/// Checks the links and the markup in the crates' documentation.
pub fn check_documentation() -> Result<(), TaskError> {
    let mut doc = cargo(&["doc", "--workspace", "--no-deps", "--lib"]);
    run(doc.env("RUSTDOCFLAGS", "--cfg tokio_unstable --deny warnings")).map(drop)
}

/// Checks the types in the scripts of a folder in `tests`, beside their packages.
fn check_scripts(name: &str) -> Result<(), TaskError> {
    let folder = target().join(name);
    crate::prerequisites::npm_packages(name).map_err(|why| TaskError::File {
        path: folder.clone(),
        source: std::io::Error::other(why),
    })?;

    let check = "cp \"$0\"/*.mjs . && node_modules/.bin/tsc --noEmit --allowJs --checkJs --strict \
         --noUnusedLocals --skipLibCheck --target es2022 --module nodenext *.mjs";
    run(Command::new("sh")
        .args(["-c", check])
        .arg(root().join("tests").join(name))
        .current_dir(folder))
    .map(drop)
}

/// Lints the Python programs in `tests`.
fn check_python() -> Result<(), TaskError> {
    let ruff = target().join("lint/python/bin/ruff");
    crate::prerequisites::python_requirements("lint").map_err(|why| TaskError::File {
        path: ruff.clone(),
        source: std::io::Error::other(why),
    })?;

    run(Command::new(ruff)
        .args(["check", "--no-cache", "tests"])
        .current_dir(root()))
    .map(drop)
}

/// Whether cargo-deny's folder holds a database. Its lock file proves no database, because even a
/// failed lookup creates it.
fn holds_advisories(folder: &Path) -> bool {
    let inside = fs::read_dir(folder).into_iter().flatten().flatten();
    inside
        .into_iter()
        .any(|database| database.path().join("crates").is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_no_database_of_advisories() {
        let folder = tempfile::tempdir().unwrap();
        assert!(!holds_advisories(&folder.path().join("advisory-dbs")));
        fs::write(folder.path().join("db.lock"), "").unwrap();
        assert!(!holds_advisories(folder.path()));
        fs::create_dir_all(folder.path().join("advisory-db-3157b0e258782691/crates")).unwrap();
        assert!(holds_advisories(folder.path()));
    }
}
