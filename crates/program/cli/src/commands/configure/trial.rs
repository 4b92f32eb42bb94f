//! `apply --trial`: reports how the trial of a change ends. The cluster runs the trial, with or
//! without this command.

use crate::commands::arguments::ClientArguments;
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use crate::output;
use std::time::Duration;
use twinsite_api::view::duration;
use twinsite_api::{Client, v1};
use twinsite_diagnostics::one_line;
use twinsite_model::{Format, Revision};

/// Interval between two queries.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time beyond the length of the trial. A leader change or a fault can delay its end.
const GRACE: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, Copy)]
pub(crate) struct TrialRequest {
    pub length: Duration,
    /// Whether the command waits for the outcome.
    pub waits: bool,
}

/// An older leader would ignore the request, and apply the change without a trial.
pub(super) fn require_format(agreed: Format) -> Result<(), CliError> {
    if agreed >= Format(17) {
        return Ok(());
    }
    let problem = "--trial needs version 0.17 on every node; finish the upgrade, or apply the \
         change without a trial";
    Err(CliError::Refused(problem.to_owned()))
}

/// Waits for the end of the trial that began at `applied`. Fails if the change made the service
/// fail.
pub(super) async fn follow(
    client: &Client,
    arguments: &ClientArguments,
    request: TrialRequest,
    applied: Revision,
    text: &str,
) -> Result<Exit, CliError> {
    let begun = format!(
        "{text}, on trial for {}",
        duration(request.length.as_secs().saturating_mul(1_000))
    );
    if !request.waits {
        return done(arguments, applied, &begun);
    }

    if !arguments.json {
        output::line(&format!(
            "{begun}; the trial goes on if you stop this command"
        ))?;
    }

    let outcome = async {
        loop {
            // The change may have cut this command off, until the cluster undoes it.
            let trial = client
                .state()
                .await
                .ok()
                .and_then(|answer| answer.state?.trial);
            if let Some(verdict) = trial.and_then(|trial| verdict(&trial, applied)) {
                return verdict;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };

    match tokio::time::timeout(request.length + GRACE, outcome).await {
        Ok(Ok(text)) => done(arguments, applied, text),
        Ok(Err(problem)) => Err(CliError::Refused(problem)),
        Err(_) => Err(CliError::Refused(
            "the outcome of the trial is not known yet; see `twinsite status`".to_owned(),
        )),
    }
}

/// Returns `None` while the trial runs.
fn verdict(trial: &v1::Trial, applied: Revision) -> Option<Result<&'static str, String>> {
    if trial.revision != applied.0 {
        let problem = "another trial has begun meanwhile; `twinsite spec history` shows what \
             became of this change";
        return (trial.revision > applied.0).then(|| Err(problem.to_owned()));
    }

    let failure = one_line(&trial.failure);
    match trial.outcome() {
        v1::TrialOutcome::Unspecified => None,
        v1::TrialOutcome::Kept => Some(Ok("the change has passed its trial, and stays")),
        v1::TrialOutcome::Superseded => {
            Some(Ok("a later change ended the trial; both changes stay"))
        }
        v1::TrialOutcome::Undone => Some(Err(format!(
            "the change failed its trial, and was undone: {failure}"
        ))),
        v1::TrialOutcome::Failed => Some(Err(format!(
            "the change failed its trial, but the former specification no longer fits: \
             {failure}; correct the file, and apply it"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_trial_can_pass() {
        let verdict_of = |revision, outcome: v1::TrialOutcome| {
            let trial = v1::Trial {
                revision,
                outcome: outcome.into(),
                ..v1::Trial::default()
            };
            verdict(&trial, Revision(7)).map(|verdict| verdict.is_ok())
        };
        assert_eq!(verdict_of(7, v1::TrialOutcome::Unspecified), None);
        assert_eq!(verdict_of(7, v1::TrialOutcome::Kept), Some(true));
        assert_eq!(verdict_of(7, v1::TrialOutcome::Undone), Some(false));
        assert_eq!(verdict_of(6, v1::TrialOutcome::Kept), None);
        assert_eq!(verdict_of(8, v1::TrialOutcome::Kept), Some(false));
    }
}
