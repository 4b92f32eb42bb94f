//! Keeps the members of a room, and the polls of a Socket.IO session, on one instance.

use super::Rule;
use super::balancing::{Policy, ROOM};
use crate::adapt::diagnostics::Diagnostics;
use crate::adapt::route::Route;
use crate::adapt_options::{AdaptOptions, Service};
use crate::location::SourceLocation;
use std::collections::BTreeSet;
use twinsite_model::UpstreamName;
use twinsite_model::spec::{Balance, MatchSpec, RouteSpec, Sticky};

/// Path prefix of Socket.IO.
const SOCKET_IO: &str = "/socket.io/";

const SPLITS_ROOMS: &str =
    "`ip_hash` puts two people of one room, with different addresses, on different instances";
const KEEP_OR_UNDO: &str = "keep this, or use `--keep-ip-hash` for Caddy's behaviour";

/// Whether a route is meant for Socket.IO: `/socket.io/*`, `/socket.io*`, or the same below a
/// prefix.
pub(crate) fn is_socket_io(spec: &RouteSpec) -> bool {
    spec.path
        .to_ascii_lowercase()
        .contains(SOCKET_IO.trim_end_matches('/'))
}

/// Gives `room_query` to a Socket.IO route with several instances, or warns that it splits rooms.
pub(crate) fn keep_together(
    rule: &Rule,
    spec: &mut RouteSpec,
    adapt_options: &AdaptOptions,
    notes: &mut Diagnostics,
) {
    let place = &rule.policy_place;
    match rule.policy {
        Policy::Room => {}
        Policy::Plain(Balance::IpHash) if adapt_options.keep_ip_hash => {
            let remedy =
                format!("omit `--keep-ip-hash`: the route then gets `room_query = \"{ROOM}\"`");
            notes.warn(place, SPLITS_ROOMS, remedy);
        }
        Policy::Plain(Balance::IpHash) => {
            spec.room_query = Some(ROOM.to_owned());
            let what = format!(
                "{SPLITS_ROOMS}; route `{}` got `room_query = \"{ROOM}\"`, which keeps them \
                 together, and `sticky = \"websocket\"` for their logins",
                spec.name
            );
            notes.note(place, what, KEEP_OR_UNDO);
        }
        _ if adapt_options.is_edumeet() => give_rooms(spec, place, notes),
        _ => {
            let what = format!(
                "`{}` is Socket.IO, and its polls and rooms are spread over all instances",
                spec.path
            );
            let remedy =
                format!("write `lb_policy ip_hash`, which becomes `room_query = \"{ROOM}\"` here");
            notes.warn(place, what, remedy);
        }
    }
}

/// Keeps the rooms of edumeet together, whatever policy the Caddyfile has. That file may be for a
/// single instance, which needs none.
fn give_rooms(spec: &mut RouteSpec, place: &SourceLocation, notes: &mut Diagnostics) {
    spec.balance = Balance::IpHash;
    spec.hash_key = None;
    spec.room_query = Some(ROOM.to_owned());
    spec.sticky = Some(Sticky::Websocket);

    let what = format!(
        "all people of a room must reach one instance, so route `{}` got `room_query = \
         \"{ROOM}\"` and `sticky = \"websocket\"`",
        spec.name
    );
    notes.note(place, what, "keep this");
}

/// Does the same for routes that take Socket.IO among other paths, unless their site has a route
/// for it.
pub(crate) fn keep_together_on_whole_sites(
    routes: &mut [Route],
    adapt_options: &AdaptOptions,
    notes: &mut Diagnostics,
) {
    if adapt_options.service == Service::Web {
        return;
    }

    let pools = routes.iter().map(|route| &route.spec.upstreams);
    let pools: BTreeSet<_> = pools.filter(|pool| !pool.is_empty()).collect();
    let has_one_service = pools.len() == 1;

    for index in 0..routes.len() {
        let (before, after) = routes.split_at_mut(index);
        let Some(Route {
            spec,
            spread_by: Some(place),
            ..
        }) = after.first_mut()
        else {
            continue;
        };

        let is_of_site = |other: &RouteSpec| {
            (&other.hosts, other.matches.scheme, &other.matches.ports)
                == (&spec.hosts, spec.matches.scheme, &spec.matches.ports)
        };
        let is_served = before
            .iter()
            .any(|other| is_of_site(&other.spec) && is_socket_io(&other.spec));
        if is_served || is_socket_io(spec) || !covers_socket_io(spec) || spec.has_rooms() {
            continue;
        }

        // Another site of the Caddyfile may be another service, which has its own upstreams.
        let is_instance = |name: &UpstreamName| {
            let mut known = adapt_options.known_upstreams.iter();
            known.any(|it| it.name == *name && adapt_options.replacements.contains(&it.address))
        };
        let may_be_edumeet = has_one_service || spec.upstreams.iter().any(is_instance);
        if adapt_options.is_edumeet() && may_be_edumeet && !adapt_options.keep_ip_hash {
            give_rooms(spec, place, notes);
            continue;
        }
        if spec.balance == Balance::First {
            continue;
        }

        let is_by_address =
            spec.balance == Balance::IpHash && spec.hash_key.is_none() && spec.sticky.is_none();
        if is_by_address && !adapt_options.keep_ip_hash && !adapt_options.is_edumeet() {
            spec.room_query = Some(ROOM.to_owned());
            spec.sticky = Some(Sticky::Websocket);
            let what = format!(
                "{SPLITS_ROOMS}; this route takes `{SOCKET_IO}` too, so it got `room_query = \
                 \"{ROOM}\"` and `sticky = \"websocket\"`"
            );
            notes.warn_unless_meeting(place, what, KEEP_OR_UNDO);
        } else {
            let what = format!(
                "this route takes `{SOCKET_IO}` too, and spreads the people of one room over \
                 all instances"
            );
            let remedy = format!(
                "if the service has rooms, write `lb_policy query {ROOM}`, which becomes \
                 `room_query`"
            );
            notes.warn(place, what, remedy);
        }
    }
}

fn covers_socket_io(spec: &RouteSpec) -> bool {
    spec.path
        .strip_suffix('*')
        .is_some_and(|begin| SOCKET_IO.starts_with(begin))
}

/// Keeps Socket.IO polls on the same instance as the WebSockets of their room.
///
/// Socket.IO starts with polls. If a route matches only WebSockets, the polls go to a later route.
/// They must reach the same instance, because it holds their session and the other room members.
pub(crate) fn keep_polls_with_websockets(routes: &mut [Route], notes: &mut Diagnostics) {
    for index in 1..=routes.len() {
        let (before, after) = routes.split_at_mut(index);
        let Some(websockets) = before
            .last()
            .filter(|route| route.spread_by.is_some() && takes_websockets_alone(&route.spec))
        else {
            continue;
        };

        let polls = after
            .iter_mut()
            .map(|route| &mut route.spec)
            .find(|spec| takes_polls(spec, &websockets.spec));
        let Some(polls) = polls.filter(|polls| {
            websockets.spec.room_query.is_some() && polls.upstreams == websockets.spec.upstreams
        }) else {
            let what = "Socket.IO begins with polls, which do not match here: they go to another \
                 route, and perhaps to an instance where their session is not known";
            let remedy =
                "match only by path, unless all clients have `transports: [\"websocket\"]`";
            notes.warn(&websockets.place, what, remedy);
            continue;
        };

        if polls.room_query.is_none() {
            polls.room_query.clone_from(&websockets.spec.room_query);
            let what = format!(
                "Socket.IO begins with polls, which do not match here and go to route `{}`; it \
                 got `room_query = \"{ROOM}\"` too, so that they reach the same instance as \
                 their room's WebSockets",
                polls.name
            );
            notes.note(&websockets.place, what, "keep this, or match only by path");
        }
    }
}

/// Sends a login during a meeting to the instance of that meeting. The callback of a login does not
/// name its room.
pub(crate) fn keep_logins_with_rooms(routes: &mut [Route]) {
    for index in 0..routes.len() {
        let rooms = &routes[index].spec;
        if rooms.room_query.is_none() || !is_socket_io(rooms) {
            continue;
        }

        let hosts = rooms.hosts.clone();
        let upstreams = rooms.upstreams.clone();
        for spec in routes.iter_mut().map(|route| &mut route.spec) {
            let takes_logins = "/auth/callback".starts_with(spec.path.trim_end_matches('*'));
            if (takes_logins || spec.room_query.is_some())
                && spec.sticky != Some(Sticky::Cookie)
                && spec.hosts == hosts
                && spec.upstreams == upstreams
            {
                spec.room_query = Some(ROOM.to_owned());
                spec.sticky = Some(Sticky::Websocket);
            }
        }
    }
}

/// Returns the upstreams that are known to speak Socket.IO.
pub(crate) fn socket_io_upstreams<'r>(
    routes: &'r [Route],
    adapt_options: &AdaptOptions,
) -> BTreeSet<&'r UpstreamName> {
    let has_meetings = |spec: &RouteSpec| adapt_options.is_edumeet() && spec.has_rooms();
    routes
        .iter()
        .filter(|route| is_socket_io(&route.spec) || has_meetings(&route.spec))
        .flat_map(|route| &route.spec.upstreams)
        .collect()
}

fn takes_websockets_alone(spec: &RouteSpec) -> bool {
    let requires = |name: &&str| spec.matches.headers.contains_key(*name);
    is_socket_io(spec) && ["connection", "upgrade"].iter().any(requires)
}

/// Whether a route matches the initial Socket.IO polls that the `websockets` route does not match.
fn takes_polls(spec: &RouteSpec, websockets: &RouteSpec) -> bool {
    let MatchSpec { scheme, ports, .. } = websockets.matches.clone();
    covers_socket_io(spec)
        && spec.hosts == websockets.hosts
        && spec.matches
            == MatchSpec {
                scheme,
                ports,
                ..MatchSpec::default()
            }
}
