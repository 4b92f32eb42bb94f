//! Certificates of a running process. They are reloaded when they change, so that a renewal needs
//! no restart.
//!
//! A node has two sources: the files that `node.toml` names, and its data directory. A renewal over
//! the API and `twinsite credentials install` write to the data directory. That second source is
//! needed because systemd passes a service its files only at startup, and the service cannot read
//! `/etc/twinsite/credentials`. The most recently issued certificate is used.

use crate::certificate_status::{CertificateProblem, CertificateStatus, day};
use crate::checksum_file;
use crate::config::{HostConfig, NodeConfig, TlsConfig};
use crate::identity::{CredentialsError, TlsCredentials};
use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_consensus::grpc::{PeerTls, TlsError};
use twinsite_controller::CertificateView;
use twinsite_membership::MembershipCheck;
use twinsite_model::{ClusterName, Credential, Exclusions, Generation, NodeId, WallTime};

/// File in the data directory.
const KEPT: &str = "certificate";
/// Interval at which the files are polled.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Reason why new certificate files are rejected.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// A file cannot be read or used.
    #[error(transparent)]
    Unusable(#[from] CredentialsError),
    /// Certificate and key do not belong together.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Other nodes would refuse the certificate.
    #[error(transparent)]
    Refused(#[from] CertificateProblem),
    /// The files come from another CA.
    #[error(
        "the new files come from a different authority than this node's: restart the node with \
         the new files to change the authority"
    )]
    OtherAuthority,
    /// The files cannot be stored.
    #[error("data directory {}: {source}", path.display())]
    Data {
        /// The directory.
        path: PathBuf,
        source: std::io::Error,
    },
}

/// Locations of a node's certificate files.
#[derive(Debug, Clone)]
pub struct CredentialFiles {
    configured: TlsConfig,
    data: PathBuf,
}

/// The credentials stored in the data directory, in PEM.
#[derive(Serialize, Deserialize)]
struct StoredCredentials {
    authority: String,
    certificate: String,
    key: String,
}

impl CredentialFiles {
    /// Returns the locations for a node's configuration.
    pub fn of(node: &NodeConfig) -> Self {
        Self {
            configured: node.tls.clone(),
            data: node.data.clone(),
        }
    }

    /// Returns the most recently issued credentials that are valid now. Falls back to the
    /// configured files.
    pub fn newest(&self, now: WallTime) -> Result<TlsCredentials, CredentialsError> {
        let configured = TlsCredentials::load(&self.configured)?;
        let kept = self
            .read_stored()
            .filter(|kept| is_newer(kept, &configured, now));
        Ok(kept.unwrap_or(configured))
    }

    fn read_stored(&self) -> Option<TlsCredentials> {
        let text = match checksum_file::read(&self.data, KEPT) {
            Ok(text) => text?,
            Err(error) => {
                tracing::debug!(%error, "cannot read the certificate in the data directory");
                return None;
            }
        };
        let kept: StoredCredentials = serde_json::from_str(&text).ok()?;
        let kept = TlsCredentials::from_pem(
            kept.authority.into(),
            kept.certificate.into(),
            kept.key.into(),
        );
        kept.ok().filter(|kept| kept.server().is_ok())
    }

    /// Checks that new credentials are valid, and belong to the cluster's authority.
    fn check(
        &self,
        new: &TlsCredentials,
        now: WallTime,
    ) -> Result<CertificateStatus, InstallError> {
        new.server()?;
        let status = CertificateStatus::of(new)?;
        status.unusable(now).map_or(Ok(()), Err)?;
        let present = TlsCredentials::load(&self.configured)?;
        if !trust_each_other(new, &present) {
            return Err(InstallError::OtherAuthority);
        }
        Ok(status)
    }

    /// Stores new credentials in the data directory, where the running processes of this host find
    /// them.
    pub fn install(
        &self,
        new: &TlsCredentials,
        now: WallTime,
    ) -> Result<CertificateStatus, InstallError> {
        let status = self.check(new, now)?;
        let text = |pem: &[u8]| String::from_utf8_lossy(pem).into_owned();
        let kept = StoredCredentials {
            authority: text(new.ca()),
            certificate: text(new.cert()),
            key: text(new.key()),
        };
        let failed = |source| InstallError::Data {
            path: self.data.clone(),
            source,
        };
        let line = serde_json::to_string(&kept).map_err(|error| failed(error.into()))?;
        checksum_file::write(&self.data, KEPT, &line).map_err(failed)?;
        Ok(status)
    }
}

/// Loads a node's credentials at startup, and checks that they belong to the node.
pub fn load(loaded: &HostConfig) -> Result<TlsCredentials, CredentialsError> {
    let credentials = CredentialFiles::of(&loaded.node).newest(TokioRuntime::wall_now())?;
    credentials.check_node(&loaded.node.tls.cert, &loaded.spec.cluster, loaded.me.id)?;
    Ok(credentials)
}

/// Whether the credentials in the data directory supersede the configured ones.
fn is_newer(kept: &TlsCredentials, configured: &TlsCredentials, now: WallTime) -> bool {
    let status = |credentials| CertificateStatus::of(credentials).ok();
    let (Some(new), Some(old)) = (status(kept), status(configured)) else {
        return false;
    };
    // A valid certificate ranks above an invalid one.
    let rank = |status: &CertificateStatus| (status.unusable(now).is_none(), status.begins);
    new.names == old.names && trust_each_other(kept, configured) && rank(&new) >= rank(&old)
}

/// Whether each side's CA signed the other side's certificate. A renewed CA has a new certificate
/// but the same key.
fn trust_each_other(one: &TlsCredentials, other: &TlsCredentials) -> bool {
    let signed = |authority: &[u8], certificate: &[u8]| {
        CertificateStatus::read(authority, certificate).is_some_and(|status| status.signed)
    };
    signed(one.ca(), other.cert()) && signed(other.ca(), one.cert())
}

/// Credentials that change while a process runs.
#[derive(Clone)]
pub struct LiveCredentials {
    files: CredentialFiles,
    cluster: ClusterName,
    node: NodeId,
    now: watch::Sender<Arc<TlsCredentials>>,
    /// Cached status of the certificate in use, because every report needs it and parsing is slow.
    status: Arc<ArcSwapOption<CertificateStatus>>,
    membership: MembershipCheck,
}

impl LiveCredentials {
    /// Starts with the credentials that were loaded at startup.
    pub fn new(loaded: &HostConfig, first: TlsCredentials) -> Self {
        // The file of a restore stays on the host. A cluster that is founded there later uses the
        // same node ids.
        let is_restored = loaded.node.first_generation > Generation(1);
        let restored = if is_restored {
            loaded.exclusions.clone()
        } else {
            Exclusions::default()
        };

        let live = Self {
            membership: MembershipCheck::new(restored),
            files: CredentialFiles::of(&loaded.node),
            cluster: loaded.spec.cluster.clone(),
            node: loaded.me.id,
            status: Arc::default(),
            now: watch::Sender::new(Arc::new(first)),
        };
        live.note_status(&live.now());
        live
    }

    /// Returns the credentials in use.
    pub fn now(&self) -> Arc<TlsCredentials> {
        Arc::clone(&self.now.borrow())
    }

    /// Returns this process's check of other certificates.
    pub const fn membership(&self) -> &MembershipCheck {
        &self.membership
    }

    /// Returns the TLS settings for connections to other nodes.
    pub fn peer_tls(&self) -> Result<PeerTls, TlsError> {
        Ok(self.now().peer_tls()?.checking(self.membership.clone()))
    }

    /// Whether this process knows that its own certificate is withdrawn, or that its node is
    /// removed.
    pub fn is_excluded(&self) -> bool {
        let own = self.view().map(|own| Credential {
            serial: own.serial,
            node: Some(self.node),
        });
        own.is_some_and(|own| self.membership.check(&own).is_err())
    }

    /// Subscribes to the credentials in use.
    pub fn subscribe(&self) -> watch::Receiver<Arc<TlsCredentials>> {
        self.now.subscribe()
    }

    /// The certificate in use, as reported to the leader.
    pub fn view(&self) -> Option<CertificateView> {
        let status = self.status.load();
        let status = status.as_ref()?;
        Some(CertificateView {
            serial: status.serial.clone(),
            ends: status.ends,
            authority_ends: status.authority_ends,
        })
    }

    /// Reason why other nodes refuse the certificate in use; `None` if they accept it.
    pub fn problem(&self) -> Option<CertificateProblem> {
        match self.status.load().as_ref() {
            Some(status) => status.problem(&self.cluster, self.node, TokioRuntime::wall_now()),
            None => Some(CertificateProblem::Unreadable),
        }
    }

    /// Checks that this node could use new credentials.
    pub fn check(&self, new: &TlsCredentials) -> Result<CertificateStatus, InstallError> {
        let now = TokioRuntime::wall_now();
        let status = CertificateStatus::of(new)?;
        status
            .problem(&self.cluster, self.node, now)
            .map_or(Ok(()), Err)?;
        self.files.check(new, now)
    }

    /// Installs new credentials that arrived over the API.
    pub fn install(&self, new: &TlsCredentials) -> Result<CertificateStatus, InstallError> {
        let status = self.check(new)?;
        self.files.install(new, TokioRuntime::wall_now())?;
        self.activate(self.load_newest(), &mut None);
        Ok(status)
    }

    /// Polls the files, and logs once a day while the certificate is unusable.
    pub async fn follow_files(self, stop: CancellationToken) {
        self.follow_files_every(LOOK_EVERY, stop).await;
    }

    /// Like [`Self::follow_files`], at another interval.
    pub async fn follow_files_every(self, interval: Duration, stop: CancellationToken) {
        let mut error_body = None;
        let mut problem = None;
        loop {
            let this = self.clone();
            // A hanging disk must not block other tasks, above all lease renewal.
            if let Ok(found) = tokio::task::spawn_blocking(move || this.load_newest()).await {
                self.activate(found, &mut error_body);
            }
            self.log_problem(&mut problem);
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(interval) => {}
            }
        }
    }

    /// Switches to the newest credentials if they differ from those in use.
    fn activate(
        &self,
        found: Result<TlsCredentials, InstallError>,
        error_body: &mut Option<String>,
    ) {
        match found {
            Ok(found) => {
                *error_body = None;
                if *self.now() != found {
                    self.note_status(&found);
                    self.now.send_replace(Arc::new(found));
                    if let Some(status) = self.status.load().as_ref() {
                        tracing::info!(
                            serial = %status.serial,
                            ends = %day(status.ends),
                            "new certificate in use"
                        );
                    }
                }
            }
            // Certificate and key can briefly mismatch while the files are being written.
            Err(error) => {
                let text = error.to_string();
                if error_body.as_ref() != Some(&text) {
                    tracing::warn!(
                        %error,
                        "certificate files not usable; the former certificate stays in use"
                    );
                }
                *error_body = Some(text);
            }
        }
    }

    fn load_newest(&self) -> Result<TlsCredentials, InstallError> {
        let found = self.files.newest(TokioRuntime::wall_now())?;
        found.check_node(&self.files.configured.cert, &self.cluster, self.node)?;
        found.server()?;
        Ok(found)
    }

    /// Logs a problem with the certificate in use when it appears, and then daily.
    fn log_problem(&self, known: &mut Option<(CertificateProblem, tokio::time::Instant)>) {
        const DAY: Duration = Duration::from_secs(24 * 3_600);
        let Some(problem) = self.problem() else {
            return *known = None;
        };
        let is_new = known
            .as_ref()
            .is_none_or(|(since, at)| !same_kind(since, &problem) || at.elapsed() > DAY);
        if is_new {
            tracing::error!(%problem, "other nodes refuse this node's certificate");
            *known = Some((problem, tokio::time::Instant::now()));
        }
    }

    fn note_status(&self, credentials: &TlsCredentials) {
        let status = CertificateStatus::of(credentials).ok().map(Arc::new);
        if let Some(status) = &status {
            let seconds = |at: WallTime| (at.0 / 1_000) as f64;
            metrics::gauge!("twinsite_node_certificate_expires_seconds").set(seconds(status.ends));
            metrics::gauge!("twinsite_authority_expires_seconds")
                .set(seconds(status.authority_ends));
        }
        self.status.store(status);
    }
}

/// Whether two problems differ in their details only, such as the time.
fn same_kind(one: &CertificateProblem, other: &CertificateProblem) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

/// Loads the credentials of a CLI command. On a host, root's commands use the node's credentials,
/// which may have been renewed since the files were installed.
pub fn of_command(tls: &TlsConfig) -> Result<TlsCredentials, CredentialsError> {
    let folders = tls.cert.ancestors().skip(1).take(2);
    let node = folders
        .map(|folder| folder.join("node.toml"))
        .find(|file| file.exists());
    let node = node.and_then(|file| crate::config::read_node(&file).ok());
    match node.filter(|node| node.tls.cert == tls.cert) {
        Some(node) => CredentialFiles::of(&node).newest(TokioRuntime::wall_now()),
        None => TlsCredentials::load(tls),
    }
}

#[cfg(test)]
mod tests {
    use crate::live_credentials::*;
    use std::fs;
    use twinsite_pki::{CertificateAuthority, IssuedCertificate};

    const NODE: NodeId = NodeId(3);

    /// A node's directory, with credentials from one CA.
    struct Host {
        folder: tempfile::TempDir,
        files: CredentialFiles,
    }

    impl Host {
        fn new(authority: &CertificateAuthority) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let at = |file: &str| folder.path().join(file);
            let configured = TlsConfig {
                ca: at("ca.pem"),
                cert: at("node.pem"),
                key: at("node.key"),
            };

            let this = Self {
                files: CredentialFiles {
                    configured,
                    data: folder.path().to_owned(),
                },
                folder,
            };
            this.write_files(authority, &authority.node(NODE, &[]).unwrap());
            this
        }

        fn write_files(&self, authority: &CertificateAuthority, identity: &IssuedCertificate) {
            for (file, text) in [
                ("ca.pem", authority.pem()),
                ("node.pem", &identity.certificate),
                ("node.key", &identity.key),
            ] {
                fs::write(self.folder.path().join(file), text).unwrap();
            }
        }
    }

    fn meet() -> ClusterName {
        ClusterName::new("meet").unwrap()
    }

    fn credentials(authority: &CertificateAuthority, node: NodeId) -> TlsCredentials {
        let IssuedCertificate { certificate, key } = authority.node(node, &[]).unwrap();
        TlsCredentials::from_pem(authority.pem().into(), certificate.into(), key.into()).unwrap()
    }

    #[test]
    fn the_certificate_that_was_issued_last_is_used() {
        let authority = CertificateAuthority::new(&meet()).unwrap();
        let host = Host::new(&authority);
        let now = TokioRuntime::wall_now();
        let first = host.files.newest(now).unwrap();
        assert!(first == TlsCredentials::load(&host.files.configured).unwrap());

        // Issued by a renewed CA, which has a different certificate.
        let new = credentials(&authority.renewed().unwrap(), NODE);
        host.files.install(&new, now).unwrap();
        assert!(host.files.newest(now).unwrap() == new);
        let after_all = now.plus(Duration::from_secs(4_000 * 24 * 3_600));
        assert!(
            host.files.newest(after_all).unwrap() == new,
            "of two that have ended, the last one"
        );
    }

    #[test]
    fn unusable_files_are_rejected() {
        let authority = CertificateAuthority::new(&meet()).unwrap();
        let host = Host::new(&authority);
        let now = TokioRuntime::wall_now();
        let first = host.files.newest(now).unwrap();

        let other = credentials(&CertificateAuthority::new(&meet()).unwrap(), NODE);
        assert!(matches!(
            host.files.install(&other, now),
            Err(InstallError::OtherAuthority)
        ));
        let one = credentials(&authority, NODE);
        let two = credentials(&authority, NODE);
        let mixed =
            TlsCredentials::from_pem(one.ca().into(), one.cert().into(), two.key().into()).unwrap();
        assert!(matches!(
            host.files.install(&mixed, now),
            Err(InstallError::Tls(_))
        ));
        let later = now.plus(Duration::from_secs(900 * 24 * 3_600));
        assert!(matches!(
            host.files.install(&one, later),
            Err(InstallError::Refused(_))
        ));
        assert!(host.files.newest(now).unwrap() == first);

        // Credentials that another node left in the data directory are ignored.
        host.files
            .install(&credentials(&authority, NodeId(4)), now)
            .unwrap();
        assert!(host.files.newest(now).unwrap() == first);
        fs::write(host.folder.path().join(KEPT), "damaged").unwrap();
        assert!(host.files.newest(now).unwrap() == first);
    }
}
