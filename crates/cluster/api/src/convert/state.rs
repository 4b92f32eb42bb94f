//! Converts the replicated state to its wire form.

use super::event::redis_loss_to_pb;
use super::names::{
    drill_outcome_to_pb, fence_to_pb, kind_to_pb, outcome_to_pb, reason_to_pb, result_to_pb,
    step_to_pb, verdict_to_pb,
};
use super::records::{outage_to_pb, trial_to_pb};
use crate::v1;
use std::time::Duration;
use twinsite_model::schema::secrets::masked_spec;
use twinsite_model::spec::{self, NodeKind, NodeSpec};
use twinsite_model::{
    ClusterSpec, DrillRecord, Operation, Owner, RedisMode, Role, RunningDrill, State, StateObject,
    StepRecord, Token,
};

/// Number of outages in a state. Consoles read it often.
const OUTAGES_SHOWN: usize = 64;

/// Converts a token to its wire form.
pub fn token_to_pb(token: Token) -> v1::Token {
    v1::Token {
        generation: token.generation.0,
        epoch: token.epoch.0,
    }
}

/// Converts a token from its wire form.
pub fn token(token: v1::Token) -> Token {
    Token::new(token.generation, token.epoch)
}

/// Converts the whole state, joining each entry of the specification with its runtime records.
pub fn state_to_pb(state: &State, reader: Role) -> v1::State {
    let spec = state.spec.as_deref();
    let pause = state.pause.as_ref().map(|pause| v1::Pause {
        until_ms: pause.until.0,
        since_ms: pause.since.0,
        by: pause.by.clone(),
        reason: pause.reason.clone(),
    });

    v1::State {
        revision: state.revision.0,
        cluster: state.cluster().map(ToString::to_string).unwrap_or_default(),
        generation: state.generation.0,
        spec_revision: state.spec_revision.0,
        format: state.format.0,
        without_media: state.spec.as_ref().is_some_and(|spec| !spec.media.enabled),
        wall_ms: state.wall.0,
        spec_json: state
            .wanted_spec()
            .map(|spec| spec_json(spec, reader))
            .unwrap_or_default(),
        nodes: spec
            .iter()
            .flat_map(|spec| &spec.nodes)
            .map(|node| node_to_pb(state, node))
            .collect(),
        upstreams: spec.map(|spec| upstreams(state, spec)).unwrap_or_default(),
        floating_ips: spec
            .map(|spec| floating_ips(state, spec))
            .unwrap_or_default(),
        pause,
        automatic_failovers_ms: state.automatic_failovers.iter().map(|at| at.0).collect(),
        history: state
            .history
            .iter()
            .filter(|operation| !state.is_move_of_spare(operation))
            .map(|operation| operation_to_pb(state, operation))
            .collect(),
        outages: shown_outages(state),
        trial: state.trial.as_ref().map(trial_to_pb),
        application_moves: state
            .application_moves
            .iter()
            .map(|made| v1::ApplicationMove {
                at_ms: made.at.0,
                to: made.to.to_string(),
                why: made.why.clone(),
            })
            .collect(),
        application_site: state
            .application_site
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        embedded_rooms: u32::try_from(state.sessions.pins.len()).unwrap_or(u32::MAX),
        session_token: Some(token_to_pb(state.session_token())),
        drill: state
            .drill
            .as_ref()
            .map(|drill| running_drill_to_pb(state, drill)),
        last_drill: state
            .drills
            .back()
            .map(|drill| drill_record_to_pb(state, drill)),
        redis: spec
            .filter(|spec| !spec.redis.servers.is_empty())
            .map(|spec| redis_to_pb(state, spec)),
    }
}

/// Returns the newest outages, and all older ones that still last.
fn shown_outages(state: &State) -> Vec<v1::Outage> {
    let entries = &state.outages.entries;
    let first_new = entries.len().saturating_sub(OUTAGES_SHOWN);
    let lasting = entries.range(..first_new).filter(|it| it.ended.is_none());
    lasting
        .chain(entries.range(first_new..))
        .map(outage_to_pb)
        .collect()
}

fn redis_to_pb(state: &State, spec: &ClusterSpec) -> v1::Redis {
    let primary = state
        .redis
        .primary
        .as_ref()
        .map(|primary| v1::RedisPrimary {
            node: primary.node.0,
            node_name: state.node_name(primary.node),
            site: spec
                .node(primary.node)
                .map(|node| node.site.to_string())
                .unwrap_or_default(),
            token: Some(token_to_pb(primary.token)),
            since_ms: primary.since.0,
            paired: primary.mode != RedisMode::Solo,
            synchronous: primary.barrier.is_some(),
            synchronous_pending: primary.barrier.is_none() && !spec.redis.asynchronous,
        });

    let moves = state.redis.moves.iter().map(|change| v1::RedisMove {
        token: Some(token_to_pb(change.token)),
        from: change
            .from
            .map(|from| state.node_name(from))
            .unwrap_or_default(),
        to: state.node_name(change.to),
        why: change.why.clone(),
        by: change.by.clone(),
        began_ms: change.began.0,
        ended_ms: change.ended.0,
        loss: change.loss.map(redis_loss_to_pb),
    });

    let changing = state.redis.switch.as_ref().map(|switch| switch.why.clone());
    v1::Redis {
        primary,
        changing,
        moves: moves.collect(),
    }
}

fn spec_json(spec: &ClusterSpec, reader: Role) -> String {
    if !reader.reads_secrets() {
        return masked_spec(spec).to_string();
    }
    String::from_utf8_lossy(&spec::to_json(spec)).into_owned()
}

/// Converts the current specification and the earlier ones.
pub fn specs_to_pb(state: &State, reader: Role) -> v1::ListSpecsResponse {
    let earlier = state.earlier_specs.iter().map(|earlier| v1::EarlierSpec {
        revision: earlier.revision.0,
        until_ms: earlier.until.0,
        replaced_by: earlier.replaced_by.clone(),
        spec_json: spec_json(&earlier.spec, reader),
    });
    v1::ListSpecsResponse {
        earlier: earlier.collect(),
        spec_revision: state.spec_revision.0,
        spec_json: state
            .wanted_spec()
            .map(|spec| spec_json(spec, reader))
            .unwrap_or_default(),
    }
}

pub fn running_drill_to_pb(state: &State, drill: &RunningDrill) -> v1::Drill {
    let stop = drill.stop.clone();
    let (stopped_by, stop_reason) =
        stop.map_or_else(Default::default, |stop| (stop.by, stop.reason));
    v1::Drill {
        id: drill.id.0,
        name: drill.name.clone(),
        by: drill.by.clone(),
        runner: drill.runner.0,
        runner_name: state.node_name(drill.runner),
        since_ms: drill.since.0,
        until_ms: drill.until.0,
        stopped_by,
        stop_reason,
        ..v1::Drill::default()
    }
}

/// Converts a finished drill, with its report.
pub fn drill_with_report_to_pb(state: &State, drill: &DrillRecord) -> v1::Drill {
    v1::Drill {
        report_json: drill.summary.clone(),
        ..drill_record_to_pb(state, drill)
    }
}

/// Converts a finished drill, without its report.
pub fn drill_record_to_pb(state: &State, drill: &DrillRecord) -> v1::Drill {
    v1::Drill {
        id: drill.id.0,
        name: drill.name.clone(),
        by: drill.by.clone(),
        runner: drill.runner.0,
        runner_name: state.node_name(drill.runner),
        since_ms: drill.since.0,
        ended_ms: drill.ended.0,
        outcome: drill_outcome_to_pb(drill.outcome).into(),
        ..v1::Drill::default()
    }
}

fn node_to_pb(state: &State, node: &NodeSpec) -> v1::NodeState {
    let recorded = state.nodes.get(&node.id);
    v1::NodeState {
        id: node.id.0,
        name: node.name.to_string(),
        site: node.site.to_string(),
        kind: match node.kind {
            NodeKind::Proxy => "proxy",
            NodeKind::Witness => "witness",
            NodeKind::Edge => "edge",
        }
        .to_owned(),
        peer_address: node.peer.to_string(),
        api_address: node.api.to_string(),
        incarnation: recorded
            .map(|recorded| recorded.incarnation.0.to_string())
            .unwrap_or_default(),
        since_ms: recorded.map_or(0, |recorded| recorded.since.0),
        version: recorded
            .map(|recorded| recorded.version.clone())
            .unwrap_or_default(),
    }
}

fn upstreams(state: &State, spec: &ClusterSpec) -> Vec<v1::UpstreamState> {
    let upstream = |upstream: &spec::UpstreamSpec| {
        let record = state.verdicts.get(&upstream.name);
        let announced = state.announced.get(&upstream.name);

        v1::UpstreamState {
            name: upstream.name.to_string(),
            site: upstream.site.to_string(),
            address: upstream.address.clone(),
            verdict: verdict_to_pb(state.verdict(&upstream.name)).into(),
            since_ms: record.map_or(0, |record| record.since.0),
            evidence: record
                .map(|record| record.evidence.clone())
                .unwrap_or_default(),
            revision: state
                .revision_of(&StateObject::Upstream(upstream.name.clone()))
                .0,
            evidence_age_ms: None,
            invalid_announcement: None,
            tcp: upstream.is_tcp(),
            lacks_media: state.lacks_media(&upstream.media_nodes),
            not_primary: state.is_not_primary(&upstream.name),
            not_replica: state.is_not_replica(&upstream.name),
            writer_of: state
                .writers
                .iter()
                .filter(|(_, writer)| writer.upstream == upstream.name)
                .map(|(route, _)| route.to_string())
                .collect(),
            claims_primary: state.claims_primary(&upstream.name),
            drain: state.drains.get(&upstream.name).map(|drain| v1::Drain {
                since_ms: drain.since.0,
                by: drain.by.clone(),
                deadline_ms: drain.deadline.map_or(0, |deadline| deadline.0),
            }),
            announced_ip: announced
                .map(|record| record.address.to_string())
                .unwrap_or_default(),
            announced_token: announced.map(|record| token_to_pb(record.token)),
            announced_since_ms: announced.map_or(0, |record| record.since.0),
            expected_ip: match state.expected_announcement(&upstream.site) {
                Some(address) if !upstream.is_tcp() => address.to_string(),
                _ => String::new(),
            },
        }
    };
    spec.upstreams.iter().map(upstream).collect()
}

fn floating_ips(state: &State, spec: &ClusterSpec) -> Vec<v1::FloatingIpState> {
    let floating_ip = |ip: &spec::FloatingIpSpec| {
        let entry = state.floating_ips.get(&ip.name);
        v1::FloatingIpState {
            name: ip.name.to_string(),
            address: address_text(state, ip),
            records: ip.record_names().collect(),
            revision: state
                .revision_of(&StateObject::FloatingIp(ip.name.clone()))
                .0,
            availability: None,
            joins: ip
                .joins
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            fixed: ip.is_fixed(),
            spare: spec
                .spare_for(ip)
                .map(|spare| spare_to_pb(state, spec, spare)),
            closure: state.closure(&ip.name).map(|closure| v1::Closure {
                since_ms: closure.since.0,
                why: closure.why.clone(),
                manual: closure.is_manual,
            }),
            ports: ip.ports.iter().map(|port| u32::from(*port)).collect(),
            owner: entry
                .and_then(|entry| entry.owner.as_ref())
                .map(|owner| owner_to_pb(Some(state), owner)),
            operation: entry
                .and_then(|entry| entry.operation.as_ref())
                .map(|operation| operation_to_pb(state, operation)),
        }
    };
    spec.service_ips().map(floating_ip).collect()
}

/// Returns an empty text for a name without an owner.
fn address_text(state: &State, ip: &spec::FloatingIpSpec) -> String {
    let address = state.owner_address(ip);
    address
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default()
}

fn spare_to_pb(state: &State, spec: &ClusterSpec, spare: &spec::FloatingIpSpec) -> v1::Spare {
    let rehearsal = |node: &NodeSpec| {
        let result = state.move_result(&spare.name, node.id);
        v1::Rehearsal {
            node: node.id.0,
            node_name: node.name.to_string(),
            passed_ms: result.and_then(|it| it.passed_at).map(|at| at.0),
            took_ms: result.and_then(|it| it.took).map(millis),
            failure: result.and_then(|it| it.failure.clone()).unwrap_or_default(),
            pending: result.is_none_or(|it| it.is_outdated),
        }
    };
    let entry = state.floating_ips.get(&spare.name);
    let operation = entry.and_then(|entry| entry.operation.as_ref());

    v1::Spare {
        name: spare.name.to_string(),
        address: address_text(state, spare),
        records: spare.record_names().collect(),
        owner: state
            .owner(&spare.name)
            .map(|owner| owner_to_pb(Some(state), owner)),
        operation: operation.map(|operation| operation_to_pb(state, operation)),
        rehearsals: spec.candidates(spare).map(rehearsal).collect(),
    }
}

/// Converts an owner. Takes its name and site from the specification, if `state` is given.
pub fn owner_to_pb(state: Option<&State>, owner: &Owner) -> v1::Owner {
    let node = state
        .and_then(|state| state.spec.as_ref())
        .and_then(|spec| spec.node(owner.node));
    v1::Owner {
        node: owner.node.0,
        node_name: state
            .map(|state| state.node_name(owner.node))
            .unwrap_or_default(),
        site: node.map(|node| node.site.to_string()).unwrap_or_default(),
        incarnation: owner.incarnation.0.to_string(),
        token: Some(token_to_pb(owner.token)),
        since_ms: owner.since.0,
        revoked: owner.revoked,
    }
}

/// Converts a move with its journal.
pub fn operation_to_pb(state: &State, operation: &Operation) -> v1::Operation {
    let outage = state.outage_of(operation);
    v1::Operation {
        id: operation.id.0,
        floating_ip: operation.ip.to_string(),
        kind: kind_to_pb(operation.kind).into(),
        reason: reason_to_pb(operation.reason).into(),
        evidence: operation.evidence.clone(),
        from: operation
            .from
            .as_ref()
            .map(|owner| owner_to_pb(Some(state), owner)),
        target: operation.target.0,
        target_name: state.node_name(operation.target),
        by: operation.by.clone(),
        overrides: operation
            .overrides
            .iter()
            .map(|rule| rule.as_str().to_owned())
            .collect(),
        fence: operation
            .fence
            .map_or(v1::Fence::Unspecified, fence_to_pb)
            .into(),
        token: operation.token.map(token_to_pb),
        steps: operation
            .steps
            .iter()
            .map(|record| step_record(operation, record))
            .collect(),
        outcome: operation
            .ended
            .map_or(v1::Outcome::Unspecified, |(_, outcome)| {
                outcome_to_pb(outcome)
            })
            .into(),
        ended_ms: operation.ended.map_or(0, |(at, _)| at.0),
        planned: operation.is_planned(),
        detection_ms: millis(operation.detection),
        outage_ms: outage
            .as_ref()
            .map(|outage| millis(outage.length(state.wall))),
        outage_at_least: outage.is_some_and(|outage| outage.is_lower_bound),
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn step_record(operation: &Operation, record: &StepRecord) -> v1::StepRecord {
    let end = operation.end_of(record);
    let result = end.map_or(v1::StepResult::Unspecified, |(_, result)| {
        result_to_pb(result)
    });
    v1::StepRecord {
        step: step_to_pb(record.step).into(),
        started_ms: record.started.0,
        finished_ms: end.map_or(0, |(at, _)| at.0),
        result: result.into(),
        detail: record.detail.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use twinsite_model::NodeId;

    /// A removed node remains in the history, but not in the specification.
    #[test]
    fn a_removed_node_is_named_by_its_id() {
        let text = include_str!("../../../../../deploy/example/cluster.toml");
        let spec = spec::from_toml(text).unwrap();
        let known = spec.nodes[0].clone();
        let state = State {
            spec: Some(Arc::new(spec)),
            ..State::default()
        };
        assert_eq!(state.node_name(known.id), known.name.as_str());
        assert_eq!(state.node_name(NodeId(77)), "node 77");
    }
}
