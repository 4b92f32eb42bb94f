//! The simulator's folder: the control socket, and one file for each certificate or credential that
//! clients need.

use crate::certificate::ServerIdentity;
use crate::config::Config;
use crate::control;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;
use twinsite_provider_faults::provider::SimulatedProvider;

/// The certificate of the authority that clients have to trust.
pub(crate) const AUTHORITY: &str = "ca.pem";

/// Failure to set up the folder.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}; choose another folder with --directory", path.display())]
pub struct FolderError {
    path: PathBuf,
    source: io::Error,
}

/// Writes all files and binds the control socket. Only the owner can read the secrets.
pub(crate) fn prepare(
    directory: &Path,
    provider: SimulatedProvider,
    config: &Config,
    identity: &ServerIdentity,
    url: &str,
) -> Result<UnixListener, FolderError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| FolderError { path, source }
    };
    fs::create_dir_all(directory).map_err(failed(directory))?;

    let socket = control::bind(directory).map_err(failed(directory))?;
    let authority = std::path::absolute(directory.join(AUTHORITY)).map_err(failed(directory))?;
    let ovh_conf;
    let mut files = vec![(AUTHORITY, identity.authority.as_str(), 0o644)];

    match provider {
        SimulatedProvider::Ovh => {
            if let Some(key) = config.ovh.keys.first() {
                files.push(("application-key", &key.application_key, 0o644));
                files.push(("application-secret", key.application_secret.reveal(), 0o600));
                files.push(("consumer-key", key.consumer_key.reveal(), 0o600));

                // The same login, for `twinsite init --provider-key-file`.
                ovh_conf = format!(
                    "[default]\nendpoint={url}\n\n[{url}]\nca_file={}\napplication_key={}\n\
                     application_secret={}\nconsumer_key={}\n",
                    authority.display(),
                    key.application_key,
                    key.application_secret.reveal(),
                    key.consumer_key.reveal()
                );
                files.push(("ovh.conf", &ovh_conf, 0o600));
            }
            if let Some(account) = config.ovh.accounts.first() {
                files.push(("client-id", &account.client_id, 0o644));
                files.push(("client-secret", account.client_secret.reveal(), 0o600));
            }
        }
        SimulatedProvider::HetznerRobot => {
            files.push(("user", &config.robot.user, 0o644));
            files.extend(
                config
                    .robot
                    .password
                    .as_ref()
                    .map(|password| ("password", password.reveal(), 0o600)),
            );
        }
    }

    for (name, content, mode) in files {
        let path = directory.join(name);
        write(&path, content, mode).map_err(failed(&path))?;
    }
    Ok(socket)
}

/// Recreates the file, because an existing one may have other permissions.
fn write(path: &Path, content: &str, mode: u32) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.write_all(content.as_bytes())
}
