//! The lesser faults that this node's tasks have found. The reporter sends them to the leader,
//! which raises the alarms.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use twinsite_controller::report::{REPORT_ROUTES_MAX, RouteView, RouteViews};
use twinsite_controller::{FaultKind, NodeFaults};
use twinsite_model::RouteId;

/// This node's current faults. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Faults(Arc<Mutex<CurrentFaults>>);

#[derive(Debug, Default)]
struct CurrentFaults {
    faults: NodeFaults,
    route_traffic: RouteViews,
    routes_without_files: Vec<RouteId>,
}

impl Faults {
    /// Sets or clears a fault, and logs a change. `why` has the cause and the remedy, and stays the
    /// same while the fault lasts.
    pub fn set(&self, kind: FaultKind, why: Option<String>) {
        let faults = &mut self.lock().faults;
        match why {
            Some(why) if faults.get(&kind) != Some(&why) => {
                tracing::warn!(kind = kind.as_str(), %why, "fault found");
                faults.insert(kind, why);
            }
            None if faults.remove(&kind).is_some() => {
                tracing::info!(kind = kind.as_str(), "fault ended");
            }
            Some(_) | None => {}
        }
    }

    pub fn has(&self, kind: FaultKind) -> bool {
        self.lock().faults.contains_key(&kind)
    }

    /// Returns all current faults.
    pub fn all(&self) -> NodeFaults {
        self.lock().faults.clone()
    }

    /// Replaces the views of routes that follow from the clients' requests.
    pub fn set_route_traffic(&self, routes: RouteViews) {
        self.lock().route_traffic = routes;
    }

    /// Replaces the routes whose root directory is unusable.
    pub fn set_routes_without_files(&self, routes: Vec<RouteId>) {
        self.lock().routes_without_files = routes;
    }

    /// Returns the views of routes, as far as they fit into a report.
    pub(crate) fn routes(&self) -> RouteViews {
        let current = self.lock();
        let mut routes = current.route_traffic.clone();
        for route in &current.routes_without_files {
            routes.insert(route.clone(), RouteView::LacksFiles);
        }
        routes.into_iter().take(REPORT_ROUTES_MAX).collect()
    }

    fn lock(&self) -> MutexGuard<'_, CurrentFaults> {
        self.0.lock()
    }
}
