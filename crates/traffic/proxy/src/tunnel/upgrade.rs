//! Decides which `Upgrade` requests may become tunnels (RFC 9110 section 7.8).

use crate::exchange::headers::{lists, wants_websocket};
use http::{Method, Request, Version, header};

/// Protocols that carry further HTTP requests. In a tunnel, those requests would bypass the routes.
const CARRY_HTTP: [&str; 4] = ["h2c", "h2", "http", "tls"];

/// The kind of tunnel that a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpgradeKind {
    WebSocket,
    /// Another protocol that the route allows. Its bytes are copied without interpretation.
    Opaque,
}

impl UpgradeKind {
    /// Returns the kind of a request's upgrade; `None` if it has none, or one that is ignored.
    pub(crate) fn of<B>(request: &Request<B>, allowed: &[String]) -> Option<Self> {
        if request.version() != Version::HTTP_11 {
            return None;
        }

        let headers = request.headers();
        let mut lines = headers.get_all(header::UPGRADE).iter();
        let protocol = lines.next()?.to_str().ok()?;
        if wants_websocket(headers) {
            return (request.method() == Method::GET).then_some(Self::WebSocket);
        }

        // A list of protocols is ignored, because it could hide a forbidden one.
        let is_single = lines.next().is_none() && !protocol.contains([',', ';', ' ', '\t']);
        let name = protocol.split('/').next().filter(|name| !name.is_empty())?;
        let is_allowed = allowed
            .iter()
            .any(|one| one == "*" || one.eq_ignore_ascii_case(protocol))
            && !CARRY_HTTP.iter().any(|one| one.eq_ignore_ascii_case(name));
        (is_single && is_allowed && lists(headers, &header::CONNECTION, "upgrade"))
            .then_some(Self::Opaque)
    }
}
