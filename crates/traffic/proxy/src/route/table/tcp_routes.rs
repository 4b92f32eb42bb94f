//! The TCP routes of a table.

use super::{RoutingTable, Selection};
use crate::accept::admission::LogThrottle;
use crate::accept::client_hello::Hello;
use crate::accept::port_role::PortRole;
use crate::accept::tls::ACME_TLS;
use crate::observe::request_stats::RequestStats;
use crate::route::route_patterns::HostPattern;
use std::sync::Arc;
use twinsite_model::rendezvous;
use twinsite_model::spec::{Scheme, TcpRouteSpec, TlsMode};

#[derive(Debug)]
pub(crate) struct TcpRoute {
    pub(crate) spec: Arc<TcpRouteSpec>,
    /// Hash of the name.
    pub(crate) id: u64,
    server_names: Vec<HostPattern>,
    pub(crate) selection: Selection,
    pub(crate) stats: Arc<RequestStats>,
    /// Limits the warnings about clients that get no upstream.
    pub(crate) failure_log: LogThrottle,
}

impl TcpRoute {
    pub(super) fn new(spec: &TcpRouteSpec, selection: Selection, stats: Arc<RequestStats>) -> Self {
        Self {
            spec: Arc::new(spec.clone()),
            id: rendezvous::score(spec.name.as_str(), &[]),
            server_names: spec
                .server_names
                .iter()
                .map(|name| HostPattern::new(name))
                .collect(),
            selection,
            stats,
            failure_log: LogThrottle::new(),
        }
    }

    fn takes(&self, hello: &Hello) -> bool {
        let offers = |protocol: &[u8]| hello.protocols.iter().any(|offered| offered == protocol);
        let has_name = |name: &String| {
            self.server_names
                .iter()
                .any(|pattern| pattern.matches(name))
        };

        // An authority validates the names for which the nodes themselves need a certificate.
        let is_validation = self.spec.tls == Some(TlsMode::Terminate) && offers(ACME_TLS);

        let matches_name =
            self.server_names.is_empty() || hello.server_name.as_ref().is_some_and(has_name);
        let alpn = &self.spec.alpn;
        let matches_alpn =
            alpn.is_empty() || alpn.iter().any(|protocol| offers(protocol.as_bytes()));
        matches_name && matches_alpn && !is_validation
    }
}

impl RoutingTable {
    /// Returns what a port with or without TLS serves.
    pub(crate) fn port_role(&self, scheme: Scheme, port: u16) -> PortRole {
        match (
            scheme,
            self.tcp_routes.iter().any(|route| route.spec.port == port),
        ) {
            (Scheme::Http, false) => PortRole::Http,
            (Scheme::Https, false) => PortRole::Https,
            (Scheme::Http, true) => PortRole::Tcp,
            (Scheme::Https, true) => PortRole::SharedTls,
        }
    }

    /// Returns the first route that takes a connection.
    pub(crate) fn tcp_route(&self, port: u16, hello: &Hello) -> Option<&TcpRoute> {
        self.tcp_routes
            .iter()
            .find(|route| route.spec.port == port && route.takes(hello))
    }
}
