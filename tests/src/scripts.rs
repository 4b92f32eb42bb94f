//! Test programs in other languages, beside the packages that `cargo xtask test` installs for them.

use crate::{build_folder, skip};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Copies the programs of a folder in `tests` to its installed packages, and returns that place.
/// Skips the test if a prerequisite is missing.
///
/// # Panics
/// If the programs cannot be copied.
pub fn installed_scripts(name: &str) -> Option<PathBuf> {
    let is_new_enough = "process.exit(parseInt(process.versions.node) >= 20 ? 0 : 1)";
    if !Command::new("node")
        .args(["-e", is_new_enough])
        .status()
        .is_ok_and(|status| status.success())
    {
        skip("it needs Node.js 20 or later; `cargo xtask test` fetches it");
        return None;
    }

    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    let folder = build_folder().parent()?.join(name);
    let is_current = |installed: &Path, file: &Path| {
        fs::read(folder.join(installed)).ok() == fs::read(source.join(file)).ok()
    };
    let lock = Path::new("package-lock.json");
    let has_python = ["python-versions.txt", "requirements.txt"]
        .map(Path::new)
        .iter()
        .all(|list| is_current(&Path::new("python").join(list), list));

    // npm writes this file last.
    if !(folder.join("node_modules/.package-lock.json").is_file()
        && is_current(lock, lock)
        && has_python)
    {
        skip("its packages are not installed; `cargo xtask test` does that");
        return None;
    }

    // Node resolves packages relative to the module's location. Another test may be reading the
    // file.
    let copy = || -> std::io::Result<()> {
        for entry in fs::read_dir(&source)? {
            let script = PathBuf::from(entry?.file_name());
            if script
                .extension()
                .is_some_and(|kind| kind == "mjs" || kind == "py" || kind == "sh")
                && !is_current(&script, &script)
            {
                let copy = tempfile::NamedTempFile::new_in(&folder)?;
                fs::copy(source.join(&script), &copy)?;
                copy.persist(folder.join(script))?;
            }
        }
        Ok(())
    };
    copy().unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    Some(folder)
}
