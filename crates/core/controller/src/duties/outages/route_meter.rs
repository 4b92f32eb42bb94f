//! Measures the outages of single routes at an address whose other routes are served.

use crate::evidence::routes::{self, LISTED_ROUTES_MAX, RouteFault, RouteState};
use crate::evidence::view::View;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, Outage, RouteId, WallTime};

/// Shortest outage that counts without a failover. A client's connection attempt outlasts a shorter
/// gap.
pub(super) const OUTAGE_MIN: Duration = Duration::from_secs(2);

/// The running outages of one address's routes.
#[derive(Debug, Clone, Default)]
pub(super) struct RouteMeter {
    running: BTreeMap<RouteId, RouteOutage>,
    /// Whether this leader has judged the routes before, and so sees the start of a new outage.
    has_judged: bool,
}

#[derive(Debug, Clone)]
struct RouteOutage {
    outage: Outage,
    /// The time at which the start is to be recorded; `None` once it is.
    record_at: Option<BootTime>,
}

impl RouteMeter {
    /// Continues the outages that an earlier leader has recorded.
    pub(super) fn new(view: &View<'_>, ip: &FloatingIpSpec) -> Self {
        let mut meter = Self::default();
        for outage in view.state.outages.entries.iter() {
            let is_running_here = outage.ip == ip.name && outage.ended.is_none();
            if is_running_here && let Some(route) = &outage.route {
                let running = RouteOutage {
                    outage: outage.clone(),
                    record_at: None,
                };
                meter.running.insert(route.clone(), running);
            }
        }
        meter
    }

    /// Returns the start of each running outage whose start was seen.
    pub(super) fn starts(&self) -> impl Iterator<Item = (&RouteId, WallTime)> {
        let running = self.running.iter();
        let seen = running.filter(|(_, it)| !it.outage.is_lower_bound);
        seen.map(|(route, it)| (route, it.outage.began))
    }

    /// Returns the outages whose start or end is to be recorded now. While the whole address is not
    /// served, the address's own outage covers the routes, and none of theirs begins or ends.
    pub(super) fn measure(
        &mut self,
        view: &View<'_>,
        ip: &FloatingIpSpec,
        is_address_served: bool,
    ) -> Vec<Outage> {
        if !is_address_served {
            self.running.retain(|_, it| it.record_at.is_none());
            return Vec::new();
        }

        let troubled = routes::at_owner(view, &ip.name).map_or(&[][..], |it| &it.troubled);
        let down = troubled.iter().filter(|(_, state)| state.fault().is_some());
        let is_unchanged = down.map(|(route, _)| route).eq(self.running.keys());

        let mut due = Vec::new();
        if !is_unchanged {
            due = self.end_outages(view, ip);
            self.begin_outages(view, ip);
        }
        self.has_judged = true;

        for running in self.running.values_mut() {
            if running.record_at.is_some_and(|at| view.now >= at) {
                running.record_at = None;
                due.push(running.outage.clone());
            }
        }
        due
    }

    /// Ends the outages of the routes that are no longer down, and returns those that count.
    fn end_outages(&mut self, view: &View<'_>, ip: &FloatingIpSpec) -> Vec<Outage> {
        let mut ended = Vec::new();
        self.running.retain(|route, running| {
            let is_recorded = running.record_at.is_none();
            let counts = match present_state(view, ip, route) {
                RouteState::Down { .. } | RouteState::Unprobed => return true,
                RouteState::Served => {
                    is_recorded || running.outage.length(view.wall()) >= OUTAGE_MIN
                }
                // The clients' evidence has arrived a moment after that of the probes.
                RouteState::ServedDespiteProbes | RouteState::Unconfirmed => is_recorded,
            };

            if counts {
                ended.push(Outage {
                    ended: Some(view.wall()),
                    ..running.outage.clone()
                });
            }
            false
        });
        ended
    }

    fn begin_outages(&mut self, view: &View<'_>, ip: &FloatingIpSpec) {
        let Some(at_owner) = routes::at_owner(view, &ip.name) else {
            return;
        };

        for (route, state) in &at_owner.troubled {
            let RouteState::Down { fault, detection } = *state else {
                continue;
            };
            if self.running.contains_key(route) || self.running.len() >= LISTED_ROUTES_MAX {
                continue;
            }

            let last = view.state.outages.last_of_route(&ip.name, route);
            let last_end = last.and_then(|last| last.ended).unwrap_or_default();
            let outage = Outage {
                ip: ip.name.clone(),
                route: Some(route.clone()),
                began: start_before_detection(view, ip, detection).max(last_end),
                ended: None,
                is_lower_bound: !self.has_judged,
                cause: cause(fault).to_owned(),
            };
            let record_at = Some(view.now + OUTAGE_MIN);
            self.running
                .insert(route.clone(), RouteOutage { outage, record_at });
        }
    }
}

/// Judges a route at the owner of an address. A route that no client can meet counts as served.
fn present_state(view: &View<'_>, ip: &FloatingIpSpec, route: &RouteId) -> RouteState {
    if !view.index.routes.is_at(ip, route) || view.refuses_probes(&ip.name) {
        return RouteState::Served;
    }

    let owner = view.owner(&ip.name);
    match owner.and_then(|owner| view.contact(owner.node).heard()) {
        Some(report) => view.leader_term.routes.state(view, report, route),
        None => RouteState::Unprobed,
    }
}

/// Returns the start of a failure that the owner has just reported. An upstream may have failed
/// before a change or a move brought clients to it, and that time does not count.
pub(super) fn start_before_detection(
    view: &View<'_>,
    ip: &FloatingIpSpec,
    detection: Duration,
) -> WallTime {
    let changed_at = view.state.earlier_specs.back().map(|former| former.until);
    let moved_at = view.owner(&ip.name).map(|owner| owner.since);
    let earliest = changed_at.max(moved_at).unwrap_or_default();
    view.wall().minus(detection).max(earliest)
}

const fn cause(fault: RouteFault) -> &'static str {
    match fault {
        RouteFault::Probes => "no upstream passed the owner's probes",
        RouteFault::Requests => "all requests failed",
        RouteFault::Files => "the owner could not read the files",
        RouteFault::Program => "a command of [program] failed on the owner",
    }
}
