//! Checks this host, and asks the other nodes about theirs.

use super::{NodeBackend, margins};
use crate::tasks::address::listening::local_ports;
use crate::tasks::address::preflight::{eligible_ips, taken_ports};
use crate::tasks::host_setup::{firewall, ports};
use crate::tasks::monitor::notifications::{local_targets, test_message};
use crate::tasks::monitor::parts::DigestKey;
use crate::tasks::shared::NodeShared;
use crate::tasks::transit::direct;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use twinsite_api::{Client, v1};
use twinsite_floating_ip::{HostListener, HostListeners, is_fence_removable, obstacle};
use twinsite_model::spec::DnsProviderKind;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{ClusterSpec, NodeId};
use twinsite_node_config::config::{NodeConfig, read_node};
use twinsite_node_config::founding;
use twinsite_notify::{NotificationTarget, send_heartbeat};
use twinsite_proxy::{CertificateFinding, check_certificates};

/// Time for a node's report. It is shorter than the time that the command line allows for one node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The same, if the node also sends notifications.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(40);

impl NodeBackend {
    /// Asks all hosts at once, and returns each one's report or the reason why it has none. The
    /// list is empty until this node has a specification.
    ///
    /// `wanted` is the parsed specification of `request`, which is about to be applied. The other
    /// hosts receive it with `request`.
    pub(super) async fn ask_hosts(
        &self,
        request: v1::CheckHostsRequest,
        wanted: Option<ClusterSpec>,
    ) -> Vec<v1::HostCheck> {
        // The written form leaves dynamic upstreams unexpanded, and so is comparable with `wanted`.
        let Some(spec) = self.shared.node.raft.state().spec_as_written().cloned() else {
            return Vec::new();
        };

        let report_timeout = if request.test_notifications {
            NOTIFY_TIMEOUT
        } else if request.measure_timing {
            2 * margins::MEASURING_TIME
        } else {
            REPORT_TIMEOUT
        };

        // A node that missed its last ping is not asked, which saves the wait for its timeout.
        let reachable = self.shared.node.reachable_nodes();
        let wanted = wanted.map(Arc::new);

        // `ask_host` sets `local`, so that the asked node does not ask all others in turn.
        let nodes = spec
            .nodes
            .iter()
            .filter(|node| !request.local || node.id == self.shared.node.me);

        let checks = nodes.map(async |node| {
            let check = async {
                if node.id == self.shared.node.me {
                    self.check_host(Arc::clone(&spec), wanted.clone(), &request)
                        .await
                } else if reachable.contains(&node.id) {
                    self.ask_host(node, &request, report_timeout).await
                } else {
                    Err("it does not respond".to_owned())
                }
            };

            let check = timeout(report_timeout, check)
                .await
                .unwrap_or_else(|_| Err("it did not report in time".to_owned()));
            let check = check.unwrap_or_else(|error| v1::HostCheck {
                error,
                ..v1::HostCheck::default()
            });

            v1::HostCheck {
                node: node.id.0,
                node_name: node.name.to_string(),
                ..check
            }
        });
        join_all(checks).await
    }

    async fn ask_host(
        &self,
        node: &NodeSpec,
        request: &v1::CheckHostsRequest,
        limit: Duration,
    ) -> Result<v1::HostCheck, String> {
        let client =
            Client::new(self.access.options(vec![node.api])).map_err(|error| error.message)?;
        let response = client
            .check_hosts(
                v1::CheckHostsRequest {
                    local: true,
                    ..request.clone()
                },
                limit,
            )
            .await;

        response
            .map_err(|error| error.message)?
            .hosts
            .pop()
            .ok_or_else(|| "it has no specification yet".to_owned())
    }

    /// Inspects this host, while it probes the addresses that `wanted` would add.
    async fn check_host(
        &self,
        spec: Arc<ClusterSpec>,
        wanted: Option<Arc<ClusterSpec>>,
        request: &v1::CheckHostsRequest,
    ) -> Result<v1::HostCheck, String> {
        // A hung file system keeps at most one thread.
        let turn = Arc::clone(&self.host_check).lock_owned().await;
        let shared = Arc::clone(&self.shared);
        let config = Arc::clone(&self.config);
        let known = Arc::clone(&spec);
        let checked = wanted.clone();
        let inspected = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            inspect(&shared, &config, &known, checked.as_deref())
        });

        let (upstreams, peers) = match &wanted {
            Some(wanted) => {
                super::new_addresses::probe(&self.shared, &self.config.dial, &spec, wanted)
                    .boxed()
                    .await
            }
            None => Default::default(),
        };
        let exposed_names = match spec.node(self.shared.node.me) {
            Some(me) if wanted.is_none() => direct::exposed_names(&spec, me).boxed().await,
            _ => Vec::new(),
        };

        let mut check = inspected.await.map_err(|error| error.to_string())?;
        check.exposed_names = exposed_names;
        check.upstream_probes = upstreams.errors;
        check.responding_upstreams = upstreams.responding;
        check.peer_probes = peers.errors;
        check.refusing_peers = peers.responding;
        if request.test_notifications {
            check.deliveries = self.send_tests(&spec).await;
        }
        if request.measure_timing {
            check.margins = Some(margins::measured(&self.shared, &spec).boxed().await);
        }
        Ok(check)
    }

    async fn send_tests(&self, spec: &ClusterSpec) -> Vec<v1::TestDelivery> {
        let message = test_message(spec.cluster.clone(), self.shared.name.clone());
        let delivery = |target, error: Option<_>| v1::TestDelivery {
            target,
            error: error.unwrap_or_default(),
        };
        let sent = NotificationTarget::all(&self.config.notify)
            .into_iter()
            .map(async |target| {
                delivery(
                    target.name(),
                    target
                        .deliver(&message)
                        .await
                        .err()
                        .map(|error| error.to_string()),
                )
            });

        let beats = self.config.notify.heartbeat.iter().map(async |heartbeat| {
            let error = send_heartbeat(heartbeat)
                .await
                .err()
                .map(|error| error.to_string());
            delivery("the heartbeat monitor".to_owned(), error)
        });
        let (sent, beats) = tokio::join!(join_all(sent), join_all(beats));
        [sent, beats].concat()
    }
}

/// Builds this host's report from its files and interfaces. It blocks. The callers add the node's
/// name, the probes and the test deliveries.
///
/// `setup_problems` lists settings that do not work here, and `faults` includes the present
/// obstacles. `obstacles` has only those that `wanted`, a specification about to be applied, would
/// add.
fn inspect(
    shared: &NodeShared,
    config: &NodeConfig,
    spec: &ClusterSpec,
    wanted: Option<&ClusterSpec>,
) -> v1::HostCheck {
    let present_obstacles = obstacles(config, spec, shared.node.me);
    let mut new_obstacles = wanted
        .map(|wanted| obstacles(config, wanted, shared.node.me))
        .unwrap_or_default();

    // A fault that exists already must not block a repair, or an unrelated change.
    new_obstacles.retain(|ip, why| present_obstacles.get(ip) != Some(why));

    // A witness serves no files, and the check of a `wanted` specification compares none.
    let compares_files = shared.proxy.is_some() && wanted.is_none();
    let route_files = compares_files.then(|| route_digests(shared, spec));

    // An external monitor that gets this node's heartbeats counts as a notification target.
    let heartbeat = config
        .notify
        .heartbeat
        .iter()
        .map(|_| "heartbeat".to_owned());

    let unable = present_obstacles
        .iter()
        .map(|(ip, why)| format!("floating IP `{ip}`: {why}"));
    let no_relay = shared
        .relay
        .as_ref()
        .and_then(|host| host.obstacle.as_ref());
    let no_relay = no_relay.map(|why| format!("closes its connections in a planned move: {why}"));

    let older_installed_version = shared.older_installed_version.lock().clone();

    v1::HostCheck {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        older_installed_version: older_installed_version.unwrap_or_default(),
        notification_targets: local_targets(&config.notify)
            .keys()
            .into_iter()
            .chain(heartbeat)
            .collect(),
        credentials: credentials(shared, config),
        route_files: route_files.unwrap_or_default(),
        setup_problems: unusable_targets(shared, config, spec)
            .chain(missing_vote(shared, spec))
            .chain(no_relay)
            .chain(firewall::obstacle(config, spec, shared.node.me, true))
            .chain(former_room_store(shared, spec))
            .collect(),
        direct_connections: direct::connections(shared, config),
        firewall: firewall::report(config, spec, shared.node.me),
        not_followed: wanted
            .map(|wanted| not_followed(shared, config, spec, wanted))
            .unwrap_or_default(),
        faults: unable
            .chain(shared.node.faults.all().into_values())
            .collect(),
        obstacles: new_obstacles.into_iter().collect(),
        // `bootstrap` lets a node found a cluster. `node.toml` is read again, because the operator
        // may have removed that key since the start. An unreadable file counts as unchanged.
        bootstrap: founding::is_permitted(config)
            && read_node(&config.file).map_or(true, |file| file.bootstrap),
        margins: Some(margins::recorded(shared, spec)),
        removable_fence: is_fence_removable(),
        ..v1::HostCheck::default()
    }
}

/// Returns a line for each part of `wanted` that this host would not follow by itself.
fn not_followed(
    shared: &NodeShared,
    config: &NodeConfig,
    spec: &ClusterSpec,
    wanted: &ClusterSpec,
) -> Vec<String> {
    let me = shared.node.me;
    let mut lines = match (spec.node(me), wanted.node(me)) {
        (Some(now), Some(wanted)) => ports::obstacles(now, wanted),
        _ => Vec::new(),
    };
    lines.extend(firewall::obstacle(config, wanted, me, false));
    lines.extend(former_room_store(shared, wanted));
    lines
}

/// The connection to the store of the rooms is made only at the start.
fn former_room_store(shared: &NodeShared, spec: &ClusterSpec) -> Option<String> {
    let differs = shared.proxy.is_some() && shared.sessions_at_start != spec.sessions;
    differs.then(|| "uses its former [sessions] until `systemctl reload twinsite-node`".to_owned())
}

/// Returns the names of the credentials that this host has, without their secrets.
fn credentials(shared: &NodeShared, config: &NodeConfig) -> Vec<String> {
    let clients = &shared.provider_clients;
    let sessions = &config.sessions;
    let has_password = sessions.password_file.is_some() || sessions.default_password_file.is_some();
    let has_dns = |service| clients.dns(service).is_some();
    let all = [
        ("provider.ovh", clients.ovh.is_some()),
        ("provider.hetzner-robot", clients.hetzner_robot.is_some()),
        ("provider.exec", clients.exec.is_some()),
        ("provider.dns", has_dns(DnsProviderKind::Exec)),
        ("provider.cloudflare", has_dns(DnsProviderKind::Cloudflare)),
        (
            "provider.hetzner-cloud",
            has_dns(DnsProviderKind::HetznerCloud),
        ),
        ("provider.rfc2136", has_dns(DnsProviderKind::Rfc2136)),
        ("redis.password", has_password),
    ];
    all.into_iter()
        .filter(|(_, is_there)| *is_there)
        .map(|(name, _)| name.to_owned())
        .collect()
}

fn unusable_targets(
    shared: &NodeShared,
    config: &NodeConfig,
    spec: &ClusterSpec,
) -> impl Iterator<Item = String> + use<> {
    let message = test_message(spec.cluster.clone(), shared.name.clone());
    NotificationTarget::all(&config.notify)
        .into_iter()
        .filter_map(move |target| {
            let error = target.validate(&message).err()?;
            Some(format!(
                "cannot notify {}: {error}; repair that, and restart its node",
                target.name()
            ))
        })
}

/// Returns why a new node has no vote, if it does not reach the voters.
fn missing_vote(shared: &NodeShared, spec: &ClusterSpec) -> Option<String> {
    let voters: Vec<_> = shared.node.raft.status().borrow().voters().collect();
    let reachable = shared.node.reachable_nodes();
    let missing = voters
        .iter()
        .filter(|voter| !reachable.contains(voter))
        .filter_map(|voter| spec.node(*voter));
    let missing: Vec<_> = missing.map(|node| node.name.as_str()).collect();

    let me = spec.node(shared.node.me)?;
    let awaits_vote = me.kind.votes() && !voters.contains(&me.id);
    if !awaits_vote || missing.is_empty() {
        return None;
    }

    Some(format!(
        "has no vote yet, and does not reach {}; run `systemctl reload \
         twinsite-firewall` there, or open the `peer` port",
        missing.join(", ")
    ))
}

/// Returns the first obstacle of each address that this node may own, by the address's name. It
/// checks the interface, then ports on which another program listens, and then the certificates.
///
/// An address without an obstacle is omitted. If the host's listeners are unreadable, all ports
/// count as free.
fn obstacles(config: &NodeConfig, spec: &ClusterSpec, me: NodeId) -> BTreeMap<String, String> {
    let listeners = HostListeners::read().unwrap_or_default();
    let unusable = check_certificates(&spec.certificates)
        .into_iter()
        .filter_map(|finding| match finding {
            CertificateFinding::Unusable(why) => Some(why),
            CertificateFinding::EndsSoon(_) => None,
        });
    let unusable: Vec<_> = unusable.collect();

    // Certificates are an obstacle only if none is usable, and ACME cannot order one. A single
    // usable certificate still serves some clients.
    let lacks_certificate = spec.acme.is_none() && unusable.len() == spec.certificates.len();

    let found = eligible_ips(spec, me).filter_map(|ip| {
        let interface = config
            .interface(ip)
            .and_then(|interface| obstacle(ip.address?, &interface));
        // `HostListener::program` identifies a listener's process, so that the node's own listeners
        // do not count.
        let port = || {
            taken_ports(
                ip,
                &local_ports(spec, ip, me),
                &listeners,
                HostListener::program,
            )
            .into_iter()
            .next()
        };
        let certificate = || {
            if lacks_certificate && !ip.tls_ports.is_empty() {
                unusable.first().cloned()
            } else {
                None
            }
        };
        Some((
            ip.name.to_string(),
            interface.or_else(port).or_else(certificate)?,
        ))
    });
    found.collect()
}

/// Returns the digest of each route's files, by which the caller finds hosts that differ.
fn route_digests(shared: &NodeShared, spec: &ClusterSpec) -> HashMap<String, String> {
    let digests = shared
        .file_digests
        .of_roots(spec, &DigestKey::of(shared, spec));
    let of_routes = spec.routes.iter().filter_map(|route| {
        let digest = digests.get(&route.files.as_ref()?.root)?;
        Some((route.name.to_string(), format!("{digest:016x}")))
    });
    of_routes.collect()
}
