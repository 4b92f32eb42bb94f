//! Configuration of the Redis connection and its credentials.

use super::server::RedisServer;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::spawn_blocking;
use twinsite_diagnostics::read_secret;
use twinsite_model::{ClusterName, NodeId};

/// The source of a credential. It is read again for every connection, so that changes take effect.
/// The value is never stored or displayed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum SecretSource {
    /// No credential.
    #[default]
    None,
    /// The whole content of a file, without the white space around it.
    File(PathBuf),
    /// An environment variable; unset or empty means none.
    Environment(String),
}

impl SecretSource {
    /// Uses the file if one is given, and the environment variable otherwise.
    pub fn file_or_environment(file: Option<&Path>, variable: &str) -> Self {
        file.map_or_else(
            || Self::Environment(variable.to_owned()),
            |file| Self::File(file.to_owned()),
        )
    }

    /// Reads the secret. Fails if a configured file is unusable.
    pub(super) async fn read(&self) -> std::io::Result<Option<String>> {
        match self {
            Self::None => Ok(None),
            Self::Environment(variable) => Ok(std::env::var(variable)
                .ok()
                .filter(|secret| !secret.is_empty())),
            Self::File(path) => {
                let path = path.clone();
                let secret = spawn_blocking(move || read_secret(&path)).await?;
                secret.map(Some).map_err(std::io::Error::other)
            }
        }
    }
}

/// Configuration of the Redis store.
#[derive(Clone)]
pub struct RedisConfig {
    pub(super) cluster: ClusterName,
    pub(super) node: NodeId,
    /// The server to connect to.
    pub server: RedisServer,
    /// Whether accepted writes are recorded in a bounded audit stream.
    pub audit: bool,
    /// Response timeout. A timeout triggers a health check of the connection.
    pub response_timeout: Duration,
    /// Interval between health checks of the connection.
    pub beat_interval: Duration,
    /// Maximum reconnect backoff. The backoff starts at 20 ms.
    pub backoff_max: Duration,
    /// Time for which an emptied store counts as young. A young store places a room only after the
    /// peers were asked.
    pub settle: Duration,
}

/// Why a Redis configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RedisConfigError {
    /// The URL is malformed.
    #[error("sessions.url: write `redis://HOST:PORT/DB` or `rediss://HOST:PORT/DB`")]
    Url,
    /// The URL contains credentials, which any reader of the specification could see.
    #[error(
        "sessions.url must not hold credentials: put them into a file (`password_file` in \
         node.toml) or into TWINSITE_REDIS_PASSWORD"
    )]
    CredentialsInUrl,
    /// The certificate authority cannot be read.
    #[error("{}: no certificate found; the file must hold PEM certificates", .0.display())]
    CaFile(PathBuf),
    /// The machine has no certificate authorities and none was named.
    #[error(
        "`rediss://` needs certificate authorities: this machine has none; name one with `ca_file`"
    )]
    NoRoots,
    /// TLS cannot be set up.
    #[error("cannot set up TLS for Redis: {0}")]
    Tls(#[from] rustls::Error),
}

impl RedisConfig {
    /// Parses the URL. `ca_file` applies to `rediss://`; the default is the system's trust store.
    pub fn new(
        cluster: ClusterName,
        node: NodeId,
        url: &str,
        ca_file: Option<&Path>,
    ) -> Result<Self, RedisConfigError> {
        Ok(Self {
            cluster,
            node,
            server: RedisServer::new(url, ca_file)?,
            audit: false,
            response_timeout: Duration::from_millis(500),
            beat_interval: Duration::from_millis(500),
            backoff_max: Duration::from_secs(2),
            settle: Duration::from_secs(5),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(url: &str) -> Result<RedisConfig, RedisConfigError> {
        RedisConfig::new(ClusterName::new("demo").unwrap(), NodeId(1), url, None)
    }

    #[test]
    fn reads_host_port_and_database() {
        let read = config("redis://127.0.0.1:7000/3").unwrap();
        assert_eq!(
            (
                read.server.host.as_str(),
                read.server.port,
                read.server.database
            ),
            ("127.0.0.1", 7_000, 3)
        );

        let read = config("redis://[::1]").unwrap();
        assert_eq!(
            (
                read.server.host.as_str(),
                read.server.port,
                read.server.database
            ),
            ("::1", 6_379, 0)
        );
    }

    #[test]
    fn rejects_bad_urls_without_echoing_credentials() {
        for bad in [
            "redis://:hunter2@h:1",
            "redis://u:hunter2@h",
            "redis://h?password=hunter2",
        ] {
            let error = config(bad).err().unwrap();
            assert!(matches!(error, RedisConfigError::CredentialsInUrl));
            assert!(!error.to_string().contains("hunter2"));
        }

        for bad in [
            "",
            "http://h",
            "redis://",
            "redis://h:99999",
            "redis://h/x",
            "unix:///tmp/s",
        ] {
            assert!(matches!(config(bad), Err(RedisConfigError::Url)), "{bad:?}");
        }
    }

    #[test]
    fn a_bad_authority_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "not pem").unwrap();
        let cluster = ClusterName::new("demo").unwrap();
        let error = RedisConfig::new(cluster, NodeId(1), "rediss://h:1", Some(file.path()))
            .err()
            .unwrap();
        assert!(error.to_string().contains(file.path().to_str().unwrap()));
    }
}
