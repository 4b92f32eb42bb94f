//! The in-memory cluster with a clock and faults: nodes report and renew as time passes in steps.

use crate::network::Network;
use crate::redis::Servers;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_controller::in_memory::{
    InMemoryCluster, Output, ProviderCalls, release, start_command,
};
use twinsite_controller::report::{FailedProbes, QuorumGap};
use twinsite_controller::{
    CallId, CertificateView, ControllerEffect, Explanation, FloatingIpView, Input, NodeReport,
    Notice, OperatorAction, OperatorAnswer, OperatorRefusal, OperatorRequest, OutsideView, Plan,
    ProviderView, ReleaseSource, RenewalAnswer, UpstreamView,
};
use twinsite_model::spec::{SessionsSpec, from_toml};
use twinsite_model::state::FloatingIpState;
use twinsite_model::{
    BootTime, CertificateSerial, ClusterSpec, Command, FloatingIpName, HardwareAddress,
    Incarnation, MoveKind, MoveRequest, MoveTarget, NodeId, Operation, Owner, Profile, Proposal,
    ProviderCallOutcome, Revision, SafetyRule, State, Step, Token, WallTime,
};

/// Length of one time step.
const STEP: Duration = Duration::from_millis(5);
/// Interval between renewals.
const BEAT: Duration = Duration::from_millis(25);
/// Interval between reports, about as with the profile `lan`.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);
/// The time since the boot at which a test begins.
pub(crate) const START: Duration = Duration::from_secs(1_000);
/// Wall-clock time of the boot, in milliseconds.
pub(crate) const WALL: u64 = 1_800_000_000_000;

pub(crate) const GRA_1: NodeId = NodeId(1);
pub(crate) const GRA_2: NodeId = NodeId(2);
pub(crate) const SBG_1: NodeId = NodeId(3);
pub(crate) const SBG_2: NodeId = NodeId(4);
pub(crate) const WITNESS: NodeId = NodeId(5);

/// Returns the example specification with fast timings, reduced to the parts that the controller
/// needs.
pub(crate) fn spec() -> ClusterSpec {
    let mut spec = from_toml(include_str!("../../../../../deploy/example/cluster.toml")).unwrap();
    spec.profile = Profile::Lan;
    spec.sessions = SessionsSpec::default();
    spec
}

pub(crate) fn ip() -> FloatingIpName {
    "public".parse().unwrap()
}

/// A fake provider that routes the address: its real state, and each node's view of it.
#[derive(Debug, Default)]
pub(crate) struct Provider {
    /// The node to which the address is routed.
    pub(crate) to: Option<NodeId>,
    /// Whether a task is unfinished.
    pub(crate) busy: bool,
    /// Nodes that cannot reach the provider.
    pub(crate) unseen_by: BTreeSet<NodeId>,
    /// The last routing that the nodes could read, while a rate limit rejects all reads.
    pub(crate) last_read: Option<twinsite_controller::RoutingView>,
    /// Nodes with read-only credentials.
    pub(crate) bars: BTreeSet<NodeId>,
    /// Whether calls reach the provider and get a response.
    pub(crate) serves: bool,
    /// Whether an accepted call stays in progress until the test completes it.
    pub(crate) slow: bool,
    /// Whether the provider rejects calls.
    pub(crate) refuses: bool,
    /// Whether the task of an accepted call fails.
    pub(crate) fails_tasks: bool,
    /// Nodes that know the reason of a failed task.
    told_of_failure: BTreeSet<NodeId>,
    pub(crate) packets: PacketWay,
    /// Time of the last change of the nodes' credentials.
    pub(crate) credentials_at: Option<WallTime>,
    calls: ProviderCalls,
}

/// Where the packets to a routed address go.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PacketWay {
    #[default]
    ToOwner,
    To(NodeId),
    Nowhere,
}

pub(crate) struct Cluster {
    pub(crate) core: InMemoryCluster,
    /// Milliseconds that the leader's wall clock is ahead of true time.
    pub(crate) wall_ahead: u64,
    /// Upstreams that every node reports as unhealthy.
    pub(crate) sick: BTreeSet<String>,
    /// Nodes that reach no upstream of another site.
    pub(crate) cut_off: BTreeSet<NodeId>,
    /// Whether unhealthy upstreams accept connections.
    pub(crate) site_reachable: bool,
    /// Number of tunnels on each node.
    pub(crate) tunnels: u32,
    /// Nodes that send no reports or renewals.
    pub(crate) silent: BTreeSet<NodeId>,
    /// Whether the silent nodes also answer no pings, as after a power loss.
    pub(crate) are_silent_hosts_off: bool,
    /// The time before which the reports of a node do not arrive.
    pub(crate) reports_from: BTreeMap<NodeId, Duration>,
    /// Nodes that an operator is draining.
    pub(crate) emptied: BTreeSet<NodeId>,
    /// Nodes that have not probed their upstreams yet.
    pub(crate) unprobed: BTreeSet<NodeId>,
    /// Nodes that can send but not receive.
    pub(crate) deaf: BTreeSet<NodeId>,
    /// Whether all renewals are lost, while the reports arrive.
    pub(crate) loses_renewals: bool,
    /// Nodes at which external clients cannot reach the address.
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// Port of the owner at which clients keep arriving. Observers of an unreachable owner find
    /// port 80 silent.
    pub(crate) client_port: Option<u16>,
    /// Nodes whose certificate for clients has expired.
    pub(crate) expired: BTreeSet<NodeId>,
    /// Number of leadership transfers that the leader requested.
    pub(crate) transfers: usize,
    /// Nodes that are given the address and cannot hold it.
    pub(crate) unable: BTreeSet<NodeId>,
    /// Whether nodes probe the address from outside.
    pub(crate) outside: bool,
    /// A host outside the cluster that answers for the address, as detected by the owner.
    pub(crate) foreign_host: Option<HardwareAddress>,
    /// The announcements that every node reports.
    pub(crate) announced: Vec<twinsite_controller::AnnouncedView>,
    /// The only node that reports the announcements, if not all do.
    pub(crate) announcement_reader: Option<NodeId>,
    /// Whether owners finish draining.
    pub(crate) drains: bool,
    /// Whether revoked owners send a release.
    pub(crate) lets_go: bool,
    /// The provider, used if the address is routed.
    pub(crate) provider: Provider,
    /// The provider's side of a spare address.
    pub(crate) spare_provider: Provider,
    /// The servers of the managed Redis.
    pub(crate) redis: Servers,
    /// Partial failures, and the places from which the nodes probe.
    pub(crate) network: Network,
    /// The last change of each report.
    pub(crate) adjust_report: fn(&mut NodeReport),
    /// Start and end of the last time in which no node knew of a quorum.
    pub(crate) quorum_gap: Option<(Duration, Duration)>,
    /// The emitted notices.
    pub(crate) notices: Vec<Notice>,
    /// The proposed commands, in order.
    pub(crate) proposed: Vec<Command>,
    /// Time of the owner's last grant.
    pub(crate) granted_at: Duration,
    pub(crate) now: Duration,
    /// Interval between reports. A test that times an event by the last report shortens it.
    pub(crate) report_interval: Duration,
    /// The time from which the next beat includes reports. An election resets it.
    reports_due_at: Duration,
    /// Length of one time step. Long tests with slow timings use a multiple of [`BEAT`].
    pub(crate) time_step: Duration,
    /// While set, the controller sees this stale state and gets no results for its effects.
    behind: Option<State>,
    /// Effects held back while the controller is behind.
    held: Vec<ControllerEffect>,
    pub(crate) answers: BTreeMap<CallId, Result<OperatorAnswer, OperatorRefusal>>,
}

impl Provider {
    /// Makes the node's assigned provider call, if any, and queries the routing.
    fn observe(&mut self, node: NodeId, entry: &FloatingIpState, view: &mut FloatingIpView) {
        let unable = |why: &str| {
            Some(ProviderView::Unable {
                why: why.to_owned(),
            })
        };
        if self.unseen_by.contains(&node) {
            view.provider = unable("no answer");
            return;
        }

        let outcome = if self.refuses {
            ProviderCallOutcome::Refused
        } else {
            ProviderCallOutcome::Accepted
        };
        match self
            .serves
            .then(|| self.calls.make(node, entry, outcome))
            .flatten()
        {
            Some(_) if self.slow => self.busy = true,
            Some(_) if self.fails_tasks => drop(self.told_of_failure.insert(node)),
            to => self.to = to.or(self.to),
        }

        self.calls.report(node, entry, self.to, self.busy, view);
        view.credentials_at = self.credentials_at;
        if self.last_read.is_some() {
            view.routing.clone_from(&self.last_read);
        }
        if self.to == entry.owner.as_ref().map(|owner| owner.node) {
            self.told_of_failure.clear();
        }
        if self.told_of_failure.contains(&node) {
            view.provider = unable("the destination refused the route");
        }
        if self.bars.contains(&node) {
            view.provider = unable("the key may not move it");
        }
    }
}

impl Cluster {
    /// Creates a cluster in which all nodes are alive, the witness leads, and the preferred site
    /// holds the address.
    pub(crate) fn new(change: impl FnOnce(&mut ClusterSpec)) -> Self {
        let mut cluster = Self::unplaced(change);
        cluster.run_until("the address is placed", Self::is_settled);
        cluster
    }

    /// Like `new`, but before the first placement.
    pub(crate) fn unplaced(change: impl FnOnce(&mut ClusterSpec)) -> Self {
        let mut spec = spec();
        let now = START;
        change(&mut spec);

        let mut cluster = Self {
            core: InMemoryCluster::new(spec, WallTime(WALL).plus(now)),
            wall_ahead: 0,
            sick: BTreeSet::new(),
            cut_off: BTreeSet::new(),
            site_reachable: false,
            tunnels: 0,
            silent: BTreeSet::new(),
            are_silent_hosts_off: false,
            reports_from: BTreeMap::new(),
            emptied: BTreeSet::new(),
            unprobed: BTreeSet::new(),
            deaf: BTreeSet::new(),
            loses_renewals: false,
            unreachable: BTreeSet::new(),
            client_port: None,
            expired: BTreeSet::new(),
            transfers: 0,
            unable: BTreeSet::new(),
            outside: true,
            foreign_host: None,
            announced: Vec::new(),
            announcement_reader: None,
            drains: true,
            lets_go: true,
            provider: Provider {
                serves: true,
                ..Provider::default()
            },
            spare_provider: Provider {
                serves: true,
                ..Provider::default()
            },
            redis: Servers::default(),
            network: Network::default(),
            adjust_report: |_| {},
            quorum_gap: None,
            notices: Vec::new(),
            proposed: Vec::new(),
            granted_at: Duration::ZERO,
            now,
            report_interval: REPORT_INTERVAL,
            reports_due_at: now,
            time_step: STEP,
            behind: None,
            held: Vec::new(),
            answers: BTreeMap::new(),
        };

        cluster.elect();
        cluster
    }

    /// Elects a new leader, which knows only the committed state.
    pub(crate) fn elect(&mut self) {
        let alarms = self.core.leader.health_digest().alarms;
        let input = self.core.begin_term(WITNESS);
        self.core.leader.inherit_alarms(alarms);
        self.reports_due_at = self.now;
        self.send(input);
    }

    pub(crate) fn record_incarnation(&mut self, node: NodeId, incarnation: u64) {
        self.commit(start_command(node, Incarnation(incarnation)));
    }

    /// Commits a command that the controller did not propose.
    pub(crate) fn commit(&mut self, command: Command) {
        let applied = self
            .core
            .commit(&Proposal::by_controller(self.wall(), command));
        assert!(applied.result.is_ok(), "{:?}", applied.result);
        self.send(Input::Applied);
    }

    pub(crate) fn wall(&self) -> WallTime {
        WallTime(WALL + self.wall_ahead).plus(self.now)
    }

    /// Passes an input to the leader and executes all resulting effects.
    pub(crate) fn send(&mut self, input: Input) {
        let effects = self.decide(input);
        if self.behind.is_some() {
            self.held.extend(effects);
        } else {
            self.carry_out(effects);
        }
    }

    /// Passes an input to the leader, and returns its effects without executing them.
    pub(crate) fn decide(&mut self, input: Input) -> Vec<ControllerEffect> {
        let wall = self.wall();
        self.core.leader.step(
            BootTime(self.now),
            wall,
            self.behind.as_ref().unwrap_or(&self.core.state),
            input,
        )
    }

    pub(crate) fn carry_out(&mut self, effects: Vec<ControllerEffect>) {
        for output in self.core.execute(BootTime(self.now), self.wall(), effects) {
            match output {
                Output::Commit(command, _) => self.proposed.push(command),
                Output::Effect(ControllerEffect::AnswerRenewal {
                    answer: RenewalAnswer::Granted { .. },
                    ..
                }) => {
                    self.granted_at = self.now;
                }
                Output::Effect(ControllerEffect::AnswerOperator { call, answer }) => {
                    drop(self.answers.insert(call, answer));
                }
                Output::Effect(ControllerEffect::Notice(notice)) => self.notices.push(notice),
                Output::Effect(ControllerEffect::TransferLeadership { .. }) => self.transfers += 1,
                Output::Effect(_) => {}
            }
        }
    }

    /// Elects a new leader that has applied only up to this state.
    pub(crate) fn elect_behind(&mut self, state: State) {
        self.behind = Some(state);
        self.elect();
    }

    /// Lets the leader catch up, then executes and returns its held effects.
    pub(crate) fn catch_up(&mut self) -> Vec<ControllerEffect> {
        self.behind = None;
        let held = std::mem::take(&mut self.held);
        self.carry_out(held.clone());
        held
    }

    /// Advances time.
    pub(crate) fn run(&mut self, how_long: Duration) {
        let end = self.now + how_long;
        while self.now < end {
            self.now += self.time_step;
            if self.now.as_millis().is_multiple_of(BEAT.as_millis()) {
                self.beat();
            }
            self.send(Input::Tick);
        }
    }

    /// Advances time until the condition holds. Returns the elapsed time.
    #[track_caller]
    pub(crate) fn run_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Duration {
        self.run_until_within(what, Duration::from_secs(60), holds)
    }

    #[track_caller]
    pub(crate) fn run_until_within(
        &mut self,
        what: &str,
        limit: Duration,
        holds: impl Fn(&Self) -> bool,
    ) -> Duration {
        let began = self.now;
        while !holds(self) {
            assert!(
                self.since(began) < limit,
                "waited in vain: {what}; {:?}",
                self.running()
            );
            self.run(STEP);
        }
        self.since(began)
    }

    pub(crate) fn since(&self, then: Duration) -> Duration {
        self.now.saturating_sub(then)
    }

    fn beat(&mut self) {
        if self.now >= self.reports_due_at {
            self.reports_due_at = self.now + self.report_interval;
            self.send_reports();
        }
        self.send_renewals();
    }

    /// Sends a report from every live node.
    fn send_reports(&mut self) {
        for node in [GRA_1, GRA_2, SBG_1, SBG_2, WITNESS] {
            let is_late = self
                .reports_from
                .get(&node)
                .is_some_and(|from| self.now < *from);
            if !is_late
                && !self.silent.contains(&node)
                && self.core.state.spec.as_ref().unwrap().node(node).is_some()
            {
                let report = self.report(node);
                self.send(Input::Report(Box::new(report)));
            }
        }
    }

    /// Sends a renewal or a release from every live owner.
    fn send_renewals(&mut self) {
        if self.loses_renewals {
            return;
        }

        let mut owners = self.core.owners();
        owners.retain(|(_, owner)| self.acts(owner));
        for (ip, owner) in owners {
            if (owner.revoked && self.lets_go) || self.unable.contains(&owner.node) {
                self.release(&ip, &owner, ReleaseSource::Holder);
            } else if !owner.revoked {
                let renewal = self.core.renewal(&ip, &owner);
                self.send(renewal);
            }
        }
    }

    /// Whether the owner's incarnation is current and not silent.
    fn acts(&self, owner: &Owner) -> bool {
        let recorded = self
            .core
            .state
            .nodes
            .get(&owner.node)
            .map(|recorded| recorded.incarnation);
        !self.silent.contains(&owner.node) && recorded == Some(owner.incarnation)
    }

    pub(crate) fn report(&mut self, node: NodeId) -> NodeReport {
        let mut report = self.core.basic_report(node);
        if self.deaf.contains(&node) {
            report.applied = Revision(1);
        }
        report.site_reachable = self.site_reachable;
        report.load.tunnels = self.tunnels;
        if self.announcement_reader.is_none_or(|reader| reader == node) {
            report.announced.clone_from(&self.announced);
        }

        let ends = self.wall().plus(Duration::from_hours(365 * 24));
        report.certificate = Some(CertificateView {
            serial: serial(node),
            ends,
            authority_ends: ends,
        });
        report.quorum_gap = self.quorum_gap.map(|(began, ended)| QuorumGap {
            began: self.since(began),
            ended: self.since(ended),
        });
        report.draining = self.emptied.contains(&node);
        report.not_ready = self
            .unprobed
            .contains(&node)
            .then(|| "no upstream has been probed yet".to_owned());

        let spec = self.core.state.spec.as_ref().unwrap();
        report.peers_heard = spec.nodes.iter().map(|node| node.id).collect();
        if self.are_silent_hosts_off {
            report.peers_heard = &report.peers_heard - &self.silent;
        }
        if spec.node(node).unwrap().kind.serves() {
            let view = |upstream: &twinsite_model::spec::UpstreamSpec| UpstreamView {
                upstream: upstream.name.clone(),
                healthy: !self.sick.contains(upstream.name.as_str())
                    && (!self.cut_off.contains(&node)
                        || upstream.site == spec.node(node).unwrap().site),
                failed: FailedProbes::default(),
                detail: "probed".to_owned(),
                age: Duration::ZERO,
            };
            report.upstreams = Some(spec.upstreams.iter().map(view).collect());
        }

        for (ip, entry) in &self.core.state.floating_ips {
            let is_spare = self.core.state.is_spare(ip);
            if entry.owner.is_none() && !is_spare {
                continue;
            }
            let provider = if is_spare {
                &mut self.spare_provider
            } else {
                &mut self.provider
            };
            let why = || "it has no certificate for clients".to_owned();
            let seen = report.floating_ips.entry(ip.clone()).or_default();
            seen.unable = self.expired.contains(&node).then(why);
            if spec
                .floating_ip(ip)
                .is_some_and(|ip| ip.reach().needs_calls())
            {
                provider.observe(node, entry, seen);
            }

            let Some(owner) = &entry.owner else { continue };
            // Without the route, the packets of a spare reach no node that answers.
            let is_misrouted = is_spare && provider.to != Some(owner.node);
            let packets = provider.packets;
            let is_unreachable = self.unreachable.contains(&owner.node)
                || !self.acts(owner)
                || is_misrouted
                || packets == PacketWay::Nowhere;
            if owner.node == node {
                seen.foreign_host = self.foreign_host;
                seen.last_clients
                    .extend(self.client_port.map(|port| (port, Duration::ZERO)));
                seen.held.take_if(|_| self.unable.contains(&node));
                seen.drained.take_if(|_| !self.drains);
            } else if let PacketWay::To(node) = packets {
                let token = Token::new(1, 1);
                seen.outside = Some(OutsideView::Answered { node, token });
            } else if self.outside && is_unreachable {
                seen.outside = Some(OutsideView::Silent {
                    port: Some(80),
                    detail: "no answer within 1000 ms".to_owned(),
                });
            } else if self.outside {
                seen.outside = Some(OutsideView::Answered {
                    node: owner.node,
                    token: owner.token,
                });
            }
        }

        if spec.node(node).unwrap().kind.serves() && !spec.redis.is_default() {
            report.redis = self.redis.as_seen(node, &self.core.state, self.now);
        }
        self.network
            .observe(&self.core.state, self.now, &mut report);
        (self.adjust_report)(&mut report);

        // A peer is heard until the ping after the answered one has timed out.
        let longest_age = 2 * twinsite_controller::report::ping_interval(&spec.timing());
        for peer in &report.peers_heard {
            let unmeasured = twinsite_controller::report::LinkView {
                answered_age: Some(longest_age),
                ..Default::default()
            };
            report.links.entry(*peer).or_insert(unmeasured);
        }
        report
    }

    /// Sends a release from the owner or its guardian.
    pub(crate) fn release(&mut self, ip: &FloatingIpName, owner: &Owner, by: ReleaseSource) {
        self.send(release(ip, owner, by));
    }

    /// Sends an operator request, and lets time pass until it has a response.
    pub(crate) fn request(
        &mut self,
        action: OperatorAction,
    ) -> Result<OperatorAnswer, OperatorRefusal> {
        let call = self.submit(action);
        self.run_until("the response", |cluster| {
            cluster.answers.contains_key(&call)
        });
        self.answers.remove(&call).unwrap()
    }

    /// Sends an operator request. Its response will be in `answers`.
    pub(crate) fn submit(&mut self, action: OperatorAction) -> CallId {
        let call = CallId(self.core.next_number());
        let request = OperatorRequest {
            by: "anna".to_owned(),
            request: None,
            expected_revision: None,
            preconditions: Vec::new(),
            action,
        };
        self.send(Input::Operator {
            call,
            request: Box::new(request),
        });
        call
    }

    pub(crate) fn plan(&self, request: &MoveRequest) -> Plan {
        self.core
            .leader
            .plan(BootTime(self.now), self.wall(), &self.core.state, request)
            .unwrap()
    }

    pub(crate) fn explain(&self) -> Explanation {
        self.core
            .leader
            .explain(BootTime(self.now), self.wall(), &self.core.state, &ip())
            .unwrap()
    }

    /// Returns the routing that the leader reports to the nodes.
    pub(crate) fn route(&self) -> Option<NodeId> {
        self.core
            .leader
            .provider_digest(BootTime(self.now), self.wall(), &self.core.state)
            .routes
            .remove(&ip())
    }

    pub(crate) fn owner(&self) -> Option<Owner> {
        self.core.state.owner(&ip()).cloned()
    }

    pub(crate) fn owner_node(&self) -> Option<NodeId> {
        self.owner().map(|owner| owner.node)
    }

    pub(crate) fn running(&self) -> Option<&Operation> {
        self.core.state.floating_ips.get(&ip())?.operation.as_ref()
    }

    pub(crate) fn step(&self) -> Option<Step> {
        self.running()?.current()
    }

    /// Whether the address is owned and no move is running.
    pub(crate) fn is_settled(&self) -> bool {
        self.owner().is_some_and(|owner| !owner.revoked) && self.running().is_none()
    }

    /// Returns the fencing wait `W` of the current specification.
    pub(crate) fn wait(&self) -> Duration {
        self.core.state.spec.as_ref().unwrap().timing().wait()
    }

    /// Returns the number of moves that this leader and its predecessors proposed.
    pub(crate) fn moves_wanted(&self) -> usize {
        self.proposed
            .iter()
            .filter(|command| matches!(command, Command::BeginOperation { .. }))
            .count()
    }

    /// Makes every upstream of a site unhealthy.
    pub(crate) fn fail_upstreams(&mut self, site: &str) {
        self.sick
            .extend((1..=3).map(|number| format!("{site}-meet-{number}")));
    }
}

/// Builds an operator's move request.
pub(crate) fn move_request(
    kind: MoveKind,
    to: MoveTarget,
    overrides: &[SafetyRule],
) -> MoveRequest {
    MoveRequest {
        ip: ip(),
        kind,
        to,
        overrides: overrides.to_vec(),
        closes: false,
    }
}

fn serial(node: NodeId) -> CertificateSerial {
    format!("a{}", node.0).parse().unwrap()
}

/// Builds an operator's request to withdraw the certificate of a node.
pub(crate) fn withdrawal(node: NodeId) -> OperatorAction {
    OperatorAction::WithdrawCertificate {
        serial: serial(node),
        reason: String::new(),
        is_used_by_leader: node == WITNESS,
    }
}
