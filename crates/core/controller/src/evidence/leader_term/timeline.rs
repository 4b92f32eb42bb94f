//! The times at which a leader saw the replicated state change. Timeouts count from these times,
//! because only the leader's own clock can measure a duration safely.

use std::collections::BTreeMap;
use twinsite_model::LongLeaseEnding;
use twinsite_model::state::FloatingIpState;
use twinsite_model::{
    BootTime, FloatingIpName, OperationId, ProviderCallId, Revision, RouteName, State, Step,
    Timing, Token,
};

/// The parts of the state that have timeouts, each with the time at which this leader first saw its
/// present value.
#[derive(Debug, Clone)]
pub(crate) struct StateTimeline {
    owners: BTreeMap<FloatingIpName, (Token, BootTime)>,
    steps: BTreeMap<FloatingIpName, StepStart>,
    /// Provider call state of each address, and the time of its last change. The state is the
    /// latest call ID and whether a pending call is cancelled.
    provider_calls: BTreeMap<FloatingIpName, (ProviderCallProgress, BootTime)>,
    /// State of the managed Redis, and the time of its last change.
    redis: (RedisSwitchProgress, BootTime),
    /// The choice of each route's writer.
    writers: BTreeMap<RouteName, (Revision, BootTime)>,
    /// The countdown of each long lease; `None` for a standing one.
    long_leases: BTreeMap<FloatingIpName, (Option<LongLeaseEnding>, BootTime)>,
    /// Time at which the last long lease of each address left the state.
    ended_long_leases: BTreeMap<FloatingIpName, BootTime>,
    removed_node_count: usize,
    /// Time at which this leader last saw that a node was removed.
    pub(crate) last_removal: Option<BootTime>,
    /// Two revisions of the state, at least a lease apart. A node that follows the leader must have
    /// applied the older one.
    revisions: [(BootTime, Revision); 2],
}

/// The current step of a move, as this leader first saw it.
#[derive(Debug, Clone, Copy)]
struct StepStart {
    operation: OperationId,
    step: Step,
    at: BootTime,
    last_call: ProviderCallId,
}

type ProviderCallProgress = (ProviderCallId, Option<bool>);

/// The token of the last primary and, during a switch, whether that primary is fenced.
type RedisSwitchProgress = (Option<Token>, Option<bool>);

impl StateTimeline {
    pub(super) fn new(now: BootTime) -> Self {
        Self {
            owners: BTreeMap::new(),
            steps: BTreeMap::new(),
            provider_calls: BTreeMap::new(),
            redis: (RedisSwitchProgress::default(), now),
            writers: BTreeMap::new(),
            long_leases: BTreeMap::new(),
            ended_long_leases: BTreeMap::new(),
            removed_node_count: 0,
            last_removal: None,
            revisions: [(now, Revision(0)); 2],
        }
    }

    /// Samples the revision of the state once per lease.
    pub(crate) fn note_revision(&mut self, now: BootTime, state: &State, timing: &Timing) {
        let [_, newer] = self.revisions;
        if now.since(newer.0) >= timing.lease {
            self.revisions = [newer, (now, state.revision)];
        }
    }

    /// Returns the older of the sampled revisions, with the time of that sample.
    pub(super) const fn older_revision(&self) -> (BootTime, Revision) {
        self.revisions[0]
    }

    /// Records the removal of a node, and a change of the managed Redis.
    pub(super) fn observe_cluster(&mut self, now: BootTime, state: &State) {
        if state.retired_nodes.len() != self.removed_node_count {
            self.removed_node_count = state.retired_nodes.len();
            self.last_removal = Some(now);
        }

        let is_fenced = state.redis.switch.as_ref().map(|switch| switch.fenced);
        let redis = (state.redis.token(), is_fenced);
        if redis != self.redis.0 {
            self.redis = (redis, now);
        }

        self.writers.retain(|route, (chosen, _)| {
            state
                .writers
                .get(route)
                .is_some_and(|it| it.chosen == *chosen)
        });
        for (route, writer) in state.writers.iter().filter(|(_, it)| !it.is_active) {
            self.writers
                .entry(route.clone())
                .or_insert((writer.chosen, now));
        }
    }

    pub(super) fn observe_long_leases(&mut self, now: BootTime, state: &State) {
        let is_gone = |ip: &FloatingIpName, _: &mut _| !state.long_leases.contains_key(ip);
        for (ip, _) in self.long_leases.extract_if(.., is_gone) {
            self.ended_long_leases.insert(ip, now);
        }

        for (ip, lease) in &state.long_leases {
            let known = self.long_leases.get(ip).map(|(ending, _)| *ending);
            if known != Some(lease.ending) {
                self.long_leases.insert(ip.clone(), (lease.ending, now));
            }
        }
    }

    /// Returns the time at which this leader first saw this value of a countdown.
    pub(crate) fn countdown_seen(
        &self,
        ip: &FloatingIpName,
        ending: LongLeaseEnding,
    ) -> Option<BootTime> {
        let (known, at) = self.long_leases.get(ip)?;
        (*known == Some(ending)).then_some(*at)
    }

    /// Returns the time at which this leader saw the last long lease of an address leave the state.
    pub(crate) fn long_lease_ended_at(&self, ip: &FloatingIpName) -> Option<BootTime> {
        self.ended_long_leases.get(ip).copied()
    }

    pub(crate) fn addresses_with_ended_long_lease(&self) -> impl Iterator<Item = &FloatingIpName> {
        self.ended_long_leases.keys()
    }

    /// Returns the time at which this leader first saw the choice of a writer that is not active.
    pub(crate) fn writer_chosen_at(&self, route: &RouteName) -> Option<BootTime> {
        self.writers.get(route).map(|(_, at)| *at)
    }

    pub(super) fn record_owner(&mut self, now: BootTime, ip: &FloatingIpName, token: Token) {
        let before = self.owners.insert(ip.clone(), (token, now));
        assert!(
            before.is_none_or(|(before, _)| before < token),
            "tokens only grow: {before:?} then {token} for {ip}"
        );
    }

    /// Records the progress of an address's move and of its provider calls.
    pub(super) fn observe_progress(
        &mut self,
        now: BootTime,
        ip: &FloatingIpName,
        entry: &FloatingIpState,
    ) {
        if let Some(operation) = &entry.operation
            && let Some(step) = operation.current()
        {
            let known = self.steps.get(ip).map(|it| (it.operation, it.step));
            if known != Some((operation.id, step)) {
                let start = StepStart {
                    operation: operation.id,
                    step,
                    at: now,
                    last_call: entry.last_call,
                };
                self.steps.insert(ip.clone(), start);
            }
        } else {
            self.steps.remove(ip);
        }

        let is_recalled = entry.call.as_ref().map(|call| call.recalled);
        let progress = (entry.last_call, is_recalled);
        let known = self.provider_calls.get(ip).map(|(known, _)| *known);
        if known != Some(progress) {
            self.provider_calls.insert(ip.clone(), (progress, now));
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
        self.steps.get(ip).map(|start| start.at)
    }

    /// Returns the newest provider call at the time of `step_since`.
    pub(crate) fn last_call_before_step(&self, ip: &FloatingIpName) -> Option<ProviderCallId> {
        self.steps.get(ip).map(|start| start.last_call)
    }

    /// Returns the time at which this leader last saw the provider call state of an address change.
    pub(crate) fn provider_call_changed_at(&self, ip: &FloatingIpName) -> Option<BootTime> {
        self.provider_calls.get(ip).map(|(_, at)| *at)
    }

    /// Returns the time at which this leader last saw the state of the managed Redis change.
    pub(crate) fn redis_changed_at(&self) -> BootTime {
        self.redis.1
    }
}
