//! Faults in which every process runs. The checks ask what a client gets, and whether the cluster admits it.

use super::SeededBug;
use super::obstacles::Obstacle;
use super::paths::HostProbes;
use super::pending::FaultRepair;
use super::plan::{ClusterFault, Plan};
use super::run_seed::SimulationRun;
use crate::clock::{MS, TrueTime, nanos};
use crate::runtime::{Executor, Raft, SimRuntime, spawn};
use crate::violation::Rule;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use twinsite_agents::{NodeRuntime, PATH_CHECK_INTERVAL};
use twinsite_controller::report::report_interval;
use twinsite_controller::{Alarm, Controller, Severity, Summary};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{DisabledRule, FloatingIpName, NodeId, Reason};

/// Time for which clients may fail under a good headline. The product promises 30 s.
const GREEN_MAX: TrueTime = 8_000 * MS;
/// Time within which clients are served again, if the difference can be probed.
const MOVE_MAX: Duration = Duration::from_secs(15);
/// Time for which a lasting fault is watched, after the provider's time.
const WATCHED: TrueTime = 22_000 * MS;
/// Length of a carrier's flap.
const FLAP: TrueTime = 500 * MS;

/// A partial failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PartialFailure {
    /// One host has an obstacle.
    One(Obstacle),
    /// All possible owners have the same obstacle.
    All(Obstacle),
    /// A host loses its carrier for half a second.
    Flap,
}

const ALL: [PartialFailure; 11] = [
    PartialFailure::One(Obstacle::NoCarrier),
    PartialFailure::One(Obstacle::NoRoute),
    PartialFailure::One(Obstacle::GatewayDrops),
    PartialFailure::One(Obstacle::BlackHole),
    PartialFailure::One(Obstacle::NoUpstreams),
    PartialFailure::One(Obstacle::Full),
    PartialFailure::All(Obstacle::NoCarrier),
    PartialFailure::All(Obstacle::NoRoute),
    PartialFailure::All(Obstacle::GatewayDrops),
    PartialFailure::All(Obstacle::NoUpstreams),
    PartialFailure::Flap,
];

impl PartialFailure {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::One(obstacle) => obstacle.name(),
            Self::All(_) => "obstacles at all hosts",
            Self::Flap => "carriers that flapped",
        }
    }

    /// Adds partial failures to a plan. `random` is their own generator, so that the other draws of a seed stay.
    pub(super) fn add_to(plan: &mut Plan, random: &mut fastrand::Rng) {
        plan.host_probes = [HostProbes::None, HostProbes::Refused, HostProbes::Answered][random.usize(..3)];
        if random.u32(..3) == 0 {
            plan.misfortunes.extend(ALL.into_iter().filter(|_| random.bool()).map(ClusterFault::Partial));
        }
        if plan.lasting.is_none() && random.u32(..7) == 0 {
            plan.lasting = Some(ClusterFault::Partial(ALL[random.usize(..ALL.len())]));
        }
    }

    /// Returns the lasting fault that shows a seeded bug, if it needs one.
    pub(super) const fn exposing(bug: SeededBug) -> Option<Self> {
        let SeededBug::Rule(rule) = bug else { return None };
        Some(match rule {
            DisabledRule::OwnPathIgnored => Self::One(Obstacle::NoCarrier),
            DisabledRule::OwnProbesIgnored => Self::One(Obstacle::NoUpstreams),
            DisabledRule::LossIgnored => Self::One(Obstacle::BlackHole),
            DisabledRule::FarObserversIgnored => Self::One(Obstacle::GatewayDrops),
            DisabledRule::FullNodeCountsAsBroken => Self::One(Obstacle::Full),
            DisabledRule::MovesWithoutDifference => Self::All(Obstacle::NoRoute),
            DisabledRule::GreenWithoutOutsideView => Self::All(Obstacle::GatewayDrops),
            DisabledRule::DifferenceActsAtOnce => Self::Flap,
            _ => return None,
        })
    }
}

/// A leader's summary and alarms.
type LeaderView = (Summary, Vec<Alarm>);

/// State of the rule that the headline is never good while clients fail.
#[derive(Default)]
pub(super) struct HeadlineChecker {
    /// The last time at which a client got a whole response at each address.
    served: BTreeMap<FloatingIpName, TrueTime>,
    asked_at: TrueTime,
    /// Leaders' responses, each with the time of its question.
    responses: Arc<Mutex<Vec<(TrueTime, LeaderView)>>>,
    newest: Option<LeaderView>,
    /// Number of elections so far, and the time of the last.
    elected: (u64, TrueTime),
}

impl SimulationRun {
    /// Injects a partial failure at a host, or at all.
    pub(super) fn inject_partial_failure(&mut self, node: usize, which: PartialFailure) {
        let (hosts, obstacle) = match which {
            PartialFailure::One(obstacle) => (vec![node], obstacle),
            PartialFailure::All(obstacle) => {
                let nodes = self.plan.spec.nodes.iter().enumerate();
                (nodes.filter(|(_, node)| node.kind.may_own()).map(|(index, _)| index).collect(), obstacle)
            }
            PartialFailure::Flap => {
                self.nodes[node].kernel.obstruct(Some(Obstacle::NoCarrier));
                self.numbers += 1;
                self.later.insert((Executor::now() + FLAP, self.numbers), (node, FaultRepair::Serve));
                return;
            }
        };
        for node in hosts {
            self.nodes[node].kernel.obstruct(Some(obstacle));
            self.undo_later(node, FaultRepair::Serve, 4_000 * MS);
        }
    }

    /// Returns the index of the node that clients reach at an address.
    fn reached_node(&self, ip: &FloatingIpName) -> Option<usize> {
        let (holder, _) = self.addresses.answers(ip)?;
        let is_routed_there = self.provider.routing(ip).is_none_or(|routing| routing.to == Some(holder));
        self.nodes.iter().position(|node| node.id == holder).filter(|_| is_routed_there)
    }

    fn is_served(&self, ip: &FloatingIpName) -> bool {
        let fails = |obstacle: Obstacle| obstacle.silences() || obstacle == Obstacle::BlackHole;
        self.reached_node(ip).is_some_and(|node| !self.nodes[node].kernel.obstacle().is_some_and(fails))
            && self.plan.spec.upstreams.iter().any(|upstream| self.sight.is_healthy(&upstream.name))
    }

    /// Checks that no leader gives a good headline after clients have failed for a while.
    pub(super) fn check_headline(&mut self) {
        let (now, spec) = (Executor::now(), Arc::clone(&self.plan.spec));
        for ip in &spec.floating_ips {
            // The checker of ownership does not see a machine that was paused with its clock.
            let is_hidden = self
                .nodes
                .iter()
                .any(|node| node.kernel.is_excused() && node.kernel.answers(&ip.name).is_some());
            if is_hidden || self.is_served(&ip.name) || !self.headlines.served.contains_key(&ip.name) {
                self.headlines.served.insert(ip.name.clone(), now);
            }
        }
        if self.headlines.elected.0 != self.oracle.elections {
            self.headlines.elected = (self.oracle.elections, now);
        }
        let oldest = self.headlines.served.values().min().copied().unwrap_or(now);
        let responses =
            std::mem::take(&mut *self.headlines.responses.lock().unwrap_or_else(PoisonError::into_inner));
        for (asked_at, view) in responses {
            if asked_at >= oldest + GREEN_MAX && view.0.headline.severity() == Severity::Good {
                let detail = format!(
                    "the headline is good, and clients have failed for {:.3} s",
                    (now - oldest) as f64 / 1e9
                );
                self.oracle.report(Rule::HeadlineIsTrue, now, detail);
            }
            self.headlines.newest = Some(view);
        }
        if now >= oldest + GREEN_MAX && now >= self.headlines.asked_at + 500 * MS {
            self.count("headlines that were judged", 1);
            self.ask_leaders();
        }
    }

    /// Asks every running node for its summary. Only leaders have one.
    fn ask_leaders(&mut self) {
        let now = Executor::now();
        self.headlines.asked_at = now;
        for node in
            (0..self.nodes.len()).filter(|node| self.is_within_timings(*node)).map(|node| &self.nodes[node])
        {
            let (Some(process), Some(running)) = (node.process, node.running()) else { continue };
            let responses = Arc::clone(&self.headlines.responses);
            drop(spawn(process, async move {
                let state = running.raft.state();
                let look = move |controller: &Controller| {
                    Some((
                        controller.summary(SimRuntime::boot_now(), SimRuntime::wall_now(), &state)?,
                        controller.alarms(),
                    ))
                };
                let view = running.controller_task.inspect(look).await.ok().flatten();
                responses.lock().unwrap_or_else(PoisonError::into_inner).extend(view.map(|view| (now, view)));
            }));
        }
    }

    /// Injects one partial failure, mostly at an owner, and checks the cluster's whole response to it.
    pub(super) fn check_lasting_partial_failure(&mut self, number: u64, which: PartialFailure) {
        let (spec, began) = (Arc::clone(&self.plan.spec), Executor::now());
        let owners: Vec<_> = spec.floating_ips.iter().map(|ip| self.reached_node(&ip.name)).collect();
        let other = self.random.usize(..self.nodes.len() - 1);
        let node = owners[0].filter(|_| self.random.u32(..4) > 0).unwrap_or(other);
        self.note(|| format!("#{number} {which:?} lasts, at index {node}"));
        self.count(which.name(), 1);
        self.inject_partial_failure(node, which);
        let hit = || {
            spec.floating_ips.iter().zip(&owners).filter(|(_, owner)| **owner == Some(node)).map(|(ip, _)| ip)
        };
        let mut due: Vec<_> = hit().filter_map(|ip| Some((ip, self.move_limit(ip, which)?))).collect();
        let end = began + WATCHED + self.liveness.provider_time();
        // The checks below are stricter than the liveness rule, and know which differences can be probed.
        self.liveness.excuse(end);
        due.sort_by_key(|(_, limit)| *limit);
        for (ip, limit) in due {
            self.run_with_requests(began + limit);
            if !self.is_served(&ip.name) {
                let detail = format!("{} is unserved {:.3} s after {which:?}", ip.name, limit as f64 / 1e9);
                self.oracle.report(Rule::Served, Executor::now(), detail);
            }
        }
        self.run_with_requests(end);
        let may_move = |ip: &FloatingIpName| {
            let is_fault = matches!(which, PartialFailure::One(obstacle) if obstacle != Obstacle::Full);
            is_fault && hit().any(|hit| hit.name == *ip)
        };
        let state = self.nodes.iter().find_map(|node| node.peek(Raft::state));
        let moves =
            state.iter().flat_map(|state| &state.history).filter(|made| made.reason == Reason::Unreachable);
        if let Some(made) = moves.into_iter().find(|made| !may_move(&made.ip)) {
            let detail = format!("{} moved for {which:?} at index {node}: {:?}", made.ip, made.evidence);
            self.oracle.report(Rule::NoNeedlessMove, Executor::now(), detail);
        }
        self.check_admitted(self.nodes[node].id, which);
    }

    /// Returns the time within which clients must be served again; `None` if the address need not move.
    fn move_limit(&self, ip: &FloatingIpSpec, which: PartialFailure) -> Option<TrueTime> {
        let (PartialFailure::One(obstacle), timing) = (which, self.plan.spec.timing()) else { return None };
        let (is_routed, probes) = (ip.provider.is_routed(), self.plan.host_probes);
        let detection = match obstacle {
            Obstacle::Full => return None,
            Obstacle::GatewayDrops if probes == HostProbes::None => return None,
            Obstacle::BlackHole if is_routed && probes != HostProbes::Answered => return None,
            Obstacle::NoCarrier if !is_routed => {
                Duration::from_secs(1) + 2 * PATH_CHECK_INTERVAL + 2 * report_interval(&timing)
            }
            _ => MOVE_MAX,
        };
        let (pace, network) = (self.plan.pace, self.plan.network_conditions);
        let commits = 8 * (2 * network.delay_max + nanos(self.plan.disk.sync_max));
        let provider = if is_routed { self.liveness.provider_time() } else { 0 };
        Some(nanos(timing.outlast(detection) + pace.goodbye_max + 4 * pace.rule_max) + commits + provider)
    }

    /// Checks that an unserved address has an alarm, and that a host with a detectable fault is listed as unable.
    fn check_admitted(&mut self, node: NodeId, which: PartialFailure) {
        self.headlines.newest = None;
        self.ask_leaders();
        self.run_with_requests(Executor::now() + 100 * MS);
        let Some((summary, alarms)) = self.headlines.newest.take() else { return };
        let is_unserved = self.plan.spec.floating_ips.iter().any(|ip| !self.is_served(&ip.name));
        if is_unserved && !alarms.iter().any(Alarm::is_critical) && !self.has_young_leader() {
            self.oracle.report(
                Rule::HeadlineIsTrue,
                Executor::now(),
                format!("no alarm after {which:?}: {alarms:?}"),
            );
        }
        let is_detectable = match which {
            PartialFailure::One(Obstacle::NoCarrier | Obstacle::NoRoute | Obstacle::NoUpstreams) => true,
            PartialFailure::One(Obstacle::GatewayDrops) => self.plan.host_probes != HostProbes::None,
            _ => false,
        };
        if is_detectable
            && !summary.unable.iter().any(|(_, unable, _)| *unable == node)
            && !self.has_young_leader()
        {
            let detail = format!("{node} is not listed as unable after {which:?}: {summary:?}");
            self.oracle.report(Rule::HeadlineIsTrue, Executor::now(), detail);
        }
    }

    /// Whether the leader was elected too recently to have raised its alarms.
    fn has_young_leader(&self) -> bool {
        let age = (4 * self.plan.spec.timing().lease).max(Duration::from_secs(4));
        Executor::now() < self.headlines.elected.1 + nanos(age)
    }
}
