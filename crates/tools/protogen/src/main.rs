//! Generates the Rust code of `proto/`. The code is checked in, so that a build needs no protobuf
//! compiler.

use prost::Message;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use tonic_prost_build::FileDescriptorSet;

fn main() -> Result<(), Box<dyn Error>> {
    crate_names()?
        .iter()
        .try_for_each(|name| generate(name, &checked_in(name)))
}

/// The folder in which the build script leaves one descriptor set for each crate.
fn descriptors() -> PathBuf {
    Path::new(env!("OUT_DIR")).join("descriptors")
}

fn crate_names() -> std::io::Result<Vec<String>> {
    fs::read_dir(descriptors())?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(3)
        .map(Path::to_owned)
        .unwrap_or_default()
}

fn checked_in(name: &str) -> PathBuf {
    let group = match name {
        "model" => "core",
        "node" => "program",
        _ => "cluster",
    };
    root()
        .join("crates")
        .join(group)
        .join(name)
        .join("generated")
}

fn generate(name: &str, folder: &Path) -> Result<(), Box<dyn Error>> {
    let descriptors = FileDescriptorSet::decode(fs::read(descriptors().join(name))?.as_slice())?;
    fs::create_dir_all(folder)?;
    let mut builder = tonic_prost_build::configure()
        .out_dir(folder)
        .emit_rerun_if_changed(false);
    match name {
        "api" => fs::write(
            folder.join("twinsite.v1.binpb"),
            descriptors.encode_to_vec(),
        )?,
        "consensus" => builder = builder.bytes("."),
        _ => {}
    }
    Ok(builder.compile_fds(descriptors)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_code_is_current() {
        let contents = |folder: &Path| -> std::collections::BTreeMap<_, _> {
            fs::read_dir(folder)
                .unwrap()
                .flatten()
                .map(|file| (file.file_name(), fs::read(file.path()).unwrap()))
                .collect()
        };

        for name in &crate_names().unwrap() {
            let fresh = tempfile::tempdir().unwrap();
            generate(name, fresh.path()).unwrap();
            let is_current = contents(fresh.path()) == contents(&checked_in(name));
            assert!(
                is_current,
                "the generated code of {name} is outdated; run `cargo run --package \
                 twinsite-protogen`"
            );
        }
    }
}
