//! `twinsite sessions`: lists rooms, and moves them away from a site before maintenance.

use super::sessions_arguments::{SessionsArguments, SessionsCommand};
use super::sessions_move;
use crate::commands::arguments::ClientArguments;
use crate::commands::connect::connect;
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use crate::{format, output};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_api::{Client, v1};
use twinsite_model::{Revision, UpstreamName};

pub(crate) async fn run(arguments: &SessionsArguments) -> Result<Exit, CliError> {
    match &arguments.command {
        None => list(&arguments.client).await,
        Some(SessionsCommand::Move(arguments)) => sessions_move::run(arguments).await,
        Some(SessionsCommand::Stay(arguments)) => stay(&arguments.client).await,
    }
}

/// Drains or undrains the upstreams. Returns the revision of the last change. The drains have no
/// deadline, because that would end all connections at once.
pub(crate) async fn set_drains(
    client: &Client,
    upstreams: &[&v1::UpstreamState],
    draining: bool,
) -> Result<Option<Revision>, CliError> {
    let mut revision = None;
    for upstream in upstreams {
        let name = UpstreamName::new(upstream.name.as_str())
            .map_err(|why| CliError::Usage(why.to_string()))?;
        revision = Some(client.set_drain(&name, draining, None).await?);
    }
    Ok(revision)
}

/// Undrains all draining upstreams.
async fn stay(arguments: &ClientArguments) -> Result<Exit, CliError> {
    let client = connect(arguments)?;
    let answer = client.state().await?;
    let upstreams = answer.state.unwrap_or_default().upstreams;
    let draining: Vec<_> = upstreams
        .iter()
        .filter(|upstream| upstream.drain.is_some())
        .collect();
    let revision = set_drains(&client, &draining, false)
        .await?
        .unwrap_or(Revision(answer.revision));

    let names: Vec<_> = draining
        .iter()
        .map(|upstream| upstream.name.as_str())
        .collect();
    let text = match names[..] {
        [] => "no instance drains: every instance takes new rooms".to_owned(),
        _ => format!(
            "{} take new rooms again; moved rooms are not moved back",
            names.join(", ")
        ),
    };
    done(arguments, revision, &text)
}

async fn list(arguments: &ClientArguments) -> Result<Exit, CliError> {
    let client = connect(arguments)?;
    let pins = client.pins().await?;
    let nodes = client.connections().await?;

    let key = |room: &[u8]| data_encoding::HEXLOWER.encode(room);

    if arguments.json {
        let rooms = pins.iter().map(|pin| {
            let token = format::token(pin.token.as_ref());
            json!({
                "room": key(&pin.room),
                "upstream": pin.upstream,
                "participants": pin.participants,
                "token": token,
            })
        });

        let nodes = nodes.iter().map(|node| {
            let upstreams: BTreeMap<_, _> = node
                .upstreams
                .iter()
                .map(|upstream| (&upstream.upstream, upstream.connections))
                .collect();
            json!({ "node": node.node_name, "rooms": node.rooms, "connections": upstreams })
        });
        let rooms: Vec<_> = rooms.collect();
        let nodes: Vec<_> = nodes.collect();
        output::json(&json!({ "rooms": rooms, "nodes": nodes }))?;
        return Ok(Exit::Done);
    }

    let mut rooms_at = BTreeMap::<&str, u32>::new();
    for pin in &pins {
        *rooms_at.entry(&pin.upstream).or_default() += 1;
    }

    let mut connections_to = BTreeMap::<&str, u32>::new();
    for upstream in nodes.iter().flat_map(|node| &node.upstreams) {
        *connections_to.entry(&upstream.upstream).or_default() += upstream.connections;
    }

    let mut table = output::table(&["UPSTREAM", "ROOMS", "CONNECTIONS"]);
    let names: BTreeSet<_> = rooms_at
        .keys()
        .chain(connections_to.keys())
        .copied()
        .collect();

    for name in names {
        let count =
            |counts: &BTreeMap<&str, u32>| counts.get(name).copied().unwrap_or(0).to_string();
        table.add_row([name.to_owned(), count(&rooms_at), count(&connections_to)]);
    }
    output::line(&format!(
        "{} rooms are known (by hash; names are never stored)\n\n{table}",
        pins.len()
    ))?;
    Ok(Exit::Done)
}
