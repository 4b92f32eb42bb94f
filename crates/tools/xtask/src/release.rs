//! `cargo xtask release`: all files of a release. Build paths and build times are kept out of them.

use crate::dist::{build_program, build_tool, counts};
use crate::error::TaskError;
use crate::run::{run, write};
use crate::{package, sbom};
use std::process::Command;

/// Writes the packages, the static program, the training counts, the bill of materials and the
/// checksums to `target/package`.
pub fn build() -> Result<(), TaskError> {
    let folder = package::empty_folder()?;
    let name = concat!("twinsite-", env!("CARGO_PKG_VERSION"));

    // Only the last crate is compiled twice. The packaged program comes second, and stays in
    // `target/dist`.
    let program = build_program(&["-Ctarget-feature=+crt-static"])?;
    run(Command::new("cp")
        .arg(&program)
        .arg(folder.join(format!("{name}-linux-{}", std::env::consts::ARCH))))?;
    package::pack(
        &build_program(&[])?,
        Some(&build_tool("twinsite-tools")?),
        &folder,
    )?;
    run(Command::new("cp")
        .arg(counts()?)
        .arg(folder.join(format!("{name}.profdata"))))?;
    write(&folder.join(format!("{name}.cdx.json")), &sbom::document()?)?;

    let checksums = "sha256sum twinsite* > SHA256SUMS && cat SHA256SUMS";
    run(Command::new("sh")
        .args(["-c", checksums])
        .env("LC_ALL", "C")
        .current_dir(&folder))
    .map(drop)
}
