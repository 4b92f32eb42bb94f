//! The configuration from which the files are rendered.

use super::arguments::RenderArguments;
use crate::error::CliError;
use std::path::PathBuf;
use twinsite_model::ClusterSpec;
use twinsite_model::spec::{MediaPlan, NodeSpec, UpstreamSpec};
use twinsite_node_config::config::{
    HostConfig, NodeConfig, default_announced_file, read_cluster, read_node,
};
use twinsite_node_config::known_spec::KnownSpec;

/// A generated file.
pub(super) struct Fragment {
    /// Default installation path.
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// Inputs from which the files are generated.
pub(super) struct RenderInput {
    pub(super) cluster_file: PathBuf,
    pub(super) spec: ClusterSpec,
    /// Configuration of a node that delivers announcements to instances, if a file was given.
    pub(super) node: Option<NodeConfig>,
    pub(super) config_file: Option<PathBuf>,
    /// Configuration of the node on this host, also if no file was given.
    pub(super) local_node: Option<NodeConfig>,
}

/// The host of a node or of a meeting instance.
pub(super) enum Host<'a> {
    Node(&'a NodeSpec),
    Upstream(&'a UpstreamSpec),
}

impl RenderInput {
    pub(super) fn read(source: &RenderArguments) -> Result<Self, CliError> {
        let node = source.config.as_deref().map(read_node).transpose()?;
        let named = source
            .cluster
            .clone()
            .or_else(|| node.as_ref().map(|node| node.cluster_file.clone()));
        let cluster_file = named.unwrap_or_else(|| {
            let here = PathBuf::from("cluster.toml");
            if here.exists() {
                here
            } else {
                PathBuf::from("/etc/twinsite/cluster.toml")
            }
        });

        // On a host, the last known specification replaces the file, unless that was named.
        let of_host = || {
            cluster_file
                .is_absolute()
                .then(|| read_node(&cluster_file.with_file_name("node.toml")).ok())?
        };
        let host = source
            .cluster
            .is_none()
            .then(|| node.clone().or_else(of_host))
            .flatten();
        let spec = match host.as_ref().and_then(KnownSpec::current) {
            Some(known) => known.spec,
            None => read_cluster(&cluster_file)?,
        };

        let config_file = source
            .config
            .as_deref()
            .map(std::path::absolute)
            .transpose();
        let config_file = config_file.map_err(|source| CliError::System {
            what: "find the current folder",
            source,
        })?;

        let local_node = node.clone().or(host);
        Ok(Self {
            cluster_file,
            spec,
            node,
            config_file,
            local_node,
        })
    }

    /// Returns the input for a host of the cluster's folder.
    pub(super) fn of_host(host: &HostConfig) -> Self {
        Self {
            cluster_file: host.node.cluster_file.clone(),
            spec: host.spec.clone(),
            node: Some(host.node.clone()),
            config_file: None,
            local_node: Some(host.node.clone()),
        }
    }

    pub(super) fn upstream(&self, name: &str) -> Result<&UpstreamSpec, CliError> {
        let known = self
            .spec
            .upstreams
            .iter()
            .find(|upstream| upstream.name.as_str() == name);
        known.ok_or_else(|| self.unknown(name, "upstream", self.upstream_names()))
    }

    pub(super) fn host(&self, name: &str) -> Result<Host<'_>, CliError> {
        let node = self
            .spec
            .nodes
            .iter()
            .find(|node| node.name.as_str() == name)
            .map(Host::Node);
        let upstream = self
            .spec
            .upstreams
            .iter()
            .find(|upstream| upstream.name.as_str() == name);

        let nodes = self.spec.nodes.iter().map(|node| node.name.to_string());
        node.or(upstream.map(Host::Upstream)).ok_or_else(|| {
            self.unknown(
                name,
                "node or upstream",
                nodes.chain(self.upstream_names()).collect(),
            )
        })
    }

    /// Returns the name of this host's node.
    pub(super) fn local_name(&self) -> Result<&str, CliError> {
        self.local_node
            .as_ref()
            .map(|config| config.node.as_str())
            .ok_or_else(|| {
                CliError::Usage(
                    "this host has no readable node.toml: name a node or an upstream, or use \
 --config"
                        .to_owned(),
                )
            })
    }

    fn upstream_names(&self) -> Vec<String> {
        self.spec
            .upstreams
            .iter()
            .map(|upstream| upstream.name.to_string())
            .collect()
    }

    fn unknown(&self, name: &str, what: &str, known: Vec<String>) -> CliError {
        let file = self.cluster_file.display();
        let known = known.join(", ");
        CliError::Usage(format!(
            "{file}: there is no {what} `{name}`; name one of: {known}"
        ))
    }

    pub(super) fn plan(&self) -> Result<MediaPlan, CliError> {
        MediaPlan::of(&self.spec).map_err(|error| {
            CliError::Usage(format!(
                "{}: {error}; enlarge `media.ports`, or write `media_ports` for each upstream",
                self.cluster_file.display()
            ))
        })
    }

    /// Returns the file from which an instance reads the address to announce.
    pub(super) fn announced_file(&self, upstream: &UpstreamSpec) -> PathBuf {
        let instances = self.node.iter().flat_map(|node| &node.instances);
        let mut files = instances.filter(|instance| instance.upstream == upstream.name);
        files.next().map_or_else(
            || default_announced_file(&upstream.name),
            |instance| instance.announced_file.clone(),
        )
    }
}
