//! The agreed specification as the node last knew it. The node stores it in its data directory, and
//! all programs of the host prefer it to `cluster.toml`. That file counts only for the first start.

use crate::checksum_file;
use crate::config::{NodeConfig, read_cluster, read_cluster_text};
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
    /// Checksum of the host's `cluster.toml` when the first specification was stored.
    file_checksum: Option<u32>,
}

impl KnownSpec {
    pub fn path(data: &Path) -> PathBuf {
        data.join(FILE)
    }

    /// Returns `None` if the file is missing, unreadable or damaged. The node then writes it again.
    pub fn read(data: &Path) -> Option<Self> {
        // With bytes as input, this shares the compiled reader of the specification with `model`.
        serde_json::from_slice(checksum_file::read(data, FILE).ok()??.as_bytes()).ok()
    }

    /// Like [`read`](Self::read), but `None` if the data directory is that of another node.
    pub fn current(config: &NodeConfig) -> Option<Self> {
        Self::read(&config.data).filter(|known| !known.is_foreign(config))
    }

    /// Whether a changed `cluster.toml` makes this host a member of another cluster, or a node with
    /// another id.
    fn is_foreign(&self, config: &NodeConfig) -> bool {
        let is_changed = file_checksum(config).is_some_and(|now| self.file_checksum != Some(now));
        is_changed
            && read_cluster(&config.cluster_file).is_ok_and(|file| {
                file.cluster != self.spec.cluster
                    || file
                        .node_named(&config.node)
                        .is_some_and(|me| me.id != self.node)
            })
    }

    /// Returns an error message if the data directory is that of another node.
    pub fn foreign_data(config: &NodeConfig) -> Option<String> {
        let known = Self::read(&config.data).filter(|known| known.is_foreign(config))?;
        Some(format!(
            "{} belongs to the node with the id {} in the cluster `{}`, which {} does not \
             describe; move the directory away, or correct that file",
            config.data.display(),
            known.node,
            known.spec.cluster,
            config.cluster_file.display()
        ))
    }

    /// Returns a warning if `cluster.toml` has changed since the first start, and differs from the
    /// agreed specification. Whoever changed it may expect an effect.
    pub fn ignored_file(config: &NodeConfig) -> Option<String> {
        let known = Self::current(config)?;
        let is_changed = known.file_checksum != Some(file_checksum(config)?);
        (is_changed && read_cluster(&config.cluster_file).ok() != Some(known.spec)).then(|| {
            format!(
                "{} differs from the agreed specification, and has no effect; change the \
                 cluster with `twinsite apply`",
                config.cluster_file.display()
            )
        })
    }

    /// Stores a specification, unless it is stored already or lacks the node.
    pub fn store(config: &NodeConfig, node: NodeId, spec: &ClusterSpec) -> io::Result<()> {
        let stored = Self::current(config);
        let file_checksum = stored
            .as_ref()
            .map_or_else(|| file_checksum(config), |stored| stored.file_checksum);
        let known = Self {
            node,
            spec: spec.clone(),
            file_checksum,
        };
        if spec.node(node).is_none() || stored.as_ref() == Some(&known) {
            return Ok(());
        }
        checksum_file::write(&config.data, FILE, &serde_json::to_string(&known)?)
    }
}

/// Returns `None` if there is no file.
fn file_checksum(config: &NodeConfig) -> Option<u32> {
    let text = config
        .cluster_file
        .exists()
        .then(|| read_cluster_text(&config.cluster_file).unwrap_or_default());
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
    fn the_agreed_specification_replaces_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("node.toml");
        let file = folder.path().join("cluster.toml");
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
        assert_eq!(
            load(&config).unwrap().spec,
            agreed,
            "a specification without this node is not stored"
        );
        assert_eq!(
            KnownSpec::ignored_file(&first.node),
            None,
            "the file of the first start is no mistake"
        );
        fs::write(&file, format!("{CLUSTER}# edited\n")).unwrap();
        assert_eq!(load(&config).unwrap().spec, agreed);
        KnownSpec::store(&first.node, first.me.id, &agreed).unwrap();
        assert!(
            KnownSpec::ignored_file(&first.node)
                .unwrap()
                .contains("cluster.toml differs")
        );
        KnownSpec::store(&first.node, first.me.id, &first.spec).unwrap();
        assert_eq!(
            KnownSpec::ignored_file(&first.node),
            None,
            "the edit has been applied"
        );
        KnownSpec::store(&first.node, first.me.id, &agreed).unwrap();
        assert_eq!(KnownSpec::foreign_data(&first.node), None);
        fs::write(&file, CLUSTER.replacen("id = 1\n", "id = 9\n", 1)).unwrap();
        assert_eq!(
            load(&config).unwrap().me.id,
            NodeId(9),
            "the host has been replaced"
        );
        assert!(
            KnownSpec::foreign_data(&first.node)
                .unwrap()
                .contains("the id 1")
        );
        fs::remove_file(&file).unwrap();
        assert_eq!(load(&config).unwrap().spec, agreed);
        fs::write(&file, CLUSTER).unwrap();
        fs::write(KnownSpec::path(folder.path()), "damaged").unwrap();
        assert_eq!(load(&config).unwrap().spec, first.spec);
    }
}
