//! The sequence of a run: steps, return phase and report.

use super::health::wait_healthy;
use super::run::{QUIET_BEFORE, Run, TEND_EVERY};
use super::{EngineError, hosts};
use crate::lab::Prober;
use crate::layout::Layout;
use crate::provider::LabProvider;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use twinsite_drill::audit::{self, Audit};
use twinsite_drill::check::Check;
use twinsite_drill::cluster_api::{ClusterStatus, DrillEvent};
use twinsite_drill::measure::announced::SettledPeriod;
use twinsite_drill::measure::hosts::{Period, find as who_answered};
use twinsite_drill::measure::{Kind, Recording, gap};
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::report::{RunReport, TimelineEntry};
use twinsite_drill::report::{phases, spans};
use twinsite_drill::scenario::topology::NetworkMode;
use twinsite_drill::scenario::{Condition, ReturnMethod};
use twinsite_drill::time::{since, wall_now, whole_ms};
use twinsite_model::{SiteName, WallTime};

/// How long after the end of a move the last instance may take to announce the right address.
const ANNOUNCE_GRACE: Duration = Duration::from_millis(500);
/// How long clients continue after the return phase, so that the audit also covers the healed
/// cluster.
const HEALED_HOLD: Duration = Duration::from_millis(1_500);

fn gaps(ground: NetworkMode, seen: &Recording, from: Instant, to: Instant) -> super::GapMs {
    let lasts = |gap: Option<Period>| gap.map(|gap| gap.lasts());
    let connections = lasts(gap::http(&seen.answers, Kind::NewConnection, from, to));
    let keep_alive = lasts(gap::http(&seen.answers, Kind::KeepAlive, from, to));
    let http = match ground {
        NetworkMode::Loopback => connections.max(keep_alive),
        // On a connection to a silent host, the wait depends on the client's kernel. It retransmits
        // with exponential backoff and only then learns that another host has the address.
        NetworkMode::Lab => connections,
    };
    super::GapMs {
        http: http.map(whole_ms),
        keep_alive: keep_alive.map(whole_ms),
        websocket: lasts(gap::websocket(&seen.answers, from, to)).map(whole_ms),
        own: None,
    }
}

fn timeline(
    layout: &Layout,
    seen: &Recording,
    fault: Instant,
    fault_wall: WallTime,
    actions: &[(Instant, String)],
    journal: &[DrillEvent],
) -> Vec<TimelineEntry> {
    let mut entries = Vec::new();
    for (at, what) in actions {
        entries.push(TimelineEntry {
            at_ms: since(fault, *at),
            source: "drill".into(),
            what: what.clone(),
        });
    }

    let name = |id| {
        let node = layout.nodes.iter().find(|node| node.id == id);
        node.map_or_else(|| format!("node {id}"), |node| node.name.to_string())
    };
    for item in journal {
        if let Some(what) = phases::describe_event(&item.event, name) {
            let at_ms = item.at.0.cast_signed() - fault_wall.0.cast_signed();
            entries.push(TimelineEntry {
                at_ms,
                source: "cluster".into(),
                what,
            });
        }
    }

    for (at, what) in phases::owner_response_lines(&seen.answers, fault) {
        entries.push(TimelineEntry {
            at_ms: since(fault, at),
            source: "clients".into(),
            what,
        });
    }
    entries.sort_by_key(|entry| entry.at_ms);
    entries
}

impl Run<'_> {
    /// Executes the steps, checks the outcome, restores the cluster and audits the run.
    pub(super) async fn perform(mut self, number: u32) -> Result<(RunReport, Audit), EngineError> {
        let began = Instant::now();
        // Wait long enough before the first step to see the instances' undisturbed announcements.
        self.pause(QUIET_BEFORE).await;
        let fault = Instant::now();
        let fault_wall = wall_now();
        self.perform_steps().await;

        if !self.is_aborted() {
            self.report_progress("waiting for the cluster to settle");
        }
        let settle = self.scenario.observe.settle.in_timing(&self.timing);
        self.wait_settled(settle).await;
        let settled_at = Instant::now();
        self.pause(self.scenario.observe.hold.0).await;
        let observed_at = Instant::now();
        let after = self.status().await;
        let mut events = self.events_until(after.as_ref()).await;
        let aborted = self.is_aborted();
        if aborted {
            self.record_action("aborted".to_owned());
        }
        // Only the audit applies to an aborted drill.
        let expectations = if aborted {
            Vec::new()
        } else {
            self.check_outcome(after.as_ref(), &events)
        };
        let settled_site = self.owner_site(after.as_ref());
        let silent_sites = self.sites_without_nodes();
        let seen = self.recorder.recording();
        let own_gap = self.own_gap(&seen, fault, observed_at);

        let mut windows = vec![
            self.window(began, fault, Some(&self.roles.owner_site.clone()), &[]),
            self.window(
                settled_at + ANNOUNCE_GRACE,
                observed_at,
                settled_site.as_ref(),
                &silent_sites,
            ),
        ];
        events.retain(|event| event.at >= fault_wall);
        self.abort = CancellationToken::new();
        let healed_at = self.way_back().await?;
        if let Some(healed_at) = healed_at {
            let healed = self.status().await;
            sleep(HEALED_HOLD).await;
            let site = self.owner_site(healed.as_ref());
            windows.push(self.window(
                healed_at + ANNOUNCE_GRACE,
                Instant::now(),
                site.as_ref(),
                &[],
            ));
        }
        let clients_ended = self.end_clients().await;
        let unserved = self.unserved(Period {
            from: began,
            to: clients_ended,
        });
        let unreported = self.unreported();
        let Self {
            recorder,
            sampler,
            prober,
            journal,
            store,
            layout,
            actions,
            broken,
            before,
            ..
        } = self;
        // Stop the sampler here, so that its last period is in the recording.
        drop(sampler);

        let mut whole = recorder.recording();
        if layout.provider.is_some() {
            // A late provider call may route the address back to the former owner until that is
            // repaired. The two owners are never reachable simultaneously, so only a lasting wrong
            // route is a failure.
            let is_settled = |at: &Instant| {
                windows
                    .iter()
                    .any(|window| (window.from..window.to).contains(at))
            };
            whole.answers.retain(|answer| is_settled(&answer.received));
        }
        let writes = store.map(|store| store.writes()).unwrap_or_default();
        let mut audit = audit::audit(&whole, &journal.items(), &writes, &windows, fault);
        audit.take_unserved(unserved.as_ref(), fault);
        if layout.ground == NetworkMode::Lab {
            audit.take_unreported(unreported.as_ref(), fault);
        }
        let observed = Period {
            from: fault,
            to: observed_at,
        };
        let probing = prober
            .map(Prober::finish)
            .transpose()
            .map_err(super::BackendError::new)?;
        let answering = probing.map(|probing| who_answered(&probing, observed));
        let mut timeline = timeline(&layout, &seen, fault, fault_wall, &actions, &events);
        if let Some(answering) = &answering {
            audit.take_hosts(answering, fault);
            let entry = |(at, what)| TimelineEntry {
                at_ms: since(fault, at),
                source: "probes".into(),
                what,
            };
            timeline.extend(hosts::lines(answering, observed).into_iter().map(entry));
            timeline.sort_by_key(|entry| entry.at_ms);
        }
        let mut spans = spans::of_clients(&seen, observed, |at| since(fault, at));
        spans.phases = phases::spans(&events, fault_wall);
        let report = RunReport {
            run: number,
            gap_ms: super::GapMs {
                own: own_gap,
                ..gaps(layout.ground, &seen, fault, observed_at)
            },
            phases_ms: phases::of(&spans.phases),
            requests: (&seen.requests).into(),
            connects: (&seen.connects).into(),
            attempts: twinsite_drill::report::Attempts::of(&seen.requests, &seen.connects),
            tunnels: gap::tunnels(&seen.tunnels, fault, observed_at).into(),
            logins_lost: seen.logins_lost.len() as u64,
            participants_lost: seen.participants_lost.len() as u64,
            answering: answering.map(|answering| hosts::report(&answering, |at| since(fault, at))),
            owner_before: before
                .owner
                .as_ref()
                .map(|(node, token)| format!("{node} ({token})")),
            owner_after: after
                .as_ref()
                .and_then(|after| after.owner.as_ref())
                .map(|(n, t)| format!("{n} ({t})")),
            expectations,
            broken,
            // Set by the caller, which monitors the machine.
            machine_stalled_ms: None,
            aborted,
            spans,
            timeline,
            // Set by the caller, from the backend.
            logs: Vec::new(),
        };
        Ok((report, audit))
    }

    async fn wait_settled(&mut self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        for condition in [
            Condition::Answering,
            Condition::MovesEnded,
            Condition::ParticipantsBack,
        ] {
            let left = deadline.saturating_duration_since(Instant::now());
            if !self.wait(condition, left).await && !self.is_aborted() {
                self.broken.push(format!(
                    "condition not met within {timeout:?} after the last step: {}",
                    condition.as_str()
                ));
            }
        }
        self.wait_announced(deadline.saturating_duration_since(Instant::now()))
            .await;
    }

    /// Waits for correct announcements if a provider routes the address. Nodes learn the route by
    /// polling, and instances learn it from the nodes.
    async fn wait_announced(&mut self, timeout: Duration) {
        if self.backend.provider().is_none() {
            return;
        }

        let deadline = Instant::now() + timeout;
        loop {
            let status = self.status().await;
            let site = self.owner_site(status.as_ref());
            let silent = self.sites_without_nodes();
            let now = Instant::now();
            let expected = self.window(now, now, site.as_ref(), &silent).expected;
            let last = self.recorder.announced_last(expected.keys());
            if expected
                .iter()
                .all(|(name, address)| last.get(name) == Some(&Some(*address)))
            {
                return;
            }

            if now >= deadline || self.is_aborted() {
                return; // the audit reports it
            }
            self.pause(TEND_EVERY).await;
        }
    }

    /// Returns the longest time in which no new connection got a response, minus the time in which
    /// the provider was busy.
    fn own_gap(&self, seen: &Recording, from: Instant, to: Instant) -> Option<u64> {
        let provider = self.backend.provider()?;
        let gap = gap::http(&seen.answers, Kind::NewConnection, from, to)?;
        Some(whole_ms(
            gap.lasts().saturating_sub(provider.worked_in(gap)),
        ))
    }

    fn owner_site(&self, status: Option<&ClusterStatus>) -> Option<SiteName> {
        let (owner, _) = status?.owner.as_ref()?;
        Some(self.layout.node(owner)?.site.clone())
    }

    /// Returns the sites without a running node. Their instances get no announcement updates.
    fn sites_without_nodes(&mut self) -> Vec<SiteName> {
        let mut silent = Vec::new();
        for site in &self.layout.sites {
            let mut nodes = self.layout.nodes_at(site);
            if !nodes.any(|node| self.backend.runs(&ProcessName::Node(node.name.clone()))) {
                silent.push(site.clone());
            }
        }
        silent
    }

    fn window(
        &self,
        from: Instant,
        to: Instant,
        owner_site: Option<&SiteName>,
        silent: &[SiteName],
    ) -> SettledPeriod {
        let instances = self
            .layout
            .instances
            .iter()
            .filter(|instance| !silent.contains(&instance.site));
        let expected = instances
            .map(|instance| {
                (
                    instance.name.clone(),
                    self.layout.announced(&instance.site, owner_site),
                )
            })
            .collect();

        SettledPeriod {
            from,
            to: to.max(from),
            expected,
        }
    }

    /// Restores the cluster. Returns the time since which it is healthy, or `None` if it was
    /// rebuilt.
    pub(super) async fn way_back(&mut self) -> Result<Option<Instant>, EngineError> {
        self.report_progress("returning to the initial state");
        let timeout = self.scenario.way_back.within.in_timing(&self.timing);
        if self.scenario.way_back.by == ReturnMethod::Rebuild {
            self.rebuild().await?;
            return Ok(None);
        }

        self.backend.mend()?;
        for process in self.backend.processes() {
            self.backend.thaw(&process)?;
            self.backend.start(&process)?;
        }

        let healed = match self.backend.wait_healthy(timeout).await {
            Ok(()) => self.wait_restored(timeout).await,
            Err(error) => Err(error.into()),
        };
        if let Err(error) = healed {
            // Report this as a failure of the run, and give the next run a new cluster.
            self.broken
                .push(format!("the cluster did not recover: {error}"));
            self.rebuild().await?;
            return Ok(None);
        }

        if !self.wait(Condition::ParticipantsBack, timeout).await {
            self.broken
                .push("not all participants reconnected after the return".to_owned());
        }
        self.wait_announced(timeout).await;
        Ok(Some(Instant::now()))
    }

    /// Reverts changes to Redis and the specification, and waits until the cluster is healthy.
    async fn wait_restored(&mut self, timeout: Duration) -> Result<(), EngineError> {
        if self.redis_refuses {
            self.backend.set_redis_replica(false).await?;
        }
        wait_healthy(self.backend, self.api, timeout).await?;
        if let Some(spec) = self.spec_before.take() {
            self.call_with_retry(|api| api.apply(&spec)).await?;
        }
        self.forget_excuses();
        Ok(())
    }

    /// Stops the clients if they are running. Returns the time when they stopped.
    async fn end_clients(&mut self) -> Instant {
        self.record_conditions();
        let ended = *self.clients_ended.get_or_insert_with(Instant::now);
        self.load.stop().await;
        ended
    }

    /// Builds a new cluster. Stops all observers first, because the new tokens start low and would
    /// look like a regression.
    async fn rebuild(&mut self) -> Result<(), EngineError> {
        self.end_clients().await;
        if let Some(prober) = &self.prober {
            prober.stop();
        }
        self.journal.close();
        if let Some(store) = &self.store {
            store.close();
        }
        self.backend.rebuild().await.map_err(EngineError::from)
    }

    /// Returns the run's events. Missing ones fail the run, because they may include a move.
    async fn events_until(&mut self, after: Option<&ClusterStatus>) -> Vec<DrillEvent> {
        let Some(after) = after else {
            return self.journal.items();
        };

        let events = self.journal.items_until(self.api, &self.before, after);
        events.await.unwrap_or_else(|error| {
            self.broken
                .push(format!("cannot count the cluster's moves: {error}"));
            self.journal.items()
        })
    }

    fn check_outcome(
        &mut self,
        after: Option<&ClusterStatus>,
        events: &[DrillEvent],
    ) -> Vec<Check> {
        let Some(after) = after else {
            self.broken
                .push("cannot query the cluster for its final state".to_owned());
            return Vec::new();
        };

        let moves = twinsite_drill::report::verdict::moves(events);
        let mut checks = twinsite_drill::report::verdict::expectations(
            &self.scenario.expect,
            |node| self.layout.node(node).map(|node| &node.site),
            &self.before,
            after,
            &self.roles.other_site,
            moves,
        );

        if let Some((calls, over_limit)) = self.backend.provider().map(LabProvider::calls) {
            let line = format!(
                "{over_limit} of {calls} provider calls so far broke a rate limit or hit a \
                 login block"
            );
            checks.push(Check {
                name: "provider_limits".into(),
                holds: over_limit == 0,
                line,
            });
        }

        self.broken.extend(
            checks
                .iter()
                .filter(|check| !check.holds)
                .map(|check| check.line.clone()),
        );
        checks
    }
}
