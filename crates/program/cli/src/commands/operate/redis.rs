//! `twinsite redis`: shows or changes the primary of the managed Redis.

use super::redis_arguments::{RedisSubcommand, RedisSwitchArguments};
use crate::commands::arguments::QueryArguments;
use crate::commands::connect::connect;
use crate::commands::inspect::quorum::read;
use crate::commands::outcome::{done, node_id};
use crate::error::{CliError, Exit};
use crate::{format, output};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::convert::redis_loss;
use twinsite_api::{Client, v1};
use twinsite_model::Revision;
use twinsite_rooms::version_warning;

/// Time allowed for a switch, which may wait for a busy primary, and the pause between two queries.
const SWITCH_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn run(command: &RedisSubcommand) -> Result<Exit, CliError> {
    match command {
        RedisSubcommand::Show(arguments) => show(arguments).await,
        RedisSubcommand::Switch(arguments) => switch(arguments).await,
    }
}

async fn switch(arguments: &RedisSwitchArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let node = node_id(&client, &arguments.node).await?;
    let revision = client.switch_redis(node, &arguments.reason).await?;

    let redis = wait_for_switch(&client, revision).await?;
    let primary = redis.primary.unwrap_or_default();
    if primary.node != node.0 {
        return Err(CliError::Refused(format!(
            "the Redis beside {} did not take over, and the primary is beside {}; see `twinsite \
             redis show`",
            arguments.node, primary.node_name
        )));
    }

    let text = format!("the Redis beside {} is primary", primary.node_name);
    done(&arguments.client, revision, &text)
}

/// Returns the state after the end of the switch that began at `revision`.
async fn wait_for_switch(client: &Client, revision: Revision) -> Result<v1::Redis, CliError> {
    let deadline = Instant::now() + SWITCH_TIMEOUT;
    loop {
        // The switch outlasts a change of the leader, so a failed query is repeated.
        let error = match client.state().await {
            Ok(answer) => {
                let redis = answer
                    .state
                    .and_then(|state| state.redis)
                    .unwrap_or_default();
                if answer.revision >= revision.0 && redis.changing.is_none() {
                    return Ok(redis);
                }
                CliError::Refused(
                    "the switch of the primary Redis has not ended yet; see `twinsite redis show`"
                        .to_owned(),
                )
            }
            Err(error) => error.into(),
        };

        if Instant::now() >= deadline {
            return Err(error);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a change ended at the server process at which it began.
fn is_abandoned(change: &v1::RedisMove) -> bool {
    change.from == change.to && change.loss.is_none()
}

async fn show(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let (answer, exit) = read(&connect(&arguments.client)?, async |client| {
        client.state().await
    })
    .await?;
    let state = answer.state.unwrap_or_default();
    let v1::ClusterHealth {
        redis: servers,
        redis_problems: problems,
        ..
    } = answer.health.unwrap_or_default();
    let Some(redis) = &state.redis else {
        return Err(CliError::Usage(
            "this cluster manages no Redis: there is no [[redis.server]]; add it to \
             cluster.toml, and run `twinsite apply`"
                .to_owned(),
        ));
    };

    if arguments.client.json {
        let mut shown = redis_json(redis);
        shown["servers"] = servers.iter().map(server_json).collect();
        shown["problems"] = json!(problems);
        shown["warnings"] = json!(warnings(&servers));
        output::json(&shown)?;
        return Ok(exit);
    }
    output::line(&text(redis, &servers, &problems))?;
    Ok(exit)
}

/// Formats the primary, the servers and the past changes.
pub(crate) fn text(redis: &v1::Redis, servers: &[v1::RedisServer], problems: &[String]) -> String {
    let mut lines = vec![summary(redis, problems)];
    lines.extend(
        warnings(servers)
            .iter()
            .map(|warning| format!("  WARNING    {warning}")),
    );
    if !servers.is_empty() {
        lines.push(servers_text(servers));
    }

    if !redis.moves.is_empty() {
        let mut table = output::table(&["WHEN", "FROM", "TO", "TOOK", "MAY LACK", "WHY"]);
        for change in &redis.moves {
            let took = change.ended_ms.saturating_sub(change.began_ms);
            let loss = change
                .loss
                .as_ref()
                .map(|loss| redis_loss(loss).to_string());
            let why = if is_abandoned(change) {
                format!("ABANDONED, the primary stayed (begun: {})", change.why)
            } else {
                change.why.clone()
            };
            table.add_row([
                format::time(change.began_ms),
                change.from.clone(),
                change.to.clone(),
                format!("{took} ms"),
                loss.unwrap_or_else(|| "nothing".to_owned()),
                why,
            ]);
        }
        lines.push(table.to_string());
    }

    lines.join("\n")
}

/// Returns one line for each fault of a server that responds, and one if the versions differ.
fn warnings(servers: &[v1::RedisServer]) -> Vec<String> {
    let faults = servers.iter().flat_map(|server| {
        server
            .impairments
            .iter()
            .map(|why| format!("the Redis beside {}: {why}", server.node_name))
    });
    let versions = servers
        .iter()
        .map(|server| (server.node_name.as_str(), server.version.as_str()));
    faults.chain(version_warning(versions)).collect()
}

/// Formats each server as its local node currently sees it.
fn servers_text(servers: &[v1::RedisServer]) -> String {
    let mut table = output::table(&["BESIDE", "IS", "BEHIND", "KEYS"]);
    for server in servers {
        let is = match (server.primary, server.linked) {
            (true, true) => "primary",
            (true, false) => "primary, ALONE",
            (false, true) => "replica",
            (false, false) => "replica, NOT CONNECTED",
        };

        // Whole seconds, rounded up. The primary contacts a replica once per second.
        let silence = server
            .silence_ms
            .filter(|silence| *silence > 2_000)
            .map(|silence| silence / 1_000);
        let behind = match (server.behind_bytes, silence) {
            (None, _) => "-".to_owned(),
            (Some(bytes), None) => format!("{bytes} bytes"),
            (Some(bytes), Some(seconds)) => format!("{bytes} bytes, {seconds} s"),
        };

        table.add_row([
            server.node_name.clone(),
            is.to_owned(),
            behind,
            server.keys.to_string(),
        ]);
    }
    table.to_string()
}

fn server_json(server: &v1::RedisServer) -> Value {
    json!({
        "node": server.node_name,
        "primary": server.primary,
        "linked": server.linked,
        "behind_bytes": server.behind_bytes,
        "silence_ms": server.silence_ms,
        "keys": server.keys,
        "version": server.version,
        "impairments": server.impairments,
    })
}

/// Formats the primary, and one line for each unusable server.
pub(crate) fn summary(redis: &v1::Redis, problems: &[String]) -> String {
    let problems = problems
        .iter()
        .map(|problem| format!("\n  UNUSABLE   {problem}"));
    let primary = redis.primary.as_ref();
    let pending = primary
        .filter(|it| it.paired && it.synchronous_pending)
        .map(|_| {
            "\n  a failover can lose the last writes, until the upgrade is finished and \
         twinsite-redis-endpoint has restarted on each serving host"
                .to_owned()
        });
    std::iter::once(line(redis))
        .chain(pending)
        .chain(problems)
        .collect()
}

/// Formats the state of the primary as one line.
fn line(redis: &v1::Redis) -> String {
    let primary = redis.primary.as_ref().map_or_else(
        || "no Redis is primary yet".to_owned(),
        |primary| {
            let pair = match (primary.paired, primary.synchronous) {
                (true, true) => "with a replica, synchronous",
                (true, false) => "with a replica, asynchronous",
                (false, _) => "ALONE",
            };
            let token = format::token(primary.token.as_ref());
            let since = format::ago(primary.since_ms);
            format!(
                "primary on {} at {}, {pair} (token {token}, for {since})",
                primary.node_name, primary.site
            )
        },
    );

    match &redis.changing {
        Some(why) => format!("CHANGING, commands wait: {why}; last {primary}"),
        None => primary,
    }
}

/// Formats the Redis state as JSON.
pub(crate) fn redis_json(redis: &v1::Redis) -> Value {
    let primary = redis.primary.as_ref().map(|primary| {
        json!({
            "node": primary.node_name,
            "site": primary.site,
            "token": format::token(primary.token.as_ref()),
            "since_ms": primary.since_ms,
            "paired": primary.paired,
            "synchronous": primary.synchronous,
        })
    });

    let moves = redis.moves.iter().map(|change| {
        let may_lack = change.loss.as_ref().map(|loss| {
            let last_ms = loss.last_ns.map(|nanos| nanos / 1_000_000);
            json!({ "last_ms": last_ms, "bytes": loss.bytes })
        });
        json!({
            "token": format::token(change.token.as_ref()),
            "from": change.from,
            "to": change.to,
            "why": change.why,
            "abandoned": is_abandoned(change),
            "by": change.by,
            "began_ms": change.began_ms,
            "ended_ms": change.ended_ms,
            "may_lack": may_lack,
        })
    });
    json!({ "primary": primary, "changing": redis.changing, "moves": moves.collect::<Vec<_>>() })
}
