//! The files and services that the cluster's folder gives a host.

use crate::bootstrap::{ClusterFolder, HOST_COOKIE_SECRET, REDIS_CONFIG, holds_only_logins};
use crate::commands::render::{deployed_config_js, instance_files};
use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};
use twinsite_model::{NodeName, transit};
use twinsite_node_config::config::{self, HostConfig};
use twinsite_node_config::{exclusions_file, firewall, founding};

/// Maximum size of a file, in bytes.
const FILE_BYTES_MAX: usize = 16 << 20;

/// The folder in the names of the instances' files. `deploy` renders them, so no folder has them.
const INSTANCES: &str = "instances/";

/// The use of a file, which decides how a running host takes up a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileKind {
    /// `node.toml`.
    Settings,
    /// A copy of the cluster's state. A running node does not need it.
    Generated,
    /// The node's certificate and key, and the authority's certificate.
    Identity,
    /// systemd passes a secret to a service only at its start.
    Secret,
    RedisPassword,
    RedisConfig,
    Firewall,
    /// A certificate for clients. The node notices its change.
    ServerCertificate,
    /// Only `render config-js` reads it.
    CookieSecret,
    /// The `config.js` of a meeting instance, which has the cookie secret.
    InstanceConfig,
    /// The systemd unit of a meeting instance.
    InstanceUnit,
    Other,
}

pub(super) struct WantedFile {
    /// The path below the host's folder.
    pub(super) name: String,
    pub(super) content: Vec<u8>,
    pub(super) is_executable: bool,
}

pub(super) struct WantedHost {
    pub(super) files: Vec<WantedFile>,
    pub(super) data_directory: String,
    pub(super) may_found: bool,
    /// The port of the managed Redis server on this host.
    pub(super) redis_port: Option<u16>,
    /// The port of the Redis endpoint on this host.
    pub(super) endpoint_port: Option<u16>,
    /// Whether the managed Redis may hold more than the logins of edumeet 3.
    pub(super) may_hold_locks: bool,
    pub(super) network: NetworkNeeds,
}

/// What a node needs of its host's network.
#[derive(Default)]
pub(super) struct NetworkNeeds {
    /// The addresses without which the node does not start.
    pub(super) listeners: Vec<SocketAddr>,
    /// The interfaces of the floating IPs.
    pub(super) interfaces: Vec<String>,
    /// The TCP ports at which other nodes or clients must reach the host.
    pub(super) incoming_ports: BTreeSet<u16>,
    /// The address of the managed Redis server on this host.
    pub(super) redis: Option<SocketAddr>,
}

impl NetworkNeeds {
    fn of(host: &HostConfig) -> Self {
        let HostConfig { spec, me, node, .. } = host;
        let ips = spec.floating_ips.with_spares().iter();
        let ips = ips.filter(|ip| spec.is_candidate(ip, me.id));

        let mut listeners = vec![me.peer, me.api];
        listeners.extend(me.http.iter().chain(&me.https));
        listeners.extend(node.metrics.as_ref().map(|metrics| metrics.listen));

        let mut incoming_ports = BTreeSet::from([me.peer.port(), me.api.port()]);
        incoming_ports.extend(ips.clone().flat_map(|ip| &ip.ports));

        // The other site uses this host's servers. twinsite's firewall keeps strangers out. With
        // transit, the peer port suffices.
        let ways = transit::targets(spec);
        let is_direct = |address: &str| ways.get(address).is_none_or(Option::is_none);
        let redis = spec.redis_server(me.id).map(|server| server.address);
        let direct_redis = redis.filter(|it| is_direct(&it.to_string()));
        incoming_ports.extend(direct_redis.map(|it| it.port()));

        let rules = firewall::HostRules::of_node(spec, me, &firewall::HostFacts::default());
        let upstreams = spec.upstreams.iter().filter(|it| is_direct(&it.address));
        let upstream_ports = upstreams.filter_map(firewall::upstream_port);
        incoming_ports.extend(upstream_ports.filter(|port| rules.restricts(*port)));

        let interfaces = ips.filter_map(|ip| node.interface(ip).or(node.permanent_interface(ip)));
        Self {
            listeners,
            interfaces: interfaces.map(|name| name.to_string()).collect(),
            incoming_ports,
            redis,
        }
    }
}

impl WantedHost {
    /// Reads and checks a host's folder.
    pub(super) fn read(folder: &ClusterFolder, name: &NodeName) -> Result<Self, String> {
        let home = folder.host(name);
        if !home.is_dir() {
            return Err(
                "the folder has no files for it; run `twinsite init --spec` with the \
                 folder's cluster.toml"
                    .to_owned(),
            );
        }

        let loaded = config::load_files(&home.join("node.toml"));
        let loaded = loaded.map_err(|error| folder.with_real_paths(&error.to_string()))?;
        let mut files = Vec::new();
        read_files(&home, &home, &mut files).map_err(|error| folder.with_real_paths(&error))?;
        add_instance_files(&loaded, &mut files).map_err(|error| folder.with_real_paths(&error))?;
        files.sort_by(|one, other| one.name.cmp(&other.name));

        // A relative data directory lies beside `node.toml`.
        let data = &loaded.node.data;
        let data = Path::new("/etc/twinsite").join(data.strip_prefix(&home).unwrap_or(data));
        let redis = loaded.spec.redis_server(loaded.me.id);
        Ok(Self {
            files,
            network: NetworkNeeds::of(&loaded),
            may_hold_locks: !holds_only_logins(&loaded.spec) && loaded.node.instances.is_empty(),
            data_directory: data.to_string_lossy().into_owned(),
            may_found: loaded.node.bootstrap,
            redis_port: redis.map(|server| server.address.port()),
            endpoint_port: loaded.node.redis.map(|endpoint| endpoint.listen.port()),
        })
    }
}

fn add_instance_files(host: &HostConfig, files: &mut Vec<WantedFile>) -> Result<(), String> {
    for instance in instance_files(host).map_err(|error| error.to_string())? {
        let name = instance.name;
        let texts = [
            (format!("{name}/config.js"), instance.config_js),
            (format!("meeting-{name}.service"), instance.unit),
        ];
        files.extend(texts.map(|(file, text)| WantedFile {
            name: format!("{INSTANCES}{file}"),
            content: text.into_bytes(),
            is_executable: false,
        }));
    }
    Ok(())
}

fn read_files(home: &Path, directory: &Path, files: &mut Vec<WantedFile>) -> Result<(), String> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    for entry in entries.map_err(|error| format!("{}: {error}", directory.display()))? {
        if is_leftover(&entry.file_name().to_string_lossy()) {
            continue;
        }

        let path = entry.path();
        let failed = |error: io::Error| format!("{}: {error}", path.display());
        let metadata = fs::metadata(&path).map_err(failed)?;
        if metadata.is_dir() {
            read_files(home, &path, files)?;
            continue;
        }

        let name = path.strip_prefix(home).ok().and_then(Path::to_str);
        let name = name.ok_or_else(|| format!("{}: give it a name in UTF-8", path.display()))?;
        files.push(WantedFile {
            name: name.to_owned(),
            content: twinsite_diagnostics::read_bytes(&path, FILE_BYTES_MAX).map_err(failed)?,
            is_executable: metadata.permissions().mode() & 0o100 != 0,
        });
    }
    Ok(())
}

/// Whether an editor, a command or a node has left this file behind.
fn is_leftover(name: &str) -> bool {
    let mut extensions = name.split('.').skip(1);
    name.starts_with(['.', '#'])
        || name.ends_with('~')
        || name == founding::DIRECTORY
        || name == "client.toml.members"
        || extensions.any(|extension| extension == "previous")
}

impl WantedFile {
    pub(super) fn kind(&self) -> FileKind {
        match self.name.as_str() {
            "node.toml" => FileKind::Settings,
            "cluster.toml" | "client.toml" | exclusions_file::NAME => FileKind::Generated,
            "credentials/ca.pem" | "credentials/node.pem" | "credentials/node.key" => {
                FileKind::Identity
            }
            "credentials/redis.password" => FileKind::RedisPassword,
            REDIS_CONFIG => FileKind::RedisConfig,
            firewall::ADDITIONS_FILE => FileKind::Firewall,
            HOST_COOKIE_SECRET => FileKind::CookieSecret,
            _ if self.configured_instance().is_some() => FileKind::InstanceConfig,
            _ if self.unit_name().is_some() => FileKind::InstanceUnit,
            name if name.starts_with("credentials/") => FileKind::Secret,
            name if name.starts_with("tls/") => FileKind::ServerCertificate,
            _ => FileKind::Other,
        }
    }

    /// Returns the instance whose `config.js` this is.
    pub(super) fn configured_instance(&self) -> Option<&str> {
        self.name
            .strip_prefix(INSTANCES)?
            .strip_suffix("/config.js")
    }

    fn unit_name(&self) -> Option<&str> {
        let name = self.name.strip_prefix(INSTANCES)?;
        name.ends_with(".service").then_some(name)
    }

    /// Returns the path on the host.
    pub(super) fn path(&self) -> String {
        if let Some(instance) = self.configured_instance() {
            return deployed_config_js(&instance);
        }
        // An operator's unit of the same name, in /etc/systemd/system, wins over this one.
        if let Some(unit) = self.unit_name() {
            return format!("/usr/local/lib/systemd/system/{unit}");
        }

        match self.kind() {
            FileKind::RedisConfig => format!("/etc/redis/{}", self.name),
            _ => format!("/etc/twinsite/{}", self.name),
        }
    }

    /// Returns the mode and the group on the host.
    pub(super) fn access(&self) -> (&'static str, &'static str) {
        match self.kind() {
            FileKind::Identity
            | FileKind::Secret
            | FileKind::RedisPassword
            | FileKind::CookieSecret => ("600", "root"),
            FileKind::InstanceConfig => ("640", "meeting"),
            FileKind::InstanceUnit => ("644", "root"),
            FileKind::RedisConfig => ("640", "redis"),
            _ if self.is_executable => ("750", "twinsite"),
            _ => ("640", "twinsite"),
        }
    }

    /// Returns a word that stands for the file's path in a survey.
    pub(super) fn key(&self) -> String {
        checksum(self.name.as_bytes())
    }

    /// Returns the word with which a host records that a version of this file was deployed.
    pub(super) fn receipt(&self, checksum: &str) -> String {
        format!("{}:{checksum}", self.key())
    }

    /// Returns the key of the file that a receipt concerns.
    pub(super) fn key_in(receipt: &str) -> &str {
        receipt.split_once(':').map_or(receipt, |(key, _)| key)
    }

    pub(super) fn checksum(&self) -> String {
        checksum(&self.content)
    }
}

/// Returns the SHA-256 of some bytes, as `sha256sum` prints it.
pub(super) fn checksum(content: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, content).as_ref())
}
