//! `cargo xtask release`: all files of a release. Build paths and build times are kept out of them.

use crate::dist::{build_program, counts};
use crate::run::{TaskError, run, write};
use crate::{package, sbom};
use std::path::Path;
use std::process::Command;

/// Maximum size of the program, in bytes.
const PROGRAM_BYTES_MAX: u64 = 32_000_000;
/// Maximum size of a package, in bytes.
const PACKAGE_BYTES_MAX: u64 = 11_000_000;

/// Writes the packages, the static program, the training counts, the bill of materials and the checksums to `target/package`.
pub fn build() -> Result<(), TaskError> {
    let folder = package::empty_folder()?;
    let name = concat!("twinsite-", env!("CARGO_PKG_VERSION"));
    // Only the last crate is compiled twice. The packaged program comes second, and stays in `target/dist`.
    let program = build_program(&["-Ctarget-feature=+crt-static"])?;
    run(Command::new("cp")
        .arg(&program)
        .arg(folder.join(format!("{name}-linux-{}", std::env::consts::ARCH))))?;
    package::build_and_pack(&folder)?;
    run(Command::new("cp").arg(counts()?).arg(folder.join(format!("{name}.profdata"))))?;
    write(&folder.join(format!("{name}.cdx.json")), &sbom::document()?)?;
    let checksums = "sha256sum twinsite* > SHA256SUMS && cat SHA256SUMS";
    run(Command::new("sh").args(["-c", checksums]).env("LC_ALL", "C").current_dir(&folder))?;
    check_size(&program, PROGRAM_BYTES_MAX)?;
    package::find_packages(&folder)?.iter().try_for_each(|package| check_size(package, PACKAGE_BYTES_MAX))
}

fn check_size(path: &Path, limit: u64) -> Result<(), TaskError> {
    let size = path.metadata().map_err(|source| TaskError::File { path: path.to_owned(), source })?.len();
    if size > limit {
        let problem = format!("{} has {size} bytes, and the limit is {limit}", path.display());
        return Err(TaskError::Failed(problem));
    }
    Ok(())
}
