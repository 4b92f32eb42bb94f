//! Decides which `Upgrade` requests may become tunnels (RFC 9110 section 7.8).

use crate::route::header_summary::HeaderSummary;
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
    pub(crate) fn of<B>(
        request: &Request<B>,
        summary: HeaderSummary,
        allowed: &[String],
    ) -> Option<Self> {
        let is_requested = summary.has_upgrade && summary.connection.upgrades;
        if !is_requested || request.version() != Version::HTTP_11 {
            return None;
        }

        let mut lines = request.headers().get_all(header::UPGRADE).iter();
        let protocol = lines.next()?.to_str().ok()?;
        if protocol.eq_ignore_ascii_case("websocket") {
            return (request.method() == Method::GET).then_some(Self::WebSocket);
        }

        // A list of protocols is ignored, because it could hide a forbidden one.
        let is_single = lines.next().is_none() && !protocol.contains([',', ';', ' ', '\t']);
        let name = protocol.split('/').next().filter(|name| !name.is_empty())?;
        let is_allowed = allowed
            .iter()
            .any(|one| one == "*" || one.eq_ignore_ascii_case(protocol))
            && !CARRY_HTTP.iter().any(|one| one.eq_ignore_ascii_case(name));
        (is_single && is_allowed).then_some(Self::Opaque)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::headers::tests::headers;

    #[test]
    fn a_websocket_needs_both_headers() {
        let kind = |lines| {
            let mut request = Request::new(());
            *request.headers_mut() = headers(lines);
            UpgradeKind::of(&request, HeaderSummary::of(request.headers()), &[])
        };

        let both = [
            ("upgrade", "WebSocket"),
            ("connection", "keep-alive, Upgrade"),
        ];
        assert_eq!(kind(&both), Some(UpgradeKind::WebSocket));
        assert_eq!(kind(&both[..1]), None);
        assert_eq!(kind(&both[1..]), None);
        assert_eq!(kind(&[("upgrade", "h2c"), ("connection", "upgrade")]), None);
    }
}
