//! Runs the steps of a scenario: their order, their delays and their repetitions. Lab and live
//! drills differ only in their actions.

use crate::scenario::{Action, RepeatStep, Scenario};
use crate::time::now;
use std::time::Duration;
use twinsite_model::Timing;

/// The reason why the remaining steps are not run. The drill continues with its return phase.
#[derive(Debug, PartialEq, Eq)]
pub enum Interruption<A> {
    /// An action failed.
    Failed(String),
    Aborted(A),
}

impl<A> Interruption<A> {
    /// Adds the place of a failure to its message.
    fn at(self, place: &str) -> Self {
        match self {
            Self::Failed(why) => Self::Failed(format!("{place}: {why}")),
            aborted @ Self::Aborted(_) => aborted,
        }
    }
}

/// Performs the actions of a scenario on one kind of cluster.
pub trait StepExecutor: Send {
    /// The reason for an abort.
    type Abort;

    /// Announces a step. The first one has the number 1.
    fn begin_step(&mut self, _number: usize) {}

    /// Waits, and fails as soon as the drill is aborted.
    fn delay(&mut self, duration: Duration)
    -> impl Future<Output = Result<(), Self::Abort>> + Send;

    /// Performs any action but a repetition.
    fn execute(
        &mut self,
        action: &Action,
    ) -> impl Future<Output = Result<(), Interruption<Self::Abort>>> + Send;
}

/// Runs the steps until one fails.
pub async fn run_steps<E: StepExecutor>(
    scenario: &Scenario,
    timing: &Timing,
    executor: &mut E,
) -> Result<(), Interruption<E::Abort>> {
    for (number, step) in (1..).zip(scenario.steps()) {
        executor.begin_step(number);
        executor
            .delay(step.after.in_timing(timing))
            .await
            .map_err(Interruption::Aborted)?;
        let result = match &step.action {
            Action::Repeat(steps) => repeat(steps, timing, executor).await,
            action => executor.execute(action).await,
        };
        result.map_err(|interruption| interruption.at(&format!("step {number}")))?;
    }
    Ok(())
}

async fn repeat<E: StepExecutor>(
    repeat: &RepeatStep,
    timing: &Timing,
    executor: &mut E,
) -> Result<(), Interruption<E::Abort>> {
    for number in 1..=repeat.times {
        let next = now() + repeat.every.in_timing(timing);
        for step in &repeat.steps {
            executor
                .delay(step.after.in_timing(timing))
                .await
                .map_err(Interruption::Aborted)?;
            let result = executor.execute(&step.action).await;
            result.map_err(|interruption| {
                interruption.at(&format!("repetition {number} of {}", repeat.times))
            })?;
        }

        if number < repeat.times {
            executor
                .delay(next.saturating_duration_since(now()))
                .await
                .map_err(Interruption::Aborted)?;
        }
    }
    Ok(())
}
