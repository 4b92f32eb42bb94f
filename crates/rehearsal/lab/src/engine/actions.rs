//! Executes the steps of a scenario.

use super::run::Run;
use crate::provider::LabProvider;
use crate::wan::LinkShape;
use futures_util::future::BoxFuture;
use std::fmt::{self, Write as _};
use std::time::{Duration, Instant};
use tokio::time::sleep;
use twinsite_drill::cluster_api::{ClusterApi, ClusterApiError};
use twinsite_drill::interpreter::{Interruption, StepExecutor, run_steps};
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::{
    Action, Condition, MoveDestination, NodeTarget, Processes, RecoveryStep, SiteTarget, SpecChange,
};
use twinsite_model::spec::NodeKind;
use twinsite_model::{NodeName, SiteName};

/// How long each node of a rolling restart may take to be healthy again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a retryable request is retried, and the interval between attempts.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// A step failed. The drill continues with its return phase.
pub(super) struct StepError(pub(super) String);

impl From<ClusterApiError> for StepError {
    fn from(error: ClusterApiError) -> Self {
        Self(error.to_string())
    }
}

impl From<super::BackendError> for StepError {
    fn from(error: super::BackendError) -> Self {
        Self(error.to_string())
    }
}

impl StepExecutor for Run<'_> {
    type Abort = ();

    fn begin_step(&mut self, number: usize) {
        self.step = Some((number, self.scenario.steps().count()));
    }

    async fn delay(&mut self, duration: Duration) -> Result<(), ()> {
        self.pause(duration).await;
        if self.is_aborted() { Err(()) } else { Ok(()) }
    }

    async fn execute(&mut self, action: &Action) -> Result<(), Interruption<()>> {
        self.record_conditions();
        let done = self.perform_action(action).await;
        self.record_conditions_after(action);
        done.map_err(|StepError(why)| Interruption::Failed(why))
    }
}

impl<'a> Run<'a> {
    /// Sends a request and retries it, as an operator would, while the leader changes or another
    /// operation comes first. Supervision continues meanwhile, because the response may depend on a
    /// restarted process.
    pub(super) async fn call_with_retry<'b, T>(
        &mut self,
        what: impl Fn(&'b dyn ClusterApi) -> BoxFuture<'b, Result<T, ClusterApiError>>,
    ) -> Result<T, ClusterApiError>
    where
        'a: 'b,
    {
        let deadline = Instant::now() + ASK_TIMEOUT;
        loop {
            match self.await_supervised(what(self.api)).await {
                Err(error) if error.retryable && !error.forbidden && Instant::now() < deadline => {
                    sleep(ASK_AGAIN).await;
                }
                answer => return answer,
            }
        }
    }

    /// Executes the steps until one fails.
    pub(super) async fn perform_steps(&mut self) {
        let timing = self.timing;
        if let Err(Interruption::Failed(why)) = run_steps(self.scenario, &timing, self).await
            && !self.is_aborted()
        {
            self.broken.push(why);
        }
        self.step = None;
    }

    pub(super) fn record_action(&mut self, what: String) {
        self.report_progress(&what);
        self.actions.push((Instant::now(), what));
    }

    async fn perform_action(&mut self, action: &Action) -> Result<(), StepError> {
        match action {
            Action::Kill(processes) => {
                let processes = self.hit(processes).await;
                self.record_action(format!("kill -9: {}", list(&processes)));
                self.backend.kill(&processes).await?;
            }
            Action::Freeze(processes) => {
                let processes = self.hit(processes).await;
                self.record_action(format!("SIGSTOP: {}", list(&processes)));
                for process in &processes {
                    self.backend.freeze(process)?;
                }
            }
            Action::Thaw(processes) => {
                let processes = self.resolve(processes).await;
                self.record_action(format!("SIGCONT: {}", list(&processes)));
                for process in &processes {
                    self.backend.thaw(process)?;
                }
            }
            Action::Stop(processes) => {
                let processes = self.hit(processes).await;
                self.record_action(format!("SIGTERM: {}", list(&processes)));
                for process in &processes {
                    self.backend.terminate(process).await?;
                }
            }
            Action::Start(processes) => {
                let processes = self.resolve(processes).await;
                self.record_action(format!("start: {}", list(&processes)));
                for process in &processes {
                    self.backend.start(process)?;
                }
            }
            Action::Redis(action) => self.redis(*action).await?,
            Action::Upstream(upstream) => self.upstream(upstream)?,
            Action::Provider(provider_fault) => {
                self.record_action(format!("provider fault: {provider_fault}"));
                self.provider()?
                    .inject(provider_fault)
                    .map_err(|error| StepError(error.to_string()))?;
            }
            Action::HealProvider => {
                self.record_action("provider faults cleared".to_owned());
                self.provider()?.mend();
            }
            Action::CutHost(hosts) => self.cut_hosts(hosts).await?,
            Action::NetworkFault(fault) => self.break_networks(fault).await?,
            Action::FreezeHost(hosts) => self.freeze_hosts(hosts).await?,
            Action::FlushFirewall(hosts) => self.flush_firewalls(hosts).await?,
            Action::ClosePort(hosts) => self.close_ports(hosts).await?,
            Action::OpenPort(hosts) => self.open_ports(hosts).await?,
            Action::EndCertificate(hosts) => self.end_certificates(hosts).await?,
            Action::FillDisk(hosts) => self.fill_disks(hosts).await?,
            Action::FreeDisk(hosts) => self.free_disks(hosts).await?,
            Action::Cut(cut) => {
                let from = self.roles.site(&cut.from);
                let to = self.roles.site(&cut.to);
                self.record_action(format!("cut: {from} -> {to}"));
                self.cut(&from, &to)?;
            }
            Action::Isolate(site) => self.isolate(site)?,
            Action::Shape(shaping) => {
                let from = self.roles.site(&shaping.from);
                let to = self.roles.site(&shaping.to);
                let shape = LinkShape {
                    cut: self.backend.link(&from, &to).cut,
                    delay: shaping.delay.0,
                    jitter: shaping.jitter.0,
                    rate: shaping.rate,
                    loss: shaping.loss_percent,
                };
                self.record_action(format!("{from} -> {to}: {shape}"));
                self.backend.set_link(&from, &to, shape)?;
            }
            Action::HealLinks => {
                self.record_action("all links restored".to_owned());
                self.backend.heal_links()?;
            }
            Action::Switchover(destination) => {
                let to = self.roles.site(&destination.to);
                self.record_action(format!("switchover to {to}"));
                let begun = self.call_with_retry(|api| api.switchover(&to)).await;
                self.as_wanted(destination, begun)?;
            }
            Action::Failover(destination) => {
                let to = self.roles.site(&destination.to);
                self.record_action(format!("failover to {to}"));
                let begun = self.call_with_retry(|api| api.failover(&to)).await;
                self.as_wanted(destination, begun)?;
            }
            Action::Pause(duration) => {
                self.record_action(format!("pause for {duration}"));
                self.call_with_retry(|api| api.pause(duration.0)).await?;
            }
            Action::Resume => {
                self.record_action("resume".to_owned());
                self.call_with_retry(|api| api.resume()).await?;
            }
            Action::ResetBreaker => {
                self.record_action("the breaker is closed".to_owned());
                self.call_with_retry(|api| api.reset_breaker()).await?;
            }
            Action::Lead(leadership) => self.lead(&leadership.to).await?,
            Action::Apply(change) => self.apply(change).await?,
            Action::Rollback => self.roll_back().await?,
            Action::Recover(recover) => self.recover(recover).await?,
            Action::RestartRolling => self.restart_rolling().await?,
            Action::Wait(wait) => {
                let timeout = wait.within.in_timing(&self.timing);
                self.report_progress(&format!("waiting until {}", wait.until.as_str()));
                if !self.wait(wait.until, timeout).await {
                    return Err(StepError(format!(
                        "condition not met within {timeout:?}: {}",
                        wait.until.as_str()
                    )));
                }
            }
            // The scenario's validation has already rejected this.
            Action::Repeat(_) => {
                return Err(StepError("a repeat step cannot be nested".to_owned()));
            }
        }
        Ok(())
    }

    fn provider(&self) -> Result<&LabProvider, StepError> {
        self.backend
            .provider()
            .ok_or_else(|| StepError("no provider routes the floating address".to_owned()))
    }

    /// Checks that a move was started or refused, as the scenario expects.
    fn as_wanted(
        &mut self,
        destination: &MoveDestination,
        begun: Result<(), ClusterApiError>,
    ) -> Result<(), StepError> {
        match begun {
            Ok(()) if destination.refused => Err(StepError(
                "the move was accepted, but a refusal was expected".to_owned(),
            )),
            Err(error) if destination.refused && (error.forbidden || error.no_candidate) => {
                self.record_action(format!("refused: {error}"));
                Ok(())
            }
            begun => Ok(begun?),
        }
    }

    /// Transfers the leadership to a voter among `to` that is not the leader. Has no effect if
    /// there is none.
    async fn lead(&mut self, to: &NodeTarget) -> Result<(), StepError> {
        let leader = self.status().await.and_then(|status| status.leader);
        let others = self.roles.nodes(to);
        let votes = |name: &&NodeName| self.layout.node(name).is_some_and(|node| node.kind.votes());
        let next = others
            .iter()
            .filter(votes)
            .find(|name| Some(*name) != leader.as_ref())
            .cloned();
        let Some(next) = next else {
            self.record_action(format!("{to} already leads"));
            return Ok(());
        };

        self.record_action(format!("leadership to {next}"));
        self.call_with_retry(|api| api.lead(&next)).await?;
        let deadline = Instant::now() + ASK_TIMEOUT;
        while self
            .status()
            .await
            .and_then(|status| status.leader)
            .as_ref()
            != Some(&next)
        {
            if Instant::now() >= deadline {
                return Err(StepError(format!(
                    "{next} does not lead after {ASK_TIMEOUT:?}"
                )));
            }
            sleep(ASK_AGAIN).await;
        }

        Ok(())
    }

    /// Changes the specification as an operator would: reads it, edits it and applies it.
    async fn apply(&mut self, change: &SpecChange) -> Result<(), StepError> {
        self.record_action("apply a changed specification".to_owned());
        let before = self.call_with_retry(|api| api.spec()).await?;
        let spec = change.applied_to(&before);
        self.call_with_retry(|api| api.apply(&spec)).await?;
        self.spec_before.get_or_insert_with(|| before.clone());
        self.spec_of_rollback = Some(before);
        Ok(())
    }

    /// Reverts the last change of the specification, as an operator would.
    async fn roll_back(&mut self) -> Result<(), StepError> {
        self.record_action("roll back the specification".to_owned());
        let before = self.spec_of_rollback.take();
        let before = before.ok_or_else(|| {
            StepError("cannot roll back: no specification was applied before".to_owned())
        })?;
        self.call_with_retry(|api| api.apply(&before)).await?;
        Ok(())
    }

    async fn resolve(&mut self, processes: &Processes) -> Vec<ProcessName> {
        // Without a quorum, the last known roles apply.
        self.status().await;
        self.roles.processes(processes, &self.recorder.tunnels())
    }

    pub(super) async fn hit(&mut self, processes: &Processes) -> Vec<ProcessName> {
        let processes = self.resolve(processes).await;
        self.roles.hit(&processes);
        processes
    }

    fn cut(&mut self, from: &SiteName, to: &SiteName) -> Result<(), super::BackendError> {
        let shape = self.backend.link(from, to);
        self.backend
            .set_link(from, to, LinkShape { cut: true, ..shape })
    }

    fn isolate(&mut self, site: &SiteTarget) -> Result<(), StepError> {
        let site = self.roles.site(site);
        self.record_action(format!("cut: {site} from all other sites"));
        let others: Vec<_> = self
            .layout
            .sites
            .iter()
            .filter(|other| **other != site)
            .cloned()
            .collect();
        for other in others {
            self.cut(&site, &other)?;
            self.cut(&other, &site)?;
        }
        Ok(())
    }

    /// Recovers from a permanent loss of quorum as an operator would. Stops the remaining nodes and
    /// makes one survivor the cluster.
    async fn recover(&mut self, recover: &RecoveryStep) -> Result<(), StepError> {
        let candidates = self.roles.nodes(&recover.on);
        let may_own = |name: &&NodeName| {
            self.layout
                .node(name)
                .is_some_and(|node| node.kind.may_own())
        };

        let survivor = candidates.iter().find(may_own).cloned();
        let survivor = survivor.ok_or_else(|| {
            StepError(format!(
                "{}: none of these nodes may own the address",
                recover.on
            ))
        })?;
        for node in candidates {
            self.backend.terminate(&ProcessName::Node(node)).await?;
        }

        let voters = self
            .layout
            .nodes
            .iter()
            .filter(|node| node.kind != NodeKind::Edge);
        let lost: Vec<_> = voters
            .map(|node| node.name.clone())
            .filter(|name| *name != survivor)
            .collect();

        self.record_action(format!("forced recovery on {survivor}"));
        self.backend
            .recover(&survivor, &lost, recover.attest_power_off)
            .await?;
        self.record_action(format!("start: {survivor}"));
        self.backend.start(&ProcessName::Node(survivor))?;
        Ok(())
    }

    /// Restarts followers first, then the leader, and the owner last, so that each role changes
    /// only once.
    async fn restart_rolling(&mut self) -> Result<(), StepError> {
        let status = self.api.status().await?;
        let owner = status.owner.map(|(owner, _)| owner);
        let mut nodes: Vec<_> = self
            .layout
            .nodes
            .iter()
            .map(|node| node.name.clone())
            .collect();
        nodes.sort_by_key(|node| {
            (
                Some(node) == owner.as_ref(),
                Some(node) == status.leader.as_ref(),
            )
        });

        for node in nodes {
            let processes = [
                ProcessName::Node(node.clone()),
                ProcessName::Guardian(node.clone()),
            ];
            self.record_action(format!("restart: {node}"));
            self.roles.hit(&processes);
            for process in &processes {
                self.backend.terminate(process).await?;
            }
            for process in processes.iter().rev() {
                self.backend.start(process)?;
            }

            if !self.wait(Condition::Healthy, RESTART_TIMEOUT).await {
                return Err(StepError(format!(
                    "not healthy within {RESTART_TIMEOUT:?} after the restart of {node}"
                )));
            }
        }
        Ok(())
    }
}

/// Joins names with commas.
pub(super) fn list(names: &[impl fmt::Display]) -> String {
    let mut text = String::new();
    for (index, name) in names.iter().enumerate() {
        // Writing to a string cannot fail.
        let _ = write!(text, "{}{name}", if index > 0 { ", " } else { "" });
    }
    text
}
