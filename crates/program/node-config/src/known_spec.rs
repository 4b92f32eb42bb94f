//! The agreed specification as the node last knew it. The node stores it in its data directory, and all programs of the
//! host prefer it to `cluster.toml`. That file counts for the first start, and for one start after each edit.

use crate::checksum_file;
use crate::config::{NodeConfig, read_cluster_text};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use twinsite_model::{ClusterSpec, NodeId};

/// File in the data directory.
const FILE: &str = "specification";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownSpec {
    /// This host's node. It is a member of `spec`.
    pub node: NodeId,
    pub spec: ClusterSpec,
    /// Checksum of the host's `cluster.toml` when the specification was stored.
    file_checksum: Option<u32>,
}

impl KnownSpec {
    pub fn path(data: &Path) -> PathBuf {
        data.join(FILE)
    }

    /// Returns `None` if the file is missing, unreadable or damaged. The node then writes it again.
    pub fn read(data: &Path) -> Option<Self> {
        serde_json::from_str(&checksum_file::read(data, FILE).ok()??).ok()
    }

    /// Like [`read`](Self::read), but `None` if `cluster.toml` has been edited since.
    pub fn current(config: &NodeConfig) -> Option<Self> {
        let is_unchanged =
            |known: &Self| file_checksum(config).is_none_or(|now| known.file_checksum == Some(now));
        Self::read(&config.data).filter(is_unchanged)
    }

    /// Stores a specification, unless it is stored already or lacks the node.
    pub fn store(config: &NodeConfig, node: NodeId, spec: &ClusterSpec) -> io::Result<()> {
        let known = Self { node, spec: spec.clone(), file_checksum: file_checksum(config) };
        if spec.node(node).is_none() || Self::read(&config.data).as_ref() == Some(&known) {
            return Ok(());
        }
        checksum_file::write(&config.data, FILE, &serde_json::to_string(&known)?)
    }
}

/// Returns `None` if there is no file.
fn file_checksum(config: &NodeConfig) -> Option<u32> {
    let text =
        config.cluster_file.exists().then(|| read_cluster_text(&config.cluster_file).unwrap_or_default());
    text.map(|text| crc32c::crc32c(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load;
    use std::fs;

    const CLUSTER: &str = include_str!("../../../../deploy/example/cluster.toml");
    const NODE: &str = "node = 'gra-1'\ncluster_file = 'cluster.toml'\ndata = '.'\n\
                        tls = { ca = 'a', cert = 'b', key = 'c' }\n\
                        instance = [{ upstream = 'gra-meet-1', announced_file = 'd' }]\n";

    #[test]
    fn the_agreed_specification_replaces_an_unedited_file() {
        let folder = tempfile::tempdir().unwrap();
        let (config, file) = (folder.path().join("node.toml"), folder.path().join("cluster.toml"));
        fs::write(&config, NODE).unwrap();
        fs::write(&file, CLUSTER).unwrap();
        let first = load(&config).unwrap();
        // The cluster has lost a node, and the upstream that this host still lists.
        let mut agreed = first.spec.clone();
        agreed.nodes.pop();
        agreed.upstreams.remove(0);
        KnownSpec::store(&first.node, first.me.id, &agreed).unwrap();
        assert_eq!(load(&config).unwrap().spec, agreed);

        KnownSpec::store(&first.node, NodeId(99), &first.spec).unwrap();
        assert_eq!(load(&config).unwrap().spec, agreed, "a specification without this node is not stored");
        fs::write(&file, format!("{CLUSTER}# edited\n")).unwrap();
        assert_eq!(load(&config).unwrap().spec, first.spec);
        fs::remove_file(&file).unwrap();
        assert_eq!(load(&config).unwrap().spec, agreed);
        fs::write(&file, CLUSTER).unwrap();
        fs::write(KnownSpec::path(folder.path()), "damaged").unwrap();
        assert_eq!(load(&config).unwrap().spec, first.spec);
    }
}
