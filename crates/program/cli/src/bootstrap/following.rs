//! Keeps the folder in step with a founded cluster. Files from an outdated folder could otherwise
//! found a second cluster, which admits withdrawn certificates again.

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, client_toml, text_of};
use std::fs;
use std::path::PathBuf;
use twinsite_model::{ClusterSpec, Generation, NodeName};
use twinsite_node_config::config::{read_cluster_text, read_stored_cluster};
use twinsite_node_config::{exclusions_file, founding};

impl ClusterFolder {
    /// Ends the permission to found, because a cluster of this generation runs. Returns `false` if
    /// the folder is prepared for a later generation, as after `restore`.
    pub fn end_founding(&self, generation: Generation) -> Result<bool, ClusterFolderError> {
        if !self.record_generation(generation)? {
            return Ok(false);
        }

        for name in self.host_names() {
            // A node that runs from this folder has its own record, which also limits any copy.
            if !self.host(&name).join(founding::DIRECTORY).exists() {
                self.join_only(&name)?;
            }
        }
        Ok(true)
    }

    /// Stores the agreed specification, unless the folder's file has an edit that is not applied.
    pub fn follow_spec(&self, agreed: &ClusterSpec) -> Result<(), ClusterFolderError> {
        let path = self.spec_file();
        let present = read_cluster_text(&path)?;
        if read_stored_cluster(&path).is_ok_and(|spec| spec == *agreed) {
            self.record_checksum(&path)?;
        } else if self.is_unedited(&path) {
            self.write_generated(&path, &text_of(&present, agreed)?)?;
            self.warn(&format!(
                "{} was outdated, and now has the cluster's specification",
                path.display()
            ));
        } else {
            return Ok(());
        }

        self.update_clients(agreed)?;
        self.update_hosts()
    }

    /// Copies the folder's specification to the hosts' folders. This needs no key of the authority.
    pub fn update_hosts(&self) -> Result<(), ClusterFolderError> {
        let path = self.spec_file();
        let written = read_stored_cluster(&path)?;
        let spec = self.without_removed(written.clone())?.without_orphans();
        let mut text = read_cluster_text(&path)?;
        if spec != written {
            text = text_of(&text, &spec)?;
        }

        let client = client_toml(&spec, "credentials/", "node")?;
        for node in &spec.nodes {
            let home = self.host(&node.name);
            if home.is_dir() {
                self.write_generated(&home.join("cluster.toml"), &text)?;
                self.write_generated(&home.join("client.toml"), &client)?;
            }
        }
        self.share_cookie_secret(&spec)
    }

    /// Returns the paths of the hosts' copies of the exclusions.
    pub(super) fn hosts_exclusions(&self) -> Vec<PathBuf> {
        let path = |name| self.host(&name).join(exclusions_file::NAME);
        self.host_names().into_iter().map(path).collect()
    }

    /// Returns the names of all hosts with files, also those of removed nodes.
    pub(super) fn host_names(&self) -> Vec<NodeName> {
        let entries = fs::read_dir(self.root.join("hosts")).into_iter();
        entries
            .flatten()
            .flatten()
            .filter(|entry| entry.path().join("node.toml").is_file())
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .collect()
    }
}
