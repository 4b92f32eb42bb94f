//! The meeting instances of a host. They follow from the specification, and `[[instance]]` in
//! `node.toml` adds others or changes their settings.

use super::NodeConfig;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use twinsite_model::{ClusterSpec, UpstreamName};

/// The node's unit creates this directory, which all users may read.
const ANNOUNCED_DIRECTORY: &str = "/run/twinsite/announced";

/// Returns the file from which an instance without an `[[instance]]` reads its announced address.
pub fn default_announced_file(instance: &UpstreamName) -> PathBuf {
    Path::new(ANNOUNCED_DIRECTORY).join(instance.as_str())
}

impl NodeConfig {
    /// Returns the instances whose address this node delivers, each with the file that it reads.
    pub fn announced_files(&self, spec: &ClusterSpec) -> BTreeMap<UpstreamName, PathBuf> {
        let me = spec.node_named(&self.node);
        let found = me.into_iter().flat_map(|me| spec.instances_at(me));
        let mut files: BTreeMap<_, _> = found
            .map(|instance| {
                (
                    instance.name.clone(),
                    default_announced_file(&instance.name),
                )
            })
            .collect();

        for instance in &self.instances {
            files.insert(instance.upstream.clone(), instance.announced_file.clone());
        }
        files
    }
}
