//! The safety rules of the lease. Each property holds for the real code, and fails when its rule is
//! left out.

use crate::cluster::{Cluster, GRA_1, ip, move_request};
use std::time::Duration;
use twinsite_controller::in_memory::release;
use twinsite_controller::{
    CallId, ControllerEffect, Input, LeaseClient, LeaseClientAction, LeaseClientInput, Notice,
    OperatorAction, OperatorRequest, ReleaseSource, RenewalAnswer,
};
use twinsite_model::{
    BootTime, Command, DisabledRule, Incarnation, MoveKind, MoveTarget, Owner, Profile, Timing,
    Token, WallTime,
};

/// A rule, and a property that depends on it.
type Case = (DisabledRule, fn() -> bool);

const CASES: [Case; DisabledRule::OF_CONTROLLER] = [
    (
        DisabledRule::GrantWithoutRound,
        grant_waits_for_a_quorum_round,
    ),
    (
        DisabledRule::GrantFromOlderRound,
        round_grants_only_earlier_renewals,
    ),
    (
        DisabledRule::GrantAfterProposedRevoke,
        proposed_revocation_stops_grants,
    ),
    (
        DisabledRule::GrantAfterRevoke,
        committed_revocation_binds_the_next_leader,
    ),
    (
        DisabledRule::OldIncarnationRenews,
        other_incarnation_gets_no_grant,
    ),
    (
        DisabledRule::ReleasedGrantedAgain,
        released_token_gets_no_grant,
    ),
    (DisabledRule::SkipWait, || {
        takeover_waits_for_the_lease(false)
    }),
    (DisabledRule::WaitWithoutDrift, || {
        takeover_waits_for_the_lease(false)
    }),
    (DisabledRule::NewTermDoesNotWait, || {
        takeover_waits_for_the_lease(true)
    }),
    (
        DisabledRule::LeaseFromReceipt,
        lease_counts_from_the_request,
    ),
    (
        DisabledRule::IgnoreSuspend,
        expired_lease_stops_at_the_first_input,
    ),
    (
        DisabledRule::ReleasedBeforeStopped,
        release_waits_for_the_last_stop,
    ),
    (DisabledRule::AnyStopCounts, release_waits_for_the_last_stop),
];

#[test]
fn every_lease_rule_holds_and_is_needed() {
    assert_eq!(
        CASES.map(|(fault, _)| fault),
        DisabledRule::ALL[..DisabledRule::OF_CONTROLLER]
    );
    for (fault, holds) in CASES {
        DisabledRule::set_for_thread(None);
        assert!(holds(), "the code has the mistake {fault:?}");
        DisabledRule::set_for_thread(Some(fault));
        assert!(!holds(), "{fault:?} is not noticed");
    }
}

#[test]
fn the_former_pace_of_renewals_is_no_near_failover() {
    let mut cluster = Cluster::new(|spec| spec.profile = Profile::Wan);
    cluster.run(Duration::from_secs(5));
    cluster.silent.insert(GRA_1);
    cluster.run(Timing::of(Profile::Wan).renew);

    let mut spec = cluster.core.state.spec.clone().unwrap();
    std::sync::Arc::make_mut(&mut spec).profile = Profile::Lan;
    cluster
        .request(OperatorAction::Propose(Command::ApplySpec { spec }))
        .unwrap();
    cluster.silent.clear();
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.owner_node(), Some(GRA_1));
    assert!(
        !cluster
            .notices
            .iter()
            .any(|notice| matches!(notice, Notice::NearlyMoved { .. }))
    );
}

/// Shortens the lease from 3 s to 850 ms, and lets another leader take over `after` that.
/// Returns the times from the change and from the election until a silent owner is replaced.
fn takeover_after_a_shorter_lease(after: Duration) -> (Duration, Duration) {
    let mut cluster = Cluster::new(|spec| spec.profile = Profile::Wan);
    cluster.run(Duration::from_secs(5));
    let owner = cluster.owner_node();
    let last_long_grant = cluster.granted_at;
    let mut spec = cluster.core.state.spec.clone().unwrap();
    std::sync::Arc::make_mut(&mut spec).profile = Profile::Region;
    cluster
        .request(OperatorAction::Propose(Command::ApplySpec { spec }))
        .unwrap();
    cluster.run(after);
    cluster.lets_go = false;
    cluster.send(failover());
    cluster.elect();

    let waited = cluster.run_until("another node owns the address", |cluster| {
        cluster.owner_node() != owner
    });
    (cluster.since(last_long_grant), waited)
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_new_leader_waits_for_a_longer_lease_only_while_it_may_run() {
    for after in (0..3_000).step_by(250).map(Duration::from_millis) {
        let (since_grant, _) = takeover_after_a_shorter_lease(after);
        assert!(
            since_grant >= Timing::of(Profile::Wan).wait(),
            "{after:?}: {since_grant:?}"
        );
    }
    let (_, waited) = takeover_after_a_shorter_lease(Duration::from_secs(5));
    assert!(waited < Duration::from_secs(1), "{waited:?}");
}

fn cluster() -> (Cluster, Owner) {
    let mut cluster = Cluster::new(|spec| spec.timing.drift_ppm = Some(100_000));
    cluster.run(Duration::from_secs(2));
    let owner = cluster.owner().unwrap();
    (cluster, owner)
}

fn renew(cluster: &mut Cluster, owner: &Owner) -> Vec<ControllerEffect> {
    let renewal = cluster.core.renewal(&ip(), owner);
    cluster.decide(renewal)
}

/// Completes the quorum round that these effects start. No proposal commits.
fn finish_round(cluster: &mut Cluster, effects: &[ControllerEffect]) -> Vec<ControllerEffect> {
    let round = effects.iter().find_map(|effect| {
        if let ControllerEffect::StartRound { round } = effect {
            Some(*round)
        } else {
            None
        }
    });
    cluster.decide(Input::RoundDone {
        round: round.unwrap(),
        outcome: Ok(()),
    })
}

fn grants(effects: &[ControllerEffect]) -> usize {
    effects
        .iter()
        .filter(|effect| {
            matches!(
                effect,
                ControllerEffect::AnswerRenewal {
                    answer: RenewalAnswer::Granted { .. },
                    ..
                }
            )
        })
        .count()
}

fn is_granted(cluster: &mut Cluster, owner: &Owner) -> bool {
    let effects = renew(cluster, owner);
    grants(&finish_round(cluster, &effects)) > 0
}

fn failover() -> Input {
    let action = OperatorAction::Move(move_request(MoveKind::Failover, MoveTarget::Best, &[]));
    let request = OperatorRequest {
        by: "anna".to_owned(),
        request: None,
        expected_revision: None,
        preconditions: Vec::new(),
        action,
    };
    Input::Operator {
        call: CallId(0),
        request: Box::new(request),
    }
}

fn grant_waits_for_a_quorum_round() -> bool {
    let (mut cluster, owner) = cluster();
    grants(&renew(&mut cluster, &owner)) == 0
}

fn round_grants_only_earlier_renewals() -> bool {
    let (mut cluster, owner) = cluster();
    let first = renew(&mut cluster, &owner);
    renew(&mut cluster, &owner);
    grants(&finish_round(&mut cluster, &first)) == 1
}

fn proposed_revocation_stops_grants() -> bool {
    let (mut cluster, owner) = cluster();
    cluster.decide(failover());
    !is_granted(&mut cluster, &owner)
}

fn committed_revocation_binds_the_next_leader() -> bool {
    let (mut cluster, owner) = cluster();
    cluster.send(failover());
    cluster.elect();
    !is_granted(&mut cluster, &owner)
}

fn other_incarnation_gets_no_grant() -> bool {
    let (mut cluster, owner) = cluster();
    !is_granted(
        &mut cluster,
        &Owner {
            incarnation: Incarnation(owner.incarnation.0 + 1),
            ..owner
        },
    )
}

fn released_token_gets_no_grant() -> bool {
    let (mut cluster, owner) = cluster();
    // This prevents a move, whose revocation would stop grants too.
    let mut spec = cluster.core.state.spec.clone().unwrap();
    std::sync::Arc::make_mut(&mut spec).policy.observe_only = true;
    cluster
        .request(OperatorAction::Propose(Command::ApplySpec { spec }))
        .unwrap();
    cluster.decide(release(&ip(), &owner, ReleaseSource::Holder));
    !is_granted(&mut cluster, &owner)
}

fn takeover_waits_for_the_lease(with_election: bool) -> bool {
    let (mut cluster, owner) = cluster();
    let last_grant = cluster.granted_at;
    cluster.lets_go = false;
    cluster.send(failover());
    if with_election {
        cluster.elect();
    }
    cluster.run_until("another node owns the address", |cluster| {
        cluster.owner_node() != Some(owner.node)
    });
    cluster.since(last_grant) >= cluster.wait()
}

fn at(millis: u64) -> BootTime {
    BootTime(Duration::from_millis(millis))
}

/// A holder that requested a lease of 300 ms at time 0, and received it at 100 ms.
fn holder() -> (LeaseClient, Token) {
    let token = Token::new(1, 1);
    let incarnation = Incarnation(1);
    let mut holder = LeaseClient::new(ip(), GRA_1, incarnation, Timing::of(Profile::Lan));
    let owner = Owner {
        node: GRA_1,
        incarnation,
        token,
        since: WallTime(0),
        revoked: false,
    };

    holder.step(at(0), LeaseClientInput::State { owner: Some(owner) });
    holder.step(
        at(100),
        LeaseClientInput::Granted {
            token,
            seq: 1,
            lease: Duration::from_millis(300),
        },
    );
    (holder, token)
}

#[test]
fn a_lost_renewal_counts_as_a_delay_and_an_election_does_not() {
    let (mut holder, token) = holder();
    let grant = |holder: &mut LeaseClient, now, seq| {
        holder.step(
            at(now),
            LeaseClientInput::Granted {
                token,
                seq,
                lease: Duration::from_millis(300),
            },
        );
        holder.take_renewal_delay()
    };

    // Renewal 2 was due at 25 ms, and is lost.
    holder.step(at(125), LeaseClientInput::Tick);
    assert_eq!(grant(&mut holder, 135, 3), Some(Duration::from_millis(110)));
    holder.step(at(290), LeaseClientInput::NewLeader);
    assert_eq!(grant(&mut holder, 300, 4), None);
}

#[test]
fn a_stall_that_costs_the_lease_counts_as_a_delay_and_a_long_outage_does_not() {
    for (back_at, expected) in [(1_200, Some(Duration::from_millis(1_175))), (60_000, None)] {
        for news in [
            LeaseClientInput::NewLeader,
            LeaseClientInput::State { owner: None },
        ] {
            let (mut holder, _) = holder();
            holder.step(at(300), LeaseClientInput::Tick);
            holder.step(at(back_at), news);
            assert_eq!(holder.take_renewal_delay(), expected);
        }
    }
}

fn lease_counts_from_the_request() -> bool {
    let (holder, token) = holder();
    holder.holding(at(100)) == Some((token, at(300)))
}

fn expired_lease_stops_at_the_first_input() -> bool {
    let stops = |now, input| {
        matches!(
            holder().0.step(now, input).first(),
            Some(LeaseClientAction::Stop { .. })
        )
    };
    stops(at(300), LeaseClientInput::NewLeader)
        && stops(
            at(150),
            LeaseClientInput::Suspended {
                gap: Duration::from_secs(1),
            },
        )
}

fn release_waits_for_the_last_stop() -> bool {
    let (mut holder, token) = holder();
    // Stop 1 follows from the expiry, and stop 2 from `Release`.
    let stopped = |number| LeaseClientInput::Stopped { token, number };
    let releases = [
        LeaseClientInput::Tick,
        LeaseClientInput::Release,
        stopped(1),
        stopped(2),
    ]
    .map(|input| {
        holder
            .step(at(400), input)
            .iter()
            .any(|output| matches!(output, LeaseClientAction::SendReleased(_)))
    });
    releases == [false, false, false, true]
}
