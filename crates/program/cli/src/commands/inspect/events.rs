//! `events` and `watch`: past moves and outages, and live changes.

use super::quorum::read;
use crate::commands::arguments::{QueryArguments, WatchArguments};
use crate::commands::connect::connect;
use crate::error::{CliError, Exit};
use crate::{format, output};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use twinsite_api::convert::event_to_pb;
use twinsite_api::describe::{NodeNames, describe_event};
use twinsite_api::json::event_fields;
use twinsite_api::view::outage_length;
use twinsite_api::{Client, WatchMessage, v1};
use twinsite_diagnostics::one_line;
use twinsite_drill::cluster_api::DrillEvent;
use twinsite_model::{Event, Revision, WallTime};

/// Formats a change as one line.
pub(crate) fn line(names: &NodeNames, item: &DrillEvent) -> String {
    format!(
        "{}  r{:<6} {}",
        item.at,
        item.revision,
        describe_event(names, &item.event)
    )
}

/// `twinsite watch`.
pub(crate) async fn watch(arguments: &WatchArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let mut names = match client.state().await {
        Ok(answer) => answer.state.as_ref().map(NodeNames::of).unwrap_or_default(),
        Err(_) => NodeNames::default(),
    };

    let mut messages = client.watch(arguments.since.map(Revision)).await?;
    let mut had_quorum = true;

    while let Some(message) = messages.recv().await {
        let is_first_warning =
            std::mem::replace(&mut had_quorum, message != WatchMessage::NoQuorum);
        if let WatchMessage::Change { events, .. } = &message {
            names.follow(&client, events).await;
        }

        match message {
            WatchMessage::Snapshot(state) => {
                names = NodeNames::of(&state);
                if arguments.client.json {
                    output::json(&json!({ "snapshot": { "revision": state.revision } }))?;
                } else {
                    output::line(&format!(
                        "{}  r{:<6} watching",
                        format::time(state.wall_ms),
                        state.revision
                    ))?;
                }
            }
            WatchMessage::Change {
                revision,
                at,
                events,
            } if arguments.client.json => {
                let events: Vec<_> = events
                    .iter()
                    .map(|event| event_json(&names, event))
                    .collect();
                output::json(
                    &json!({ "revision": revision.0, "at": at.to_string(), "events": events }),
                )?;
            }
            WatchMessage::Change {
                revision,
                at,
                events,
            } => print(&names, revision, at, events)?,
            WatchMessage::Bookmark(revision) if arguments.client.json => {
                output::json(&json!({ "bookmark": { "revision": revision.0 } }))?;
            }
            WatchMessage::NoQuorum if is_first_warning => {
                anstream::eprintln!(
                    "NO QUORUM at the watched node: changes are delayed until a node with a \
                     quorum responds"
                );
            }
            WatchMessage::Bookmark(_) | WatchMessage::NoQuorum => {}
        }
    }

    Err(CliError::Unreachable(
        "the watch ended: this certificate is no longer authorised".to_owned(),
    ))
}

fn print(
    names: &NodeNames,
    revision: Revision,
    at: WallTime,
    events: Vec<Event>,
) -> Result<(), CliError> {
    for event in events {
        output::escaped(&line(
            names,
            &DrillEvent {
                revision,
                at,
                event,
            },
        ))?;
    }
    Ok(())
}

fn event_json(names: &NodeNames, event: &Event) -> Value {
    let kind = format!("{event:?}");
    let kind = kind
        .split([' ', '(', '{'])
        .next()
        .unwrap_or_default()
        .to_owned();
    let mut value = json!({ "type": kind, "text": describe_event(names, event) });
    if let Some((kind, fields)) = event_fields(&event_to_pb(names, event)) {
        value["kind"] = json!(kind);
        value["fields"] = fields;
    }

    if let Event::OwnerChanged { ip, owner } = event {
        value["floating_ip"] = json!(ip.as_str());
        value["owner"] =
            json!({ "node": names.name(owner.node), "token": owner.token.to_string() });
    }

    value
}

/// `twinsite events`.
pub(crate) async fn list(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let fetch = async |client: &Client| Ok((client.history().await?, client.state().await?.state));
    let ((history, state), exit) = read(&client, fetch).await?;
    let v1::ListOperationsResponse {
        operations,
        outages,
        ..
    } = history;

    if arguments.client.json {
        output::json(&history_json(&operations, &outages))?;
        return Ok(exit);
    }

    let application_moves = state.unwrap_or_default().application_moves;
    if operations.is_empty() && application_moves.is_empty() {
        output::line("no moves yet")?;
    }

    let moves = operations
        .iter()
        .map(|operation| (began(operation), operation_text(operation)));
    let mut entries: Vec<_> = outages
        .iter()
        .map(|outage| (outage.began_ms, outage_text(outage)))
        .chain(moves)
        .chain(
            application_moves
                .iter()
                .map(|made| (made.at_ms, application_move_text(made))),
        )
        .collect();
    entries.sort_by_key(|(at, _)| *at);
    for (_, text) in entries {
        output::escaped(&text)?;
    }
    Ok(exit)
}

fn began(operation: &v1::Operation) -> u64 {
    operation.steps.first().map_or(0, |step| step.started_ms)
}

/// Returns the moves, and puts each outage into one of them. Scripts rely on a list in which every
/// entry is a move.
///
/// An outage goes to the last move of its address that began before the outage ended. An older
/// outage goes to the oldest move.
fn history_json(operations: &[v1::Operation], outages: &[v1::Outage]) -> Value {
    let move_of = |outage: &v1::Outage| {
        let of_address = operations
            .iter()
            .filter(|operation| operation.floating_ip == outage.floating_ip);
        let earlier = of_address
            .clone()
            .filter(|operation| outage.ended_ms == 0 || began(operation) <= outage.ended_ms);
        let found = earlier.max_by_key(|operation| operation.id);
        found.or_else(|| of_address.min_by_key(|operation| operation.id))
    };

    let mut by_move = BTreeMap::<_, Vec<_>>::new();
    for outage in outages {
        let id = move_of(outage).map(|operation| operation.id);
        by_move.entry(id).or_default().push(outage_json(outage));
    }

    let entries = operations.iter().map(|operation| {
        let mut entry = operation_json(operation);
        entry["outages"] = json!(by_move.remove(&Some(operation.id)).unwrap_or_default());
        entry
    });
    entries.collect()
}

fn application_move_text(made: &v1::ApplicationMove) -> String {
    format!(
        "{}  the application moved to {}: {}",
        format::time(made.at_ms),
        one_line(&made.to),
        one_line(&made.why)
    )
}

fn outage_text(outage: &v1::Outage) -> String {
    let length = if outage.ended_ms == 0 {
        "and still is".to_owned()
    } else {
        format!(
            "for {}",
            outage_length(outage.length_ms(0), outage.at_least)
        )
    };
    format!(
        "{}  {} was DOWN {length}: {}",
        format::time(outage.began_ms),
        outage.subject(),
        one_line(&outage.cause)
    )
}

pub(crate) fn outage_json(outage: &v1::Outage) -> Value {
    let route = outage.route.as_ref().map(|route| match route {
        v1::outage::Route::HttpRoute(name) => json!({ "kind": "http", "name": name }),
        v1::outage::Route::TcpRoute(name) => json!({ "kind": "tcp", "name": name }),
        v1::outage::Route::Program(_) => json!({ "kind": "program", "name": null }),
    });
    json!({
        "floating_ip": outage.floating_ip,
        "route": route,
        "began_ms": outage.began_ms,
        "ended_ms": (outage.ended_ms > 0).then_some(outage.ended_ms),
        "at_least": outage.at_least,
        "cause": outage.cause,
    })
}

/// Formats a move with its reason and the duration of each step.
pub(crate) fn operation_text(operation: &v1::Operation) -> String {
    let from = operation
        .from
        .as_ref()
        .map_or("nobody", |owner| owner.node_name.as_str());
    let by = if operation.by.is_empty() {
        String::new()
    } else {
        format!(" by {}", operation.by)
    };

    let mut text = format!(
        "{}  {} {} of {}: {from} -> {} ({}{by}), {}",
        format::time(began(operation)),
        operation.title(),
        operation.id,
        operation.floating_ip,
        operation.target_name,
        format::reason(operation.reason()),
        format::outcome(operation.outcome()),
    );

    if operation.outage_ms == Some(0) {
        text.push_str("\n    outage   none");
    } else if let Some(outage) = operation.outage_ms {
        let bound = if operation.outage_at_least {
            "at least "
        } else {
            ""
        };
        text.push_str(&format!("\n    outage   {bound}{outage} ms"));
        if operation.detection_ms > 0 {
            let detection = operation.detection_ms.min(outage);
            text.push_str(&format!(
                ", of which {detection} ms until the fault was certain"
            ));
        }
    } else if operation.outcome() == v1::Outcome::Unverified && operation.from.is_some() {
        text.push_str("\n    outage   unknown");
    }

    for line in &operation.evidence {
        text.push_str(&format!("\n    saw      {line}"));
    }

    for step in &operation.steps {
        // The last step of a move may have no end of its own.
        let finished = if step.finished_ms > 0 {
            step.finished_ms
        } else {
            operation.ended_ms
        };
        let took = finished.checked_sub(step.started_ms);
        let took = took.map_or_else(|| "...".to_owned(), |took| format!("{took} ms"));
        let result = format::result(step.result());
        text.push_str(&format!(
            "\n    {:<9}{took:>8}  {result:<9} {}",
            format::step(step.step()),
            step.detail
        ));
    }

    text
}

/// Formats a move as JSON.
pub(crate) fn operation_json(operation: &v1::Operation) -> Value {
    let steps = operation.steps.iter().map(|step| {
        json!({
            "step": format::step(step.step()),
            "started_ms": step.started_ms,
            "finished_ms": (step.finished_ms > 0).then_some(step.finished_ms),
            "result": format::result(step.result()),
            "detail": step.detail,
        })
    });

    json!({
        "id": operation.id,
        "floating_ip": operation.floating_ip,
        "kind": format::kind(operation.kind()),
        "reason": format::reason(operation.reason()),
        "planned": operation.planned,
        "detection_ms": operation.detection_ms,
        "outage_ms": operation.outage_ms,
        "outage_at_least": operation.outage_at_least,
        "evidence": operation.evidence,
        "from": operation.from.as_ref().map(|owner| owner.node_name.clone()),
        "to": operation.target_name,
        "by": operation.by,
        "overrides": operation.overrides,
        "fence": format::fence(operation.fence()),
        "token": operation.token.as_ref().map(|token| format::token(Some(token))),
        "outcome": format::outcome(operation.outcome()),
        "ended_ms": (operation.ended_ms > 0).then_some(operation.ended_ms),
        "steps": steps.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_outage_is_in_exactly_one_move_of_its_address() {
        let moves = [(1, "public", 100), (2, "public", 200), (3, "other", 210)];
        let operations = moves.map(|(id, ip, started_ms)| v1::Operation {
            id,
            floating_ip: ip.to_owned(),
            steps: vec![v1::StepRecord {
                started_ms,
                ..Default::default()
            }],
            ..Default::default()
        });
        let times = [(10, 20), (150, 160), (190, 220), (300, 0)];
        let outages = times.map(|(began_ms, ended_ms)| v1::Outage {
            floating_ip: "public".to_owned(),
            began_ms,
            ended_ms,
            ..Default::default()
        });

        let history = history_json(&operations, &outages);
        let starts = |entry: &Value| -> Vec<_> {
            let outages = entry["outages"].as_array().unwrap().iter();
            outages.map(|it| it["began_ms"].as_u64().unwrap()).collect()
        };
        let starts: Vec<_> = history.as_array().unwrap().iter().map(starts).collect();
        assert_eq!(starts, [vec![10, 150], vec![190, 300], vec![]]);
    }
}
