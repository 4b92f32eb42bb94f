//! Collects the samples of all cores, and describes a fault for the operator.

use super::judgement::{FailingScope, OutcomeJudge};
use super::route_log::{RouteLog, RouteTraffic, Suspicion};
use super::{Outcome, OutcomeSample, OutcomeScope};
use crate::route::table::{Route, RoutingTable};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use twinsite_model::{RouteId, UpstreamName};

/// Maximum number of entries in the sample of a second. It bounds memory and work with many cores.
const SAMPLE_MAX: usize = 2_048;

/// The outcomes of all cores.
#[derive(Debug, Default)]
pub(crate) struct OutcomeMonitor {
    /// The samples since the last review. Cores never wait for a review, because it locks this only
    /// briefly.
    inbox: Mutex<OutcomeSample>,
    nodes: Mutex<BTreeSet<IpAddr>>,
    judge: Mutex<OutcomeJudge>,
    route_log: Mutex<RouteLog>,
    port_shortages: AtomicU64,
}

impl OutcomeMonitor {
    pub(super) fn add(&self, sample: OutcomeSample) {
        let mut inbox = self.inbox.lock();
        let free = SAMPLE_MAX - inbox.len();
        inbox.extend(sample.into_iter().take(free));
    }

    /// Replaces the cluster's own addresses, which are no clients.
    pub(crate) fn set_nodes(&self, nodes: BTreeSet<IpAddr>) {
        *self.nodes.lock() = nodes;
    }

    /// Records that a connection to an upstream found no free port.
    pub(crate) fn count_port_shortage(&self) {
        self.port_shortages.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn port_shortages(&self) -> u64 {
        self.port_shortages.load(Ordering::Relaxed)
    }

    /// Ends a second, and describes the oldest fault that lasts.
    pub(crate) fn review(&self, table: &RoutingTable) -> Option<String> {
        let mut sample = std::mem::take(&mut *self.inbox.lock());
        let nodes = self.nodes.lock();
        sample.retain(|(key, _)| !nodes.contains(&key.client));
        drop(nodes);
        self.route_log.lock().advance(&sample);

        let routes: BTreeMap<_, _> = table.routes.iter().map(|route| (route.id, route)).collect();
        let tcp_route = |id| table.tcp_routes.iter().find(|route| route.id == id);
        let mut judge = self.judge.lock();
        judge.retain(|scope| match scope {
            OutcomeScope::Requests {
                route,
                upstream: Some(id),
            } if let Some(route) = tcp_route(route) => {
                table.selected(&route.selection, id).is_some()
            }
            OutcomeScope::Requests { route, upstream } => routes.get(&route).is_some_and(|route| {
                upstream.is_none_or(|id| table.of_route_by_id(route, id).is_some())
            }),
            OutcomeScope::Handshakes | OutcomeScope::Tunnels => true,
        });

        describe(judge.advance(sample)?, table, &routes)
    }

    /// Returns the routes on which all clients fail, or are served despite failing probes.
    pub(crate) fn review_routes(
        &self,
        table: &RoutingTable,
        fails_probes: &dyn Fn(&UpstreamName) -> bool,
    ) -> Vec<(RouteId, RouteTraffic)> {
        let mut routes = BTreeMap::new();
        for route in table.routes.iter() {
            let forwards = route.files.is_none() && route.direct_response.is_none();
            let selection = forwards.then_some(&route.selection);
            routes.insert(route.id, (RouteId::Http(route.name.clone()), selection));
        }
        for route in table.tcp_routes.iter() {
            routes.insert(
                route.id,
                (
                    RouteId::Tcp(route.spec.name.clone()),
                    Some(&route.selection),
                ),
            );
        }

        let mut judge = self.judge.lock();
        let suspicion = |id| {
            let (_, selection) = routes.get(&id)?;
            let all_fail = |selection| table.members(selection).all(|it| fails_probes(&it.name));
            Some(if selection.is_some_and(all_fail) {
                Suspicion::ProbesFail
            } else if judge.has_fault(id) {
                Suspicion::ClientsFail
            } else {
                Suspicion::None
            })
        };

        let mut log = self.route_log.lock();
        let failed_before = log.with_failing_probes();
        let results = log.review(routes.keys().copied(), suspicion);

        // The failures of an outage that the probes have seen must raise no alarm after its end.
        let repaired = &failed_before - &log.with_failing_probes();
        if !repaired.is_empty() {
            judge.forget_outcomes(&repaired);
        }

        let named = results
            .into_iter()
            .map(|(id, traffic)| (routes[&id].0.clone(), traffic));
        // An accepted TCP connection does not show that the server works.
        named
            .filter(|it| !matches!(it, (RouteId::Tcp(_), RouteTraffic::ServedDespiteProbes)))
            .collect()
    }
}

/// Returns the symptom and the remedy of a fault, as the text of an alarm; `None` if its route or
/// upstream is unknown.
///
/// `routes` has the table's HTTP routes by id. An upstream that has left its route is unknown too.
fn describe(
    fault: FailingScope,
    table: &RoutingTable,
    routes: &BTreeMap<u64, &Route>,
) -> Option<String> {
    // Tunnels count only as served, so any other failing scope is that of the handshakes.
    let OutcomeScope::Requests { route, upstream } = fault.scope else {
        return Some(
            "TLS handshakes with clients stall; check the public link for packet loss and its MTU"
                .to_owned(),
        );
    };

    // An id is the hash of a name, and does not tell a TCP route from an HTTP route.
    if let Some(route) = table.tcp_routes.iter().find(|known| known.id == route) {
        let name = &route.spec.name;
        // A TCP route's scope always has an upstream. `selection` has the route's upstreams.
        let upstream = &table.selected(&route.selection, upstream?)?.name;
        if fault.cause == Outcome::Late {
            return Some(format!(
                "connections of route {name} find upstream {upstream} full; raise its \
                 `connections_max`, or end idle connections"
            ));
        }
        return Some(format!(
            "connections of route {name} do not reach upstream {upstream}; check its `address` \
             and its firewall"
        ));
    }

    let route = routes.get(&route)?;
    let name = &route.name;

    // The requests failed before an upstream was chosen, or the route needs none. A route with
    // `files` serves static files itself.
    let Some(upstream) = upstream else {
        let remedy = if route.files.is_some() {
            "check the disk of its files"
        } else {
            "run `twinsite status`"
        };
        return Some(format!(
            "requests of route {name} fail on this node, before any upstream; {remedy}"
        ));
    };

    let upstream = &table.of_route_by_id(route, upstream)?.name;
    let symptom = match fault.cause {
        Outcome::ErrorStatus => "get 5xx responses from",
        Outcome::Late => "time out at",
        Outcome::Unavailable => "cannot be forwarded to",
        // `Served` and `Rejected` are never a cause, and only complete the match.
        Outcome::Served | Outcome::Rejected | Outcome::Unanswered => "get no response from",
    };

    let is_slow = matches!(fault.cause, Outcome::Late | Outcome::Unanswered);
    let timeout_advice = if is_slow {
        "; if the route is meant to be slow, raise its response_timeout"
    } else {
        ""
    };
    Some(format!(
        "requests of route {name} {symptom} upstream {upstream}; read its log, then repair or \
         drain it{timeout_advice}"
    ))
}
