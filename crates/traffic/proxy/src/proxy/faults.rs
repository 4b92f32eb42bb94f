//! The faults that real traffic shows on this node. None of them changes a verdict, an address or a
//! room.

use super::Proxy;
use crate::observe::outcomes::RouteTraffic;
use std::collections::BTreeSet;
use twinsite_model::{RouteId, UpstreamName};

impl Proxy {
    /// Judges the outcomes of recent requests. Returns one line with cause and remedy while a high
    /// share of clients fails. Call it once a second.
    pub fn review_requests(&self) -> Option<String> {
        self.inner.outcomes.review(&self.inner.table.load())
    }

    /// Returns the routes on which all clients fail, or are served although every upstream fails
    /// its probes. Call it after each [`Self::review_requests`].
    pub fn review_routes(
        &self,
        fails_probes: &dyn Fn(&UpstreamName) -> bool,
    ) -> Vec<(RouteId, RouteTraffic)> {
        self.inner
            .outcomes
            .review_routes(&self.inner.table.load(), fails_probes)
    }

    /// Returns one line with cause and remedy while the node rejects clients at one of its limits,
    /// or clients guess passwords.
    pub fn overload(&self) -> Option<String> {
        self.inner
            .admission
            .overload
            .describe()
            .or_else(|| self.inner.passwords.describe_guessing())
    }

    /// Returns the number of connections to upstreams that have found no free port on this host.
    pub fn port_shortages(&self) -> u64 {
        self.inner.outcomes.port_shortages()
    }

    /// Returns the upstreams that this node avoids at present, because its requests to them failed.
    pub fn ejected(&self) -> BTreeSet<UpstreamName> {
        let table = self.inner.table.load();
        let upstreams = table
            .upstreams
            .iter()
            .filter(|it| table.ejects() && it.load.outlier_detector.is_ejected());
        upstreams.map(|upstream| upstream.name.clone()).collect()
    }
}
