//! Ends the trial of a specification. A failure that the change can have caused undoes it, and so
//! does a missing confirmation.
//!
//! A trial that ends with a failure restores the last specification that was not on trial.

use crate::evidence::service::{self, Service};
use crate::evidence::view::View;
use crate::feedback::alarms;
use crate::feedback::problems::{self, Cause, Problem};
use std::time::Duration;
use twinsite_model::{BootTime, Command, NodeId, Revision};

/// Shortest time for which the service must fail. New upstreams and ports need a moment.
const FAILURE_MIN: Duration = Duration::from_secs(5);
/// Interval between two judgements.
const INTERVAL: Duration = Duration::from_millis(500);
/// Longest time for which the end of a trial waits for evidence of service.
const EVIDENCE_WAIT_MAX: Duration = Duration::from_secs(30);

/// The leader's observation of the running trial. A new leader begins again.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TrialJudge {
    /// The revision of the specification, and the time since which it has made the service fail.
    failing: Option<(Revision, BootTime)>,
    pub(crate) next_judgement: BootTime,
}

impl TrialJudge {
    /// Returns the command that ends the trial: as failed once a failure has lasted, or as passed
    /// once its time is over without a present failure.
    pub(crate) fn judge(&mut self, view: &View<'_>, me: NodeId) -> Option<Command> {
        let trial = view.state.running_trial()?;
        if view.now < self.next_judgement {
            return None;
        }
        self.next_judgement = view.now + INTERVAL;

        // This needs no evidence, so it also works if the change has silenced the reports.
        let is_time_over = view.wall() >= trial.until;
        if is_time_over && trial.needs_confirmation {
            return Some(Command::EndTrial {
                trial: trial.revision,
                failure: Some("No operator confirmed the change in time".to_owned()),
            });
        }

        // Missing reports would look like failures.
        if !view.settled() || !alarms::hears_majority(view, me) {
            self.failing = None;
            return None;
        }

        let is_moving = view
            .spec
            .service_ips()
            .any(|ip| view.operation(&ip.name).is_some());
        let mut problems = problems::all(view, me).into_iter();
        let Some(failure) = problems.find(|it| is_failure(it, is_time_over)) else {
            // A failure can vanish during a move, and return at the next owner. So its timer
            // restarts only while no address moves.
            if !is_moving {
                self.failing = None;
            }

            // A running move or an unconfirmed service prolongs the trial by a limited time.
            let is_over = view.wall() >= trial.until.plus(evidence_wait(view, is_moving));
            return is_over.then_some(Command::EndTrial {
                trial: trial.revision,
                failure: None,
            });
        };

        // A further change may be the repair, so a failure before that change does not count.
        let since = self
            .failing
            .filter(|(revision, _)| *revision == view.state.spec_revision)
            .map_or(view.now, |(_, since)| since);
        self.failing = Some((view.state.spec_revision, since));

        // The delay of alarms outlasts a normal failover, which may still end the failure.
        if view.now < since + FAILURE_MIN.max(alarms::delay(view)) {
            return None;
        }

        Some(Command::EndTrial {
            trial: trial.revision,
            failure: Some(failure.cause.title(view.state)),
        })
    }
}

/// Returns the time by which a trial without a failure is prolonged, because the service is not
/// confirmed now.
fn evidence_wait(view: &View<'_>, is_moving: bool) -> Duration {
    let mut ips = view.spec.service_ips();
    let is_unknown = ips.any(|ip| service::of(view, ip) == Service::Unknown);
    if is_unknown || is_moving {
        EVIDENCE_WAIT_MAX
    } else {
        Duration::ZERO
    }
}

/// Whether a problem counts against the change on trial. The first certificate is no failure while
/// its order runs. A route whose probes all fail has until the trial's end to serve a client.
fn is_failure(problem: &Problem, is_time_over: bool) -> bool {
    let is_ordering = problem.cause == Cause::NoCertificate { has_failed: false };
    let fails_clients = problem.is_critical && !is_ordering;
    let stays_unconfirmed = is_time_over && problem.has_unconfirmed_route;
    problem.follows_change && (fails_clients || stays_unconfirmed)
}
