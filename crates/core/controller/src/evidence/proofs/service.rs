//! Tests what a candidate needs behind its ports: its host, its routes, its upstreams and Redis.
//!
//! Except for Redis, the grade judges their failures. The tests here only tell a proof from a gap.

use super::{Candidate, Gap, Test};
use crate::evidence::routes::RouteState;
use twinsite_model::RouteId;

pub(super) fn host(candidate: &Candidate<'_>) -> Test {
    match &candidate.report.not_ready {
        Some(why) => Test::pending(why),
        None => candidate.probed(),
    }
}

/// Returns the result for upstreams that pass their probes.
fn passing_upstreams(candidate: &Candidate<'_>) -> Test {
    let round = candidate.view.index.probe_round();
    Test::Probed(candidate.report_age() + round)
}

pub(super) fn route(candidate: &Candidate<'_>, route: &RouteId) -> Test {
    let Candidate { view, report, .. } = candidate;
    match view.leader_term.routes.state(view, report, route) {
        RouteState::Served | RouteState::ServedDespiteProbes => passing_upstreams(candidate),
        RouteState::Unprobed => Test::pending("its upstreams have not been probed yet"),
        RouteState::Unconfirmed => Test::Untestable(Gap::new(
            "its probes are rejected, and no client has come",
            "correct the path or the host of the health probe",
        )),
        RouteState::Down { .. } => Test::Down("it is down; `twinsite status` has the cause"),
    }
}

pub(super) fn upstreams(candidate: &Candidate<'_>) -> Test {
    let view = &candidate.view;
    let health = view.site_of(candidate.node()).map(|site| view.health(site));
    match health {
        Some(health) if health.healthy > 0 => passing_upstreams(candidate),
        Some(health) if health.all_bad() => {
            Test::Down("none is healthy; `twinsite upstream list` has their errors")
        }
        _ => Test::pending("none has a verdict yet"),
    }
}

pub(super) fn redis(candidate: &Candidate<'_>) -> Test {
    match candidate.parts().map(|parts| &parts.redis) {
        Some(Some(Ok(()))) => candidate.probed(),
        Some(Some(Err(why))) => Test::Fails(format!(
            "a command through its Redis endpoint fails: {why}; see `twinsite redis show`, and \
             `journalctl -u twinsite-redis-endpoint` there"
        )),
        Some(None) => Test::Untestable(Gap::new(
            "the host has no Redis endpoint",
            "add `[redis]` to its node.toml",
        )),
        None => Test::pending("the node has not tested it yet"),
    }
}
