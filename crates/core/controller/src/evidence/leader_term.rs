//! The evidence that a leader collects in one term. A later leader must collect it again.

use super::grade::{Evidence, Grade};
use super::verdicts::HealthVotes;
use crate::duties::entrances::EntranceJudge;
use crate::duties::outages::OutageMeter;
use crate::duties::trials::TrialJudge;
use crate::feedback::notice::Alarm;
use crate::input::{CallId, ProposalId};
use crate::lease::manager::LeaseManager;
use crate::report::{NodeReport, RedisServerView, report_freshness, report_interval};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::state::FloatingIpState;
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{
    BootTime, FloatingIpName, Incarnation, NodeId, OperationId, ProviderCallId, RedisIncarnation,
    Revision, RoomKey, SharedMap, State, Step, Timing, Token, WallTime,
};

/// Initial and maximum back-off before a proposal on the same subject is retried.
const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// State of one term in which this node is the leader.
#[derive(Debug, Clone)]
pub(crate) struct LeaderTerm {
    pub(crate) term: u64,
    /// Time at which this node learnt of its election, which is never before the election itself.
    pub(crate) elected_at: BootTime,
    pub(crate) lease_manager: LeaseManager,
    /// Whether the local state includes everything committed before the election, in particular the
    /// longest lease that an earlier leader may have granted.
    pub(crate) caught_up: bool,
    reports: BTreeMap<NodeId, (BootTime, NodeReport)>,
    /// The latest incarnation of each node whose exit its guardian reported.
    ended_incarnations: BTreeMap<NodeId, Incarnation>,
    pub(crate) opinions: HealthVotes,
    proposals: BTreeMap<ProposalId, PendingProposal>,
    busy: BTreeMap<Subject, u32>,
    retries: BTreeMap<Subject, Retry>,
    /// Applied revocations that the local state does not show yet.
    settling: Vec<(Revision, FloatingIpName, ProposalId)>,
    /// Revocations with an unknown outcome, each with the first proposal whose outcome settles it.
    unknown: Vec<(FloatingIpName, ProposalId, ProposalId)>,
    /// The floating IPs of the last observed state.
    floating_ips: SharedMap<FloatingIpName, FloatingIpState>,
    owners: BTreeMap<FloatingIpName, (Token, BootTime)>,
    steps: BTreeMap<FloatingIpName, (OperationId, Step, BootTime)>,
    /// Provider call state of each address, and the time of its last change. The state is the
    /// latest call ID and whether a pending call is cancelled.
    provider_calls: BTreeMap<FloatingIpName, (ProviderCallProgress, BootTime)>,
    /// State of the managed Redis, and the time of its last change.
    redis: (RedisSwitchProgress, BootTime),
    /// Last time at which the Redis of the meeting servers was seen to be down.
    pub(crate) redis_down_at: Option<BootTime>,
    /// Last time at which each node reported open tunnels.
    pub(crate) tunnels_at: BTreeMap<NodeId, BootTime>,
    /// Number of removed nodes, and the time at which this leader saw it grow.
    pub(crate) removals: (usize, Option<BootTime>),
    /// The last observation of each Redis server, with a lower bound on its time.
    redis_servers: BTreeMap<NodeId, (BootTime, RedisServerView)>,
    /// Start and end of the last gap in each node's reports.
    report_gaps: BTreeMap<NodeId, (BootTime, BootTime)>,
    /// Time at which each node last reported the end of a fault that kept it from serving.
    pub(crate) repaired: BTreeMap<NodeId, BootTime>,
    /// Two revisions of the state, at least a lease apart. A node that follows the leader must have
    /// applied the older one.
    revisions: [(BootTime, Revision); 2],
    /// Time since which an owner with a lease has been reporting that it does not hold the address.
    pub(crate) unattached: BTreeMap<FloatingIpName, (Token, BootTime)>,
    /// The grade of each candidate at the last evaluation of the alarms, and its start.
    pub(crate) grades: BTreeMap<(FloatingIpName, NodeId), (Grade, BootTime)>,
    /// The addresses whose owner has a fault.
    pub(crate) differences: BTreeMap<FloatingIpName, DifferenceTimers>,
    /// The addresses that their owners should announce again.
    pub(crate) unreached: BTreeSet<FloatingIpName>,
    /// Addresses whose old owner an operator attested to be powered off, with the operation.
    pub(crate) attested: BTreeMap<FloatingIpName, OperationId>,
    /// Times at which an operator aborted a move. Non-urgent moves are suppressed for a while
    /// afterwards.
    pub(crate) called_off: BTreeMap<FloatingIpName, BootTime>,
    /// The last notice for each address, used to suppress duplicates.
    last_notices: BTreeMap<FloatingIpName, String>,
    /// The raised alarms. `pending_alarms` holds the conditions that may become alarms, with their
    /// start times.
    pub(crate) alarms: BTreeSet<Alarm>,
    pub(crate) pending_alarms: BTreeMap<Alarm, BootTime>,
    /// Time of the last evaluation of the alarm conditions.
    pub(crate) alarms_evaluated_at: Option<BootTime>,
    pub(crate) outages: OutageMeter,
    pub(crate) trial: TrialJudge,
    pub(crate) entrances: EntranceJudge,
    pub(crate) rooms_in_use: BTreeSet<RoomKey>,
    pub(crate) rooms_tended: BootTime,
    /// Time of the next scheduled evaluation.
    pub(crate) wake: Option<BootTime>,
}

/// Subject of a proposal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Journal(FloatingIpName),
    /// The provider's routing of an address.
    Routing(FloatingIpName),
    /// The choice of the primary Redis.
    Redis,
    Incarnation(NodeId),
    Verdicts,
    /// The announced addresses.
    Announced,
    /// The end of a pause.
    Pause,
    /// The end of an abandoned drill.
    Drill,
    /// The cluster's time.
    Clock,
    /// The record of outages.
    Outages,
    /// The closures of second entrances.
    Entrances,
    /// The end of a trial.
    Trial,
    /// The end of the leases of earlier specifications.
    LongerLeases,
    /// The storage format.
    Format,
    /// Rooms of the embedded store.
    Rooms,
    /// A no-op whose outcome settles all earlier proposals.
    Barrier,
    /// An operator request.
    Request(CallId),
}

#[derive(Debug, Clone)]
pub(crate) struct PendingProposal {
    pub(crate) subject: Subject,
    /// The address whose owner loses the right to renew.
    pub(crate) revokes: Option<FloatingIpName>,
    /// Whether it begins an automatic failover, which the breaker counts.
    pub(crate) fails_over: bool,
    /// The operator request that waits for the outcome.
    pub(crate) call: Option<CallId>,
    /// The address whose old owner the operator attested to be powered off.
    pub(crate) attests: Option<FloatingIpName>,
    /// The address whose move the operator aborts.
    pub(crate) calls_off: Option<FloatingIpName>,
}

impl PendingProposal {
    /// Creates an automatic proposal of the controller.
    pub(crate) fn own(subject: Subject) -> Self {
        Self {
            subject,
            revokes: None,
            fails_over: false,
            call: None,
            attests: None,
            calls_off: None,
        }
    }
}

type ProviderCallProgress = (ProviderCallId, Option<bool>);

/// The token of the last primary and, during a switch, whether that primary is fenced.
type RedisSwitchProgress = (Option<Token>, Option<bool>);

#[derive(Debug, Clone, Copy)]
struct Retry {
    at: BootTime,
    pause: Duration,
}

/// The change that a report caused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportChange {
    /// The report was stale.
    None,
    /// Only observations changed, not the node's fitness as an owner.
    Observations,
    /// The node's fitness as an owner changed, or it had no fresh report before.
    Fitness,
}

impl LeaderTerm {
    pub(crate) fn new(term: u64, now: BootTime, lease_manager: LeaseManager) -> Self {
        Self {
            term,
            elected_at: now,
            lease_manager,
            caught_up: false,
            reports: BTreeMap::new(),
            ended_incarnations: BTreeMap::new(),
            opinions: HealthVotes::default(),
            proposals: BTreeMap::new(),
            busy: BTreeMap::new(),
            retries: BTreeMap::new(),
            settling: Vec::new(),
            unknown: Vec::new(),
            floating_ips: SharedMap::new(),
            owners: BTreeMap::new(),
            steps: BTreeMap::new(),
            provider_calls: BTreeMap::new(),
            redis: (RedisSwitchProgress::default(), now),
            redis_down_at: None,
            tunnels_at: BTreeMap::new(),
            removals: (0, None),
            redis_servers: BTreeMap::new(),
            report_gaps: BTreeMap::new(),
            repaired: BTreeMap::new(),
            revisions: [(now, Revision(0)); 2],
            unattached: BTreeMap::new(),
            grades: BTreeMap::new(),
            differences: BTreeMap::new(),
            unreached: BTreeSet::new(),
            attested: BTreeMap::new(),
            called_off: BTreeMap::new(),
            last_notices: BTreeMap::new(),
            alarms: BTreeSet::new(),
            pending_alarms: BTreeMap::new(),
            alarms_evaluated_at: None,
            outages: OutageMeter::default(),
            trial: TrialJudge::default(),
            entrances: EntranceJudge::default(),
            rooms_in_use: BTreeSet::new(),
            rooms_tended: now,
            wake: Some(now),
        }
    }

    /// Stores a report, unless a newer report or a later incarnation of the node is known.
    pub(crate) fn take_report(
        &mut self,
        now: BootTime,
        timing: &Timing,
        mut report: NodeReport,
    ) -> ReportChange {
        let known = self.reports.get(&report.node);
        if known.is_none_or(|(_, known)| known.incarnation <= report.incarnation) {
            self.opinions.take(now, &report);
        }

        if known.is_some_and(|(_, known)| {
            (known.incarnation, known.seq) >= (report.incarnation, report.seq)
        }) {
            return ReportChange::None;
        }

        // They are stored only once, as votes.
        (report.upstreams, *report.vote_changes) = Default::default();
        for seen in report
            .floating_ips
            .values_mut()
            .filter(|seen| seen.held.is_some())
        {
            // A holder's probe of itself never leaves the host.
            seen.outside = None;
        }

        self.rooms_in_use
            .extend(std::mem::take(&mut report.rooms_in_use));
        let same = known.is_some_and(|(at, known)| {
            now < *at + report_freshness(timing)
                && known.incarnation == report.incarnation
                && known.not_ready.is_some() == report.not_ready.is_some()
                && unable(known).eq(unable(&report))
                && known.draining == report.draining
                && known.store == report.store
        });

        if let Some((at, known)) = known {
            if unable(known).count() > unable(&report).count() {
                self.repaired.insert(report.node, now);
            }
            if now.since(*at) > report_interval(timing) + timing.round_trip_max() {
                self.report_gaps.insert(report.node, (*at, now));
            }
        }

        if report.load.tunnels > 0 {
            self.tunnels_at.insert(report.node, now);
        }

        if let Some(server) = report.redis.server {
            // Reports queue up while this node is frozen or the network stalls. Those right after a
            // gap may be as old as the gap.
            let gap = self
                .report_gaps
                .get(&report.node)
                .filter(|(_, to)| now <= *to + timing.round_trip_max());
            let sent = gap.map_or(now, |(from, _)| *from) - timing.round_trip_max();
            self.redis_servers
                .insert(report.node, (sent - server.age, server));
        }

        self.reports.insert(report.node, (now, report));
        if same {
            ReportChange::Observations
        } else {
            ReportChange::Fitness
        }
    }

    /// Records that a guardian reported the exit of an incarnation.
    pub(crate) fn record_exit(&mut self, node: NodeId, incarnation: Incarnation) {
        let newest = self.ended_incarnations.entry(node).or_insert(incarnation);
        *newest = incarnation.max(*newest);
    }

    /// Whether a guardian reported the exit of this incarnation.
    pub(crate) fn has_ended(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.ended_incarnations
            .get(&node)
            .is_some_and(|ended| incarnation <= *ended)
    }

    /// Returns the latest report of a node, with its arrival time.
    pub(crate) fn report(&self, node: NodeId) -> Option<(BootTime, &NodeReport)> {
        self.reports.get(&node).map(|(at, report)| (*at, report))
    }

    /// Returns the latest report of every node, with its arrival time.
    pub(crate) fn reports(&self) -> impl Iterator<Item = (BootTime, &NodeReport)> {
        self.reports.values().map(|(at, report)| (*at, report))
    }

    /// Samples the revision of the state once per lease.
    pub(crate) fn note_revision(&mut self, now: BootTime, state: &State, timing: &Timing) {
        let [_, newer] = self.revisions;
        if now.since(newer.0) >= timing.lease {
            self.revisions = [newer, (now, state.revision)];
        }
    }

    /// Whether a node's latest report lacks a revision that was committed a lease before it
    /// arrived.
    pub(crate) fn lags(&self, node: NodeId, timing: &Timing) -> bool {
        let [(agreed_at, agreed), _] = self.revisions;
        self.report(node)
            .is_some_and(|(at, report)| at >= agreed_at + timing.lease && report.applied < agreed)
    }

    /// Records when owners and journal steps change, so that their ages can be measured on this
    /// node's clock.
    pub(crate) fn observe_state(&mut self, now: BootTime, state: &State) {
        self.settling.retain(|(revision, ip, ticket)| {
            let shown = state.revision >= *revision;
            if shown {
                self.lease_manager.revocation_settled(ip, *ticket);
            }
            !shown
        });
        if state.retired_nodes.len() != self.removals.0 {
            self.removals = (state.retired_nodes.len(), Some(now));
        }

        let redis = (
            state.redis.token(),
            state.redis.switch.as_ref().map(|switch| switch.fenced),
        );
        if redis != self.redis.0 {
            self.redis = (redis, now);
        }

        let before = std::mem::replace(&mut self.floating_ips, state.floating_ips.clone());
        for ip in changed_keys(&before, &state.floating_ips) {
            let Some(entry) = state.floating_ips.get(ip) else {
                continue;
            };

            if let Some(owner) = &entry.owner
                && self
                    .owners
                    .get(ip)
                    .is_none_or(|(token, _)| *token != owner.token)
            {
                let before = self.owners.insert(ip.clone(), (owner.token, now));
                assert!(
                    before.is_none_or(|(before, _)| before < owner.token),
                    "tokens only grow: {before:?} then {} for {ip}",
                    owner.token
                );
                self.lease_manager.set_owner(ip, owner.token);
                self.unattached.remove(ip);
            }

            let at = entry
                .operation
                .as_ref()
                .and_then(|operation| Some((operation.id, operation.current()?)));
            match at {
                Some((id, step)) => {
                    let known = self.steps.get(ip);
                    if known.is_none_or(|(known, at, _)| (*known, *at) != (id, step)) {
                        self.steps.insert(ip.clone(), (id, step, now));
                    }
                }
                None => {
                    self.steps.remove(ip);
                }
            }

            if entry.operation.is_none() {
                self.attested.remove(ip);
            }

            let seen = (
                entry.last_call,
                entry.call.as_ref().map(|call| call.recalled),
            );
            if self
                .provider_calls
                .get(ip)
                .is_none_or(|(known, _)| *known != seen)
            {
                self.provider_calls.insert(ip.clone(), (seen, now));
            }
        }
    }

    /// Returns the time at which this leader first saw the owner with this token.
    pub(crate) fn owner_seen(&self, ip: &FloatingIpName, token: Token) -> Option<BootTime> {
        self.owners
            .get(ip)
            .filter(|(seen, _)| *seen == token)
            .map(|(_, at)| *at)
    }

    /// Returns the time at which this leader first saw the current step of an address's move. A new
    /// leader restarts the timer.
    pub(crate) fn step_since(&self, ip: &FloatingIpName) -> Option<BootTime> {
        self.steps.get(ip).map(|(_, _, at)| *at)
    }

    /// Returns the time at which this leader last saw the provider call state of an address change.
    pub(crate) fn provider_call_since(&self, ip: &FloatingIpName) -> Option<BootTime> {
        self.provider_calls.get(ip).map(|(_, at)| *at)
    }

    /// Returns the time at which this leader last saw the state of the managed Redis change.
    pub(crate) fn redis_since(&self) -> BootTime {
        self.redis.1
    }

    /// Returns the last observation of this incarnation of a Redis server, with a lower bound on
    /// its time.
    pub(crate) fn redis_last_seen(
        &self,
        node: NodeId,
        incarnation: RedisIncarnation,
    ) -> Option<(BootTime, RedisServerView)> {
        self.redis_servers
            .get(&node)
            .copied()
            .filter(|(_, server)| server.incarnation == incarnation)
    }

    /// Whether a proposal on this subject is allowed now.
    pub(crate) fn may_propose(&self, now: BootTime, subject: &Subject) -> bool {
        !self.busy.contains_key(subject)
            && self
                .retries
                .get(subject)
                .is_none_or(|retry| now >= retry.at)
    }

    /// Whether a proposal on this subject is pending.
    pub(crate) fn is_busy(&self, subject: &Subject) -> bool {
        self.busy.contains_key(subject)
    }

    /// Whether no proposal is pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.proposals.is_empty()
    }

    /// Returns the time of the next retry.
    pub(crate) fn next_retry(&self, now: BootTime) -> Option<BootTime> {
        self.retries
            .values()
            .map(|retry| retry.at)
            .filter(|at| *at > now)
            .min()
    }

    /// Registers a submitted proposal.
    pub(crate) fn add_proposal(&mut self, ticket: ProposalId, pending: PendingProposal) {
        *self.busy.entry(pending.subject.clone()).or_default() += 1;
        if let Some(ip) = &pending.revokes {
            self.lease_manager.revocation_proposed(ip, ticket);
        }
        self.proposals.insert(ticket, pending);
    }

    /// Removes and returns a completed proposal. Returns `None` if it belongs to an earlier term.
    pub(crate) fn remove_proposal(&mut self, ticket: ProposalId) -> Option<PendingProposal> {
        let pending = self.proposals.remove(&ticket)?;
        if let Some(count) = self.busy.get_mut(&pending.subject) {
            *count -= 1;
            if *count == 0 {
                self.busy.remove(&pending.subject);
            }
        }
        Some(pending)
    }

    /// Resets the back-off of a subject after a success.
    pub(crate) fn succeeded(&mut self, subject: &Subject) {
        self.retries.remove(subject);
    }

    /// Increases the back-off of a subject after a failure.
    pub(crate) fn failed(&mut self, now: BootTime, subject: &Subject) {
        let pause = self
            .retries
            .get(subject)
            .map_or(RETRY_MIN, |retry| (2 * retry.pause).min(RETRY_MAX));
        self.retries.insert(
            subject.clone(),
            Retry {
                at: now + pause,
                pause,
            },
        );
    }

    /// Records that a revocation was applied at this revision.
    pub(crate) fn revocation_applied(
        &mut self,
        ip: FloatingIpName,
        ticket: ProposalId,
        revision: Revision,
    ) {
        self.settling.push((revision, ip, ticket));
    }

    /// Records a revocation with an unknown outcome. It blocks grants until proposal `next` or a
    /// later one has a known outcome. That proposal follows the revocation in the log, if the
    /// revocation is there at all.
    pub(crate) fn revocation_unknown(
        &mut self,
        ip: FloatingIpName,
        ticket: ProposalId,
        next: ProposalId,
    ) {
        self.unknown.push((ip, ticket, next));
    }

    /// Records that this proposal has a known outcome. That settles earlier unknown ones, because
    /// the state now shows their effect.
    pub(crate) fn conclusive(&mut self, done: ProposalId) {
        self.caught_up = true;
        let lease_manager = &mut self.lease_manager;
        self.unknown.retain(|(ip, ticket, settles)| {
            let settled = done >= *settles;
            if settled {
                lease_manager.revocation_settled(ip, *ticket);
            }
            !settled
        });
    }

    /// Returns the number of automatic failovers that may have begun but are not in the local state
    /// yet. It errs on the high side.
    pub(crate) fn failovers_under_way(&self) -> usize {
        let proposed = self
            .proposals
            .values()
            .filter(|pending| pending.fails_over)
            .count();
        proposed + self.settling.len() + self.unknown.len()
    }

    /// Whether a barrier is needed, to settle a revocation or to catch up with earlier terms.
    pub(crate) fn needs_barrier(&self) -> bool {
        !self.unknown.is_empty() || !self.caught_up
    }

    /// Records a notice for an address. Returns whether it differs from the last one.
    pub(crate) fn record_notice(&mut self, ip: &FloatingIpName, what: String) -> bool {
        if self.last_notices.get(ip) == Some(&what) {
            return false;
        }
        self.last_notices.insert(ip.clone(), what);
        true
    }

    /// Clears the last notice of an address.
    pub(crate) fn clear_notice(&mut self, ip: &FloatingIpName) {
        self.last_notices.remove(ip);
    }

    /// Returns the operator requests that still wait for a response.
    pub(crate) fn waiting_calls(&self) -> impl Iterator<Item = CallId> {
        self.proposals.values().filter_map(|pending| pending.call)
    }
}

/// Returns the cut-off time: rooms last touched before it expire.
pub(crate) fn rooms_before(wall: WallTime, ttl: Duration) -> Option<WallTime> {
    wall.0
        .checked_sub(u64::try_from(ttl.as_millis()).ok()?)
        .map(WallTime)
}

/// Returns the addresses that a node reports it could not serve.
fn unable(report: &NodeReport) -> impl Iterator<Item = &FloatingIpName> {
    report
        .floating_ips
        .iter()
        .filter(|(_, view)| view.unable.is_some())
        .map(|(ip, _)| ip)
}

/// For each fault of the owner with this token, the time at which each candidate may replace it;
/// `None` if it is no better.
#[derive(Debug, Clone)]
pub(crate) struct DifferenceTimers {
    pub(crate) token: Token,
    pub(crate) due: BTreeMap<(Evidence, NodeId), Option<BootTime>>,
}
