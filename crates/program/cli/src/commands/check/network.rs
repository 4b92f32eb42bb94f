//! Connectivity checks from this host to the other nodes, the meeting instances and the session
//! store.

mod link_quality;

use crate::commands::inspect::status::SEGMENT_ONLY;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;
use twinsite_api::{Client, ClientOptions, ClientTls, v1};
use twinsite_cluster_tasks::{NodeRuntime, PeerRpc as _};
use twinsite_connector::source;
use twinsite_consensus::{RedbDisk, TokioRuntime};
use twinsite_floating_ip::is_local;
use twinsite_model::NodeId;
use twinsite_model::spec::NodeSpec;
use twinsite_model::transit::TransitPlan;
use twinsite_node::peer::{PeerClient, PeerError};
use twinsite_node::tasks::{LARGE_PACKETS_LOST, TlsProbe, another_disk, refused};
use twinsite_node_config::config::HostConfig;
use twinsite_node_config::identity::{TlsCredentials, server_name};

/// Timeout for each target.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for resolving a target's name. The system waits 5 s for a dead name server before it
/// asks the next.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// Results of the connectivity checks.
#[derive(Debug, Default)]
pub(super) struct ConnectivityReport {
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// Number of targets that responded correctly.
    pub(super) well: usize,
}

/// Outcome of a connection attempt.
#[derive(Debug, PartialEq, Eq)]
enum PortState {
    Open,
    /// The host is up, but the port has no listener.
    Refused,
    Closed(String),
}

/// An address to probe.
struct PortTarget {
    what: String,
    address: String,
    /// The node that must respond, if this is a peer port.
    node: Option<NodeId>,
    /// Whether this is a node's API port.
    is_api: bool,
}

/// Concurrently probes every address that this host's node needs.
pub(super) async fn probe_all(
    loaded: &HostConfig,
    credentials: &TlsCredentials,
) -> ConnectivityReport {
    let peers = credentials
        .peer_tls()
        .map(|tls| PeerClient::new(loaded.me.id, &loaded.spec, tls, loaded.node.dial.clone()));
    let mut found = ConnectivityReport::default();
    let Ok(peers) = peers else {
        found
            .problems
            .push("tls: the certificate and its key do not match".to_owned());
        return found;
    };

    let round_trip_max = loaded.spec.timing().round_trip_max();
    let handshake = TlsProbe::new(credentials, &loaded.spec.cluster)
        .ok()
        .map(Arc::new);

    let mut tried = JoinSet::new();
    for place in port_targets(loaded) {
        let peers = peers.clone();
        let handshake = handshake.clone();
        let me = loaded.me.name.clone();
        tried.spawn(async move {
            let way = connect(&place.address).await;
            let node = if way == PortState::Open {
                place.node
            } else {
                None
            };
            let refusal = match node {
                Some(node) => {
                    refusal(&peers, handshake.as_deref(), node, &place, me.as_str()).await
                }
                None => None,
            };
            let findings = match node {
                Some(node) if refusal.is_none() => {
                    link_quality::check_link(&peers, node, round_trip_max).await
                }
                _ => link_quality::Findings::default(),
            };

            let refusal = match refusal {
                None if way == PortState::Open => {
                    lost_large_packets(handshake.as_deref(), &place).await
                }
                refusal => refusal,
            };
            (place, way, refusal, findings)
        });
    }

    let states = local_states(loaded, credentials, &loaded.spec.nodes).await;
    found
        .problems
        .extend(known_with_another_disk(loaded, &states));

    let truths = states
        .iter()
        .filter_map(|answer| answer.health.as_ref())
        .flat_map(|health| &health.truths);
    let unprobed = truths.filter(|truth| truth.segment_only);
    found.warnings.extend(
        unprobed.map(|truth| format!("floating IP `{}`: {SEGMENT_ONLY}", truth.floating_ip)),
    );

    for (place, way, refusal, findings) in tried.join_all().await {
        let PortTarget { what, address, .. } = place;
        found.problems.extend(
            findings
                .problems
                .iter()
                .map(|finding| format!("{what}: {finding}")),
        );
        found.warnings.extend(
            findings
                .warnings
                .iter()
                .map(|finding| format!("{what}: {finding}")),
        );

        match way {
            PortState::Open => match refusal {
                None => found.well += 1,
                Some(why) => found.problems.push(format!("{what}: {why}")),
            },
            PortState::Refused => found
                .warnings
                .push(format!("{what}: no process listens at {address} yet")),
            PortState::Closed(why) => found.problems.push(format!(
                "{what}: {address} is unreachable ({why}); `twinsite render firewall` prints \
                 the traffic that must pass"
            )),
        }
    }

    found.problems.sort();
    found.warnings.sort();
    found
}

/// Returns why the node behind an open port does not respond to this node, or `None` if it
/// responds.
async fn refusal(
    peers: &PeerClient,
    handshake: Option<&TlsProbe>,
    node: NodeId,
    place: &PortTarget,
    me: &str,
) -> Option<String> {
    let error = peers.ping(node, TIMEOUT).await.err()?;
    if let PeerError::Refused { why, .. } = &error {
        return Some(refused(me, "that node", why));
    }

    let address = place.address.parse().ok();
    let tried = match handshake.zip(address) {
        Some((handshake, address)) => handshake.probe(address, TIMEOUT).await,
        None => Ok(()),
    };
    Some(match tried {
        Err(mismatch) => mismatch.describe("that node", TokioRuntime::wall_now()),
        Ok(()) => format!(
            "a server answers at {}, but it is not that node",
            place.address
        ),
    })
}

/// Returns the problem if large packets do not reach an API port. A peer port uses only small ones.
async fn lost_large_packets(handshake: Option<&TlsProbe>, place: &PortTarget) -> Option<String> {
    if !place.is_api {
        return None;
    }

    let address = place.address.parse().ok()?;
    handshake?
        .loses_large_packets(address, TIMEOUT)
        .await
        .then(|| LARGE_PACKETS_LOST.to_owned())
}

/// Returns the local state of every node that responds.
async fn local_states(
    loaded: &HostConfig,
    credentials: &TlsCredentials,
    of: &[NodeSpec],
) -> Vec<v1::GetStateResponse> {
    let tls = ClientTls {
        ca: credentials.ca().to_vec(),
        cert: credentials.cert().to_vec(),
        key: credentials.key().to_vec(),
    };
    let endpoints = of.iter().map(|node| node.api).collect();
    let mut options = ClientOptions::new(endpoints, tls, server_name(&loaded.spec.cluster));
    options.dial = loaded.node.dial.clone();
    let Ok(client) = Client::new(options) else {
        return Vec::new();
    };

    client
        .local_states()
        .await
        .into_iter()
        .filter_map(|(_, answer)| answer.ok())
        .collect()
}

/// Returns the owner of each address, if this host's node runs and knows of a quorum.
pub(super) async fn owners(
    loaded: &HostConfig,
    credentials: &TlsCredentials,
) -> BTreeMap<String, NodeId> {
    // Files that are checked on another machine cause no call.
    let own = is_local(loaded.me.api.ip())
        .unwrap_or(false)
        .then(|| loaded.me.clone());
    let states = local_states(loaded, credentials, own.as_slice())
        .await
        .into_iter()
        .filter(|it| it.has_quorum);
    let addresses = states
        .filter_map(|it| it.state)
        .flat_map(|state| state.floating_ips);
    let owners = addresses.flat_map(|ip| {
        let spare = ip.spare.map(|spare| (spare.name, spare.owner));
        spare.into_iter().chain([(ip.name, ip.owner)])
    });
    owners
        .filter_map(|(name, owner)| Some((name, NodeId(owner?.node))))
        .collect()
}

/// Checks whether the cluster already knows this node although its data directory is empty. The
/// cluster rejects such a node.
fn known_with_another_disk(loaded: &HostConfig, states: &[v1::GetStateResponse]) -> Option<String> {
    if loaded.node.data.join(RedbDisk::FILE).exists() {
        return None;
    }

    let known = states.iter().find(|answer| {
        let mut nodes = answer.state.iter().flat_map(|state| &state.nodes);
        nodes.any(|node| node.id == loaded.me.id.0 && !node.incarnation.is_empty())
    });
    let by = known?
        .health
        .as_ref()
        .map_or("", |health| &health.node_name);
    Some(another_disk(loaded.me.name.as_str(), by))
}

fn port_targets(loaded: &HostConfig) -> Vec<PortTarget> {
    let dial = |address| {
        let address = source::without_hairpin(address);
        loaded.node.dial.resolve(address).to_string()
    };

    // Transit needs only the peer port of the other host.
    let plan = TransitPlan::of(&loaded.spec, loaded.me.id);
    let is_direct = |address: &str| plan.transit_to(address).is_none();

    let others = loaded
        .spec
        .nodes
        .iter()
        .filter(|node| node.id != loaded.me.id);
    let mut places: Vec<_> = others
        .flat_map(|node| {
            let of_peers = PortTarget {
                what: format!("node {}, peer port", node.name),
                address: dial(node.peer),
                node: Some(node.id),
                is_api: false,
            };
            let of_people = PortTarget {
                what: format!("node {}, API port", node.name),
                address: dial(node.api),
                node: None,
                is_api: true,
            };
            [of_peers, of_people]
        })
        .collect();

    if loaded.me.kind.serves() {
        let upstream = |upstream: &twinsite_model::spec::UpstreamSpec| PortTarget {
            what: format!("upstream {}", upstream.name),
            address: upstream
                .address
                .parse()
                .map_or_else(|_| upstream.address.clone(), dial),
            node: None,
            is_api: false,
        };
        let upstreams = loaded.spec.upstreams.iter();
        places.extend(upstreams.filter(|it| is_direct(&it.address)).map(upstream));

        let store = loaded.spec.sessions.url.as_deref().and_then(host_and_port);
        places.extend(store.map(|address| PortTarget {
            what: "session store".to_owned(),
            address,
            node: None,
            is_api: false,
        }));

        let servers = loaded.spec.redis.servers.iter();
        let servers = servers.filter(|it| is_direct(&it.address.to_string()));
        let servers = servers.map(|server| PortTarget {
            what: format!("Redis beside {}", server.node),
            address: dial(server.address),
            node: None,
            is_api: false,
        });
        places.extend(servers);

        let sentinels = loaded
            .spec
            .redis
            .sentinel
            .iter()
            .flat_map(|sentinel| &sentinel.addresses);
        places.extend(sentinels.map(|address| PortTarget {
            what: "Sentinel".to_owned(),
            address: dial(*address),
            node: None,
            is_api: false,
        }));

        let other = loaded.spec.redis.url.as_deref().and_then(host_and_port);
        places.extend(other.map(|address| PortTarget {
            what: "Redis of the upstreams".to_owned(),
            address,
            node: None,
            is_api: false,
        }));
    }
    places
}

/// Extracts host and port from `redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]`.
fn host_and_port(url: &str) -> Option<String> {
    let (_, rest) = url.split_once("://")?;
    let authority = rest.split('/').next()?;
    let host = authority
        .rsplit('@')
        .next()
        .filter(|host| !host.is_empty())?;
    let has_port = host
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    Some(if has_port {
        host.to_owned()
    } else {
        format!("{host}:6379")
    })
}

async fn connect(address: &str) -> PortState {
    if let Some(path) = twinsite_model::spec::unix_socket(address) {
        return match tokio::net::UnixStream::connect(path).await {
            Ok(_) => PortState::Open,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                PortState::Closed(error.to_string())
            }
            Err(_) => PortState::Refused,
        };
    }

    let addresses = match twinsite_connector::resolve(address, LOOKUP_TIMEOUT).await {
        Ok(addresses) => addresses,
        Err(error) => return PortState::Closed(error),
    };
    let connecting = async {
        let mut last = io::Error::other("unknown host name");
        for address in addresses {
            match twinsite_connector::connect_half_open(address).await {
                Ok(_) => return Ok(()),
                Err(error) => last = error,
            }
        }
        Err(last)
    };

    match timeout(TIMEOUT, connecting).await {
        Ok(Ok(())) => PortState::Open,
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => PortState::Refused,
        Ok(Err(error)) => PortState::Closed(error.to_string()),
        Err(_) => PortState::Closed(format!("no answer within {} s", TIMEOUT.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::check::network::*;

    #[test]
    fn host_and_port_are_parsed_from_a_redis_url() {
        for (url, at) in [
            ("redis://10.3.0.9:6379/0", Some("10.3.0.9:6379")),
            (
                "redis://ada:secret@redis.example",
                Some("redis.example:6379"),
            ),
            ("redis://", None),
        ] {
            assert_eq!(host_and_port(url).as_deref(), at, "{url}");
        }
    }

    #[tokio::test]
    async fn a_refused_port_differs_from_an_unreachable_host() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert_eq!(connect(&address).await, PortState::Refused);
        let _listener = socket.listen(1).unwrap();
        assert_eq!(connect(&address).await, PortState::Open);
        // The resolver rejects an empty label without asking a name server.
        assert!(matches!(
            connect("nobody..invalid:1").await,
            PortState::Closed(_)
        ));
    }
}
