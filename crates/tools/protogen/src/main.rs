//! Generates the Rust code of `proto/`. The code is checked in, so that a build needs no protobuf compiler.

use prost::Message;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

/// Each crate with generated code, and its file or folder in `proto/twinsite`.
const SOURCES: [(&str, &str); 4] = [
    ("api", "v1"),
    ("consensus", "internal/v1/raft.proto"),
    ("model", "internal/v1/log.proto"),
    ("node", "internal/v1/node.proto"),
];

fn main() -> Result<(), Box<dyn Error>> {
    SOURCES.iter().try_for_each(|(name, source)| generate(name, source, &checked_in(name)))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).map(Path::to_owned).unwrap_or_default()
}

fn checked_in(name: &str) -> PathBuf {
    root().join("crates").join(name).join("generated")
}

fn files_in(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files =
        fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

fn generate(name: &str, source: &str, folder: &Path) -> Result<(), Box<dyn Error>> {
    let source = root().join("proto/twinsite").join(source);
    let files = if source.is_dir() { files_in(&source)? } else { vec![source] };
    let descriptors = protox::compile(files, [root().join("proto")])?;
    fs::create_dir_all(folder)?;
    let mut builder = tonic_prost_build::configure().out_dir(folder).emit_rerun_if_changed(false);
    match name {
        "api" => fs::write(folder.join("twinsite.v1.binpb"), descriptors.encode_to_vec())?,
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
        let contents = |folder: &Path| -> Vec<_> {
            files_in(folder).unwrap().iter().map(|file| fs::read(file).unwrap()).collect()
        };
        for (name, source) in SOURCES {
            let fresh = tempfile::tempdir().unwrap();
            generate(name, source, fresh.path()).unwrap();
            let is_current = contents(fresh.path()) == contents(&checked_in(name));
            assert!(
                is_current,
                "crates/{name}/generated is outdated; run `cargo run --package twinsite-protogen`"
            );
        }
    }
}
