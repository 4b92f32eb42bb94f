//! Switchovers and reloads while clients keep their connections, with one fault at a chosen step.
//!
//! The clients and the relay would make every run slower, so they have a run of their own before
//! the ordinary one.

use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::pending::FaultRepair;
use crate::cluster::plan::Plan;
use crate::cluster::report::{Run, SeedReport};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::seeded_bug::SeededBug;
use crate::cluster::world::clients::Clients;
use crate::cluster::world::operators::operate;
use crate::runtime::{Executor, spawn};
use crate::violation::Rule;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::relay_timeout;
use twinsite_controller::OperatorAction;
use twinsite_model::spec::{PolicySpec, ProviderKind};
use twinsite_model::{
    FloatingIpName, InterfaceName, MoveKind, MoveRequest, MoveTarget, NodeId, Operation, Profile,
    Step, StepResult,
};

/// One seed in this many has a run of this kind.
const SEEDS_PER_RUN: u64 = 2;
const EPISODES: usize = 6;
/// The timeout of the step that waits for a busy provider, in units of `provider_call`.
const PROVIDER_CALLS_PER_MOVE: u32 = 60;
const STEP: TrueTime = 2 * MS;
/// The steps at which a fault can strike, with their counters. A move's other steps end within one
/// commit.
const STEPS: [(Step, &str); 5] = [
    (Step::Drain, "faults in the drain of a handover"),
    (Step::Fence, "faults in the fence of a handover"),
    (Step::Observe, "faults while a handover is observed"),
    (Step::Announce, "faults while a handover is announced"),
    (Step::Verify, "faults while a handover is verified"),
];

struct MaintenanceRun {
    cluster: SimulationRun,
    /// The frozen or suspended node.
    stopped: Option<NodeId>,
    /// The relay's timeout, plus the delays of a link.
    patience: TrueTime,
    /// Whether the provider has been slower than the timeout. That takes long, so it happens once.
    was_slow: bool,
    /// Whether every episode is a pair of moves without a fault. Some seeded bugs rarely show
    /// otherwise.
    has_only_double_moves: bool,
}

/// Executes the seed's run of this kind, if it has one.
pub(crate) fn execute(run: &Run) -> Option<SeedReport> {
    (run.mistake.is_some_and(SeededBug::is_about_handovers)
        || run.mistake.is_none() && run.seed % SEEDS_PER_RUN == 1)
        .then(|| {
            let mut run = MaintenanceRun::begin(run, |_| {});
            for _ in 0..EPISODES {
                if run.cluster.oracle.has_no_violation() {
                    run.episode();
                }
            }

            let relayed = run.clients().relayed;
            run.cluster.count("replies that an owner relayed", relayed);
            run.cluster.report()
        })
}

/// Draws the lag of the relays' links. Four messages fit into the time that the end of a handover
/// has.
fn draw_lag(cluster: &mut SimulationRun) -> Duration {
    let delay = Duration::from_nanos(cluster.plan.network_conditions.delay_max);
    let lag_max = (cluster.plan.spec.timing().lease / 32).saturating_sub(delay);
    if cluster.random.bool() {
        lag_max
    } else {
        Duration::ZERO
    }
}

impl MaintenanceRun {
    /// Starts a cluster with clients. `adjust` may change the plan that the seed has drawn.
    fn begin(run: &Run, adjust: impl FnOnce(&mut Plan)) -> Self {
        let is_about_drains = run.mistake.is_some_and(SeededBug::is_about_drains);
        let mut cluster = SimulationRun::begin_with(run, |plan| {
            adjust(plan);
            if is_about_drains {
                *plan = Plan::fixed(&[1, 3, 5]);
                Arc::make_mut(&mut plan.spec).profile = Profile::Wan;
            }
            *plan = Plan {
                managed: None,
                lasting: None,
                ..plan.clone()
            }
            .without_random_failures();

            // A drain must be long enough for a handover, as the default is.
            Arc::make_mut(&mut plan.spec).policy.drain_timeout =
                PolicySpec::default().drain_timeout;

            // The model is that of `netlink`, and a loopback address has no relay.
            let ips = Arc::make_mut(&mut plan.spec)
                .floating_ips
                .with_spares_mut()
                .iter_mut();
            for (ip, number) in ips.zip(10..) {
                ip.address = Some([203, 0, 113, number].into());
                if !ip.reach().is_routed() {
                    ip.provider = ProviderKind::Netlink;
                    ip.interface = InterfaceName::new("eth0").ok();
                }
            }
        });

        let binds_nothing = run.enabled_bug() == Some(SeededBug::KeptSocketNotBound);
        let net = cluster.net.clone();
        let provider = cluster.provider.clone();
        let lag = draw_lag(&mut cluster);
        cluster.clients = Some(Clients::new(
            &cluster.plan.spec,
            net,
            provider,
            lag,
            binds_nothing,
        ));

        let timeout = nanos(relay_timeout(&cluster.plan.spec.timing()));
        let patience =
            timeout + 10 * (cluster.plan.network_conditions.delay_max + nanos(lag)) + 300 * MS;
        cluster.found();

        // The second site's reports then reach the leader after a commit of the other voters.
        if is_about_drains {
            let detour = cluster.random.u64(..40 * MS);
            cluster.net.set_detour(cluster.nodes[1].id, detour);
        }

        Self {
            cluster,
            stopped: None,
            patience,
            was_slow: false,
            has_only_double_moves: is_about_drains,
        }
    }

    fn episode(&mut self) {
        self.clients().add();
        self.settle();
        let resets = self.clients().resets.len();
        let has_fault = self.cluster.random.u32(..3) > 0 && !self.has_only_double_moves;
        let ips = self.cluster.plan.spec.floating_ips.with_spares();
        let ip = ips[self.cluster.random.usize(..ips.len())].name.clone();
        let owner = self
            .cluster
            .some_leader()
            .and_then(|(raft, ..)| Some(raft.state().owner(&ip)?.node));
        let Some(owner) = owner.and_then(|owner| self.index(owner)) else {
            return;
        };

        if self.cluster.random.u32(..3) == 0 && !self.has_only_double_moves {
            self.reload(owner, has_fault);
        } else {
            self.switch_over(&ip, owner, has_fault);
        }
        self.settle();
        self.clients().remove_visitors();

        if !has_fault && let Some(reset) = self.clients().resets.get(resets).cloned() {
            self.cluster
                .oracle
                .report(Rule::ConnectionsKept, Executor::now(), reset);
        }
        self.cluster
            .count("handovers without a fault", u64::from(!has_fault));
    }

    fn switch_over(&mut self, ip: &FloatingIpName, owner: usize, has_fault: bool) {
        if !has_fault {
            return self.switch_over_with_visitors(ip);
        }

        self.request_switchover(ip);
        let (step, counter) = STEPS[self.cluster.random.usize(..STEPS.len())];
        if self.wait(self.patience, |run| {
            run.operation(ip).is_some_and(|it| it.step(step).is_some())
        }) {
            let target = self
                .operation(ip)
                .and_then(|operation| self.index(operation.target));
            self.cluster.count(counter, 1);
            self.inject(owner, target.unwrap_or(owner));
        }
    }

    /// Moves an address while clients connect. The provider may be slow, or a second move may
    /// follow immediately.
    fn switch_over_with_visitors(&mut self, ip: &FloatingIpName) {
        let is_slow =
            self.cluster.provider.routes(ip) && !self.was_slow && self.cluster.random.bool();
        let timing = self.cluster.plan.spec.timing();
        let wait_limit = timing.outlast(PROVIDER_CALLS_PER_MOVE * timing.provider_call);
        if is_slow {
            // The route changes in one of the later steps, or after the end of the move.
            let later_steps = timing.verify_timeout() + 2 * timing.provider_call;
            let more = (2 * later_steps).mul_f64(self.cluster.random.f64());
            self.cluster.provider.slow_down(wait_limit + more);
            self.was_slow = true;
        }

        let moves = if self.cluster.random.u32(..3) == 0 || self.has_only_double_moves {
            2
        } else {
            1
        };

        for number in 0..moves {
            self.request_switchover(ip);
            if !self.wait(self.patience, |run| run.operation(ip).is_some()) {
                // No later episode would wait for the slow task.
                self.cluster.provider.cancel_slow_down();
                return;
            }

            self.cluster
                .count("moves that followed another immediately", number);

            let deadline =
                Executor::now() + nanos(wait_limit) + 3 * self.cluster.plan.convergence_timeout();
            while !self.has_moved(ip)
                && Executor::now() < deadline
                && self.cluster.oracle.has_no_violation()
            {
                self.clients().connect(ip, true);
                self.cluster
                    .count("connections that opened during a move", 1);

                // Most come shortly before the address leaves.
                let step = self.operation(ip).and_then(|operation| operation.current());
                let pause = if matches!(step, Some(Step::Drain | Step::Fence)) {
                    10 * MS
                } else {
                    500 * MS
                };
                let pause = self
                    .cluster
                    .random
                    .u64(..=2 * pause.max(self.cluster.plan.network_conditions.delay_min));
                self.wait(pause.max(1), |run| {
                    run.has_moved(ip) || run.operation(ip).and_then(|it| it.current()) != step
                });
            }

            let state = self.cluster.leader_state();
            let observed =
                state.and_then(|state| state.history.back()?.step(Step::Observe)?.finished);
            let is_late = observed.is_some_and(|(_, result)| result == StepResult::TimedOut);
            self.cluster
                .count("routes that changed after the timeout", u64::from(is_late));
        }
    }

    fn has_moved(&self, ip: &FloatingIpName) -> bool {
        self.operation(ip).is_none()
            && self
                .cluster
                .provider
                .routing(ip)
                .is_none_or(|routing| !routing.busy)
    }

    fn request_switchover(&mut self, ip: &FloatingIpName) {
        let Some((_, controller, process)) = self.cluster.some_leader() else {
            return;
        };

        let kind = MoveKind::Switchover;
        let to = MoveTarget::Best;
        let request = MoveRequest {
            ip: ip.clone(),
            kind,
            to,
            overrides: Vec::new(),
            closes: false,
        };
        self.cluster.note(|| format!("a person wants {request:?}"));
        drop(spawn(process, async move {
            drop(operate(&controller, OperatorAction::Move(request)).await);
        }));
    }

    fn reload(&mut self, owner: usize, has_fault: bool) {
        let count = self.cluster.nodes.len();
        let [node, other] = [
            if self.cluster.random.bool() {
                owner
            } else {
                self.cluster.random.usize(..count)
            },
            self.cluster.random.usize(..count),
        ];
        self.cluster.note(|| format!("node {} reloads", node + 1));
        self.cluster.nodes[node].reload();

        let incarnation = self.cluster.nodes[node].incarnation();
        let is_replaced = |run: &Self| run.cluster.nodes[node].incarnation() != incarnation;
        let phase = self.cluster.random.u32(..3);
        let (reached, counter) = match phase {
            0 => (true, "faults while a reload binds its sockets"),
            1 => (
                self.wait(self.patience, |run| run.cluster.nodes[node].is_ending()),
                "faults while a node stops for a reload",
            ),
            _ => (
                self.wait(self.patience, is_replaced),
                "faults while a successor starts",
            ),
        };

        if reached && has_fault {
            let delay = self
                .cluster
                .random
                .u64(..=4 * self.cluster.plan.network_conditions.delay_max);
            self.wait(delay, |_| false);
            self.cluster.count(counter, 1);
            self.inject(node, other);
        }
    }

    /// Breaks one of two nodes, or the link between them. It is repaired before or after the
    /// relay's timeout.
    fn inject(&mut self, one: usize, other: usize) {
        let (node, peer) = if self.cluster.random.bool() {
            (one, other)
        } else {
            (other, one)
        };
        let id = self.cluster.nodes[node].id;
        let peer = self.cluster.nodes[peer].id;
        let kind = self.cluster.random.u32(..5);
        self.cluster.note(|| {
            format!(
                "{} ({id}, {peer})",
                ["Crash", "PowerLoss", "Freeze", "Suspend", "Cut"][kind as usize]
            )
        });

        let repair = match kind {
            0 => return self.cluster.crash(node),
            1 => return self.cluster.power_loss(node),
            2 => {
                self.cluster.nodes[node].freeze(true);
                FaultRepair::Thaw
            }
            3 => {
                Executor::pause_machine(self.cluster.nodes[node].machine, false);
                FaultRepair::GoOn
            }
            _ => {
                self.cluster.net.cut(id, peer, id != peer);
                FaultRepair::Rejoin
            }
        };
        self.stopped = (kind < 4).then_some(id);

        let duration = self.cluster.random.u64(..3 * self.patience);
        self.wait(duration, |_| false);
        self.cluster.undo(node, repair);
        self.stopped = None;
    }

    /// Waits until the cluster has been whole, and all clients served, for longer than any timeout
    /// of the relay.
    fn settle(&mut self) {
        let deadline = Executor::now() + 2 * self.cluster.plan.convergence_timeout();
        let is_settled = |run: &Self| {
            let state = run.cluster.some_leader().map(|(raft, ..)| raft.state());
            let is_quiet = state
                .is_some_and(|state| state.floating_ips.values().all(|it| it.operation.is_none()));
            let run_all = run
                .cluster
                .nodes
                .iter()
                .all(|node| node.peek(|_| ()).is_some() && !node.is_ending());
            is_quiet
                && run_all
                && run
                    .cluster
                    .clients
                    .as_ref()
                    .is_some_and(|it| it.are_served(run.patience / 2))
        };

        while self.cluster.oracle.has_no_violation() {
            if !self.wait(deadline.saturating_sub(Executor::now()), is_settled) {
                let detail = format!(
                    "the clients were not served after maintenance;{}",
                    self.cluster.describe()
                );
                return self
                    .cluster
                    .oracle
                    .report(Rule::Recovers, Executor::now(), detail);
            }

            if !self.wait(self.patience, |run| !is_settled(run)) {
                let state = self.cluster.leader_state();
                if let Some(detail) = state.and_then(|state| self.clients().unfinished_move(&state))
                {
                    self.cluster
                        .oracle
                        .report(Rule::ConnectionsKept, Executor::now(), detail);
                }
                return;
            }
        }
    }

    /// Advances time until a condition holds, and returns whether it does.
    fn wait(&mut self, timeout: TrueTime, holds: impl Fn(&Self) -> bool) -> bool {
        let deadline = Executor::now() + timeout;
        while !holds(self) {
            if Executor::now() >= deadline || !self.cluster.oracle.has_no_violation() {
                return false;
            }

            let cluster = &mut self.cluster;
            // The clients of this run check the waits themselves.
            cluster.liveness.restart(Executor::now() + self.patience);
            cluster.advance(STEP.max(cluster.plan.network_conditions.delay_min / 2));
            for node in (0..cluster.nodes.len())
                .filter(|node| cluster.nodes[*node].has_ended())
                .collect::<Vec<_>>()
            {
                cluster.nodes[node].kill(Duration::ZERO);
                cluster.start(node);
            }

            let is_stopped = |node| self.stopped == Some(node);
            let clients = cluster.clients.as_mut().expect("this run has clients");
            if let Err((rule, detail)) = clients.step(&cluster.nodes, is_stopped, self.patience) {
                cluster.oracle.report(rule, Executor::now(), detail);
            }
        }
        true
    }

    fn clients(&mut self) -> &mut Clients {
        self.cluster.clients.as_mut().expect("this run has clients")
    }

    fn index(&self, id: NodeId) -> Option<usize> {
        self.cluster.nodes.iter().position(|node| node.id == id)
    }

    fn operation(&self, ip: &FloatingIpName) -> Option<Operation> {
        self.cluster
            .some_leader()?
            .0
            .state()
            .floating_ips
            .get(ip)?
            .operation
            .clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::spec::ServerName;

    fn with_routed_address(plan: &mut Plan) {
        *plan = Plan::fixed(&[1, 3, 5]);
        let spec = Arc::make_mut(&mut plan.spec);
        spec.floating_ips[0].provider = ProviderKind::Ovh;
        for node in &mut spec.nodes {
            node.provider_server = ServerName::new(format!("ns-{}", node.id)).ok();
        }
    }

    /// Reloads a node, and waits until its successor runs.
    fn reload(run: &mut MaintenanceRun, node: usize) {
        let former = run.cluster.nodes[node].incarnation();
        run.cluster.nodes[node].reload();

        let is_replaced = run.wait(5_000 * MS, |run| {
            let node = &run.cluster.nodes[node];
            node.incarnation() != former && node.running().is_some()
        });
        assert!(is_replaced, "{}", run.cluster.describe());
    }

    /// Reloads the owner twice, and checks that it keeps the address and the connections. The pause
    /// between the reloads ends early if the first successor gets the address. Returns the pause.
    fn reload_twice(pause_max: TrueTime) -> TrueTime {
        let seed = Run::of(1);
        seed.inside(|| {
            let mut run = MaintenanceRun::begin(&seed, with_routed_address);
            run.clients().add();
            run.settle();

            let ip = run.cluster.plan.spec.floating_ips[0].name.clone();
            let owner = |run: &MaintenanceRun| {
                let state = run.cluster.leader_state().unwrap();
                state.owner(&ip).unwrap().node
            };
            let first_owner = owner(&run);
            let node = run.index(first_owner).unwrap();

            reload(&mut run, node);
            let paused_at = Executor::now();
            run.wait(pause_max, |run| run.operation(&ip).is_some());
            let pause = Executor::now() - paused_at;
            reload(&mut run, node);
            run.settle();

            assert_eq!(owner(&run), first_owner, "after {} ms", pause / MS);
            assert_eq!(run.cluster.oracle.violation(), None);
            assert!(run.clients().resets.is_empty());
            pause
        })
    }

    /// The second reload is ordered just before the leader gives the address to the first successor.
    #[test]
    fn a_routed_address_stays_through_two_reloads_in_quick_succession() {
        let until_assignment = reload_twice(5_000 * MS);
        for steps in 1..=20 {
            reload_twice(until_assignment.saturating_sub(steps * STEP));
        }
    }
}
