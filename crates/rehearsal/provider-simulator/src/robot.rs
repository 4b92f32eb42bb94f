//! The subset of Hetzner's Robot API needed to move a failover IP. Paths, fields, errors and limits
//! follow its public documentation.

use crate::call::{ApiRequest, ApiResponse, CallContext, Reply, path_segments};
use crate::config::{Config, RobotResponseMode, SimulatedServer};
use crate::ovh::basic;
use crate::secret::SimulatorSecret;
use crate::world::{ProviderState, Status, Task};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use twinsite_model::spec::ServerName;
use twinsite_provider_faults::block::AddressBlock;
use twinsite_provider_faults::faults::ApiFault;

/// Hourly limits for reads, writes and the list of servers.
const READS_MAX: u32 = 100;
const WRITES_MAX: u32 = 50;
const SERVER_LISTS_MAX: u32 = 200;
const HOUR: Duration = Duration::from_hours(1);
/// Number of wrong passwords that blocks a client address.
const WRONG_MAX: u32 = 3;
/// Maximum number of client addresses whose failed logins are tracked.
const WATCHED_MAX: usize = 1_000;

/// The credentials, and the failed logins per client address.
pub(crate) struct RobotAuthenticator {
    user: String,
    password: SimulatorSecret,
    wrong: BTreeMap<IpAddr, (u32, Duration)>,
}

impl RobotAuthenticator {
    pub(crate) fn new(user: &str, password: SimulatorSecret) -> Self {
        Self {
            user: user.to_owned(),
            password,
            wrong: BTreeMap::new(),
        }
    }

    fn check(
        &mut self,
        call: &ApiRequest,
        call_context: &mut CallContext<'_>,
    ) -> Result<(), ApiResponse> {
        let refused = || error(401, "UNAUTHORIZED", "Unauthorized");
        let (count, since) = self.wrong.get(&call.from).copied().unwrap_or_default();
        let now = call_context.clock.uptime();
        let is_blocked = count >= WRONG_MAX;
        if is_blocked && now.saturating_sub(since) < call_context.config.robot.login_block.0 {
            call_context.limits.violations += 1;
            return Err(refused());
        }

        let expired = call_context
            .schedule
            .now(call_context.now)
            .any(|fault| match fault {
                ApiFault::ExpiredKey { key } => key.as_ref().is_none_or(|key| *key == self.user),
                _ => false,
            });
        let given = basic(call);
        let is_right = given.is_some_and(|(user, password)| {
            user == self.user && password == self.password.reveal()
        });
        if is_right && !expired {
            self.wrong.remove(&call.from);
            return Ok(());
        }

        if self.wrong.len() >= WATCHED_MAX {
            self.wrong.pop_first();
        }

        let count = if is_blocked { 1 } else { count + 1 };
        self.wrong.insert(call.from, (count, now));
        Err(refused())
    }
}

/// Answers a call.
pub(crate) fn answer(
    access: &mut RobotAuthenticator,
    call: &ApiRequest,
    call_context: &mut CallContext<'_>,
) -> Reply {
    dispatch(access, call, call_context).unwrap_or_else(Reply::Now)
}

fn dispatch(
    access: &mut RobotAuthenticator,
    call: &ApiRequest,
    call_context: &mut CallContext<'_>,
) -> Result<Reply, ApiResponse> {
    access.check(call, call_context)?;
    let not_found = || error(404, "NOT_FOUND", "Failover IP address not found");
    let pieces = path_segments(&call.path);
    let pieces: Vec<&str> = pieces.iter().map(String::as_str).collect();
    let block = match pieces[..] {
        ["", "server"] if call.method == Method::GET => {
            rate("GET server", SERVER_LISTS_MAX, call_context)?;
            return Ok(Reply::Now(ApiResponse::json(
                StatusCode::OK,
                &servers(call_context.config),
            )));
        }
        ["", "failover"] => None,
        ["", "failover", ip] => {
            let ip: Option<IpAddr> = ip.parse().ok();
            let found = call_context
                .world
                .blocks()
                .find(|block| Some(block.base()) == ip);
            Some(found.ok_or_else(not_found)?)
        }
        _ => return Err(error(404, "NOT_FOUND", "Not found")),
    };

    let endpoint = format!(
        "{} {}",
        call.method,
        if block.is_some() { "address" } else { "list" }
    );

    let rate = |call_context: &mut CallContext<'_>, most| rate(&endpoint, most, call_context);
    match (&call.method, block) {
        (&Method::GET, None) => {
            rate(call_context, READS_MAX)?;
            let all: Vec<_> = call_context
                .world
                .blocks()
                .map(|block| describe(block, call_context.world, call_context.config))
                .collect();
            Ok(Reply::Now(ApiResponse::json(StatusCode::OK, &all.into())))
        }
        (&Method::GET, Some(block)) => {
            rate(call_context, READS_MAX)?;
            Ok(Reply::Now(ApiResponse::json(
                StatusCode::OK,
                &describe(block, call_context.world, call_context.config),
            )))
        }
        (&Method::POST, Some(block)) => {
            rate(call_context, WRITES_MAX)?;
            let to = destination(block, call, call_context.config)?;
            if call_context.world.is_busy(block) {
                let message =
                    "Switching the failover IP address is blocked due to another active request";
                return Err(error(409, "FAILOVER_LOCKED", message));
            }
            if call_context.world.routed_to(block) == Some(&to) {
                let message = "The failover IP address is already routed to the selected server";
                return Err(error(409, "FAILOVER_ALREADY_ROUTED", message));
            }
            begin(block, Some(to), call_context)
        }
        (&Method::DELETE, Some(block)) => {
            rate(call_context, WRITES_MAX)?;
            if call_context.world.is_busy(block) {
                let message =
                    "Deleting the failover IP routing is blocked due to another active request";
                return Err(error(409, "FAILOVER_LOCKED", message));
            }
            begin(block, None, call_context)
        }
        _ => Err(error(405, "METHOD_NOT_ALLOWED", "Method not allowed")),
    }
}

/// Builds the response to a call that waited for its task.
pub(crate) fn answer_after(task: &Task, world: &ProviderState, config: &Config) -> ApiResponse {
    let message = "Due to an internal error switching of the failover IP address failed";
    match task.status {
        Status::Done => ApiResponse::json(StatusCode::OK, &describe(task.block, world, config)),
        Status::Cancelled => error(500, "FAILOVER_NOT_COMPLETE", message),
        _ => error(500, "FAILOVER_FAILED", message),
    }
}

/// Builds the error response for a status injected by a fault.
pub(crate) fn simulated(status: u16) -> ApiResponse {
    match status {
        403 | 429 => limited(READS_MAX, HOUR),
        409 => error(409, "CONFLICT", "Simulated fault"),
        503 => ApiResponse::html(
            StatusCode::SERVICE_UNAVAILABLE,
            "Service unavailable due to maintenance",
        ),
        status => error(status, "INTERNAL_ERROR", "Simulated fault"),
    }
}

fn begin(
    block: AddressBlock,
    to: Option<ServerName>,
    call_context: &mut CallContext<'_>,
) -> Result<Reply, ApiResponse> {
    let taken = call_context.world.take(
        block,
        to.clone(),
        call_context.now,
        call_context.schedule.now(call_context.now),
    );
    let Ok(task) = taken else {
        return Err(error(500, "FAILOVER_FAILED", "The move cannot be taken"));
    };

    if call_context.config.robot.answers == RobotResponseMode::WhenRouted {
        return Ok(Reply::After(task.id));
    }

    let mut described = describe(block, call_context.world, call_context.config);
    let server = to.and_then(|to| {
        call_context
            .config
            .servers
            .iter()
            .find(|server| server.name == to)
    });
    described["failover"]["active_server_ip"] =
        json!(server.and_then(|server| main_address(server, block)));
    Ok(Reply::Now(ApiResponse::json(StatusCode::OK, &described)))
}

fn servers(config: &Config) -> Value {
    let describe = |server: &SimulatedServer| {
        json!({
            "server": {
                "server_ip": server.ip,
                "server_ipv6_net": server.ipv6_net,
                "server_number": server.number,
            },
        })
    };
    config.servers.iter().map(describe).collect()
}

/// Counts a call against the hourly limit of its endpoint.
fn rate(endpoint: &str, most: u32, call_context: &mut CallContext<'_>) -> Result<(), ApiResponse> {
    let other = call_context
        .schedule
        .now(call_context.now)
        .find_map(|fault| match fault {
            ApiFault::RateLimit { most, per } => Some((*most, per.0)),
            _ => None,
        });
    let (most, per) = other.unwrap_or((most, HOUR));
    let counted = call_context
        .limits
        .count(endpoint, most, per, call_context.clock.uptime());
    call_context.limits.violations += u64::from(counted.is_err() && other.is_none());
    counted.map_err(|_| limited(most, per))
}

/// The server that a move names, by its main address.
fn destination(
    block: AddressBlock,
    call: &ApiRequest,
    config: &Config,
) -> Result<ServerName, ApiResponse> {
    let invalid = |missing: &[&str], invalid: &[&str]| {
        let list = |names: &[&str]| {
            if names.is_empty() {
                Value::Null
            } else {
                json!(names)
            }
        };

        let mut answer = error(400, "INVALID_INPUT", "invalid input");
        let error = json!({
            "status": 400,
            "code": "INVALID_INPUT",
            "message": "invalid input",
            "missing": list(missing),
            "invalid": list(invalid),
        });
        answer.body = json!({ "error": error }).to_string();
        answer
    };

    let name = "active_server_ip";
    if call.media_type() != "application/x-www-form-urlencoded" {
        return Err(invalid(&[name], &[]));
    }

    let form: Vec<(String, String)> = form_urlencoded::parse(&call.body).into_owned().collect();
    if let Some((other, _)) = form.iter().find(|(key, _)| key != name) {
        return Err(invalid(&[], &[other.as_str()]));
    }

    let (_, given) = form.first().ok_or_else(|| invalid(&[name], &[]))?;
    let address: IpAddr = given.parse().map_err(|_| invalid(&[], &[name]))?;
    let server = config
        .servers
        .iter()
        .find(|server| main_address(server, block) == Some(address));
    let server = server.ok_or_else(|| {
        error(
            404,
            "FAILOVER_NEW_SERVER_NOT_FOUND",
            "Destination server not found",
        )
    })?;
    Ok(server.name.clone())
}

/// Returns the address that identifies a server: its IPv4 address, or its subnet for an IPv6 block.
fn main_address(server: &SimulatedServer, block: AddressBlock) -> Option<IpAddr> {
    if block.base().is_ipv4() {
        server.ip.map(IpAddr::V4)
    } else {
        server.ipv6_net.map(IpAddr::V6)
    }
}

fn describe(block: AddressBlock, world: &ProviderState, config: &Config) -> Value {
    let server = |name: &ServerName| config.servers.iter().find(|server| server.name == *name);
    let ordered_with = config
        .addresses
        .iter()
        .find(|address| address.block == block);
    let ordered_with = ordered_with.and_then(|address| server(&address.routed_to));
    let active = world.routed_to(block).and_then(server);
    json!({ "failover": {
        "ip": block.base(),
        "netmask": block.netmask(),
        "server_ip": ordered_with.and_then(|server| server.ip),
        "server_ipv6_net": ordered_with.and_then(|server| server.ipv6_net),
        "server_number": ordered_with.and_then(|server| server.number),
        "active_server_ip": active.and_then(|server| main_address(server, block)),
    }})
}

fn error(status: u16, code: &str, message: &str) -> ApiResponse {
    let body = json!({ "error": { "status": status, "code": code, "message": message } });
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    ApiResponse {
        error: Some(code.to_owned()),
        ..ApiResponse::json(status, &body)
    }
}

/// Builds the rate-limit error. Robot reports the limit, but not the time to wait.
fn limited(most: u32, per: Duration) -> ApiResponse {
    let code = "RATE_LIMIT_EXCEEDED";
    let error = json!({
        "status": 403,
        "code": code,
        "message": "rate limit exceeded",
        "max_request": most,
        "interval": per.as_secs().max(1),
    });
    ApiResponse {
        error: Some(code.to_owned()),
        ..ApiResponse::json(StatusCode::FORBIDDEN, &json!({ "error": error }))
    }
}
