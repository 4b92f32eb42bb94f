//! `reverse_proxy`: upstreams, load balancing and transport.

mod balancing;
pub(crate) mod health;
pub(crate) mod probe;
pub(crate) mod replacement;
pub(crate) mod rooms;
mod transport;
pub(crate) mod upstream;

use super::diagnostics::{Diagnostics, shown};
use super::directives::headers::{HeaderChanges, HeaderSide};
use super::values::{duration, line};
use crate::document::{Directive, Word};
use crate::location::SourceLocation;
use balancing::Policy;
use health::{Health, ParsedHealth};
use probe::Probe;
use replacement::Replacement;
use std::collections::BTreeSet;
use std::time::Duration;
use transport::Transport;
use twinsite_model::spec::{Balance, HumanDuration, StatusPattern};
use upstream::{BackendProtocol, Pool};

/// The combined settings of all `reverse_proxy` directives of a file.
#[derive(Debug, Default)]
pub(super) struct Backends {
    pub(super) pool: Pool,
    pub(super) health: Health,
    /// The idle connection limit and its source location.
    pub(super) idle: Option<(u32, SourceLocation)>,
    pub(super) replacement: Replacement,
}

/// The settings of one `reverse_proxy`.
#[derive(Debug)]
pub(super) struct Rule {
    /// Indices into the pool.
    pub(super) upstreams: Vec<usize>,
    /// Whether there are several upstreams, or a dynamic one.
    pub(super) has_several_instances: bool,
    pub(super) policy: Policy,
    /// Location of `lb_policy`, or of the directive if it has no policy.
    pub(super) policy_place: SourceLocation,
    pub(super) eject_status: Vec<StatusPattern>,
    pub(super) eject_latency: Option<HumanDuration>,
    pub(super) up: HeaderChanges,
    pub(super) down: HeaderChanges,
    pub(super) transport: Transport,
    /// Whether its upstreams use TLS.
    pub(super) has_tls: bool,
    /// Whether Caddy runs active health checks on these upstreams.
    pub(super) is_probed: bool,
}

/// A partly parsed `reverse_proxy`.
struct ProxyParser<'d> {
    to: Vec<&'d Word>,
    dynamic: Option<&'d Directive>,
    policy: Option<(Policy, &'d Directive)>,
    eject_status: Vec<StatusPattern>,
    eject_latency: Option<HumanDuration>,
    up: HeaderChanges,
    down: HeaderChanges,
    health: ParsedHealth,
    probe: Probe,
    transport: Option<Transport>,
}

/// `reverse_proxy [<matcher>] UPSTREAM... { ... }`.
pub(super) fn read(
    directive: &Directive,
    arguments: &[Word],
    backends: &mut Backends,
    notes: &mut Diagnostics,
) -> Option<Rule> {
    let place = &directive.name.place;
    let mut reading = ProxyParser {
        to: arguments.iter().collect(),
        dynamic: None,
        policy: None,
        eject_status: Vec::new(),
        eject_latency: None,
        up: HeaderChanges::none(place),
        down: HeaderChanges::none(place),
        health: ParsedHealth::default(),
        probe: Probe::default(),
        transport: None,
    };
    for one in directive.block.iter().flatten() {
        reading.line(one, notes);
    }

    let ProxyParser {
        to,
        dynamic,
        policy,
        mut eject_status,
        mut eject_latency,
        mut up,
        mut down,
        health,
        probe,
        transport,
    } = reading;
    up.put_in_order();
    down.put_in_order();

    let is_probed = probe.is_active();
    if !health.counts_failures() && (!eject_status.is_empty() || eject_latency.is_some()) {
        let what = "without `fail_duration` Caddy ignores `unhealthy_status` and \
             `unhealthy_latency`, so they were omitted";
        notes.note(place, what, "write `fail_duration 30s`");
        eject_status = Vec::new();
        eject_latency = None;
    }

    if is_probed {
        health.warn_of_defaults(place, notes);
    }
    backends.health.add(health, notes);

    let transport = transport.unwrap_or_default();
    if let Some((idle, at)) = &transport.idle {
        match &backends.idle {
            Some((first, _)) if first != idle => {
                let what = format!(
                    "twinsite has one limit of idle connections for all upstreams, and the \
                     earlier value {first} applies"
                );
                notes.warn(at, what, "use the same value for all routes");
            }
            _ => {
                let what = "twinsite has one limit of idle connections, so this line applies to \
                     all upstreams";
                notes.warn(at, what, "check `idle_per_upstream_max` under [proxy]");
                backends.idle.clone_from(&transport.idle);
            }
        }
    }

    let upstreams = match (dynamic, to.first()) {
        (None, None) => {
            return notes.error(
                place,
                "`reverse_proxy` has no upstreams",
                "write `reverse_proxy HOST:PORT ...`",
            );
        }
        (None, Some(_)) => {
            let to = backends.replacement.apply(&to, notes)?;
            upstreams(&to.iter().collect::<Vec<_>>(), &transport, backends, notes)?
        }
        (Some(dynamic), None) => {
            let indices = upstreams(
                &[&upstream::dynamic(dynamic, notes)?],
                &transport,
                backends,
                notes,
            )?;
            for index in &indices {
                backends.pool.make_dynamic(*index);
            }
            indices
        }
        (Some(_), Some(fixed)) => {
            let what = "Caddy uses this upstream only while the lookup of `dynamic` fails";
            return notes.error(
                &fixed.place,
                what,
                "remove it: twinsite then keeps the last addresses",
            );
        }
    };

    for index in &upstreams {
        backends.pool.add_probe(*index, &probe, notes);
    }
    if let Some((Policy::Weighted, weights)) = &policy {
        weigh(weights, &upstreams, &mut backends.pool, notes);
    }

    // Caddy's default policy is `random`. But the clients of a single upstream have never changed
    // servers, and its replacements may keep their state.
    let default = if to.len() == 1 && backends.replacement.has_split_one_upstream() {
        Balance::IpHash
    } else {
        Balance::RoundRobin
    };
    let (policy, policy_line) = policy.unwrap_or((Policy::Plain(default), directive));
    Some(Rule {
        has_several_instances: upstreams.len() > 1 || dynamic.is_some(),
        has_tls: upstreams.iter().any(|index| backends.pool.has_tls(*index)),
        upstreams,
        policy,
        policy_place: policy_line.name.place.clone(),
        eject_status,
        eject_latency,
        up,
        down,
        transport,
        is_probed,
    })
}

/// Adds upstreams to the pool and returns their indices.
fn upstreams(
    to: &[&Word],
    transport: &Transport,
    backends: &mut Backends,
    notes: &mut Diagnostics,
) -> Option<Vec<usize>> {
    let errors = notes.errors.len();
    let mut indices = Vec::new();

    let mut seen = BTreeSet::new();
    for word in to {
        for address in upstream::addresses(word, notes).into_iter().flatten() {
            let (speaks, at) = match (&transport.speaks, address.speaks) {
                (Some((declared, at)), own) if own.is_none_or(|own| own == *declared) => {
                    (*declared, at)
                }
                (Some((declared, _)), _) => {
                    let what = format!(
                        "`{}` conflicts with the protocol of `transport`: {declared:?}",
                        shown(&word.text)
                    );
                    return notes.error(
                        &word.place,
                        what,
                        "write the address without scheme, or change `transport`",
                    );
                }
                (None, own) => (own.unwrap_or(BackendProtocol::Http), &word.place),
            };

            let index = backends
                .pool
                .add(&address, &word.place, (speaks, at), transport, notes)?;
            if !seen.insert(index) {
                let what = format!(
                    "`{}` names an upstream for the second time",
                    shown(&word.text)
                );
                return notes.error(
                    &word.place,
                    what,
                    "write each upstream once; use `weighted_round_robin` for unequal shares",
                );
            }
            indices.push(index);
        }
    }
    (notes.errors.len() == errors).then_some(indices)
}

/// `lb_policy weighted_round_robin 3 1`.
fn weigh(line: &Directive, upstreams: &[usize], pool: &mut Pool, notes: &mut Diagnostics) {
    let words = line.arguments.get(1..).unwrap_or_default();
    if words.len() != upstreams.len() {
        let what = format!(
            "there are {} weights for {} upstreams",
            words.len(),
            upstreams.len()
        );
        notes.error::<()>(
            &line.name.place,
            what,
            "write one weight for each upstream, in their order",
        );
        return;
    }

    for (word, index) in words.iter().zip(upstreams) {
        match word.text.parse() {
            Ok(weight @ 1..=1_000) => pool.weigh(*index, weight, &word.place, notes),
            _ => {
                let what = format!("`{}` is not a weight", shown(&word.text));
                notes.error::<()>(&word.place, what, "write a whole number from 1 to 1000");
            }
        }
    }
}

impl<'d> ProxyParser<'d> {
    fn line(&mut self, one: &'d Directive, notes: &mut Diagnostics) -> Option<()> {
        let place = &one.name.place;
        if self.health.line(one, notes) || self.probe.line(one, notes) {
            return Some(());
        }

        match one.name.text.as_str() {
            "to" => self.to.extend(line::some(one, "to HOST:PORT ...", notes)?),
            "lb_policy" => self.policy = Some((Policy::read(one, notes)?, one)),
            "dynamic" => self.dynamic = Some(one),
            "unhealthy_status" => {
                for word in line::some(one, "unhealthy_status 5xx", notes)? {
                    let status = StatusPattern::try_from(word.text.clone()).ok();
                    let remedy = "write 200 to 599, or a class as in `5xx`";
                    self.eject_status
                        .push(status.or_else(|| line::unknown("status", word, remedy, notes))?);
                }
            }
            "unhealthy_latency" => {
                let allowed = Duration::from_millis(1)..=Duration::from_hours(1);
                self.eject_latency = Some(HumanDuration(duration::of_line(one, allowed, notes)?));
            }
            "lb_retries" | "lb_try_duration" | "lb_try_interval" => {
                line::one(one, &format!("{} VALUE", one.name.text), notes)?;
                let what = format!(
                    "`{}`: twinsite retries on at most two other upstreams, without delay",
                    one.name.text
                );
                let remedy =
                    "remove it; `retry_percent` under [proxy] limits how many requests are retried";
                notes.note(place, what, remedy);
            }
            "header_up" | "header_down" => self.header(one, notes)?,
            "flush_interval" => {
                line::one(one, "flush_interval -1", notes)?;
                let what = "`flush_interval` has no meaning here: data from an upstream is \
                     forwarded immediately";
                let remedy = "remove it; event streams and gRPC may be quiet, and other \
                     responses end after the route's `body_idle_timeout`";
                notes.note(place, what, remedy);
            }
            name @ ("request_buffers" | "response_buffers" | "buffer_requests"
            | "buffer_responses" | "max_buffer_size") => {
                let what = format!(
                    "`{name}` was omitted: twinsite forwards each part of a body as it arrives"
                );
                notes.warn(
                    place,
                    what,
                    "remove it, and check that the upstream accepts a body in chunks",
                );
            }
            "verbose_logs" => notes.note(place, "`verbose_logs` has no meaning here", "remove it"),
            "stream_timeout" => {
                line::one(one, "stream_timeout DURATION", notes)?;
                let what = "`stream_timeout`: twinsite never closes an active WebSocket, \
                     however old it is";
                notes.warn(
                    place,
                    what,
                    "remove it; idle WebSockets are closed after `tunnel_idle_timeout`",
                );
            }
            "stream_close_delay" => {
                line::one(one, "stream_close_delay DURATION", notes)?;
                let what = "`stream_close_delay` has no meaning here: a new specification \
                     closes only WebSockets to removed upstreams";
                notes.note(place, what, "remove it");
            }
            "transport" if self.transport.is_none() => {
                self.transport = Some(Transport::read(one, notes));
            }
            "transport" => {
                return notes.error(place, "`transport` appears twice", "write one of them");
            }
            "trusted_proxies" => {
                let remedy = "write `servers { trusted_proxies static ... }` in the global \
                     options, which applies to all routes";
                return line::unknown("subdirective", &one.name, remedy, notes);
            }
            "rewrite" => {
                let remedy =
                    "write `rewrite * /PATH` before `reverse_proxy`, both in one `handle` block";
                return line::unknown("subdirective", &one.name, remedy, notes);
            }
            "handle_response" | "replace_status" | "method" => {
                let remedy =
                    "remove it: twinsite passes on the method, the status and the body unchanged";
                return line::unknown("subdirective", &one.name, remedy, notes);
            }
            name if name.starts_with("health_") || name.starts_with("unhealthy_") => {
                let remedy = "use health_uri, health_interval, health_timeout, health_status, \
                     health_passes, health_fails, health_port, health_headers, health_body, \
                     max_fails, fail_duration, unhealthy_status and unhealthy_latency";
                return line::unknown("subdirective", &one.name, remedy, notes);
            }
            _ => {
                let remedy = "remove it; the supported subdirectives are to, dynamic, lb_policy, \
                     health_uri and related ones, header_up, header_down and transport";
                return line::unknown("subdirective", &one.name, remedy, notes);
            }
        }

        Some(())
    }

    fn header(&mut self, one: &Directive, notes: &mut Diagnostics) -> Option<()> {
        let name = &one.name.text;
        let (Some((field, values)), None) = (one.arguments.split_first(), &one.block) else {
            return line::usage_error(one, &format!("{name} FIELD VALUE"), notes);
        };
        if name == "header_up" {
            self.up.line(field, values, HeaderSide::Request, notes);
        } else {
            self.down.line(field, values, HeaderSide::Answer, notes);
        }
        Some(())
    }
}
