//! Arbitrary proposals and states for property tests. The values are well-typed but not necessarily
//! consistent.

mod certificates;
mod redis;
mod values;

use crate::command::{Command, NewVerdict, Proposal};
use crate::drill::{DrillOutcome, DrillRecord, DrillStop, RunningDrill};
use crate::format::Format;
use crate::ids::{
    DrillId, Epoch, FloatingIpName, Generation, Incarnation, NodeId, OperationId, ProviderCallId,
    Revision, RoomKey, UpstreamName,
};
use crate::operation::{
    Fence, Operation, OperationKind, Outcome, Reason, SafetyRule, Step, StepRecord, StepResult,
};
use crate::request::RequestId;
use crate::samples;
use crate::spec::{ClusterSpec, HumanDuration, NodeSpec};
use crate::state::failures::{FailedOwners, LostIncarnation};
use crate::state::owner::Owner;
use crate::state::provider_call::{ProviderCall, ProviderCallOutcome};
use crate::state::ticket_keys::{TicketKey, TicketSecret};
use crate::state::{
    AnnouncedRecord, Drain, EarlierSpec, EmbeddedSessions, FloatingIpState, NodeIncarnation, Pause,
    Pin, State, Verdict, VerdictRecord,
};
use crate::time::WallTime;
use crate::timing::{LeaseBound, Profile};
use proptest::collection::{btree_map, btree_set, vec, vec_deque};
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::select;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use values::{node, text, texts, token, wall};

fn incarnation() -> impl Strategy<Value = Incarnation> {
    any::<u64>().prop_map(Incarnation)
}

fn operation_id() -> impl Strategy<Value = OperationId> {
    any::<u64>().prop_map(OperationId)
}

fn format() -> impl Strategy<Value = Format> {
    any::<u32>().prop_map(Format)
}

fn upstream() -> impl Strategy<Value = UpstreamName> {
    "[a-z0-9][a-z0-9-]{0,10}".prop_map(|name| UpstreamName::new(name).unwrap())
}

fn ip() -> impl Strategy<Value = FloatingIpName> {
    "[a-z0-9][a-z0-9-]{0,10}".prop_map(|name| FloatingIpName::new(name).unwrap())
}

fn room() -> impl Strategy<Value = RoomKey> {
    any::<[u8; 16]>().prop_map(RoomKey)
}

fn address() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        any::<[u8; 4]>().prop_map(IpAddr::from),
        any::<[u8; 16]>().prop_map(IpAddr::from),
        any::<[u8; 4]>().prop_map(|v4| IpAddr::V6(std::net::Ipv4Addr::from(v4).to_ipv6_mapped())),
    ]
}

fn request() -> impl Strategy<Value = RequestId> {
    "[ -~]{1,64}".prop_map(|id| RequestId::new(id).unwrap())
}

fn verdict() -> impl Strategy<Value = Verdict> {
    select(vec![
        Verdict::Unknown,
        Verdict::Healthy,
        Verdict::Unhealthy,
        Verdict::Draining,
    ])
}

fn kind() -> impl Strategy<Value = OperationKind> {
    use OperationKind::{Failback, Failover, Forced, Placement, Switchover};
    select(vec![Placement, Failover, Switchover, Failback, Forced])
}

fn reason() -> impl Strategy<Value = Reason> {
    select(vec![
        Reason::NoOwner,
        Reason::OwnerReleased,
        Reason::OwnerSilent,
        Reason::OwnerRestarted,
        Reason::SiteUnhealthy,
        Reason::OwnerIneligible,
        Reason::Operator,
        Reason::Preference,
        Reason::Recovery,
        Reason::OwnerStopped,
        Reason::Reconfigured,
        Reason::Unreachable,
        Reason::OperatorClose,
    ])
}

fn step() -> impl Strategy<Value = Step> {
    select(Step::ALL.to_vec())
}

fn step_result() -> impl Strategy<Value = StepResult> {
    select(vec![
        StepResult::Done,
        StepResult::Skipped,
        StepResult::TimedOut,
    ])
}

fn fence() -> impl Strategy<Value = Fence> {
    select(vec![
        Fence::NoOwner,
        Fence::Released,
        Fence::LeaseEnded,
        Fence::Attested,
    ])
}

fn outcome() -> impl Strategy<Value = Outcome> {
    select(vec![
        Outcome::Verified,
        Outcome::Unverified,
        Outcome::Aborted,
    ])
}

fn rules() -> impl Strategy<Value = Vec<SafetyRule>> {
    vec(select(SafetyRule::ALL.to_vec()), 0..4)
}

fn duration() -> impl Strategy<Value = HumanDuration> {
    (0..10_000_000_000_u64, 0..1_000_000_000_u32)
        .prop_map(|(seconds, nanos)| HumanDuration(Duration::new(seconds, nanos)))
}

fn node_spec() -> impl Strategy<Value = NodeSpec> {
    (
        0..5_usize,
        any::<u64>(),
        vec((address(), any::<u16>()), 0..3),
    )
        .prop_map(|(like, id, http)| NodeSpec {
            id: NodeId(id),
            https: http.iter().skip(1).map(|at| (*at).into()).collect(),
            http: http.into_iter().map(Into::into).collect(),
            ..samples::spec().nodes[like].clone()
        })
}

fn spec() -> impl Strategy<Value = Arc<ClusterSpec>> {
    let parts = (
        select(Profile::ALL.to_vec()),
        of(duration()),
        duration(),
        vec(node_spec(), 0..3),
        of(text()),
        any::<bool>(),
    );

    parts.prop_map(|(profile, lease, room_ttl, nodes, url, audit)| {
        let mut spec = samples::spec();
        spec.profile = profile;
        spec.timing.lease = lease;
        spec.sessions.room_ttl = room_ttl;
        spec.sessions.url = url;
        spec.sessions.audit = audit;
        spec.nodes.extend(nodes);
        Arc::new(spec)
    })
}

fn owner() -> impl Strategy<Value = Owner> {
    (node(), incarnation(), token(), wall(), any::<bool>()).prop_map(
        |(node, incarnation, token, since, revoked)| Owner {
            node,
            incarnation,
            token,
            since,
            revoked,
        },
    )
}

fn step_record() -> impl Strategy<Value = StepRecord> {
    (step(), wall(), of((wall(), step_result())), text()).prop_map(
        |(step, started, finished, detail)| StepRecord {
            step,
            started,
            finished,
            detail,
        },
    )
}

fn operation() -> impl Strategy<Value = Operation> {
    let what = (operation_id(), ip(), kind(), reason(), texts());
    let who = (of(owner()), node(), incarnation(), text(), rules());
    let how = (
        of(fence()),
        of(token()),
        vec(step_record(), 0..4),
        of((wall(), outcome())),
    );

    (what, who, how).prop_map(|(what, who, how)| Operation {
        id: what.0,
        ip: what.1,
        kind: what.2,
        reason: what.3,
        evidence: what.4,
        from: who.0,
        target: who.1,
        target_incarnation: who.2,
        by: who.3,
        detection: Duration::ZERO,
        is_attempt: false,
        overrides: who.4,
        fence: how.0,
        token: how.1,
        steps: how.2,
        ended: how.3,
    })
}

fn new_verdict() -> impl Strategy<Value = NewVerdict> {
    (upstream(), verdict(), texts()).prop_map(|(upstream, health, evidence)| NewVerdict {
        upstream,
        health,
        evidence,
    })
}

/// Any command that begins, advances or ends the move of a floating IP. Only `detection` does not
/// vary.
fn journal_command() -> BoxedStrategy<Command> {
    prop_oneof![
        (
            (ip(), kind(), reason(), texts()),
            of(token()),
            node(),
            incarnation(),
            rules()
        )
            .prop_map(
                |((ip, kind, reason, evidence), from, target, target_incarnation, overrides)| {
                    Command::BeginOperation {
                        ip,
                        kind,
                        reason,
                        evidence,
                        from,
                        target,
                        target_incarnation,
                        detection: Duration::ZERO,
                        is_attempt: false,
                        overrides,
                    }
                }
            ),
        (ip(), operation_id(), step()).prop_map(|(ip, operation, step)| Command::StartStep {
            ip,
            operation,
            step
        }),
        (ip(), operation_id(), step(), step_result(), text()).prop_map(
            |(ip, operation, step, result, detail)| Command::FinishStep {
                ip,
                operation,
                step,
                result,
                detail
            }
        ),
        (ip(), operation_id(), fence(), text()).prop_map(|(ip, operation, fence, detail)| {
            Command::CompleteFence {
                ip,
                operation,
                fence,
                detail,
            }
        }),
        (ip(), operation_id()).prop_map(|(ip, operation)| Command::Assign { ip, operation }),
        (ip(), operation_id(), node(), incarnation(), text()).prop_map(
            |(ip, operation, target, target_incarnation, detail)| Command::Retarget {
                ip,
                operation,
                target,
                target_incarnation,
                detail
            }
        ),
        (ip(), operation_id(), outcome()).prop_map(|(ip, operation, outcome)| {
            Command::CloseOperation {
                ip,
                operation,
                outcome,
            }
        }),
        (ip(), operation_id(), text()).prop_map(|(ip, operation, detail)| {
            Command::AbortOperation {
                ip,
                operation,
                detail,
            }
        }),
    ]
    .boxed()
}

/// A command outside the journal of moves. The commands about ACME, resolved addresses, outages,
/// trials, entrances and longer leases are not generated.
fn other_command() -> BoxedStrategy<Command> {
    prop_oneof![
        spec().prop_map(|spec| Command::ApplySpec { spec }),
        node_spec().prop_map(|node| Command::PutNode { node }),
        node().prop_map(|node| Command::RetireNode { node }),
        node().prop_map(|node| Command::RetireLostNode { node }),
        // The new format can become the entry's own format, which the decoder must support.
        (0..=Format::NEWEST.0).prop_map(|number| Command::RaiseFormat {
            format: Format(number)
        }),
        (node(), incarnation(), format(), text()).prop_map(
            |(node, incarnation, format_max, version)| {
                Command::RecordIncarnation {
                    node,
                    incarnation,
                    format_max,
                    version,
                }
            }
        ),
        vec(new_verdict(), 0..3).prop_map(|verdicts| Command::SetVerdicts { verdicts }),
        (upstream(), any::<bool>(), of(wall())).prop_map(|(upstream, draining, deadline)| {
            Command::SetDrain {
                upstream,
                draining,
                deadline,
            }
        }),
        (wall(), text()).prop_map(|(until, reason)| Command::Pause { until, reason }),
        any::<bool>().prop_map(|expired| Command::Resume { expired }),
        Just(Command::ResetBreaker),
        any::<(u64, u64)>().prop_map(|(after, to)| Command::CorrectClock {
            after,
            to: WallTime(to)
        }),
        ticket_secret().prop_map(|secret| Command::RotateTicketKey { secret }),
        (any::<u64>(), text()).prop_map(|(generation, statement)| Command::RaiseGeneration {
            generation: Generation(generation),
            statement
        }),
        (node(), vec((upstream(), address(), token()), 0..3))
            .prop_map(|(by, announced)| Command::RecordAnnounced { by, announced }),
        (room(), upstream(), of(upstream()), token()).prop_map(
            |(room, upstream, replace, token)| {
                Command::PinRoom {
                    room,
                    upstream,
                    replace,
                    token,
                }
            }
        ),
        (vec(room(), 0..4), token())
            .prop_map(|(rooms, token)| Command::TouchRooms { rooms, token }),
        wall().prop_map(|before| Command::ExpireRooms { before }),
        provider_call_command(),
        drill_command(),
        redis::command().prop_map(Command::Redis),
        (certificates::serial(), text())
            .prop_map(|(serial, reason)| Command::WithdrawCertificate { serial, reason }),
    ]
    .boxed()
}

fn drill_id() -> impl Strategy<Value = DrillId> {
    any::<u64>().prop_map(DrillId)
}

fn drill_outcome() -> impl Strategy<Value = DrillOutcome> {
    select(DrillOutcome::ALL.to_vec())
}

fn drill_command() -> BoxedStrategy<Command> {
    prop_oneof![
        running_drill().prop_map(|drill| {
            let RunningDrill {
                name,
                by,
                runner,
                incarnation,
                until,
                ..
            } = drill;
            Command::BeginDrill {
                name,
                by,
                runner,
                incarnation,
                until,
            }
        }),
        (drill_id(), text()).prop_map(|(drill, reason)| Command::StopDrill { drill, reason }),
        (drill_id(), drill_outcome(), text()).prop_map(|(drill, outcome, summary)| {
            Command::EndDrill {
                drill,
                outcome,
                summary,
            }
        }),
    ]
    .boxed()
}

fn running_drill() -> impl Strategy<Value = RunningDrill> {
    let stop = (text(), text()).prop_map(|(by, reason)| DrillStop { by, reason });
    (
        (drill_id(), text(), text()),
        node(),
        incarnation(),
        wall(),
        wall(),
        of(stop),
    )
        .prop_map(
            |((id, name, by), runner, incarnation, since, until, stop)| RunningDrill {
                id,
                name,
                by,
                runner,
                incarnation,
                since,
                until,
                stop,
            },
        )
}

fn drill_record() -> impl Strategy<Value = DrillRecord> {
    (
        (drill_id(), text(), text()),
        node(),
        wall(),
        wall(),
        drill_outcome(),
        text(),
    )
        .prop_map(
            |((id, name, by), runner, since, ended, outcome, summary)| DrillRecord {
                id,
                name,
                by,
                runner,
                since,
                ended,
                outcome,
                summary,
            },
        )
}

fn provider_call_id() -> impl Strategy<Value = ProviderCallId> {
    any::<u64>().prop_map(ProviderCallId)
}

fn provider_call_command() -> BoxedStrategy<Command> {
    prop_oneof![
        (ip(), provider_call()).prop_map(|(ip, call)| {
            let ProviderCall {
                by,
                incarnation,
                token,
                to,
                timeout,
                ..
            } = call;
            Command::SendProviderCall {
                ip,
                by,
                incarnation,
                token,
                to,
                timeout,
            }
        }),
        (ip(), provider_call_id()).prop_map(|(ip, call)| Command::RecallProviderCall { ip, call }),
        (ip(), provider_call_id(), select(PROVIDER_CALL_OUTCOMES))
            .prop_map(|(ip, call, end)| Command::EndProviderCall { ip, call, end }),
    ]
    .boxed()
}

const PROVIDER_CALL_OUTCOMES: &[ProviderCallOutcome] = &[
    ProviderCallOutcome::Accepted,
    ProviderCallOutcome::Refused,
    ProviderCallOutcome::Unanswered,
    ProviderCallOutcome::NotMade,
    ProviderCallOutcome::WaitedOut,
];

fn provider_call() -> impl Strategy<Value = ProviderCall> {
    let ids = (provider_call_id(), node(), incarnation(), token(), node());
    (ids, any::<u64>(), wall(), any::<bool>()).prop_map(
        |((id, by, incarnation, token, to), timeout, since, recalled)| ProviderCall {
            id,
            by,
            incarnation,
            token,
            to,
            timeout: Duration::from_nanos(timeout),
            since,
            recalled,
        },
    )
}

/// Any proposal.
pub(crate) fn proposal() -> impl Strategy<Value = Proposal> {
    let command = prop_oneof![journal_command(), other_command()];
    (wall(), text(), of(request()), of(any::<u64>()), command).prop_map(
        |(at, by, request, expected, command)| Proposal {
            at,
            by,
            request,
            expected_revision: expected.map(Revision),
            preconditions: Vec::new(),
            command,
        },
    )
}

fn node_incarnation() -> impl Strategy<Value = NodeIncarnation> {
    (incarnation(), format(), text(), wall()).prop_map(
        |(incarnation, format_max, version, since)| NodeIncarnation {
            incarnation,
            format_max,
            version,
            since,
        },
    )
}

fn floating_ip() -> impl Strategy<Value = FloatingIpState> {
    let calls = (provider_call_id(), of(provider_call()));
    (
        any::<u64>(),
        of(owner()),
        of(operation()),
        calls,
        failed_owners(),
    )
        .prop_map(
            |(epoch, owner, operation, (last_call, call), failed_owners)| FloatingIpState {
                epoch: Epoch(epoch),
                owner,
                operation,
                last_call,
                call,
                failed_owners,
                closure: None,
                move_results: [].into(),
            },
        )
}

fn failed_owners() -> impl Strategy<Value = FailedOwners> {
    let incarnations = btree_map(node(), incarnation(), 0..3);
    (incarnations, any::<u32>(), wall()).prop_map(|(incarnations, rounds, last)| FailedOwners {
        incarnations,
        rounds,
        last,
    })
}

fn lost_incarnation() -> impl Strategy<Value = LostIncarnation> {
    (incarnation(), wall()).prop_map(|(incarnation, at)| LostIncarnation { incarnation, at })
}

fn pin() -> impl Strategy<Value = Pin> {
    let placed = of((0..u64::MAX).prop_map(Revision));
    (upstream(), token(), wall(), placed).prop_map(|(upstream, token, touched, placed)| Pin {
        upstream,
        token,
        touched,
        placed,
    })
}

fn ticket_secret() -> impl Strategy<Value = TicketSecret> {
    any::<[u8; 32]>().prop_map(TicketSecret::new)
}

fn ticket_key() -> impl Strategy<Value = TicketKey> {
    (ticket_secret(), wall()).prop_map(|(secret, since)| TicketKey { secret, since })
}

fn earlier_spec() -> impl Strategy<Value = EarlierSpec> {
    (any::<u64>(), wall(), text(), spec()).prop_map(|(revision, until, replaced_by, spec)| {
        EarlierSpec::new(Revision(revision), until, replaced_by, spec)
    })
}

/// A state in the newest format or, one time in four, in the first. The fields that are not named
/// below keep their defaults. `numbers` supplies the numeric fields, some of which share a value.
pub(crate) fn state() -> impl Strategy<Value = State> {
    let numbers = (any::<[u64; 7]>(), of(spec()));
    let verdict =
        (verdict(), wall(), texts()).prop_map(|(health, since, evidence)| VerdictRecord {
            health,
            since,
            evidence,
        });
    let drain = (wall(), text(), of(wall())).prop_map(|(since, by, deadline)| Drain {
        since,
        by,
        deadline,
    });

    let announced = (address(), token(), wall(), node()).prop_map(|(address, token, since, by)| {
        AnnouncedRecord {
            address,
            token,
            since,
            by,
        }
    });
    let pause = (wall(), wall(), text(), text()).prop_map(|(until, since, by, reason)| Pause {
        until,
        since,
        by,
        reason,
    });

    // The fields are grouped in nested tuples, because proptest limits the length of a tuple.
    let tables = (
        btree_map(node(), node_incarnation(), 0..3),
        btree_set(node(), 0..3),
        btree_map(upstream(), verdict, 0..3),
        btree_map(upstream(), drain, 0..3),
        btree_map(ip(), floating_ip(), 0..3),
        btree_map(upstream(), announced, 0..3),
    );

    let rest = (
        of(pause),
        vec_deque(wall(), 0..3),
        vec_deque(operation(), 0..3),
        (token(), btree_map(room(), pin(), 0..3)),
        vec_deque((request(), any::<u64>()), 0..3),
        (
            of(running_drill()),
            vec_deque(drill_record(), 0..3),
            vec_deque(ticket_key(), 0..3),
            vec_deque(earlier_spec(), 0..3),
            redis::state(),
            (of(spec()), btree_map(node(), lost_incarnation(), 0..3)),
            certificates::withdrawn(),
        ),
    );

    (numbers, tables, rest).prop_map(|((numbers, spec), tables, rest)| {
        let (nodes, retired_nodes, verdicts, drains, floating_ips, announced) = tables;
        let (pause, automatic_failovers, history, (token, pins), requests, additions) = rest;
        let (drill, drills, ticket_keys, earlier_specs, redis, availability, withdrawn) = additions;
        let (pending_spec, lost_incarnations) = availability;

        State {
            revision: Revision(numbers[0]),
            format: Format::NEWEST,
            generation: Generation(numbers[1]),
            wall: WallTime(numbers[2]),
            clock_corrections: numbers[6],
            spec,
            spec_revision: Revision(numbers[3]),
            pending_spec,
            spec_settled: Revision(numbers[5]),
            longest_lease: LeaseBound {
                lease: Duration::from_nanos(numbers[5]),
                wait: Duration::from_nanos(numbers[6]),
            },
            nodes,
            retired_names: retired_nodes
                .iter()
                .map(|node| (*node, "gone-1".parse().unwrap()))
                .collect(),
            retired_nodes,
            former_public_addresses: Vec::new(),
            long_leases: std::collections::BTreeMap::new(),
            stranded: std::collections::BTreeSet::new(),
            unstarted: std::collections::BTreeSet::new(),
            application_site: None,
            application_moves: [].into(),
            verdicts: verdicts.into(),
            drains: drains.into(),
            floating_ips: floating_ips.into(),
            moves: Epoch(numbers[4]),
            pause,
            automatic_failovers,
            lost_incarnations,
            history: history.into_iter().map(Arc::new).collect(),
            announced: announced.into(),
            sessions: EmbeddedSessions {
                token,
                pins: pins.into(),
            },
            requests: Arc::new(
                requests
                    .into_iter()
                    .map(|(id, revision)| (id, Revision(revision)))
                    .collect(),
            ),
            drill,
            drills,
            ticket_keys,
            earlier_specs,
            redis,
            withdrawn_certificates: withdrawn,
            ..State::default()
        }
    })
}
