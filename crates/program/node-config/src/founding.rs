//! Keeps a host from founding a second cluster beside the first.
//!
//! A node that has joined leaves a record beside `node.toml`. The record outlasts the loss of the
//! data directory. With the record, `bootstrap = true` counts only if every voter confirms that it
//! is empty, as when a script resets a test cluster. The record does not apply to the files of
//! another authority, or to those of `twinsite restore`.

use crate::config::NodeConfig;
use crate::known_spec::KnownSpec;
use std::path::PathBuf;
use std::{fs, io};

/// The directory of the record. The service may write only there.
pub const DIRECTORY: &str = "joined";

/// Whether this node may found the cluster with a mere majority of empty voters.
pub fn is_permitted(config: &NodeConfig) -> bool {
    config.bootstrap && !record_path(config).is_ok_and(|path| path.exists())
}

/// Creates the directory of the record at a founder's start. It shows commands that a node runs
/// from these files, even before that node has joined.
pub fn prepare(config: &NodeConfig) {
    if config.bootstrap {
        // `record` reports a failure.
        fs::create_dir_all(config.file.with_file_name(DIRECTORY)).ok();
    }
}

/// Records that this node has joined the cluster.
pub fn record(config: &NodeConfig) -> io::Result<()> {
    if !is_permitted(config) {
        return Ok(());
    }

    let directory = config.file.with_file_name(DIRECTORY);
    fs::create_dir_all(&directory)?;
    fs::File::create(record_path(config)?)?.sync_all()?;
    fs::File::open(directory)?.sync_all()
}

/// Returns advice for a host that has no data and may not found the cluster.
pub fn advice_for_empty_host(config: &NodeConfig) -> Option<String> {
    let is_empty = matches!(KnownSpec::path(&config.data).try_exists(), Ok(false));
    (is_empty && !is_permitted(config)).then(|| {
        format!(
            "this host has no data, and is no founder of a new cluster; if {0} \
             has run before, use `twinsite members replace {0}`, or `twinsite restore` if all \
             hosts are lost",
            config.node
        )
    })
}

fn record_path(config: &NodeConfig) -> io::Result<PathBuf> {
    let authority = crc32c::crc32c(&fs::read(&config.tls.ca)?);
    let name = format!(
        "{}-{authority:08x}-{}",
        config.node, config.first_generation
    );
    Ok(config.file.with_file_name(DIRECTORY).join(name))
}
