//! Compiles `proto/` to one descriptor set for each crate with generated code.
//!
//! This is a build script, so that the features that `protox` enables in `prost-reflect` stay out
//! of the program.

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
    let root = Path::new("../../../proto");
    println!("cargo::rerun-if-changed={}", root.display());
    let folder = PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors");
    fs::create_dir_all(&folder)?;

    for (name, source) in SOURCES {
        let source = root.join("twinsite").join(source);
        let mut files = if source.is_dir() {
            fs::read_dir(source)?
                .map(|entry| Ok(entry?.path()))
                .collect::<std::io::Result<_>>()?
        } else {
            vec![source]
        };
        files.sort();

        let mut compiler = protox::Compiler::new([root])?;
        compiler
            .include_source_info(true)
            .include_imports(true)
            .open_files(files)?;
        fs::write(folder.join(name), compiler.encode_file_descriptor_set())?;
    }
    Ok(())
}
