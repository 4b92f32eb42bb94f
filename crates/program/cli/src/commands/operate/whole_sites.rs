//! `switchover --empty` and `--return`. Each step compares the state with the goal, so both can be
//! run again.

use super::sessions::set_drains;
use super::sessions_arguments::SessionsMoveArguments;
use super::tcp_servers::TcpServer;
use super::{media_nodes, moves, sessions_move};
use crate::commands::arguments::SwitchoverArguments;
use crate::commands::connect::connect;
use crate::commands::inspect::events::{operation_json, operation_text};
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::v1::r#move::To;
use twinsite_api::view::carrying;
use twinsite_api::{Client, v1};
use twinsite_controller::report::report_freshness;
use twinsite_model::spec::{self, AnnounceMode, FloatingIpSpec, HumanDuration, RouteSpec};
use twinsite_model::{ClusterSpec, MoveKind, NodeId, SiteName};

/// Period over which the remaining rooms move.
const ROOMS_MOVE_OVER: Duration = Duration::from_mins(1);
/// Time allowed for a change of the primary Redis, and the interval between two attempts.
const REDIS_TIMEOUT: Duration = Duration::from_secs(30);
const REDIS_INTERVAL: Duration = Duration::from_millis(500);
/// Time allowed for a move of the application, and the interval between two checks.
const APPLICATION_TIMEOUT: Duration = Duration::from_secs(15);
const APPLICATION_INTERVAL: Duration = Duration::from_millis(100);
/// Time allowed for DNS caches to expire, and the interval between two checks.
const CACHES_TIMEOUT: Duration = Duration::from_mins(10);
const CACHES_INTERVAL: Duration = Duration::from_secs(1);
/// The reason that the cluster records for each step of `--empty`.
const REASON: &str = "its site is emptied for maintenance";

pub(crate) async fn run(arguments: &SwitchoverArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.common.client)?;
    let spec =
        spec::stored_from_json(state(&client).await?.spec_json.as_bytes()).map_err(|error| {
            CliError::Refused(format!(
                "this program cannot read the cluster's specification ({error}); upgrade it"
            ))
        })?;
    let mut steps = Steps {
        client,
        spec: &spec,
        arguments,
        done: Vec::new(),
    };

    let last_line = if let Some(to) = &arguments.common.to {
        let to = serving_site(&spec, to)?;
        steps.empty(to).await?;
        let result = steps.report_other_users(to).await?;
        format!("{result}; `twinsite switchover --return` undoes that")
    } else {
        steps.restore().await?;
        "every site serves again".to_owned()
    };
    if arguments.common.client.json {
        output::json(&json!({ "steps": steps.done }))?;
    } else {
        output::line(&last_line)?;
    }
    Ok(Exit::Done)
}

async fn state(client: &Client) -> Result<v1::State, CliError> {
    Ok(client.state().await?.state.unwrap_or_default())
}

fn serving_site<'s>(spec: &'s ClusterSpec, name: &str) -> Result<&'s SiteName, CliError> {
    let sites = || {
        spec.sites
            .iter()
            .filter(|site| !site.witness)
            .map(|site| &site.name)
    };
    sites().find(|site| site.as_str() == name).ok_or_else(|| {
        let known: Vec<_> = sites().map(SiteName::as_str).collect();
        CliError::Usage(format!(
            "--to {name}: --empty needs the site that stays: {}",
            known.join(" or ")
        ))
    })
}

struct Steps<'a> {
    client: Client,
    spec: &'a ClusterSpec,
    arguments: &'a SwitchoverArguments,
    /// The steps so far, as JSON.
    done: Vec<Value>,
}

impl Steps<'_> {
    async fn empty(&mut self, to: &SiteName) -> Result<(), CliError> {
        let spec = self.spec;
        let (moving, closing): (Vec<_>, Vec<_>) = spec
            .service_ips()
            .partition(|ip| spec.owner_sites(ip).contains(&to));
        if let Some(ip) = closing.iter().find(|ip| !spec.may_close(ip)) {
            return Err(CliError::Refused(format!(
                "{to} may not own {}, and that address cannot close; nothing was changed. Add \
                 {to} to its `sites`",
                ip.name
            )));
        }

        let leaving = self.leaving_upstreams(to).await?;

        // This comes first, so that no participant of a moved room returns to a closing entrance.
        let began = Instant::now();
        let keeps_clients = !self.arguments.close;
        if keeps_clients {
            for ip in &closing {
                self.drain_entrance(ip).await?;
            }
        }

        // The participants of a moved room should return through the site that stays. But a call
        // whose media goes to the address would not outlast its move.
        let moves_media = spec
            .sites
            .iter()
            .any(|site| site.announce == AnnounceMode::Floating);
        if moves_media {
            self.empty_upstreams(to, &leaving).await?;
        }

        for ip in &moving {
            self.move_to(ip, to).await?;
            if ip.is_second_entrance() {
                self.open(ip).await?;
            }
        }

        let names: Vec<_> = moving.iter().filter(|ip| ip.is_name()).collect();
        for name in &names {
            self.wait_for_caches(name, to).await?;
        }

        if !moves_media {
            self.empty_upstreams(to, &leaving).await?;
        }
        if spec.policy.one_site {
            self.wait_for_application(to).await?;
        }
        if keeps_clients && !names.is_empty() {
            let others = spec.nodes.iter().filter(|node| node.site != *to);
            for node in others.filter(|node| node.kind.may_own()) {
                self.wait_until_unused(node.id.0, began).await;
            }
        }

        for ip in closing {
            if keeps_clients {
                self.wait_for_clients(ip, began).await?;
            }
            self.client
                .set_entrance(ip.name.as_str(), false, REASON)
                .await?;
            self.note(
                &format!("{} is closed", ip.name),
                json!({ "closed": ip.name }),
            )?;
        }

        self.require_no_clients_outside(to).await?;
        self.move_redis(to).await?;
        let leaves = |member: &&v1::Member| {
            spec.node(NodeId(member.id))
                .is_some_and(|node| node.site != *to)
        };
        for member in self.client.judged_members().await?.iter().filter(leaves) {
            if let Some(count) = member.carried_connections.filter(|count| *count > 0) {
                let line = format!(
                    "{} {}; a client reconnects when that host stops",
                    member.name,
                    carrying(count)
                );
                self.note(&line, json!({ "node": member.name, "connections": count }))?;
            }
        }

        Ok(())
    }

    /// Waits until the drains have made the cluster move an application with `one_site`.
    async fn wait_for_application(&mut self, to: &SiteName) -> Result<(), CliError> {
        let deadline = Instant::now() + APPLICATION_TIMEOUT;
        loop {
            let site = state(&self.client).await?.application_site;
            if site == to.as_str() {
                let line = format!("the application runs at {to}");
                return self.note(&line, json!({ "application_site": to }));
            }

            if Instant::now() >= deadline {
                return Err(CliError::Refused(format!(
                    "the application stays at {site}, because a route would fail at {to}; see \
                     `twinsite upstream list`, then run this again"
                )));
            }
            sleep(APPLICATION_INTERVAL).await;
        }
    }

    /// Waits until no DNS cache should name a node outside the site `to`, for at most
    /// `CACHES_TIMEOUT` or `--within`.
    async fn wait_for_caches(
        &mut self,
        name: &FloatingIpSpec,
        to: &SiteName,
    ) -> Result<(), CliError> {
        let spec = self.spec;
        let reaches_others = |health: &v1::ClusterHealth| {
            let others = spec.nodes.iter().filter(|node| node.site != *to);
            let mut reaching = others.flat_map(|node| health.addresses_reaching(node.id.0));
            reaching.any(|ip| ip == name.name.as_str())
        };

        let deadline = Instant::now() + self.arguments.within.0.max(CACHES_TIMEOUT);
        let mut is_noted = false;
        while Instant::now() < deadline {
            // The wait must outlast an election.
            let health = self.client.state().await.ok().and_then(|it| it.health);
            if health.is_some_and(|health| !reaches_others(&health)) {
                break;
            }

            if !std::mem::replace(&mut is_noted, true) {
                let line = format!("waiting for the TTL of {}", name.label());
                self.note(&line, json!({ "cached": name.name }))?;
            }
            sleep(CACHES_INTERVAL).await;
        }
        Ok(())
    }

    /// Refuses to go on while a provider may route clients to another site. An address may have had
    /// its owner at `to` already, from a move that failed.
    async fn require_no_clients_outside(&self, to: &SiteName) -> Result<(), CliError> {
        let health = self.client.state().await?.health.unwrap_or_default();
        for node in self.spec.nodes.iter().filter(|node| node.site != *to) {
            if let Some(ip) = health.addresses_reaching(node.id.0).next() {
                return Err(CliError::Refused(format!(
                    "the clients of {ip} may still arrive at {}; see `twinsite status`, then run \
                     this again",
                    node.name
                )));
            }
        }
        Ok(())
    }

    /// Notes the media nodes and the servers of TCP routes that may stay in use at the emptied
    /// sites. Returns a summary of what serves.
    async fn report_other_users(&mut self, to: &SiteName) -> Result<String, CliError> {
        let upstreams = state(&self.client).await?.upstreams;
        let media = media_nodes::left_behind(self.spec, &upstreams, to);
        for line in &media {
            self.note(line, json!({ "media": line }))?;
        }

        let servers = TcpServer::left_behind(self.spec, &upstreams, to);
        if servers.is_empty() && media.is_empty() {
            return Ok(format!("only {to} serves"));
        }
        if servers.is_empty() {
            return Ok(format!(
                "{to} serves, but calls may use media nodes elsewhere"
            ));
        }

        for server in &servers {
            let remedy = if server.is_primary {
                "; change the primary before you stop that site"
            } else {
                ""
            };
            self.note(
                &format!("{server}{remedy}"),
                json!({ "stays": server.json() }),
            )?;
        }
        Ok(format!("{to} serves, but still uses the TCP servers above"))
    }

    async fn restore(&mut self) -> Result<(), CliError> {
        let spec = self.spec;
        let upstreams = state(&self.client).await?.upstreams;

        for ip in spec.service_ips() {
            if let Some(why) = self.obstacle(ip).await? {
                return Err(CliError::Refused(format!(
                    "{} cannot serve: {why}; nothing was changed. Repair that first",
                    ip.name
                )));
            }
        }

        let draining: Vec<_> = upstreams
            .iter()
            .filter(|upstream| upstream.drain.is_some())
            .collect();
        if set_drains(&self.client, &draining, false).await?.is_some() {
            let names: Vec<_> = draining
                .iter()
                .map(|upstream| upstream.name.as_str())
                .collect();
            self.note(
                &format!("the drain of {} has ended", names.join(", ")),
                json!({ "undrained": names }),
            )?;
        }

        for ip in spec.service_ips() {
            self.open(ip).await?;
        }

        for ip in spec.service_ips() {
            if let Some(preferred) = spec.owner_sites(ip).first() {
                self.move_to(ip, preferred).await?;
            }
        }

        let site = state(&self.client).await?.application_site;
        if !site.is_empty() {
            let line = format!("the application stays at {site}");
            self.note(&line, json!({ "application_site": site }))?;
        }

        Ok(())
    }

    /// Returns why an entrance would not serve if it opened now.
    async fn obstacle(&self, ip: &FloatingIpSpec) -> Result<Option<String>, CliError> {
        if let Some(node) = &ip.node {
            let members = self.client.judged_members().await?;
            let is_heard = members
                .iter()
                .any(|member| member.name == node.as_str() && member.heard == Some(true));
            if !is_heard {
                return Ok(Some(format!("{node} is not heard")));
            }

            let health = self.client.state().await?.health.unwrap_or_default();
            let unable = health
                .truths
                .into_iter()
                .filter(|truth| truth.floating_ip == ip.name.as_str())
                .flat_map(|truth| truth.unable)
                .find(|unable| unable.node_name == node.as_str());
            if let Some(unable) = unable {
                return Ok(Some(unable.why));
            }
        }

        let closure = self.address(ip).await?.closure;
        Ok(closure
            .filter(|closure| !closure.manual)
            .map(|closure| closure.why))
    }

    async fn drain_entrance(&mut self, ip: &FloatingIpSpec) -> Result<(), CliError> {
        self.client.drain_entrance(ip.name.as_str(), REASON).await?;
        let line = format!(
            "{} refuses new clients; the present ones may stay for {}",
            ip.name, self.arguments.within
        );
        self.note(&line, json!({ "draining": ip.name }))
    }

    /// Waits until the node of a draining entrance carries no connection, or `--within` is over.
    async fn wait_for_clients(&self, ip: &FloatingIpSpec, began: Instant) -> Result<(), CliError> {
        if let Some(owner) = self.address(ip).await?.owner {
            self.wait_until_unused(owner.node, began).await;
        }
        Ok(())
    }

    async fn wait_until_unused(&self, node: u64, began: Instant) {
        let is_free = |member: &v1::Member| {
            let is_unused = member.carried_connections == Some(0) || member.heard == Some(false);
            member.id == node && is_unused
        };

        // An older report may be from before the drain, and would not count these connections.
        let interval = report_freshness(&self.spec.timing());
        while let Some(left) = self.arguments.within.0.checked_sub(began.elapsed()) {
            sleep(interval.min(left)).await;

            // A wait of hours must outlast an election.
            let members = self.client.judged_members().await;
            if members.is_ok_and(|members| members.iter().any(is_free)) {
                break;
            }
        }
    }

    /// Returns the upstreams of the other sites, if this one can take their clients.
    async fn leaving_upstreams(&self, to: &SiteName) -> Result<Vec<v1::UpstreamState>, CliError> {
        let upstreams = state(&self.client)
            .await?
            .upstreams
            .into_iter()
            .filter(|it| !it.tcp);
        let (staying, leaving): (Vec<_>, Vec<_>) = upstreams.partition(|it| it.site == to.as_str());
        if !leaving.is_empty()
            && staying
                .iter()
                .all(|upstream| upstream.verdict() != v1::Verdict::Healthy)
        {
            return Err(CliError::Refused(format!(
                "{to} has no healthy upstream that takes new clients; nothing was changed. See \
                 `twinsite upstream list`"
            )));
        }

        let has_media_nodes = |upstream: &&v1::UpstreamState| {
            let mut specs = self.spec.upstreams.iter();
            specs.any(|it| it.stands_for(&upstream.name) && !it.media_nodes.is_empty())
        };
        let room_servers: Vec<_> = staying.iter().filter(has_media_nodes).collect();
        if !room_servers.is_empty() && room_servers.iter().all(|it| it.lacks_media) {
            return Err(CliError::Refused(format!(
                "{to} has no working media node; nothing was changed. See `twinsite upstream list`"
            )));
        }
        Ok(leaving)
    }

    async fn empty_upstreams(
        &mut self,
        to: &SiteName,
        leaving: &[v1::UpstreamState],
    ) -> Result<(), CliError> {
        if leaving.is_empty() {
            return Ok(());
        }

        let within = self.arguments.within;
        if !self.spec.routes.iter().any(RouteSpec::has_rooms) {
            set_drains(&self.client, &leaving.iter().collect::<Vec<_>>(), true).await?;

            let names: Vec<_> = leaving
                .iter()
                .map(|upstream| upstream.name.as_str())
                .collect();
            return self.note(
                &format!("no new clients go to {}", names.join(", ")),
                json!({ "drained": names }),
            );
        }

        let client = self.arguments.common.client.clone();
        let arguments = SessionsMoveArguments {
            client,
            to: to.clone(),
            within,
            over: HumanDuration(ROOMS_MOVE_OVER),
        };
        let rooms = sessions_move::evacuate(&arguments).await?;
        if rooms.left > 0 {
            return Err(CliError::Refused(rooms.text(to)));
        }
        self.note(&rooms.text(to), json!({ "rooms": rooms.json() }))
    }

    async fn address(&self, ip: &FloatingIpSpec) -> Result<v1::FloatingIpState, CliError> {
        let addresses = state(&self.client).await?.floating_ips;
        Ok(addresses
            .into_iter()
            .find(|known| known.name == ip.name.as_str())
            .unwrap_or_default())
    }

    async fn open(&mut self, ip: &FloatingIpSpec) -> Result<(), CliError> {
        if self.address(ip).await?.closure.is_none() {
            return Ok(());
        }
        self.client.set_entrance(ip.name.as_str(), true, "").await?;
        self.note(
            &format!("{} is open", ip.name),
            json!({ "opened": ip.name }),
        )
    }

    async fn move_to(&mut self, ip: &FloatingIpSpec, to: &SiteName) -> Result<(), CliError> {
        let shows_steps = !self.arguments.common.client.json;
        // An interrupted run may have begun the move.
        if let Some(running) = self.address(ip).await?.operation {
            moves::ended(
                &self.client,
                twinsite_model::OperationId(running.id),
                shows_steps,
            )
            .await?;
        }

        if ip.is_fixed()
            || self
                .address(ip)
                .await?
                .owner
                .is_some_and(|owner| owner.site == to.as_str())
        {
            return Ok(());
        }

        let wanted = v1::Move {
            floating_ip: ip.name.to_string(),
            to: Some(To::Site(to.to_string())),
            overrides: self.arguments.common.overrides.clone(),
            plan_only: false,
            close: self.arguments.close,
        };
        let Some(id) = self
            .client
            .move_ip(MoveKind::Switchover, wanted)
            .await?
            .operation
        else {
            return Ok(());
        };

        let operation = moves::ended(&self.client, id, shows_steps).await?;
        self.note(
            &operation_text(&operation),
            json!({ "moved": operation_json(&operation) }),
        )?;
        if operation.outcome() == v1::Outcome::Verified {
            return Ok(());
        }

        let way_back = moves::way_back(&operation).map(|advice| format!("; {advice}"));
        Err(CliError::Refused(format!(
            "the move of {} is not verified{}; see `twinsite status`, then run this again",
            ip.name,
            way_back.unwrap_or_default()
        )))
    }

    async fn move_redis(&mut self, to: &SiteName) -> Result<(), CliError> {
        let mut nodes = self.spec.nodes.iter();
        let Some(node) =
            nodes.find(|node| node.site == *to && self.spec.redis_server(node.id).is_some())
        else {
            return Ok(());
        };

        let deadline = Instant::now() + REDIS_TIMEOUT;
        loop {
            let primary = state(&self.client)
                .await?
                .redis
                .and_then(|redis| redis.primary);
            if let Some(primary) = primary.filter(|primary| primary.site == to.as_str()) {
                let line = format!("the primary Redis is beside {}", primary.node_name);
                return self.note(&line, json!({ "redis_primary": primary.node_name }));
            }

            // The cluster refuses while a change runs, and it begins one itself after a move.
            let refusal = self.client.switch_redis(node.id, REASON).await.err();
            if Instant::now() >= deadline {
                let why = refusal.map_or_else(
                    || "see `twinsite redis show`".to_owned(),
                    |error| error.message,
                );
                return Err(CliError::Refused(format!(
                    "the primary Redis is not at {to} yet: {why}"
                )));
            }
            sleep(REDIS_INTERVAL).await;
        }
    }

    fn note(&mut self, line: &str, step: Value) -> Result<(), CliError> {
        self.done.push(step);
        if self.arguments.common.client.json {
            Ok(())
        } else {
            output::line(line)
        }
    }
}
