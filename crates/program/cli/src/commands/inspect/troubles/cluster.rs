//! A cluster in memory, with one node and one upstream at each site. The witness leads.

use crate::format::NOW_MS;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_api::convert::{availability_to_pb, state_to_pb};
use twinsite_api::v1;
use twinsite_api::view::NodeView;
use twinsite_controller::in_memory::{InMemoryCluster, ProviderCalls, release};
use twinsite_controller::report::{RedisCondition, RedisProgress};
use twinsite_controller::{
    EndpointView, Input, NodeReport, OutsideView, PathView, RedisRole, RedisServerView,
    ReleaseSource, UpstreamView,
};
use twinsite_model::spec::{SessionsSpec, UpstreamSpec, from_toml};
use twinsite_model::{
    BootTime, ClusterSpec, Command, MoveKind, MoveRequest, MoveTarget, NodeId, Proposal,
    ProviderCallOutcome, RedisIncarnation, WallTime,
};
use twinsite_node::tasks::notification_text::Notification;
use twinsite_node::tasks::{explanation, plan, problem_messages, reported_health};

pub(super) const GRA: NodeId = NodeId(1);
pub(super) const SBG: NodeId = NodeId(3);
pub(super) const WITNESS: NodeId = NodeId(5);

const STEP: Duration = Duration::from_millis(100);
const HEALTHY_TIME: Duration = Duration::from_mins(10);
/// A trouble that lasts half a minute ends at the time from which screens count ages.
const START: WallTime = WallTime(NOW_MS - 630_000);

pub(super) struct Cluster {
    pub(super) core: InMemoryCluster,
    now: Duration,
    pub(super) silent: BTreeSet<NodeId>,
    /// Returns the error of an upstream's probes.
    pub(super) upstream_error: fn(&UpstreamSpec) -> Option<&'static str>,
    /// Changes the report of a healthy node.
    pub(super) fault: fn(&mut NodeReport),
    calls: ProviderCalls,
    routed_to: Option<NodeId>,
}

impl Cluster {
    /// Returns a cluster that has been healthy for some minutes.
    pub(super) fn new(change: impl FnOnce(&mut ClusterSpec)) -> Self {
        let mut spec = from_toml(include_str!(
            "../../../../../../../deploy/example/cluster.toml"
        ))
        .unwrap();
        spec.nodes
            .retain(|node| [GRA, SBG, WITNESS].contains(&node.id));
        spec.upstreams
            .retain(|upstream| upstream.name.as_str().ends_with('1'));
        spec.sessions = SessionsSpec::default();
        change(&mut spec);

        let mut cluster = Self {
            core: InMemoryCluster::new(spec, START),
            now: Duration::ZERO,
            silent: BTreeSet::new(),
            upstream_error: |_| None,
            fault: |_| {},
            calls: ProviderCalls::default(),
            routed_to: None,
        };
        let elected = cluster.core.begin_term(WITNESS);
        cluster.send(elected);
        cluster.run(HEALTHY_TIME);

        assert_eq!(
            cluster
                .view()
                .response
                .health
                .unwrap()
                .headline
                .unwrap()
                .text,
            "Served, and ready to fail over"
        );
        cluster
    }

    fn times(&self) -> (BootTime, WallTime) {
        (
            BootTime(Duration::from_hours(1) + self.now),
            START.plus(self.now),
        )
    }

    fn send(&mut self, input: Input) {
        let (now, wall) = self.times();
        let effects = self.core.decide(now, wall, input);
        self.core.execute(now, wall, effects);
    }

    pub(super) fn apply(&mut self, by: &str, change: impl FnOnce(&mut ClusterSpec)) {
        let mut spec = ClusterSpec::clone(self.core.state.spec.as_ref().unwrap());
        change(&mut spec);
        let proposal =
            Proposal::by_controller(self.times().1, Command::ApplySpec { spec: spec.into() });
        self.core
            .commit(&Proposal {
                by: by.to_owned(),
                ..proposal
            })
            .result
            .unwrap();
        self.send(Input::Applied);
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += STEP;
            for node in &BTreeSet::from([GRA, SBG, WITNESS]) - &self.silent {
                let mut report = self.report(node);
                (self.fault)(&mut report);
                self.send(Input::Report(Box::new(report)));
            }

            for (ip, owner) in self.core.owners() {
                let input = match owner.revoked {
                    _ if self.silent.contains(&owner.node) => continue,
                    true => release(&ip, &owner, ReleaseSource::Holder),
                    false => self.core.renewal(&ip, &owner),
                };
                self.send(input);
            }
            self.send(Input::Tick);
        }
    }

    fn report(&mut self, node: NodeId) -> NodeReport {
        let mut report = self.core.basic_report(node);
        let state = &self.core.state;
        let spec = self.core.state.spec.as_ref().unwrap();
        report.peers_heard = &BTreeSet::from([GRA, SBG, WITNESS]) - &self.silent;

        let vote = |upstream: &UpstreamSpec| {
            let error = (self.upstream_error)(upstream);
            let detail = error.unwrap_or("200 OK").to_owned();
            UpstreamView {
                failed: twinsite_controller::report::FailedProbes::default(),
                upstream: upstream.name.clone(),
                healthy: error.is_none(),
                detail,
                age: Duration::ZERO,
            }
        };
        report.upstreams = (node != WITNESS).then(|| spec.upstreams.iter().map(vote).collect());

        for (ip, entry) in &state.floating_ips {
            let seen = report.floating_ips.entry(ip.clone()).or_default();
            seen.path = PathView::Good;
            seen.observer.beyond_router = Some(node == WITNESS);
            seen.observer.has_reached = true;
            seen.outside = entry.owner.as_ref().map(|owner| {
                if self.silent.contains(&owner.node) {
                    OutsideView::Silent {
                        port: Some(80),
                        detail: "no response".to_owned(),
                    }
                } else {
                    OutsideView::Answered {
                        node: owner.node,
                        token: owner.token,
                    }
                }
            });

            if spec.floating_ip(ip).unwrap().reach().is_routed() {
                self.routed_to = self
                    .calls
                    .make(node, entry, ProviderCallOutcome::Accepted)
                    .or(self.routed_to);
                self.calls.report(node, entry, self.routed_to, false, seen);
            }
        }

        if spec.redis_server(node).is_some() {
            let is_primary = state
                .redis
                .primary
                .as_ref()
                .is_some_and(|primary| primary.node == node);
            let token = state.redis.token();
            let progress = token.map(|token| RedisProgress {
                token,
                behind: Duration::ZERO,
            });

            report.redis.endpoint = match token {
                Some(token) if state.redis.switch.is_some() => EndpointView::Stopped(token),
                _ => EndpointView::InUse,
            };
            report.redis.server = Some(RedisServerView {
                incarnation: RedisIncarnation(1),
                part: if is_primary {
                    RedisRole::Primary { replicas: 1 }
                } else {
                    RedisRole::Replica {
                        linked: token.is_some(),
                    }
                },
                offset: 1_000,
                keys: 10,
                age: Duration::ZERO,
                silence: None,
                condition: RedisCondition {
                    progress,
                    ..RedisCondition::default()
                },
            });
        }

        report
    }

    /// Returns the leader's responses.
    pub(super) fn view(&self) -> NodeView {
        let (now, wall) = self.times();
        let InMemoryCluster { state, leader, .. } = &self.core;
        let member = |id: NodeId| v1::Member {
            id: id.0,
            name: state.node_name(id),
            votes: true,
            leads: id == WITNESS,
            heard: Some(!self.silent.contains(&id)),
            ..Default::default()
        };

        let contacts = leader.contacts(now, wall, state).unwrap();
        let summary = leader.summary(now, wall, state);
        let health = v1::ClusterHealth {
            node: WITNESS.0,
            node_name: state.node_name(WITNESS),
            leader: Some(WITNESS.0),
            leader_name: state.node_name(WITNESS),
            members: [GRA, SBG, WITNESS].map(member).into(),
            tolerated_failures: Some(u32::from(self.silent.is_empty())),
            ..reported_health(state, &contacts, summary.as_ref(), &leader.alarms())
        };

        let mut shown = state_to_pb(state, twinsite_model::Role::Admin);
        shown
            .nodes
            .iter_mut()
            .for_each(|node| "1.2.3".clone_into(&mut node.version));
        shown.floating_ips[0].availability = availability_to_pb(state, wall).pop();

        let explained = state
            .floating_ips
            .keys()
            .map(|ip| leader.explain(now, wall, state, ip).unwrap());
        let response = v1::GetStateResponse {
            revision: state.revision.0,
            has_quorum: true,
            state: Some(shown),
            health: Some(health),
            ..Default::default()
        };
        NodeView {
            explanations: explained.map(|it| explanation(state, &it)).collect(),
            ..response.into()
        }
    }

    /// Returns the plan of a switchover to another site.
    pub(super) fn plan(&self, site: &str) -> v1::Plan {
        let (now, wall) = self.times();
        let InMemoryCluster { state, leader, .. } = &self.core;
        let request = MoveRequest {
            ip: "public".parse().unwrap(),
            kind: MoveKind::Switchover,
            to: MoveTarget::Site(site.parse().unwrap()),
            overrides: Vec::new(),
            closes: false,
        };
        plan(state, &leader.plan(now, wall, state, &request).unwrap())
    }

    /// Returns the messages about the raised alarms that people get.
    pub(super) fn messages(&self) -> Vec<Notification> {
        let (now, wall) = self.times();
        let InMemoryCluster { state, leader, .. } = &self.core;
        let summary = leader.summary(now, wall, state).unwrap();
        let messages =
            problem_messages::of_alarms(state, Some(&summary), &leader.alarms()).into_values();
        messages
            .filter(|it| it.part_of.is_none())
            .map(|it| it.with_headline(&summary.headline_text(state)))
            .collect()
    }
}
