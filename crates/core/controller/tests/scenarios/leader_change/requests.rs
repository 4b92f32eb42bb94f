//! An election may delay an operator's request, but does not change its result.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, move_request, withdrawal};
use crate::{drills, redis};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use std::time::Duration;
use twinsite_controller::{AnnouncedView, Forecast, Input, OperatorAction, OperatorRefusal};
use twinsite_model::{
    DrillOutcome, MoveKind, MoveTarget, NodeId, Outcome, Profile, Step, StepResult,
};

const NODES: [NodeId; 5] = [GRA_1, GRA_2, SBG_1, SBG_2, WITNESS];
const STANDBYS: &[NodeId] = &[GRA_2, SBG_1, SBG_2];
const DRILL_LENGTH: Duration = Duration::from_mins(1);
/// The interval between two reports of a node. Each step of a move takes at least that long.
const ROUND: Duration = Duration::from_millis(25);

#[derive(Debug, Clone)]
enum Request {
    Move(MoveKind, MoveTarget),
    SwitchRedis,
    BeginDrill,
    StopDrill { runner: NodeId },
    Remove(NodeId),
    Withdraw(NodeId),
}

#[derive(Debug, Clone)]
struct Situation {
    request: Request,
    silent: Vec<NodeId>,
    /// The node that alone sees an instance announce a wrong address.
    sees_wrong_announcement: Option<NodeId>,
}

#[derive(Debug, Clone)]
struct Election {
    /// The rounds from the request to the election. A negative number puts the election first.
    rounds_after_request: i32,
    /// For each node, the rounds until its first report arrives.
    report_delays: [u32; 5],
}

/// The result of a request, as the operator sees it.
#[derive(Debug, PartialEq)]
struct Effects {
    refusal: Option<OperatorRefusal>,
    owner: Option<NodeId>,
    moves: Vec<Outcome>,
    timed_out_steps: Vec<Step>,
    redis_primary: Option<NodeId>,
    has_redis_lost_writes: bool,
    is_drill_running: bool,
    ended_drills: Vec<DrillOutcome>,
}

fn situations() -> impl Strategy<Value = Situation> {
    let kind = select(vec![MoveKind::Switchover, MoveKind::Failover]);
    let target = prop_oneof![
        Just(MoveTarget::Best),
        select(STANDBYS).prop_map(MoveTarget::Node)
    ];
    let request = prop_oneof![
        4 => (kind, target).prop_map(|(kind, target)| Request::Move(kind, target)),
        1 => Just(Request::SwitchRedis),
        1 => Just(Request::BeginDrill),
        1 => select(STANDBYS).prop_map(|runner| Request::StopDrill { runner }),
        1 => select(STANDBYS).prop_map(Request::Remove),
        1 => select(STANDBYS).prop_map(Request::Withdraw),
    ];

    let parts = (
        request,
        subsequence(STANDBYS, 0..=2),
        prop::option::weighted(0.3, select(STANDBYS)),
    );
    parts.prop_map(|(request, silent, sees_wrong_announcement)| Situation {
        request,
        silent,
        sees_wrong_announcement,
    })
}

fn elections() -> impl Strategy<Value = Election> {
    // A node that needs nine rounds is silent, also without an election.
    let parts = (-4..6, prop::array::uniform5(0..8_u32));
    parts.prop_map(|(rounds_after_request, report_delays)| Election {
        rounds_after_request,
        report_delays,
    })
}

impl Situation {
    fn prepare(&self) -> (Cluster, OperatorAction) {
        let mut cluster = redis::managed();
        cluster.time_step = ROUND;
        cluster.run(2 * ROUND);

        let action = match self.request.clone() {
            Request::Move(kind, target) => OperatorAction::Move(move_request(kind, target, &[])),
            Request::SwitchRedis => OperatorAction::SwitchRedis {
                to: SBG_1,
                why: "maintenance".to_owned(),
            },
            Request::BeginDrill => drills::begin(&cluster, WITNESS, DRILL_LENGTH),
            Request::StopDrill { runner } => {
                cluster
                    .request(drills::begin(&cluster, runner, DRILL_LENGTH))
                    .unwrap();
                OperatorAction::StopDrill {
                    reason: String::new(),
                }
            }
            Request::Remove(node) => OperatorAction::RemoveNode(node),
            Request::Withdraw(node) => withdrawal(node),
        };

        if self.sees_wrong_announcement.is_some() {
            let upstream = "gra-meet-1".parse().unwrap();
            let token = cluster.owner().unwrap().token;
            cluster.announced = vec![AnnouncedView {
                upstream,
                address: [192, 0, 2, 99].into(),
                token,
            }];
            cluster.announcement_reader = self.sees_wrong_announcement;
        }
        cluster.silent.extend(&self.silent);
        cluster.run(12 * ROUND);
        (cluster, action)
    }

    fn effects(&self, election: Option<&Election>) -> Effects {
        let (mut cluster, action) = self.prepare();

        if let Some(election) = election
            && election.rounds_after_request < 0
        {
            election.hold(&mut cluster);
            cluster.run((election.rounds_after_request.unsigned_abs() - 1) * ROUND);
        }
        let refusal = cluster.request(action).err();
        if let Some(election) = election
            && election.rounds_after_request >= 0
        {
            cluster.run(election.rounds_after_request.unsigned_abs() * ROUND);
            election.hold(&mut cluster);
        }

        cluster.run_until("the end of the move", Cluster::is_settled);
        cluster.run(30 * ROUND);
        Effects::of(&cluster, refusal)
    }
}

impl Election {
    fn hold(&self, cluster: &mut Cluster) {
        let first_reports = self
            .report_delays
            .map(|rounds| cluster.now + rounds * ROUND);
        cluster.reports_from = NODES.into_iter().zip(first_reports).collect();
        cluster.elect();
    }
}

impl Effects {
    fn of(cluster: &Cluster, refusal: Option<OperatorRefusal>) -> Self {
        let state = &cluster.core.state;
        let steps = state.history.iter().flat_map(|operation| &operation.steps);
        let timed_out =
            steps.filter(|step| matches!(step.finished, Some((_, StepResult::TimedOut))));

        Self {
            refusal,
            owner: cluster.owner_node(),
            moves: state
                .history
                .iter()
                .map(|operation| operation.ended.unwrap().1)
                .collect(),
            timed_out_steps: timed_out.map(|step| step.step).collect(),
            redis_primary: state.redis.usable().map(|primary| primary.node),
            has_redis_lost_writes: state.redis.moves.iter().any(|change| change.loss.is_some()),
            is_drill_running: state.drill.is_some(),
            ended_drills: state.drills.iter().map(|drill| drill.outcome).collect(),
        }
    }
}

proptest! {
    #[test]
    #[ignore = "slow; `cargo xtask test` runs it"]
    fn an_election_changes_the_result_of_no_request(situation in situations(), election in elections()) {
        prop_assert_eq!(situation.effects(Some(&election)), situation.effects(None));
    }
}

fn switchover() -> OperatorAction {
    OperatorAction::Move(move_request(
        MoveKind::Switchover,
        MoveTarget::Node(SBG_1),
        &[],
    ))
}

#[test]
fn a_held_request_is_refused_before_its_client_gives_up() {
    let mut cluster = Cluster::new(|spec| spec.profile = Profile::Wan);
    cluster.silent.insert(GRA_2);
    cluster.elect();

    for _ in 0..2 {
        let sent = cluster.now;
        assert_eq!(
            cluster.request(switchover()),
            Err(OperatorRefusal::LeaderYoung)
        );
        assert_eq!(cluster.since(sent), Duration::from_secs(1));
    }
    cluster.request(switchover()).unwrap();
}

#[test]
fn a_held_request_ends_with_the_leadership() {
    let mut cluster = Cluster::new(|_| {});
    cluster.elect();
    let call = cluster.submit(switchover());

    cluster.send(Input::LostLeadership);
    assert_eq!(cluster.answers[&call], Err(OperatorRefusal::NotLeader));

    cluster.send(Input::BecameLeader { term: 9 });
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn a_target_that_is_lost_with_the_leader_leaves_the_owner_untouched() {
    let mut cluster = Cluster::new(|_| {});
    let owner = cluster.owner();
    cluster.request(switchover()).unwrap();

    cluster.silent.insert(SBG_1);
    cluster.elect();
    cluster.run_until("the end of the move", Cluster::is_settled);

    assert_eq!(cluster.owner(), owner);
}

#[test]
fn a_new_leader_predicts_nothing_without_reports() {
    let mut cluster = Cluster::new(|_| {});
    cluster.elect();
    assert_eq!(cluster.explain().failover, Forecast::Unknown);
    assert_eq!(cluster.explain().tolerated_failures, None);

    cluster.run(ROUND);
    assert!(matches!(
        cluster.explain().failover,
        Forecast::Possible { .. }
    ));
    assert_eq!(cluster.explain().tolerated_failures, Some(2));
}
