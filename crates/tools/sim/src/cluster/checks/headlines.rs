//! The rule that the headline is never good while clients fail, and never critical while all are
//! served.

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::faults::kinds::ClusterFault;
use crate::cluster::faults::obstacles::Obstacle;
use crate::cluster::run_seed::SimulationRun;
use crate::runtime::{Executor, SimRuntime, spawn};
use crate::violation::Rule;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_controller::{Alarm, Controller, Headline, Severity, Summary};
use twinsite_model::{FloatingIpName, RouteId};

/// Time for which a headline may be outdated. The product promises 30 s.
const OUTDATED_MAX: TrueTime = 8_000 * MS;

/// A leader's summary and alarms.
type LeaderView = (Summary, Vec<Alarm>);

/// State of the rule.
#[derive(Default)]
pub(crate) struct HeadlineChecker {
    /// The last time at which each address was served.
    served: BTreeMap<FloatingIpName, TrueTime>,
    /// The last time at which no route was dead. An outage of a route and one of an address can
    /// follow each other, and the cluster needs time to notice each.
    routes_worked: Option<TrueTime>,
    /// The last time at which a critical headline had a cause.
    affected_at: TrueTime,
    asked_at: TrueTime,
    /// Leaders' responses, each with the time of its question.
    responses: Arc<Mutex<Vec<(TrueTime, LeaderView)>>>,
    newest: Option<LeaderView>,
    /// Number of elections so far, and the time of the last.
    elected: (u64, TrueTime),
}

impl SimulationRun {
    /// Returns the index of the node that clients reach at an address.
    pub(crate) fn reached_node(&self, ip: &FloatingIpName) -> Option<usize> {
        let (holder, _) = self.addresses.answers(ip)?;
        let is_routed_there = self
            .provider
            .routing(ip)
            .is_none_or(|routing| routing.to == Some(holder));
        if is_routed_there {
            self.nodes.iter().position(|node| node.id == holder)
        } else {
            None
        }
    }

    pub(crate) fn is_served(&self, ip: &FloatingIpName) -> bool {
        let fails = |obstacle: Obstacle| obstacle.silences() || obstacle == Obstacle::BlackHole;
        self.reached_node(ip)
            .is_some_and(|node| !self.nodes[node].kernel.obstacle().is_some_and(fails))
            && self
                .plan
                .spec
                .upstreams
                .iter()
                .any(|upstream| self.sight.is_healthy(&upstream.name))
    }

    /// Returns the routes with upstreams of their own, of which none works.
    fn dead_routes(&self) -> Vec<RouteId> {
        let dead = self.plan.spec.routes.iter().filter(|route| {
            let works = route
                .upstreams
                .iter()
                .any(|name| self.sight.is_healthy(name));
            !route.upstreams.is_empty() && !works
        });
        dead.map(|route| RouteId::Http(route.name.clone()))
            .collect()
    }

    /// Checks that the headline names exactly the routes whose clients fail.
    pub(crate) fn check_dead_routes_are_named(&mut self) {
        let dead = self.dead_routes();
        let headline = self
            .settled_leader_view()
            .map(|(summary, _)| summary.headline);
        if !dead.is_empty() && headline != Some(Headline::RoutesDown(dead)) {
            let detail = format!("a route is dead, and the headline is {headline:?}");
            self.oracle
                .report(Rule::HeadlineIsTrue, Executor::now(), detail);
        }
    }

    /// Checks the leaders' headlines against what clients get.
    pub(crate) fn check_headline(&mut self) {
        let now = Executor::now();
        let spec = Arc::clone(&self.plan.spec);
        for ip in spec.service_ips() {
            // The checker of ownership does not see a machine that was paused with its clock.
            let is_hidden = self
                .nodes
                .iter()
                .any(|node| node.kernel.is_excused() && node.kernel.answers(&ip.name).is_some());
            if is_hidden
                || self.is_served(&ip.name)
                || !self.headlines.served.contains_key(&ip.name)
            {
                self.headlines.served.insert(ip.name.clone(), now);
            }
        }

        if self.dead_routes().is_empty() || self.headlines.routes_worked.is_none() {
            self.headlines.routes_worked = Some(now);
        }

        if self.headlines.elected.0 != self.oracle.elections {
            self.headlines.elected = (self.oracle.elections, now);
        }

        let last_good_times = self
            .headlines
            .served
            .values()
            .chain(&self.headlines.routes_worked);
        let oldest = last_good_times.min().copied().unwrap_or(now);
        // Other runs have faults of Redis, providers or announcements, which are critical too.
        let is_watched = matches!(self.plan.lasting, Some(ClusterFault::Partial(_)));
        if oldest < now
            || !is_watched
            || self
                .nodes
                .iter()
                .any(|node| node.kernel.obstacle().is_some_and(Obstacle::is_load))
        {
            self.headlines.affected_at = now;
        }

        let responses = std::mem::take(&mut *self.headlines.responses.lock());
        for (asked_at, view) in responses {
            if asked_at >= oldest + OUTDATED_MAX && view.0.headline.severity() == Severity::Good {
                let detail = format!(
                    "the headline is good, and clients have failed for {:.3} s",
                    (now - oldest) as f64 / 1e9
                );
                self.oracle.report(Rule::HeadlineIsTrue, now, detail);
            }

            if asked_at >= self.headlines.affected_at + OUTDATED_MAX
                && view.0.headline.severity() == Severity::Critical
            {
                let detail = format!(
                    "the headline is critical, and all clients are served: {:?}",
                    view.0
                );
                self.oracle.report(Rule::HeadlineIsTrue, now, detail);
            }
            self.headlines.newest = Some(view);
        }

        if now >= oldest.min(self.headlines.affected_at) + OUTDATED_MAX
            && now >= self.headlines.asked_at + 500 * MS
        {
            self.count("headlines that were judged", 1);
            self.ask_leaders();
        }
    }

    /// Asks every running node for its summary. Only leaders have one.
    fn ask_leaders(&mut self) {
        let now = Executor::now();
        self.headlines.asked_at = now;

        for node in (0..self.nodes.len())
            .filter(|node| self.is_within_timings(*node))
            .map(|node| &self.nodes[node])
        {
            let (Some(process), Some(running)) = (node.process, node.running()) else {
                continue;
            };

            let responses = Arc::clone(&self.headlines.responses);
            drop(spawn(process, async move {
                let state = running.context.raft.state();
                let look = move |controller: &Controller| {
                    Some((
                        controller.summary(
                            SimRuntime::boot_now(),
                            SimRuntime::wall_now(),
                            &state,
                        )?,
                        controller.alarms(),
                    ))
                };

                let view = running
                    .context
                    .controller_task
                    .inspect(look)
                    .await
                    .ok()
                    .flatten();
                responses.lock().extend(view.map(|view| (now, view)));
            }));
        }
    }

    /// Returns the view of a leader that has had time to raise its alarms.
    pub(crate) fn settled_leader_view(&mut self) -> Option<LeaderView> {
        let age = nanos((4 * self.plan.spec.timing().lease).max(Duration::from_secs(4)));
        (0..4).find_map(|_| {
            self.run_with_requests(self.headlines.elected.1 + age);
            if Executor::now() >= self.headlines.elected.1 + age {
                self.leader_view()
            } else {
                None
            }
        })
    }

    pub(crate) fn leader_view(&mut self) -> Option<LeaderView> {
        self.headlines.newest = None;
        self.ask_leaders();
        self.run_with_requests(Executor::now() + 300 * MS);
        self.headlines.newest.take()
    }

    #[cfg(test)]
    pub(crate) fn headline_severity(&mut self) -> Option<Severity> {
        self.leader_view()
            .map(|(summary, _)| summary.headline.severity())
    }
}
