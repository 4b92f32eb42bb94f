//! The files of a cluster: one folder for each process, and the specification and certificates that
//! they share.

use super::expired_certificate;
use crate::layout::{Layout, METRICS_PORT, NodeLayout};
use crate::provider::Access;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};
use twinsite_atomic_file::Draft;
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_drill::scenario::topology::NetworkMode;
use twinsite_model::dial::DialRule;
use twinsite_model::{NameError, NodeName, PersonName, Role, UpstreamName};
use twinsite_pki::{CertificateAuthority, IssuanceError, IssuedCertificate};

/// The file with the URL to which the nodes of a lab send notifications.
const WEBHOOK_FILE: &str = "webhook.url";

/// Why a cluster's files cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// A file or folder cannot be written.
    #[error("{}: {source}; check the space and the permissions there", path.display())]
    Write {
        /// The affected path.
        path: PathBuf,
        source: io::Error,
    },
    /// The folder is not empty.
    #[error(
        "{}: not empty; name a new or empty folder, so that the cluster does not use old data",
        path.display()
    )]
    NotEmpty {
        /// The folder.
        path: PathBuf,
    },
    /// A certificate cannot be made.
    #[error(transparent)]
    Certificate(#[from] IssuanceError),
    /// A name is invalid, which is a bug in this program.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A configuration cannot be serialised, which is a bug in this program.
    #[error("cannot write {what} as TOML: {source}")]
    Toml {
        /// The file's name.
        what: &'static str,
        source: toml::ser::Error,
    },
}

/// `node.toml`, as it is written.
#[derive(Serialize)]
struct NodeFile<'a> {
    node: &'a NodeName,
    cluster_file: &'a str,
    bootstrap: bool,
    data: &'a str,
    tls: TlsFile,
    dial: Vec<DialRule>,
    #[serde(rename = "instance")]
    instances: Vec<InstanceFile<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis: Option<ListenFile>,
    metrics: ListenFile,
    #[serde(skip_serializing_if = "Option::is_none")]
    notify: Option<NotifyFile>,
    lab: LabFile,
    /// `[provider.API]`.
    provider: BTreeMap<&'static str, &'a BTreeMap<&'static str, String>>,
}

#[derive(Serialize)]
struct TlsFile {
    ca: &'static str,
    cert: &'static str,
    key: &'static str,
}

#[derive(Serialize)]
struct InstanceFile<'a> {
    upstream: &'a UpstreamName,
    announced_file: PathBuf,
}

#[derive(Serialize)]
struct ListenFile {
    listen: SocketAddr,
}

#[derive(Serialize)]
struct NotifyFile {
    webhook: [WebhookFile; 1],
}

#[derive(Serialize)]
struct WebhookFile {
    url_file: PathBuf,
}

#[derive(Serialize)]
struct LabFile {
    exit_with_stdin: bool,
}

/// The paths of a cluster's files.
#[derive(Debug, Clone)]
pub(super) struct Files {
    root: PathBuf,
}

impl Files {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    pub(super) fn of(&self, process: &str) -> PathBuf {
        self.root.join(process)
    }

    pub(super) fn node_config(&self, node: &NodeName) -> PathBuf {
        self.of(node.as_str()).join("node.toml")
    }

    /// One file per instance. Every node of its site writes it, so any surviving node keeps it up
    /// to date.
    pub(super) fn announced(&self, instance: &UpstreamName) -> PathBuf {
        self.root.join("announced").join(instance.as_str())
    }

    /// Where a node's log and state are.
    pub(super) fn data(&self, node: &NodeName) -> PathBuf {
        self.of(node.as_str()).join("data")
    }

    pub(super) fn answers(&self, instance: &UpstreamName) -> PathBuf {
        self.of(instance.as_str()).join("answers")
    }

    /// Writes an instance's response mode atomically.
    pub(super) fn write_response_mode(
        &self,
        instance: &UpstreamName,
        answers: ResponseMode,
    ) -> Result<(), FilesError> {
        let path = self.answers(instance);
        let written = Draft::new(&path, answers.to_string(), 0o644).and_then(Draft::publish);
        written.map_err(|source| FilesError::Write { path, source })
    }

    pub(super) fn redis(&self) -> PathBuf {
        self.of("redis")
    }

    /// The data folder of the managed Redis on a node's host.
    pub(super) fn managed_redis(&self, node: &NodeName) -> PathBuf {
        self.of(node.as_str()).join("redis")
    }

    /// Writes all files that a new cluster needs, including the provider's credentials if there is
    /// a provider.
    #[inline] // compiles the large TOML code in the commands, which need no optimisation
    pub(super) fn write(
        &self,
        layout: &Layout,
        provider: Option<&Access>,
    ) -> Result<(), FilesError> {
        folder(&self.root)?;
        let mut entries = fs::read_dir(&self.root).map_err(|source| FilesError::Write {
            path: self.root.clone(),
            source,
        })?;
        if entries.next().is_some() {
            return Err(FilesError::NotEmpty {
                path: self.root.clone(),
            });
        }
        folder(&self.root.join("announced"))?;
        folder(&self.redis())?;
        let spec = toml::to_string(&layout.spec()).map_err(|source| FilesError::Toml {
            what: "cluster.toml",
            source,
        })?;
        write(&self.root.join("cluster.toml"), &spec)?;

        let authority = CertificateAuthority::new(&layout.cluster)?;
        write(&self.root.join("ca.pem"), authority.pem())?;
        let operator = authority.person(Role::Admin, &PersonName::new("demo")?)?;
        write_identity(&self.root, "operator", &operator)?;
        write_identity(
            &self.root,
            "viewer",
            &authority.person(Role::Viewer, &PersonName::new("guest")?)?,
        )?;
        if layout.https.is_some() {
            write_identity(&self.root, "tls", &authority.server("localhost")?)?;
        }
        for node in &layout.nodes {
            self.write_node(layout, node, &spec, &authority, provider)?;
        }
        if let Some(provider) = provider {
            let home = self.root.join(Access::FOLDER);
            folder(&home)?;
            for (name, text) in &provider.files {
                write_secret(&home.join(name), text)?;
            }
        }
        for instance in &layout.instances {
            folder(&self.of(instance.name.as_str()))?;
        }
        Ok(())
    }

    #[inline] // as `write`
    fn write_node(
        &self,
        layout: &Layout,
        node: &NodeLayout,
        spec: &str,
        authority: &CertificateAuthority,
        provider: Option<&Access>,
    ) -> Result<(), FilesError> {
        let home = self.of(node.name.as_str());
        folder(&home)?;
        folder(&self.data(&node.name))?;
        folder(&self.managed_redis(&node.name))?;
        write(&home.join("cluster.toml"), spec)?;
        write(&home.join("ca.pem"), authority.pem())?;
        write_identity(
            &home,
            "node",
            &authority.node(node.id, &layout.addresses_of(node))?,
        )?;

        let instances = if node.kind.votes() {
            layout.instances_at(&node.site).collect()
        } else {
            Vec::new()
        };
        let instances = instances.into_iter().map(|instance| InstanceFile {
            upstream: &instance.name,
            announced_file: Path::new("../announced").join(instance.name.as_str()),
        });

        let file = NodeFile {
            node: &node.name,
            cluster_file: "cluster.toml",
            bootstrap: layout
                .nodes
                .first()
                .is_some_and(|first| first.id == node.id),
            data: "data",
            tls: TlsFile {
                ca: "ca.pem",
                cert: "node.pem",
                key: "node.key",
            },
            dial: layout.dial_rules(&node.site),
            instances: instances.collect(),
            redis: layout.endpoint(node).map(|listen| ListenFile { listen }),
            metrics: ListenFile {
                listen: SocketAddr::new(node.ip, METRICS_PORT),
            },
            notify: (layout.ground == NetworkMode::Lab).then(|| NotifyFile {
                webhook: [WebhookFile {
                    url_file: Path::new("..").join(WEBHOOK_FILE),
                }],
            }),
            lab: LabFile {
                exit_with_stdin: true,
            },
            provider: provider
                .map(|provider| (provider.section, &provider.keys))
                .into_iter()
                .collect(),
        };

        let text = toml::to_string(&file).map_err(|source| FilesError::Toml {
            what: "node.toml",
            source,
        })?;
        write(&self.node_config(&node.name), &text)
    }

    /// Writes the URL that the nodes of a lab notify.
    pub(super) fn write_webhook(&self, url: &str) -> Result<(), FilesError> {
        write_secret(&self.root.join(WEBHOOK_FILE), url)
    }

    /// Writes `ended.pem` and `ended.key` into a node's folder.
    pub(super) fn write_ended_certificate(&self, node: &NodeName) -> Result<(), FilesError> {
        write_identity(
            &self.of(node.as_str()),
            "ended",
            &expired_certificate::make("localhost")?,
        )
    }

    /// Deletes all data that the cluster has written, so that it can start from scratch.
    pub(super) fn wipe(&self, layout: &Layout) -> Result<(), FilesError> {
        let data = layout.nodes.iter().map(|node| self.data(&node.name));
        let managed = layout
            .nodes
            .iter()
            .map(|node| self.managed_redis(&node.name));
        for path in data
            .chain(managed)
            .chain([self.redis(), self.root.join("announced")])
        {
            folder(&path)?;
            empty(&path).map_err(|source| FilesError::Write { path, source })?;
        }
        Ok(())
    }
}

fn folder(path: &Path) -> Result<(), FilesError> {
    let made = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path);
    made.map_err(|source| FilesError::Write {
        path: path.to_owned(),
        source,
    })
}

/// Removes a folder's contents. Keeps the folder, because it may be a mount point.
fn empty(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<(), FilesError> {
    fs::write(path, text).map_err(|source| FilesError::Write {
        path: path.to_owned(),
        source,
    })
}

fn write_identity(home: &Path, name: &str, identity: &IssuedCertificate) -> Result<(), FilesError> {
    write(&home.join(format!("{name}.pem")), &identity.certificate)?;
    write_secret(&home.join(format!("{name}.key")), &identity.key)
}

fn write_secret(path: &Path, text: &str) -> Result<(), FilesError> {
    let mut options = fs::OpenOptions::new();
    let opened = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path);
    opened
        .and_then(|mut file| io::Write::write_all(&mut file, text.as_bytes()))
        .map_err(|source| FilesError::Write {
            path: path.to_owned(),
            source,
        })
}
