//! The controller: a single entry point for all events.
//!
//! After each input the controller re-evaluates everything that it may have affected: the journals
//! and owners of the addresses ([`crate::decide`]), verdicts, records, alarms and leader placement.
//! The logic is level-triggered, so a lost input delays a decision but never loses it.

use crate::duties::drills;
use crate::duties::memory::DutyMemory;
use crate::evidence::clock::ClusterClock;
use crate::evidence::contact::Contacts;
use crate::evidence::grade::Outside;
use crate::evidence::index::Index;
use crate::evidence::leader_term::{LeaderTerm, ReportChange};
use crate::evidence::verdicts::ProbeEvidence;
use crate::evidence::view::View;
use crate::evidence::voters::VoterCount;
use crate::feedback::explain;
use crate::feedback::explanation::Explanation;
use crate::feedback::headline::{self, Summary};
use crate::feedback::notice::Alarm;
use crate::feedback::notice::Notice;
use crate::feedback::plan::{self, Plan};
use crate::held_requests::HeldRequest;
use crate::input::{CallId, ControllerEffect, Input, ProposalId, QuorumRoundError, RoundId};
use crate::lease::manager::{GrantOutcome, LeaseManager};
use crate::lease::messages::{Release, ReleaseSource, Renewal, RenewalAnswer, RenewalRefusal};
use crate::moves::{difference, provider_calls};
use crate::operator::OperatorRefusal;
use crate::report::{HealthDigest, NodeReport};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::{
    BootTime, FloatingIpName, MoveRequest, NodeId, Profile, State, Timing, UpstreamName, WallTime,
};

/// Makes the cluster's decisions while its node is the leader. It runs on every node and holds no
/// state that must survive a restart.
#[derive(Debug, Clone)]
pub struct Controller {
    pub(crate) me: NodeId,
    /// The term in which this node is the leader, and the election time. Evidence is collected once
    /// there is a specification.
    leading: Option<(u64, BootTime)>,
    pub(crate) leader_term: Option<LeaderTerm>,
    pub(crate) index: Index,
    pub(crate) timing: Timing,
    pub(crate) clock: ClusterClock,
    pub(crate) tickets: u64,
    rounds: u64,
    pub(crate) duties: DutyMemory,
    /// The last leader's alarms. They stand until this leader has evaluated the conditions itself.
    pub(crate) inherited_alarms: BTreeMap<&'static str, u32>,
    /// The requests that wait for first reports, the oldest first.
    pub(crate) held_requests: Vec<HeldRequest>,
}

/// Scope of the re-evaluation after an input.
pub(crate) enum EvaluationScope {
    /// No further evaluation is needed.
    Nothing,
    /// The observations of these addresses have changed.
    Addresses(BTreeSet<FloatingIpName>),
    /// All decisions must be re-evaluated.
    Everything,
}

impl EvaluationScope {
    fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Nothing, scope) | (scope, Self::Nothing) => scope,
            (Self::Addresses(mut these), Self::Addresses(those)) => {
                these.extend(those);
                Self::Addresses(these)
            }
            (Self::Everything, _) | (_, Self::Everything) => Self::Everything,
        }
    }
}

impl Controller {
    /// Creates the controller of this node.
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            leading: None,
            leader_term: None,
            index: Index::default(),
            timing: Timing::of(Profile::default()),
            clock: ClusterClock::default(),
            tickets: 0,
            rounds: 0,
            duties: DutyMemory::default(),
            inherited_alarms: BTreeMap::new(),
            held_requests: Vec::new(),
        }
    }

    /// Processes one input and returns its effects. `now` must be monotonic, and `state` is the
    /// latest locally applied state.
    ///
    /// The controller performs no effect itself. Here a node that does not lead refuses to renew a
    /// lease:
    ///
    /// ```
    /// use twinsite_controller::{CallId, Controller, ControllerEffect, Input};
    /// use twinsite_controller::{Renewal, RenewalAnswer, RenewalRefusal};
    /// use twinsite_model::{BootTime, Incarnation, NodeId, State, Token, WallTime};
    ///
    /// let mut controller = Controller::new(NodeId(1));
    /// let renewal = Renewal {
    ///     ip: "public".parse()?,
    ///     node: NodeId(2),
    ///     incarnation: Incarnation(1),
    ///     token: Token::new(1, 1),
    ///     seq: 7,
    ///     holding: true,
    /// };
    /// let input = Input::Renew { call: CallId(1), renewal };
    ///
    /// let effects = controller.step(BootTime::default(), WallTime(0), &State::default(), input);
    ///
    /// let answer = RenewalAnswer::Refused { seq: 7, why: RenewalRefusal::NotLeader };
    /// assert_eq!(effects, [ControllerEffect::AnswerRenewal { call: CallId(1), answer }]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn step(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        input: Input,
    ) -> Vec<ControllerEffect> {
        self.step_all(now, wall, state, vec![input])
    }

    /// Processes inputs in order, and evaluates once after the last. A takeover of many addresses
    /// completes many proposals together.
    pub fn step_all(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        inputs: Vec<Input>,
    ) -> Vec<ControllerEffect> {
        let mut effects = Vec::new();
        self.sync_with_state(state);
        self.judge_routes(now, wall, state);
        self.note_isolation(now, wall, state);
        self.clock
            .observe(now, wall, state, self.me, self.leading.is_some());

        // Decisions use the cluster's time. Only its correction needs this node's own wall clock.
        let own_wall = wall;
        let wall = self.clock.time(now, wall);
        let mut affected = EvaluationScope::Nothing;
        for input in inputs {
            self.follow_leadership(now, &input, &mut effects);
            self.begin_leader_term(state);
            if let Some(leader_term) = &mut self.leader_term {
                leader_term.observe_state(now, state);
                leader_term.timeline.note_revision(now, state, &self.timing);
            }
            affected = affected.union(self.apply_input(now, wall, state, input, &mut effects));
        }

        if !state.awaits_raise() {
            self.correct_clock(now, own_wall, state, &mut effects);
        }
        // An automatic decision that has waited for the same reports must not overtake an operator.
        self.resume_held_requests(now, wall, state, &mut effects);
        self.decide(now, wall, state, &affected, &mut effects);
        effects
    }

    fn follow_leadership(
        &mut self,
        now: BootTime,
        input: &Input,
        effects: &mut Vec<ControllerEffect>,
    ) {
        match input {
            Input::BecameLeader { term } => {
                assert!(
                    self.leading.is_none_or(|(known, _)| known < *term),
                    "terms only grow"
                );
                self.end_leader_term(effects);
                self.leading = Some((*term, now));
            }
            Input::LostLeadership => {
                self.end_leader_term(effects);
                self.leading = None;
            }
            _ => {}
        }
    }

    /// Returns the deadline for the next [`Input::Tick`], unless another input comes first.
    pub fn next_wake(&self, _now: BootTime, _state: &State) -> Option<BootTime> {
        let evaluation = self.leader_term.as_ref()?.wake;
        let deadlines = self.held_requests.iter().map(|held| held.deadline);
        deadlines.chain(evaluation).min()
    }

    /// Explains the current state of an address. Returns `None` for an unknown address.
    pub fn explain(
        &self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        ip: &FloatingIpName,
    ) -> Option<Explanation> {
        self.with_view(now, wall, state, |view, leads| {
            explain::explain(view, self.me, leads, ip)
        })
        .flatten()
    }

    /// Returns the headline and the faults of the candidates; `None` on a follower.
    pub fn summary(&self, now: BootTime, wall: WallTime, state: &State) -> Option<Summary> {
        self.with_view(now, wall, state, |view, leads| {
            leads.then(|| headline::summary(view, self.me))
        })?
    }

    /// Returns the summary of all reports about providers. Empty on a follower.
    pub fn provider_digest(
        &self,
        now: BootTime,
        wall: WallTime,
        state: &State,
    ) -> crate::ProviderDigest {
        let wall = self.clock.time(now, wall);
        match self.leader_view(now, wall, state) {
            Some(view) => provider_calls::digest(&view),
            None => crate::ProviderDigest::default(),
        }
    }

    /// Plans a move without executing it.
    pub fn plan(
        &self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        request: &MoveRequest,
    ) -> Result<Plan, OperatorRefusal> {
        let plan = self.with_view(now, wall, state, |view, leads| {
            if leads {
                plan::plan(view, request)
            } else {
                Err(OperatorRefusal::NotLeader)
            }
        });
        plan.unwrap_or(Err(OperatorRefusal::NoSpec))
    }

    /// Returns the reason why a drill of this length may not begin now, if any. Has no side
    /// effects.
    pub fn drill_forbidden(
        &self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        timeout: Duration,
    ) -> Option<OperatorRefusal> {
        let refusal = self.with_view(now, wall, state, |view, leads| {
            if leads {
                drills::forbidden(view, self.me, timeout)
            } else {
                Some(OperatorRefusal::NotLeader)
            }
        });
        refusal.unwrap_or(Some(OperatorRefusal::NoSpec))
    }

    /// Returns the term in which this controller acts, or `None` on a follower.
    pub fn term(&self) -> Option<u64> {
        self.leading.map(|(term, _)| term)
    }

    /// Returns the contact with each node of the specification. Returns `None` on a follower.
    pub fn contacts(&self, now: BootTime, wall: WallTime, state: &State) -> Option<Contacts> {
        self.with_view(now, wall, state, |view, leads| {
            let nodes = view.spec.nodes.iter();
            let contacts =
                nodes.map(|node| (node.id, view.contact(node.id).map(NodeReport::clone)));
            leads.then(|| contacts.collect())
        })?
    }

    /// Returns which voters could carry a failover; `None` unless this node leads, and has had the
    /// time to hear every voter.
    pub fn voter_count(&self, now: BootTime, wall: WallTime, state: &State) -> Option<VoterCount> {
        self.with_view(now, wall, state, |view, leads| {
            let knows_voters = leads && view.awaits_first_reports(view.voters()).is_none();
            knows_voters.then(|| VoterCount::of(view, self.me))
        })?
    }

    /// Returns the raised alarms. Empty on a follower.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.leader_term
            .iter()
            .flat_map(|leader_term| leader_term.alarms.raised.iter().cloned())
            .collect()
    }

    /// Sets the nodes that have a vote in the consensus. Without this, all voters of the
    /// specification count.
    pub fn set_voters(&mut self, voters: BTreeSet<NodeId>) {
        self.index.voters = voters;
    }

    /// Takes over the last leader's alarms, before [`Input::BecameLeader`].
    pub fn inherit_alarms(&mut self, alarms: BTreeMap<&'static str, u32>) {
        self.inherited_alarms = alarms;
    }

    /// Returns the digest for the other nodes. Empty on a follower.
    pub fn health_digest(&self) -> HealthDigest {
        let Some(leader_term) = &self.leader_term else {
            return HealthDigest::default();
        };
        let mut alarms = self.inherited_alarms.clone();
        for alarm in &leader_term.alarms.raised {
            *alarms.entry(alarm.as_str()).or_default() += 1;
        }
        HealthDigest {
            unreached: leader_term.placement.unreached.clone(),
            alarms,
        }
    }

    /// Returns the reports of the nodes that are heard. A missing report does not prove a failure:
    /// see [`Self::contacts`].
    pub fn reports(&self, now: BootTime, wall: WallTime, state: &State) -> Vec<NodeReport> {
        self.with_view(now, wall, state, |view, _| {
            view.heard_reports().cloned().collect()
        })
        .unwrap_or_default()
    }

    /// The newest probe results for each upstream. Empty on a follower.
    pub fn upstream_evidence(
        &self,
        now: BootTime,
        wall: WallTime,
        state: &State,
    ) -> BTreeMap<UpstreamName, ProbeEvidence> {
        self.with_view(now, wall, state, |view, _| {
            view.leader_term
                .health_votes
                .evidence(now, &view.observers(), |node| view.name(node))
        })
        .unwrap_or_default()
    }

    /// Returns the inputs of a decision. Returns `None` on a follower, and without a specification.
    pub(crate) fn leader_view<'a>(
        &'a self,
        now: BootTime,
        wall: WallTime,
        state: &'a State,
    ) -> Option<View<'a>> {
        Some(View {
            leader: self.me,
            leader_term: self.leader_term.as_ref()?,
            index: &self.index,
            state,
            spec: state.spec.as_ref()?,
            timing: &self.timing,
            now,
            wall,
        })
    }

    /// Like [`Self::leader_view`], with the memory that a duty may change meanwhile.
    pub(crate) fn view_for_duty<'a>(
        &'a mut self,
        now: BootTime,
        wall: WallTime,
        state: &'a State,
    ) -> Option<(View<'a>, &'a mut DutyMemory)> {
        let view = View {
            leader: self.me,
            leader_term: self.leader_term.as_ref()?,
            index: &self.index,
            state,
            spec: state.spec.as_ref()?,
            timing: &self.timing,
            now,
            wall,
        };
        Some((view, &mut self.duties))
    }

    /// Runs a closure on a read-only view. The closure also learns whether this node leads. On a
    /// follower the view has no evidence.
    fn with_view<T>(
        &self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        look: impl FnOnce(&View<'_>, bool) -> T,
    ) -> Option<T> {
        let spec = state.spec.as_ref()?;
        let timing = spec.timing();
        let wall = self.clock.time(now, wall);

        // The caller's state may be newer than that of the last input.
        let mut index = self.index.clone();
        index.refresh(state);

        let nothing;
        let (leader_term, leads) = if let Some(leader_term) = &self.leader_term {
            (leader_term, true)
        } else {
            nothing = LeaderTerm::new(0, now, LeaseManager::new(now, state.lease_bound()));
            (&nothing, false)
        };

        let view = View {
            leader: self.me,
            leader_term,
            index: &index,
            state,
            spec,
            timing: &timing,
            now,
            wall,
        };
        Some(look(&view, leads))
    }

    fn sync_with_state(&mut self, state: &State) {
        let changes = self.index.refresh(state);
        if let Some(leader_term) = &mut self.leader_term {
            leader_term.health_votes.count_again(changes.verdicts);
            leader_term.health_votes.forget(&changes.replaced);
            if changes.writers || changes.application {
                leader_term.routes.invalidate_all();
            }
        }

        if !changes.spec {
            return;
        }
        let Some(spec) = &state.spec else {
            return;
        };

        self.timing = spec.timing();
        if let Some(leader_term) = &mut self.leader_term {
            leader_term.lease_manager.extend_wait(state.lease_bound());
            leader_term
                .health_votes
                .retain_nodes(|node| self.index.node(spec, node).is_some());
            leader_term.health_votes.count_all_again();
            leader_term.routes.invalidate_all();
        }
    }

    /// Brings the states of the routes up to date with the evidence.
    fn judge_routes(&mut self, now: BootTime, wall: WallTime, state: &State) {
        let view = self.leader_view(now, wall, state);
        if !view.is_some_and(|view| view.leader_term.routes.is_outdated(&view)) {
            return;
        }
        let Some(leader_term) = &mut self.leader_term else {
            return;
        };

        // The view borrows the whole term, so the states leave the term meanwhile.
        let mut routes = std::mem::take(&mut leader_term.routes);
        if let Some(view) = self.leader_view(now, wall, state) {
            routes.refresh(&view);
        }
        if let Some(leader_term) = &mut self.leader_term {
            leader_term.routes = routes;
        }
    }

    /// Records that this leader has no contact with a majority, if that is so.
    fn note_isolation(&mut self, now: BootTime, wall: WallTime, state: &State) {
        let view = self.leader_view(now, wall, state);
        if view.is_some_and(|view| view.is_isolated())
            && let Some(leader_term) = &mut self.leader_term
        {
            leader_term.isolated_at = Some(now);
        }
    }

    /// Starts the leader's term state once there is a specification. The wait for earlier leaders'
    /// grants still counts from the election.
    fn begin_leader_term(&mut self, state: &State) {
        if self.leader_term.is_some() || state.spec.is_none() {
            return;
        }
        if let Some((term, elected_at)) = self.leading {
            let lease_manager = LeaseManager::new(elected_at, state.lease_bound());
            self.leader_term = Some(LeaderTerm::new(term, elected_at, lease_manager));
            self.duties.begin_term(elected_at);
        }
    }

    /// Ends the leader's term state and rejects all waiting callers, so that they retry elsewhere.
    fn end_leader_term(&mut self, effects: &mut Vec<ControllerEffect>) {
        self.refuse_held_requests(effects);

        let Some(mut leader_term) = self.leader_term.take() else {
            return;
        };
        push_lease_effects(leader_term.lease_manager.end(), &self.timing, effects);
        let waiting = leader_term.proposals.waiting_calls();
        effects.extend(waiting.map(|call| ControllerEffect::AnswerOperator {
            call,
            answer: Err(OperatorRefusal::OutcomeUnknown),
        }));
    }

    /// Applies an input and returns the scope that needs re-evaluation.
    ///
    /// Renewals and their quorum rounds need none, because the lease manager answers them itself.
    /// An operator's request changes the state only through a proposal, whose outcome is another
    /// input.
    fn apply_input(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        input: Input,
        effects: &mut Vec<ControllerEffect>,
    ) -> EvaluationScope {
        match input {
            // `step_all` has already taken over the change of the leadership or of the state.
            Input::BecameLeader { .. } | Input::LostLeadership | Input::Applied => {
                EvaluationScope::Everything
            }
            Input::Tick => {
                // A stuck quorum round would keep the renewals waiting.
                self.abandon_overdue_round(now, effects);
                EvaluationScope::Everything
            }
            Input::Report(report) => self.take_report(now, wall, state, *report, effects),
            Input::Renew { call, renewal } => {
                self.renew(now, state, call, renewal, effects);
                EvaluationScope::Nothing
            }
            Input::RoundDone { round, outcome } => {
                self.round_done(now, state, round, outcome, effects);
                EvaluationScope::Nothing
            }
            Input::Released(release) => self.released(state, &release),
            Input::ProposalDone { ticket, outcome } => {
                self.proposal_done(now, ticket, outcome, effects);
                EvaluationScope::Everything
            }
            // A new leader that still lacks reports holds the request, at most until its deadline.
            // Any other request is carried out or refused at once.
            Input::Operator { call, request } => {
                self.try_request(
                    now,
                    wall,
                    state,
                    HeldRequest::new(now, call, *request),
                    effects,
                );
                EvaluationScope::Nothing
            }
        }
    }

    /// Stores a node's periodic report. A change of the node's fitness as an owner can affect every
    /// decision. Other news affects only the addresses in the report.
    fn take_report(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        report: NodeReport,
        effects: &mut Vec<ControllerEffect>,
    ) -> EvaluationScope {
        let Some(leader_term) = &mut self.leader_term else {
            return EvaluationScope::Nothing;
        };

        let seen: BTreeSet<_> = report.floating_ips.keys().cloned().collect();
        let node = report.node;
        let news = leader_term.take_report(now, &self.timing, report);
        self.judge_routes(now, wall, state);
        if news == ReportChange::None {
            return EvaluationScope::Nothing;
        }

        self.note_attachment(now, state, node);
        self.note_differences(now, wall, state, &seen);
        self.propose_records(now, wall, state, node, effects);
        if news == ReportChange::Fitness {
            EvaluationScope::Everything
        } else {
            EvaluationScope::Addresses(seen)
        }
    }

    /// Records since when an owner with a granted lease has been reporting that it does not hold
    /// its address.
    fn note_attachment(&mut self, now: BootTime, state: &State, node: NodeId) {
        let Some(leader_term) = &mut self.leader_term else {
            return;
        };

        let Some((_, report)) = leader_term.reports.latest(node) else {
            return;
        };
        let leases = &leader_term.lease_manager;
        let unattached = &mut leader_term.placement.unattached;

        for (ip, entry) in &state.floating_ips {
            let Some(owner) = entry.owner.as_ref().filter(|owner| owner.node == node) else {
                continue;
            };

            let holds = report.floating_ips.get(ip).and_then(|view| view.held) == Some(owner.token);
            let should_hold = !owner.revoked
                && report.incarnation == owner.incarnation
                && leases.last_grant(ip, owner.token).is_some();
            let is_timed = unattached
                .get(ip)
                .is_some_and(|(token, _)| *token == owner.token);

            if holds || !should_hold {
                unattached.remove(ip);
            } else if !is_timed {
                unattached.insert(ip.clone(), (owner.token, now));
            }
        }
    }

    /// Records since when the owner of an address has been worse than another candidate, and
    /// whether the owner should announce the address again.
    fn note_differences(
        &mut self,
        now: BootTime,
        wall: WallTime,
        state: &State,
        seen: &BTreeSet<FloatingIpName>,
    ) {
        let Some(spec) = &state.spec else { return };

        for ip in spec.floating_ips.with_spares() {
            if !seen.contains(&ip.name) {
                continue;
            }

            let Some(view) = self.leader_view(now, wall, state) else {
                return;
            };
            let timers = difference::timers(&view, ip);
            let record = difference::service_record(&view, ip, timers.is_some());
            let needs_announcement = Outside::of(&view, ip).needs_announcement();

            let Some(LeaderTerm { placement, .. }) = &mut self.leader_term else {
                return;
            };
            if needs_announcement {
                placement.unreached.insert(ip.name.clone());
            } else {
                placement.unreached.remove(&ip.name);
            }
            if let Some(record) = record {
                placement.service_records.insert(ip.name.clone(), record);
            }
            if let Some(timers) = timers {
                placement.differences.insert(ip.name.clone(), timers);
            } else {
                placement.differences.remove(&ip.name);
            }
        }
    }

    fn renew(
        &mut self,
        now: BootTime,
        state: &State,
        call: CallId,
        renewal: Renewal,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let round = self.next_round();
        let Some(leader_term) = &mut self.leader_term else {
            // A leader without a specification cannot grant yet, but no other node could either.
            let why = if self.leading.is_some() {
                RenewalRefusal::Busy
            } else {
                RenewalRefusal::NotLeader
            };
            let answer = RenewalAnswer::Refused {
                seq: renewal.seq,
                why,
            };
            effects.push(ControllerEffect::AnswerRenewal { call, answer });
            return;
        };

        let leases = &mut leader_term.lease_manager;
        let outcome = leases.renew(now, &self.timing, state, round, (call, renewal));
        push_lease_effects(outcome, &self.timing, effects);
    }

    fn round_done(
        &mut self,
        now: BootTime,
        state: &State,
        round: RoundId,
        outcome: Result<(), QuorumRoundError>,
        effects: &mut Vec<ControllerEffect>,
    ) {
        let next = self.next_round();
        let Some(leader_term) = &mut self.leader_term else {
            return;
        };

        // A successful round has applied every entry that was committed before the round began.
        leader_term.caught_up |= outcome.is_ok();

        let leases = &mut leader_term.lease_manager;
        let outcome = leases.round_done(now, &self.timing, state, (round, outcome), next);
        push_lease_effects(outcome, &self.timing, effects);
    }

    fn abandon_overdue_round(&mut self, now: BootTime, effects: &mut Vec<ControllerEffect>) {
        let next = self.next_round();
        let Some(leader_term) = &mut self.leader_term else {
            return;
        };

        let leases = &mut leader_term.lease_manager;
        let outcome = leases.abandon_overdue_round(now, &self.timing, next);
        push_lease_effects(outcome, &self.timing, effects);
    }

    /// Records a release. One from a guardian also shows that the node's process has ended, which
    /// affects more than this address.
    fn released(&mut self, state: &State, release: &Release) -> EvaluationScope {
        let Some(leader_term) = &mut self.leader_term else {
            return EvaluationScope::Nothing;
        };
        if !state.floating_ips.contains_key(&release.ip) {
            return EvaluationScope::Nothing;
        }

        let is_new = leader_term.lease_manager.released(release);
        if !is_new {
            return EvaluationScope::Nothing;
        }

        match release.by {
            ReleaseSource::Holder | ReleaseSource::ReloadingHolder => {
                EvaluationScope::Addresses(BTreeSet::from([release.ip.clone()]))
            }
            ReleaseSource::Guardian => {
                leader_term
                    .reports
                    .record_exit(release.node, release.incarnation);
                EvaluationScope::Everything
            }
        }
    }

    fn next_round(&mut self) -> RoundId {
        self.rounds += 1;
        RoundId(self.rounds)
    }

    pub(crate) fn next_proposal_id(&mut self) -> ProposalId {
        self.tickets += 1;
        ProposalId(self.tickets)
    }
}

fn push_lease_effects(
    grant_outcome: GrantOutcome,
    timing: &Timing,
    effects: &mut Vec<ControllerEffect>,
) {
    for near in grant_outcome.near_failover {
        effects.push(ControllerEffect::Notice(Notice::NearlyMoved {
            ip: near.ip,
            owner: near.owner,
            token: near.token,
            silent_for: near.silent_for,
            lease: timing.lease,
        }));
    }

    for (call, answer) in grant_outcome.answers {
        effects.push(ControllerEffect::AnswerRenewal { call, answer });
    }

    if let Some(round) = grant_outcome.start {
        effects.push(ControllerEffect::StartRound { round });
    }
}
