//! Executes the steps and the return phase of a live drill.

use super::abort_monitor::Abort;
use super::limits::{ASK_MAX, LEAD_MAX};
use super::run::Run;
use crate::cluster_api::ClusterApiError;
use crate::interpreter::{Interruption, StepExecutor, run_steps};
use crate::scenario::{Action, Condition, NodeTarget, WaitStep};
use crate::time::now;
use futures_util::future::BoxFuture;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use twinsite_model::{SiteName, Verdict};

/// Delay before a request to the cluster is retried.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// Interval between status requests in the return phase.
const BACK_POLL: Duration = Duration::from_millis(50);

/// The result of a step. After an error the drill continues with its return phase.
type StepOutcome = Result<(), String>;

impl StepExecutor for Run<'_> {
    type Abort = Abort;

    async fn delay(&mut self, duration: Duration) -> Result<(), Abort> {
        self.pass(duration).await
    }

    async fn execute(&mut self, action: &Action) -> Result<(), Interruption<Abort>> {
        self.perform_action(action)
            .await
            .map_err(Interruption::Aborted)?
            .map_err(Interruption::Failed)
    }
}

impl Run<'_> {
    /// Executes the steps until one fails.
    pub(super) async fn perform_steps(&mut self) -> Result<StepOutcome, Abort> {
        let timing = self.timing;
        match run_steps(self.scenario, &timing, self).await {
            Ok(()) => Ok(Ok(())),
            Err(Interruption::Failed(why)) => Ok(Err(why)),
            Err(Interruption::Aborted(abort)) => Err(abort),
        }
    }

    async fn perform_action(&mut self, action: &Action) -> Result<StepOutcome, Abort> {
        match action {
            Action::Switchover(destination) => {
                let Some(site) = self.places.site(&destination.to) else {
                    return Ok(Err(format!("{}: there is no such site", destination.to)));
                };
                self.switch(&site).await
            }
            Action::Lead(leadership) => self.lead(&leadership.to).await,
            Action::Pause(duration) => {
                self.record_action(format!("pause for {duration}"));
                let live = self.live;
                // Set this before the call, so that the return phase lifts the pause even if the
                // response is lost.
                self.paused = true;
                self.call_with_retry(|| live.pause(duration.0)).await
            }
            Action::Resume => {
                self.record_action("resume".to_owned());
                let live = self.live;
                let done = self.call_with_retry(|| live.resume()).await?;
                self.paused &= done.is_err();
                Ok(done)
            }
            Action::Wait(wait) => self.wait_for(wait).await,
            // `admissible` has already rejected this.
            _ => Ok(Err(
                "this action cannot be done on a live cluster".to_owned()
            )),
        }
    }

    /// Requests a plan first, and starts the switchover only if the safety rules allow it.
    async fn switch(&mut self, site: &SiteName) -> Result<StepOutcome, Abort> {
        let live = self.live;
        self.set_activity(&format!("checking the rules for a move to {site}"));
        let deadline = now() + ASK_MAX;
        loop {
            match live.plan(site).await {
                Ok(plan) => match plan.refusal {
                    None => break,
                    Some(refusal) if now() >= deadline => {
                        return Ok(Err(format!("switchover to {site}: {refusal}")));
                    }
                    Some(_) => {}
                },
                Err(error) if !error.retryable || now() >= deadline => {
                    return Ok(Err(format!("switchover to {site}: {error}")));
                }
                Err(_) => {}
            }
            self.pass(ASK_AGAIN).await?;
        }

        self.record_action(format!("switchover to {site}"));
        self.abort_monitor.requests_move();
        let done = self.call_with_retry(|| live.switchover(site)).await?;
        if done.is_err() {
            self.abort_monitor.was_refused();
        }
        Ok(done)
    }

    /// Transfers the leadership to a voter among `to` that is not the leader.
    async fn lead(&mut self, to: &NodeTarget) -> Result<StepOutcome, Abort> {
        let owner = self
            .newest
            .cluster
            .owner
            .as_ref()
            .map(|(owner, _)| owner.clone());

        let leader = self.newest.cluster.leader.clone();
        let voters = self.places.voters(to, owner.as_ref());
        let Some(next) = voters
            .into_iter()
            .find(|voter| Some(voter) != leader.as_ref())
        else {
            self.record_action(format!(
                "leadership to {to}: skipped, no voter there other than the leader"
            ));
            return Ok(Ok(()));
        };

        self.record_action(format!("leadership to {next}"));
        let live = self.live;
        let done = self.call_with_retry(|| live.lead(&next)).await?;
        if done.is_err() {
            return Ok(done);
        }

        let leads = self
            .wait(LEAD_MAX, |run| {
                run.newest.cluster.leader.as_ref() == Some(&next)
            })
            .await?;
        Ok(if leads {
            Ok(())
        } else {
            Err(format!("{next} does not lead after {LEAD_MAX:?}"))
        })
    }

    async fn wait_for(&mut self, wait: &WaitStep) -> Result<StepOutcome, Abort> {
        let wait_timeout = wait.within.in_timing(&self.timing);
        let until = wait.until;
        self.set_activity(&format!("until {}", until.as_str()));
        let so = self.wait(wait_timeout, |run| run.holds(until)).await?;
        Ok(if so {
            Ok(())
        } else {
            Err(format!(
                "condition not met within {wait_timeout:?}: {}",
                until.as_str()
            ))
        })
    }

    fn holds(&self, condition: Condition) -> bool {
        let answered = self.answered_by();
        let answered_at = |site: &SiteName| {
            answered
                .as_ref()
                .and_then(|identity| self.places.site_of(&identity.node))
                == Some(site)
        };

        let cluster = &self.newest.cluster;
        match condition {
            Condition::Answering => answered.is_some(),
            Condition::OwnerChanged => {
                let token = answered.as_ref().and_then(|identity| identity.token);
                token.is_some() && token > self.token_before()
            }
            Condition::OwnerAtOtherSite => answered_at(&self.places.other_site),
            Condition::OwnerAtOwnerSite => answered_at(&self.places.owner_site),
            Condition::Led => cluster.leader.is_some(),
            Condition::MovesEnded => !cluster.moving,
            Condition::RedisPaired => cluster.redis.as_ref().is_some_and(|redis| redis.paired),
            Condition::RedisAtOtherSite => {
                let site = cluster
                    .redis
                    .as_ref()
                    .and_then(|redis| self.places.site_of(&redis.node));
                site == Some(&self.places.other_site)
            }
            Condition::Healthy => {
                let verdict = |name| cluster.verdicts.get(name).copied().unwrap_or_default();
                cluster.leader.is_some()
                    && cluster.owner.is_some()
                    && !cluster.moving
                    && self.places.nodes().all(|node| cluster.heard.contains(node))
                    && self
                        .places
                        .upstreams()
                        .all(|(_, name)| verdict(name) == Verdict::Healthy)
            }
            // A live drill has no participants.
            Condition::ParticipantsBack => true,
            // `admissible` has already rejected these.
            Condition::Silent
            | Condition::AlarmSent
            | Condition::VictimsUnhealthy
            | Condition::VictimsEnded => false,
        }
    }

    /// Sends a request and retries it while the leader changes, as an operator would. Checks the
    /// abort conditions meanwhile.
    async fn call_with_retry<'b>(
        &mut self,
        ask: impl Fn() -> BoxFuture<'b, Result<(), ClusterApiError>>,
    ) -> Result<StepOutcome, Abort> {
        let deadline = now() + ASK_MAX;
        loop {
            match ask().await {
                Ok(()) => return Ok(Ok(())),
                Err(error) if error.forbidden || !error.retryable || now() >= deadline => {
                    return Ok(Err(error.to_string()));
                }
                Err(_) => self.pass(ASK_AGAIN).await?,
            }
        }
    }

    /// Lifts the drill's pause and moves the address back. The pause comes first, because it would
    /// block the repair of a real failure. `why` is the reason for the abort, if any.
    pub(super) async fn way_back(
        &mut self,
        why: Option<&str>,
        may_move: bool,
        deadline: Instant,
    ) -> Result<(), String> {
        self.set_activity("returning to the initial state");
        let mut problem = Ok(());
        if self.paused {
            problem = self.lift_pause(deadline).await;
        }
        if !may_move {
            self.record_action("the address stays where it is".to_owned());
            return problem;
        }
        problem.and(self.return_address(why, deadline).await)
    }

    async fn lift_pause(&mut self, deadline: Instant) -> Result<(), String> {
        self.record_action("resume".to_owned());
        loop {
            match self.live.resume().await {
                Ok(()) => {
                    self.paused = false;
                    return Ok(());
                }
                Err(error) if now() >= deadline => {
                    return Err(format!(
                        "cannot end the pause ({error}); it expires automatically"
                    ));
                }
                Err(_) => sleep(ASK_AGAIN).await,
            }
        }
    }

    async fn return_address(&mut self, why: Option<&str>, deadline: Instant) -> Result<(), String> {
        let mut called_off = why.is_none();
        let mut attempts = 0;
        let mut last = String::new();

        let home = self.places.owner_site.clone();
        loop {
            match self.refresh_status().await {
                Err(error) => last = error,
                // Another drill has started and is now responsible for the address.
                Ok(()) if self.newest.drill.is_some_and(|drill| drill != self.drill()) => {
                    return Err("another drill runs: the address was not moved back".to_owned());
                }
                Ok(()) if self.newest.cluster.moving => {
                    if !called_off {
                        called_off = true;
                        self.record_action("cancelling the move".to_owned());
                        let off =
                            timeout(ASK_MAX, self.live.cancel_move(why.unwrap_or_default())).await;
                        if let Ok(Err(error)) = off {
                            self.record_action(format!("cannot cancel the move: {error}"));
                        }
                    }
                    "a move is in progress".clone_into(&mut last);
                }
                Ok(()) if self.owner_site() == Some(&home) => return Ok(()),
                Ok(()) => match self.live.plan(&home).await {
                    Ok(plan) if plan.refusal.is_none() => {
                        attempts += 1;
                        self.record_action(format!("switchover to {home}"));
                        self.abort_monitor.requests_move();
                        if let Err(error) = self.live.switchover(&home).await {
                            last = error.to_string();
                        }
                    }
                    Ok(plan) => last = plan.refusal.unwrap_or_default(),
                    Err(error) => last = error.to_string(),
                },
            }

            if now() >= deadline || attempts > RETURNS_MAX {
                return Err(format!(
                    "the address is not back at {home} ({last}); `twinsite switchover --to \
                     {home}` moves it"
                ));
            }
            sleep(BACK_POLL).await;
        }
    }
}

/// Maximum number of requests to move the address back. An aborted move is requested again.
const RETURNS_MAX: u32 = 5;
