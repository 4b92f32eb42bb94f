//! The folder's record of withdrawn certificates and removed nodes. It only grows.

use super::error::ClusterFolderError;
use super::folder::ClusterFolder;
use std::path::PathBuf;
use twinsite_model::{ClusterSpec, Exclusions, Principal};
use twinsite_node_config::certificate_status::CertificateStatus;
use twinsite_node_config::exclusions_file;

impl ClusterFolder {
    pub(super) fn exclusions_file(&self) -> PathBuf {
        self.root.join(exclusions_file::NAME)
    }

    /// Returns the recorded exclusions.
    pub fn exclusions(&self) -> Result<Exclusions, ClusterFolderError> {
        Ok(exclusions_file::read(&self.exclusions_file())?)
    }

    /// Adds exclusions to the record. Pass all that the cluster has, because `restore` takes the
    /// record for complete.
    pub fn record_exclusions(&self, new: &Exclusions) -> Result<(), ClusterFolderError> {
        // A nightly backup may run during a withdrawal.
        let _lock = self.lock()?;
        let known = self.exclusions()?;
        let path = self.exclusions_file();
        let mut all = known.clone();
        all.merge(new);

        let text = exclusions_file::to_text(&all);
        if all != known || !path.exists() {
            self.write_generated(&path, &text)?;
        }
        for copy in self.hosts_exclusions() {
            self.write_generated(&copy, &text)?;
        }
        Ok(())
    }

    /// Whether the newest certificate of a node or a person is withdrawn. A person is the same in
    /// every role.
    pub fn is_withdrawn(
        &self,
        spec: &ClusterSpec,
        holder: &Principal,
    ) -> Result<bool, ClusterFolderError> {
        let withdrawn = self.exclusions()?.withdrawn;
        if withdrawn.is_empty() {
            return Ok(false);
        }

        let is_holder = |written: &str| match holder {
            Principal::Node(_) => written == holder.to_string(),
            Principal::Person(_, name) => written
                .split_once(' ')
                .is_some_and(|(role, other)| role != "node" && other == name.as_str()),
        };
        let newest = self
            .issued(spec)?
            .into_iter()
            .rfind(|issued| is_holder(&issued.holder));
        Ok(newest
            .and_then(|newest| newest.serial.parse().ok())
            .is_some_and(|serial| withdrawn.contains_key(&serial)))
    }

    /// Whether a certificate, given in PEM, is recorded as withdrawn.
    pub(super) fn has_withdrawn(&self, certificate: &str) -> Result<bool, ClusterFolderError> {
        let withdrawn = self.exclusions()?.withdrawn;
        Ok(CertificateStatus::read_without_ca(certificate)
            .is_some_and(|status| withdrawn.contains_key(&status.serial)))
    }

    /// Returns a specification without the nodes that were removed after it was saved.
    pub fn without_removed(
        &self,
        mut spec: ClusterSpec,
    ) -> Result<ClusterSpec, ClusterFolderError> {
        let removed = self.exclusions()?.removed;
        spec.nodes.retain(|node| !removed.contains_key(&node.id));
        Ok(spec)
    }
}
