//! Routes: request matching, upstream selection, and changes to requests and responses.

use super::basic_auth::BasicAuthSpec;
use super::conditions::MatchSpec;
use super::error_page::ErrorPageSpec;
use super::files::FilesSpec;
use super::headers::HeaderEdits;
use super::rewrite::RewriteSpec;
use super::template::Template;
use crate::ids::{RouteName, UpstreamName};
use crate::spec::values::duration::HumanDuration;
use crate::spec::values::status::StatusPattern;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Load balancing method.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Balance {
    /// Rendezvous hashing of the client's address.
    #[default]
    IpHash,
    /// Each upstream in turn.
    RoundRobin,
    /// The upstream with the fewest requests and tunnels from this node.
    LeastConn,
    /// The first healthy upstream, in the order written. The owner's site comes first, unless the route has `all_sites`.
    First,
}

/// The way in which a client keeps its upstream when its address changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Sticky {
    /// Requests go to the upstream of the client's room or WebSocket, by a cookie. The WebSocket's route needs this too.
    Websocket,
    /// Requests go to the upstream that served the first one, by a cookie.
    Cookie,
    /// Requests with Socket.IO's `sid` go to the upstream that issued it. Needs no cookie.
    Sid,
}

/// A rule that matches requests and selects their destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteSpec {
    /// The route's name.
    pub name: RouteName,
    /// Host names, without port; `*` for any, `*.example.org` for any name below. Empty: any.
    #[serde(default)]
    pub hosts: Vec<String>,
    /// The path: exact (`/health`), or a prefix ending in `*` (`/socket.io/*`).
    #[serde(default = "any_path")]
    pub path: String,
    /// Whether `path` matches every spelling: percent-encoded, in any case, and with `//`. Set it on
    /// a route that closes a path. The request is forwarded as it came.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub normalize_path: bool,
    /// Further conditions that a request must meet.
    #[serde(default, rename = "match", skip_serializing_if = "MatchSpec::is_any")]
    pub matches: MatchSpec,
    /// Requires a user name and a password. The route then closes its paths for later routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basic_auth: Option<BasicAuthSpec>,
    /// A prefix to remove from the path, as in `/api`. `/api/users` then becomes `/users`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strip_prefix: Option<String>,
    /// Changes to the path and query, applied in order after `strip_prefix`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rewrite: Vec<RewriteSpec>,
    /// Serves static files instead of forwarding the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<FilesSpec>,
    /// Redirects the client instead of forwarding the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<RedirectSpec>,
    /// Sends a fixed response instead of forwarding the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub respond: Option<RespondSpec>,
    /// Pages for the proxy's own errors, and for a `respond` with an error status and no body. The first match applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub error_pages: Vec<ErrorPageSpec>,
    /// The upstreams, by name. Empty: all of them.
    #[serde(default)]
    pub upstreams: Vec<UpstreamName>,
    /// The load balancing method.
    #[serde(default)]
    pub balance: Balance,
    /// Whether `balance` chooses among the upstreams of all sites. By default, the owner's site comes first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_sites: bool,
    /// The text that `ip_hash` hashes in place of the client's address, as in `{header.X-User}`. The address is used if the text is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash_key: Option<Template>,
    /// The query parameter that names the room. All participants of a room then use one upstream, regardless
    /// of their addresses. Requests without the parameter use `balance`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room_query: Option<String>,
    /// The path that names the room, as in `/doc/{room}`. Paths below it belong to the same room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room_path: Option<String>,
    /// Client affinity for requests that name no room. Clients without one use `balance`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sticky: Option<Sticky>,
    /// Protocols besides `websocket` to which clients may upgrade, such as `tcp` or `SPDY/3.1`; `*` for any but `h2c`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upgrades: Vec<String>,
    /// Maximum size of a request body, in bytes; 0 for no limit. Default: `proxy.body_bytes_max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_bytes_max: Option<u64>,
    /// Response statuses that count as failures towards `health.eject_after`, as in `["5xx", "429"]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub eject_status: Vec<StatusPattern>,
    /// A response head that takes longer counts as a failure towards `health.eject_after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eject_latency: Option<HumanDuration>,
    /// Changes to the request headers, applied after the proxy sets its own.
    #[serde(default, skip_serializing_if = "HeaderEdits::is_empty")]
    pub request_headers: HeaderEdits,
    /// Changes to the response headers.
    #[serde(default, skip_serializing_if = "HeaderEdits::is_empty")]
    pub response_headers: HeaderEdits,
    /// Compression methods for responses, the preferred one first, for clients that accept them. Empty: no compression.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compress: Vec<Compression>,
    /// Timeout for connecting to an upstream.
    #[serde(default = "duration_ms::<1_000>")]
    pub connect_timeout: HumanDuration,
    /// Timeout for an upstream's response head, counted from when the upstream has all request data received so far.
    #[serde(default = "duration_ms::<60_000>")]
    pub response_timeout: HumanDuration,
    /// Idle timeout within a body. It also applies to a client that stops reading a response.
    /// At its default it does not end a quiet event stream or gRPC stream.
    #[serde(default = "duration_ms::<60_000>")]
    pub body_idle_timeout: HumanDuration,
    /// Idle timeout of a WebSocket. Traffic in either direction resets it.
    #[serde(default = "duration_ms::<600_000>")]
    pub tunnel_idle_timeout: HumanDuration,
}

impl RouteSpec {
    /// Whether the route denies access, by an error or by a password.
    pub fn is_closed(&self) -> bool {
        self.basic_auth.is_some() || self.respond.as_ref().is_some_and(|it| it.status >= 400)
    }

    /// Whether the route denies access to some paths, and not to all.
    pub fn closes_paths(&self) -> bool {
        let names_paths = |table: &MatchSpec| !table.paths.is_empty() || table.path_regex.is_some();
        let mut tables = self.matches.required_tables().into_iter();
        self.is_closed() && (self.path != "/*" || tables.any(names_paths))
    }

    /// Returns the templates that are evaluated once the route has matched.
    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        let edits = self
            .request_headers
            .templates()
            .chain(self.response_headers.templates());
        self.templates_outside_headers().chain(edits)
    }

    pub(crate) fn templates_outside_headers(&self) -> impl Iterator<Item = &Template> {
        (self.rewrite.iter().flat_map(RewriteSpec::templates))
            .chain(self.files.iter().flat_map(|files| &files.try_files))
            .chain(self.redirect.iter().map(|redirect| &redirect.to))
            .chain(self.respond.iter().map(|respond| &respond.body))
            .chain(&self.hash_key)
    }

    /// The part of `room_path` in front of the room's name.
    pub fn room_path_prefix(&self) -> Option<&str> {
        self.room_path.as_deref()?.strip_suffix("{room}")
    }

    /// Whether its requests may name rooms.
    pub const fn has_rooms(&self) -> bool {
        self.room_query.is_some() || self.room_path.is_some()
    }

    /// Creates a route that matches every request, and balances over all upstreams. The values
    /// repeat the serde defaults above, so the route equals one that has only `name` in
    /// `cluster.toml`.
    pub fn new(name: RouteName) -> Self {
        Self {
            name,
            hosts: Vec::new(),
            path: any_path(),
            normalize_path: false,
            matches: MatchSpec::default(),
            strip_prefix: None,
            rewrite: Vec::new(),
            files: None,
            redirect: None,
            respond: None,
            basic_auth: None,
            error_pages: Vec::new(),
            upstreams: Vec::new(),
            balance: Balance::default(),
            all_sites: false,
            hash_key: None,
            room_query: None,
            room_path: None,
            sticky: None,
            upgrades: Vec::new(),
            body_bytes_max: None,
            eject_status: Vec::new(),
            eject_latency: None,
            request_headers: HeaderEdits::default(),
            response_headers: HeaderEdits::default(),
            compress: Vec::new(),
            connect_timeout: duration_ms::<1_000>(),
            response_timeout: duration_ms::<60_000>(),
            body_idle_timeout: duration_ms::<60_000>(),
            tunnel_idle_timeout: duration_ms::<600_000>(),
        }
    }
}

/// The scheme that a client used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Scheme {
    /// Without TLS.
    Http,
    /// With TLS.
    Https,
}

/// A redirect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RedirectSpec {
    /// The target URL, as in `https://{host}{uri}`.
    #[schemars(extend("x-secret" = "query"))]
    pub to: Template,
    /// Status code: 301, 302, 303, 307 or 308.
    #[serde(default = "permanent_redirect")]
    pub status: u16,
}

/// A response that the proxy sends itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RespondSpec {
    /// Status code, from 200 to 599.
    #[serde(default = "ok")]
    pub status: u16,
    /// The response body. It may have several lines.
    #[serde(default, deserialize_with = "Template::deserialize_body")]
    #[schemars(extend("x-secret" = "value"))]
    pub body: Template,
}

/// A compression method.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// Zstandard (RFC 8878).
    Zstd,
    /// gzip (RFC 1952).
    Gzip,
}

fn any_path() -> String {
    "/*".to_owned()
}

const fn permanent_redirect() -> u16 {
    308
}

const fn ok() -> u16 {
    200
}

fn duration_ms<const MS: u64>() -> HumanDuration {
    HumanDuration(Duration::from_millis(MS))
}
