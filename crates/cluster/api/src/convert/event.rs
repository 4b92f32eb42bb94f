//! Converts events in both directions, so that a client can watch in the model's types.

use super::names::{
    drill_outcome, drill_outcome_to_pb, fence, fence_to_pb, kind, kind_to_pb, outcome,
    outcome_to_pb, provider_call_outcome, provider_call_outcome_to_pb, reason, reason_to_pb,
    result, result_to_pb, step, step_to_pb, verdict, verdict_to_pb,
};
use super::state::{owner_to_pb, token, token_to_pb};
use super::{UnknownWireValue, records};
use crate::describe::{NodeNames, describe_event};
use crate::v1::{self, event::Event as Wire};
use std::str::FromStr;
use std::time::Duration;
use twinsite_model::acme::HostNames;
use twinsite_model::{
    DrillId, Event, Format, Generation, Incarnation, NodeId, OperationId, Owner, ProviderCall,
    ProviderCallId, RedisLoss, RedisMode, RoomKey, Token, WallTime,
};

/// Converts an event to its wire form, with the names of its nodes.
pub fn event_to_pb(names: &NodeNames, event: &Event) -> v1::Event {
    let wire = match event {
        Event::SpecApplied { by } => Wire::SpecApplied(v1::SpecApplied { by: by.clone() }),
        Event::EntranceChanged { ip, is_open, why } => Wire::EntranceChanged(v1::EntranceChanged {
            floating_ip: ip.to_string(),
            open: *is_open,
            why: why.clone(),
        }),
        Event::WriterChanged {
            route,
            upstream,
            is_active,
        } => Wire::WriterChanged(v1::WriterChanged {
            route: route.to_string(),
            upstream: upstream.to_string(),
            active: *is_active,
        }),
        Event::ApplicationMoved { to, why } => Wire::ApplicationMoved(v1::ApplicationMoved {
            to: to.to_string(),
            why: why.clone(),
        }),
        Event::TrialChanged(trial) => Wire::Trial(records::trial_to_pb(trial)),
        Event::OutageRecorded(outage) => Wire::Outage(records::outage_to_pb(outage)),
        Event::TicketKeyRotated => Wire::TicketKeyRotated(v1::TicketKeyRotated {}),
        Event::CertificateWithdrawn { serial, by, reason } => {
            Wire::CertificateWithdrawn(v1::CertificateWithdrawn {
                serial: serial.to_string(),
                by: by.clone(),
                reason: reason.clone(),
            })
        }
        Event::CertificateIssued {
            hosts,
            serial,
            expires,
        } => Wire::CertificateIssued(v1::CertificateIssued {
            hosts: hosts.to_vec(),
            serial: serial.clone(),
            expires_ms: expires.0,
        }),
        Event::CertificateOrderFailed { hosts, error } => {
            Wire::CertificateOrderFailed(v1::CertificateOrderFailed {
                hosts: hosts.to_vec(),
                error: error.clone(),
            })
        }
        Event::CertificateUpdated { hosts, status } => {
            Wire::CertificateUpdated(v1::CertificateUpdated {
                hosts: hosts.to_vec(),
                status: status.clone(),
            })
        }
        Event::UpstreamResolved {
            upstream,
            addresses,
        } => Wire::UpstreamResolved(v1::UpstreamResolved {
            upstream: upstream.to_string(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        }),
        Event::NodePut(node) => Wire::NodePut(v1::NodePut {
            node: node.0,
            node_name: names.name(*node),
        }),
        Event::NodeRetired(node) => Wire::NodeRetired(v1::NodeRetired {
            node: node.0,
            node_name: names.name(*node),
        }),
        Event::FormatRaised(format) => Wire::FormatRaised(v1::FormatRaised { format: format.0 }),
        Event::NodeStarted { node, incarnation } => Wire::NodeStarted(v1::NodeStarted {
            node: node.0,
            node_name: names.name(*node),
            incarnation: incarnation.0.to_string(),
        }),
        Event::VerdictChanged {
            upstream,
            from,
            to,
            evidence,
        } => Wire::VerdictChanged(v1::VerdictChanged {
            upstream: upstream.to_string(),
            from: verdict_to_pb(*from).into(),
            to: verdict_to_pb(*to).into(),
            evidence: evidence.clone(),
        }),
        Event::OperationBegan {
            ip,
            operation,
            kind,
            reason,
            target,
            evidence,
        } => Wire::OperationBegan(v1::OperationBegan {
            floating_ip: ip.to_string(),
            operation: operation.0,
            kind: kind_to_pb(*kind).into(),
            reason: reason_to_pb(*reason).into(),
            target: target.0,
            target_name: names.name(*target),
            evidence: evidence.clone(),
        }),
        Event::Retargeted {
            ip,
            operation,
            target,
        } => Wire::Retargeted(v1::Retargeted {
            floating_ip: ip.to_string(),
            operation: operation.0,
            target: target.0,
            target_name: names.name(*target),
        }),
        Event::StepStarted {
            ip,
            operation,
            step,
        } => Wire::StepStarted(v1::StepStarted {
            floating_ip: ip.to_string(),
            operation: operation.0,
            step: step_to_pb(*step).into(),
        }),
        Event::StepFinished {
            ip,
            operation,
            step,
            result,
            detail,
        } => Wire::StepFinished(v1::StepFinished {
            floating_ip: ip.to_string(),
            operation: operation.0,
            step: step_to_pb(*step).into(),
            result: result_to_pb(*result).into(),
            detail: detail.clone(),
        }),
        Event::Fenced {
            ip,
            operation,
            token,
            fence,
        } => Wire::Fenced(v1::Fenced {
            floating_ip: ip.to_string(),
            operation: operation.0,
            token: token.map(token_to_pb),
            fence: fence_to_pb(*fence).into(),
        }),
        Event::OwnerChanged { ip, owner } => Wire::OwnerChanged(v1::OwnerChanged {
            floating_ip: ip.to_string(),
            owner: Some(v1::Owner {
                node_name: names.name(owner.node),
                site: names.site(owner.node),
                ..owner_to_pb(None, owner)
            }),
        }),
        Event::OperationEnded {
            ip,
            operation,
            outcome,
        } => Wire::OperationEnded(v1::OperationEnded {
            floating_ip: ip.to_string(),
            operation: operation.0,
            outcome: outcome_to_pb(*outcome).into(),
        }),
        Event::Paused { until, by, reason } => Wire::Paused(v1::Paused {
            until_ms: until.0,
            by: by.clone(),
            reason: reason.clone(),
        }),
        Event::Resumed { expired, by } => Wire::Resumed(v1::Resumed {
            expired: *expired,
            by: by.clone(),
        }),
        Event::ClockCorrected { from, to } => Wire::ClockCorrected(v1::ClockCorrected {
            from_ms: from.0,
            to_ms: to.0,
        }),
        Event::BreakerReset { by } => Wire::BreakerReset(v1::BreakerReset { by: by.clone() }),
        Event::GenerationRaised {
            generation,
            statement,
        } => Wire::GenerationRaised(v1::GenerationRaised {
            generation: generation.0,
            statement: statement.clone(),
        }),
        Event::AnnouncedChanged {
            upstream,
            address,
            token,
        } => Wire::AnnouncedChanged(v1::AnnouncedChanged {
            upstream: upstream.to_string(),
            address: address.to_string(),
            token: Some(token_to_pb(*token)),
        }),
        Event::RoomPinned {
            room,
            upstream,
            token,
        } => Wire::RoomPinned(v1::RoomPinned {
            room: room.0.to_vec(),
            upstream: upstream.to_string(),
            token: Some(token_to_pb(*token)),
        }),
        Event::RoomsExpired { count } => Wire::RoomsExpired(v1::RoomsExpired { count: *count }),
        Event::ProviderCallSent { ip, call } => Wire::ErrandSent(v1::ErrandSent {
            floating_ip: ip.to_string(),
            errand: call.id.0,
            by: call.by.0,
            incarnation: call.incarnation.0.to_string(),
            token: Some(token_to_pb(call.token)),
            to: call.to.0,
            within_ns: u64::try_from(call.timeout.as_nanos()).unwrap_or(u64::MAX),
            since_ms: call.since.0,
            recalled: call.recalled,
            by_name: names.name(call.by),
            to_name: names.name(call.to),
        }),
        Event::ProviderCallRecalled { ip, call } => Wire::ErrandRecalled(v1::ErrandRecalled {
            floating_ip: ip.to_string(),
            errand: call.0,
        }),
        Event::ProviderCallEnded { ip, call, end } => Wire::ErrandEnded(v1::ErrandEnded {
            floating_ip: ip.to_string(),
            errand: call.0,
            end: provider_call_outcome_to_pb(*end).into(),
        }),
        Event::DrillBegan {
            drill,
            name,
            by,
            runner,
            until,
        } => Wire::DrillBegan(v1::DrillBegan {
            drill: drill.0,
            name: name.clone(),
            by: by.clone(),
            runner: runner.0,
            runner_name: names.name(*runner),
            until_ms: until.0,
        }),
        Event::DrillStopped { drill, by, reason } => Wire::DrillStopped(v1::DrillStopped {
            drill: drill.0,
            by: by.clone(),
            reason: reason.clone(),
        }),
        Event::RedisGivenUp { to, why } => Wire::RedisGivenUp(v1::RedisGivenUp {
            to: to.map(|to| to.0),
            to_name: to.map(|to| names.name(to)).unwrap_or_default(),
            why: why.clone(),
        }),
        Event::RedisFenced { token } => Wire::RedisFenced(v1::RedisFenced {
            token: Some(token_to_pb(*token)),
        }),
        Event::RedisAppointed {
            node,
            token,
            mode,
            loss,
        } => Wire::RedisAppointed(v1::RedisAppointed {
            node: node.0,
            node_name: names.name(*node),
            token: Some(token_to_pb(*token)),
            mode: redis_mode_to_pb(*mode).into(),
            loss: loss.map(redis_loss_to_pb),
        }),
        Event::RedisModeSet { mode } => Wire::RedisModeSet(v1::RedisModeSet {
            mode: redis_mode_to_pb(*mode).into(),
        }),
        Event::DrillEnded {
            drill,
            name,
            outcome,
        } => Wire::DrillEnded(v1::DrillEnded {
            drill: drill.0,
            name: name.clone(),
            outcome: drill_outcome_to_pb(*outcome).into(),
        }),
    };

    v1::Event {
        event: Some(wire),
        text: describe_event(names, event),
    }
}

pub(super) fn redis_loss_to_pb(loss: RedisLoss) -> v1::RedisLoss {
    let nanos = |last: Duration| u64::try_from(last.as_nanos()).unwrap_or(u64::MAX);
    v1::RedisLoss {
        bytes: loss.bytes,
        last_ns: loss.last.map(nanos),
    }
}

/// Converts the possible data loss of a new Redis primary from its wire form.
pub fn redis_loss(loss: &v1::RedisLoss) -> RedisLoss {
    RedisLoss {
        last: loss.last_ns.map(Duration::from_nanos),
        bytes: loss.bytes,
    }
}

fn redis_mode_to_pb(mode: RedisMode) -> v1::RedisMode {
    match mode {
        RedisMode::Paired | RedisMode::Followed => v1::RedisMode::Paired,
        RedisMode::Solo => v1::RedisMode::Solo,
    }
}

fn redis_mode(mode: v1::RedisMode) -> Result<RedisMode, UnknownWireValue> {
    match mode {
        v1::RedisMode::Unspecified => Err(UnknownWireValue("redis mode")),
        v1::RedisMode::Paired => Ok(RedisMode::Paired),
        v1::RedisMode::Solo => Ok(RedisMode::Solo),
    }
}

/// Converts an event from its wire form. Fails if this program is older than the cluster.
pub fn event(wire: v1::Event) -> Result<Event, UnknownWireValue> {
    Ok(match wire.event.ok_or(UnknownWireValue("event"))? {
        Wire::SpecApplied(e) => Event::SpecApplied { by: e.by },
        Wire::EntranceChanged(e) => Event::EntranceChanged {
            ip: parsed(&e.floating_ip)?,
            is_open: e.open,
            why: e.why,
        },
        Wire::WriterChanged(e) => Event::WriterChanged {
            route: parsed(&e.route)?,
            upstream: parsed(&e.upstream)?,
            is_active: e.active,
        },
        Wire::ApplicationMoved(e) => Event::ApplicationMoved {
            to: parsed(&e.to)?,
            why: e.why,
        },
        Wire::Trial(e) => Event::TrialChanged(records::trial(e)),
        Wire::Outage(e) => Event::OutageRecorded(records::outage(e)?),
        Wire::TicketKeyRotated(_) => Event::TicketKeyRotated,
        Wire::RedisGivenUp(e) => Event::RedisGivenUp {
            to: e.to.map(NodeId),
            why: e.why,
        },
        Wire::RedisFenced(e) => Event::RedisFenced {
            token: token(e.token.ok_or(UnknownWireValue("token"))?),
        },
        Wire::RedisAppointed(e) => Event::RedisAppointed {
            node: NodeId(e.node),
            mode: redis_mode(e.mode())?,
            token: token(e.token.ok_or(UnknownWireValue("token"))?),
            loss: e.loss.as_ref().map(redis_loss),
        },
        Wire::RedisModeSet(e) => Event::RedisModeSet {
            mode: redis_mode(e.mode())?,
        },
        Wire::CertificateWithdrawn(e) => Event::CertificateWithdrawn {
            serial: parsed(&e.serial)?,
            by: e.by,
            reason: e.reason,
        },
        Wire::CertificateIssued(e) => Event::CertificateIssued {
            hosts: HostNames::new(e.hosts),
            serial: e.serial,
            expires: WallTime(e.expires_ms),
        },
        Wire::CertificateOrderFailed(e) => Event::CertificateOrderFailed {
            hosts: HostNames::new(e.hosts),
            error: e.error,
        },
        Wire::CertificateUpdated(e) => Event::CertificateUpdated {
            hosts: HostNames::new(e.hosts),
            status: e.status,
        },
        Wire::UpstreamResolved(e) => Event::UpstreamResolved {
            upstream: parsed(&e.upstream)?,
            addresses: e
                .addresses
                .iter()
                .map(|address| parsed(address))
                .collect::<Result<_, _>>()?,
        },
        Wire::NodePut(e) => Event::NodePut(NodeId(e.node)),
        Wire::NodeRetired(e) => Event::NodeRetired(NodeId(e.node)),
        Wire::FormatRaised(e) => Event::FormatRaised(Format(e.format)),
        Wire::NodeStarted(e) => Event::NodeStarted {
            node: NodeId(e.node),
            incarnation: incarnation(&e.incarnation)?,
        },
        Wire::VerdictChanged(e) => Event::VerdictChanged {
            from: verdict(e.from())?,
            to: verdict(e.to())?,
            upstream: parsed(&e.upstream)?,
            evidence: e.evidence,
        },
        Wire::OperationBegan(e) => Event::OperationBegan {
            ip: parsed(&e.floating_ip)?,
            operation: OperationId(e.operation),
            kind: kind(e.kind())?,
            reason: reason(e.reason())?,
            target: NodeId(e.target),
            evidence: e.evidence,
        },
        Wire::Retargeted(e) => Event::Retargeted {
            ip: parsed(&e.floating_ip)?,
            operation: OperationId(e.operation),
            target: NodeId(e.target),
        },
        Wire::StepStarted(e) => Event::StepStarted {
            ip: parsed(&e.floating_ip)?,
            operation: OperationId(e.operation),
            step: step(e.step())?,
        },
        Wire::StepFinished(e) => Event::StepFinished {
            ip: parsed(&e.floating_ip)?,
            operation: OperationId(e.operation),
            step: step(e.step())?,
            result: result(e.result())?,
            detail: e.detail,
        },
        Wire::Fenced(e) => Event::Fenced {
            ip: parsed(&e.floating_ip)?,
            operation: OperationId(e.operation),
            fence: fence(e.fence())?,
            token: e.token.map(token),
        },
        Wire::OwnerChanged(e) => Event::OwnerChanged {
            ip: parsed(&e.floating_ip)?,
            owner: owner(e.owner)?,
        },
        Wire::OperationEnded(e) => Event::OperationEnded {
            ip: parsed(&e.floating_ip)?,
            operation: OperationId(e.operation),
            outcome: outcome(e.outcome())?,
        },
        Wire::Paused(e) => Event::Paused {
            until: WallTime(e.until_ms),
            by: e.by,
            reason: e.reason,
        },
        Wire::Resumed(e) => Event::Resumed {
            expired: e.expired,
            by: e.by,
        },
        Wire::ClockCorrected(e) => Event::ClockCorrected {
            from: WallTime(e.from_ms),
            to: WallTime(e.to_ms),
        },
        Wire::BreakerReset(e) => Event::BreakerReset { by: e.by },
        Wire::GenerationRaised(e) => Event::GenerationRaised {
            generation: Generation(e.generation),
            statement: e.statement,
        },
        Wire::AnnouncedChanged(e) => Event::AnnouncedChanged {
            upstream: parsed(&e.upstream)?,
            address: parsed(&e.address)?,
            token: needed(e.token)?,
        },
        Wire::RoomPinned(e) => Event::RoomPinned {
            room: RoomKey(
                e.room
                    .as_slice()
                    .try_into()
                    .map_err(|_| UnknownWireValue("room"))?,
            ),
            upstream: parsed(&e.upstream)?,
            token: needed(e.token)?,
        },
        Wire::RoomsExpired(e) => Event::RoomsExpired { count: e.count },
        Wire::ErrandSent(e) => Event::ProviderCallSent {
            ip: parsed(&e.floating_ip)?,
            call: ProviderCall {
                id: ProviderCallId(e.errand),
                by: NodeId(e.by),
                incarnation: incarnation(&e.incarnation)?,
                token: needed(e.token)?,
                to: NodeId(e.to),
                timeout: Duration::from_nanos(e.within_ns),
                since: WallTime(e.since_ms),
                recalled: e.recalled,
            },
        },
        Wire::ErrandRecalled(e) => Event::ProviderCallRecalled {
            ip: parsed(&e.floating_ip)?,
            call: ProviderCallId(e.errand),
        },
        Wire::ErrandEnded(e) => Event::ProviderCallEnded {
            end: provider_call_outcome(e.end())?,
            ip: parsed(&e.floating_ip)?,
            call: ProviderCallId(e.errand),
        },
        Wire::DrillBegan(e) => Event::DrillBegan {
            drill: DrillId(e.drill),
            name: e.name,
            by: e.by,
            runner: NodeId(e.runner),
            until: WallTime(e.until_ms),
        },
        Wire::DrillStopped(e) => Event::DrillStopped {
            drill: DrillId(e.drill),
            by: e.by,
            reason: e.reason,
        },
        Wire::DrillEnded(e) => Event::DrillEnded {
            outcome: drill_outcome(e.outcome())?,
            drill: DrillId(e.drill),
            name: e.name,
        },
    })
}

fn owner(owner: Option<v1::Owner>) -> Result<Owner, UnknownWireValue> {
    let owner = owner.ok_or(UnknownWireValue("owner"))?;
    Ok(Owner {
        node: NodeId(owner.node),
        incarnation: incarnation(&owner.incarnation)?,
        token: needed(owner.token)?,
        since: WallTime(owner.since_ms),
        revoked: owner.revoked,
    })
}

fn incarnation(text: &str) -> Result<Incarnation, UnknownWireValue> {
    text.parse()
        .map(Incarnation)
        .map_err(|_| UnknownWireValue("incarnation"))
}

fn needed(field: Option<v1::Token>) -> Result<Token, UnknownWireValue> {
    field.map(token).ok_or(UnknownWireValue("token"))
}

fn parsed<T: FromStr>(text: &str) -> Result<T, UnknownWireValue> {
    text.parse().map_err(|_| UnknownWireValue("name"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::{
        DrillOutcome, Fence, OperationKind, Outcome, ProviderCallOutcome, Reason, Step, StepResult,
        Verdict,
    };

    fn all() -> Vec<Event> {
        let ip: twinsite_model::FloatingIpName = "public".parse().unwrap();
        let upstream: twinsite_model::UpstreamName = "gra-meet-1".parse().unwrap();
        let operation = OperationId(7);
        let node = NodeId(3);
        let token = Token::new(2, 9);
        let owner = Owner {
            node,
            incarnation: Incarnation(u64::MAX),
            token,
            since: WallTime(5),
            revoked: true,
        };

        let call = ProviderCall {
            id: ProviderCallId(4),
            by: node,
            incarnation: Incarnation(5),
            token,
            to: NodeId(1),
            timeout: Duration::from_secs(10),
            since: WallTime(6),
            recalled: true,
        };

        let evidence = vec!["one".to_owned(), "two".to_owned()];
        let text = || "text".to_owned();

        vec![
            Event::SpecApplied { by: text() },
            Event::EntranceChanged {
                ip: "second".parse().unwrap(),
                is_open: true,
                why: text(),
            },
            Event::WriterChanged {
                route: "db".parse().unwrap(),
                upstream: "one".parse().unwrap(),
                is_active: true,
            },
            Event::ApplicationMoved {
                to: "sbg".parse().unwrap(),
                why: text(),
            },
            Event::TrialChanged(twinsite_model::Trial {
                revision: twinsite_model::Revision(4),
                by: text(),
                until: WallTime(9),
                needs_confirmation: true,
                outcome: Some(twinsite_model::TrialOutcome::Undone),
                failure: text(),
            }),
            Event::OutageRecorded(twinsite_model::Outage {
                ip: ip.clone(),
                route: Some(twinsite_model::RouteId::Tcp("db".parse().unwrap())),
                began: WallTime(3),
                ended: None,
                is_lower_bound: true,
                cause: text(),
            }),
            Event::TicketKeyRotated,
            Event::RedisGivenUp {
                to: Some(node),
                why: text(),
            },
            Event::RedisFenced { token },
            Event::RedisAppointed {
                node,
                token,
                mode: RedisMode::Paired,
                loss: Some(RedisLoss {
                    last: Some(Duration::from_millis(9)),
                    bytes: 7,
                }),
            },
            Event::RedisModeSet {
                mode: RedisMode::Solo,
            },
            Event::CertificateWithdrawn {
                serial: "a3f00b1".parse().unwrap(),
                by: text(),
                reason: text(),
            },
            Event::CertificateIssued {
                hosts: HostNames::new(["a", "b"]),
                serial: text(),
                expires: WallTime(7),
            },
            Event::CertificateOrderFailed {
                hosts: HostNames::new(["a"]),
                error: text(),
            },
            Event::CertificateUpdated {
                hosts: HostNames::new(["a"]),
                status: text(),
            },
            Event::UpstreamResolved {
                upstream: "app".parse().unwrap(),
                addresses: vec![[10, 1, 0, 7].into()],
            },
            Event::NodePut(node),
            Event::NodeRetired(node),
            Event::FormatRaised(Format(2)),
            Event::NodeStarted {
                node,
                incarnation: Incarnation(1 << 33),
            },
            Event::VerdictChanged {
                upstream: upstream.clone(),
                from: Verdict::Unknown,
                to: Verdict::Draining,
                evidence: evidence.clone(),
            },
            Event::OperationBegan {
                ip: ip.clone(),
                operation,
                kind: OperationKind::Failback,
                reason: Reason::Preference,
                target: node,
                evidence,
            },
            Event::Retargeted {
                ip: ip.clone(),
                operation,
                target: node,
            },
            Event::StepStarted {
                ip: ip.clone(),
                operation,
                step: Step::Drain,
            },
            Event::StepFinished {
                ip: ip.clone(),
                operation,
                step: Step::Verify,
                result: StepResult::TimedOut,
                detail: text(),
            },
            Event::Fenced {
                ip: ip.clone(),
                operation,
                token: Some(token),
                fence: Fence::LeaseEnded,
            },
            Event::Fenced {
                ip: ip.clone(),
                operation,
                token: None,
                fence: Fence::NoOwner,
            },
            Event::OwnerChanged {
                ip: ip.clone(),
                owner,
            },
            Event::OperationEnded {
                ip: ip.clone(),
                operation,
                outcome: Outcome::Unverified,
            },
            Event::ProviderCallSent {
                ip: ip.clone(),
                call,
            },
            Event::ProviderCallRecalled {
                ip: ip.clone(),
                call: ProviderCallId(4),
            },
            Event::ProviderCallEnded {
                ip,
                call: ProviderCallId(4),
                end: ProviderCallOutcome::Unanswered,
            },
            Event::Paused {
                until: WallTime(9),
                by: text(),
                reason: text(),
            },
            Event::Resumed {
                expired: true,
                by: text(),
            },
            Event::BreakerReset { by: text() },
            Event::ClockCorrected {
                from: WallTime(9),
                to: WallTime(5),
            },
            Event::GenerationRaised {
                generation: Generation(4),
                statement: text(),
            },
            Event::AnnouncedChanged {
                upstream: upstream.clone(),
                address: "2001:db8::1".parse().unwrap(),
                token,
            },
            Event::RoomPinned {
                room: RoomKey([7; 16]),
                upstream,
                token,
            },
            Event::RoomsExpired { count: 3 },
            Event::DrillBegan {
                drill: DrillId(8),
                name: text(),
                by: text(),
                runner: node,
                until: WallTime(10),
            },
            Event::DrillStopped {
                drill: DrillId(8),
                by: text(),
                reason: text(),
            },
            Event::DrillEnded {
                drill: DrillId(8),
                name: text(),
                outcome: DrillOutcome::Aborted,
            },
        ]
    }

    #[test]
    fn every_event_survives_the_wire() {
        for wanted in all() {
            assert_eq!(
                event(event_to_pb(&NodeNames::default(), &wanted)),
                Ok(wanted)
            );
        }
    }

    #[test]
    fn unknown_wire_values_are_errors() {
        assert!(event(v1::Event::default()).is_err());
        let odd = v1::StepStarted {
            floating_ip: "public".to_owned(),
            operation: 1,
            step: 99,
        };
        assert!(
            event(v1::Event {
                event: Some(Wire::StepStarted(odd)),
                text: String::new()
            })
            .is_err()
        );
    }
}
