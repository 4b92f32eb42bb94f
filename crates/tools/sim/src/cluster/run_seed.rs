//! The run of one seed: faults are injected, then all are healed, and the cluster must converge.

use super::checks::addresses::OwnershipChecker;
use super::checks::announced;
use super::checks::excuses::Excuses;
use super::checks::headlines::HeadlineChecker;
use super::checks::liveness::LivenessChecker;
use super::checks::oracle::{Fence, Oracle};
use super::checks::room_log::RoomLog;
use super::checks::watch::Watches;
use super::faults::kinds::{ClusterFault, ManagedRedisFault};
use super::managed::SimManagedRedis;
use super::pending::{Disaster, FaultRepair, Replacement, RequestOutcome};
use super::plan::Plan;
use super::redis::Redis;
use super::redis::data::DisabledScriptRules;
use super::report::{COUNTED, Run, SeedReport};
use super::seeded_bug::SeededBug;
use super::world::clients::Clients;
use super::world::disk::SimDisk;
use super::world::instances::{Files, WriteRecord};
use super::world::net::Net;
use super::world::node::Node;
use super::world::probe_model::ProbeModel;
use super::world::process_start::ProcessStart;
use super::world::provider::SimProvider;
use super::world::rooms::Meetings;
use crate::clock::{MS, TrueTime, nanos};
use crate::runtime::{Executor, spawn};
use crate::trace::Trace;
use crate::violation::Rule;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::ShutdownCause;
use twinsite_consensus::{ElectionBias, FoundingPlan, RaftOptions, RaftStopReason};
use twinsite_model::spec::NodeKind;
use twinsite_model::{
    CertificateSerial, Format, Generation, NodeId, ProviderCallOutcome, Revision,
};

/// Duration of the fault phase.
const STORMY: TrueTime = 20_000 * MS;
/// A seed with this remainder of a division by five has the profile `region`.
const REGION_SEED: u64 = 3;

pub(super) struct SimulationRun {
    pub(super) executor: Executor,
    pub(super) random: fastrand::Rng,
    /// A separate random generator for drills, so that drills do not change the other draws of a
    /// seed.
    pub(super) drilling: fastrand::Rng,
    pub(super) plan: Plan,
    pub(super) mistake: Option<SeededBug>,
    pub(super) nodes: Vec<Node>,
    pub(super) net: Net,
    pub(super) sight: ProbeModel,
    pub(super) provider: SimProvider,
    pub(super) files: Files,
    pub(super) oracle: Oracle,
    pub(super) addresses: OwnershipChecker,
    pub(super) liveness: LivenessChecker,
    pub(super) excuses: Excuses,
    pub(super) headlines: HeadlineChecker,
    pub(super) watches: Watches,
    pub(super) meetings: Meetings,
    pub(super) managed: Option<SimManagedRedis>,
    /// Only a maintenance run has clients with connections.
    pub(super) clients: Option<Clients>,
    pub(super) fence: Fence,
    pub(super) trace: Trace,
    pub(super) heard: Arc<Mutex<Vec<RequestOutcome>>>,
    counts: BTreeMap<&'static str, u64>,
    pub(super) requests: u64,
    /// Scheduled fault repairs, by time, with the affected node.
    pub(super) later: BTreeMap<(TrueTime, u64), (usize, FaultRepair)>,
    pub(super) numbers: u64,
    /// Longest time for which the clock of a machine was stopped.
    pub(super) clock_gap: TrueTime,
    pub(super) disaster: Disaster,
    pub(super) replacement: Option<Replacement>,
    /// Whether a request for the replacement's next step is pending.
    pub(super) replacing: bool,
    /// Whether the founder has lost its disk before the first specification was committed.
    pub(super) has_restarted_founding: bool,
    pub(super) ids: u64,
    /// For each withdrawn certificate, the last entry that its node may learn.
    pub(super) last_shared: BTreeMap<CertificateSerial, (Generation, Revision)>,
    /// Number of faults and operator requests so far, and the subset that is enabled.
    events: u64,
    only: Option<BTreeSet<u64>>,
}

impl SimulationRun {
    /// Begins a run. `adjust` changes the plan that was drawn.
    pub(super) fn begin_with(run: &Run, adjust: impl FnOnce(&mut Plan)) -> Self {
        let mistake = run.enabled_bug();
        let executor = Executor::new(run.seed);
        let mut random = Executor::random();
        let mut plan = Plan::draw_for(run.mistake, &mut random);
        if run.mistake.is_none() && run.seed % 5 == REGION_SEED {
            plan.place_in_one_region(&mut fastrand::Rng::with_seed(run.seed.rotate_left(31)));
        }
        adjust(&mut plan);
        plan.add_probe_target();
        plan.disk.lies = mistake == Some(SeededBug::AcknowledgeBeforeSync);
        plan.disk.loses_votes = mistake == Some(SeededBug::VoteNotKept);
        plan.disk.guesses = mistake == Some(SeededBug::DamageIsGuessedAt);

        let net = Net::new(plan.network_conditions);
        let provider = SimProvider::new(plan.behaviour, &plan.spec);
        let sight = ProbeModel::new(&plan.spec, provider.clone());

        let known: BTreeSet<_> = plan.spec.nodes.iter().map(|node| node.id).collect();
        let nodes: Vec<_> = known
            .iter()
            .map(|id| {
                let machine = Executor::add_machine(plan.rate(&mut random));
                let disk = SimDisk::new(1_000 + id.0, plan.disk);
                Node::new(*id, machine, disk, &net, known.clone()).reading(plan.format)
            })
            .collect();
        for (node, place) in nodes.iter().zip(&plan.spec.nodes) {
            sight.put(node.id, place.site.clone(), node.kernel.clone());
        }

        let files = Files::new(&plan.spec);
        let meetings = Meetings {
            redis: plan.rooms.redis.then(|| {
                let beside = [nodes[0].id, nodes[nodes.len() / 2].id];
                Redis::new(net.clone(), beside, DisabledScriptRules::of(mistake))
            }),
            settle: plan.rooms.settle,
            keep_interval: plan.rooms.keep_interval,
            visit_every: plan.rooms.visit_every,
            sight: sight.clone(),
            room_log: RoomLog::default(),
        };

        let managed = plan.managed.map(|how| {
            let mut managed = SimManagedRedis::new(
                how,
                net.clone(),
                plan.spec.timing().permit(),
                mistake == Some(SeededBug::AnswerAfterPermit),
            );
            for node in &nodes {
                managed.add(&plan.spec, node.id, node.machine);
            }
            managed
        });
        let ids = known.last().map_or(0, |id| id.0);
        let mut trace = Trace::new(run.timeline);
        trace.note(0, || plan.describe());

        let ips = plan
            .spec
            .floating_ips
            .with_spares()
            .iter()
            .map(|ip| ip.name.clone())
            .collect();

        let liveness = LivenessChecker::of(&plan);
        Self {
            executor,
            random,
            drilling: fastrand::Rng::with_seed(!run.seed),
            plan,
            mistake,
            nodes,
            net,
            sight,
            provider,
            files,
            oracle: Oracle::default(),
            addresses: OwnershipChecker::new(ips),
            liveness,
            excuses: Excuses::default(),
            headlines: HeadlineChecker::default(),
            watches: Watches::default(),
            meetings,
            managed,
            clients: None,
            fence: Fence::default(),
            trace,
            heard: Arc::default(),
            counts: COUNTED.map(|what| (what, 0)).into(),
            requests: 0,
            later: BTreeMap::new(),
            numbers: 0,
            clock_gap: 0,
            disaster: Disaster::default(),
            replacement: None,
            replacing: false,
            has_restarted_founding: false,
            ids,
            last_shared: BTreeMap::new(),
            events: 0,
            only: run.only.clone(),
        }
    }

    pub(super) fn run(mut self) -> SeedReport {
        self.found();
        match self.plan.lasting {
            Some(injected_fault) => self.inject_single_fault(injected_fault),
            None => self.inject_faults(),
        }
        self.converge()
    }

    /// Heals all faults, checks that the cluster converges, and ends the run.
    pub(super) fn converge(mut self) -> SeedReport {
        self.leave_joint_configuration();
        self.heal();
        let well_by = Executor::now() + self.plan.convergence_timeout();
        let mut wrong = Some("healed just now".to_owned());
        while wrong.is_some() && Executor::now() < well_by && self.oracle.has_no_violation() {
            self.send_random_request();
            self.advance(20 * MS);
            self.supervise();
            wrong = self.convergence_problem();
            if wrong.is_some() && Executor::now() + self.plan.convergence_timeout() / 2 > well_by {
                self.discard_lost_redis_data();
            }
        }

        if self.oracle.has_no_violation()
            && let Some(wrong) = wrong
        {
            let detail = format!("did not converge in time: {wrong};{}", self.describe());
            self.oracle.report(Rule::Recovers, Executor::now(), detail);
        }

        // The rules must also hold in the quiet phase.
        self.run_with_requests(well_by);
        if let Some(detail) = self.watches.verdict() {
            self.oracle
                .report(Rule::WatchIsComplete, Executor::now(), detail);
        }
        self.count("addresses taken over", self.addresses.taken_over);
        self.count("elections", self.oracle.elections);
        self.count("dark addresses that were judged", self.liveness.judged);

        let (snapshots, in_a_move) = self.watches.snapshots();
        self.count("snapshots installed", snapshots);
        self.count("snapshots installed in the middle of a move", in_a_move);
        self.count(
            "owners that changed during a call",
            self.oracle.changed_during_a_call,
        );
        self.count_calls();

        if let Some(managed) = &self.managed {
            let late = managed.late;
            let appointed = managed.kept.appointed;
            let lost = managed.kept.lost;
            self.count("primary Redis servers that were appointed", appointed);
            self.count("answers of a Redis that came after the permit", late);
            self.count("writes lost with the primary Redis", lost);
        }

        self.report()
    }

    /// Leaves a change of the voters half done, as the log of an old cluster may end.
    fn leave_joint_configuration(&mut self) {
        let Some((raft, _, process)) = self.some_leader() else {
            return;
        };
        if self.plan.format >= Format::NEWEST {
            return;
        }

        let voter = raft
            .status()
            .borrow()
            .voters()
            .find(|voter| *voter != raft.node());
        if self.replacement.is_some() || !self.disaster.lost.is_empty() {
            return;
        }
        let Some(voter) = voter else {
            return;
        };

        drop(spawn(process, async move {
            drop(raft.begin_joint_promotion(voter).await);
        }));
        self.advance(self.plan.network_conditions.delay_min);
    }

    /// Ends the run.
    pub(super) fn report(mut self) -> SeedReport {
        self.net.close();
        SeedReport {
            violation: self.oracle.violation(),
            hash: self.trace.hash(),
            timeline: self.trace.into_lines(),
            events: self.events,
            counts: self.counts,
        }
    }

    fn inject_faults(&mut self) {
        let mut next_fault = 2_000 * MS;
        while Executor::now() < STORMY && self.oracle.has_no_violation() {
            self.run_with_requests(next_fault.min(STORMY));
            if Executor::now() < STORMY {
                self.event(Self::inject_random_fault);
                next_fault = Executor::now() + self.around(self.plan.every);
            }
        }
    }

    /// Injects one fault and leaves it unrepaired until the time limit of the liveness rule has
    /// passed.
    fn inject_single_fault(&mut self, injected_fault: ClusterFault) {
        let settled = self.liveness.takeover() + 3_000 * MS;
        self.run_with_requests(settled);
        self.count("misfortunes that nothing healed", 1);
        match injected_fault {
            ClusterFault::Partial(which) => {
                self.event(|run, number| run.check_lasting_partial_failure(number, which));
            }
            ClusterFault::Managed(ManagedRedisFault::Impaired(which)) => {
                self.event(|run, number| run.check_lasting_impairment(number, which));
            }
            _ => {
                self.event(|run, number| run.inject_fault(number, injected_fault));
                let owner_runs = matches!(injected_fault, ClusterFault::Obstacle(_));
                self.run_with_requests(settled + self.liveness.longest(owner_runs) + 1_000 * MS);
            }
        }

        if injected_fault == ClusterFault::DeadRoute {
            self.check_dead_routes_are_named();
        }
        self.event(|run, _| run.check_forecast());
        self.plan.lasting = None;
    }

    /// Advances time to `until` while operators send requests.
    pub(super) fn run_with_requests(&mut self, until: TrueTime) {
        while Executor::now() < until && self.oracle.has_no_violation() {
            self.send_random_request();
            let pause = self.around(self.plan.ask_every);
            self.advance(pause);
            self.supervise();
        }
    }

    /// Advances time until `is_done` holds, a rule is violated, or `timeout` is over.
    pub(super) fn run_until(&mut self, timeout: TrueTime, is_done: impl Fn(&Self) -> bool) {
        let deadline = Executor::now() + timeout;
        while !is_done(self) && Executor::now() < deadline && self.oracle.has_no_violation() {
            self.advance((deadline - Executor::now()).min(20 * MS));
            self.supervise();
        }
    }

    /// Advances time and runs the checks after every step.
    pub(super) fn advance(&mut self, pause: TrueTime) {
        let until = Executor::now() + pause;
        while Executor::now() < until {
            let next = self
                .later
                .keys()
                .next()
                .map_or(until, |(at, _)| until.min(*at));

            let Self {
                executor,
                oracle,
                addresses,
                nodes,
                provider,
                managed,
                plan,
                trace,
                ..
            } = self;

            let drift_ppm = plan.spec.timing().drift_ppm;
            executor.run_until(next, |polled| {
                let now = Executor::now();
                // Only a node's own tasks change its state.
                let active = nodes.iter().filter(|node| {
                    node.process
                        .is_some_and(|process| polled.contains(&process))
                });
                oracle.check(active.clone(), now, trace);
                addresses.check(nodes, now, trace, oracle);
                if let Some(violation) = provider.check(now, trace) {
                    oracle.found(violation);
                }
                if let Some(managed) = managed {
                    managed.check(active, drift_ppm, now, oracle);
                }
            });

            self.collect_outcomes();
            self.read_announcements();
            self.check_rooms(Executor::now());
            self.guardians();
            while let Some(entry) = self
                .later
                .first_entry()
                .filter(|entry| entry.key().0 <= next)
            {
                let (node, undo) = entry.remove();
                self.undo(node, undo);
            }

            self.check_liveness();
            self.check_headline();
            self.check_withdrawals();
        }
    }

    fn count_calls(&mut self) {
        let counts = self.provider.counts();
        self.count("calls at the provider", counts.calls);
        for (what, end) in [
            ("errands that came to nothing", ProviderCallOutcome::NotMade),
            ("errands that were refused", ProviderCallOutcome::Refused),
            ("errands that were taken", ProviderCallOutcome::Accepted),
            (
                "errands that were waited out",
                ProviderCallOutcome::WaitedOut,
            ),
            ("errands without an answer", ProviderCallOutcome::Unanswered),
        ] {
            self.count(what, self.watches.provider_calls(end));
        }

        self.count("calls while another task worked", counts.conflicts);
        self.count(
            "answers of the provider that were lost",
            counts.answers_lost,
        );
        self.count("tasks that failed", counts.tasks_failed);
        self.count("tasks that hung", counts.tasks_hung);
        self.count("tasks that came to pass twice", counts.tasks_twice);
    }

    fn read_announcements(&mut self) {
        let (written, late) = self.files.take_written();
        let now = Executor::now();

        for written in &written {
            let WriteRecord {
                upstream,
                by,
                wanted,
                ..
            } = written;
            self.trace.mix(&[now, by.0, wanted.token.epoch.0]);
            self.trace.note(now, || {
                format!(
                    "{by} writes to {upstream} the address {} under {}",
                    wanted.address, wanted.token
                )
            });

            announced::check(
                written,
                &self.plan.spec,
                (&self.provider, &self.sight),
                self.clock_gap,
                now,
                &mut self.oracle,
            );
        }

        self.count("announcements written", written.len() as u64);
        self.count("announcements that came too late", late);
    }

    /// Runs a fault or an operator request, unless it is disabled. Each event has its own random
    /// generator, so that disabling it does not affect the others.
    pub(super) fn event(&mut self, happens: impl FnOnce(&mut Self, u64)) {
        self.events += 1;
        let number = self.events;
        let own = self.random.fork();
        if self
            .only
            .as_ref()
            .is_some_and(|only| !only.contains(&number))
        {
            return;
        }

        let everybodys = std::mem::replace(&mut self.random, own);
        happens(self, number);
        self.random = everybodys;
    }

    pub(super) fn around(&mut self, pause: Duration) -> TrueTime {
        self.random.u64(1..=2 * nanos(pause))
    }

    pub(super) fn count(&mut self, what: &'static str, times: u64) {
        *self
            .counts
            .get_mut(what)
            .expect("everything that is counted is in the list") += times;
    }

    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        self.trace.note(Executor::now(), line);
    }

    pub(super) fn start(&mut self, node: usize) {
        let id = self.nodes[node].id;
        let spec = Arc::clone(&self.plan.spec);
        let mut options = RaftOptions::new(spec.cluster.clone(), id, spec.timing());
        options.format_max = self.nodes[node].format;
        options.founding = self.is_founder(node).then(|| FoundingPlan::of(&spec));
        options.snapshot_after = self.plan.snapshot_after;
        options.keep_after_snapshot = self.plan.snapshot_after / 4;
        if self.is_witness(id) {
            options.bias = ElectionBias::Reluctant;
        }
        self.net.check_with(id, options.membership.clone());
        self.note(|| format!("{id} starts"));

        let sight = self.sight.clone();
        let pace = self.plan.pace;
        let mistake = self.mistake;
        let watches = self.watches.clone();
        let provider = self.provider.clone();
        let meetings = self.meetings.clone();
        let host_probes = self.plan.host_probes;

        let note = self
            .disaster
            .note
            .as_ref()
            .filter(|(survivor, _)| *survivor == node);
        let recovery = note.map(|(_, note)| note.clone());
        let site = spec.nodes[node].site.clone();
        let files = self.files.clone();
        let kernel = self.nodes[node].kernel.clone();
        let end = self.nodes[node].end.clone();
        let redis = self
            .managed
            .as_ref()
            .and_then(|managed| managed.on_host(node));

        let relay = self
            .clients
            .as_ref()
            .map(|clients| clients.start_process(id, kernel.clone()));

        self.nodes[node].relays.extend(relay.clone());
        self.nodes[node].start(mistake, |process, incarnation, guardian| ProcessStart {
            process,
            incarnation,
            options,
            recovery,
            spec,
            end,
            kernel,
            guardian,
            sight,
            host_probes,
            pace,
            provider,
            mistake,
            watches,
            site,
            files,
            meetings,
            redis,
            relay,
        });
    }

    fn is_witness(&self, id: NodeId) -> bool {
        self.plan
            .spec
            .node(id)
            .is_some_and(|node| node.kind == NodeKind::Witness)
    }

    /// Starts all nodes. The first one founds the cluster.
    pub(super) fn found(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node);
        }
        self.advance(1_000 * MS);
    }

    /// Lets the guardians kill hung nodes.
    fn guardians(&mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].hangs() && self.nodes[node].process.is_some() {
                let id = self.nodes[node].id;
                self.note(|| format!("the guardian of {id} ends it"));
                self.count("hung nodes ended by their guardians", 1);
                self.crash(node);
            }
        }
    }

    /// Restarts nodes that have stopped, for example because of a full disk.
    pub(super) fn supervise(&mut self) {
        for node in 0..self.nodes.len() {
            if let Some(why) = self.nodes[node].broken() {
                let id = self.nodes[node].id;
                self.oracle
                    .report(Rule::NoPanic, Executor::now(), format!("{id}: {why}"));
            }

            if self.nodes[node].has_ended() {
                self.count("nodes that ended in good order", 1);
                self.crash(node);
            } else if self.nodes[node].is_damaged() {
                // Damage is never repaired by guessing: an operator replaces the disk.
                self.replace_disk(node);
            } else if self.runs_with_failed_disk(node) {
                if !self.nodes[node].is_ending() {
                    self.count("nodes that stopped", 1);
                    self.nodes[node].stop(ShutdownCause::Failure);
                }
            } else if self.has_stopped(node) && !self.repair_founding(node) {
                self.check_stop(node);
                self.count("nodes that stopped", 1);
                self.crash(node);
            }
        }
    }

    /// Checks that a node did not stop because it cannot decode a log entry. Only a member that a
    /// majority or a newer founder has preceded may have to.
    fn check_stop(&mut self, node: usize) {
        let id = self.nodes[node].id;
        let node = &self.nodes[node];
        let stopped = node
            .peek(|raft| raft.status().borrow().stopped.clone())
            .flatten();
        let recorded = &self.oracle.recorded;
        let is_preceded = 2 * recorded.len() > self.nodes.len() || self.oracle.has_mixed_founders;
        let is_late = !recorded.contains(&id) && is_preceded;
        if !is_late && let Some(RaftStopReason::Undecodable { why, .. }) = stopped {
            self.oracle
                .report(Rule::Readable, Executor::now(), format!("{id}: {why}"));
        }
    }

    /// Whether a failed write has stopped the consensus of a process that has yet to shut down.
    fn runs_with_failed_disk(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.running().is_some() && matches!(node.stop_reason(), Some(RaftStopReason::Disk(_)))
    }

    pub(super) fn has_stopped(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        let stopped = node
            .raft()
            .is_some_and(|raft| raft.status().borrow().stopped.is_some());
        node.refusal().is_some() || stopped
    }

    fn heal(&mut self) {
        self.note(|| "everything is healed".to_owned());
        self.plan.operator_requests = 0;
        self.plan.behaviour.restless = 0;
        self.later.clear();
        self.net.heal();
        self.provider.heal();
        if let Some(redis) = &self.meetings.redis {
            redis.heal();
        }
        self.sight
            .change(|health| health.values_mut().for_each(|healthy| *healthy = true));

        for node in 0..self.nodes.len() {
            self.resume_machine(node);
            self.nodes[node].freeze(false);
            self.nodes[node].kernel.obstruct(None);
            self.net.renew(self.nodes[node].id);
            Executor::change_clock(self.nodes[node].machine, |clock, _| clock.set_wall_error(0));

            let health = self.plan.disk;
            self.nodes[node]
                .disk
                .set_health(|present| *present = health);

            let upgrades = self.nodes[node].runs_format < Format::NEWEST;
            self.nodes[node].format = Format::NEWEST;
            if upgrades || self.has_stopped(node) || self.nodes[node].has_ended() {
                self.nodes[node].kill(Duration::ZERO);
            }

            // The survivor of a disaster starts later, and must be repaired by then.
            if let Some(managed) = &self.managed {
                managed.thaw(node);
            }

            if self.disaster.allows(node) {
                if let Some(managed) = &mut self.managed {
                    managed.start(node);
                }
                if self.nodes[node].process.is_none() {
                    self.start(node);
                }
            }
        }
    }

    /// Whether an address is moving, according to this node's state.
    pub(super) fn is_moving(&self, node: usize) -> bool {
        let state = self.nodes[node].raft().map(|raft| raft.state());
        state.is_some_and(|state| {
            state
                .floating_ips
                .values()
                .any(|entry| entry.operation.is_some())
        })
    }
}
