//! Operator requests: planned moves, their rejection, and aborts.

use crate::cluster::{Cluster, GRA_1, SBG_1, ip, move_request};
use std::time::Duration;
use twinsite_controller::{
    Forecast, NoMoveReason, OperatorAction, OperatorAnswer, OperatorRefusal,
};
use twinsite_model::{MoveKind, MoveTarget, OperationKind, Outcome, Refusal, SafetyRule, Step};

fn abort() -> OperatorAction {
    OperatorAction::Abort {
        ip: ip(),
        detail: "changed my mind".to_owned(),
    }
}

#[test]
fn a_plan_matches_the_switchover() {
    let mut cluster = Cluster::new(|_| {});
    let request = move_request(MoveKind::Switchover, MoveTarget::Best, &[]);
    let before = cluster.core.state.clone();
    let plan = cluster.plan(&request);
    assert_eq!(cluster.core.state, before, "a plan has no effect");
    assert_eq!(
        (plan.kind, plan.from, plan.target),
        (OperationKind::Switchover, Some(GRA_1), Some(SBG_1))
    );
    assert_eq!(plan.refusal, None);
    let rules: Vec<_> = plan
        .rules
        .iter()
        .map(|rule| (rule.rule, rule.holds()))
        .collect();
    assert_eq!(rules, SafetyRule::ALL.map(|rule| (rule, true)));
    let outage = plan.predicted_outage;
    assert!(
        outage.about < cluster.wait() && outage.moves == 0,
        "the owner lets go: {outage:?}"
    );
    let planned: Vec<_> = plan.steps.iter().map(|step| step.step).collect();
    assert_eq!(planned, Step::ALL);

    let Ok(OperatorAnswer::Began { operation, .. }) =
        cluster.request(OperatorAction::Move(request))
    else {
        panic!("not begun")
    };
    cluster.run_until("the end", Cluster::is_settled);
    assert_eq!(cluster.owner_node(), Some(SBG_1));
    let done = cluster.core.state.operation(operation).unwrap();
    assert_eq!(
        done.steps
            .iter()
            .map(|record| record.step)
            .collect::<Vec<_>>(),
        planned
    );
    assert_eq!(done.ended.unwrap().1, Outcome::Verified);
    assert_eq!(done.by, "anna");
}

#[test]
fn a_failing_rule_is_reported_and_overridden_by_name() {
    let mut cluster = Cluster::new(|_| {});
    cluster.fail_upstreams("sbg");
    cluster.run(Duration::from_secs(1));
    let sbg = || MoveTarget::Site("sbg".parse().unwrap());
    let refusal = cluster
        .request(OperatorAction::Move(move_request(
            MoveKind::Switchover,
            sbg(),
            &[],
        )))
        .unwrap_err();
    let OperatorRefusal::RulesFailed(rules) = &refusal else {
        panic!("{refusal}")
    };

    let failing: Vec<_> = rules
        .iter()
        .filter(|rule| !rule.holds())
        .map(|rule| rule.rule)
        .collect();
    assert_eq!(failing, [SafetyRule::TargetHealthy]);
    assert!(
        refusal
            .to_string()
            .contains(SafetyRule::TargetHealthy.as_str()),
        "{refusal}"
    );

    let other = move_request(MoveKind::Switchover, sbg(), &[SafetyRule::BreakerClosed]);
    assert!(
        cluster.request(OperatorAction::Move(other)).is_err(),
        "another rule's name does not help"
    );

    let request = move_request(MoveKind::Switchover, sbg(), &[SafetyRule::TargetHealthy]);
    let plan = cluster.plan(&request);
    assert!(
        plan.rules
            .iter()
            .any(|rule| rule.rule == SafetyRule::TargetHealthy && rule.overridden)
    );

    cluster.request(OperatorAction::Move(request)).unwrap();
    assert_eq!(
        cluster.running().unwrap().overrides,
        [SafetyRule::TargetHealthy]
    );
    cluster.run_until("the move", |cluster| cluster.owner_node() == Some(SBG_1));
}

#[test]
fn a_move_can_be_aborted_until_the_assignment() {
    let mut cluster = Cluster::new(|_| {});
    let owner = cluster.owner();
    let request = || {
        OperatorAction::Move(move_request(
            MoveKind::Switchover,
            MoveTarget::Node(SBG_1),
            &[],
        ))
    };
    cluster.drains = false;
    cluster.request(request()).unwrap();
    cluster.run(Duration::from_millis(200));
    assert_eq!(cluster.step(), Some(Step::Drain));
    cluster.request(abort()).unwrap();
    assert_eq!(
        (cluster.owner(), cluster.running()),
        (owner.clone(), None),
        "the owner goes on as before"
    );
    assert!(matches!(
        cluster.request(abort()),
        Err(OperatorRefusal::NoOperation(_))
    ));

    cluster.drains = true;
    cluster.lets_go = false;
    cluster.request(request()).unwrap();
    cluster.run_until("the fence", |cluster| cluster.step() == Some(Step::Fence));
    assert!(cluster.owner().unwrap().revoked);
    cluster.request(abort()).unwrap();
    assert_eq!(cluster.owner(), owner, "the right to renew is back");

    cluster.lets_go = true;
    cluster.outside = false;
    cluster.request(request()).unwrap();
    cluster.run_until("the proof", |cluster| cluster.step() == Some(Step::Verify));
    let operation = cluster.running().unwrap().id;
    assert_eq!(
        cluster.request(abort()),
        Err(OperatorRefusal::Refused(Refusal::TooLateToAbort(operation)))
    );
    assert_eq!(cluster.owner_node(), Some(SBG_1));
}

#[test]
fn an_abort_suppresses_non_urgent_moves() {
    let mut cluster = Cluster::new(|_| {});
    cluster.lets_go = false;
    cluster.fail_upstreams("gra");
    cluster.run_until("the move", |cluster| cluster.step() == Some(Step::Fence));
    cluster.request(abort()).unwrap();
    cluster.run(Duration::from_secs(5));
    assert_eq!(
        (cluster.owner_node(), cluster.running()),
        (Some(GRA_1), None)
    );
    assert!(matches!(
        cluster.explain().quiet[..],
        [NoMoveReason::Waiting {
            reason: twinsite_controller::WaitReason::RecentAbort,
            ..
        }]
    ));
    assert!(matches!(
        cluster.explain().failover,
        Forecast::Possible { .. }
    ));
}
