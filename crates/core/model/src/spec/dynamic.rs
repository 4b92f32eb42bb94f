//! Dynamic upstreams: each address of a host name is an upstream of its own.
//!
//! Such an upstream for one address is a *replica*. The cluster works with the replicas, so that it
//! tracks the health of each address separately.

use super::{ClusterSpec, UpstreamSpec};
use crate::ids::{NAME_LENGTH_MAX, UpstreamName};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Maximum number of addresses of one dynamic upstream.
pub const DYNAMIC_ADDRESSES_MAX: usize = 64;
/// Number of hash digits in a replica's name.
const HASH_DIGITS: usize = 12;

/// The addresses of each dynamic upstream. A node at the upstream's site resolves the host name,
/// and the replicated state gives all nodes the same result.
pub type ResolvedAddresses = BTreeMap<UpstreamName, BTreeSet<IpAddr>>;

impl UpstreamSpec {
    /// Whether a name is that of this upstream, or has the form of one of its replicas.
    pub fn stands_for(&self, name: &str) -> bool {
        let is_replica = |prefix: &str| {
            name.strip_prefix(prefix).is_some_and(|rest| {
                rest.starts_with('-')
                    && rest
                        .bytes()
                        .all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
            })
        };
        let own = self.name.as_str();
        own == name || (self.dynamic && (is_replica(own) || is_replica(hashed_prefix(&self.name))))
    }

    /// Returns the upstream at one address of this dynamic one. Probes and TLS keep using the host
    /// name.
    fn replica(&self, address: IpAddr, spec: &ClusterSpec) -> Option<Self> {
        let (host, port) = self.address.rsplit_once(':')?;
        let mut replica = self.clone();
        replica.name = replica_name(&self.name, address)?;
        replica.address = SocketAddr::new(address, port.parse().ok()?).to_string();
        replica.dynamic = false;
        if self.uses_tls() {
            replica.tls.name.get_or_insert_with(|| host.to_owned());
        }

        if spec.health.host.is_none() {
            replica
                .health
                .host
                .get_or_insert_with(|| self.address.clone());
        }

        Some(replica)
    }
}

/// Returns a name such as `app-10-1-0-7`. A hash replaces the address if that name would be too
/// long.
fn replica_name(upstream: &UpstreamName, address: IpAddr) -> Option<UpstreamName> {
    let name = format!(
        "{upstream}-{}",
        address.to_string().replace(['.', ':'], "-")
    );
    UpstreamName::new(&name).ok().or_else(|| {
        let hash = &blake3::hash(name.as_bytes()).to_hex()[..HASH_DIGITS];
        UpstreamName::new(format!("{}-{hash}", hashed_prefix(upstream))).ok()
    })
}

fn hashed_prefix(upstream: &UpstreamName) -> &str {
    upstream
        .as_str()
        .get(..NAME_LENGTH_MAX - HASH_DIGITS - 1)
        .unwrap_or(upstream.as_str())
}

impl ClusterSpec {
    /// Returns this specification with each dynamic upstream replaced by its replicas, also in the
    /// routes; `None` if no address is known. The caller then uses this specification as it is.
    /// `resolved` must have entries only for dynamic upstreams.
    ///
    /// An upstream without addresses stays. Otherwise a route's list could become empty, which
    /// means all upstreams.
    pub(crate) fn with_replicas(&self, resolved: &ResolvedAddresses) -> Option<Self> {
        if resolved.is_empty() {
            return None;
        }

        let mut taken: BTreeSet<_> = self
            .upstreams
            .iter()
            .map(|upstream| upstream.name.clone())
            .collect();
        let mut replica_names: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut spec = Self {
            upstreams: Vec::new(),
            ..self.clone()
        };

        for upstream in &self.upstreams {
            let addresses = resolved.get(&upstream.name).into_iter().flatten();
            let replicas = addresses.filter_map(|address| upstream.replica(*address, self));
            // A replica is left out if another upstream has its name already.
            let replicas: Vec<_> = replicas
                .filter(|replica| taken.insert(replica.name.clone()))
                .collect();
            if replicas.is_empty() {
                spec.upstreams.push(upstream.clone());
            } else {
                replica_names.insert(
                    &upstream.name,
                    replicas.iter().map(|it| it.name.clone()).collect(),
                );
                spec.upstreams.extend(replicas);
            }
        }

        let expand = |name: &UpstreamName| {
            replica_names
                .get(name)
                .cloned()
                .unwrap_or_else(|| vec![name.clone()])
        };
        for route in &mut spec.routes {
            route.upstreams = route.upstreams.iter().flat_map(expand).collect();
        }
        for route in &mut spec.tcp_routes {
            route.upstreams = route.upstreams.iter().flat_map(expand).collect();
        }
        Some(spec)
    }
}
