//! `node.toml`: what one host knows by itself. Everything else is agreed by the cluster.

mod providers;

pub use crate::config::providers::ProvidersConfig;

use crate::service_manager;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};
use twinsite_model::dial::DialMap;
use twinsite_model::spec::{self, FloatingIpSpec, ProviderKind, SpecError};
use twinsite_model::{ClusterSpec, FloatingIpName, Generation, InterfaceName, NodeName, UpstreamName};
use twinsite_notify::NotifyConfig;

/// The largest configuration file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// A node's own configuration. Paths are relative to the file's directory. Those of secrets are looked for among the
/// credentials of the service first.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// This node's name in the cluster specification.
    pub node: NodeName,
    /// The specification with which the cluster begins. The agreed one takes over everything that is decided together;
    /// what a node needs before it hears the others (who it is, where it listens, whom to call, the timing of
    /// elections, the session store) is read from here at every start.
    pub cluster_file: PathBuf,
    /// Exactly one node of a new cluster brings it to life, with all voters of `cluster_file`.
    #[serde(default)]
    pub bootstrap: bool,
    /// The generation with which a new data directory begins: `twinsite restore` writes it, after everything was lost.
    #[serde(default = "first")]
    pub first_generation: Generation,
    /// Where this node keeps its log and state, and the guardian's socket.
    pub data: PathBuf,
    /// Certificates.
    pub tls: TlsConfig,
    /// How addresses of other sites are reached, where a network between them translates.
    #[serde(default)]
    pub dial: DialMap,
    /// Where a floating IP is put, if this host calls the interface otherwise than the specification.
    #[serde(default)]
    pub interfaces: BTreeMap<FloatingIpName, InterfaceName>,
    /// As whom this host calls the providers of routed addresses. Not every node needs that, and witnesses may have it, too.
    #[serde(default)]
    pub provider: ProvidersConfig,
    /// Whom this node tells what happens, while it leads.
    #[serde(default)]
    pub notify: NotifyConfig,
    /// The meeting instances whose `announcedIp` this node delivers.
    #[serde(default, rename = "instance")]
    pub instances: Vec<InstanceConfig>,
    /// Where they can also ask for it.
    #[serde(default)]
    pub announce: Option<AnnounceConfig>,
    /// Credentials for the session store.
    #[serde(default)]
    pub sessions: SessionsConfig,
    /// What the meeting servers of this host use as their Redis: `twinsite redis-endpoint` serves it.
    #[serde(default)]
    pub redis: Option<RedisEndpointConfig>,
    /// Where Prometheus finds this node.
    #[serde(default)]
    pub metrics: Option<MetricsConfig>,
    /// Where a line of JSON is written for each request; none without it. Rooms are not named in it.
    #[serde(default)]
    pub access_log: Option<PathBuf>,
    /// Threads of the proxy; default: one for each core.
    #[serde(default)]
    pub cores: Option<usize>,
    /// For clusters that live and die with a program: the demo, drills, tests.
    #[serde(default)]
    pub lab: LabConfig,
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
    /// The certificate; its URI name says `twinsite://CLUSTER/node/ID`.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// A meeting instance on this host.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InstanceConfig {
    /// Its name in the cluster specification.
    pub upstream: UpstreamName,
    /// The file from which it reads the address that it announces.
    pub announced_file: PathBuf,
    /// The command that restarts it, for one that learns an address only at its start. One instance of a site after the other
    /// is restarted, empty ones first.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub restart: Option<CommandLine>,
}

/// A program and its arguments, written as for a shell, which is not used.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct CommandLine {
    /// The program.
    pub program: String,
    /// Its arguments.
    pub arguments: Vec<String>,
}

/// Why a text is no command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a command: write a program and its arguments, as in `systemctl restart meeting`")]
pub struct NoCommand;

impl TryFrom<String> for CommandLine {
    type Error = NoCommand;
    fn try_from(text: String) -> Result<Self, NoCommand> {
        let mut words = shlex::split(&text).ok_or(NoCommand)?.into_iter();
        let program = words.next().filter(|program| !program.is_empty()).ok_or(NoCommand)?;
        Ok(Self { program, arguments: words.collect() })
    }
}

/// Where meeting instances of this host ask what they should announce.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AnnounceConfig {
    /// A loopback address: whoever reaches it is believed.
    pub listen: SocketAddr,
}

/// Credentials for the session store. The environment (`TWINSITE_REDIS_USERNAME`, `TWINSITE_REDIS_PASSWORD`)
/// counts where no file is named.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[allow(clippy::struct_field_names, reason = "the keys say that they name files")]
pub struct SessionsConfig {
    /// A file that holds the user name.
    pub username_file: Option<PathBuf>,
    /// A file that holds the password. For the managed Redis the default is `credentials/redis.password`, if it exists.
    pub password_file: Option<PathBuf>,
    /// Path of that default, if the file exists.
    #[serde(skip)]
    pub default_password_file: Option<PathBuf>,
    /// The certificate authority of a `rediss://` server, if it is not a public one.
    pub ca_file: Option<PathBuf>,
}

/// The Redis endpoint of a host.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RedisEndpointConfig {
    /// A loopback address: whoever reaches it is believed.
    pub listen: SocketAddr,
    /// A socket in the file system that does the same and costs each command less. Everybody may use it who may enter its folder.
    #[serde(default)]
    pub socket: Option<PathBuf>,
}

/// The metrics listener.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricsConfig {
    /// Where it listens.
    pub listen: SocketAddr,
}

/// Switches of clusters that live and die with a program.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LabConfig {
    /// End when standard input closes, so that nothing outlives a killed demo.
    #[serde(default)]
    pub exit_with_stdin: bool,
}

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// A file cannot be read.
    #[error("{}: {source}; check that the path is right and that this user may read it", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A file is not what it should be.
    #[error("{}: {problem}", path.display())]
    Parse {
        /// The file.
        path: PathBuf,
        /// What and where.
        problem: String,
    },
    /// The specification is unusable; one line, however much is wrong with it.
    #[error("{}: {}", path.display(), source.to_string().replace('\n', "; "))]
    Spec {
        /// The file.
        path: PathBuf,
        /// What and where.
        source: SpecError,
    },
    /// The two files contradict each other.
    #[error("{}: {key}: {problem}", path.display())]
    Contradiction {
        /// The file.
        path: PathBuf,
        /// The key.
        key: &'static str,
        /// What, and what to do.
        problem: String,
    },
}

impl NodeConfig {
    /// The interface on which this host has an address while it holds it, if it puts it on one then.
    pub fn interface(&self, ip: &FloatingIpSpec) -> Option<InterfaceName> {
        (ip.provider == ProviderKind::Netlink).then(|| self.named_interface(ip)).flatten()
    }

    /// The interface on which this host puts a routed address for good, if it does.
    pub fn lasting_interface(&self, ip: &FloatingIpSpec) -> Option<InterfaceName> {
        ip.provider.is_routed().then(|| self.named_interface(ip)).flatten()
    }

    fn named_interface(&self, ip: &FloatingIpSpec) -> Option<InterfaceName> {
        self.interfaces.get(&ip.name).or(ip.interface.as_ref()).cloned()
    }
}

/// A node's configuration and the specification that it names, checked against each other.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The node's own configuration, with absolute paths.
    pub node: NodeConfig,
    /// The specification with which the cluster begins.
    pub spec: ClusterSpec,
    /// The node's entry in it.
    pub me: spec::NodeSpec,
}

/// Reads `node.toml` alone.
pub fn read_node(path: &Path) -> Result<NodeConfig, ConfigError> {
    let text = read(path)?;
    let mut node: NodeConfig = toml::from_str(&text)
        .map_err(|error| ConfigError::Parse { path: path.to_owned(), problem: one_line(&error, &text) })?;
    let base = path.parent().unwrap_or(Path::new("."));
    absolutize(&mut node, base, service_manager::credentials().as_deref());
    Ok(node)
}

/// Reads a specification.
pub fn read_cluster(path: &Path) -> Result<ClusterSpec, ConfigError> {
    spec::from_toml(&read(path)?).map_err(|source| ConfigError::Spec { path: path.to_owned(), source })
}

/// Reads `node.toml` and the specification that it names.
pub fn load(path: &Path) -> Result<Loaded, ConfigError> {
    let node = read_node(path)?;
    let cluster_path = node.cluster_file.clone();
    let spec = read_cluster(&cluster_path)?;
    let contradiction = |key, problem| ConfigError::Contradiction { path: path.to_owned(), key, problem };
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
        let known = spec.floating_ips.iter().find(|ip| ip.name == *name);
        if known.is_none_or(|ip| ip.provider == ProviderKind::Loopback) {
            let problem = format!(
                "there is no floating IP `{name}` in {} that is put on an interface",
                cluster_path.display()
            );
            return Err(contradiction("interfaces", problem));
        }
    }
    if let Some(announce) = node.announce.as_ref().filter(|announce| !announce.listen.ip().is_loopback()) {
        let problem = format!("{} can be reached from elsewhere; write 127.0.0.1 or [::1]", announce.listen);
        return Err(contradiction("announce.listen", problem));
    }
    if let Some(redis) = &node.redis {
        if !redis.listen.ip().is_loopback() {
            let problem = format!("{} can be reached from elsewhere; write 127.0.0.1 or [::1]", redis.listen);
            return Err(contradiction("redis.listen", problem));
        }
        if spec.redis.url.is_none() && spec.redis.sentinel.is_none() && spec.redis.servers.is_empty() {
            let problem = format!(
                "{} names no Redis; write `url`, [redis.sentinel] or [[redis.server]] there",
                cluster_path.display()
            );
            return Err(contradiction("redis", problem));
        }
    }
    for instance in &node.instances {
        let upstream = spec.upstream(&instance.upstream).ok_or_else(|| {
            let problem =
                format!("there is no upstream `{}` in {}", instance.upstream, cluster_path.display());
            contradiction("instance.upstream", problem)
        })?;
        if upstream.site != me.site {
            let problem = format!(
                "`{}` is at site `{}`, this node at `{}`; let a node of its own site deliver to it",
                upstream.name, upstream.site, me.site
            );
            return Err(contradiction("instance.upstream", problem));
        }
    }
    Ok(Loaded { node, spec, me })
}

fn absolutize(node: &mut NodeConfig, base: &Path, credentials: Option<&Path>) {
    let secrets = [
        Some(&mut node.tls.ca),
        Some(&mut node.tls.cert),
        Some(&mut node.tls.key),
        node.sessions.username_file.as_mut(),
        node.sessions.password_file.as_mut(),
        node.sessions.ca_file.as_mut(),
    ];
    for path in secrets.into_iter().flatten().chain(node.notify.secrets()) {
        *path = secret(path, base, credentials);
    }
    let password = secret(Path::new("credentials/redis.password"), base, credentials);
    node.sessions.default_password_file = password.exists().then_some(password);
    let instances = node.instances.iter_mut().map(|instance| &mut instance.announced_file);
    let sockets = node.redis.iter_mut().filter_map(|redis| redis.socket.as_mut());
    let others = [&mut node.cluster_file, &mut node.data].into_iter().chain(node.access_log.as_mut());
    for path in others.chain(instances).chain(sockets) {
        *path = base.join(&*path);
    }
    node.provider.absolutize(base, credentials);
}

/// Where a secret is: among the credentials that the service manager has given to this process, if it is there, else where the
/// file says. So the same `node.toml` is good for the service, whose user cannot read the files themselves, and for root.
fn secret(path: &Path, base: &Path, credentials: Option<&Path>) -> PathBuf {
    let given = credentials.and_then(|folder| Some(folder.join(service_manager::credential_name(path)?)));
    given.filter(|given| given.exists()).unwrap_or_else(|| base.join(path))
}

fn read(path: &Path) -> Result<String, ConfigError> {
    let failed = |source| ConfigError::Read { path: path.to_owned(), source };
    let size = fs::metadata(path).map_err(failed)?.len();
    if size > FILE_BYTES_MAX {
        return Err(failed(io::Error::new(io::ErrorKind::FileTooLarge, "larger than 16 MiB")));
    }
    fs::read_to_string(path).map_err(failed)
}

/// A TOML error in one line, with the place where a person finds it.
pub fn one_line(error: &toml::de::Error, text: &str) -> String {
    let place = error.span().map_or_else(String::new, |span| {
        let before = &text[..span.start.min(text.len())];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        format!("line {line}, column {column}: ")
    });
    format!("{place}{}", error.message().replace('\n', " "))
}

#[cfg(test)]
mod tests {
    use crate::config::*;
    use twinsite_fuzz::{corpus, mutated};

    #[test]
    fn a_secret_is_taken_from_the_credentials_if_it_is_among_them() {
        let folder = tempfile::tempdir().unwrap();
        let (base, credentials) = (folder.path().join("etc"), folder.path().join("given"));
        fs::create_dir(&credentials).unwrap();
        fs::write(credentials.join("credentials_node.key"), "key").unwrap();
        let look = |path: &str| secret(Path::new(path), &base, Some(&credentials));
        assert_eq!(look("credentials/node.key"), credentials.join("credentials_node.key"));
        assert_eq!(look("credentials/node.pem"), base.join("credentials/node.pem"));
        assert_eq!(look("/elsewhere/node.key"), Path::new("/elsewhere/node.key"));
        assert_eq!(secret(Path::new("credentials/node.key"), &base, None), base.join("credentials/node.key"));
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Whatever `node.toml` holds: a configuration, or one line that says where it is none.
        #[test]
        fn fuzz_node_file(bytes in mutated(corpus(concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/example"), "toml"))) {
            let text = String::from_utf8_lossy(&bytes);
            if let Err(error) = toml::from_str::<NodeConfig>(&text) {
                let said = one_line(&error, &text);
                proptest::prop_assert!(!said.contains('\n'), "{}", said);
            }
        }
    }
}
