//! The running cluster, through its API.

use super::ssh::Connection;
use crate::bootstrap::ClusterFolder;
use crate::commands::administer::folder_sync::{folder_client, follow_cluster};
use crate::commands::connect::{agreed_spec, client_file, is_out_of_reach, stored_spec};
use crate::commands::operate::moves::FOLLOW_MAX;
use crate::error::CliError;
use futures_util::future::join_all;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use twinsite_api::{Client, ErrorReason, v1};
use twinsite_model::dial::DialRule;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{ClusterSpec, MoveKind};

/// Timeout for a node to return, and for the cluster to become good.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for a good headline if no host was changed.
const UNCHANGED_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which a condition must hold. The leader's view lags behind the hosts.
const STABLE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Cluster<'a> {
    folder: &'a ClusterFolder,
    /// The API addresses of all nodes.
    endpoints: Vec<SocketAddr>,
    /// The connections through which a request may go. A host that is down has none.
    connections: Vec<&'a Connection>,
    /// The client of the last successful request.
    client: RefCell<Option<Client>>,
    runtime: Runtime,
}

/// The cluster's state and health at one time.
pub(super) struct Snapshot {
    pub(super) state: v1::State,
    pub(super) health: v1::ClusterHealth,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(
        folder: &'a ClusterFolder,
        spec: &ClusterSpec,
        connections: Vec<&'a Connection>,
    ) -> Result<Self, CliError> {
        Ok(Self {
            folder,
            endpoints: spec.nodes.iter().map(|node| node.api).collect(),
            connections,
            client: RefCell::default(),
            runtime: crate::runtime::runtime()?,
        })
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(Box::pin(future))
    }

    /// Returns a client that reaches each node directly, or else through its SSH connection.
    pub(super) fn client(&self) -> Result<Client, CliError> {
        if let Some(client) = &*self.client.borrow() {
            return Ok(client.clone());
        }

        let mut file = client_file(self.folder, None)?;
        file.endpoints.clone_from(&self.endpoints);
        file.members_file = None;
        self.block_on(async {
            let tunnels = join_all(self.connections.iter().copied().map(needed_tunnel)).await;
            file.dial.0.extend(tunnels.into_iter().flatten());
            folder_client(self.folder, &file)
        })
    }

    pub(super) fn snapshot(&self) -> Result<Snapshot, CliError> {
        let client = self.client()?;
        let response = self.block_on(client.state());
        self.client.replace(response.is_ok().then_some(client));

        let response = response?;
        Ok(Snapshot {
            state: response.state.unwrap_or_default(),
            health: response.health.unwrap_or_default(),
        })
    }

    pub(super) fn agreed_spec(&self) -> Result<ClusterSpec, CliError> {
        self.block_on(agreed_spec(&self.client()?))
    }

    /// Updates the folder from the cluster. Returns the state, or `None` if no quorum responds.
    pub(super) fn update_folder(&self) -> Result<Option<v1::State>, CliError> {
        let state = match self.snapshot() {
            Ok(snapshot) if snapshot.state.spec_json.is_empty() => return Ok(None),
            Ok(snapshot) => snapshot.state,
            Err(CliError::Api(error)) if is_absent(&error) => return Ok(None),
            Err(error) => return Err(error),
        };

        self.block_on(follow_cluster(self.folder, &self.client()?))?;
        Ok(Some(state))
    }

    /// Waits until `obstacle` returns `None`. The error is the last obstacle.
    pub(super) fn wait(
        &self,
        obstacle: impl Fn(&Snapshot) -> Option<String>,
    ) -> Result<Snapshot, String> {
        self.wait_for(SETTLE_TIMEOUT, obstacle)
    }

    fn wait_for(
        &self,
        limit: Duration,
        obstacle: impl Fn(&Snapshot) -> Option<String>,
    ) -> Result<Snapshot, String> {
        let began = Instant::now();
        let mut obstructed_at = began;
        loop {
            let snapshot = self.snapshot().map_err(|error| error.to_string());
            match snapshot.and_then(|snapshot| obstacle(&snapshot).map_or(Ok(snapshot), Err)) {
                Ok(snapshot) if obstructed_at.elapsed() >= STABLE_TIME => return Ok(snapshot),
                Ok(_) => {}
                Err(why) if began.elapsed() >= limit => return Err(why),
                Err(_) => obstructed_at = Instant::now(),
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Whether the headline is a warning now.
    pub(super) fn has_warning(&self) -> bool {
        self.snapshot()
            .is_ok_and(|now| now.severity() == v1::Severity::Warning)
    }

    /// Waits for a good headline, or also for a warning, and until the `deployed` nodes report. A
    /// new cluster's upstreams need not run yet. Returns the headline with its severity.
    pub(super) fn wait_until_good(
        &self,
        deployed: &[Connection],
        has_changes: bool,
        accepts_warning: bool,
    ) -> Result<String, CliError> {
        crate::output::line("waiting for GOOD")?;
        let limit = if has_changes {
            SETTLE_TIMEOUT
        } else {
            UNCHANGED_TIMEOUT
        };

        let not_good = |now: &Snapshot| match now.severity() {
            v1::Severity::Good => None,
            v1::Severity::Warning if accepts_warning || now.awaits_start() => {
                let silence = deployed.iter().find_map(|host| now.silence_of(&host.node));
                silence.map(|why| why + ".")
            }
            _ => Some(now.summary()),
        };
        let snapshot = self.wait_for(limit, not_good).map_err(|why| {
            CliError::Refused(format!(
                "the hosts match the folder, but the cluster is not GOOD: {why} See `twinsite \
                 status`."
            ))
        })?;

        let severity = snapshot.severity().name().to_uppercase();
        let text = snapshot.health.headline.unwrap_or_default().text;
        Ok(format!("{severity}: {text}"))
    }

    /// Returns the name and the owner of each address that can move. Empty without a quorum.
    pub(super) fn movable_addresses(&self) -> Vec<(String, String)> {
        let state = self.snapshot().map(|it| it.state).unwrap_or_default();
        let Ok(spec) = stored_spec(&state.spec_json) else {
            return Vec::new();
        };

        let is_movable = |name: &str| {
            let mut ips = spec.floating_ips.with_spares().iter();
            ips.any(|ip| ip.name.as_str() == name && !ip.is_fixed())
        };
        let ips = state.floating_ips.into_iter();
        ips.filter(|ip| is_movable(&ip.name))
            .filter_map(|ip| Some((ip.name, ip.owner?.node_name)))
            .collect()
    }

    /// Switches an address over to a node, or with `None` to the best standby. Waits for the end.
    pub(super) fn switch_over(&self, ip: &str, to: Option<&NodeSpec>) -> Result<Snapshot, String> {
        let wanted = v1::Move {
            floating_ip: ip.to_owned(),
            to: to.map(|node| v1::r#move::To::Node(node.name.to_string())),
            ..v1::Move::default()
        };
        let client = self.client().map_err(|error| error.to_string())?;
        let started = self.block_on(client.move_ip(MoveKind::Switchover, wanted));
        started.map_err(|error| format!("cannot move {ip}: {error}"))?;

        self.wait_for(FOLLOW_MAX, Snapshot::running_move)
    }

    /// Returns an address to a node that has just started. The cluster refuses the move until that
    /// node has probed its upstreams, so a refusal is repeated for a while.
    pub(super) fn move_back(&self, ip: &str, node: &NodeSpec) -> Result<(), String> {
        let began = Instant::now();
        loop {
            match self.switch_over(ip, Some(node)) {
                Ok(moved) if moved.owned_by(node).contains(&ip) => return Ok(()),
                Ok(_) => return Err("the move has failed".to_owned()),
                Err(why) if began.elapsed() >= SETTLE_TIMEOUT => return Err(why),
                Err(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}

/// Whether an error means that no founded cluster of this folder responds.
fn is_absent(error: &twinsite_api::ApiError) -> bool {
    is_out_of_reach(error) || error.reason == ErrorReason::NoSpec
}

async fn needed_tunnel(connection: &Connection) -> Option<DialRule> {
    let api = connection.node.api;
    if let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(api)).await {
        return None;
    }

    // A rule stays within one IP version.
    let (via, length) = match (api.ip(), connection.tunnel) {
        (IpAddr::V6(_), IpAddr::V4(tunnel)) => (tunnel.to_ipv6_mapped().into(), 128),
        (_, tunnel) => (tunnel, 32),
    };
    Some(DialRule {
        prefix: format!("{}/{length}", api.ip()).parse().ok()?,
        via: format!("{via}/{length}").parse().ok()?,
    })
}

impl Snapshot {
    fn severity(&self) -> v1::Severity {
        let headline = self.health.headline.as_ref();
        headline.map_or(v1::Severity::Unknown, v1::Headline::severity)
    }

    /// Whether the cluster lacks only upstreams that have never been started.
    pub(super) fn awaits_start(&self) -> bool {
        matches!(&self.health.problems[..], [only] if only.awaits_start)
    }

    /// Returns the worst problem with its remedy, or else the headline.
    fn summary(&self) -> String {
        let mut problems = self.health.problems.iter();
        match (problems.find(|it| !it.awaits_start), &self.health.headline) {
            (Some(problem), _) => format!("{}. {}", problem.title, problem.remedy),
            (None, Some(headline)) => format!("{}.", headline.text),
            (None, None) => "its health is unknown.".to_owned(),
        }
    }

    fn running_move(&self) -> Option<String> {
        let mut ips = self.state.floating_ips.iter();
        let moving = ips.find(|ip| ip.operation.is_some())?;
        Some(format!("{} is still moving", moving.name))
    }

    /// Returns the names of the addresses that a node owns.
    pub(super) fn owned_by(&self, node: &NodeSpec) -> Vec<&str> {
        let is_owner = |owner: &v1::Owner| owner.node_name == node.name.as_str();
        let ips = self.state.floating_ips.iter();
        ips.filter(|ip| ip.owner.as_ref().is_some_and(is_owner))
            .map(|ip| ip.name.as_str())
            .collect()
    }

    /// Returns an obstacle while the clients of an address that can move may arrive at a node.
    pub(super) fn clients_at(&self, node: &NodeSpec) -> Option<String> {
        let mut ips = self.state.floating_ips.iter().filter(|ip| !ip.fixed);
        let reaching: Vec<_> = self.health.addresses_reaching(node.id.0).collect();
        let ip = ips.find(|ip| reaching.contains(&ip.name.as_str()))?;
        Some(format!("the clients of {} may still arrive there", ip.name))
    }

    /// Returns the warning that a node's restart must wait for a provider's route. An owner gets
    /// none, because its address is moved away first.
    pub(super) fn restart_delay(&self, node: &NodeSpec) -> Option<String> {
        let why = self.clients_at(node)?;
        let is_former_owner = self.owned_by(node).is_empty();
        is_former_owner.then(|| format!("{} cannot restart now: {why}", node.name))
    }

    /// Returns an obstacle while a node has not reported to the leader.
    pub(super) fn silence_of(&self, node: &NodeSpec) -> Option<String> {
        let mut members = self.health.members.iter();
        let is_heard = members.any(|member| member.id == node.id.0 && member.heard == Some(true));
        (!is_heard).then(|| format!("{} does not report to the leader", node.name))
    }

    /// Returns the reason why a node must not stop now.
    pub(super) fn need_for(&self, node: &NodeSpec) -> Option<String> {
        if node.kind.votes() && self.health.tolerated_failures() == 0 {
            return Some("the quorum needs this node".to_owned());
        }
        self.running_move()
    }

    /// Returns a way in which the cluster is worse than `before`, when a node's process was
    /// replaced.
    pub(super) fn loss_since(&self, before: &Self, node: &NodeSpec) -> Option<String> {
        if self.incarnation(node) == before.incarnation(node) {
            return Some("its new process has not joined".to_owned());
        }
        if self.health.tolerated_failures() < before.health.tolerated_failures() {
            return Some("the cluster tolerates fewer failures than before".to_owned());
        }
        if before.has_redis_replica() && !self.has_redis_replica() {
            return Some("the primary Redis has no replica".to_owned());
        }
        if let (None, Some(why)) = (before.inability(node), self.inability(node)) {
            return Some(why.to_owned());
        }
        if self.severity() == v1::Severity::Critical && before.severity() != self.severity() {
            return Some(self.summary());
        }
        self.silence_of(node).or_else(|| self.running_move())
    }

    fn incarnation(&self, node: &NodeSpec) -> Option<&str> {
        let known = self.state.nodes.iter().find(|it| it.id == node.id.0)?;
        Some(&known.incarnation)
    }

    fn has_redis_replica(&self) -> bool {
        let primary = self.state.redis.as_ref().and_then(|it| it.primary.as_ref());
        primary.is_some_and(|primary| primary.paired)
    }

    /// Returns the reason why a node cannot serve an address.
    fn inability(&self, node: &NodeSpec) -> Option<&str> {
        let mut unable = self.health.truths.iter().flat_map(|truth| &truth.unable);
        Some(&unable.find(|it| it.node == node.id.0)?.why)
    }
}

/// Whether a node has ever run as a member.
pub(super) fn has_started(state: &v1::State, node: &NodeSpec) -> bool {
    let mut nodes = state.nodes.iter();
    nodes.any(|known| known.id == node.id.0 && !known.version.is_empty())
}

/// Refuses a specification whose nodes are not the cluster's members.
pub(super) fn require_members(
    agreed: &ClusterSpec,
    spec: &ClusterSpec,
    folder: &ClusterFolder,
) -> Result<(), CliError> {
    let members = |spec: &ClusterSpec| -> BTreeSet<_> {
        spec.nodes.iter().map(|node| (node.id, node.peer)).collect()
    };
    if members(agreed) == members(spec) {
        return Ok(());
    }

    Err(CliError::Refused(folder.with_real_paths(&format!(
        "{} listed other nodes than the cluster has; run `twinsite backup`, which updates the \
         file, and change members with `twinsite members`",
        folder.spec_file().display()
    ))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_owner_is_held_back_while_a_provider_routes_clients_there() {
        let example = include_str!("../../../../../../deploy/example/cluster.toml");
        let spec = twinsite_model::spec::from_toml(example).unwrap();
        let [former, other, ..] = &spec.nodes[..] else {
            panic!("the example has several nodes");
        };

        let mut now = Snapshot {
            state: v1::State::default(),
            health: v1::ClusterHealth::default(),
        };
        now.state.floating_ips.push(v1::FloatingIpState {
            name: "public".to_owned(),
            ..Default::default()
        });
        now.health.truths.push(v1::FloatingIpTruth {
            floating_ip: "public".to_owned(),
            receivers: vec![former.id.0],
            ..Default::default()
        });
        assert!(now.clients_at(former).is_some());
        assert_eq!(now.clients_at(other), None);

        let warning = now.restart_delay(former).unwrap();
        assert!(warning.contains("cannot restart now"), "{warning}");
        now.state.floating_ips[0].owner = Some(v1::Owner {
            node_name: former.name.to_string(),
            ..Default::default()
        });
        assert_eq!(now.restart_delay(former), None);

        // A fixed entrance can go nowhere else.
        now.state.floating_ips[0].fixed = true;
        assert_eq!(now.clients_at(former), None);
    }
}
