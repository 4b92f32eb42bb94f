//! `client.toml`: the connection settings that commands use.

mod members_file;

use crate::error::CliError;
use members_file::MembersFile;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use twinsite_api::{Client, ClientOptions};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_diagnostics::{Diagnostic, FileError, read_toml};
use twinsite_lab::lab::{self, LabError, leftovers};
use twinsite_membership::MembershipCheck;
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterName, Principal};
use twinsite_node_config::certificate_status::{CertificateProblem, CertificateStatus};
use twinsite_node_config::config::{FILE_BYTES_MAX, TlsConfig};
use twinsite_node_config::identity::{caller, server_name};
use twinsite_node_config::live_credentials;

/// Default paths of the client file, in search order.
const PLACES: [&str; 2] = ["client.toml", "/etc/twinsite/client.toml"];

/// Connection settings for a cluster. Paths are relative to the file's directory.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientFile {
    pub cluster: ClusterName,
    /// API addresses of the nodes. Any of them accepts any call.
    pub endpoints: Vec<SocketAddr>,
    /// Network namespace of a local lab to connect from, named as in `ip netns`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The caller's certificate.
    pub tls: TlsConfig,
    /// Address translations, for networks that need them.
    #[serde(default)]
    pub dial: DialMap,
    /// The file beside this one that keeps the members' addresses and the exclusions.
    #[serde(skip)]
    pub members_file: Option<PathBuf>,
}

impl ClientFile {
    /// Reads the named file, or else the first default path that exists.
    pub fn find(named: Option<&Path>) -> Result<Self, CliError> {
        if let Some(path) = named {
            return Self::read(path);
        }

        let places = PLACES.iter().map(PathBuf::from).chain([demo_path()]);
        match places
            .clone()
            .find(|path| path.exists() && (*path != demo_path() || is_mine(path)))
        {
            Some(path) => Self::read(&path),
            None => {
                let looked: Vec<_> = places.map(|path| path.display().to_string()).collect();
                Err(CliError::Usage(format!(
                    "no client file found (tried {}); start `twinsite demo`, or name a file \
                     with --client",
                    looked.join(", ")
                )))
            }
        }
    }

    fn read(path: &Path) -> Result<Self, CliError> {
        let mut file: Self = read_toml(path, FILE_BYTES_MAX)?;
        // The demo's file is a symlink, and its paths are relative to the link's target.
        let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let base = real.parent().unwrap_or(Path::new("."));
        for path in [&mut file.tls.ca, &mut file.tls.cert, &mut file.tls.key] {
            *path = base.join(&*path);
        }

        if file.endpoints.is_empty() {
            let problem =
                Diagnostic::new("endpoints: the list is empty; name at least one API address");
            return Err(FileError::new(path.display(), problem).into());
        }

        // A file with one endpoint stays with that node.
        file.members_file =
            (file.endpoints.len() > 1).then(|| real.with_added_extension("members"));
        Ok(file)
    }

    /// Moves this thread into the cluster's network namespace, if it has one. Threads started later
    /// inherit it.
    pub fn enter(&self) -> Result<(), CliError> {
        let Some(namespace) = &self.namespace else {
            return Ok(());
        };
        if leftovers::own_namespace(std::slice::from_ref(namespace)).is_some() {
            return Ok(());
        }

        let gone = |why: &str| {
            let cluster = &self.cluster;
            CliError::Unreachable(format!(
                "the cluster `{cluster}` is in a lab, in network namespace {namespace}, {why}"
            ))
        };

        match lab::enter(namespace) {
            Ok(()) => Ok(()),
            Err(LabError::Enter { source, .. }) => match source.kind() {
                std::io::ErrorKind::NotFound => Err(gone("which is gone: the lab is down")),
                std::io::ErrorKind::PermissionDenied => {
                    Err(gone("which only root may enter: run it with sudo"))
                }
                _ => Err(gone(&format!("which cannot be entered: {source}"))),
            },
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the holder of the certificate.
    pub fn principal(&self) -> Result<Principal, CliError> {
        let credentials = live_credentials::of_command(&self.tls)?;
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(credentials.cert())
            .flatten()
            .collect();
        Ok(caller(&self.cluster, &certificates)?)
    }

    pub fn write(&self, path: &Path) -> Result<(), CliError> {
        let failed = |source| CliError::Write {
            path: path.to_owned(),
            source,
        };
        let text = toml::to_string(self).map_err(|error| failed(std::io::Error::other(error)))?;
        fs::write(path, text).map_err(failed)
    }
}

/// Returns the path of the link to the running demo's client file.
pub fn demo_path() -> PathBuf {
    let user = rustix::process::getuid().as_raw();
    std::env::temp_dir().join(format!("twinsite-demo-{user}.toml"))
}

/// Whether this user owns both the link and its target. Any user can write to the temporary
/// directory.
fn is_mine(path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let user = rustix::process::getuid().as_raw();
    fs::symlink_metadata(path).is_ok_and(|found| found.uid() == user)
        && fs::metadata(path).is_ok_and(|found| found.uid() == user)
}

/// Returns the client file of the demo that commands find by default, if there is one.
pub fn current_demo() -> Option<PathBuf> {
    let link = demo_path();
    if !is_mine(&link) {
        return None;
    }
    fs::read_link(link).ok()
}

/// Whether a demo runs on loopback addresses. A killed demo leaves its files, so this also connects
/// to its API.
pub fn is_demo_running() -> bool {
    const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(100);

    let Some(file) = current_demo().and_then(|path| ClientFile::read(&path).ok()) else {
        return false;
    };
    file.endpoints
        .iter()
        .filter(|endpoint| endpoint.ip().is_loopback())
        .any(|endpoint| std::net::TcpStream::connect_timeout(endpoint, CONNECT_TIMEOUT).is_ok())
}

/// Makes this demo the default cluster for commands. The newest demo wins.
pub fn point_demo_at(file: &Path) -> Result<(), CliError> {
    let link = demo_path();
    let failed = |source| CliError::Write {
        path: link.clone(),
        source,
    };
    match fs::remove_file(&link) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    std::os::unix::fs::symlink(file, &link).map_err(failed)
}

/// Removes the link, unless a newer demo has replaced it.
pub fn forget_demo(file: &Path) {
    let link = demo_path();
    if fs::read_link(&link).is_ok_and(|target| target == file) {
        // A dangling link is harmless, because the search skips it.
        fs::remove_file(&link).ok();
    }
}

pub fn client(file: &ClientFile) -> Result<Client, CliError> {
    let credentials = live_credentials::of_command(&file.tls)?;
    let status = CertificateStatus::of(&credentials).ok();
    if let Some(ended @ CertificateProblem::Ended(_)) =
        status.and_then(|own| own.unusable(TokioRuntime::wall_now()))
    {
        return Err(CliError::Unreachable(format!(
            "{}: {ended}",
            file.tls.cert.display()
        )));
    }

    let mut options = ClientOptions::new(
        file.endpoints.clone(),
        credentials.client(),
        server_name(&file.cluster),
    );
    options.dial = file.dial.clone();

    if let Some(path) = file.members_file.clone() {
        let stored = MembersFile {
            path,
            listed: file.endpoints.clone(),
            authority: crc32c::crc32c(credentials.ca()),
        };
        let known = stored.read();
        options.endpoints = stored.endpoints(&known);
        options.membership = MembershipCheck::new(known.exclusions);
        options.observer = Some(Arc::new(stored));
    }

    Ok(Client::new(options)?)
}
