//! Static files.

use super::template::Template;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Files that the proxy serves itself. The cluster does not replicate them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FilesSpec {
    /// The directory, on every serving node. A symbolic link that leads out of it is not followed.
    pub root: PathBuf,
    /// Paths to try in turn, as in `["{path}", "/index.html"]`. One that ends with `/` must be a directory.
    /// If none exists, the request's own path is served.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub try_files: Vec<Template>,
    /// Names of the files that stand for their directory.
    #[serde(default = "default_index", skip_serializing_if = "is_default_index")]
    #[schemars(extend("default" = default_index()))]
    pub index: Vec<String>,
    /// Encodings for which a compressed copy may lie beside a file, as `app.js.br` does beside `app.js`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub precompressed: Vec<FileEncoding>,
    /// Files and directories that get a 404: names (`*.map`), or paths below `root` (`/private`).
    /// Names that begin with a dot always get one, except `/.well-known`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hide: Vec<String>,
}

impl FilesSpec {
    /// Creates the settings that serve a directory.
    pub fn new(root: PathBuf) -> Self {
        Self {
            root,
            try_files: Vec::new(),
            index: default_index(),
            precompressed: Vec::new(),
            hide: Vec::new(),
        }
    }
}

/// The encoding of a precompressed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FileEncoding {
    /// Brotli, in a file that ends with `.br`.
    Br,
    /// Zstandard, in a file that ends with `.zst`.
    Zstd,
    /// gzip, in a file that ends with `.gz`.
    Gzip,
}

/// The condition that a file exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileCondition {
    /// The directory, on every serving node.
    pub root: PathBuf,
    /// Paths below `root`, of which one must exist, as in `["{path}"]`. One that ends with `/` must be a directory.
    pub try_files: Vec<Template>,
}

fn default_index() -> Vec<String> {
    vec!["index.html".to_owned()]
}

fn is_default_index(index: &[String]) -> bool {
    index == default_index()
}
