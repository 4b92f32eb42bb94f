//! Derives decisions from the current evidence. The evaluation runs after every input, and
//! schedules a wake-up for decisions that are not due yet.
//!
//! A new leader has *settled* once every live node has had time to report.

use crate::controller::{Controller, EvaluationScope};
use crate::duties::application::{self, ApplicationDecision};
use crate::duties::leadership::TransferDecision;
use crate::duties::long_leases;
use crate::duties::memory::DutyMemory;
use crate::duties::{drills, format, longer_leases, pause, rooms, writers};
use crate::evidence::leader_term::{FailedTask, Subject};
use crate::evidence::long_leases::{leased_sites, may_hide_all_clients, needed_sites};
use crate::evidence::view::View;
use crate::evidence::{callers, grade, site_health};
use crate::feedback::notice::{Alarm, Notice};
use crate::feedback::{alarms, certificates, problems};
use crate::input::ControllerEffect;
use crate::moves::placement::{self, PlacementDecision};
use crate::moves::spare::{self, SpareDecision};
use crate::moves::{journal, provider_calls, results, withdrawal};
use crate::redis;
use crate::report::report_freshness;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{BootTime, ClusterSpec, Command, DisabledRule, State, Verdict, WallTime};

impl Controller {
    /// Re-evaluates everything in the affected scope, and schedules the next tick. Does nothing on
    /// a follower.
    ///
    /// Routine reports and an owner's own release have the scope `Addresses`, and skip the periodic
    /// duties. Each tick has the scope `Everything`, and so runs them.
    pub(crate) fn decide(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        affected: &EvaluationScope,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let (Some(spec), Some(_)) = (&state.spec, &self.leader_term) else {
            return;
        };

        let mut pass = EvaluationPass {
            controller: self,
            now,
            wall,
            state,
            spec,
            effects,
            wake: None,
        };
        let is_affected = !matches!(affected, EvaluationScope::Nothing);
        let is_uncallable = is_affected
            && pass
                .view()
                .is_some_and(|view| callers::is_leader_uncallable(&view));
        if is_affected && !state.awaits_raise() {
            // This comes first, so that the state has the end of an outage when its move ends.
            pass.measure_outages();
        }

        match affected {
            EvaluationScope::Nothing => {}
            // Healthy nodes look dead to such a leader, so it only hands over.
            _ if is_uncallable => pass.place_leadership(),
            // No other decision knows the rules of an old format.
            _ if state.awaits_raise() => {
                pass.raise_format();
                pass.update_alarms();
            }
            EvaluationScope::Addresses(seen) => {
                for ip in spec.floating_ips.with_spares() {
                    let moving = state
                        .floating_ips
                        .get(&ip.name)
                        .is_some_and(|ip| ip.operation.is_some());
                    // A running move also waits for facts beyond its address, such as the media
                    // addresses that the meeting servers announce to clients.
                    if moving || seen.contains(&ip.name) {
                        pass.place_address(ip);
                        pass.reconcile_routing(ip);
                    }
                }

                pass.withdraw_addresses();
                pass.choose_redis_primary();
                pass.propose_verdicts();
                pass.choose_writers();
                pass.place_application();
                pass.manage_long_leases();
            }
            EvaluationScope::Everything => {
                for ip in spec.floating_ips.with_spares() {
                    pass.place_address(ip);
                    pass.reconcile_routing(ip);
                }
                pass.withdraw_addresses();
                pass.choose_redis_primary();
                pass.propose_verdicts();
                pass.choose_writers();
                pass.place_application();
                pass.manage_long_leases();
                pass.judge_entrances();
                pass.record_late_arrivals();
                pass.raise_format();
                pass.maintain_state();
                pass.update_alarms();
                pass.judge_trial();
                pass.place_leadership();
            }
        }

        let wake = pass.wake;
        self.note_wake(now, matches!(affected, EvaluationScope::Everything), wake);
    }

    /// Updates the wake-up time. A full evaluation replaces it; a partial one can only bring it
    /// forward.
    fn note_wake(&mut self, now: BootTime, everything: bool, wake: Option<BootTime>) {
        let freshness = report_freshness(&self.timing);
        let lost_round = 2 * self.timing.lease;
        let Some(leader_term) = &mut self.leader_term else {
            return;
        };
        if !everything {
            leader_term.wake = earliest([
                leader_term.wake,
                wake,
                leader_term.proposals.next_retry(now),
            ]);
            return;
        }

        // Also wake up when a report goes stale, and in time to abandon a stuck quorum round.
        let stale = leader_term
            .reports
            .all()
            .map(|(at, _)| at + freshness)
            .filter(|at| *at > now)
            .min();
        leader_term.wake = earliest([
            wake,
            stale,
            leader_term.proposals.next_retry(now),
            Some(now + lost_round),
        ]);
    }
}

fn earliest(times: impl IntoIterator<Item = Option<BootTime>>) -> Option<BootTime> {
    times.into_iter().flatten().min()
}

struct EvaluationPass<'a> {
    controller: &'a mut Controller,
    now: BootTime,
    wall: WallTime,
    state: &'a State,
    spec: &'a ClusterSpec,
    effects: &'a mut Vec<ControllerEffect>,
    wake: Option<BootTime>,
}

impl EvaluationPass<'_> {
    fn view(&self) -> Option<View<'_>> {
        self.controller.leader_view(self.now, self.wall, self.state)
    }

    fn view_for_duty(&mut self) -> Option<(View<'_>, &mut DutyMemory)> {
        self.controller
            .view_for_duty(self.now, self.wall, self.state)
    }

    /// Returns the view, unless a proposal on this subject is pending. The outcome of that proposal
    /// causes the next evaluation.
    fn view_unless_busy(&self, subject: &Subject) -> Option<View<'_>> {
        self.view()
            .filter(|view| !view.leader_term.proposals.is_busy(subject))
    }

    fn wake_at(&mut self, at: Option<BootTime>) {
        self.wake = earliest([self.wake, at.filter(|at| *at > self.now)]);
    }

    /// Returns whether the commands were submitted. They are not while the subject is pending or
    /// backs off, or while the cluster's time is being corrected.
    fn propose(&mut self, subject: &Subject, commands: Vec<Command>) -> bool {
        self.controller
            .propose_own(self.now, self.wall, subject, commands, self.effects)
    }

    /// Advances the running move of an address, or decides whether to begin one.
    fn place_address(&mut self, ip: &FloatingIpSpec) {
        let subject = Subject::Journal(ip.name.clone());
        let Some(view) = self.view_unless_busy(&subject) else {
            return;
        };
        if withdrawal::concerns(&view, &ip.name) {
            return; // `withdraw_addresses` first takes the address from its owner.
        }

        if let Some(operation) = view.operation(&ip.name) {
            let next = journal::next(&view, ip, operation);
            self.wake_at(next.wake);
            self.propose(&subject, next.commands);
            return;
        }
        if ip.is_spare() {
            if let SpareDecision::Propose(command) = spare::decide(&view, ip) {
                self.propose(&subject, vec![*command]);
            }
            return;
        }

        let is_rehearsing = || {
            let spare = view.spec.spare_for(ip);
            spare.is_some_and(|spare| view.operation(&spare.name).is_some())
        };
        if DisabledRule::FailoverWaitsForRehearsal.is_seeded() && is_rehearsing() {
            return;
        }

        let placement_decision = placement::decide(&view, ip);
        self.apply_placement(ip, &subject, placement_decision);
    }

    fn reconcile_routing(&mut self, ip: &FloatingIpSpec) {
        if !ip.reach().needs_calls() {
            return;
        }

        self.note_failed_task(ip);
        self.note_named_node(ip);

        let subject = Subject::Routing(ip.name.clone());
        let Some(view) = self.view_unless_busy(&subject) else {
            return;
        };

        let next = provider_calls::next(&view, ip);
        self.wake_at(next.wake);
        if !next.commands.is_empty() {
            self.propose(&subject, next.commands);
        }
    }

    fn note_named_node(&mut self, ip: &FloatingIpSpec) {
        let seen = self.view().filter(|_| ip.is_name());
        let seen = seen.map(|view| (provider_calls::route(&view, &ip.name), view.now));
        if let Some((provider_calls::Route::To(node), now)) = seen
            && let Some(leader_term) = &mut self.controller.leader_term
        {
            let history = leader_term.placement.names.entry(ip.name.clone());
            history.or_default().record(node, now);
        }
    }

    fn note_failed_task(&mut self, ip: &FloatingIpSpec) {
        let task = self.view().and_then(|view| {
            Some(FailedTask {
                call: provider_calls::call_with_failed_task(&view, &ip.name)?,
                token: view.owner(&ip.name)?.token,
                noticed_at: view.now,
            })
        });
        if let (Some(task), Some(leader_term)) = (task, &mut self.controller.leader_term) {
            leader_term.placement.record_failed_task(&ip.name, task);
        }
    }

    fn record_late_arrivals(&mut self) {
        let Some(view) = self.view_unless_busy(&Subject::MoveResults) else {
            return;
        };

        let ips = view.spec.floating_ips.with_spares().iter();
        let commands: Vec<_> = ips
            .filter_map(|ip| results::late_arrival(&view, ip))
            .collect();
        if !commands.is_empty() {
            self.propose(&Subject::MoveResults, commands);
        }
    }

    fn choose_redis_primary(&mut self) {
        let is_down = self
            .view()
            .is_some_and(|view| site_health::is_redis_down(&view));
        if is_down && let Some(leader_term) = &mut self.controller.leader_term {
            leader_term.placement.redis_down_at = Some(self.now);
        }

        let Some(view) = self.view_unless_busy(&Subject::Redis) else {
            return;
        };

        let next = redis::next(&view);
        self.wake_at(next.wake);
        if !next.commands.is_empty() {
            self.propose(&Subject::Redis, next.commands);
        }
    }

    /// Decides which server each route with `primary_only` uses.
    fn choose_writers(&mut self) {
        let Some(view) = self.view_unless_busy(&Subject::Writers) else {
            return;
        };

        let commands = writers::commands(&view);
        if !commands.is_empty() {
            self.propose(&Subject::Writers, commands);
        }
    }

    /// Decides at which site an application with `policy.one_site` runs.
    fn place_application(&mut self) {
        let Some(view) = self.view_unless_busy(&Subject::Application) else {
            return;
        };

        let mut worse_since = None;
        match application::decide(&view, self.controller.duties.application_worse_since) {
            ApplicationDecision::Stay => {}
            ApplicationDecision::Wait { since, until } => {
                worse_since = Some(since);
                self.wake_at(Some(until));
            }
            ApplicationDecision::Move(command) => {
                self.propose(&Subject::Application, vec![*command]);
            }
        }

        self.controller.duties.application_worse_since = worse_since;
    }

    fn manage_long_leases(&mut self) {
        let Some(view) = self.view() else { return };
        let (leased, needed) = (leased_sites(&view), needed_sites(&view));
        if let Some(leader_term) = &mut self.controller.leader_term {
            leader_term.placement.record_leased_sites(self.now, leased);
            if let Some(needed) = needed {
                leader_term.placement.record_needed_sites(self.now, needed);
            }
        }

        let Some(view) = self.view_unless_busy(&Subject::LongLeases) else {
            return;
        };
        // The primary Redis comes to the owner's site before the grant.
        if view.leader_term.proposals.is_busy(&Subject::Redis) {
            return;
        }

        let commands = long_leases::commands(&view);
        if !commands.is_empty() {
            self.propose(&Subject::LongLeases, commands);
        }
    }

    /// Withdraws addresses that are held but no longer wanted.
    fn withdraw_addresses(&mut self) {
        let Some(view) = self.view() else { return };
        let due: Vec<_> = withdrawal::due(&view)
            .map(|(ip, entry)| {
                (
                    Subject::Journal(ip.clone()),
                    withdrawal::next(&view, ip, entry),
                )
            })
            .collect();
        for (subject, next) in due {
            self.wake_at(next.wake);
            if !next.commands.is_empty() {
                self.propose(&subject, next.commands);
            }
        }
    }

    /// Begins a decided move, tells operators about a blocked move, or schedules the next decision.
    /// With `observe_only`, a decided move causes only a notice.
    fn apply_placement(
        &mut self,
        ip: &FloatingIpSpec,
        subject: &Subject,
        placement_decision: PlacementDecision,
    ) {
        let owner = self.state.owner(&ip.name);
        match placement_decision {
            PlacementDecision::Stay { until } => {
                self.wake_at(Some(until));
                if let Some(leader_term) = &mut self.controller.leader_term {
                    // The need for a move has ended, so operators hear of the next one even if its
                    // notice is the same.
                    leader_term.placement.clear_notice(&ip.name);
                }
            }
            PlacementDecision::Wait { until, .. } => self.wake_at(Some(until)),
            PlacementDecision::Move(wanted) => {
                let decision = wanted.decision(ip, owner);
                if self.spec.policy.observe_only {
                    self.notify_once(ip, format!("{decision:?}"), Notice::WouldHave(decision));
                    return;
                }

                let Some(view) = self.view() else { return };
                let command = wanted.command(&view, ip, owner, Vec::new());
                let is_proposed = self.propose(subject, vec![command]);
                if is_proposed {
                    self.effects
                        .push(ControllerEffect::Notice(Notice::Decided(decision)));
                }
            }
            PlacementDecision::Blocked(blocked) => {
                // Every evaluation finds the move blocked again, so operators get another notice
                // only if this key changes.
                let notice_key = format!(
                    "{:?} {:?} {:?}",
                    blocked.cause.reason,
                    failing(&blocked.rules),
                    blocked.unfit
                );
                let notice = Notice::Blocked {
                    ip: ip.name.clone(),
                    reason: blocked.cause.reason,
                    rules: blocked.rules,
                    unfit: blocked.unfit,
                };
                self.notify_once(ip, notice_key, notice);

                // A breaker or a pause ends by wall-clock time, without any input, so poll.
                self.wake_at(Some(self.now + BLOCKED_RETRY_INTERVAL));
            }
        }
    }

    fn notify_once(&mut self, ip: &FloatingIpSpec, what: String, notice: Notice) {
        let new = self
            .controller
            .leader_term
            .as_mut()
            .is_some_and(|leader_term| leader_term.placement.record_notice(&ip.name, what));
        if new {
            self.effects.push(ControllerEffect::Notice(notice));
        }
    }

    /// Proposes the verdicts that differ from the committed ones. A new leader first waits for all
    /// reports.
    fn propose_verdicts(&mut self) {
        let Some(view) = self.view() else { return };
        if may_hide_all_clients(&view) {
            return;
        }

        // A closed address refuses its clients, so its receiver does not count.
        let open = view
            .spec
            .service_ips()
            .filter(|ip| view.state.closure(&ip.name).is_none());
        let receivers = open.filter_map(|ip| provider_calls::receiver(&view, ip));
        let observers = view.voting_observers(receivers);
        // Only the nodes that serve clients probe the upstreams. Without this wait, the first of
        // them to report would decide alone.
        if let Some(until) = view.awaits_first_reports(view.serving_nodes()) {
            self.wake_at(Some(until));
            return;
        }

        if !view
            .leader_term
            .proposals
            .may_propose(self.now, &Subject::Verdicts)
        {
            return;
        }

        // `health_votes.due` consumes the record of changed votes, so it runs only when a proposal
        // is possible.
        let due = {
            let controller = &mut *self.controller;
            let index = &controller.index;
            let state = self.state;
            let spec = self.spec;
            let Some(leader_term) = &mut controller.leader_term else {
                return;
            };

            let committed_verdict = |upstream: &twinsite_model::UpstreamName| {
                index.upstream_site(upstream)?;
                Some(
                    state
                        .verdicts
                        .get(upstream)
                        .map_or(Verdict::Unknown, |record| record.health),
                )
            };
            let name = |node| {
                index
                    .node(spec, node)
                    .map_or_else(|| format!("node {node}"), |n| n.name.to_string())
            };
            leader_term
                .health_votes
                .due(self.now, &observers, committed_verdict, name)
        };

        if !due.is_empty() {
            self.propose(
                &Subject::Verdicts,
                vec![Command::SetVerdicts { verdicts: due }],
            );
        }
    }

    fn raise_format(&mut self) {
        if let Some((subject, command)) = self.view().and_then(|view| format::upgrade(&view)) {
            self.propose(&subject, vec![command]);
        }
    }

    /// Maintains pauses, drills, the lease bound and rooms, and resolves revocations with an unknown
    /// outcome.
    fn maintain_state(&mut self) {
        let Some(view) = self.view() else { return };
        let wakes = [pause::wake(&view), drills::wake(&view)];
        let ends = pause::expiry(&view)
            .into_iter()
            .chain(drills::expiry(&view));
        let due: Vec<_> = ends.chain(longer_leases::expiry(&view)).collect();

        let barrier = view.leader_term.needs_barrier().then(barrier);
        for wake in wakes {
            self.wake_at(wake);
        }
        for (subject, command) in due.into_iter().chain(barrier) {
            self.propose(&subject, vec![command]);
        }
        self.rooms();
    }

    fn rooms(&mut self) {
        let Some(view) = self.view() else { return };
        let Some(interval) = rooms::interval(&view) else {
            return;
        };

        let next = self.controller.duties.rooms_maintained_at + interval;
        if self.now < next {
            self.wake_at(Some(next));
            return;
        }

        let commands: Vec<_> = rooms::commands(&view)
            .into_iter()
            .map(|(_, command)| command)
            .collect();
        self.controller.duties.rooms_maintained_at = self.now;
        if let Some(leader_term) = &mut self.controller.leader_term {
            leader_term.rooms_in_use.clear(); // Rooms in use will be reported again.
        }
        self.wake_at(Some(self.now + interval));
        if !commands.is_empty() {
            self.propose(&Subject::Rooms, commands);
        }
    }

    /// Raises alarms for persistent conditions, clears those that have ended, and samples the
    /// grades at the same pace. A new leader first settles, because missing reports would look like
    /// failures.
    fn update_alarms(&mut self) {
        let Some(view) = self.view() else { return };
        if !view.settled() {
            let settled = view.settled_at();
            self.wake_at(Some(settled));
            return;
        }

        // A condition must last for `delay` to raise its alarm, and is sampled four times
        // meanwhile.
        let delay = alarms::delay(&view);
        let interval = delay / 4;
        if let Some(evaluated_at) = view.leader_term.alarms.evaluated_at
            && self.now < evaluated_at + interval
        {
            self.wake_at(Some(evaluated_at + interval));
            return;
        }

        self.sample_proofs();
        let Some(view) = self.view() else { return };
        let conditions = self.alarm_conditions(&view);
        self.sample_grades();

        // The former leader's alarms have stood in until this term's first evaluation. Those whose
        // conditions still hold are raised without the delay.
        let inherited = std::mem::take(&mut self.controller.inherited_alarms);
        let Some(leader_term) = &mut self.controller.leader_term else {
            return;
        };

        let notices = leader_term
            .alarms
            .update(self.now, conditions, delay, &inherited);

        self.effects
            .extend(notices.into_iter().map(ControllerEffect::Notice));
        self.wake_at(Some(self.now + interval));
    }

    /// Returns the conditions for which an alarm may be raised, or stays raised.
    fn alarm_conditions(&self, view: &View<'_>) -> BTreeSet<Alarm> {
        let mut conditions = alarms::conditions(view, self.controller.me);
        // Every result of `alarms::conditions` also forbids drills. These alarms should not, so
        // they are added only here.
        conditions.extend(certificates::alarm(view));
        conditions.extend(certificates::order_alarms(view));
        conditions.extend(alarms::kept_during_moves(view));
        for expected in problems::conditions_before_start(view, self.controller.me) {
            conditions.remove(&expected);
        }
        if !alarms::hears_majority(view, self.controller.me) {
            // The other voters may have another leader, and this node's state may be outdated. So
            // this node raises no new critical alarm.
            conditions.retain(|alarm| {
                !alarm.is_critical() || view.leader_term.alarms.raised.contains(alarm)
            });
        }

        conditions
    }

    /// Tests the parts of the clients' path. The grades and the alarms follow from the result.
    fn sample_proofs(&mut self) {
        let Some(view) = self.view() else { return };
        let proofs = view.leader_term.proofs.sampled(&view);
        if let Some(leader_term) = &mut self.controller.leader_term {
            leader_term.proofs = proofs;
        }
    }

    /// Stores each candidate's grade, and since when it holds. `explain` shows that age.
    fn sample_grades(&mut self) {
        let Some(view) = self.view() else { return };
        let candidates = view
            .spec
            .floating_ips
            .with_spares()
            .iter()
            .flat_map(|ip| view.spec.candidates(ip).map(move |node| (ip, node.id)));
        let grades = candidates
            .map(|(ip, node)| ((ip.name.clone(), node), grade::of(&view, ip, node)))
            .collect();

        if let Some(leader_term) = &mut self.controller.leader_term {
            leader_term.placement.grades = grades;
        }
    }

    /// Measures the outages, and records them.
    fn measure_outages(&mut self) {
        let Some((view, memory)) = self.view_for_duty() else {
            return;
        };

        let meter = &mut memory.outages;
        let next = meter.measure(&view, view.leader);
        let proposals = &view.leader_term.proposals;
        let may_propose = proposals.may_propose(view.now, &Subject::Outages);
        let command = if may_propose { meter.command() } else { None };

        let running = meter.running();
        if let Some(leader_term) = &mut self.controller.leader_term {
            leader_term.running_outages = running;
        }
        self.wake_at(Some(next));
        if let Some(command) = command {
            self.propose(&Subject::Outages, vec![command]);
        }
    }

    fn judge_entrances(&mut self) {
        let has_any = self
            .spec
            .floating_ips
            .with_spares()
            .iter()
            .any(FloatingIpSpec::is_second_entrance);
        if !has_any {
            return;
        }
        let Some((view, memory)) = self.view_for_duty() else {
            return;
        };

        let commands = memory.entrances.judge(&view);
        let next = memory.entrances.next_judgement;
        self.wake_at(Some(next));
        if !commands.is_empty() {
            self.propose(&Subject::Entrances, commands);
        }
    }

    fn judge_trial(&mut self) {
        if self.state.running_trial().is_none() {
            return;
        }
        let Some((view, memory)) = self.view_for_duty() else {
            return;
        };

        let command = memory.trial.judge(&view, view.leader);
        let next = memory.trial.next_judgement;
        self.wake_at(Some(next));
        if let Some(command) = command {
            self.propose(&Subject::Trial, vec![command]);
        }
    }

    /// Transfers the Raft leadership if this node has a fault, or another voter is better placed.
    /// With a leader outside the owners' site, the loss of that site needs no election.
    fn place_leadership(&mut self) {
        let next = self
            .view_for_duty()
            .map(|(view, memory)| memory.transfers.next(&view, view.leader));

        match next {
            None => {}
            Some(TransferDecision::Stay { check_at }) => self.wake_at(check_at),
            Some(TransferDecision::Transfer(transfer)) => {
                let notice = Notice::LeadershipMoves {
                    to: transfer.to,
                    why: transfer.why,
                };
                self.effects.push(ControllerEffect::Notice(notice));
                self.effects.push(ControllerEffect::TransferLeadership {
                    to: transfer.to,
                    is_urgent: transfer.is_urgent,
                });
            }
        }
    }
}

/// Interval at which a blocked move is re-evaluated without new input.
const BLOCKED_RETRY_INTERVAL: Duration = Duration::from_secs(1);

fn failing(rules: &[crate::moves::rule_result::RuleResult]) -> Vec<twinsite_model::SafetyRule> {
    rules
        .iter()
        .filter(|rule| !rule.holds())
        .map(|rule| rule.rule)
        .collect()
}

/// Returns a no-op command. Once it is applied, the outcome of all earlier proposals is known.
fn barrier() -> (Subject, Command) {
    (Subject::Barrier, Command::noop())
}
