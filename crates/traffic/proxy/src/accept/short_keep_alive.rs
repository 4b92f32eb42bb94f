//! The short keep-alive of a service with two entrances.
//!
//! A browser tries the other entrance only for a new connection. With an idle connection to a lost
//! entrance, it waits for a minute or more. Both entrances therefore send GOAWAY on an unused
//! HTTP/2 connection. That is no timeout: requests in transit and buffered responses still finish.
//!
//! Other programs are exempt. Many HTTP libraries fail a request after a GOAWAY on an idle
//! connection.
//!
//! HTTP/1.1 has no GOAWAY, so an early close could lose a request. With TLS, browsers use it only
//! for WebSockets.

use super::client_timeouts::ClientTimeouts;
use http::{HeaderMap, header};
use std::time::Duration;
use twinsite_model::spec::ProxySpec;
use twinsite_model::{ClusterSpec, FloatingIpName};

/// Time without a request until the GOAWAY. The parts of a page usually follow each other sooner.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Returns the floating IPs with a short keep-alive: all that join another or are joined, unless
/// the operator has changed `keep_alive_timeout`.
pub(crate) fn floating_ips(spec: &ClusterSpec) -> Vec<FloatingIpName> {
    if spec.proxy.keep_alive_timeout != ProxySpec::default().keep_alive_timeout {
        return Vec::new();
    }

    spec.floating_ips
        .with_spares()
        .iter()
        .filter_map(|ip| Some([ip.joins.clone()?, ip.name.clone()]))
        .flatten()
        .collect()
}

/// Exempts the connection if a request with these headers comes from no browser.
pub(super) fn note_client(timeouts: &ClientTimeouts, headers: &HeaderMap) {
    let agent = headers.get(header::USER_AGENT);
    let is_browser = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    timeouts.is_program.set(!is_browser);
}

/// Waits until the connection has had no request for [`IDLE_MAX`]. The time before the first poll
/// does not count, so a slow TLS handshake leaves time for the first request.
pub(super) async fn unused(timeouts: &ClientTimeouts) {
    let mut remaining = IDLE_MAX;
    while !remaining.is_zero() {
        tokio::time::sleep(remaining).await;
        remaining = IDLE_MAX.saturating_sub(timeouts.time_without_request());
    }

    if timeouts.is_program.get() {
        std::future::pending::<()>().await;
    }
}
