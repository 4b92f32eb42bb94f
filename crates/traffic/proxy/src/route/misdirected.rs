//! Recognises a request for the host of a TCP route.
//!
//! A browser reuses a connection for every name in its certificate (RFC 9113 section 9.1.1). After
//! the status 421 it opens another connection, whose `ClientHello` chooses the TCP route.

use super::route_patterns::HostPattern;
use super::table::RoutingTable;
use twinsite_model::spec::TcpRouteSpec;

/// Whether a TCP route would take a browser's new connection to this host and port.
#[inline]
pub(super) fn is_misdirected(table: &RoutingTable, port: u16, host: &str) -> bool {
    let mut routes = table.tcp_routes.iter();
    routes.any(|route| route.spec.port == port && takes_browser(&route.spec, host))
}

fn takes_browser(route: &TcpRouteSpec, host: &str) -> bool {
    // A route for other protocols shares its names with HTTPS.
    let is_http = |protocol: &String| matches!(protocol.as_str(), "h2" | "http/1.1");
    let takes_http = route.alpn.is_empty() || route.alpn.iter().any(is_http);

    let mut names = route.server_names.iter();
    takes_http && names.any(|name| HostPattern::written_matches(name, host))
}
