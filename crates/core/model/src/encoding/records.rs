//! Outages, closures, results of moves, trials and writers.

use super::fields::{WireEnum, read_name, read_nanos, write_name, write_nanos};
use super::wire::log_outage::Route;
use super::{DecodeError, wire};
use crate::ids::{NodeId, Revision, RouteName};
use crate::state::application_site::ApplicationMove;
use crate::state::closure::Closure;
use crate::state::move_result::MoveResult;
use crate::state::outage::{Outage, RouteId};
use crate::state::trial::{Trial, TrialOutcome};
use crate::state::writer::Writer;
use crate::time::WallTime;

pub(super) fn write_outage(outage: &Outage) -> wire::LogOutage {
    wire::LogOutage {
        ip: write_name(&outage.ip),
        route: outage.route.as_ref().map(|route| match route {
            RouteId::Http(name) => Route::Http(write_name(name)),
            RouteId::Tcp(name) => Route::Tcp(write_name(name)),
            RouteId::Program => Route::Program(true),
        }),
        began_ms: outage.began.0,
        ended_ms: outage.ended.map(|at| at.0),
        lower_bound: outage.is_lower_bound,
        cause: outage.cause.clone(),
    }
}

pub(super) fn read_outage(outage: wire::LogOutage) -> Result<Outage, DecodeError> {
    Ok(Outage {
        ip: read_name(outage.ip, "ip")?,
        route: match outage.route {
            Some(Route::Http(name)) => Some(RouteId::Http(read_name(name, "http")?)),
            Some(Route::Tcp(name)) => Some(RouteId::Tcp(read_name(name, "tcp")?)),
            Some(Route::Program(_)) => Some(RouteId::Program),
            None => None,
        },
        began: WallTime(outage.began_ms),
        ended: outage.ended_ms.map(WallTime),
        is_lower_bound: outage.lower_bound,
        cause: outage.cause,
    })
}

pub(super) fn write_trial(trial: &Trial) -> wire::SnapshotTrial {
    wire::SnapshotTrial {
        revision: trial.revision.0,
        by: trial.by.clone(),
        until_ms: trial.until.0,
        needs_confirmation: trial.needs_confirmation,
        outcome: trial.outcome.map_or(0, WireEnum::write),
        failure: trial.failure.clone(),
    }
}

pub(super) fn read_trial(trial: wire::SnapshotTrial) -> Result<Trial, DecodeError> {
    Ok(Trial {
        revision: Revision(trial.revision),
        by: trial.by,
        until: WallTime(trial.until_ms),
        needs_confirmation: trial.needs_confirmation,
        outcome: TrialOutcome::read(trial.outcome)?,
        failure: trial.failure,
    })
}

pub(super) fn write_move_result(
    (node, result): (&NodeId, &MoveResult),
) -> wire::SnapshotMoveResult {
    wire::SnapshotMoveResult {
        node: node.0,
        at_ms: result.at.0,
        took_nanos: result.took.map(write_nanos),
        failure: result.failure.clone(),
        passed_at_ms: result.passed_at.map(|at| at.0),
        outdated: result.is_outdated,
    }
}

pub(super) fn read_move_result(stored: wire::SnapshotMoveResult) -> (NodeId, MoveResult) {
    let result = MoveResult {
        at: WallTime(stored.at_ms),
        took: stored.took_nanos.map(read_nanos),
        failure: stored.failure,
        passed_at: stored.passed_at_ms.map(WallTime),
        is_outdated: stored.outdated,
    };
    (NodeId(stored.node), result)
}

pub(super) fn write_closure(closure: &Closure) -> wire::SnapshotClosure {
    wire::SnapshotClosure {
        since_ms: closure.since.0,
        ended_ms: closure.ended.map(|ended| ended.0),
        why: closure.why.clone(),
        is_manual: closure.is_manual,
        keeps_connections: closure.keeps_connections,
        repeats: closure.repeats,
    }
}

pub(super) fn read_closure(closure: wire::SnapshotClosure) -> Closure {
    let wire::SnapshotClosure {
        since_ms,
        ended_ms,
        why,
        is_manual,
        keeps_connections,
        repeats,
    } = closure;
    Closure {
        since: WallTime(since_ms),
        ended: ended_ms.map(WallTime),
        why,
        is_manual,
        keeps_connections,
        repeats,
    }
}

pub(super) fn write_application_move(made: &ApplicationMove) -> wire::SnapshotApplicationMove {
    wire::SnapshotApplicationMove {
        at_ms: made.at.0,
        to: write_name(&made.to),
        why: made.why.clone(),
    }
}

pub(super) fn read_application_move(
    message: wire::SnapshotApplicationMove,
) -> Result<ApplicationMove, DecodeError> {
    Ok(ApplicationMove {
        at: WallTime(message.at_ms),
        to: read_name(message.to, "to")?,
        why: message.why,
    })
}

pub(super) fn write_writer((route, writer): (&RouteName, &Writer)) -> wire::SnapshotWriter {
    wire::SnapshotWriter {
        route: write_name(route),
        upstream: write_name(&writer.upstream),
        chosen: writer.chosen.0,
        active: writer.is_active,
    }
}

pub(super) fn read_writer(
    message: wire::SnapshotWriter,
) -> Result<(RouteName, Writer), DecodeError> {
    let writer = Writer {
        upstream: read_name(message.upstream, "upstream")?,
        chosen: Revision(message.chosen),
        is_active: message.active,
    };
    Ok((read_name(message.route, "route")?, writer))
}
