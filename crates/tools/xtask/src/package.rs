//! `cargo xtask package`: builds the Debian package from the program and the files in `deploy`. It
//! uses debhelper, like Debian's own packages.

use crate::error::TaskError;
use crate::folders::{root, target};
use crate::run::{cargo, make_folder, output, run, write};
use crate::tools::ensure;
use clap::Args;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The shells, and the paths of their completion scripts in the package sources.
const SHELLS: [(&str, &str); 3] = [
    ("bash", "bash/twinsite"),
    ("zsh", "zsh/_twinsite"),
    ("fish", "fish/twinsite.fish"),
];
/// The files that are packaged with the program.
const SOURCES: [&str; 7] = [
    "README.md",
    "CHANGELOG.md",
    "HA_SETUP.md",
    "SECURITY.md",
    "docs",
    "deploy",
    "proto",
];

/// Arguments of `cargo xtask package`.
#[derive(Args)]
pub struct PackageArguments {
    /// Pack this program, instead of building one with the profile `release`
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Write the package to this folder [default: target/package]
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

/// Builds the package, and prints its path.
pub fn build(arguments: &PackageArguments) -> Result<(), TaskError> {
    let to = match &arguments.to {
        Some(to) => to.clone(),
        None => empty_folder()?,
    };
    match &arguments.program {
        Some(program) => pack(program, None, &to),
        None => pack(&build_program()?, None, &to),
    }
}

/// Empties `target/package`, because the image takes any package that it finds there.
pub fn empty_folder() -> Result<PathBuf, TaskError> {
    let folder = target().join("package");
    run(Command::new("rm")
        .args(["--recursive", "--force"])
        .arg(&folder))?;
    make_folder(&folder).map(|()| folder)
}

/// Builds the program as `cargo install` does. Returns its path.
pub fn build_program() -> Result<PathBuf, TaskError> {
    anstream::println!("building with `release`; a first build takes about 20 min on two cores");
    run(&mut cargo(&[
        "build",
        "--release",
        "--locked",
        "--package",
        "twinsite",
    ]))?;
    Ok(target().join("release/twinsite"))
}

/// Packs the program, and with `tools` also the package `twinsite-tools`.
pub fn pack(program: &Path, tools: Option<&Path>, to: &Path) -> Result<(), TaskError> {
    for (program, package) in [("dpkg-buildpackage", "dpkg-dev"), ("dh", "debhelper")] {
        if !ensure(program, package) {
            return Err(TaskError::Failed(format!(
                "packaging needs {program} of the Debian package {package}"
            )));
        }
    }

    make_folder(to)?;
    // dpkg writes its output next to its working folder.
    let work = tempfile::tempdir_in(to).map_err(|source| TaskError::File {
        path: to.to_owned(),
        source,
    })?;
    let source = work.path().join("twinsite");
    lay_out(&source, program)?;

    let mut pack = Command::new("dpkg-buildpackage");
    pack.args(["--build=binary", "--no-sign"])
        .current_dir(&source);
    if let Some(tools) = tools {
        run(Command::new("install")
            .arg("--mode=755")
            .arg(tools)
            .arg(source.join("built")))?;
    } else {
        pack.arg("--build-profiles=pkg.twinsite.notools");
    }

    // Skip the debug symbol package, because the build has no debug information.
    run(pack.env("DEB_BUILD_OPTIONS", "noautodbgsym"))?;
    for package in find_packages(work.path())? {
        let kept = to.join(package.file_name().unwrap_or_default());
        fs::rename(&package, &kept).map_err(|source| TaskError::File {
            path: kept.clone(),
            source,
        })?;
        anstream::println!("{}", kept.display());
    }

    Ok(())
}

/// Lays out the tree that debhelper expects: the sources, `debian`, and the program with its manual
/// and completions under `built`.
fn lay_out(source: &Path, program: &Path) -> Result<(), TaskError> {
    let built = source.join("built");
    let manual = built.join("manual");
    make_folder(&manual)?;
    for part in SOURCES {
        // dpkg resets only times after the last commit, so the copies must not keep older ones.
        run(Command::new("cp")
            .args(["--recursive", "--"])
            .arg(root().join(part))
            .arg(source))?;
    }

    run(Command::new("mv")
        .arg(source.join("deploy/debian"))
        .arg(source.join("debian")))?;
    write(&source.join("debian/changelog"), &changelog())?;
    run(Command::new("install")
        .arg("--mode=755")
        .arg(program)
        .arg(built.join("twinsite")))?;
    run(Command::new(program).arg("manual").arg(&manual))?;

    for (shell, file) in SHELLS {
        let script = output(Command::new(program).args(["completion", shell]));
        let script = script.ok_or_else(|| {
            TaskError::Failed(format!(
                "{} printed no completion script for {shell}",
                program.display()
            ))
        })?;
        let path = built.join("completions").join(file);
        make_folder(path.parent().unwrap_or(&built))?;
        write(&path, &(script + "\n"))?;
    }

    Ok(())
}

/// Returns the one changelog entry that dpkg needs, with the version and a date. All files in the
/// package get that date. It is the date of the last commit, so that the same sources give the same
/// package.
fn changelog() -> String {
    let dated = output(
        Command::new("git")
            .args(["log", "-1", "--format=%aD"])
            .current_dir(root()),
    );
    let date = dated
        .or_else(|| output(Command::new("date").arg("--rfc-email")))
        .unwrap_or_default();
    format!(
        "twinsite ({}) unstable; urgency=medium\n\n  * See the source history for the \
         changes.\n\n -- twinsite maintainers <maintainers@twinsite.example>  {date}\n",
        env!("CARGO_PKG_VERSION")
    )
}

/// The Debian packages in a folder.
pub fn find_packages(folder: &Path) -> Result<Vec<PathBuf>, TaskError> {
    let entries = fs::read_dir(folder).map_err(|source| TaskError::File {
        path: folder.to_owned(),
        source,
    })?;
    let files = entries.filter_map(|entry| Some(entry.ok()?.path()));
    Ok(files
        .filter(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .collect())
}
