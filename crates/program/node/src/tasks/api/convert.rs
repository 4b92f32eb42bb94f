//! Converts the controller's explanations and plans to public API types.

use std::time::Duration;
use twinsite_api::convert::{kind_to_pb, owner_to_pb, reason_to_pb, step_to_pb};
use twinsite_api::{ApiError, ErrorReason, v1};
use twinsite_controller::{
    Explanation, Finding, Forecast, NoMoveReason, OperatorRefusal, OwnerExplanation, Plan, Proof,
    RuleResult, WaitReason,
};
use twinsite_model::{NodeId, Refusal, State};

/// Converts the controller's account of an address: its owner, its running move or the reasons for
/// none (`quiet`), and the forecast of a failover.
pub fn explanation(state: &State, explained: &Explanation) -> v1::Explanation {
    v1::Explanation {
        floating_ip: explained.ip.to_string(),
        by_leader: explained.by_leader,
        owner: explained.owner.as_ref().and_then(|owner| {
            // The owner's details come from the state, and are omitted unless its token shows the
            // same ownership as the explanation.
            let recorded = state
                .owner(&explained.ip)
                .filter(|recorded| recorded.token == owner.token)?;
            Some(owner_explanation(owner, owner_to_pb(Some(state), recorded)))
        }),
        moving: explained
            .moving
            .as_ref()
            .map(|moving| v1::MovingExplanation {
                operation: moving.operation.0,
                kind: kind_to_pb(moving.kind).into(),
                reason: reason_to_pb(moving.reason).into(),
                target: moving.target.0,
                target_name: state.node_name(moving.target),
                step: moving.step.map_or(v1::Step::Unspecified, step_to_pb).into(),
                waiting_for: moving.waiting_for.clone(),
            }),
        quiet: explained.quiet.iter().map(quiet).collect(),
        failover: Some(forecast(state, &explained.failover)),
        candidates: explained
            .candidates
            .iter()
            .map(|candidate| v1::Candidate {
                node: candidate.node.0,
                node_name: state.node_name(candidate.node),
                rank: candidate.rank,
                unfit: candidate.unfit.clone().unwrap_or_default(),
                grade: candidate.grade.as_str().to_owned(),
                grade_cause: candidate.grade_cause.clone().unwrap_or_default(),
                grade_age_ms: u64::try_from(candidate.grade_age.as_millis()).unwrap_or(u64::MAX),
            })
            .collect(),
        tolerated_failures: explained.tolerated_failures,
        proofs: explained.proofs.iter().map(|it| proof(state, it)).collect(),
    }
}

fn proof(state: &State, proof: &Proof) -> v1::Proof {
    let (finding, age, why, remedy) = match &proof.finding {
        Finding::Proved(age) => ("proved", Some(*age), "", ""),
        Finding::Failed(why) => ("failed", None, why.as_str(), ""),
        Finding::Untested(gap) => ("untested", None, gap.why.as_str(), gap.remedy),
    };

    v1::Proof {
        node: proof.node.0,
        node_name: state.node_name(proof.node),
        kind: proof.part.kind().to_owned(),
        part: proof.part.to_string(),
        finding: finding.to_owned(),
        age_ms: age.map(millis),
        why: why.to_owned(),
        remedy: remedy.to_owned(),
    }
}

/// Adapts an explanation for a lost quorum: no decisions are made, and the nodes' reports are
/// stale.
pub(crate) fn without_quorum(explanation: v1::Explanation, why: String) -> v1::Explanation {
    let quiet = v1::QuietReason {
        code: "no-quorum".to_owned(),
        text: why,
        rules: Vec::new(),
    };
    v1::Explanation {
        failover: Some(v1::Forecast {
            possible: Some(false),
            why_not: vec![quiet.text.clone()],
            ..v1::Forecast::default()
        }),
        quiet: vec![quiet],
        candidates: Vec::new(),
        proofs: Vec::new(),
        ..explanation
    }
}

fn owner_explanation(owner: &OwnerExplanation, wire: v1::Owner) -> v1::OwnerExplanation {
    let made_by = owner.made_by;
    v1::OwnerExplanation {
        owner: Some(wire),
        operation: made_by.map_or(0, |(operation, _, _)| operation.0),
        kind: made_by
            .map_or(v1::OperationKind::Unspecified, |(_, kind, _)| {
                kind_to_pb(kind)
            })
            .into(),
        reason: made_by
            .map_or(v1::MoveReason::Unspecified, |(_, _, reason)| {
                reason_to_pb(reason)
            })
            .into(),
        last_grant_age_ms: owner.last_grant_age.map(millis),
        heard: owner.heard,
    }
}

/// Converts a reason why an address does not move into a code for scripts and a text for people.
fn quiet(reason: &NoMoveReason) -> v1::QuietReason {
    let (code, text, rules): (_, _, &[RuleResult]) = match reason {
        NoMoveReason::NotLeader => (
            "not-leader",
            "this node is not the leader and makes no decisions".to_owned(),
            &[],
        ),
        NoMoveReason::OwnerWell => (
            "owner-well",
            "the owner renews its lease, and its site has healthy upstreams".to_owned(),
            &[],
        ),
        NoMoveReason::OwnerBroken { why, has_better } => {
            let next = if *has_better {
                "the address moves if that lasts"
            } else {
                "no other node is known to be better"
            };
            (
                "owner-broken",
                format!("the owner has a fault, and {next}: {why}"),
                &[],
            )
        }
        NoMoveReason::RedisOutage => (
            "redis-outage",
            "the upstreams fail their probes during or just after a Redis outage; a move would \
             not help"
                .to_owned(),
            &[],
        ),
        NoMoveReason::OpenTunnels => (
            "open-tunnels",
            "the site's upstreams are unhealthy but reachable; a move would close WebSockets"
                .to_owned(),
            &[],
        ),
        NoMoveReason::LeaseMayHold { remaining } => (
            "lease-may-hold",
            format!(
                "the owner is silent, and its lease may still hold for {} ms",
                remaining.as_millis()
            ),
            &[],
        ),
        NoMoveReason::Waiting {
            reason: WaitReason::RecentAbort,
            ..
        } => (
            "aborted-by-hand",
            "a person aborted the last move recently".to_owned(),
            &[],
        ),
        // Scripts know all other waits by this one code.
        NoMoveReason::Waiting { reason, remaining } => (
            "leader-young",
            format!(
                "the leader waits up to {} ms {}",
                remaining.as_millis(),
                reason.description()
            ),
            &[],
        ),
        NoMoveReason::FailoverPending { why } => (
            "failover-pending",
            format!("FailoverPending: the address is not routed to its owner: {why}"),
            &[],
        ),
        NoMoveReason::NoSiteBetter => (
            "no-site-better",
            "the owner's site has no healthy upstream, and no other site is demonstrably better"
                .to_owned(),
            &[],
        ),
        NoMoveReason::RulesForbid { reason, rules } => (
            "rules-forbid",
            format!(
                "a move is needed ({}), but a rule forbids it",
                reason.as_str()
            ),
            rules,
        ),
        NoMoveReason::NoCandidate { reason, unfit } => (
            "no-candidate",
            unfit.iter().fold(
                format!(
                    "a move is needed ({}), but no target is available",
                    reason.as_str()
                ),
                |text, why| text + "; " + why,
            ),
            &[],
        ),
        NoMoveReason::ObserveOnly => (
            "observe-only",
            "observe_only is set: moves are only logged".to_owned(),
            &[],
        ),

        NoMoveReason::Proposing => ("proposing", "a decision is being committed".to_owned(), &[]),
    };

    v1::QuietReason {
        code: code.to_owned(),
        text,
        rules: rules.iter().map(rule).collect(),
    }
}

fn rule(result: &RuleResult) -> v1::RuleResult {
    v1::RuleResult {
        rule: result.rule.as_str().to_owned(),
        satisfied: result.satisfied,
        overridden: result.overridden,
        detail: result.detail.clone(),
    }
}

fn forecast(state: &State, forecast: &Forecast) -> v1::Forecast {
    match forecast {
        Forecast::Unknown => v1::Forecast::default(),
        Forecast::Impossible { why, .. } => v1::Forecast {
            possible: Some(false),
            why_not: why.clone(),
            ..v1::Forecast::default()
        },
        Forecast::Possible {
            target,
            after_crash,
            after_silence,
        } => v1::Forecast {
            possible: Some(true),
            target: target.0,
            target_name: state.node_name(*target),
            after_crash_ms: millis(after_crash.about),
            after_silence_ms: millis(after_silence.about),
            why_not: Vec::new(),
            after_crash_moves: after_crash.moves,
            after_silence_moves: after_silence.moves,
        },
    }
}

/// Converts the predicted steps and effects of a move that has not begun. A name is empty without
/// an owner or target, and `refusal` is empty if the move would begin.
///
/// The predicted outage is the median of `predicted_from_moves` past moves; with none, the
/// configured timings give it.
pub fn plan(state: &State, plan: &Plan) -> v1::Plan {
    let name = |node: Option<NodeId>| node.map(|node| state.node_name(node)).unwrap_or_default();

    let moves_media = state.spec.as_ref().is_some_and(|spec| {
        let address = spec.floating_ip(&plan.ip).and_then(|ip| ip.address);
        spec.sites
            .iter()
            .any(|site| address.is_some() && state.expected_announcement(&site.name) == address)
    });

    v1::Plan {
        moves_media,
        floating_ip: plan.ip.to_string(),
        kind: kind_to_pb(plan.kind).into(),
        from_name: name(plan.from),
        target_name: name(plan.target),
        steps: plan
            .steps
            .iter()
            .map(|step| v1::PlannedStep {
                step: step_to_pb(step.step).into(),
                what: step.what.clone(),
                at_most_ms: millis(step.at_most),
            })
            .collect(),
        rules: plan.rules.iter().map(rule).collect(),
        refusal: plan
            .refusal
            .as_ref()
            .map(|refusal| refusal.with_names(state))
            .unwrap_or_default(),
        predicted_outage_ms: millis(plan.predicted_outage.about),
        predicted_from_moves: plan.predicted_outage.moves,
        rooms: plan.rooms,
        tunnels: plan.tunnels,
        streams: plan.streams,
        keeps_connections: plan.keeps_connections,
        stranded_tunnels: plan.stranded_tunnels,
        failed_relays: plan
            .failed_relays
            .iter()
            .map(|node| name(Some(*node)))
            .collect(),
        other_receivers: plan
            .other_receivers
            .iter()
            .map(|node| name(Some(*node)))
            .collect(),
        carried_connections: plan
            .keepers
            .iter()
            .map(|(node, count)| (name(Some(*node)), *count))
            .collect(),
    }
}

/// Converts a duration to whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn refusal(state: &State, refusal: &OperatorRefusal) -> ApiError {
    let error = ApiError::new(reason(refusal), refusal.with_names(state));
    match refusal {
        OperatorRefusal::Refused(
            Refusal::RevisionMismatch { actual, .. } | Refusal::ObjectChanged { actual, .. },
        ) => error.with("revision", actual),
        OperatorRefusal::OperationRunning(operation) => error.with("operation", operation),
        _ => error,
    }
}

/// Returns the category of a refusal, by which API clients decide what to do.
const fn reason(refusal: &OperatorRefusal) -> ErrorReason {
    match refusal {
        OperatorRefusal::NotLeader => ErrorReason::NotLeader,
        OperatorRefusal::NoSpec => ErrorReason::NoSpec,
        OperatorRefusal::UnknownFloatingIp(_) => ErrorReason::UnknownFloatingIp,
        OperatorRefusal::UnknownNode(_) | OperatorRefusal::Refused(Refusal::UnknownNode(_)) => {
            ErrorReason::UnknownNode
        }
        OperatorRefusal::UnknownSite(_) => ErrorReason::UnknownSite,
        OperatorRefusal::OperationRunning(_) | OperatorRefusal::Deciding(_) => {
            ErrorReason::AlreadyMoving
        }
        OperatorRefusal::NoOperation(_) => ErrorReason::NotMoving,
        OperatorRefusal::AlreadyOwner(_) => ErrorReason::AlreadyOwner,
        OperatorRefusal::NoCandidate(_) => ErrorReason::NoCandidate,
        OperatorRefusal::OwnerNotHeard(_) => ErrorReason::OwnerNotHeard,
        OperatorRefusal::RulesFailed(_) => ErrorReason::RuleForbids,
        OperatorRefusal::NoDrill | OperatorRefusal::Refused(Refusal::NoSuchDrill(_)) => {
            ErrorReason::NoDrill
        }
        OperatorRefusal::Refused(Refusal::DrillRunning(_)) => ErrorReason::DrillRunning,
        OperatorRefusal::Unwell(_) | OperatorRefusal::Refused(Refusal::DrillBlocked(_)) => {
            ErrorReason::DrillBlocked
        }
        // A retry is safe: a new leader still awaits reports, or the command was not applied.
        OperatorRefusal::LeaderYoung | OperatorRefusal::NotDone => ErrorReason::Unavailable,
        OperatorRefusal::OutcomeUnknown => ErrorReason::OutcomeUnknown,
        OperatorRefusal::Refused(
            Refusal::RevisionMismatch { .. } | Refusal::ObjectChanged { .. },
        ) => ErrorReason::RevisionMismatch,
        OperatorRefusal::Refused(Refusal::RequestIdReused(_)) => ErrorReason::RequestIdReused,
        OperatorRefusal::Refused(Refusal::UnknownUpstream(_)) => ErrorReason::UnknownUpstream,
        // These have no category of their own, so only the message tells them apart.
        OperatorRefusal::Refused(_)
        | OperatorRefusal::RedisNotReady { .. }
        | OperatorRefusal::LastVoter(_)
        | OperatorRefusal::RemovalEndsQuorum { .. }
        | OperatorRefusal::WithdrawalEndsQuorum(_)
        | OperatorRefusal::Fixed(_)
        | OperatorRefusal::Spare(_)
        | OperatorRefusal::NoSpare(_)
        | OperatorRefusal::CannotRehearse(_)
        | OperatorRefusal::NotRecovered
        | OperatorRefusal::NoLongLease
        | OperatorRefusal::AttestedNodeHeard(_) => ErrorReason::Refused,
    }
}
