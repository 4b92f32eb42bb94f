//! The cluster folder on the operator's machine. Writing it again updates it to the specification,
//! and keeps all keys and every `node.toml`. Any other edited file is kept as a copy.

use super::comments::update_text;
use super::error::ClusterFolderError;
use super::extras::provider_template;
use crate::client_file::ClientFile;
use crate::files::write_atomically;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::TokioRuntime;
use twinsite_model::dial::DialMap;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::spec::{self, NodeSpec};
use twinsite_model::{ClusterSpec, NodeName, PersonName, Principal, Role};
use twinsite_node_config::certificate_status::CertificateStatus;
use twinsite_node_config::config::{TlsConfig, read_cluster_text, read_stored_cluster};
use twinsite_node_config::exclusions_file;
use twinsite_node_config::identity::{CredentialsError, TlsCredentials};
use twinsite_pki::{CertificateAuthority, IssuanceError, IssuedCertificate};

/// Default port of a node's metrics.
const METRICS_PORT: u16 = 7_102;
/// Mode of private keys. Any reader could act for the cluster.
pub(super) const SECRET: u32 = 0o600;
pub(super) const PLAIN: u32 = 0o644;
/// Mode of /etc/twinsite.
const HOST_FOLDER: u32 = 0o750;

/// Names and modes of a host's files. Only root can read `credentials`; the service manager passes
/// them to the services.
pub(crate) const HOST_FILES: [(&str, u32); 7] = [
    ("node.toml", PLAIN),
    ("cluster.toml", PLAIN),
    ("client.toml", PLAIN),
    (exclusions_file::NAME, PLAIN),
    ("credentials/ca.pem", PLAIN),
    (HOST_CERTIFICATE, PLAIN),
    (HOST_KEY, SECRET),
];
pub(super) const HOST_CERTIFICATE: &str = "credentials/node.pem";
pub(super) const HOST_KEY: &str = "credentials/node.key";

pub struct ClusterFolder {
    pub(crate) root: PathBuf,
    /// Whether a new `node.toml` has an `[[instance]]` for each upstream on its host, if the
    /// specification has no `media.server`.
    pub(crate) lists_instances: bool,
    /// The real folder, if this is a temporary copy. A copy prints no warnings.
    pub(super) original: Option<PathBuf>,
}

/// Paths of the files generated in a cluster folder.
pub struct GeneratedFiles {
    /// Each host's folder.
    pub hosts: Vec<(NodeSpec, PathBuf)>,
    /// Client file of the folder's owner, or else of another admin. `None` if all are withdrawn.
    pub client: Option<PathBuf>,
}

const DEFAULT_NAME: &str = "meet";
/// The content of the folder's `.gitignore`.
const KEPT_OUT_OF_GIT: &str = "\
# Git gets only the settings. Keep a complete copy of this folder in a safe place too.
/*
!/.gitignore
!/cluster.toml
!/hosts/
/hosts/*/*
!/hosts/*/node.toml
!/hosts/*/firewall.nft
";

/// Returns `meet` if that exists, or else the only cluster folder in the current directory.
pub(crate) fn default_folder() -> PathBuf {
    folder_in(Path::new("."))
}

pub(super) fn folder_in(directory: &Path) -> PathBuf {
    match &cluster_folders(directory)[..] {
        [only] if !directory.join(DEFAULT_NAME).exists() => only.into(),
        _ => DEFAULT_NAME.into(),
    }
}

/// Returns the names of the cluster folders in a directory.
fn cluster_folders(directory: &Path) -> Vec<OsString> {
    let is_cluster = |entry: &fs::DirEntry| {
        ["cluster.toml", "hosts", "people"]
            .iter()
            .all(|it| entry.path().join(it).exists())
    };

    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries
        .filter(is_cluster)
        .map(|it| it.file_name())
        .collect();
    names.sort();
    names
}

impl ClusterFolder {
    /// Refers to the folder at this path, which need not exist.
    pub fn at(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            lists_instances: true,
            original: None,
        }
    }

    /// Fails if the folder does not exist, and the operator may mean one of several others.
    pub fn require_unambiguous(&self) -> Result<(), ClusterFolderError> {
        if self.root.exists() || !self.root.ends_with(DEFAULT_NAME) {
            return Ok(());
        }

        let names = cluster_folders(&Path::new(".").join(&self.root).with_file_name(""));
        let names: Vec<_> = names.iter().map(|name| name.to_string_lossy()).collect();
        if names.len() < 2 {
            return Ok(());
        }
        Err(ClusterFolderError::SeveralFolders(names.join(", ")))
    }

    /// Writes a `.gitignore` that admits no key and no secret, unless the folder has one.
    pub(super) fn keep_secrets_out_of_git(&self) -> Result<(), ClusterFolderError> {
        let path = self.root.join(".gitignore");
        if path.exists() {
            return Ok(());
        }
        write(&path, KEPT_OUT_OF_GIT, PLAIN)
    }

    /// Prints a warning about a side effect, or about a step that was skipped.
    pub(super) fn warn(&self, text: &str) {
        if self.original.is_none() {
            anstream::eprintln!("warning: {text}");
        }
    }

    /// Keeps other commands from updating the folder, until the result is dropped. Some network
    /// file systems have no locks.
    pub fn lock(&self) -> Result<fs::File, ClusterFolderError> {
        let lock = fs::File::open(&self.root).map_err(ClusterFolderError::at(&self.root))?;
        lock.lock().ok();
        Ok(lock)
    }

    /// Whether the folder has hosts, and belongs to the user of this process. Files that another
    /// user wrote could lock the owner out.
    pub fn is_own(&self) -> bool {
        let metadata = self.root.join("hosts").metadata();
        metadata.is_ok_and(|hosts| hosts.uid() == rustix::process::geteuid().as_raw())
    }

    /// Returns the path of the specification.
    pub fn spec_file(&self) -> PathBuf {
        self.root.join("cluster.toml")
    }

    pub fn write_initial_spec(&self, text: &str) -> Result<(), ClusterFolderError> {
        folder(&self.root)?;
        let path = self.spec_file();
        match OpenOptions::new().write(true).create_new(true).open(&path) {
            Ok(mut file) => {
                file.write_all(text.as_bytes())
                    .map_err(ClusterFolderError::at(&path))?;
                self.record_checksum(&path)
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(ClusterFolderError::Exists(path))
            }
            Err(source) => Err(ClusterFolderError::File { path, source }),
        }
    }

    /// Makes a text the folder's specification, which other commands read. Returns the new path of
    /// a different one.
    pub fn store_spec(&self, text: &str) -> Result<Option<PathBuf>, ClusterFolderError> {
        let path = self.spec_file();
        if read_cluster_text(&path).is_ok_and(|known| known == text) {
            return Ok(None);
        }
        Self::replace(&path, text)
    }

    /// Generates the files of the folder's owner and of each host from a specification. A withdrawn
    /// owner gets none.
    pub fn generate(
        &self,
        spec: &ClusterSpec,
        text: &str,
        authority: &CertificateAuthority,
        owner: &PersonName,
    ) -> Result<GeneratedFiles, ClusterFolderError> {
        let hosts = self.generate_hosts(spec, text, authority)?;
        self.keep_secrets_out_of_git()?;

        let holder = Principal::Person(Role::Admin, owner.clone());
        if self.is_withdrawn(spec, &holder)? {
            self.warn(&format!("{owner} is withdrawn, and gets no certificate"));
            return Ok(GeneratedFiles {
                hosts,
                client: self.admin(),
            });
        }

        let home = self.write_person(spec, authority, owner)?;
        self.ensure_identity(spec, &home, "client", &holder, || {
            authority.person(Role::Admin, owner)
        })?;
        Ok(GeneratedFiles {
            hosts,
            client: Some(home.join("client.toml")),
        })
    }

    /// Generates each host's files from a specification. Returns the hosts with their folders.
    pub fn generate_hosts(
        &self,
        spec: &ClusterSpec,
        text: &str,
        authority: &CertificateAuthority,
    ) -> Result<Vec<(NodeSpec, PathBuf)>, ClusterFolderError> {
        let exclusions = self.exclusions()?;
        if let Some(node) = spec
            .nodes
            .iter()
            .find(|node| exclusions.removed.contains_key(&node.id))
        {
            return Err(ClusterFolderError::Removed {
                path: self.exclusions_file(),
                name: node.name.clone(),
                id: node.id,
            });
        }

        // Only a cluster that has never run needs founders. Each voter is one, because any host may
        // be missing.
        let is_new = !self.has_run();

        // A host checks its file strictly. It learns the entries of lost nodes from the cluster.
        let valid = spec.without_orphans();
        let text = &if valid == *spec {
            text.to_owned()
        } else {
            text_of(text, &valid)?
        };

        let mut hosts = Vec::new();
        for node in &spec.nodes {
            let home = self.host(&node.name);
            let credentials = home.join("credentials");
            folder(&credentials)?;

            // `scp -r HOST/.` gives the folder's mode to /etc/twinsite, which the service's group
            // has to enter.
            fs::set_permissions(&home, Permissions::from_mode(HOST_FOLDER)).map_err(|source| {
                ClusterFolderError::File {
                    path: home.clone(),
                    source,
                }
            })?;
            self.write_generated(&home.join("cluster.toml"), text)?;

            // An empty list is written too, so that it replaces that of a former cluster on the
            // same host.
            self.write_generated(
                &home.join(exclusions_file::NAME),
                &exclusions_file::to_text(&exclusions),
            )?;
            write(&credentials.join("ca.pem"), authority.pem(), PLAIN)?;

            let holder = Principal::Node(node.id);
            let addresses = addresses(node);
            self.ensure_identity(spec, &credentials, "node", &holder, || {
                authority.node(node.id, &addresses)
            })?;

            // For root on that host.
            self.write_generated(
                &home.join("client.toml"),
                &client_toml(spec, "credentials/", "node")?,
            )?;

            let config = home.join("node.toml");
            if !config.exists() {
                let own = node_toml(
                    spec,
                    node,
                    is_new && node.kind.votes(),
                    self.lists_instances && spec.media.enabled && spec.media.server.is_none(),
                );
                write(&config, &(own + &self.inherit(spec, node)?), PLAIN)?;
            }
            hosts.push((node.clone(), home));
        }

        self.share_cookie_secret(spec)?;
        Ok(hosts)
    }

    /// Configures a host to join the existing cluster. Only a cluster's first start may bootstrap.
    pub fn join_only(&self, name: &NodeName) -> Result<(), ClusterFolderError> {
        let config = self.host(name).join("node.toml");
        let text = read(&config)?;
        let kept: String = text
            .split_inclusive('\n')
            .filter(|line| !line.trim_start().starts_with("bootstrap"))
            .collect();
        if kept == text {
            return Ok(());
        }
        write(&config, &kept, PLAIN)
    }

    /// Moves a host's Redis server and metrics listener to the address of its new machine.
    pub fn move_host(
        &self,
        name: &NodeName,
        from: IpAddr,
        to: IpAddr,
    ) -> Result<(), ClusterFolderError> {
        self.move_redis(name, from, to)?;

        let config = self.host(name).join("node.toml");
        let Ok(mut document) = read(&config)?.parse::<toml_edit::DocumentMut>() else {
            return Ok(());
        };

        let listen = document
            .get("metrics")
            .and_then(|metrics| metrics.get("listen")?.as_str()?.parse::<SocketAddr>().ok());
        let Some(listen) = listen.filter(|listen| listen.ip() == from) else {
            return Ok(());
        };

        document["metrics"]["listen"] =
            toml_edit::value(SocketAddr::new(to, listen.port()).to_string());
        write(&config, &document.to_string(), PLAIN)
    }

    /// Returns a node as the folder last knew it. The files of its host outlast its removal.
    pub fn former_node(&self, name: &NodeName) -> Option<NodeSpec> {
        let files = [self.spec_file(), self.host(name).join("cluster.toml")];
        files
            .iter()
            .find_map(|file| read_stored_cluster(file).ok()?.node_named(name).cloned())
    }

    /// Writes the members' addresses into each person's client file.
    pub fn update_clients(&self, spec: &ClusterSpec) -> Result<(), ClusterFolderError> {
        for person in fs::read_dir(self.people()).into_iter().flatten().flatten() {
            let path = person.path().join("client.toml");
            let Some(mut document) = read(&path)
                .ok()
                .and_then(|text| text.parse::<toml_edit::DocumentMut>().ok())
            else {
                continue;
            };

            let members: Vec<_> = spec.nodes.iter().map(|node| node.api.to_string()).collect();
            let listed = document
                .get("endpoints")
                .and_then(|it| it.as_array())
                .into_iter()
                .flatten();
            let listed: Vec<_> = listed
                .filter_map(|it| it.as_str())
                .map(str::to_owned)
                .collect();

            // A file with one endpoint, or with tunnels, is the person's own choice.
            if listed.len() > 1 && listed != members && listed.iter().any(|it| members.contains(it))
            {
                document["endpoints"] = toml_edit::value(toml_edit::Array::from_iter(members));
                write(&path, &document.to_string(), PLAIN)?;
            }
        }
        Ok(())
    }

    /// Returns the folder with a host's files.
    pub fn host(&self, name: &NodeName) -> PathBuf {
        self.root.join("hosts").join(name.as_str())
    }

    /// Returns a host's files with their names, except for the key and the certificate of its node.
    pub fn files_of(
        &self,
        spec: &ClusterSpec,
        name: &NodeName,
    ) -> Result<Vec<(String, String)>, ClusterFolderError> {
        if spec.node_named(name).is_none() {
            let known: Vec<_> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
            let root = self.root.clone();
            let known = known.join(", ");
            return Err(ClusterFolderError::UnknownHost {
                root,
                name: name.clone(),
                known,
            });
        }

        let open = HOST_FILES.iter().map(|(file, _)| *file);
        // The joining host generates its own key and requests its certificate.
        let open = open.filter(|file| ![HOST_CERTIFICATE, HOST_KEY].contains(file));
        let files = open.map(str::to_owned).chain(self.secrets_of(name));
        files
            .map(|file| read(&self.host(name).join(&file)).map(|text| (file, text)))
            .collect()
    }

    /// Issues a certificate for a user or program. Returns the folder with its files.
    pub fn certify(
        &self,
        spec: &ClusterSpec,
        role: Role,
        name: &PersonName,
    ) -> Result<PathBuf, ClusterFolderError> {
        let authority = self.authority(spec)?;
        let home = self.write_person(spec, &authority, name)?;
        self.write_identity(
            &home,
            "client",
            &Principal::Person(role, name.clone()),
            &authority.person(role, name)?,
        )?;
        Ok(home)
    }

    pub(super) fn person(&self, name: &PersonName) -> PathBuf {
        self.people().join(name.as_str())
    }

    pub(super) fn people(&self) -> PathBuf {
        self.root.join("people")
    }

    /// Writes a new identity if the current one is missing, damaged, expired or another
    /// principal's. Any other identity stays, because it is already in use. A withdrawn holder gets
    /// none.
    fn ensure_identity(
        &self,
        spec: &ClusterSpec,
        home: &Path,
        name: &str,
        holder: &Principal,
        make: impl FnOnce() -> Result<IssuedCertificate, IssuanceError>,
    ) -> Result<(), ClusterFolderError> {
        let cert = home.join(format!("{name}.pem"));
        let key = home.join(format!("{name}.key"));
        let is_usable = match TlsCredentials::load(&TlsConfig {
            ca: home.join("ca.pem"),
            cert,
            key,
        }) {
            Ok(present) => {
                let is_current = |status: CertificateStatus| {
                    status.signed
                        && TokioRuntime::wall_now() <= status.ends
                        && status.names.contains(&holder.uri(&spec.cluster))
                };
                present.server().is_ok() && CertificateStatus::of(&present).is_ok_and(is_current)
            }
            Err(CredentialsError::Read { path, source })
                if source.kind() == io::ErrorKind::PermissionDenied =>
            {
                return Err(ClusterFolderError::File { path, source });
            }
            Err(_) => false,
        };

        if is_usable || self.is_withdrawn(spec, holder)? {
            return Ok(());
        }
        self.write_identity(home, name, holder, &make()?)
    }

    /// Writes a new identity and records it as issued.
    pub(super) fn write_identity(
        &self,
        home: &Path,
        name: &str,
        holder: &Principal,
        identity: &IssuedCertificate,
    ) -> Result<(), ClusterFolderError> {
        let certificate = home.join(format!("{name}.pem"));
        self.record_former(&certificate)?;
        self.record_issued(holder, &identity.certificate)?;
        write(&home.join(format!("{name}.key")), &identity.key, SECRET)?;
        write(&certificate, &identity.certificate, PLAIN)
    }

    /// Writes a person's files, except for the certificate and its key.
    fn write_person(
        &self,
        spec: &ClusterSpec,
        authority: &CertificateAuthority,
        name: &PersonName,
    ) -> Result<PathBuf, ClusterFolderError> {
        let home = self.person(name);
        folder(&home)?;
        write(&home.join("ca.pem"), authority.pem(), PLAIN)?;
        self.write_generated(&home.join("client.toml"), &client_toml(spec, "", "client")?)?;
        Ok(home)
    }
}

/// Returns the text of a specification, with the comments of an earlier text if possible.
pub(crate) fn text_of(earlier: &str, spec: &ClusterSpec) -> Result<String, ClusterFolderError> {
    update_text(earlier, spec)
        .map_or_else(|| spec::to_toml(spec).map_err(ClusterFolderError::Spec), Ok)
}

/// Returns a node's peer and API addresses.
pub(super) fn addresses(node: &NodeSpec) -> Vec<IpAddr> {
    let mut addresses = vec![node.peer.ip(), node.api.ip()];
    addresses.dedup();
    addresses
}

/// Returns a client file that uses the certificate of this name.
pub(super) fn client_toml(
    spec: &ClusterSpec,
    folder: &str,
    name: &str,
) -> Result<String, toml::ser::Error> {
    let at = |file: &str| format!("{folder}{file}").into();
    toml::to_string(&ClientFile {
        cluster: spec.cluster.clone(),
        endpoints: spec.nodes.iter().map(|node| node.api).collect(),
        namespace: None,
        tls: TlsConfig {
            ca: at("ca.pem"),
            cert: at(&format!("{name}.pem")),
            key: at(&format!("{name}.key")),
        },
        dial: DialMap::default(),
        members_file: None,
    })
}

/// Returns the initial `node.toml` of a host.
fn node_toml(
    spec: &ClusterSpec,
    node: &NodeSpec,
    bootstrap: bool,
    lists_instances: bool,
) -> String {
    let mut text = format!(
        "# {0}: local configuration of this host. Paths are relative to this file.\n\
         node = \"{0}\"\n\
         cluster_file = \"cluster.toml\"\n",
        node.name
    );
    if bootstrap {
        text += "bootstrap = true                 # for the first start; it needs no edit later\n";
    }
    text += "data = \"/var/lib/twinsite\"\n\n[tls]\nca = \"credentials/ca.pem\"\n";
    text += &format!("cert = \"{HOST_CERTIFICATE}\"\nkey = \"{HOST_KEY}\"\n\n");
    text += &format!(
        "[metrics]\nlisten = \"{}\"\n",
        SocketAddr::new(node.peer.ip(), METRICS_PORT)
    );

    let is_here = |address: &str| {
        address
            .parse()
            .is_ok_and(|at: SocketAddr| at.ip() == node.peer.ip())
    };

    let has_listed_instance = lists_instances
        && spec
            .http_upstreams()
            .any(|upstream| is_here(&upstream.address));
    // With `media.server`, a later specification may put an instance on any serving host.
    let may_have_instance = spec.media.server.is_some() && node.kind.serves();
    if has_listed_instance || may_have_instance {
        // Nodes with loopback addresses share a machine.
        let own = Some(node.peer.ip()).filter(IpAddr::is_loopback);
        let listen = SocketAddr::new(
            own.unwrap_or(std::net::Ipv4Addr::LOCALHOST.into()),
            ANNOUNCE_PORT,
        );
        text += &format!(
            "\n\
             [announce]                       # where config.js reports its announcedIp\n\
             listen = \"{listen}\"\n"
        );
    }

    for upstream in spec
        .http_upstreams()
        .filter(|upstream| lists_instances && is_here(&upstream.address))
    {
        let name = &upstream.name;
        text += &format!(
            "\n\
             [[instance]]                     # a meeting instance on this host, and where it \
             reads its announcedIp\n\
             upstream = \"{name}\"\n\
             announced_file = \"/run/twinsite/announced/{name}\"\n"
        );
    }

    let called = spec
        .floating_ips
        .with_spares()
        .iter()
        .filter(|ip| ip.reach().needs_calls());
    let tables: BTreeSet<_> = called.map(FloatingIpSpec::credentials_table).collect();
    text.extend(tables.into_iter().filter_map(provider_template));

    text
}

const ANNOUNCE_PORT: u16 = 7_103;

pub(super) fn folder(path: &Path) -> Result<(), ClusterFolderError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|source| ClusterFolderError::File {
        path: path.to_owned(),
        source,
    })
}

pub(super) fn read(path: &Path) -> Result<String, ClusterFolderError> {
    let bytes =
        twinsite_diagnostics::read_bytes(path, twinsite_node_config::config::FILE_BYTES_MAX);
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other));
    text.map_err(|source| ClusterFolderError::File {
        path: path.to_owned(),
        source,
    })
}

pub(super) fn write(path: &Path, text: &str, mode: u32) -> Result<(), ClusterFolderError> {
    write_atomically(path, text, mode).map_err(|source| ClusterFolderError::File {
        path: path.to_owned(),
        source,
    })
}
