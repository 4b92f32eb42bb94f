//! Client affinity (`sticky` of a route): sends a client's requests to one upstream, even if the
//! client's address changes.
//!
//! Affinity is a preference. A request that names a room goes to the room. A request whose
//! preferred upstream is unusable is balanced like any other.
//!
//! A *sid* is the id of a Socket.IO session, which only the upstream that issued it knows.

mod cookie;
mod sid;

pub(crate) use sid::{SidRecorder, SidTable};

use super::room_name::parameter;
use crate::route::table::{Route, RoutingTable, Upstream};
use crate::runtime::context::Core;
use cookie::{AffinityCookie, Entry};
use http::{HeaderMap, Response, StatusCode, Uri, header};
use std::sync::Arc;
use twinsite_model::spec::{Scheme, Sticky};
use twinsite_model::{ClusterName, RoomKey};

/// Affinity of one request.
pub(crate) struct Affinity {
    mode: Sticky,
    cookie: AffinityCookie,
    /// Key of the Socket.IO session that the request continues. A sid is a secret, so the key is a
    /// hash, of the same type as a room's.
    sid: Option<RoomKey>,
    /// Whether the query has `EIO`, the version of Socket.IO's transport protocol.
    is_socket_io: bool,
}

impl Affinity {
    pub(crate) fn of(
        mode: Sticky,
        cluster: &ClusterName,
        scheme: Scheme,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Self {
        let query = uri.query().unwrap_or_default();
        let sid = parameter(query, "sid").map(|sid| sid::key(cluster, &sid));
        let is_socket_io = parameter(query, "EIO").is_some();
        let name = if mode == Sticky::Websocket {
            "twinsite-websocket"
        } else {
            "twinsite-upstream"
        };
        Self {
            mode,
            cookie: AffinityCookie::read(name, scheme, headers),
            sid,
            is_socket_io,
        }
    }

    /// Whether the request opens a Socket.IO session.
    const fn is_handshake(&self) -> bool {
        self.is_socket_io && self.sid.is_none()
    }

    /// Returns the preferred upstream among those of the route; `None` if there is no usable one.
    ///
    /// The issuer of the sid comes first. If this node does not know the sid, it asks its peers.
    /// The cookie comes next. In the mode `Cookie` it names the upstream that last responded, and
    /// in the mode `Websocket` the client's room or the upstream of its session.
    pub(crate) async fn upstream<'t>(
        &self,
        core: &Core,
        table: &'t RoutingTable,
        route: &Route,
    ) -> Option<&'t Upstream> {
        // The issuer of a session takes precedence in every mode. A browser's tabs share one
        // cookie, but their sessions may be on different upstreams.
        let follows_sid = self.is_socket_io || self.mode == Sticky::Sid;
        if follows_sid
            && let Some(sid) = self.sid
            && let Some(name) = core.sids.find(sid, &*core.rooms).await
            && let Some(issuer) = table.of_route(route, &name)
            && !issuer.load.is_lost()
        {
            return Some(issuer);
        }

        // This mode has no cookie to fall back on.
        if self.mode == Sticky::Sid {
            return None;
        }

        // The cookie also has entries for the host's other routes, which do not resolve here.
        let mut entries = self.cookie.entries();
        let (entry, upstream) =
            entries.find_map(|entry| Some((entry, resolve(core, table, route, entry)?)))?;

        // `keeps_rooms` is false if the upstream is unhealthy and the route has a better one. A
        // client with an open session then stays until the upstream is lost, because no other
        // upstream has that session. For a room, a tunnel on this node shows such a session.
        let has_session = || match entry {
            Entry::Room(room) => core.live.upstream_of(room).is_some(),
            Entry::Upstream(_) => self.sid.is_some(),
        };
        let is_usable = table.keeps_rooms(route, upstream)
            || (!upstream.load.is_lost_or_overdue() && has_session());
        is_usable.then_some(upstream)
    }

    /// Sets the cookie on a response of `upstream`, if the client's affinity has changed. Returns
    /// whether it has.
    pub(crate) fn set_cookie(
        &self,
        core: &Core,
        (table, route): (&RoutingTable, &Route),
        room: Option<RoomKey>,
        upstream: &Upstream,
        response: &mut Response<()>,
    ) -> bool {
        let opens_session =
            self.is_handshake() || response.status() == StatusCode::SWITCHING_PROTOCOLS;
        let entry = match (self.mode, room) {
            (Sticky::Cookie, _) => Entry::Upstream(upstream.id),
            // The polls of a meeting in another tab must not divert a login.
            (Sticky::Websocket, Some(room)) if opens_session || self.sid.is_none() => {
                Entry::Room(room)
            }
            (Sticky::Websocket, None) if opens_session => Entry::Upstream(upstream.id),
            (Sticky::Websocket | Sticky::Sid, _) => return false,
        };

        let is_of_route = |entry| resolve(core, table, route, entry).is_some();
        let Some(value) = self.cookie.replacing(entry, is_of_route) else {
            return false;
        };
        response.headers_mut().append(header::SET_COOKIE, value);
        true
    }

    /// The reader of a handshake's response body.
    pub(crate) fn recorder(&self, core: &Core, upstream: &Upstream) -> Option<Box<SidRecorder>> {
        self.is_handshake().then(|| {
            Box::new(SidRecorder::new(
                Arc::clone(&core.sids),
                core.options.cluster.clone(),
                upstream.name.clone(),
            ))
        })
    }
}

/// Removes the affinity cookie from a response for shared caches, which would give it to all their
/// clients.
pub(crate) fn withhold_if_public(headers: &mut HeaderMap) {
    let is_shared =
        |element: &str| element.eq_ignore_ascii_case("public") || element.starts_with("s-maxage=");
    let is_public = headers
        .get_all(header::CACHE_CONTROL)
        .iter()
        .flat_map(crate::exchange::headers::elements)
        .any(is_shared);
    if !is_public {
        return;
    }

    let cookies: Vec<_> = headers
        .get_all(header::SET_COOKIE)
        .iter()
        .cloned()
        .collect();
    headers.remove(header::SET_COOKIE);
    for cookie in cookies
        .into_iter()
        .filter(|cookie| !cookie.as_bytes().starts_with(b"twinsite-"))
    {
        headers.append(header::SET_COOKIE, cookie);
    }
}

/// The upstream of the route that a cookie entry names. A forged entry creates no room and reaches
/// no other upstream.
fn resolve<'t>(
    core: &Core,
    table: &'t RoutingTable,
    route: &Route,
    entry: Entry,
) -> Option<&'t Upstream> {
    match entry {
        Entry::Room(room) => table.of_route(route, &core.rooms.last_known(room)?),
        Entry::Upstream(id) => table.of_route_by_id(route, id),
    }
}
