//! Converts commands to and from the protobuf messages of the replicated log. [`Command`] explains
//! each command.
//!
//! The messages keep older names: `errand` for a provider call, and `life` for an incarnation.
//!
//! A field that ends in `_ms` is a Unix time in milliseconds. A field that ends in `_ns` is a
//! duration in nanoseconds.

use super::fields::{
    WireEnum, read_address, read_choices, read_name, read_nanos, read_room, read_secret,
    read_token, required, required_token, write_address, write_choices, write_name, write_nanos,
    write_room, write_token,
};
use super::long_lease;
use super::wire::log_proposal::Command as Wire;
use super::{DecodeError, acme, certificate, records, redis, spec, wire};
use crate::command::{Command, NewVerdict};
use crate::drill::DrillOutcome;
use crate::format::Format;
use crate::ids::{
    DrillId, Generation, Incarnation, NodeId, OperationId, ProviderCallId, Revision, Token,
    UpstreamName,
};
use crate::operation::{Fence, OperationKind, Outcome, Reason, Step, StepResult};
use crate::state::Verdict;
use crate::state::provider_call::ProviderCallOutcome;
use crate::time::WallTime;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Converts a command to its protobuf message for the log. Specifications, nodes and ACME commands
/// are embedded as JSON.
pub(super) fn write(command: &Command) -> Wire {
    match command {
        Command::ApplySpec { spec } => Wire::ApplySpec(wire::ApplySpec {
            spec: Some(spec::write(spec)),
        }),
        Command::PutNode { node } => Wire::PutNode(wire::PutNode {
            node: Some(spec::write_node(node)),
        }),
        Command::RetireNode { node } => Wire::RetireNode(wire::RetireNode {
            node: node.0,
            is_lost: false,
        }),
        Command::RetireLostNode { node } => Wire::RetireNode(wire::RetireNode {
            node: node.0,
            is_lost: true,
        }),
        Command::RaiseFormat { format } => {
            Wire::RaiseFormat(wire::RaiseFormat { format: format.0 })
        }
        Command::RecordIncarnation {
            node,
            incarnation,
            format_max,
            version,
        } => Wire::RecordLife(wire::RecordLife {
            node: node.0,
            incarnation: incarnation.0,
            format_max: format_max.0,
            version: version.clone(),
        }),
        Command::SetVerdicts { verdicts } => Wire::SetVerdicts(wire::SetVerdicts {
            verdicts: verdicts.iter().map(write_verdict).collect(),
        }),
        Command::SetDrain {
            upstream,
            draining,
            deadline,
        } => Wire::SetDrain(wire::SetDrain {
            upstream: write_name(upstream),
            draining: *draining,
            deadline_ms: deadline.map(|at| at.0),
        }),
        Command::BeginOperation {
            ip,
            kind,
            reason,
            evidence,
            from,
            target,
            target_incarnation,
            overrides,
            detection,
            is_attempt,
        } => Wire::BeginOperation(wire::BeginOperation {
            ip: write_name(ip),
            kind: kind.write(),
            reason: reason.write(),
            evidence: evidence.clone(),
            from: from.map(write_token),
            target: target.0,
            target_incarnation: target_incarnation.0,
            overrides: write_choices(overrides),
            detection_ns: write_nanos(*detection),
            is_attempt: *is_attempt,
        }),
        Command::StartStep {
            ip,
            operation,
            step,
        } => Wire::StartStep(wire::StartStep {
            ip: write_name(ip),
            operation: operation.0,
            step: step.write(),
        }),
        Command::FinishStep {
            ip,
            operation,
            step,
            result,
            detail,
        } => Wire::FinishStep(wire::FinishStep {
            ip: write_name(ip),
            operation: operation.0,
            step: step.write(),
            result: result.write(),
            detail: detail.clone(),
        }),
        Command::CompleteFence {
            ip,
            operation,
            fence,
            detail,
        } => Wire::CompleteFence(wire::CompleteFence {
            ip: write_name(ip),
            operation: operation.0,
            fence: fence.write(),
            detail: detail.clone(),
        }),
        Command::Assign { ip, operation } => Wire::Assign(wire::Assign {
            ip: write_name(ip),
            operation: operation.0,
        }),
        Command::Retarget {
            ip,
            operation,
            target,
            target_incarnation,
            detail,
        } => Wire::Retarget(wire::Retarget {
            ip: write_name(ip),
            operation: operation.0,
            target: target.0,
            target_incarnation: target_incarnation.0,
            detail: detail.clone(),
        }),
        Command::CloseOperation {
            ip,
            operation,
            outcome,
        } => Wire::CloseOperation(wire::CloseOperation {
            ip: write_name(ip),
            operation: operation.0,
            outcome: outcome.write(),
        }),
        Command::AbortOperation {
            ip,
            operation,
            detail,
        } => Wire::AbortOperation(wire::AbortOperation {
            ip: write_name(ip),
            operation: operation.0,
            detail: detail.clone(),
        }),
        Command::Pause { until, reason } => Wire::Pause(wire::Pause {
            until_ms: until.0,
            reason: reason.clone(),
        }),
        Command::Resume { expired } => Wire::Resume(wire::Resume { expired: *expired }),
        Command::CorrectClock { after, to } => Wire::CorrectClock(wire::CorrectClock {
            after: *after,
            to_ms: to.0,
        }),
        Command::RecordOutages { outages } => Wire::RecordOutages(wire::RecordOutages {
            outages: outages.iter().map(records::write_outage).collect(),
        }),
        Command::TrySpec {
            spec,
            duration,
            needs_confirmation,
        } => Wire::TrySpec(wire::TrySpec {
            spec: Some(spec::write(spec)),
            duration_ns: write_nanos(*duration),
            needs_confirmation: *needs_confirmation,
        }),
        Command::CloseEntrance {
            ip,
            why,
            is_manual,
            keeps_connections,
        } => Wire::CloseEntrance(wire::CloseEntrance {
            ip: write_name(ip),
            why: why.clone(),
            is_manual: *is_manual,
            keeps_connections: *keeps_connections,
        }),
        Command::OpenEntrance { ip, why } => Wire::OpenEntrance(wire::OpenEntrance {
            ip: write_name(ip),
            why: why.clone(),
        }),
        Command::RecordMoveResult {
            ip,
            node,
            took,
            failure,
        } => Wire::RecordMoveResult(wire::RecordMoveResult {
            ip: write_name(ip),
            node: node.0,
            took_nanos: took.map(write_nanos),
            failure: failure.clone(),
        }),
        Command::RequestRehearsal { spare } => Wire::RequestRehearsal(wire::RequestRehearsal {
            spare: write_name(spare),
        }),
        Command::MoveApplication { to, why } => Wire::MoveApplication(wire::MoveApplication {
            to: write_name(to),
            why: why.clone(),
        }),
        Command::ChangeLongLease { ip, change } => {
            Wire::ChangeLongLease(long_lease::write_change(ip, change))
        }
        Command::AttestPowerOff { nodes } => Wire::AttestPowerOff(wire::AttestPowerOff {
            nodes: long_lease::write_nodes(nodes),
        }),
        Command::ChooseWriter { route, upstream } => Wire::ChooseWriter(wire::ChooseWriter {
            route: write_name(route),
            upstream: write_name(upstream),
        }),
        Command::ActivateWriter { route, chosen } => Wire::ActivateWriter(wire::ActivateWriter {
            route: write_name(route),
            chosen: chosen.0,
        }),
        Command::ConfirmTrial { trial } => {
            Wire::ConfirmTrial(wire::ConfirmTrial { trial: trial.0 })
        }
        Command::EndTrial { trial, failure } => Wire::EndTrial(wire::EndTrial {
            trial: trial.0,
            failure: failure.clone(),
        }),
        Command::ForgetLongerLeases { spec_changed } => {
            Wire::ForgetLongerLeases(wire::ForgetLongerLeases {
                spec_changed: spec_changed.0,
            })
        }
        Command::ResetBreaker => Wire::ResetBreaker(wire::ResetBreaker {}),
        Command::RaiseGeneration {
            generation,
            statement,
        } => Wire::RaiseGeneration(wire::RaiseGeneration {
            generation: generation.0,
            statement: statement.clone(),
        }),
        Command::RecordAnnounced { by, announced } => {
            Wire::RecordAnnounced(wire::RecordAnnounced {
                by: by.0,
                announced: announced.iter().map(write_announced).collect(),
            })
        }
        Command::PinRoom {
            room,
            upstream,
            replace,
            token,
        } => Wire::PinRoom(wire::PinRoom {
            room: write_room(room),
            upstream: write_name(upstream),
            replace: replace.as_ref().map(write_name),
            token: Some(write_token(*token)),
        }),
        Command::TouchRooms { rooms, token } => Wire::TouchRooms(wire::TouchRooms {
            rooms: rooms.iter().map(write_room).collect(),
            token: Some(write_token(*token)),
        }),
        Command::ExpireRooms { before } => Wire::ExpireRooms(wire::ExpireRooms {
            before_ms: before.0,
        }),
        Command::SendProviderCall {
            ip,
            by,
            incarnation,
            token,
            to,
            timeout,
        } => Wire::SendErrand(wire::SendErrand {
            ip: write_name(ip),
            by: by.0,
            incarnation: incarnation.0,
            token: Some(write_token(*token)),
            to: to.0,
            within_ns: write_nanos(*timeout),
        }),
        Command::RecallProviderCall { ip, call } => Wire::RecallErrand(wire::RecallErrand {
            ip: write_name(ip),
            errand: call.0,
        }),
        Command::EndProviderCall { ip, call, end } => Wire::EndErrand(wire::EndErrand {
            ip: write_name(ip),
            errand: call.0,
            end: end.write(),
        }),
        Command::BeginDrill {
            name,
            by,
            runner,
            incarnation,
            until,
        } => Wire::BeginDrill(wire::BeginDrill {
            name: name.clone(),
            by: by.clone(),
            runner: runner.0,
            incarnation: incarnation.0,
            until_ms: until.0,
        }),
        Command::StopDrill { drill, reason } => Wire::StopDrill(wire::StopDrill {
            drill: drill.0,
            reason: reason.clone(),
        }),
        Command::RotateTicketKey { secret } => Wire::RotateTicketKey(wire::RotateTicketKey {
            secret: secret.expose().to_vec(),
        }),
        Command::Acme(command) => Wire::AcmeJson(acme::write_command(command)),
        Command::SetUpstreamAddresses {
            upstream,
            addresses,
        } => Wire::SetUpstreamAddresses(write_addresses((upstream, addresses))),
        Command::Redis(command) => redis::write_command(command),
        Command::WithdrawCertificate { serial, reason } => {
            certificate::write_command(serial, reason)
        }
        Command::EndDrill {
            drill,
            outcome,
            summary,
        } => Wire::EndDrill(wire::EndDrill {
            drill: drill.0,
            outcome: outcome.write(),
            summary: summary.clone(),
        }),
    }
}

/// Converts a protobuf message from the log to its command, and rejects missing or invalid fields.
/// It is the inverse of [`write()`].
///
/// A specification is parsed but not validated, because a later, stricter program must still read
/// it.
pub(super) fn read(command: Wire) -> Result<Command, DecodeError> {
    Ok(match command {
        Wire::ApplySpec(c) => Command::ApplySpec {
            spec: spec::read(&required(c.spec, "spec")?)?,
        },
        Wire::PutNode(c) => Command::PutNode {
            node: spec::read_node(&required(c.node, "node")?)?,
        },
        Wire::RetireNode(c) if c.is_lost => Command::RetireLostNode {
            node: NodeId(c.node),
        },
        Wire::RetireNode(c) => Command::RetireNode {
            node: NodeId(c.node),
        },
        Wire::RaiseFormat(c) => Command::RaiseFormat {
            format: Format(c.format),
        },
        Wire::RecordLife(c) => Command::RecordIncarnation {
            node: NodeId(c.node),
            incarnation: Incarnation(c.incarnation),
            format_max: Format(c.format_max),
            version: c.version,
        },
        Wire::SetVerdicts(c) => Command::SetVerdicts {
            verdicts: c
                .verdicts
                .into_iter()
                .map(read_verdict)
                .collect::<Result<_, _>>()?,
        },
        Wire::SetDrain(c) => Command::SetDrain {
            upstream: read_name(c.upstream, "upstream")?,
            draining: c.draining,
            deadline: c.deadline_ms.map(WallTime),
        },
        Wire::BeginOperation(c) => Command::BeginOperation {
            ip: read_name(c.ip, "ip")?,
            kind: OperationKind::read_required(c.kind, "kind")?,
            reason: Reason::read_required(c.reason, "reason")?,
            evidence: c.evidence,
            from: c.from.map(read_token),
            target: NodeId(c.target),
            target_incarnation: Incarnation(c.target_incarnation),
            overrides: read_choices(&c.overrides, "overrides")?,
            detection: read_nanos(c.detection_ns),
            is_attempt: c.is_attempt,
        },
        Wire::StartStep(c) => Command::StartStep {
            ip: read_name(c.ip, "ip")?,
            operation: OperationId(c.operation),
            step: Step::read_required(c.step, "step")?,
        },
        Wire::FinishStep(c) => Command::FinishStep {
            ip: read_name(c.ip, "ip")?,
            operation: OperationId(c.operation),
            step: Step::read_required(c.step, "step")?,
            result: StepResult::read_required(c.result, "result")?,
            detail: c.detail,
        },
        Wire::CompleteFence(c) => Command::CompleteFence {
            ip: read_name(c.ip, "ip")?,
            operation: OperationId(c.operation),
            fence: Fence::read_required(c.fence, "fence")?,
            detail: c.detail,
        },
        Wire::Assign(c) => Command::Assign {
            ip: read_name(c.ip, "ip")?,
            operation: OperationId(c.operation),
        },
        Wire::Retarget(c) => Command::Retarget {
            ip: read_name(c.ip, "ip")?,
            operation: OperationId(c.operation),
            target: NodeId(c.target),
            target_incarnation: Incarnation(c.target_incarnation),
            detail: c.detail,
        },
        Wire::CloseOperation(c) => Command::CloseOperation {
            ip: read_name(c.ip, "ip")?,
            operation: OperationId(c.operation),
            outcome: Outcome::read_required(c.outcome, "outcome")?,
        },
        Wire::AbortOperation(c) => Command::AbortOperation {
            ip: read_name(c.ip, "ip")?,
            operation: OperationId(c.operation),
            detail: c.detail,
        },
        Wire::Pause(c) => Command::Pause {
            until: WallTime(c.until_ms),
            reason: c.reason,
        },
        Wire::Resume(c) => Command::Resume { expired: c.expired },
        Wire::CorrectClock(c) => Command::CorrectClock {
            after: c.after,
            to: WallTime(c.to_ms),
        },
        Wire::RecordOutages(c) => Command::RecordOutages {
            outages: c
                .outages
                .into_iter()
                .map(records::read_outage)
                .collect::<Result<_, _>>()?,
        },
        Wire::TrySpec(c) => Command::TrySpec {
            spec: spec::read(&required(c.spec, "spec")?)?,
            duration: read_nanos(c.duration_ns),
            needs_confirmation: c.needs_confirmation,
        },
        Wire::CloseEntrance(c) => Command::CloseEntrance {
            ip: read_name(c.ip, "ip")?,
            why: c.why,
            is_manual: c.is_manual,
            keeps_connections: c.keeps_connections,
        },
        Wire::OpenEntrance(c) => Command::OpenEntrance {
            ip: read_name(c.ip, "ip")?,
            why: c.why,
        },
        Wire::RecordMoveResult(c) => Command::RecordMoveResult {
            ip: read_name(c.ip, "ip")?,
            node: NodeId(c.node),
            took: c.took_nanos.map(read_nanos),
            failure: c.failure,
        },
        Wire::RequestRehearsal(c) => Command::RequestRehearsal {
            spare: read_name(c.spare, "spare")?,
        },
        Wire::MoveApplication(c) => Command::MoveApplication {
            to: read_name(c.to, "to")?,
            why: c.why,
        },
        Wire::ChangeLongLease(c) => long_lease::read_change(c)?,
        Wire::AttestPowerOff(c) => Command::AttestPowerOff {
            nodes: long_lease::read_nodes(c.nodes),
        },
        Wire::ChooseWriter(c) => Command::ChooseWriter {
            route: read_name(c.route, "route")?,
            upstream: read_name(c.upstream, "upstream")?,
        },
        Wire::ActivateWriter(c) => Command::ActivateWriter {
            route: read_name(c.route, "route")?,
            chosen: Revision(c.chosen),
        },
        Wire::ConfirmTrial(c) => Command::ConfirmTrial {
            trial: Revision(c.trial),
        },
        Wire::EndTrial(c) => Command::EndTrial {
            trial: Revision(c.trial),
            failure: c.failure,
        },
        Wire::ForgetLongerLeases(c) => Command::ForgetLongerLeases {
            spec_changed: Revision(c.spec_changed),
        },
        Wire::ResetBreaker(wire::ResetBreaker {}) => Command::ResetBreaker,
        Wire::RaiseGeneration(c) => Command::RaiseGeneration {
            generation: Generation(c.generation),
            statement: c.statement,
        },
        Wire::RecordAnnounced(c) => Command::RecordAnnounced {
            by: NodeId(c.by),
            announced: c
                .announced
                .into_iter()
                .map(read_announced)
                .collect::<Result<_, _>>()?,
        },
        Wire::PinRoom(c) => Command::PinRoom {
            room: read_room(&c.room)?,
            upstream: read_name(c.upstream, "upstream")?,
            replace: c
                .replace
                .map(|name| read_name(name, "replace"))
                .transpose()?,
            token: required_token(c.token)?,
        },
        Wire::TouchRooms(c) => Command::TouchRooms {
            rooms: c
                .rooms
                .iter()
                .map(|room| read_room(room))
                .collect::<Result<_, _>>()?,
            token: required_token(c.token)?,
        },
        Wire::ExpireRooms(c) => Command::ExpireRooms {
            before: WallTime(c.before_ms),
        },
        Wire::SendErrand(c) => Command::SendProviderCall {
            ip: read_name(c.ip, "ip")?,
            by: NodeId(c.by),
            incarnation: Incarnation(c.incarnation),
            token: required_token(c.token)?,
            to: NodeId(c.to),
            timeout: read_nanos(c.within_ns),
        },
        Wire::RecallErrand(c) => Command::RecallProviderCall {
            ip: read_name(c.ip, "ip")?,
            call: ProviderCallId(c.errand),
        },
        Wire::EndErrand(c) => Command::EndProviderCall {
            ip: read_name(c.ip, "ip")?,
            call: ProviderCallId(c.errand),
            end: ProviderCallOutcome::read_required(c.end, "end")?,
        },
        Wire::BeginDrill(c) => Command::BeginDrill {
            name: c.name,
            by: c.by,
            runner: NodeId(c.runner),
            incarnation: Incarnation(c.incarnation),
            until: WallTime(c.until_ms),
        },
        Wire::StopDrill(c) => Command::StopDrill {
            drill: DrillId(c.drill),
            reason: c.reason,
        },
        Wire::RotateTicketKey(c) => Command::RotateTicketKey {
            secret: read_secret(&c.secret)?,
        },
        Wire::AcmeJson(json) => Command::Acme(acme::read_command(&json)?),
        Wire::SetUpstreamAddresses(c) => {
            let (upstream, addresses) = read_addresses(c)?;
            Command::SetUpstreamAddresses {
                upstream,
                addresses,
            }
        }
        Wire::WithdrawCertificate(c) => certificate::read_command(c)?,
        Wire::BeginRedisSwitch(c) => Command::Redis(redis::read_begin(c)?),
        Wire::FenceRedis(c) => Command::Redis(redis::read_fence(c)?),
        Wire::AppointRedis(c) => Command::Redis(redis::read_appoint(c)?),
        Wire::SetRedisBarrier(c) => Command::Redis(redis::read_set_barrier(c)?),
        Wire::SetRedisMode(c) => Command::Redis(redis::read_mode(c)?),
        Wire::EndDrill(c) => Command::EndDrill {
            drill: DrillId(c.drill),
            outcome: DrillOutcome::read_required(c.outcome, "outcome")?,
            summary: c.summary,
        },
    })
}

fn write_verdict(verdict: &NewVerdict) -> wire::NewVerdict {
    wire::NewVerdict {
        upstream: write_name(&verdict.upstream),
        health: verdict.health.write(),
        evidence: verdict.evidence.clone(),
    }
}

fn read_verdict(verdict: wire::NewVerdict) -> Result<NewVerdict, DecodeError> {
    Ok(NewVerdict {
        upstream: read_name(verdict.upstream, "upstream")?,
        health: Verdict::read_required(verdict.health, "health")?,
        evidence: verdict.evidence,
    })
}

fn write_announced(
    (upstream, address, token): &(UpstreamName, IpAddr, Token),
) -> wire::NewAnnounced {
    wire::NewAnnounced {
        upstream: write_name(upstream),
        address: write_address(*address),
        token: Some(write_token(*token)),
    }
}

fn read_announced(
    announced: wire::NewAnnounced,
) -> Result<(UpstreamName, IpAddr, Token), DecodeError> {
    Ok((
        read_name(announced.upstream, "upstream")?,
        read_address(&announced.address)?,
        required_token(announced.token)?,
    ))
}

pub(super) fn write_addresses(
    (upstream, addresses): (&UpstreamName, &BTreeSet<IpAddr>),
) -> wire::UpstreamAddresses {
    wire::UpstreamAddresses {
        upstream: write_name(upstream),
        addresses: addresses.iter().copied().map(write_address).collect(),
    }
}

pub(super) fn read_addresses(
    resolved: wire::UpstreamAddresses,
) -> Result<(UpstreamName, BTreeSet<IpAddr>), DecodeError> {
    let addresses = resolved
        .addresses
        .iter()
        .map(|address| read_address(address))
        .collect::<Result<_, _>>()?;
    Ok((read_name(resolved.upstream, "upstream")?, addresses))
}
