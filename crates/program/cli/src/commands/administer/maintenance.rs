//! Commands for work on a host: `twinsite reload` and `twinsite members wait`.

use super::retire::ASK_EVERY;
use crate::commands::arguments::ReloadArguments;
use crate::commands::connect::{connect, stored_spec};
use crate::commands::operate::maintenance_arguments::WaitArguments;
use crate::commands::operate::media_nodes;
use crate::commands::operate::sessions_move::PARTICIPANTS_KNOWN_AFTER;
use crate::commands::outcome::node_id;
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::json;
use tokio::time::{Instant, sleep};
use twinsite_api::{Client, v1};
use twinsite_model::{ClusterSpec, NodeId};
use twinsite_node::tasks::Reloaded;

/// `twinsite reload`.
pub(crate) async fn reload(arguments: &ReloadArguments) -> Result<Exit, CliError> {
    let Reloaded { pid, connections } = twinsite_node::tasks::reload(&arguments.config).await?;
    output::line(&format!(
        "the node runs as process {pid}; the former process keeps {connections} connections"
    ))?;
    Ok(Exit::Done)
}

/// `twinsite members wait`.
pub(crate) async fn wait(arguments: &WaitArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let name = &arguments.node;
    let json = arguments.client.json;
    let node = node_id(&client, name).await?.0;
    let began = Instant::now();

    let mut printed = None;
    loop {
        // A wait of hours must outlast an election.
        let load = HostLoad::ask(&client, node).await;
        let load = load.unwrap_or(HostLoad::Unknown);

        let is_late = arguments
            .timeout
            .is_some_and(|timeout| began.elapsed() >= *timeout);
        let is_final = is_late
            || matches!(
                load,
                HostLoad::Carries(0)
                    | HostLoad::Owns(_)
                    | HostLoad::Entrance(_)
                    | HostLoad::Application
            );
        if json && is_final {
            let carried = if let HostLoad::Carries(count) = load {
                Some(count)
            } else {
                None
            };
            output::json(&json!({
                "node": name,
                "carried_connections": carried,
                "free": carried == Some(0),
            }))?;
        } else if !json && printed.replace(load.clone()).as_ref() != Some(&load) {
            output::line(&format!("{name} {load}"))?;
        }

        if load == HostLoad::Carries(0) {
            warn_of_reboot(&client, name, node).await;
        }
        if is_final {
            return Ok(if load == HostLoad::Carries(0) {
                Exit::Done
            } else {
                Exit::Refused
            });
        }
        sleep(ASK_EVERY).await;
    }
}

/// Says what the reboot of a free host would still cost.
async fn warn_of_reboot(client: &Client, name: &impl std::fmt::Display, node: u64) {
    let v1::GetStateResponse { state, health, .. } = client.state().await.unwrap_or_default();
    if health.is_some_and(|health| is_needed_for_quorum(&health, node)) {
        anstream::eprintln!(
            "warning: the quorum needs {name}. While it is off, no failover is possible. An \
             owner with a long lease then serves for 15 minutes; `twinsite status` shows that \
             lease. Any other owner loses the managed Redis, new rooms and an address on a shared \
             network. First repair the voters that `twinsite status` names"
        );
    }

    let state = state.unwrap_or_default();
    if let Ok(spec) = stored_spec(&state.spec_json)
        && let Some(warning) = media_nodes::unknown_use(&spec, &state.upstreams)
    {
        anstream::eprintln!("warning: {warning}");
    }
}

fn is_needed_for_quorum(health: &v1::ClusterHealth, node: u64) -> bool {
    let mut members = health.members.iter();
    let votes = members.any(|member| member.id == node && member.votes);
    votes && health.tolerated_failures() == 0
}

/// The work that a reboot of a host would interrupt.
#[derive(Debug, Clone, PartialEq, Eq)]
enum HostLoad {
    Owns(String),
    /// The host has a fixed entrance, which no operator has closed.
    Entrance(String),
    /// An application with `one_site` may run on the host.
    Application,
    Moving(String),
    /// A provider may still route the clients of this address to the host.
    Receives(String),
    Carries(u32),
    /// A media node on the host may carry the calls of this many rooms.
    Calls(usize),
    Unknown,
}

impl HostLoad {
    async fn ask(client: &Client, node: u64) -> Result<Self, CliError> {
        let response = client.state().await?;
        let load = Self::of(&response, node);

        // This program may be too old for the specification.
        let state = response.state.unwrap_or_default();
        let spec = stored_spec(&state.spec_json).ok();
        let runs_application = |spec| may_run_application(spec, &state.application_site, node);
        if spec.as_ref().is_some_and(runs_application) {
            return Ok(Self::Application);
        }

        let users = spec.as_ref().and_then(|spec| {
            let host = spec.node(NodeId(node))?;
            Some(media_nodes::users_of_host(spec, host))
        });
        let users = users.unwrap_or_default();
        if load != Self::Carries(0) || users.is_empty() {
            return Ok(load);
        }

        let is_call = |room: &&v1::RoomPin| {
            room.participants > 0 && users.iter().any(|it| it.stands_for(&room.upstream))
        };

        // A call may not be counted yet, so only a lasting zero is certain.
        let began = Instant::now();
        loop {
            let is_certain = began.elapsed() >= PARTICIPANTS_KNOWN_AFTER;
            match client.pins().await?.iter().filter(is_call).count() {
                0 if is_certain => return Ok(load),
                0 => sleep(ASK_EVERY).await,
                count => return Ok(Self::Calls(count)),
            }
        }
    }

    fn of(response: &v1::GetStateResponse, node: u64) -> Self {
        let ips = || response.state.iter().flat_map(|state| &state.floating_ips);
        // The former owner of a routed address serves until the provider has switched.
        if let Some(ip) = ips().find(|ip| ip.operation.is_some()) {
            return Self::Moving(ip.name.clone());
        }

        let owned = || ips().filter(|ip| ip.owner.as_ref().is_some_and(|it| it.node == node));
        // An automatic closure may end at any time.
        let stays_closed =
            |ip: &v1::FloatingIpState| ip.closure.as_ref().is_some_and(|it| it.manual);
        if let Some(ip) = owned().find(|ip| ip.fixed && !stays_closed(ip)) {
            return Self::Entrance(ip.name.clone());
        }
        if let Some(ip) = owned().find(|ip| !stays_closed(ip)) {
            return Self::Owns(ip.name.clone());
        }

        let health = response.health.iter();
        if let Some(ip) = health.flat_map(|it| it.addresses_reaching(node)).next() {
            return Self::Receives(ip.to_owned());
        }

        let member = response
            .health
            .iter()
            .flat_map(|health| &health.members)
            .find(|member| member.id == node);
        member
            .and_then(|member| member.carried_connections)
            .map_or(Self::Unknown, Self::Carries)
    }
}

fn may_run_application(spec: &ClusterSpec, application_site: &str, node: u64) -> bool {
    let Some(host) = spec.node(NodeId(node)) else {
        return false;
    };
    let mut upstreams = spec.http_upstreams();
    upstreams.any(|it| it.site.as_str() == application_site && spec.may_be_on_host(it, host))
}

impl std::fmt::Display for HostLoad {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Owns(ip) => write!(f, "owns {ip}; run `twinsite switchover` first"),
            Self::Entrance(ip) => write!(
                f,
                "serves the fixed entrance {ip}; run `twinsite switchover --to OTHER-SITE --empty` \
                 first"
            ),
            Self::Application => write!(
                f,
                "is at the site of the application; run `twinsite switchover --to OTHER-SITE \
                 --empty` first"
            ),
            Self::Moving(ip) => write!(f, "waits for the move of {ip}"),
            Self::Receives(ip) => write!(
                f,
                "may still get the clients of {ip}; `twinsite status` shows its route"
            ),
            Self::Carries(0) => write!(f, "carries no connection"),
            Self::Carries(count) => write!(f, "{}", twinsite_api::view::carrying(*count)),
            Self::Calls(rooms) => write!(
                f,
                "has a media node for the calls of {rooms} rooms; `twinsite sessions move` moves \
                 them"
            ),
            Self::Unknown => write!(f, "does not report to a leader"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the load of a host with one address and two connections.
    fn load(fixed: bool, closure: Option<v1::Closure>) -> HostLoad {
        let mut response = v1::GetStateResponse::default();
        let ip = v1::FloatingIpState {
            name: "second".to_owned(),
            owner: Some(v1::Owner {
                node: 3,
                ..v1::Owner::default()
            }),
            fixed,
            closure,
            ..v1::FloatingIpState::default()
        };
        let member = v1::Member {
            id: 3,
            carried_connections: Some(2),
            ..v1::Member::default()
        };
        response.state.get_or_insert_default().floating_ips.push(ip);
        response.health.get_or_insert_default().members.push(member);
        HostLoad::of(&response, 3)
    }

    #[test]
    fn a_former_owner_is_held_while_clients_may_arrive_there() {
        let mut response = v1::GetStateResponse::default();
        let health = response.health.get_or_insert_default();
        health.truths.push(v1::FloatingIpTruth {
            floating_ip: "public".to_owned(),
            receivers: vec![1],
            ..v1::FloatingIpTruth::default()
        });
        health.members.extend([1, 2].map(|id| v1::Member {
            id,
            carried_connections: Some(0),
            ..v1::Member::default()
        }));

        let receives = HostLoad::Receives("public".to_owned());
        assert_eq!(HostLoad::of(&response, 1), receives);
        assert_eq!(HostLoad::of(&response, 2), HostLoad::Carries(0));
    }

    #[test]
    fn a_fixed_entrance_holds_its_host_until_an_operator_closes_it() {
        let closure = |manual| v1::Closure {
            manual,
            ..v1::Closure::default()
        };
        let entrance = HostLoad::Entrance("second".to_owned());

        assert_eq!(load(false, None), HostLoad::Owns("second".to_owned()));
        assert_eq!(load(true, None), entrance);
        assert_eq!(load(true, Some(closure(false))), entrance);
        assert_eq!(load(true, Some(closure(true))), HostLoad::Carries(2));
    }
}
