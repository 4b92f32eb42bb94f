//! Certificates of a running process. They are reloaded when they change, so that a renewal needs no restart.
//!
//! A node has two sources: the files that `node.toml` names, and its data directory. A renewal over the API
//! and `twinsite certificates install` write to the data directory. That second source is needed because
//! systemd passes a service its files only at startup, and the service cannot read
//! `/etc/twinsite/credentials`. The most recently issued certificate is used.

use crate::certificate_status::{CertificateProblem, CertificateStatus, day};
use crate::config::{Loaded, NodeConfig, TlsConfig};
use crate::identity::{Credentials, IdentityError};
use crate::sealed_file;
use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use twinsite_agents::Machine;
use twinsite_consensus::TokioRuntime;
use twinsite_consensus::grpc::TlsError;
use twinsite_controller::CertificateView;
use twinsite_model::{ClusterName, NodeId, WallTime};

/// File in the data directory.
const KEPT: &str = "certificate";
/// Interval at which the files are polled.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Reason why new certificate files are rejected.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// A file cannot be read or used.
    #[error(transparent)]
    Unusable(#[from] IdentityError),
    /// Certificate and key do not belong together.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// Other nodes would refuse the certificate.
    #[error(transparent)]
    Refused(#[from] CertificateProblem),
    /// The files come from another CA.
    #[error(
        "the new files come from a different authority than this node's: restart the node with the new files to change the authority"
    )]
    OtherAuthority,
    /// The files cannot be stored.
    #[error("data directory {}: {source}", path.display())]
    Data {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
}

/// Locations of a node's certificate files.
#[derive(Debug, Clone)]
pub struct CertificateFiles {
    configured: TlsConfig,
    data: PathBuf,
}

/// The credentials stored in the data directory, in PEM.
#[derive(Serialize, Deserialize)]
struct Kept {
    authority: String,
    certificate: String,
    key: String,
}

impl CertificateFiles {
    /// Returns the locations for a node's configuration.
    pub fn of(node: &NodeConfig) -> Self {
        Self { configured: node.tls.clone(), data: node.data.clone() }
    }

    /// Returns the most recently issued credentials that are valid now. Falls back to the configured files.
    pub fn newest(&self, now: WallTime) -> Result<Credentials, IdentityError> {
        let configured = Credentials::load(&self.configured)?;
        let kept = self.kept().filter(|kept| is_newer(kept, &configured, now));
        Ok(kept.unwrap_or(configured))
    }

    fn kept(&self) -> Option<Credentials> {
        let text = match sealed_file::read(&self.data, KEPT) {
            Ok(text) => text?,
            Err(error) => {
                tracing::debug!(%error, "cannot read the certificate in the data directory");
                return None;
            }
        };
        let kept: Kept = serde_json::from_str(&text).ok()?;
        let kept = Credentials::from_pem(kept.authority.into(), kept.certificate.into(), kept.key.into());
        kept.ok().filter(|kept| kept.server().is_ok())
    }

    /// Stores new credentials in the data directory, where the running processes of this host find them.
    pub fn install(&self, new: &Credentials, now: WallTime) -> Result<CertificateStatus, InstallError> {
        new.server()?;
        let status = CertificateStatus::of(new)?;
        status.unusable(now).map_or(Ok(()), Err)?;
        let present = Credentials::load(&self.configured)?;
        if !trust_each_other(new, &present) {
            return Err(InstallError::OtherAuthority);
        }
        let text = |pem: &[u8]| String::from_utf8_lossy(pem).into_owned();
        let kept = Kept { authority: text(new.ca()), certificate: text(new.cert()), key: text(new.key()) };
        let failed = |source| InstallError::Data { path: self.data.clone(), source };
        let line = serde_json::to_string(&kept).map_err(|error| failed(error.into()))?;
        sealed_file::write(&self.data, KEPT, &line).map_err(failed)?;
        Ok(status)
    }
}

/// Loads a node's credentials at startup, and checks that they belong to the node.
pub fn load(loaded: &Loaded) -> Result<Credentials, IdentityError> {
    let credentials = CertificateFiles::of(&loaded.node).newest(TokioRuntime::wall_now())?;
    credentials.check_node(&loaded.node.tls.cert, &loaded.spec.cluster, loaded.me.id)?;
    Ok(credentials)
}

/// Whether the credentials in the data directory supersede the configured ones.
fn is_newer(kept: &Credentials, configured: &Credentials, now: WallTime) -> bool {
    let status = |credentials| CertificateStatus::of(credentials).ok();
    let (Some(new), Some(old)) = (status(kept), status(configured)) else { return false };
    // A valid certificate ranks above an invalid one.
    let rank = |status: &CertificateStatus| (status.unusable(now).is_none(), status.begins);
    new.names == old.names && trust_each_other(kept, configured) && rank(&new) >= rank(&old)
}

/// Whether each side's CA signed the other side's certificate. A renewed CA has a new certificate but the same key.
fn trust_each_other(one: &Credentials, other: &Credentials) -> bool {
    let signed = |authority: &[u8], certificate: &[u8]| {
        CertificateStatus::read(authority, certificate).is_some_and(|status| status.signed)
    };
    signed(one.ca(), other.cert()) && signed(other.ca(), one.cert())
}

/// Credentials that change while a process runs.
#[derive(Clone)]
pub struct LiveCredentials {
    files: CertificateFiles,
    cluster: ClusterName,
    node: NodeId,
    now: watch::Sender<Arc<Credentials>>,
    /// Cached status of the certificate in use, because every report needs it and parsing is slow.
    status: Arc<ArcSwapOption<CertificateStatus>>,
}

impl LiveCredentials {
    /// Starts with the credentials that were loaded at startup.
    pub fn new(loaded: &Loaded, first: Credentials) -> Self {
        let live = Self {
            files: CertificateFiles::of(&loaded.node),
            cluster: loaded.spec.cluster.clone(),
            node: loaded.me.id,
            status: Arc::default(),
            now: watch::Sender::new(Arc::new(first)),
        };
        live.note_status(&live.now());
        live
    }

    /// Returns the credentials in use.
    pub fn now(&self) -> Arc<Credentials> {
        Arc::clone(&self.now.borrow())
    }

    /// Subscribes to the credentials in use.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Credentials>> {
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

    /// Installs new credentials that arrived over the API.
    pub fn install(&self, new: &Credentials) -> Result<CertificateStatus, InstallError> {
        let now = TokioRuntime::wall_now();
        let status = CertificateStatus::of(new)?;
        status.problem(&self.cluster, self.node, now).map_or(Ok(()), Err)?;
        self.files.install(new, now)?;
        self.take(self.found(), &mut None);
        Ok(status)
    }

    /// Polls the files, and logs once a day while the certificate is unusable.
    pub async fn follow_files(self, stop: CancellationToken) {
        let (mut complaint, mut problem) = (None, None);
        loop {
            let this = self.clone();
            // A hanging disk must not block other tasks, above all lease renewal.
            if let Ok(found) = tokio::task::spawn_blocking(move || this.found()).await {
                self.take(found, &mut complaint);
            }
            self.complain(&mut problem);
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// Switches to the newest credentials if they differ from those in use.
    fn take(&self, found: Result<Credentials, InstallError>, complaint: &mut Option<String>) {
        match found {
            Ok(found) => {
                *complaint = None;
                if *self.now() != found {
                    self.note_status(&found);
                    self.now.send_replace(Arc::new(found));
                    if let Some(status) = self.status.load().as_ref() {
                        tracing::info!(serial = %status.serial, ends = %day(status.ends), "new certificate in use");
                    }
                }
            }
            // Certificate and key can briefly mismatch while the files are being written.
            Err(error) => {
                let text = error.to_string();
                if complaint.as_ref() != Some(&text) {
                    tracing::warn!(%error, "certificate files not usable; the former certificate stays in use");
                }
                *complaint = Some(text);
            }
        }
    }

    fn found(&self) -> Result<Credentials, InstallError> {
        let found = self.files.newest(TokioRuntime::wall_now())?;
        found.check_node(&self.files.configured.cert, &self.cluster, self.node)?;
        found.server()?;
        Ok(found)
    }

    /// Logs a problem with the certificate in use when it appears, and then daily.
    fn complain(&self, known: &mut Option<(CertificateProblem, tokio::time::Instant)>) {
        const DAY: Duration = Duration::from_secs(24 * 3_600);
        let Some(problem) = self.problem() else { return *known = None };
        let is_new =
            known.as_ref().is_none_or(|(since, at)| !same_kind(since, &problem) || at.elapsed() > DAY);
        if is_new {
            tracing::error!(%problem, "other nodes refuse this node's certificate");
            *known = Some((problem, tokio::time::Instant::now()));
        }
    }

    fn note_status(&self, credentials: &Credentials) {
        let status = CertificateStatus::of(credentials).ok().map(Arc::new);
        if let Some(status) = &status {
            let seconds = |at: WallTime| (at.0 / 1_000) as f64;
            metrics::gauge!("twinsite_node_certificate_expires_seconds").set(seconds(status.ends));
            metrics::gauge!("twinsite_authority_expires_seconds").set(seconds(status.authority_ends));
        }
        self.status.store(status);
    }
}

/// Whether two problems differ in their details only, such as the time.
fn same_kind(one: &CertificateProblem, other: &CertificateProblem) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

/// Loads the credentials of a CLI command. On a host, root's commands use the node's credentials, which may
/// have been renewed since the files were installed.
pub fn of_command(tls: &TlsConfig) -> Result<Credentials, IdentityError> {
    let folders = tls.cert.ancestors().skip(1).take(2);
    let node = folders.map(|folder| folder.join("node.toml")).find(|file| file.exists());
    let node = node.and_then(|file| crate::config::read_node(&file).ok());
    match node.filter(|node| node.tls.cert == tls.cert) {
        Some(node) => CertificateFiles::of(&node).newest(TokioRuntime::wall_now()),
        None => Credentials::load(tls),
    }
}

#[cfg(test)]
mod tests {
    use crate::live_credentials::*;
    use std::fs;
    use twinsite_certificates::{Authority, Identity};

    const NODE: NodeId = NodeId(3);

    /// A node's directory, with credentials from one CA.
    struct Host {
        folder: tempfile::TempDir,
        files: CertificateFiles,
    }

    impl Host {
        fn new(authority: &Authority) -> Self {
            let folder = tempfile::tempdir().unwrap();
            let at = |file: &str| folder.path().join(file);
            let configured = TlsConfig { ca: at("ca.pem"), cert: at("node.pem"), key: at("node.key") };
            let this =
                Self { files: CertificateFiles { configured, data: folder.path().to_owned() }, folder };
            this.bring(authority, &authority.node(NODE, &[]).unwrap());
            this
        }

        fn bring(&self, authority: &Authority, identity: &Identity) {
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

    fn credentials(authority: &Authority, node: NodeId) -> Credentials {
        let Identity { certificate, key } = authority.node(node, &[]).unwrap();
        Credentials::from_pem(authority.pem().into(), certificate.into(), key.into()).unwrap()
    }

    #[test]
    fn the_certificate_that_was_issued_last_is_used() {
        let authority = Authority::new(&meet()).unwrap();
        let host = Host::new(&authority);
        let now = TokioRuntime::wall_now();
        let first = host.files.newest(now).unwrap();
        assert!(first == Credentials::load(&host.files.configured).unwrap());

        // Issued by a renewed CA, which has a different certificate.
        let new = credentials(&authority.renewed().unwrap(), NODE);
        host.files.install(&new, now).unwrap();
        assert!(host.files.newest(now).unwrap() == new);
        let after_all = now.plus(Duration::from_secs(4_000 * 24 * 3_600));
        assert!(host.files.newest(after_all).unwrap() == new, "of two that have ended, the last one");
    }

    #[test]
    fn files_that_nobody_would_accept_are_not_taken() {
        let authority = Authority::new(&meet()).unwrap();
        let host = Host::new(&authority);
        let now = TokioRuntime::wall_now();
        let first = host.files.newest(now).unwrap();

        let other = credentials(&Authority::new(&meet()).unwrap(), NODE);
        assert!(matches!(host.files.install(&other, now), Err(InstallError::OtherAuthority)));
        let (one, two) = (credentials(&authority, NODE), credentials(&authority, NODE));
        let mixed = Credentials::from_pem(one.ca().into(), one.cert().into(), two.key().into()).unwrap();
        assert!(matches!(host.files.install(&mixed, now), Err(InstallError::Tls(_))));
        let later = now.plus(Duration::from_secs(900 * 24 * 3_600));
        assert!(matches!(host.files.install(&one, later), Err(InstallError::Refused(_))));
        assert!(host.files.newest(now).unwrap() == first);

        // Credentials that another node left in the data directory are ignored.
        host.files.install(&credentials(&authority, NodeId(4)), now).unwrap();
        assert!(host.files.newest(now).unwrap() == first);
        fs::write(host.folder.path().join(KEPT), "damaged").unwrap();
        assert!(host.files.newest(now).unwrap() == first);
    }
}
