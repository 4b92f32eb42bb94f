//! Builds one route from its conditions, header edits and handler.

use super::diagnostics::Diagnostics;
use super::directive::Handler;
use super::headers;
use super::names::Names;
use super::proxy::Rule;
use super::upstream::Upstream;
use super::walk::Branch;
use crate::adapt_options::AdaptOptions;
use crate::location::SourceLocation;
use std::collections::BTreeSet;
use twinsite_model::spec::{
    Balance, MatchSpec, RedirectSpec, RespondSpec, RouteSpec, Scheme, Sticky, Template,
};
use twinsite_model::{RouteName, UpstreamName};

/// The query parameter in which multiparty-meeting passes the room.
const ROOM: &str = "roomId";
/// Path prefix of Socket.IO.
const SOCKET_IO: &str = "/socket.io/";

/// A route and the source location of its handler.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) spec: RouteSpec,
    pub(super) place: SourceLocation,
}

/// Builds the route that redirects HTTP to HTTPS.
pub(super) fn to_https(hosts: &[String], place: &SourceLocation, names: &mut Names) -> Option<Route> {
    let to: Template = "https://{host}{uri}".parse().ok()?;
    let spec = RouteSpec {
        hosts: hosts.to_vec(),
        matches: MatchSpec { scheme: Some(Scheme::Http), ..MatchSpec::default() },
        redirect: Some(RedirectSpec { to, status: 308 }),
        ..RouteSpec::new(RouteName::new(names.free("to-https", "to-https")).ok()?)
    };
    Some(Route { spec, place: place.clone() })
}

/// Builds the route that sends an empty 200 response when no directive handles the request.
pub(super) fn empty_response(
    way: &Branch<'_>,
    place: &SourceLocation,
    names: &mut Names,
    notes: &mut Diagnostics,
) -> Option<Route> {
    let mut spec = base(way, "nothing", names)?;
    spec.respond = Some(RespondSpec { status: 200, body: Template::default() });
    spec.response_headers = headers::combine(headers::in_response_order(way.answer.iter().copied()), notes)?;
    Some(Route { spec, place: place.clone() })
}

/// Builds a route with only its name and match conditions.
fn base(way: &Branch<'_>, otherwise: &str, names: &mut Names) -> Option<RouteSpec> {
    let path = way.condition.paths.to_string();
    let like = if way.condition.paths.is_any() { way.name } else { &path };
    Some(RouteSpec {
        hosts: way.condition.hosts.clone(),
        path: path.clone(),
        matches: way.condition.matches(),
        ..RouteSpec::new(RouteName::new(names.free(like, otherwise)).ok()?)
    })
}

/// Keeps Socket.IO polls on the same instance as the WebSockets of their room.
///
/// Socket.IO starts with polls. If a route matches only WebSockets, the polls go to a later route. They must
/// reach the same instance, because it holds their session and the other room members.
pub(super) fn keep_polls_with_websockets(routes: &mut [Route], notes: &mut Diagnostics) {
    for index in 1..=routes.len() {
        let (before, after) = routes.split_at_mut(index);
        let Some(websockets) = before.last().filter(|route| takes_websockets_alone(&route.spec)) else {
            continue;
        };
        let polls =
            after.iter_mut().map(|route| &mut route.spec).find(|spec| takes_polls(spec, &websockets.spec));
        let Some(polls) = polls.filter(|polls| {
            websockets.spec.room_query.is_some() && polls.upstreams == websockets.spec.upstreams
        }) else {
            let what = "Socket.IO begins with polls, which do not match here: they go to another route, and \
                        perhaps to an instance where their session is not known";
            let remedy = "match only by path, unless all clients have `transports: [\"websocket\"]`";
            notes.warn(&websockets.place, what, remedy);
            continue;
        };
        if polls.room_query.is_none() {
            polls.room_query.clone_from(&websockets.spec.room_query);
            let what = format!(
                "Socket.IO begins with polls, which do not match here and go to route `{}`; it got \
                 `room_query = \"{ROOM}\"` too, so that they reach the same instance as their room's \
                 WebSockets",
                polls.name
            );
            notes.warn(&websockets.place, what, "keep this, or match only by path");
        }
    }
}

/// Sends a login during a meeting to the instance of that meeting. The callback of a login does not name its room.
pub(super) fn keep_logins_with_rooms(routes: &mut [Route]) {
    for index in 0..routes.len() {
        let rooms = &routes[index].spec;
        if rooms.room_query.is_none() || !rooms.path.starts_with(SOCKET_IO) {
            continue;
        }
        let (hosts, upstreams) = (rooms.hosts.clone(), rooms.upstreams.clone());
        for spec in routes.iter_mut().map(|route| &mut route.spec) {
            let takes_logins = "/auth/callback".starts_with(spec.path.trim_end_matches('*'));
            if (takes_logins || spec.room_query.is_some())
                && spec.hosts == hosts
                && spec.upstreams == upstreams
            {
                (spec.room_query, spec.sticky) = (Some(ROOM.to_owned()), Some(Sticky::Websocket));
            }
        }
    }
}

/// The upstreams of all Socket.IO routes.
pub(super) fn socket_io_upstreams(routes: &[Route]) -> BTreeSet<&UpstreamName> {
    routes
        .iter()
        .filter(|route| route.spec.path.starts_with(SOCKET_IO))
        .flat_map(|route| &route.spec.upstreams)
        .collect()
}

fn takes_websockets_alone(spec: &RouteSpec) -> bool {
    let asks_for = |name: &&str| spec.matches.headers.contains_key(*name);
    spec.path.starts_with(SOCKET_IO)
        && spec.upstreams.len() > 1
        && ["connection", "upgrade"].iter().any(asks_for)
}

/// Whether a route matches the initial Socket.IO polls that the `websockets` route does not match.
fn takes_polls(spec: &RouteSpec, websockets: &RouteSpec) -> bool {
    let MatchSpec { methods, scheme, headers, query, .. } = &spec.matches;
    let begin = spec.path.strip_suffix('*');
    begin.is_some_and(|begin| SOCKET_IO.starts_with(begin))
        && spec.hosts == websockets.hosts
        && *scheme == websockets.matches.scheme
        && methods.is_empty()
        && headers.is_empty()
        && query.is_empty()
}

/// The context for building the route of a handler directive.
pub(super) struct RouteBuilder<'a> {
    pub(super) upstreams: &'a [Upstream],
    pub(super) adapt_options: &'a AdaptOptions,
    pub(super) place: &'a SourceLocation,
}

impl RouteBuilder<'_> {
    /// Builds the route at the end of a branch.
    pub(super) fn route(
        &self,
        answer: &Handler,
        way: &Branch<'_>,
        names: &mut Names,
        notes: &mut Diagnostics,
    ) -> Option<Route> {
        let otherwise = match answer {
            Handler::Redirect(_) => "redirect",
            Handler::Respond(_) => "answer",
            Handler::Proxy(_) => "rest",
        };
        let mut spec = base(way, otherwise, names)?;
        let down = match answer {
            Handler::Proxy(rule) => Some(&rule.down),
            _ => None,
        };
        let changes = headers::in_response_order(way.answer.iter().copied());
        spec.response_headers = headers::combine(down.into_iter().chain(changes), notes)?;
        match answer {
            Handler::Redirect(redirect) => spec.redirect = Some(redirect.clone()),
            Handler::Respond(respond) => {
                spec.respond = Some(respond.clone());
                spec.compress = way.compress.to_vec();
            }
            Handler::Proxy(rule) => self.to_upstreams(rule, way, &mut spec, notes)?,
        }
        Some(Route { spec, place: self.place.clone() })
    }

    fn to_upstreams(
        &self,
        rule: &Rule,
        way: &Branch<'_>,
        spec: &mut RouteSpec,
        notes: &mut Diagnostics,
    ) -> Option<()> {
        let named = rule.upstreams.iter().filter_map(|index| self.upstreams.get(*index));
        spec.upstreams = named.map(|upstream| upstream.name.clone()).collect();
        spec.balance = rule.balance;
        let changes = way.request.iter().copied().chain([&rule.up]);
        spec.request_headers = headers::combine(changes, notes)?;
        spec.compress = way.compress.to_vec();
        let transport = &rule.transport;
        spec.connect_timeout = transport.connect_timeout.unwrap_or(spec.connect_timeout);
        spec.response_timeout = transport.response_timeout.unwrap_or(spec.response_timeout);
        spec.body_idle_timeout = transport.body_idle_timeout.unwrap_or(spec.body_idle_timeout);
        spec.tunnel_idle_timeout = transport.tunnel_idle_timeout.unwrap_or(spec.tunnel_idle_timeout);
        let is_socket_io = way.condition.paths.begins_with(SOCKET_IO);
        if is_socket_io && rule.upstreams.len() > 1 {
            self.keep_rooms_together(rule, spec, notes);
        }
        if !rule.is_probed {
            let what = if is_socket_io {
                "without `health_uri` Caddy keeps sending WebSockets to dead upstreams; twinsite always probes all upstreams"
            } else {
                "without `health_uri` Caddy keeps sending requests to dead upstreams; twinsite always probes all upstreams"
            };
            notes.warn(
                self.place,
                what,
                "write `health_uri`, or check that [health] in cluster.toml suits these upstreams too",
            );
        }
        Some(())
    }

    /// All members of a room must be on one instance, and so must all polls of one session.
    fn keep_rooms_together(&self, rule: &Rule, spec: &mut RouteSpec, notes: &mut Diagnostics) {
        if rule.balance != Balance::IpHash {
            let what = format!(
                "`{}` is Socket.IO, and its polls and rooms are spread over all instances",
                spec.path
            );
            let remedy = format!("write `lb_policy ip_hash`, which becomes `room_query = \"{ROOM}\"` here");
            notes.warn(&rule.balance_place, what, remedy);
        } else if self.adapt_options.keep_ip_hash {
            let what =
                "`ip_hash` puts two people of one room, with different addresses, on different instances";
            let remedy = format!("omit `--keep-ip-hash`: the route then gets `room_query = \"{ROOM}\"`");
            notes.warn(&rule.balance_place, what, remedy);
        } else {
            spec.room_query = Some(ROOM.to_owned());
            let what = format!(
                "`ip_hash` puts two people of one room, with different addresses, on different instances; route `{}` got \
                 `room_query = \"{ROOM}\"`, which keeps them together, and `sticky = \"websocket\"` for their logins",
                spec.name
            );
            notes.warn(&rule.balance_place, what, "keep this, or use `--keep-ip-hash` for Caddy's behaviour");
        }
    }
}
