//! Converts outages, trials and problems.

use super::UnknownWireValue;
use super::state::millis;
use crate::v1;
use crate::v1::outage::Route;
use twinsite_controller::wording::{ProblemText, QuorumLossText};
use twinsite_controller::{Alarm, Repair, Severity, Summary};
use twinsite_model::{Outage, Revision, RouteId, State, Trial, TrialOutcome, WallTime};

pub fn outage_to_pb(outage: &Outage) -> v1::Outage {
    v1::Outage {
        floating_ip: outage.ip.to_string(),
        route: outage.route.as_ref().map(|route| match route {
            RouteId::Http(name) => Route::HttpRoute(name.to_string()),
            RouteId::Tcp(name) => Route::TcpRoute(name.to_string()),
            RouteId::Program => Route::Program(true),
        }),
        began_ms: outage.began.0,
        ended_ms: outage.ended.map_or(0, |at| at.0),
        at_least: outage.is_lower_bound,
        cause: outage.cause.clone(),
    }
}

impl v1::Outage {
    /// Names what was not served: the floating IP, or one of its routes.
    pub fn subject(&self) -> String {
        outage(self.clone()).map_or_else(|_| self.floating_ip.clone(), |it| it.subject())
    }
}

fn route(wire: Route) -> Result<RouteId, UnknownWireValue> {
    let route = match wire {
        Route::HttpRoute(name) => name.parse().map(RouteId::Http),
        Route::TcpRoute(name) => name.parse().map(RouteId::Tcp),
        Route::Program(_) => Ok(RouteId::Program),
    };
    route.map_err(|_| UnknownWireValue("name"))
}

pub(super) fn outage(wire: v1::Outage) -> Result<Outage, UnknownWireValue> {
    Ok(Outage {
        ip: wire
            .floating_ip
            .parse()
            .map_err(|_| UnknownWireValue("name"))?,
        route: wire.route.map(route).transpose()?,
        began: WallTime(wire.began_ms),
        ended: (wire.ended_ms > 0).then_some(WallTime(wire.ended_ms)),
        is_lower_bound: wire.at_least,
        cause: wire.cause,
    })
}

/// Returns the availability of each floating IP, in the order of the specification.
pub fn availability_to_pb(state: &State, now: WallTime) -> Vec<v1::Availability> {
    let ips = state.spec.iter().flat_map(|spec| spec.service_ips());

    let of_address = ips.map(|ip| {
        let total = state.outages.availability(&ip.name, now.max(state.wall));
        v1::Availability {
            floating_ip: ip.name.to_string(),
            window_ms: millis(total.window),
            down_ms: millis(total.down),
            outages: total.outages,
            at_least: total.is_lower_bound,
        }
    });
    of_address.collect()
}

const TRIAL_OUTCOMES: [(TrialOutcome, v1::TrialOutcome); 4] = [
    (TrialOutcome::Kept, v1::TrialOutcome::Kept),
    (TrialOutcome::Undone, v1::TrialOutcome::Undone),
    (TrialOutcome::Failed, v1::TrialOutcome::Failed),
    (TrialOutcome::Superseded, v1::TrialOutcome::Superseded),
];

pub(super) fn trial_to_pb(trial: &Trial) -> v1::Trial {
    let outcome = TRIAL_OUTCOMES
        .into_iter()
        .find(|(known, _)| Some(*known) == trial.outcome);
    v1::Trial {
        revision: trial.revision.0,
        by: trial.by.clone(),
        until_ms: trial.until.0,
        needs_confirmation: trial.needs_confirmation,
        outcome: outcome
            .map_or(v1::TrialOutcome::Unspecified, |(_, wire)| wire)
            .into(),
        failure: trial.failure.clone(),
    }
}

/// Converts a trial from its wire form.
pub fn trial(wire: v1::Trial) -> Trial {
    let outcome = TRIAL_OUTCOMES
        .into_iter()
        .find(|(_, known)| *known == wire.outcome());
    Trial {
        revision: Revision(wire.revision),
        until: WallTime(wire.until_ms),
        needs_confirmation: wire.needs_confirmation,
        outcome: outcome.map(|(outcome, _)| outcome),
        by: wire.by,
        failure: wire.failure,
    }
}

pub fn headline_to_pb(state: &State, summary: &Summary) -> v1::Headline {
    let severity = match summary.headline.severity() {
        Severity::Good => v1::Severity::Good,
        Severity::Unknown => v1::Severity::Unknown,
        Severity::Warning => v1::Severity::Warning,
        Severity::Critical => v1::Severity::Critical,
    };
    v1::Headline {
        severity: severity.into(),
        text: summary.headline_text(state),
    }
}

/// Converts the problems. `raised` has the active alarms.
pub fn problems_to_pb(state: &State, summary: &Summary, raised: &[Alarm]) -> Vec<v1::Problem> {
    let problems = summary.problems.iter().map(|problem| {
        let alarms = problem
            .conditions
            .iter()
            .filter(|alarm| raised.contains(alarm));
        let mut alarms: Vec<_> = alarms.map(|alarm| alarm.as_str().to_owned()).collect();
        alarms.dedup();

        let (repair, spec_revision) = match problem.repair {
            None => (v1::Repair::Unspecified, 0),
            Some(Repair::Resume) => (v1::Repair::Resume, 0),
            Some(Repair::ResetBreaker) => (v1::Repair::ResetBreaker, 0),
            Some(Repair::Failover) => (v1::Repair::Failover, 0),
            Some(Repair::Rollback(revision)) => (v1::Repair::Rollback, revision.0),
        };

        v1::Problem {
            floating_ip: problem
                .ip
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            alarms,
            repair: repair.into(),
            spec_revision,
            awaits_start: problem.awaits_start(),
            node_reasons: problem.node_reasons.clone(),
            unserved: problem.unserved.iter().map(ToString::to_string).collect(),
            ..problem_to_pb(summary.problem_text(state, problem), problem.is_critical)
        }
    });
    problems.collect()
}

pub fn quorum_loss_to_pb(loss: &QuorumLossText) -> (v1::Headline, v1::Problem) {
    let headline = v1::Headline {
        severity: v1::Severity::Critical.into(),
        text: loss.headline.clone(),
    };
    let unserved = loss.unserved.iter().map(ToString::to_string).collect();
    (
        headline,
        v1::Problem {
            unserved,
            ..problem_to_pb(loss.problem.clone(), true)
        },
    )
}

fn problem_to_pb(text: ProblemText, is_critical: bool) -> v1::Problem {
    let ProblemText {
        title,
        effect,
        remedy,
        consequences,
        runbook,
    } = text;
    let severity = if is_critical {
        v1::Severity::Critical
    } else {
        v1::Severity::Warning
    };

    v1::Problem {
        severity: severity.into(),
        title,
        effect,
        remedy,
        consequences,
        runbook,
        ..v1::Problem::default()
    }
}
