//! Limits on automatic action: the breaker, a pause, and observe-only mode.

use crate::cluster::{Cluster, GRA_1, ip};
use std::time::Duration;
use twinsite_controller::{
    Alarm, NoMoveReason, Notice, Obstacle, OperatorAction, ReleaseSource, RuleResult,
};
use twinsite_model::{Command, HardwareAddress, Incarnation, Reason, SafetyRule};

const SECOND: Duration = Duration::from_secs(1);

fn failing(rules: &[RuleResult]) -> Vec<SafetyRule> {
    rules
        .iter()
        .filter(|rule| !rule.holds())
        .map(|rule| rule.rule)
        .collect()
}

/// Makes the owner's process exit with a release from `by`, and restarts it.
fn owner_ends(cluster: &mut Cluster, by: ReleaseSource) {
    let owner = cluster.owner().unwrap();
    cluster.release(&ip(), &owner, by);
    let Incarnation(incarnation) = owner.incarnation;
    cluster.record_incarnation(owner.node, incarnation + 1);
    cluster.run(SECOND);
}

/// Returns the reason for the blocked move and the rules that forbid it.
fn forbidden(cluster: &Cluster) -> Option<(Reason, Vec<SafetyRule>)> {
    match &cluster.explain().quiet[..] {
        [NoMoveReason::RulesForbid { reason, rules }] => Some((*reason, failing(rules))),
        _ => None,
    }
}

/// The breaker blocks only moves away from a live owner.
#[test]
fn the_breaker_blocks_and_reports_moves_from_a_live_owner() {
    let mut cluster = Cluster::new(|spec| spec.policy.failovers_max = 2);
    for _ in 0..2 {
        let before = cluster.owner_node();
        owner_ends(&mut cluster, ReleaseSource::Guardian);
        assert_ne!(cluster.owner_node(), before);
    }

    let before = cluster.owner();
    let site = cluster.core.state.owner_site(&ip()).unwrap().to_string();
    cluster.fail_upstreams(&site);
    cluster.run(6 * SECOND);
    assert_eq!(cluster.owner(), before);
    assert_eq!(
        forbidden(&cluster),
        Some((Reason::SiteUnhealthy, vec![SafetyRule::BreakerClosed]))
    );

    let is_blocked_by_breaker = |notice: &&Notice| matches!(notice, Notice::Blocked { rules, .. } if failing(rules) == [SafetyRule::BreakerClosed]);
    assert_eq!(
        cluster.notices.iter().filter(is_blocked_by_breaker).count(),
        1
    );
    assert!(
        cluster
            .notices
            .iter()
            .any(|n| matches!(n, Notice::AlarmRaised(Alarm::BreakerOpen { .. })))
    );

    cluster
        .request(OperatorAction::Propose(Command::ResetBreaker))
        .unwrap();
    cluster.run_until("the move", |cluster| cluster.owner() != before);
}

#[test]
fn the_breaker_never_keeps_an_address_at_a_lost_owner() {
    let mut cluster = Cluster::new(|spec| spec.policy.failovers_max = 1);
    for _ in 0..4 {
        let before = cluster.owner().unwrap();
        cluster.silent.insert(before.node);
        cluster.run_until("the next owner", |cluster| {
            cluster.owner_node() != Some(before.node)
        });
        cluster.run_until("the end of the move", Cluster::is_settled);
        cluster.record_incarnation(before.node, before.incarnation.0 + 1);
        cluster.silent.remove(&before.node);
        cluster.run(SECOND);
    }
    assert_eq!(cluster.core.state.automatic_failovers.len(), 4);
}

#[test]
fn a_limit_of_zero_blocks_all_automatic_failovers() {
    let mut cluster = Cluster::new(|spec| spec.policy.failovers_max = 0);
    let before = cluster.owner();
    cluster.silent.insert(GRA_1);
    cluster.run(4 * SECOND);
    assert_eq!(cluster.owner(), before);
    assert_eq!(
        forbidden(&cluster),
        Some((Reason::OwnerSilent, vec![SafetyRule::BreakerClosed]))
    );

    let alarm = Alarm::NotServed {
        ip: ip(),
        obstacle: Obstacle::Policy,
    };
    assert!(
        cluster.notices.contains(&Notice::AlarmRaised(alarm)),
        "{:?}",
        cluster.notices
    );
}

/// Operators must know of a conflict. The address does not move, because the next owner would have
/// the same conflict.
#[test]
fn an_address_conflict_raises_an_alarm_without_a_move() {
    let mut cluster = Cluster::new(|_| {});
    let owner = cluster.owner();
    let hardware = HardwareAddress([2, 0, 0, 0, 0, 7]);
    let alarm = Alarm::AddressConflict { ip: ip(), hardware };
    let has_notice = |cluster: &Cluster, notice: &Notice| cluster.notices.contains(notice);
    cluster.foreign_host = Some(hardware);

    let raised = Notice::AlarmRaised(alarm.clone());
    cluster.run_until("the alarm", |cluster| has_notice(cluster, &raised));
    cluster.foreign_host = None;
    cluster.run_until("its end", |cluster| {
        has_notice(cluster, &Notice::AlarmCleared(alarm.clone()))
    });
    assert_eq!(cluster.owner(), owner);
}

#[test]
fn a_rolling_upgrade_does_not_open_the_breaker() {
    let mut cluster = Cluster::new(|spec| spec.policy.failovers_max = 1);
    for _ in 0..4 {
        let before = cluster.owner_node();
        owner_ends(&mut cluster, ReleaseSource::Holder);
        assert_ne!(cluster.owner_node(), before);
    }

    assert!(
        cluster
            .core
            .state
            .history
            .iter()
            .skip(1)
            .all(|operation| operation.reason == Reason::OwnerStopped)
    );
    assert!(cluster.core.state.automatic_failovers.is_empty());

    // The guardian reports the same exit a moment later, which must not count as a crash.
    let owner = cluster.owner().unwrap();
    cluster.silent.insert(owner.node);
    cluster.release(&ip(), &owner, ReleaseSource::Holder);
    cluster.release(&ip(), &owner, ReleaseSource::Guardian);
    cluster.run(SECOND);
    assert!(cluster.core.state.automatic_failovers.is_empty());
}

#[test]
fn a_pause_blocks_automatic_moves_until_it_expires() {
    let mut cluster = Cluster::new(|_| {});
    let pause = |duration| OperatorAction::Pause {
        duration: Some(duration),
        reason: "update".to_owned(),
    };
    let refused = cluster.request(pause(Duration::MAX)).unwrap_err();
    assert!(
        refused.to_string().contains("more than 30days from now"),
        "{refused}"
    );

    cluster.request(pause(3 * SECOND)).unwrap();
    let began = cluster.now;
    cluster.silent.insert(GRA_1);
    cluster.run(2 * SECOND);
    assert_eq!(cluster.owner_node(), Some(GRA_1));
    assert_eq!(
        forbidden(&cluster),
        Some((Reason::OwnerSilent, vec![SafetyRule::NotPaused]))
    );

    cluster.run_until("the move", |cluster| cluster.owner_node() != Some(GRA_1));
    let after = cluster.since(began);
    assert!(after >= 3 * SECOND && after < 4 * SECOND, "{after:?}");
    assert_eq!(cluster.core.state.pause, None);
}

#[test]
fn an_address_released_during_a_pause_is_still_placed() {
    let mut cluster = Cluster::new(|_| {});
    let pause = OperatorAction::Pause {
        duration: Some(60 * SECOND),
        reason: "update".to_owned(),
    };
    cluster.request(pause).unwrap();

    let owner = cluster.owner().unwrap();
    cluster.emptied.insert(owner.node);
    cluster.release(&ip(), &owner, ReleaseSource::Holder);
    let took = cluster.run_until("the next owner", |cluster| {
        cluster.owner_node() != Some(owner.node)
    });
    assert!(took < SECOND, "{took:?}");
}

#[test]
fn a_pause_ends_even_where_the_states_clock_is_ahead() {
    let mut cluster = Cluster::new(|_| {});
    cluster.wall_ahead = 10 * 365 * 24 * 3_600_000; // The leader's clock is ten years ahead.
    cluster.elect();
    cluster
        .request(OperatorAction::Propose(Command::ResetBreaker))
        .unwrap();
    cluster.wall_ahead = 0;
    cluster.elect();
    cluster
        .request(OperatorAction::Pause {
            duration: Some(2 * SECOND),
            reason: "update".to_owned(),
        })
        .unwrap();

    let took = cluster.run_until("the end of the pause", |cluster| {
        cluster.core.state.pause.is_none()
    });
    assert!(took >= 2 * SECOND && took < 3 * SECOND, "{took:?}");
}

#[test]
fn observe_only_reports_moves_without_making_them() {
    let mut cluster = Cluster::new(|_| {});
    let mut spec = twinsite_model::ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    spec.policy.observe_only = true;
    cluster.commit(Command::ApplySpec { spec: spec.into() });

    let wanted = cluster.moves_wanted();
    cluster.silent.insert(GRA_1);
    cluster.run(2 * SECOND);
    let would: Vec<_> = cluster
        .notices
        .iter()
        .filter_map(|notice| {
            if let Notice::WouldHave(decision) = notice {
                Some(decision.reason)
            } else {
                None
            }
        })
        .collect();
    assert_eq!(would, [Reason::OwnerSilent], "said once");
    assert_eq!(
        (cluster.moves_wanted(), cluster.owner_node()),
        (wanted, Some(GRA_1))
    );
    assert_eq!(cluster.explain().quiet, [NoMoveReason::ObserveOnly]);
}
