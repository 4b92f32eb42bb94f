//! `client.toml`: the connection settings that commands use.

use crate::error::CliError;
use crate::files::write_atomically;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use twinsite_api::{Client, ClientOptions, MembersObserver};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_diagnostics::{Diagnostic, FileError, read_text, read_toml};
use twinsite_lab::lab::{self, LabError, leftovers};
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
    /// The file beside this one that keeps the members' addresses, once they differ from `endpoints`.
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
        match places.clone().find(|path| path.exists() && (*path != demo_path() || is_mine(path))) {
            Some(path) => Self::read(&path),
            None => {
                let looked: Vec<_> = places.map(|path| path.display().to_string()).collect();
                Err(CliError::Usage(format!(
                    "no client file found (tried {}); start `twinsite demo`, or name a file with --client",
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
            let problem = Diagnostic::new("endpoints: the list is empty; name at least one API address");
            return Err(FileError::new(path.display(), problem).into());
        }
        // A file with one endpoint stays with that node.
        file.members_file = (file.endpoints.len() > 1).then(|| real.with_added_extension("members"));
        Ok(file)
    }

    /// Returns the last known members, and then the other endpoints of the file.
    fn known_endpoints(&self) -> Vec<SocketAddr> {
        let text = self.members_file.as_ref().and_then(|path| read_text(path, FILE_BYTES_MAX).ok());
        let mut known: Vec<SocketAddr> =
            text.unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect();
        known.sort_by_key(|address| {
            self.endpoints.iter().position(|listed| listed == address).unwrap_or(usize::MAX)
        });
        let former: Vec<_> =
            self.endpoints.iter().filter(|address| !known.contains(address)).copied().collect();
        [known, former].concat()
    }

    /// Returns the function that stores the members' addresses. Without the right to write, the command works as before.
    fn members_observer(&self) -> Option<MembersObserver> {
        let (path, listed) = (self.members_file.clone()?, self.endpoints.clone());
        Some(Arc::new(move |members| {
            let text: String = members.iter().map(|address| address.to_string() + "\n").collect();
            let stored = fs::read_to_string(&path).ok();
            let is_listed = stored.is_none() && members.iter().all(|address| listed.contains(address));
            if !is_listed && stored.as_ref() != Some(&text) {
                write_atomically(&path, &text, 0o644).ok();
            }
        }))
    }

    /// Moves this thread into the cluster's network namespace, if it has one. Threads started later inherit it.
    pub fn enter(&self) -> Result<(), CliError> {
        let Some(namespace) = &self.namespace else { return Ok(()) };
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
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(credentials.cert()).flatten().collect();
        Ok(caller(&self.cluster, &certificates)?)
    }

    pub fn write(&self, path: &Path) -> Result<(), CliError> {
        let failed = |source| CliError::Write { path: path.to_owned(), source };
        let text = toml::to_string(self).map_err(|error| failed(std::io::Error::other(error)))?;
        fs::write(path, text).map_err(failed)
    }
}

/// Returns the path of the link to the running demo's client file.
pub fn demo_path() -> PathBuf {
    let user = rustix::process::getuid().as_raw();
    std::env::temp_dir().join(format!("twinsite-demo-{user}.toml"))
}

/// Whether this user owns both the link and its target. Any user can write to the temporary directory.
fn is_mine(path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let user = rustix::process::getuid().as_raw();
    fs::symlink_metadata(path).is_ok_and(|found| found.uid() == user)
        && fs::metadata(path).is_ok_and(|found| found.uid() == user)
}

/// Makes this demo the default cluster for commands. The newest demo wins.
pub fn point_demo_at(file: &Path) -> Result<(), CliError> {
    let link = demo_path();
    let failed = |source| CliError::Write { path: link.clone(), source };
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

/// Creates an API client from a client file.
pub fn client(file: &ClientFile) -> Result<Client, CliError> {
    let credentials = live_credentials::of_command(&file.tls)?;
    let status = CertificateStatus::of(&credentials).ok();
    if let Some(ended @ CertificateProblem::Ended(_)) =
        status.and_then(|own| own.unusable(TokioRuntime::wall_now()))
    {
        return Err(CliError::Unreachable(format!("{}: {ended}", file.tls.cert.display())));
    }
    let tls = credentials.client();
    let mut options = ClientOptions::new(file.known_endpoints(), tls, server_name(&file.cluster));
    options.dial = file.dial.clone();
    options.on_members = file.members_observer();
    Ok(Client::new(options)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_file_remembers_the_members() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("client.toml");
        let read = |endpoints: &str| {
            let text = format!(
                "cluster = 'meet'\nendpoints = [{endpoints}]\ntls = {{ ca = 'a', cert = 'b', key = 'c' }}"
            );
            fs::write(&path, text).unwrap();
            ClientFile::read(&path).unwrap()
        };
        let at = |hosts: &[u8]| {
            hosts.iter().map(|host| SocketAddr::from(([10, 0, 0, *host], 1))).collect::<Vec<_>>()
        };
        let file = read("'10.0.0.1:1', '10.0.0.2:1'");
        file.members_observer().unwrap()(&at(&[1, 2]));
        assert_eq!(folder.path().read_dir().unwrap().count(), 1, "the file lists all members");
        file.members_observer().unwrap()(&at(&[3, 2]));
        assert_eq!(file.known_endpoints(), at(&[2, 3, 1]));
        assert_eq!(read("'10.0.0.1:1'").known_endpoints(), at(&[1]));
    }
}
