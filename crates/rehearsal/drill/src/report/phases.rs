//! Derives phase durations and timeline lines from the cluster's journal and the clients'
//! responses.

use super::PhasesMs;
use super::spans::PhaseSpan;
use crate::cluster_api::DrillEvent;
use crate::measure::{ResponderIdentity, ResponseRecord};
use std::collections::BTreeMap;
use std::time::Instant;
use twinsite_api::describe;
use twinsite_model::{Event, NodeId, OperationId, Step, WallTime, event};

/// Returns the phases of every move after the fault. The first move also has the phase `detect`,
/// from the fault to the decision.
pub fn spans(journal: &[DrillEvent], fault: WallTime) -> Vec<PhaseSpan> {
    let since = |at: WallTime| at.0.cast_signed().saturating_sub(fault.0.cast_signed());
    let mut spans = Vec::new();
    let mut moves = Vec::new();

    let mut begun: BTreeMap<(OperationId, Step), WallTime> = BTreeMap::new();
    for item in journal {
        match &item.event {
            Event::OperationBegan { operation, .. } => {
                moves.push(*operation);
                if moves.len() == 1 {
                    let to_ms = since(item.at).max(0);
                    spans.push(PhaseSpan {
                        of_move: 1,
                        phase: "detect".into(),
                        from_ms: 0,
                        to_ms,
                    });
                }
            }
            Event::StepStarted {
                operation, step, ..
            } => {
                begun.entry((*operation, *step)).or_insert(item.at);
            }
            Event::StepFinished {
                operation, step, ..
            } => {
                // A step that takes a single commit has no start event.
                let from = begun.remove(&(*operation, *step)).unwrap_or(item.at);
                spans.extend(span(&moves, *operation, *step, since(from), since(item.at)));
            }
            Event::OperationEnded { operation, .. } => {
                // The last step ends with the move.
                let left: Vec<_> = begun
                    .keys()
                    .filter(|(of, _)| of == operation)
                    .copied()
                    .collect();
                for (of, step) in left {
                    let from = begun.remove(&(of, step)).unwrap_or(item.at);
                    spans.extend(span(&moves, of, step, since(from), since(item.at)));
                }
            }
            _ => {}
        }
    }
    spans
}

/// Returns the span of a step, if the step belongs to one of `moves`.
fn span(
    moves: &[OperationId],
    of: OperationId,
    step: Step,
    from_ms: i64,
    to_ms: i64,
) -> Option<PhaseSpan> {
    let of_move = moves.iter().position(|known| *known == of)? + 1;
    Some(PhaseSpan {
        of_move,
        phase: step.as_str().into(),
        from_ms,
        to_ms: to_ms.max(from_ms),
    })
}

/// Returns the duration of each phase of the first move; all `None` if there was no move.
pub fn of(spans: &[PhaseSpan]) -> PhasesMs {
    let of_phase = |name: &str| {
        let span = spans
            .iter()
            .find(|span| span.of_move == 1 && span.phase == name)?;
        u64::try_from(span.to_ms.saturating_sub(span.from_ms)).ok()
    };
    PhasesMs {
        detect: of_phase("detect"),
        drain: of_phase("drain"),
        fence: of_phase("fence"),
        r#move: of_phase("move"),
        observe: of_phase("observe"),
        announce: of_phase("announce"),
        verify: of_phase("verify"),
    }
}

/// Describes an event in one line, without the name of the drill's only address. Returns `None` for
/// events that are irrelevant to a drill.
pub fn describe_event(event: &Event, name: impl Fn(NodeId) -> String) -> Option<String> {
    Some(match event {
        Event::OperationBegan {
            kind,
            reason,
            target,
            ..
        } => {
            format!(
                "{} to {} begins: {}",
                kind.as_str(),
                name(*target),
                reason.as_str()
            )
        }
        Event::Retargeted { target, .. } => format!("new target: {}", name(*target)),
        Event::StepStarted { .. } | Event::RoomPinned { .. } | Event::RoomsExpired { .. } => {
            return None;
        }
        Event::StepFinished {
            step,
            result,
            detail,
            ..
        } if detail.is_empty() => {
            format!("{step}: {}", result.as_str())
        }
        Event::StepFinished {
            step,
            result,
            detail,
            ..
        } => format!("{step}: {} ({detail})", result.as_str()),
        Event::Fenced {
            token: Some(token),
            fence,
            ..
        } => format!("{token} is fenced: {}", fence.as_str()),
        Event::Fenced {
            token: None, fence, ..
        } => format!("fenced: {}", fence.as_str()),
        Event::OwnerChanged { owner, .. } => {
            format!(
                "{} owns the address with token {}",
                name(owner.node),
                owner.token
            )
        }
        Event::OperationEnded { outcome, .. } => format!("the move ends: {}", outcome.as_str()),
        Event::VerdictChanged {
            upstream, from, to, ..
        } => {
            format!("{upstream}: {} -> {}", from.as_str(), to.as_str())
        }
        Event::AnnouncedChanged {
            upstream, address, ..
        } => format!("{upstream} announces {address}"),
        Event::Paused { by, .. } => format!("automatic moves paused by {by}"),
        Event::Resumed { .. } => "automatic moves resumed".to_owned(),
        Event::ProviderCallSent { call, .. } => format!("{} calls the provider", name(call.by)),
        Event::ProviderCallRecalled { .. } => "the provider call is recalled".to_owned(),
        Event::ProviderCallEnded { end, .. } => format!("the provider call ends: {}", end.as_str()),
        Event::NodeStarted { node, .. } => format!("{} starts a new incarnation", name(*node)),
        Event::RedisGivenUp { .. }
        | Event::RedisFenced { .. }
        | Event::RedisAppointed { .. }
        | Event::RedisModeSet { .. } => event::describe_redis(event, name)?,
        other => describe::describe_event_with(&name, other),
    })
}

/// Returns timeline lines for each owner's last and first response after the fault.
pub fn owner_response_lines(answers: &[ResponseRecord], fault: Instant) -> Vec<(Instant, String)> {
    let mut spans: BTreeMap<&ResponderIdentity, (Instant, Instant)> = BTreeMap::new();
    let traced = answers.iter().filter(|answer| answer.floating);
    for (identity, received) in
        traced.filter_map(|answer| Some((answer.identity.as_ref()?, answer.received)))
    {
        let span = spans.entry(identity).or_insert((received, received));
        *span = (span.0.min(received), span.1.max(received));
    }

    let newest = spans.values().map(|(_, last)| *last).max();
    let mut lines = Vec::new();
    for (identity, (first, last)) in spans {
        let token = identity
            .token
            .map_or_else(String::new, |token| format!(" ({token})"));
        if first > fault {
            lines.push((first, format!("first answer from {}{token}", identity.node)));
        }
        if last > fault && Some(last) != newest {
            lines.push((last, format!("last answer from {}{token}", identity.node)));
        }
    }

    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::{FloatingIpName, OperationKind, Outcome, Reason, Revision, StepResult};

    fn item(at: u64, event: Event) -> DrillEvent {
        DrillEvent {
            revision: Revision(at),
            at: WallTime(at),
            event,
        }
    }

    fn ip() -> FloatingIpName {
        "public".parse().unwrap()
    }

    fn began(at: u64, operation: u64) -> DrillEvent {
        let event = Event::OperationBegan {
            ip: ip(),
            operation: OperationId(operation),
            kind: OperationKind::Failover,
            reason: Reason::OwnerSilent,
            target: NodeId(3),
            evidence: Vec::new(),
        };
        item(at, event)
    }

    fn step(operation: u64, step: Step, from: u64, to: u64) -> [DrillEvent; 2] {
        let operation = OperationId(operation);
        [
            item(
                from,
                Event::StepStarted {
                    ip: ip(),
                    operation,
                    step,
                },
            ),
            item(
                to,
                Event::StepFinished {
                    ip: ip(),
                    operation,
                    step,
                    result: StepResult::Done,
                    detail: String::new(),
                },
            ),
        ]
    }

    #[test]
    fn spans_cover_all_moves_and_durations_only_the_first() {
        let mut journal = vec![began(1_040, 7)];
        journal.extend(step(7, Step::Fence, 1_040, 1_100));
        journal.push(step(7, Step::Move, 0, 1_105)[1].clone());
        journal.push(step(7, Step::Verify, 1_105, 0)[0].clone());
        journal.push(item(
            1_110,
            Event::OperationEnded {
                ip: ip(),
                operation: OperationId(7),
                outcome: Outcome::Verified,
            },
        ));
        journal.push(began(3_000, 9));
        journal.extend(step(9, Step::Drain, 3_000, 3_200));

        // A step that never ends has no span.
        journal.push(step(9, Step::Fence, 3_200, 0)[0].clone());
        let spans = spans(&journal, WallTime(1_000));
        let span = |of_move, phase: &'static str, from_ms, to_ms| PhaseSpan {
            of_move,
            phase: phase.into(),
            from_ms,
            to_ms,
        };

        let expected = [
            span(1, "detect", 0, 40),
            span(1, "fence", 40, 100),
            span(1, "move", 105, 105),
            span(1, "verify", 105, 110),
            span(2, "drain", 2_000, 2_200),
        ];
        assert_eq!(spans, expected);

        let numbers = PhasesMs {
            detect: Some(40),
            fence: Some(60),
            r#move: Some(0),
            verify: Some(5),
            ..PhasesMs::default()
        };
        assert_eq!(of(&spans), numbers);
        assert_eq!(of(&[]), PhasesMs::default());
    }
}
