//! Converts the replicated state to and from its protobuf snapshot. [`State`] explains each field.
//!
//! The messages keep older names: `errand` for a provider call, and `life` for an incarnation.

use super::command::{read_addresses, write_addresses};
use super::fields::{
    WireEnum, read_address, read_name, read_nanos, read_room, read_secret, required,
    required_token, write_address, write_name, write_nanos, write_room, write_token,
};
use super::long_lease;
use super::{
    DecodeError, acme, certificate, drill, operation, provider_call, records, redis, request, spec,
    wire,
};
use crate::format::Format;
use crate::ids::{
    Epoch, FloatingIpName, Generation, Incarnation, NodeId, ProviderCallId, Revision, RoomKey,
    UpstreamName,
};
use crate::state::failures::{FailedOwners, LostIncarnation};
use crate::state::outage::OutageLog;
use crate::state::ticket_keys::TicketKey;
use crate::state::upstream_index::UpstreamIndex;
use crate::state::{
    AnnouncedRecord, Drain, EarlierSpec, EmbeddedSessions, FloatingIpState, NodeIncarnation, Pause,
    Pin, State, Verdict, VerdictRecord,
};
use crate::time::WallTime;
use crate::timing::LeaseBound;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Converts the state to its protobuf snapshot. The specification is stored as written, and
/// [`read`] expands its dynamic upstreams again.
///
/// One message serves all formats. The fields of later formats are empty in an older state, and
/// protobuf omits them. `upstream_index` is a cache, and is not stored.
pub(super) fn write(state: &State) -> wire::Snapshot {
    wire::Snapshot {
        revision: state.revision.0,
        format: state.format.0,
        generation: state.generation.0,
        wall_ms: state.wall.0,
        clock_corrections: state.clock_corrections,
        spec: state.spec_as_written().map(|written| spec::write(written)),
        spec_revision: state.spec_revision.0,
        nodes: state.nodes.iter().map(write_node).collect(),
        // The ids of removed nodes must not be reused, and `history` may need their names.
        retired_nodes: state.retired_nodes.iter().map(|node| node.0).collect(),
        retired_names: state
            .retired_names
            .iter()
            .map(|(node, name)| wire::SnapshotRetiredName {
                node: node.0,
                name: write_name(name),
            })
            .collect(),
        former_public_addresses: state
            .former_public_addresses
            .iter()
            .map(ToString::to_string)
            .collect(),
        verdicts: state.verdicts.iter().map(write_verdict).collect(),
        unstarted: state.unstarted.iter().map(write_name).collect(),
        drains: state.drains.iter().map(write_drain).collect(),
        floating_ips: state.floating_ips.iter().map(write_floating_ip).collect(),
        moves: state.moves.0,
        pause: state.pause.as_ref().map(write_pause),
        automatic_failovers_ms: state.automatic_failovers.iter().map(|at| at.0).collect(),
        history: state
            .history
            .iter()
            .map(|ended| operation::write(ended))
            .collect(),
        announced: state.announced.iter().map(write_announced).collect(),
        sessions_token: Some(write_token(state.sessions.token)),
        pins: state.sessions.pins.iter().map(write_pin).collect(),
        requests: state
            .requests
            .iter()
            .map(|(id, revision)| wire::SnapshotRequest {
                id: id.as_str().to_owned(),
                revision: revision.0,
                digest: request::write_digest(Some(id)),
            })
            .collect(),
        object_revisions: state
            .object_revisions
            .iter()
            .map(request::write_revision)
            .collect(),
        longest_lease_ns: write_nanos(state.longest_lease.lease),
        longest_wait_ns: write_nanos(state.longest_lease.wait),
        long_leases: state.long_leases.iter().map(long_lease::write).collect(),
        stranded: state.stranded.iter().cloned().collect(),
        drill: state.drill.as_ref().map(drill::write),
        drills: state.drills.iter().map(drill::write_record).collect(),
        ticket_keys: state.ticket_keys.iter().map(write_ticket_key).collect(),
        earlier_specs: state.earlier_specs.iter().map(write_earlier_spec).collect(),
        redis: redis::write(&state.redis),
        pending_spec: state.pending_spec.as_deref().map(spec::write),
        spec_settled: state.spec_settled.0,
        lost_lives: state
            .lost_incarnations
            .iter()
            .map(write_lost_incarnation)
            .collect(),
        withdrawn_certificates: state
            .withdrawn_certificates
            .iter()
            .map(certificate::write)
            .collect(),
        acme_json: acme::write(&state.acme),
        resolved: state.resolved.iter().map(write_addresses).collect(),
        outages_since_ms: state.outages.since.0,
        outages: state
            .outages
            .entries
            .iter()
            .map(records::write_outage)
            .collect(),
        trial: state.trial.as_ref().map(records::write_trial),
        spec_before_trial: state.spec_before_trial.as_deref().map(spec::write),
        writers: state.writers.iter().map(records::write_writer).collect(),
        application_site: state.application_site.as_ref().map(ToString::to_string),
        application_moves: state
            .application_moves
            .iter()
            .map(records::write_application_move)
            .collect(),
    }
}

/// Rebuilds the state from a snapshot. Rejects a format after `newest`.
pub(super) fn read(state: wire::Snapshot, newest: Format) -> Result<State, DecodeError> {
    let format = Format(state.format);
    if format > newest {
        return Err(DecodeError::newer(format!("format {}", format.0)));
    }

    let outages = state
        .outages
        .into_iter()
        .map(records::read_outage)
        .collect::<Result<_, _>>()?;
    let written = state.spec.as_ref().map(spec::read).transpose()?;
    let pins = table(state.pins, "pins", read_pin)?.into();
    let sessions = EmbeddedSessions {
        token: required_token(state.sessions_token)?,
        pins,
    };

    let retired = state.retired_nodes.into_iter().map(NodeId);
    let requests = state.requests.into_iter();

    let mut decoded = State {
        revision: Revision(state.revision),
        format,
        generation: Generation(state.generation),
        wall: WallTime(state.wall_ms),
        clock_corrections: state.clock_corrections,
        spec: None,
        written_spec: None,
        resolved: table(state.resolved, "resolved", read_addresses)?,
        spec_revision: Revision(state.spec_revision),
        pending_spec: state.pending_spec.as_ref().map(spec::read).transpose()?,
        spec_settled: Revision(state.spec_settled),
        longest_lease: LeaseBound {
            lease: read_nanos(state.longest_lease_ns),
            wait: read_nanos(state.longest_wait_ns),
        },
        long_leases: table(state.long_leases, "long_leases", long_lease::read)?,
        stranded: state.stranded.into_iter().collect(),
        nodes: table(state.nodes, "nodes", |node| Ok(read_node(node)))?,
        // The set passes through `table` to reject unsorted or repeated ids.
        retired_nodes: table(retired.collect(), "retired_nodes", |node| Ok((node, ())))?
            .into_keys()
            .collect(),
        retired_names: table(state.retired_names, "retired_names", |it| {
            Ok((NodeId(it.node), read_name(it.name, "name")?))
        })?,
        former_public_addresses: read_former_addresses(&state.former_public_addresses)?,
        verdicts: table(state.verdicts, "verdicts", read_verdict)?.into(),
        unstarted: table(state.unstarted, "unstarted", |name| {
            Ok((read_name(name, "unstarted")?, ()))
        })?
        .into_keys()
        .collect(),
        drains: table(state.drains, "drains", read_drain)?.into(),
        floating_ips: table(state.floating_ips, "floating_ips", read_floating_ip)?.into(),
        moves: Epoch(state.moves),
        pause: state.pause.map(read_pause),
        automatic_failovers: state
            .automatic_failovers_ms
            .into_iter()
            .map(WallTime)
            .collect(),
        lost_incarnations: table(state.lost_lives, "lost_lives", |lost| {
            Ok(read_lost_incarnation(lost))
        })?,
        history: state
            .history
            .into_iter()
            .map(|ended| operation::read(ended).map(Arc::new))
            .collect::<Result<_, _>>()?,
        announced: table(state.announced, "announced", read_announced)?.into(),
        sessions,
        requests: requests
            .map(|it| Ok((request::read_id(it.id, &it.digest)?, Revision(it.revision))))
            .collect::<Result<VecDeque<_>, DecodeError>>()?
            .into(),
        object_revisions: table(
            state.object_revisions,
            "object_revisions",
            request::read_revision,
        )?
        .into(),
        drill: state.drill.map(drill::read),
        drills: state
            .drills
            .into_iter()
            .map(drill::read_record)
            .collect::<Result<_, _>>()?,
        ticket_keys: state
            .ticket_keys
            .into_iter()
            .map(read_ticket_key)
            .collect::<Result<_, _>>()?,
        earlier_specs: state
            .earlier_specs
            .into_iter()
            .map(read_earlier_spec)
            .collect::<Result<_, _>>()?,
        redis: state
            .redis
            .map(redis::read)
            .transpose()?
            .unwrap_or_default(),
        withdrawn_certificates: table(
            state.withdrawn_certificates,
            "withdrawn_certificates",
            certificate::read,
        )?,
        acme: acme::read(&state.acme_json)?,
        outages: OutageLog {
            since: WallTime(state.outages_since_ms),
            entries: Arc::new(outages),
        },
        trial: state.trial.map(records::read_trial).transpose()?,
        spec_before_trial: state
            .spec_before_trial
            .as_ref()
            .map(spec::read)
            .transpose()?,
        writers: table(state.writers, "writers", records::read_writer)?.into(),
        application_moves: state
            .application_moves
            .into_iter()
            .map(records::read_application_move)
            .collect::<Result<_, _>>()?,
        application_site: state
            .application_site
            .map(|site| read_name(site, "application_site"))
            .transpose()?,
        upstream_index: UpstreamIndex::default(),
    };

    // `set_spec` fills `spec` and `written_spec`. The specification comes last, because its dynamic
    // upstreams expand to the addresses in `resolved`.
    if let Some(written) = written {
        decoded.set_spec(written);
    }
    Ok(decoded)
}

/// Reads a list that represents a map. Keys must be sorted and unique.
fn table<W, K: Ord, V>(
    list: Vec<W>,
    field: &'static str,
    read: impl Fn(W) -> Result<(K, V), DecodeError>,
) -> Result<BTreeMap<K, V>, DecodeError> {
    let mut table = BTreeMap::new();
    for entry in list {
        let (key, value) = read(entry)?;
        if table.last_key_value().is_some_and(|(last, _)| *last >= key) {
            return Err(DecodeError::invalid(field, "its keys are not in order"));
        }
        table.insert(key, value);
    }
    Ok(table)
}

fn write_node((node, recorded): (&NodeId, &NodeIncarnation)) -> wire::SnapshotNode {
    wire::SnapshotNode {
        node: node.0,
        incarnation: recorded.incarnation.0,
        format_max: recorded.format_max.0,
        version: recorded.version.clone(),
        since_ms: recorded.since.0,
    }
}

fn read_node(node: wire::SnapshotNode) -> (NodeId, NodeIncarnation) {
    let incarnation = NodeIncarnation {
        incarnation: Incarnation(node.incarnation),
        format_max: Format(node.format_max),
        version: node.version,
        since: WallTime(node.since_ms),
    };
    (NodeId(node.node), incarnation)
}

fn write_verdict((upstream, record): (&UpstreamName, &VerdictRecord)) -> wire::SnapshotVerdict {
    wire::SnapshotVerdict {
        upstream: write_name(upstream),
        health: record.health.write(),
        since_ms: record.since.0,
        evidence: record.evidence.clone(),
    }
}

fn read_verdict(
    verdict: wire::SnapshotVerdict,
) -> Result<(UpstreamName, VerdictRecord), DecodeError> {
    let record = VerdictRecord {
        health: Verdict::read_required(verdict.health, "health")?,
        since: WallTime(verdict.since_ms),
        evidence: verdict.evidence,
    };
    Ok((read_name(verdict.upstream, "upstream")?, record))
}

fn write_drain((upstream, drain): (&UpstreamName, &Drain)) -> wire::SnapshotDrain {
    wire::SnapshotDrain {
        upstream: write_name(upstream),
        since_ms: drain.since.0,
        by: drain.by.clone(),
        deadline_ms: drain.deadline.map(|at| at.0),
    }
}

fn read_drain(drain: wire::SnapshotDrain) -> Result<(UpstreamName, Drain), DecodeError> {
    let record = Drain {
        since: WallTime(drain.since_ms),
        by: drain.by,
        deadline: drain.deadline_ms.map(WallTime),
    };
    Ok((read_name(drain.upstream, "upstream")?, record))
}

fn write_floating_ip((ip, entry): (&FloatingIpName, &FloatingIpState)) -> wire::SnapshotFloatingIp {
    wire::SnapshotFloatingIp {
        ip: write_name(ip),
        epoch: entry.epoch.0,
        owner: entry.owner.as_ref().map(operation::write_owner),
        operation: entry.operation.as_ref().map(operation::write),
        errands: entry.last_call.0,
        errand: entry.call.as_ref().map(provider_call::write),
        failed_owners: write_failed_owners(&entry.failed_owners),
        closure: entry.closure.as_ref().map(records::write_closure),
        move_results: entry
            .move_results
            .iter()
            .map(records::write_move_result)
            .collect(),
    }
}

fn write_failed_owners(failed: &FailedOwners) -> Option<wire::SnapshotFailedOwners> {
    let incarnations = failed.incarnations.iter();
    (*failed != FailedOwners::default()).then(|| wire::SnapshotFailedOwners {
        lives: incarnations
            .map(|(node, incarnation)| wire::SnapshotFailedOwner {
                node: node.0,
                incarnation: incarnation.0,
            })
            .collect(),
        rounds: failed.rounds,
        last_ms: failed.last.0,
    })
}

fn read_failed_owners(failed: wire::SnapshotFailedOwners) -> Result<FailedOwners, DecodeError> {
    let incarnation = |failed: wire::SnapshotFailedOwner| {
        Ok((NodeId(failed.node), Incarnation(failed.incarnation)))
    };
    Ok(FailedOwners {
        incarnations: table(failed.lives, "failed_owners", incarnation)?,
        rounds: failed.rounds,
        last: WallTime(failed.last_ms),
    })
}

fn write_lost_incarnation((node, lost): (&NodeId, &LostIncarnation)) -> wire::SnapshotLostLife {
    wire::SnapshotLostLife {
        node: node.0,
        incarnation: lost.incarnation.0,
        at_ms: lost.at.0,
    }
}

fn read_lost_incarnation(lost: wire::SnapshotLostLife) -> (NodeId, LostIncarnation) {
    let record = LostIncarnation {
        incarnation: Incarnation(lost.incarnation),
        at: WallTime(lost.at_ms),
    };
    (NodeId(lost.node), record)
}

fn read_floating_ip(
    entry: wire::SnapshotFloatingIp,
) -> Result<(FloatingIpName, FloatingIpState), DecodeError> {
    let state = FloatingIpState {
        epoch: Epoch(entry.epoch),
        owner: entry.owner.map(operation::read_owner).transpose()?,
        operation: entry.operation.map(operation::read).transpose()?,
        last_call: ProviderCallId(entry.errands),
        call: entry.errand.map(provider_call::read).transpose()?,
        failed_owners: entry
            .failed_owners
            .map(read_failed_owners)
            .transpose()?
            .unwrap_or_default(),
        closure: entry.closure.map(records::read_closure),
        move_results: table(entry.move_results, "move_results", |stored| {
            Ok(records::read_move_result(stored))
        })?,
    };
    Ok((read_name(entry.ip, "ip")?, state))
}

fn write_pause(pause: &Pause) -> wire::SnapshotPause {
    wire::SnapshotPause {
        until_ms: pause.until.0,
        since_ms: pause.since.0,
        by: pause.by.clone(),
        reason: pause.reason.clone(),
    }
}

fn read_pause(pause: wire::SnapshotPause) -> Pause {
    Pause {
        until: WallTime(pause.until_ms),
        since: WallTime(pause.since_ms),
        by: pause.by,
        reason: pause.reason,
    }
}

fn write_announced(
    (upstream, record): (&UpstreamName, &AnnouncedRecord),
) -> wire::SnapshotAnnounced {
    wire::SnapshotAnnounced {
        upstream: write_name(upstream),
        address: write_address(record.address),
        token: Some(write_token(record.token)),
        since_ms: record.since.0,
        by: record.by.0,
    }
}

fn read_announced(
    announced: wire::SnapshotAnnounced,
) -> Result<(UpstreamName, AnnouncedRecord), DecodeError> {
    let record = AnnouncedRecord {
        address: read_address(&announced.address)?,
        token: required_token(announced.token)?,
        since: WallTime(announced.since_ms),
        by: NodeId(announced.by),
    };
    Ok((read_name(announced.upstream, "upstream")?, record))
}

fn write_ticket_key(key: &TicketKey) -> wire::SnapshotTicketKey {
    wire::SnapshotTicketKey {
        secret: key.secret.expose().to_vec(),
        since_ms: key.since.0,
    }
}

fn read_ticket_key(key: wire::SnapshotTicketKey) -> Result<TicketKey, DecodeError> {
    Ok(TicketKey {
        secret: read_secret(&key.secret)?,
        since: WallTime(key.since_ms),
    })
}

fn write_earlier_spec(earlier: &EarlierSpec) -> wire::SnapshotEarlierSpec {
    wire::SnapshotEarlierSpec {
        revision: earlier.revision.0,
        until_ms: earlier.until.0,
        replaced_by: earlier.replaced_by.clone(),
        spec: Some(spec::write(&earlier.spec)),
    }
}

fn read_earlier_spec(earlier: wire::SnapshotEarlierSpec) -> Result<EarlierSpec, DecodeError> {
    Ok(EarlierSpec::new(
        Revision(earlier.revision),
        WallTime(earlier.until_ms),
        earlier.replaced_by,
        spec::read(&required(earlier.spec, "spec")?)?,
    ))
}

fn write_pin((room, pin): (&RoomKey, &Pin)) -> wire::SnapshotPin {
    wire::SnapshotPin {
        room: write_room(room),
        upstream: write_name(&pin.upstream),
        token: Some(write_token(pin.token)),
        touched_ms: pin.touched.0,
        placed: pin.placed.map(|placed| placed.0),
    }
}

fn read_pin(pin: wire::SnapshotPin) -> Result<(RoomKey, Pin), DecodeError> {
    let record = Pin {
        upstream: read_name(pin.upstream, "upstream")?,
        token: required_token(pin.token)?,
        touched: WallTime(pin.touched_ms),
        placed: pin.placed.map(Revision),
    };
    Ok((read_room(&pin.room)?, record))
}

fn read_former_addresses(texts: &[String]) -> Result<Vec<std::net::IpAddr>, DecodeError> {
    let invalid = |_| DecodeError::invalid("former_public_addresses", "one is no IP address");
    let addresses = texts.iter().map(|text| text.parse().map_err(invalid));
    addresses.collect()
}
