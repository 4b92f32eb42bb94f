//! `apply --trial`: reports how the trial of a change ends. The cluster runs the trial, with or
//! without this command.

use super::spec_arguments::ConfirmArguments;
use crate::commands::arguments::ClientArguments;
use crate::commands::confirm;
use crate::commands::connect::connect;
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use crate::output;
use std::time::Duration;
use twinsite_api::describe::describe_trial;
use twinsite_api::view::duration;
use twinsite_api::{Client, v1};
use twinsite_diagnostics::one_line;
use twinsite_model::{Revision, Trial};

/// Interval between two queries.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time beyond the length of the trial. A leader change or a fault can delay its end.
const GRACE: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, Copy)]
pub(crate) struct TrialRequest {
    pub length: Duration,
    /// Whether the command waits for the outcome.
    pub waits: bool,
    /// Whether the change stays only if an operator confirms it.
    pub needs_confirmation: bool,
}

/// Says what a further change does to the running trial.
pub(super) fn warning(running: &Trial, begins_trial: bool) -> String {
    let effect = if begins_trial {
        "Your trial replaces that one. If it fails, the cluster undoes both changes"
    } else {
        "Your change joins that trial, and is undone too if the trial fails. A return to the \
         version before the trial ends the trial"
    };
    format!("a trial is running: {}. {effect}", describe_trial(running))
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
    let mut begun = format!(
        "{text}, on trial for {}",
        duration(request.length.as_secs().saturating_mul(1_000))
    );

    // A trial also takes over the need for a confirmation from the trial that it replaces.
    let needs_confirmation = request.needs_confirmation
        || last_trial(client)
            .await
            .is_some_and(|it| it.needs_confirmation);
    if needs_confirmation {
        begun += &format!("; it is undone without `twinsite spec confirm {applied}`");
    }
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
            let trial = last_trial(client).await;
            if let Some(verdict) = trial.and_then(|trial| verdict(&trial, applied)) {
                return verdict;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };

    let asks = needs_confirmation && !arguments.json && confirm::is_interactive();
    let outcome = tokio::select! {
        outcome = tokio::time::timeout(request.length + GRACE, outcome) => outcome,
        Err(error) = ask_to_keep(client, applied), if asks => return Err(error),
    };
    match outcome {
        Ok(Ok(text)) => done(arguments, applied, text),
        Ok(Err(problem)) => Err(CliError::Refused(problem)),
        Err(_) => Err(CliError::Refused(
            "the outcome of the trial is not known yet; see `twinsite status`".to_owned(),
        )),
    }
}

/// Returns the running or the last trial; `None` also if the cluster does not respond.
async fn last_trial(client: &Client) -> Option<v1::Trial> {
    client.state().await.ok()?.state?.trial
}

/// Confirms the trial if the operator agrees at the terminal.
async fn ask_to_keep(client: &Client, trial: Revision) -> Result<(), CliError> {
    // The question blocks its thread, and the trial may end without an answer.
    let ask = || confirm::ask("Try the service now. Keep the change?").unwrap_or(false);
    if tokio::task::spawn_blocking(ask).await.unwrap_or(false) {
        client.confirm_trial(trial).await?;
        return Ok(());
    }
    output::line("not confirmed; wait for the trial's end, or run `twinsite spec rollback`")
}

/// `twinsite spec confirm`.
pub(super) async fn run_confirm(arguments: &ConfirmArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let revision = client.confirm_trial(Revision(arguments.trial)).await?;
    done(&arguments.client, revision, "confirmed: the change stays")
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
        v1::TrialOutcome::Superseded => Some(Ok(
            "a later change ended the trial; see `twinsite spec history`",
        )),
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
