//! The subset of the OVH API (version 1) needed to move an additional IP.

mod access;
mod credential;
mod refusal;
mod signature;

pub(crate) use access::{OvhAuthenticator, basic};
pub(crate) use refusal::Refusal;

use crate::call::{ApiRequest, ApiResponse, CallContext, path_segments};
use crate::clock::{Clock, ScaledInstant};
use crate::config::{BusyPolicy, Config};
use crate::world::{MoveRejection, Status, Task, TaskId};
use access::RequiredPermissions;
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};
use twinsite_model::spec::ServerName;
use twinsite_provider_faults::block::AddressBlock;
use twinsite_provider_faults::faults::ApiFault;
use twinsite_provider_faults::permission::{
    ASK_SERVER, MOVE, MOVE_TO_SERVER, PARK, READ, READ_DESTINATIONS, READ_TASKS,
};

/// Equivalent base paths.
const BASES: [&str; 2] = ["/1.0/", "/v1/"];
/// Path of the token endpoint. The real OVH serves it on another host.
pub(crate) const TOKEN_PATH: &str = "/auth/oauth2/token";
/// Function name of move tasks.
const MOVE_FUNCTION: &str = "genericMoveFloatingIp";
/// All functions and states that a task can have.
const FUNCTIONS: [&str; 5] = [
    "arinBlockReassign",
    "changeRipeOrg",
    "checkAndReleaseIp",
    MOVE_FUNCTION,
    "supernetByoipFailoverPartitioning",
];
const STATES: [&str; 7] = [
    "cancelled",
    "customerError",
    "doing",
    "done",
    "init",
    "ovhError",
    "todo",
];
/// Addresses move between these regions; else only within one.
const REGIONS_TOGETHER: [&str; 3] = ["eu-west-gra", "eu-west-rbx", "eu-west-sbg"];

/// Answers a call.
pub(crate) fn answer(
    access: &mut OvhAuthenticator,
    call: &ApiRequest,
    call_context: &mut CallContext<'_>,
) -> ApiResponse {
    if call.path == TOKEN_PATH {
        return access.token(call, call_context);
    }
    if call.path == credential::PAGE {
        return credential::accept(access, call, call_context);
    }
    match dispatch(access, call, call_context) {
        Ok(value) => ApiResponse::json(StatusCode::OK, &value),
        Err(refusal) => refusal.answer(),
    }
}

fn dispatch(
    access: &mut OvhAuthenticator,
    call: &ApiRequest,
    call_context: &mut CallContext<'_>,
) -> Result<Value, Refusal> {
    let path = BASES
        .iter()
        .find_map(|base| call.path.strip_prefix(base))
        .ok_or(Refusal::NoUrl)?;
    let pieces = path_segments(path);
    let pieces: Vec<&str> = pieces.iter().map(String::as_str).collect();
    let get = call.method == Method::GET;
    let post = call.method == Method::POST;
    rate(call, call_context)?;

    let path = format!("/{path}");
    let allow = |call_context: &CallContext<'_>, actions| {
        access
            .check(
                call,
                &RequiredPermissions {
                    path: &path,
                    actions,
                },
                call_context,
            )
            .map(drop)
    };

    match pieces[..] {
        ["auth", "time"] if get => Ok(access::time(call_context).into()),
        ["auth", "credential"] if post => credential::ask(access, call, call_context),
        ["auth", "currentCredential"] if get => {
            credential::current(access, call, &path, call_context)
        }
        ["ip", ip] if get => {
            allow(call_context, &[READ])?;
            parameters(call, &[])?;
            Ok(describe(block(ip, call_context)?, call_context))
        }
        ["ip", ip, "move"] if get => {
            allow(call_context, &[READ_DESTINATIONS])?;
            parameters(call, &[])?;
            Ok(destinations(block(ip, call_context)?, call_context.config))
        }
        ["ip", ip, "move"] if post => {
            allow(call_context, &[MOVE, MOVE_TO_SERVER])?;
            let block = block(ip, call_context)?;
            let to = destination(block, &body(call, &["to", "nexthop"])?, call_context.config)?;
            begin(block, Some(to), call_context)
        }
        ["ip", ip, "park"] if post => {
            allow(call_context, &[PARK])?;
            body(call, &[])?;
            begin(block(ip, call_context)?, None, call_context)
        }
        ["ip", ip, "task"] if get => {
            allow(call_context, &[READ_TASKS])?;
            list(block(ip, call_context)?, call, call_context)
        }
        ["ip", ip, "task", id] if get => {
            allow(call_context, &[READ_TASKS])?;
            let block = block(ip, call_context)?;
            let id = id
                .parse()
                .map_err(|_| Refusal::InvalidParameter("taskId", "long"))?;
            let task = call_context
                .world
                .task(TaskId(id))
                .filter(|task| task.block == block);
            task.map(|task| task_json(task, call_context.clock))
                .ok_or(Refusal::NoTask)
        }
        ["dedicated", "server", name, "ipCanBeMovedTo"] if get => {
            allow(call_context, &[ASK_SERVER])?;
            parameters(call, &["ip"])?;
            let server = call_context
                .config
                .servers
                .iter()
                .find(|server| server.name.as_str() == name);
            let server = server.ok_or(Refusal::NoService)?;
            let ip = parameter(call, "ip").ok_or(Refusal::MissingParameter("ip"))?;
            let can_go = can_go(block(ip, call_context)?, &server.name, call_context.config);
            if can_go {
                Ok(Value::Null)
            } else {
                Err(Refusal::IllegalDestination)
            }
        }
        ["auth", "time" | "credential" | "currentCredential"]
        | ["ip", _]
        | ["ip", _, "move" | "park" | "task"]
        | ["ip", _, "task", _]
        | ["dedicated", "server", _, "ipCanBeMovedTo"] => Err(Refusal::Method),
        _ => Err(Refusal::NoUrl),
    }
}

/// Counts a call against the limit of its consumer key, or against an injected limit.
fn rate(call: &ApiRequest, call_context: &mut CallContext<'_>) -> Result<(), Refusal> {
    let injected = call_context
        .schedule
        .now(call_context.now)
        .find_map(|fault| match fault {
            ApiFault::RateLimit { most, per } => Some((*most, per.0)),
            _ => None,
        });

    // All tokens share one limit. Calls without credentials have none.
    let caller = call
        .header("x-ovh-consumer")
        .or_else(|| call.header("authorization").map(|_| "token"));
    let own = (
        call_context.config.ovh.requests_per_minute,
        std::time::Duration::from_mins(1),
    );
    let ((most @ 1.., per), Some(caller)) = (injected.unwrap_or(own), caller) else {
        return Ok(());
    };

    let counted = call_context
        .limits
        .count(caller, most, per, call_context.clock.uptime());
    call_context.limits.violations += u64::from(counted.is_err() && injected.is_none());
    counted.map_err(Refusal::TooMany)
}

/// Looks up a block by name. Only a single address may omit the prefix length.
fn block(text: &str, call_context: &CallContext<'_>) -> Result<AddressBlock, Refusal> {
    let block = text
        .parse()
        .map_err(|_| Refusal::InvalidParameter("ip", "ipBlock"))?;
    call_context
        .world
        .blocks()
        .find(|known| *known == block)
        .ok_or(Refusal::NoService)
}

/// Rejects query parameters that are not in `known`.
fn parameters(call: &ApiRequest, known: &[&str]) -> Result<(), Refusal> {
    match call
        .query
        .iter()
        .find(|(key, _)| !known.contains(&key.as_str()))
    {
        Some((key, _)) => Err(Refusal::UnknownParameter(key.clone())),
        None => Ok(()),
    }
}

fn parameter<'a>(call: &'a ApiRequest, name: &str) -> Option<&'a str> {
    call.query
        .iter()
        .find(|(key, _)| key == name)
        .map(|(_, value)| value.as_str())
}

/// Parses the body as a JSON object and rejects fields that are not in `known`. A call without
/// parameters may omit the body.
fn body(call: &ApiRequest, known: &[&str]) -> Result<Map<String, Value>, Refusal> {
    if call.body.is_empty() && known.is_empty() {
        return Ok(Map::new());
    }
    if call.media_type() != "application/json" {
        return Err(Refusal::NotJson);
    }

    let fields: Map<String, Value> =
        serde_json::from_slice(&call.body).map_err(|_| Refusal::NotJson)?;
    match fields.keys().find(|key| !known.contains(&key.as_str())) {
        Some(key) => Err(Refusal::UnknownParameter(key.clone())),
        None => Ok(fields),
    }
}

fn region<'a>(name: &ServerName, config: &'a Config) -> &'a str {
    let server = config.servers.iter().find(|server| server.name == *name);
    server.map_or("", |server| server.region.as_str())
}

/// The region of a block is the one in which it was ordered.
fn home(block: AddressBlock, config: &Config) -> &str {
    let address = config
        .addresses
        .iter()
        .find(|address| address.block == block);
    address.map_or("", |address| region(&address.routed_to, config))
}

fn can_go(block: AddressBlock, to: &ServerName, config: &Config) -> bool {
    let home = home(block, config);
    let there = region(to, config);
    home == there || (REGIONS_TOGETHER.contains(&home) && REGIONS_TOGETHER.contains(&there))
}

fn describe(block: AddressBlock, call_context: &CallContext<'_>) -> Value {
    let home = home(block, call_context.config);
    let regions = if REGIONS_TOGETHER.contains(&home) {
        REGIONS_TOGETHER.to_vec()
    } else {
        vec![home]
    };

    json!({
        "ip": block,
        "type": "failover",
        "version": if block.base().is_ipv4() { 4 } else { 6 },
        "routedTo": call_context.world.routed_to(block)
            .map(|server| json!({ "serviceName": server })),
        "canBeTerminated": true,
        "country": "fr",
        "description": null,
        "organisationId": null,
        "campus": home.rsplit('-').next().unwrap_or_default().to_uppercase(),
        "regions": regions,
        "rir": "RIPE",
        "isAdditionalIp": true,
        "bringYourOwnIp": false,
    })
}

fn destinations(block: AddressBlock, config: &Config) -> Value {
    let legal = config
        .servers
        .iter()
        .filter(|server| can_go(block, &server.name, config));
    let legal: Vec<_> = legal
        .map(|server| json!({ "service": server.name, "nexthop": [] }))
        .collect();
    json!({
        "dedicatedServer": legal,
        "vps": [],
        "cloudProject": [],
        "dedicatedCloud": [],
        "ipLoadbalancing": [],
        "hostingReseller": [],
    })
}

/// Returns the destination server of a move.
fn destination(
    block: AddressBlock,
    body: &Map<String, Value>,
    config: &Config,
) -> Result<ServerName, Refusal> {
    let to = body.get("to").ok_or(Refusal::MissingParameter("to"))?;
    let to = to
        .as_str()
        .ok_or(Refusal::InvalidParameter("to", "string"))?;
    let server = config
        .servers
        .iter()
        .find(|server| server.name.as_str() == to)
        .ok_or(Refusal::NoService)?;

    // Only cloud projects have next hops, and there are none here.
    let has_next_hop = body.get("nexthop").is_some_and(|hop| !hop.is_null());
    if has_next_hop || !can_go(block, &server.name, config) {
        return Err(Refusal::IllegalDestination);
    }
    Ok(server.name.clone())
}

fn begin(
    block: AddressBlock,
    to: Option<ServerName>,
    call_context: &mut CallContext<'_>,
) -> Result<Value, Refusal> {
    if call_context.config.tasks.when_busy == BusyPolicy::Refuse
        && call_context.world.is_busy(block)
    {
        return Err(Refusal::Busy);
    }

    let taken = call_context.world.take(
        block,
        to,
        call_context.now,
        call_context.schedule.now(call_context.now),
    );
    let task = taken.map_err(|why| match why {
        MoveRejection::Full => Refusal::Busy,
        MoveRejection::NoAddress => Refusal::NoService,
    })?;
    Ok(task_json(task, call_context.clock))
}

fn list(
    block: AddressBlock,
    call: &ApiRequest,
    call_context: &CallContext<'_>,
) -> Result<Value, Refusal> {
    parameters(call, &["function", "status"])?;
    let function = parameter(call, "function");
    let status = parameter(call, "status");
    if function.is_some_and(|function| !FUNCTIONS.contains(&function)) {
        return Err(Refusal::InvalidParameter("function", "ip.TaskFunctionEnum"));
    }
    if status.is_some_and(|status| !STATES.contains(&status)) {
        return Err(Refusal::InvalidParameter("status", "ip.TaskStatusEnum"));
    }

    let is_asked_for = |task: &&Task| {
        task.block == block
            && task.listed <= call_context.now
            && function.is_none_or(|function| function == MOVE_FUNCTION)
            && status.is_none_or(|status| status == task.status.as_str())
    };
    Ok(call_context
        .world
        .tasks()
        .filter(is_asked_for)
        .map(|task| json!(task.id))
        .collect())
}

fn task_json(task: &Task, clock: &Clock) -> Value {
    let done_at = if task.status == Status::Done {
        task.ended
    } else {
        None
    };
    json!({
        "taskId": task.id,
        "function": MOVE_FUNCTION,
        "status": task.status,
        "startDate": date(task.made, clock),
        "lastUpdate": task.updated.map(|moment| date(moment, clock)),
        "doneDate": done_at.map(|moment| date(moment, clock)),
        "comment": task.comment,
        "destination": task.to.as_ref().map(|server| json!({ "serviceName": server })),
    })
}

/// Formats a date as OVH does: with an offset, never `Z`.
fn date(moment: ScaledInstant, clock: &Clock) -> String {
    let date = humantime::format_rfc3339_seconds(clock.date(moment)).to_string();
    date.replace('Z', "+00:00")
}
