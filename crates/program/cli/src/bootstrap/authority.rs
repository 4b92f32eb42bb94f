//! The folder's certificate authority. Only the first `init` creates one.

use super::error::ClusterFolderError;
use super::folder::{ClusterFolder, HOST_CERTIFICATE, PLAIN, SECRET, folder, read, write};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use twinsite_diagnostics::shell_path;
use twinsite_model::{ClusterSpec, NodeId};
use twinsite_node_config::certificate_status::CertificateStatus;
use twinsite_pki::CertificateAuthority;

impl ClusterFolder {
    pub(super) fn authority_file(&self, name: &str) -> PathBuf {
        self.root.join("authority").join(name)
    }

    /// Whether the folder has no trace of an authority. A new one would lock every holder of a
    /// certificate out.
    pub fn is_new(&self) -> bool {
        let has_file = |name: &&str| self.authority_file(name).symlink_metadata().is_ok();
        !["ca.key", "ca.pem", "issued"].iter().any(has_file)
            && !self.has_run()
            && self.certificates().is_empty()
    }

    /// Creates the authority if the folder [is new](Self::is_new).
    pub fn create_authority(&self, spec: &ClusterSpec) -> Result<(), ClusterFolderError> {
        if !self.is_new() {
            return Ok(());
        }
        let authority = CertificateAuthority::new(&spec.cluster)?;
        folder(&self.root.join("authority"))?;
        write(&self.authority_file("ca.key"), &authority.key_pem(), SECRET)?;
        write(&self.authority_file("ca.pem"), authority.pem(), PLAIN)
    }

    /// Loads the authority. Fails unless its key, its certificate and the folder's other
    /// certificates belong together.
    pub fn authority(
        &self,
        spec: &ClusterSpec,
    ) -> Result<CertificateAuthority, ClusterFolderError> {
        let pem = self.authority_file("ca.pem");
        let key = self.authority_file("ca.key");
        if let Some(missing) = [&key, &pem]
            .into_iter()
            .find(|path| matches!(path.try_exists(), Ok(false)))
        {
            return Err(ClusterFolderError::NoAuthority(missing.clone()));
        }

        let secret = read(&key)?;
        if is_readable_by_all(&key) {
            self.warn(&format!(
                "other users may read {0}; run `chmod 600 {0}`, and keep the key out of git",
                shell_path(&key)
            ));
        }
        if secret.contains("ENCRYPTED") {
            return Err(ClusterFolderError::EncryptedKey(key));
        }

        let authority = CertificateAuthority::from_pem(&spec.cluster, &read(&pem)?, &secret)
            .map_err(|source| ClusterFolderError::Authority {
                path: key.clone(),
                source,
            })?;
        if !self.has_signed(authority.node(NodeId(0), &[])?.certificate.as_bytes()) {
            return Err(ClusterFolderError::WrongKey(key));
        }

        let issued = self.certificates();
        if !issued.is_empty()
            && !issued
                .iter()
                .any(|certificate| self.has_signed(certificate.as_bytes()))
        {
            return Err(ClusterFolderError::WrongAuthority(pem));
        }

        Ok(authority)
    }

    /// Whether the folder's authority has signed a certificate, given in PEM.
    pub fn has_signed(&self, certificate: &[u8]) -> bool {
        let authority = read(&self.authority_file("ca.pem")).unwrap_or_default();
        CertificateStatus::read(authority.as_bytes(), certificate)
            .is_some_and(|status| status.signed)
    }

    /// Fails unless this is the folder of the cluster that a caller with this certificate reaches.
    pub fn check_caller(&self, certificate: &[u8]) -> Result<(), ClusterFolderError> {
        let pem = self.authority_file("ca.pem");
        if matches!(pem.try_exists(), Ok(false)) {
            return Err(ClusterFolderError::NoFolder(self.root.clone()));
        }
        read(&pem)?;
        if self.has_signed(certificate) {
            Ok(())
        } else {
            Err(ClusterFolderError::OtherCluster(self.root.clone()))
        }
    }

    /// Returns the certificates of the folder's people and hosts, in PEM.
    fn certificates(&self) -> Vec<String> {
        let places = [
            (self.people(), "client.pem"),
            (self.root.join("hosts"), HOST_CERTIFICATE),
        ];
        let files = places.into_iter().flat_map(|(homes, file)| {
            fs::read_dir(homes)
                .into_iter()
                .flatten()
                .flatten()
                .map(move |home| home.path().join(file))
        });
        files.filter_map(|file| read(&file).ok()).collect()
    }
}

fn is_readable_by_all(path: &Path) -> bool {
    const OTHERS_READ: u32 = 0o004;
    fs::metadata(path).is_ok_and(|file| file.permissions().mode() & OTHERS_READ != 0)
}
