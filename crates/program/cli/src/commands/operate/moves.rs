//! `switchover`, `failover` and `abort`: plans, starts, follows and aborts manual moves.

use super::tcp_servers::TcpServer;
use crate::commands::arguments::{AbortArguments, MoveArguments};
use crate::commands::connect::{connect, stored_spec};
use crate::commands::inspect::events::{operation_json, operation_text};
use crate::commands::inspect::explain::rule_json;
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use crate::{format, output};
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_api::client::MoveReceipt;
use twinsite_api::v1::r#move::To;
use twinsite_api::{Client, v1};
use twinsite_model::{FloatingIpName, MoveKind, OperationId};

/// Polling interval for a running move.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Maximum time to follow a move. It covers a provider's task and the lag of its route, of ten
/// minutes each. The move itself continues afterwards.
pub(crate) const FOLLOW_MAX: Duration = Duration::from_mins(25);

/// `twinsite switchover` and `twinsite failover`.
pub(crate) async fn run(
    kind: MoveKind,
    arguments: &MoveArguments,
    close: bool,
) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let wanted = v1::Move {
        floating_ip: arguments
            .ip
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        to: destination(&client, arguments.to.as_deref()).await?,
        overrides: arguments.overrides.clone(),
        plan_only: arguments.plan,
        close,
    };
    let begun = client.move_ip(kind, wanted).await?;
    if let Some(plan) = &begun.plan {
        let state = client.state().await?.state.unwrap_or_default();
        // An older program may be unable to read the specification, and still shows the plan.
        let mut primaries = stored_spec(&state.spec_json)
            .map(|spec| TcpServer::all(&spec, &state.upstreams))
            .unwrap_or_default();
        primaries.retain(|server| server.is_primary);
        let exit = show_plan(plan, &primaries, arguments.client.json, close)?;
        if !arguments.client.json {
            note_application(&state, &plan.target_name)?;
        }
        return Ok(exit);
    }

    let MoveReceipt {
        operation: Some(operation),
        ..
    } = begun
    else {
        if arguments.client.json {
            output::json(&json!({ "operation": null, "revision": begun.revision.0 }))?;
        } else {
            output::line("no move was needed")?;
        }
        return Ok(Exit::Done);
    };

    if arguments.no_wait {
        if arguments.client.json {
            output::json(&json!({ "operation": operation.0 }))?;
        } else {
            output::line(&format!(
                "operation {operation} started; `twinsite events` shows its progress"
            ))?;
        }
        return Ok(Exit::Done);
    }

    follow(&client, operation, arguments.client.json).await
}

/// `twinsite abort`.
pub(crate) async fn abort(arguments: &AbortArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let revision = client
        .abort(
            arguments.ip.as_ref().map(FloatingIpName::as_str),
            &arguments.reason,
        )
        .await?;
    done(
        &arguments.client,
        revision,
        "the move is aborted; `twinsite events` shows its last step",
    )
}

/// Resolves a name to a node or a site.
async fn destination(client: &Client, to: Option<&str>) -> Result<Option<To>, CliError> {
    let Some(to) = to else { return Ok(None) };
    let state = client.state().await?.state.unwrap_or_default();
    if state.nodes.iter().any(|node| node.name == to) {
        return Ok(Some(To::Node(to.to_string())));
    }
    if state.nodes.iter().any(|node| node.site == to) {
        return Ok(Some(To::Site(to.to_string())));
    }

    let mut known: Vec<_> = state
        .nodes
        .iter()
        .flat_map(|node| [node.site.as_str(), node.name.as_str()])
        .collect();
    known.sort_unstable();
    known.dedup();
    Err(CliError::Usage(format!(
        "--to {to}: there is no such site or node; known names: {}",
        known.join(", ")
    )))
}

async fn follow(client: &Client, id: OperationId, json: bool) -> Result<Exit, CliError> {
    let operation = ended(client, id, !json).await?;
    if json {
        output::json(&operation_json(&operation))?;
    } else {
        output::line(&operation_text(&operation))?;
        if let Some(advice) = way_back(&operation) {
            output::line(&advice)?;
        }
        if let Ok(response) = client.state().await {
            note_application(&response.state.unwrap_or_default(), &operation.target_name)?;
        }
    }
    Ok(if operation.outcome() == v1::Outcome::Verified {
        Exit::Done
    } else {
        Exit::Refused
    })
}

/// Says that an application with `one_site` does not follow the address to the node `target`.
fn note_application(state: &v1::State, target: &str) -> Result<(), CliError> {
    let site = &state.application_site;
    let target = state.nodes.iter().find(|node| node.name == target);
    let Some(target) = target.filter(|node| !site.is_empty() && node.site != *site) else {
        return Ok(());
    };

    output::line(&format!(
        "the application stays at {site}; `twinsite switchover --to {} --empty` moves it too",
        target.site
    ))
}

/// Returns the command that undoes a move whose clients were not seen to arrive.
pub(super) fn way_back(operation: &v1::Operation) -> Option<String> {
    let former = operation.from.as_ref()?;
    (operation.outcome() == v1::Outcome::Unverified).then(|| {
        format!(
            "clients may not reach {}; `twinsite switchover --ip {} --to {}` moves back",
            operation.target_name, operation.floating_ip, former.node_name
        )
    })
}

/// Follows a move until it ends, even if nodes fail meanwhile.
pub(super) async fn ended(
    client: &Client,
    id: OperationId,
    shows_steps: bool,
) -> Result<v1::Operation, CliError> {
    let deadline = Instant::now() + FOLLOW_MAX;
    let mut printed_steps = 0;

    loop {
        match client.operation(id).await {
            Ok(operation) if operation.outcome() != v1::Outcome::Unspecified => {
                return Ok(operation);
            }
            Ok(operation) => {
                if shows_steps {
                    for step in operation.steps.iter().skip(printed_steps) {
                        anstream::eprintln!("{} ...", format::step(step.step()));
                    }
                }
                printed_steps = operation.steps.len();
            }
            Err(error) if error.retryable() => {}
            Err(error) => return Err(error.into()),
        }

        if Instant::now() >= deadline {
            let problem =
                format!("operation {id} is still running; `twinsite events` shows its progress");
            return Err(CliError::Unreachable(problem));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn show_plan(
    plan: &v1::Plan,
    primaries: &[TcpServer],
    json: bool,
    close: bool,
) -> Result<Exit, CliError> {
    let refused = !plan.refusal.is_empty();
    if json {
        output::json(&json!({
            "floating_ip": plan.floating_ip,
            "kind": format::kind(plan.kind()),
            "from": plan.from_name,
            "to": plan.target_name,
            "steps": plan.steps.iter().map(|step| json!({
                "step": format::step(step.step()),
                "what": step.what,
                "at_most_ms": step.at_most_ms,
            })).collect::<Vec<_>>(),
            "rules": plan.rules.iter().map(rule_json).collect::<Vec<_>>(),
            "refusal": refused.then_some(&plan.refusal),
            "predicted_outage_ms": plan.predicted_outage_ms,
            "predicted_from_moves": plan.predicted_from_moves,
            "rooms": plan.rooms,
            "tunnels": plan.tunnels,
            "streams": plan.streams,
            "keeps_connections": plan.keeps_connections,
            "stranded_tunnels": plan.stranded_tunnels,
            "failed_relays": plan.failed_relays,
            "other_receivers": plan.other_receivers,
            "moves_media": plan.moves_media,
            "carried_connections": plan.carried_connections,
            "primaries": primaries.iter().map(TcpServer::json).collect::<Vec<_>>(),
        }))?;
    } else {
        output::line(&plan_text(plan))?;
        let carried = plan
            .carried_connections
            .iter()
            .filter(|(node, _)| close && **node != plan.target_name);
        if let count @ 1.. = carried.map(|(_, count)| u64::from(*count)).sum::<u64>() {
            output::line(&format!(
                "  close     up to {count} of those kept connections would reconnect too"
            ))?;
        }
        for primary in primaries {
            output::line(&format!("  primary   {primary}"))?;
        }
    }
    Ok(if refused { Exit::Refused } else { Exit::Done })
}

/// The cost of a reconnect for the participants of a meeting.
const CALL_EFFECTS: [&str; 3] = [
    "  calls     sound and picture stop for about 2 s, and screen sharing ends",
    "            edumeet 3 also mutes people in larger rooms, and forgets granted roles and \
     raised hands",
    "            after an hour in a call, it does not let them back into a locked room",
];

const FORWARDED_CALL_EFFECT: &str =
    "  calls     sound and picture stop for 1 to 5 s, because their media is forwarded";

pub(crate) fn plan_text(plan: &v1::Plan) -> String {
    let or_nobody = |name: &str| {
        if name.is_empty() {
            "nobody".to_owned()
        } else {
            name.to_owned()
        }
    };
    let mut lines = vec![format!(
        "{} of {}: {} -> {} (a plan: nothing is done)",
        format::kind(plan.kind()),
        plan.floating_ip,
        or_nobody(&plan.from_name),
        or_nobody(&plan.target_name)
    )];

    for step in &plan.steps {
        let step_word = format::step(step.step());
        let what = &step.what;
        let at_most = step.at_most_ms;
        lines.push(format!("  {step_word:<10}{what} (at most {at_most} ms)"));
    }

    for rule in &plan.rules {
        let mark = match (rule.satisfied, rule.overridden) {
            (true, _) => "holds",
            (false, true) => "OVERRIDDEN",
            (false, false) => "FAILS",
        };
        lines.push(format!(
            "  rule      {:<22}{mark:<11}{}",
            rule.rule, rule.detail
        ));
    }

    lines.push(format!(
        "  outage    about {} ms for new connections ({})",
        plan.predicted_outage_ms,
        twinsite_api::view::prediction_basis(plan.predicted_from_moves)
    ));
    if let (Some(rooms), Some(tunnels)) = (plan.rooms, plan.tunnels) {
        lines.extend(effects_on_people(
            plan,
            rooms,
            tunnels.saturating_add(plan.streams),
        ));
    }

    for (node, count) in plan
        .carried_connections
        .iter()
        .collect::<std::collections::BTreeMap<_, _>>()
    {
        lines.push(format!(
            "  kept      {node} {}",
            twinsite_api::view::carrying(*count)
        ));
    }

    for node in &plan.other_receivers {
        lines.push(format!("  pending   clients may still arrive at {node}"));
    }

    if !plan.refusal.is_empty() {
        lines.push(format!("  REFUSED   {}", plan.refusal));
    }
    lines.join("\n")
}

fn effects_on_people(plan: &v1::Plan, rooms: u32, connections: u32) -> Vec<String> {
    let places = if rooms > 0 {
        format!(" in {rooms} rooms")
    } else {
        String::new()
    };

    let mut lines = Vec::new();
    let stranded = plan.stranded_tunnels;
    let moves_calls = rooms > 0 && plan.moves_media;

    if plan.keeps_connections {
        let kept = connections.saturating_sub(stranded);
        let owner = &plan.from_name;
        lines.push(format!(
            "  people    {kept} connections{places} would stay open; {owner} carries them until \
             they end"
        ));
        if stranded > 0 && moves_calls {
            lines.push(format!(
                "  people    {stranded} connections would reconnect, because their media may \
                 not follow, as with Firefox"
            ));
            lines.push(format!(
                "            that number includes any clients on the host of {owner}"
            ));
        } else if stranded > 0 {
            lines.push(format!(
                "  people    {stranded} connections would reconnect, because their clients run on \
                 the host of {owner}"
            ));
        } else if moves_calls {
            lines.push(FORWARDED_CALL_EFFECT.to_owned());
        }
    } else if plan.failed_relays.is_empty() {
        lines.push(format!(
            "  people    {connections} connections{places} would reconnect"
        ));
    } else {
        let failed = plan.failed_relays.join(" and ");
        lines.push(format!(
            "  people    {connections} connections{places} would reconnect, unless the relay of \
             {failed} works again"
        ));
        lines.push(
            "            they would first stall for about 5 s; `--close` avoids that".to_owned(),
        );
    }

    let reconnects_calls = if plan.keeps_connections {
        moves_calls && stranded > 0
    } else {
        rooms > 0
    };
    if reconnects_calls {
        lines.extend(CALL_EFFECTS.iter().map(ToString::to_string));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_promises_no_connection_of_a_local_client() {
        let plan = v1::Plan {
            from_name: "gra-1".to_owned(),
            keeps_connections: true,
            stranded_tunnels: 4,
            ..v1::Plan::default()
        };
        let lines = effects_on_people(&plan, 2, 10);
        assert_eq!(lines.len(), 2, "no call is interrupted: {lines:?}");
        assert!(lines[0].contains("6 connections in 2 rooms would stay open"));
        assert!(lines[1].contains("4 connections would reconnect, because their clients run on"));
    }
}
