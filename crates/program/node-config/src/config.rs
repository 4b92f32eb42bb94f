//! `node.toml`: the local configuration of one host. All other settings are replicated by the
//! cluster.

mod instances;
mod providers;
mod sizes;

pub use crate::config::instances::default_announced_file;
pub use crate::config::providers::{ProvidersConfig, name_server};

use crate::exclusions_file;
use crate::known_spec::KnownSpec;
use crate::redis_settings::PrimarySource;
use crate::service_manager;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use twinsite_diagnostics::{FileError, KeyPositions, parse_toml, read_text};
use twinsite_model::dial::DialMap;
use twinsite_model::spec::{self, FloatingIpSpec, HumanDuration, ProviderKind};
use twinsite_model::{
    ClusterSpec, Exclusions, FloatingIpName, Generation, InterfaceName, NodeName, UpstreamName,
};
use twinsite_notify::NotifyConfig;

/// The largest configuration file that is read, in bytes.
pub const FILE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of separators in `node.toml`. The parser needs far more memory for a value than
/// its text has.
const SEPARATORS_MAX: usize = 200_000;

/// A node's local configuration. Paths are relative to the file's directory. Secrets are looked up in the
/// service's systemd credentials first.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// This node's name in the cluster specification.
    pub node: NodeName,
    /// The specification for the first start. Afterwards the node runs by the agreed one, which it keeps in its
    /// data directory.
    pub cluster_file: PathBuf,
    /// Whether this node may found the cluster, with all voters of `cluster_file`. A new cluster needs it on at
    /// least one running voter. Once the node has joined, it counts only if every voter has lost its data.
    #[serde(default)]
    pub bootstrap: bool,
    /// Initial generation of a new data directory. `twinsite restore` writes it when it recreates a lost cluster.
    #[serde(default = "first")]
    pub first_generation: Generation,
    /// Directory for this node's log and state, and for the guardian's socket.
    pub data: PathBuf,
    /// Certificates.
    pub tls: TlsConfig,
    /// Address translations for reaching other sites across a network that rewrites addresses.
    #[serde(default)]
    pub dial: DialMap,
    /// Interface of each floating IP, if its name on this host differs from the one in the specification.
    #[serde(default)]
    pub interfaces: BTreeMap<FloatingIpName, InterfaceName>,
    /// Credentials with which this host calls the providers of routed addresses. Not every node needs them,
    /// and a witness may have them too.
    #[serde(default)]
    pub provider: ProvidersConfig,
    /// Recipients of the notifications that this node sends while it is the leader.
    #[serde(default)]
    pub notify: NotifyConfig,
    /// The edumeet instances whose `announcedIp` this node delivers. With `media.server` in the specification, the node finds
    /// its host's instances by itself, and only one with other settings needs an entry.
    #[serde(default, rename = "instance")]
    pub instances: Vec<InstanceConfig>,
    /// The endpoint at which edumeet instances can also query their `announcedIp`.
    #[serde(default)]
    pub announce: Option<AnnounceConfig>,
    /// Another program on this host that uses the floating IPs, such as a UDP server.
    #[serde(default)]
    pub program: Option<ProgramConfig>,
    /// Credentials for the session store.
    #[serde(default)]
    pub sessions: SessionsConfig,
    /// The Redis endpoint for the upstreams of this host. `twinsite redis-endpoint` serves it.
    #[serde(default)]
    pub redis: Option<RedisEndpointConfig>,
    /// The listener that Prometheus scrapes.
    #[serde(default)]
    pub metrics: Option<MetricsConfig>,
    /// Access log file, with one line of JSON per request and no room names. Default: no access log.
    #[serde(default)]
    pub access_log: Option<PathBuf>,
    /// Number of proxy threads. Default: one per core.
    #[serde(default)]
    pub cores: Option<usize>,
    /// Time for which this host keeps its connections after a planned move or a reload. `"0s"` closes them immediately.
    #[serde(default = "four_hours")]
    pub keep_connections: HumanDuration,
    /// Settings for temporary clusters that a program starts: the demo, drills and tests.
    #[serde(default)]
    pub lab: LabConfig,
    /// The file that this configuration was read from.
    #[serde(skip)]
    pub file: PathBuf,
}

const fn four_hours() -> HumanDuration {
    HumanDuration(Duration::from_hours(4))
}

const fn first() -> Generation {
    Generation(1)
}

/// PEM files: the cluster's authority, and this node's certificate and key.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The certificate authority of the cluster.
    pub ca: PathBuf,
    /// This node's certificate, with the URI name `twinsite://CLUSTER/node/ID`.
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

/// An edumeet instance on this host.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InstanceConfig {
    /// The instance's upstream name in the cluster specification.
    pub upstream: UpstreamName,
    /// The file from which the instance reads its announced address.
    pub announced_file: PathBuf,
    /// Command that restarts an instance that reads the address only at startup. The instances of a site
    /// restart one at a time, empty ones first.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    #[schemars(extend("x-secret" = "value"))]
    pub restart: Option<CommandLine>,
}

/// Another program that uses the floating IPs.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProgramConfig {
    /// Command that succeeds while this host could serve. It runs once a second, also on a standby, for at most 5 s.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    #[schemars(extend("x-secret" = "value"))]
    pub check: Option<CommandLine>,
    /// Command that learns whether this host owns an address, at the start and after each change. It is repeated until it succeeds.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    #[schemars(extend("x-secret" = "value"))]
    pub on_change: Option<CommandLine>,
}

/// A program and its arguments in shell syntax. No shell runs it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct CommandLine {
    pub program: String,
    /// The program's arguments.
    pub arguments: Vec<String>,
}

/// Error for a text that is not a command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a command: write a program and its arguments, as in `systemctl restart meeting`")]
pub struct CommandLineError;

impl TryFrom<String> for CommandLine {
    type Error = CommandLineError;
    fn try_from(text: String) -> Result<Self, CommandLineError> {
        let mut words = shlex::split(&text).ok_or(CommandLineError)?.into_iter();
        let program = words
            .next()
            .filter(|program| !program.is_empty())
            .ok_or(CommandLineError)?;
        Ok(Self {
            program,
            arguments: words.collect(),
        })
    }
}

/// The endpoint at which this host's edumeet instances query the address to announce.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AnnounceConfig {
    /// Listen address. It must be a loopback address, because clients are not authenticated.
    pub listen: SocketAddr,
}

/// Credentials for the session store. If no file is set, `TWINSITE_REDIS_USERNAME` and
/// `TWINSITE_REDIS_PASSWORD` from the environment apply.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[allow(clippy::struct_field_names, reason = "the keys end with `file`")]
pub struct SessionsConfig {
    /// A file that holds the user name.
    pub username_file: Option<PathBuf>,
    /// A file that holds the password. For the managed Redis the default is `credentials/redis.password`, if it exists.
    pub password_file: Option<PathBuf>,
    /// Path of the default password file, if it exists.
    #[serde(skip)]
    pub default_password_file: Option<PathBuf>,
    /// The certificate authority of a `rediss://` server, if it is not a public one.
    pub ca_file: Option<PathBuf>,
}

/// The Redis endpoint of a host.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RedisEndpointConfig {
    /// Listen address. It must be a loopback address, because clients are not authenticated.
    pub listen: SocketAddr,
    /// An additional Unix socket, which costs less per command. Every user with access to its directory can connect.
    #[serde(default)]
    pub socket: Option<PathBuf>,
    /// A file that holds the user name for the Sentinels, if they have ACL users.
    #[serde(default)]
    pub sentinel_username_file: Option<PathBuf>,
    /// A file that holds the password of the Sentinels. The servers' own password is `sessions.password_file`.
    #[serde(default)]
    pub sentinel_password_file: Option<PathBuf>,
    /// Whether the Sentinels and their servers use TLS. `sessions.ca_file` names their certificate authority.
    #[serde(default)]
    pub sentinel_tls: bool,
}

/// The metrics listener.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricsConfig {
    /// Listen address.
    pub listen: SocketAddr,
}

/// Settings for temporary clusters that a program starts.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LabConfig {
    /// Exit when standard input closes, so that the node does not outlive a killed demo.
    #[serde(default)]
    pub exit_with_stdin: bool,
}

impl NodeConfig {
    /// Returns the interface that has the address while this host owns it. `None` unless the
    /// provider is netlink.
    pub fn interface(&self, ip: &FloatingIpSpec) -> Option<InterfaceName> {
        (ip.provider == ProviderKind::Netlink)
            .then(|| self.named_interface(ip))
            .flatten()
    }

    /// Returns the interface on which this host permanently configures a routed address, if any.
    pub fn permanent_interface(&self, ip: &FloatingIpSpec) -> Option<InterfaceName> {
        ip.reach()
            .is_routed_address()
            .then(|| self.named_interface(ip))
            .flatten()
    }

    fn named_interface(&self, ip: &FloatingIpSpec) -> Option<InterfaceName> {
        self.interfaces
            .get(&ip.name)
            .or(ip.interface.as_ref())
            .cloned()
    }
}

/// A node's configuration and the specification that it names, checked against each other.
#[derive(Debug, Clone)]
pub struct HostConfig {
    /// The node's own configuration, with absolute paths.
    pub node: NodeConfig,
    /// The last known specification of the cluster, or else the initial one.
    pub spec: ClusterSpec,
    /// This node's entry in the specification.
    pub me: spec::NodeSpec,
    /// The certificates and nodes that `exclusions.toml` beside `cluster.toml` excludes.
    pub exclusions: Exclusions,
}

/// Reads `node.toml` alone.
pub fn read_node(path: &Path) -> Result<NodeConfig, FileError> {
    parse_node(path, &read_text(path, FILE_BYTES_MAX)?)
}

fn parse_node(path: &Path, text: &str) -> Result<NodeConfig, FileError> {
    if text
        .matches([',', '=', '.', '[', '{'])
        .nth(SEPARATORS_MAX)
        .is_some()
    {
        let problem = format!(
            "the file has more than {SEPARATORS_MAX} keys and values; check the path, or \
             shorten the file"
        );
        return Err(FileError::new(
            path.display(),
            twinsite_diagnostics::Diagnostic::new(problem),
        ));
    }

    let mut node: NodeConfig = parse_toml(text)
        .map_err(|diagnostic| FileError::new(path.display(), with_right_file(diagnostic, text)))?;
    path.clone_into(&mut node.file);
    let base = path.parent().unwrap_or(Path::new("."));
    absolutize(&mut node, base, service_manager::credentials().as_deref());
    Ok(node)
}

/// Points to `cluster.toml` if a key that is unknown in `node.toml` is one of the specification.
/// Also recognises the `text` of a `client.toml`, whose keys must stay where they are.
fn with_right_file(
    mut diagnostic: twinsite_diagnostics::Diagnostic,
    text: &str,
) -> twinsite_diagnostics::Diagnostic {
    if !diagnostic.is_unknown_key {
        return diagnostic;
    }

    let keys: toml::Table = parse_toml(text).unwrap_or_default();
    if keys.contains_key("endpoints") && keys.contains_key("cluster") {
        return twinsite_diagnostics::Diagnostic::new(
            "this is a client file, which belongs after --client; name a node.toml here",
        );
    }

    let schema = crate::schemas::cluster();
    let is_known = |key: &String| {
        let table = |table, name| child_schema(&schema, table, name);
        key.split('.').try_fold(&schema, table).is_some()
    };
    if diagnostic.key.as_ref().is_some_and(is_known) {
        "this key belongs in cluster.toml; move it there".clone_into(&mut diagnostic.message);
    }
    diagnostic
}

/// Returns the schema of a table's key.
fn child_schema<'a>(
    root: &'a serde_json::Value,
    table: &'a serde_json::Value,
    name: &str,
) -> Option<&'a serde_json::Value> {
    let referenced = table["$ref"]
        .as_str()
        .and_then(|pointer| root.pointer(pointer.strip_prefix('#')?));
    referenced.unwrap_or(table)["properties"].get(name)
}

/// Reads a specification.
pub fn read_cluster(path: &Path) -> Result<ClusterSpec, FileError> {
    parse_cluster(path, &read_cluster_text(path)?)
}

/// Reads a copy of a cluster's specification, without validation.
pub fn read_stored_cluster(path: &Path) -> Result<ClusterSpec, FileError> {
    let text = read_cluster_text(path)?;
    spec::stored_from_toml(&text).map_err(|error| error.in_file(path.display(), &text))
}

pub fn read_cluster_text(path: &Path) -> Result<String, FileError> {
    read_text(path, spec::SPEC_TEXT_BYTES_MAX)
}

/// Parses the text of a specification. `path` is for messages.
pub fn parse_cluster(path: &Path, text: &str) -> Result<ClusterSpec, FileError> {
    spec::from_toml(text).map_err(|error| error.in_file(path.display(), text))
}

/// Reads `node.toml`, and the last known specification or else the one that it names.
pub fn load(path: &Path) -> Result<HostConfig, FileError> {
    load_with(path, KnownSpec::current)
}

/// Like [`load`], for the files of another host. It ignores this machine's data directory.
pub fn load_files(path: &Path) -> Result<HostConfig, FileError> {
    load_with(path, |_| None)
}

fn load_with(
    path: &Path,
    known_spec: fn(&NodeConfig) -> Option<KnownSpec>,
) -> Result<HostConfig, FileError> {
    let text = read_text(path, FILE_BYTES_MAX)?;
    let node = parse_node(path, &text)?;
    let contradiction = |key: &str, problem: String| {
        FileError::new(
            path.display(),
            KeyPositions::of(&text).diagnostic(key, problem),
        )
    };
    if let Some((key, problem)) = sizes::oversized(&node) {
        return Err(contradiction(key, problem));
    }

    let announce = node
        .announce
        .iter()
        .map(|announce| ("announce.listen", announce.listen));
    let mut listeners = announce.chain(
        node.redis
            .iter()
            .map(|redis| ("redis.listen", redis.listen)),
    );
    if let Some((key, listen)) = listeners.find(|(_, listen)| !listen.ip().is_loopback()) {
        return Err(contradiction(
            key,
            format!("{listen} is reachable from other hosts; use 127.0.0.1 or [::1]"),
        ));
    }

    let exclusions =
        exclusions_file::read(&node.cluster_file.with_file_name(exclusions_file::NAME))?;

    // A change in the cluster must not keep a node from starting, so `node.toml` is not checked
    // against it.
    if let Some(KnownSpec { node: id, spec, .. }) = known_spec(&node)
        && let Some(me) = spec.node(id).cloned()
    {
        return Ok(HostConfig {
            node,
            spec,
            me,
            exclusions,
        });
    }

    let spec = read_cluster(&node.cluster_file)?;
    let me = own_entry(&node, &spec, contradiction)?;
    Ok(HostConfig {
        node,
        spec,
        me,
        exclusions,
    })
}

/// Checks `node.toml` against the specification that it names, and returns this node's entry.
fn own_entry(
    node: &NodeConfig,
    spec: &ClusterSpec,
    contradiction: impl Fn(&str, String) -> FileError,
) -> Result<spec::NodeSpec, FileError> {
    let cluster_path = &node.cluster_file;
    let me = spec.node_named(&node.node).cloned().ok_or_else(|| {
        let known: Vec<_> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
        let problem = format!(
            "`{}` is not in {}; write one of: {}",
            node.node,
            cluster_path.display(),
            known.join(", ")
        );
        contradiction("node", problem)
    })?;

    for name in node.interfaces.keys() {
        let known = spec
            .floating_ips
            .with_spares()
            .iter()
            .find(|ip| ip.name == *name);
        if known.is_none_or(|ip| ip.provider == ProviderKind::Loopback) {
            let problem = format!(
                "there is no floating IP `{name}` in {} that uses an interface",
                cluster_path.display()
            );
            return Err(contradiction("interfaces", problem));
        }
    }

    if node.redis.is_some() && PrimarySource::of(spec).is_none() {
        let problem = format!(
            "{} names no Redis; write `url`, [redis.sentinel] or [[redis.server]] into the \
             specification, or remove [redis] from this file",
            cluster_path.display()
        );
        return Err(contradiction("redis", problem));
    }

    for (index, instance) in node.instances.iter().enumerate() {
        let key = format!("instance[{}].upstream", index + 1);
        let upstream = spec.upstream(&instance.upstream).ok_or_else(|| {
            let problem = format!(
                "there is no upstream `{}` in {}; correct the name, or remove this [[instance]] \
                 and write `server = \"edumeet-3\"` under [media] there",
                instance.upstream,
                cluster_path.display()
            );
            contradiction(&key, problem)
        })?;
        if upstream.site != me.site {
            let problem = format!(
                "`{}` is at site `{}`, but this node is at `{}`; configure the instance on a \
                 node at its own site",
                upstream.name, upstream.site, me.site
            );
            return Err(contradiction(&key, problem));
        }
    }

    Ok(me)
}

impl NodeConfig {
    /// Returns the files with a short secret, such as a password or a URL.
    pub fn secret_files(&self) -> Vec<PathBuf> {
        short_secrets(&mut self.clone())
            .map(|path| path.clone())
            .chain(self.sessions.default_password_file.clone())
            .collect()
    }

    /// Returns the node's own files and directories, which no route may publish.
    pub fn private_paths(&self) -> Vec<PathBuf> {
        let beside = [
            "node.toml",
            "client.toml",
            exclusions_file::NAME,
            "credentials",
        ]
        .map(|name| self.cluster_file.with_file_name(name));
        let named = [&self.data, &self.cluster_file, &self.tls.key]
            .into_iter()
            .chain(&self.access_log);
        named
            .cloned()
            .chain(beside)
            .chain(self.secret_files())
            .collect()
    }
}

fn short_secrets(node: &mut NodeConfig) -> impl Iterator<Item = &mut PathBuf> {
    let store = [
        node.sessions.username_file.as_mut(),
        node.sessions.password_file.as_mut(),
    ];
    let sentinel = node.redis.iter_mut().flat_map(|redis| {
        [
            redis.sentinel_username_file.as_mut(),
            redis.sentinel_password_file.as_mut(),
        ]
    });
    store
        .into_iter()
        .chain(sentinel)
        .flatten()
        .chain(node.notify.secrets())
}

fn absolutize(node: &mut NodeConfig, base: &Path, credentials: Option<&Path>) {
    let resolve = |path: &mut PathBuf| *path = secret(path, base, credentials);
    let tls = [&mut node.tls.ca, &mut node.tls.cert, &mut node.tls.key];
    tls.into_iter()
        .chain(&mut node.sessions.ca_file)
        .for_each(resolve);
    short_secrets(node).for_each(resolve);

    let password = secret(Path::new("credentials/redis.password"), base, credentials);
    node.sessions.default_password_file = password.exists().then_some(password);
    let instances = node
        .instances
        .iter_mut()
        .map(|instance| &mut instance.announced_file);
    let sockets = node
        .redis
        .iter_mut()
        .filter_map(|redis| redis.socket.as_mut());

    let others = [&mut node.cluster_file, &mut node.data]
        .into_iter()
        .chain(node.access_log.as_mut());
    for path in others.chain(instances).chain(sockets) {
        *path = base.join(&*path);
    }
    node.provider.absolutize(base, credentials);
}

/// Resolves the path of a secret. Prefers the service manager's credentials to the configured path.
/// The same `node.toml` thus works for root and for the service, whose user cannot read the
/// original files.
fn secret(path: &Path, base: &Path, credentials: Option<&Path>) -> PathBuf {
    let given =
        credentials.and_then(|folder| Some(folder.join(service_manager::credential_name(path)?)));
    given
        .filter(|given| given.exists())
        .unwrap_or_else(|| base.join(path))
}

#[cfg(test)]
mod tests {
    use crate::config::*;
    use std::fs;
    use twinsite_fuzz::{corpus, mutated};

    #[test]
    fn a_client_file_is_not_taken_for_a_faulty_node_file() {
        let text = "cluster = 'meet'\nendpoints = ['10.1.0.1:7101']";
        let error = parse_node(Path::new("client.toml"), text).unwrap_err();
        assert!(error.to_string().contains("a client file"), "{error}");
    }

    #[test]
    fn a_key_of_the_specification_is_sent_to_its_file() {
        let error = |text: &str| {
            parse_node(Path::new("node.toml"), text)
                .unwrap_err()
                .to_string()
        };

        for text in [
            "[redis.sentinel]\nname = 'main'",
            "[acme]\naccept_terms = true",
        ] {
            assert!(
                error(text).contains("belongs in cluster.toml"),
                "{}",
                error(text)
            );
        }
        assert!(error("[redis]\nlisten_at = 1").contains("did you mean `listen`"));
    }

    #[test]
    fn too_many_values_are_refused_before_parsing() {
        let error = parse_node(
            Path::new("node.toml"),
            &format!("a = [{}]", "{},".repeat(SEPARATORS_MAX)),
        );
        assert!(error.unwrap_err().to_string().contains("keys and values"));
    }

    #[test]
    fn a_secret_is_taken_from_the_credentials_if_it_is_among_them() {
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().join("etc");
        let credentials = folder.path().join("given");
        fs::create_dir(&credentials).unwrap();
        fs::write(credentials.join("credentials_node.key"), "key").unwrap();

        let look = |path: &str| secret(Path::new(path), &base, Some(&credentials));
        assert_eq!(
            look("credentials/node.key"),
            credentials.join("credentials_node.key")
        );
        assert_eq!(
            look("credentials/node.pem"),
            base.join("credentials/node.pem")
        );

        assert_eq!(
            look("/elsewhere/node.key"),
            Path::new("/elsewhere/node.key")
        );
        assert_eq!(
            secret(Path::new("credentials/node.key"), &base, None),
            base.join("credentials/node.key")
        );
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Any content of `node.toml` yields a configuration or a one-line error.
        #[test]
        fn fuzz_node_file(bytes in mutated(corpus(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/example"), "toml"))) {
            let text = String::from_utf8_lossy(&bytes);
            if let Err(error) = parse_toml::<NodeConfig>(&text) {
                let message = error.to_string();
                proptest::prop_assert!(!message.contains('\n'), "{}", message);
            }
        }
    }
}
