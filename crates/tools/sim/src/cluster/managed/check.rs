//! Checks the guarantees of the managed Redis. No write is acknowledged under a revoked token.
//! Every loss of an acknowledged write is reported. No automatic decision discards the only good
//! copy. With synchronous replication, none loses a write that a running server has.

use super::endpoints::EndpointWrite;
use super::servers::Servers;
use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::checks::oracle::Oracle;
use crate::violation::Rule;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use twinsite_model::{
    Generation, NodeId, RedisBarrier, RedisIncarnation, RedisLoss, RedisPrimary, State, Token,
};

/// Longest interval of writes that an automatic decision may discard: 30 s, plus the drift and the
/// time of a fence.
pub(super) const DISCARDED_MAX: TrueTime = 36_000 * MS;

/// History of the agreed primaries and acknowledged writes.
pub(crate) struct DurabilityChecker {
    /// Primaries up to this token must no longer be used.
    over: Option<Token>,
    over_since: TrueTime,
    /// The newest primary.
    newest: Option<Token>,
    /// The incarnation of the newest primary's server.
    last: Option<RedisIncarnation>,
    /// The agreed server incarnation for each token, and its successors under a long lease. A reply
    /// of a killed server may arrive after its successor has started.
    incarnations: BTreeMap<Token, Vec<RedisIncarnation>>,
    /// Reported loss that is not checked yet: the time since which writes may be lost.
    unchecked_loss: TrueTime,
    /// Acknowledged writes, with the time of each.
    writes: BTreeMap<u64, TrueTime>,
    /// The servers that had each synchronous write when it was acknowledged.
    holders: BTreeMap<u64, Vec<RedisIncarnation>>,
    /// The servers for which the writes at the last fenced primary certainly had to wait.
    candidates: Vec<RedisIncarnation>,
    /// The node of the newest primary, and the generation of its token.
    last_place: Option<(NodeId, Generation)>,
    /// The token and the time of each endpoint's last acknowledged write.
    answered: BTreeMap<NodeId, (Token, TrueTime)>,
    /// Number of acknowledged writes that were lost and reported as lost.
    pub(crate) lost: u64,
    /// End and length of each pause of a clock, the newest last. A node cannot count a pause into a
    /// loss.
    pub(crate) clock_pauses: Vec<(TrueTime, TrueTime)>,
    /// Number of primary changes.
    pub(crate) appointed: u64,
    /// The servers that an operator has asked for, each with the newest primary at that time.
    requested: BTreeMap<NodeId, Option<Token>>,
}

impl Default for DurabilityChecker {
    fn default() -> Self {
        Self {
            over: None,
            over_since: 0,
            newest: None,
            last: None,
            unchecked_loss: TrueTime::MAX,
            incarnations: BTreeMap::new(),
            writes: BTreeMap::new(),
            holders: BTreeMap::new(),
            candidates: Vec::new(),
            last_place: None,
            answered: BTreeMap::new(),
            lost: 0,
            clock_pauses: Vec::new(),
            appointed: 0,
            requested: BTreeMap::new(),
        }
    }
}

impl DurabilityChecker {
    /// Checks and records a write that was acknowledged to a meeting server.
    pub(super) fn acknowledge(
        &mut self,
        done: &EndpointWrite,
        servers: &Servers,
        now: TrueTime,
        oracle: &mut Oracle,
    ) {
        let EndpointWrite {
            write,
            written,
            by,
            under,
            incarnation,
            is_synchronous,
        } = *done;
        if Some(under) <= self.over || Some(under) < self.newest {
            let detail = format!(
                "a write through the endpoint of {by} is answered under {under}, but {:?} has \
                 ended and {:?} is agreed",
                self.over, self.newest
            );
            oracle.report(Rule::OnePrimary, now, detail);
        }

        if let Some(agreed) = self
            .incarnations
            .get(&under)
            .filter(|agreed| !agreed.contains(&incarnation))
        {
            let detail = format!(
                "a write under {under} is answered by server incarnation {incarnation:?}, but \
                 {agreed:?} is agreed"
            );
            oracle.report(Rule::OnePrimary, now, detail);
        }

        if is_synchronous {
            self.holders
                .insert(write, servers.running_with((write, written)));
        }
        self.writes.insert(write, written);
        self.answered.insert(by, (under, now));
    }

    /// Lets a token pass to the restarted server of a node with a long lease, unless that server has
    /// lost its data. The next appointment must still report each write that the restart has lost.
    pub(super) fn follow_restart(&mut self, node: NodeId, state: &State, servers: &Servers) {
        let mut leases = state.standing_long_leases();
        let has_long_lease = leases.any(|(_, lease)| lease.holders.contains(&node));
        let own_primary = state.redis.usable().filter(|it| it.node == node);
        let Some(primary) = own_primary.filter(|_| has_long_lease) else {
            return;
        };

        let with_data = address(state, node).and_then(|at| {
            servers.with(at, |server| {
                (!server.is_empty()).then(|| server.incarnation())
            })
        });
        if let Some(incarnation) = with_data.flatten() {
            let agreed = self.incarnations.entry(primary.token).or_default();
            if !agreed.contains(&incarnation) {
                agreed.push(incarnation);
            }
        }
    }

    /// Records that an operator wants this server to replace the newest primary.
    pub(super) fn record_request(&mut self, node: NodeId) {
        self.requested.insert(node, self.newest);
    }

    /// Returns the token of the last write acknowledged through a node's endpoint.
    pub(super) fn answered_under(&self, node: NodeId) -> Option<Token> {
        self.answered.get(&node).map(|(token, _)| *token)
    }

    /// Returns the time of the last write acknowledged through a node's endpoint.
    pub(super) fn last_write(&self, node: NodeId) -> Option<TrueTime> {
        self.answered.get(&node).map(|(_, at)| *at)
    }

    /// Checks and records a node's view of the agreed state.
    pub(super) fn check(
        &mut self,
        state: &State,
        servers: &Servers,
        drift_ppm: u32,
        now: TrueTime,
        oracle: &mut Oracle,
    ) {
        let redis = &state.redis;
        if redis.switch.as_ref().is_some_and(|switch| switch.fenced) && redis.token() > self.over {
            self.over = redis.token();
            self.over_since = now;

            let barrier = redis.primary.as_ref().and_then(|it| it.barrier.as_ref());
            let candidates = barrier.filter(|it| it.deputies.is_empty()).into_iter();
            self.candidates = candidates
                .flat_map(RedisBarrier::candidates)
                .map(|it| it.1)
                .collect();
        }

        let Some(primary) = redis
            .primary
            .as_ref()
            .filter(|primary| Some(primary.token) > self.newest)
        else {
            return;
        };

        let is_requested = self.requested.get(&primary.node) == Some(&self.newest);
        self.newest = Some(primary.token);
        self.appointed += 1;
        self.incarnations
            .insert(primary.token, vec![primary.incarnation]);

        self.excuse_synchronous_writes(primary, is_requested);

        let former = self.last.replace(primary.incarnation);
        let change = redis
            .moves
            .back()
            .filter(|change| change.token == primary.token);
        let loss = self.reported_loss(
            change.and_then(|change| change.loss),
            former,
            servers,
            drift_ppm,
        );
        self.unchecked_loss = self.unchecked_loss.min(loss);

        let there = address(state, primary.node).and_then(|at| {
            servers.with(at, |server| {
                server
                    .is_running(primary.incarnation)
                    .then(|| (server.lacks(&self.writes), server.is_empty()))
            })
        });

        // If the server has exited or restarted, it is not this primary and will not be used. The
        // missing writes are then checked for the next primary.
        let Some(Some((missing, is_empty))) = there else {
            return;
        };

        let discarded = servers.surviving(&missing);
        if let Some((oldest, newest)) = discarded.iter().min().zip(discarded.iter().max())
            && (is_empty || newest - oldest > DISCARDED_MAX)
            && !is_requested
        {
            let detail = format!(
                "{} becomes primary without {} writes that another server has: {change:?}",
                primary.node,
                discarded.len()
            );
            oracle.report(Rule::GoodCopyStays, now, detail);
        }

        // No reported loss excuses a synchronous write.
        let still_runs = |holder: &RedisIncarnation| servers.ended(*holder).is_none();
        let holders = missing.keys().filter_map(|write| self.holders.get(write));
        let thrown_away = holders.filter(|it| it.iter().any(still_runs)).count();
        if thrown_away > 0 {
            let detail = format!(
                "{} becomes primary without {thrown_away} acknowledged writes of a running server: \
                 {change:?}",
                primary.node
            );
            oracle.report(Rule::WritesSurvive, now, detail);
        }

        let since = std::mem::replace(&mut self.unchecked_loss, TrueTime::MAX);
        let unsaid = missing.values().filter(|written| **written < since).count();
        if unsaid > 0 {
            let detail = format!(
                "{} under {} lacks {} writes, {unsaid} of them unreported: {change:?}",
                primary.node,
                primary.token,
                missing.len()
            );
            oracle.report(Rule::LossIsSaid, now, detail);
        }

        self.lost += missing.len() as u64;
        for write in missing.keys() {
            self.writes.remove(write);
        }
    }

    /// Forgets the copies that an appointment may give up. An operator may give up any. A primary that
    /// was alone may go on from its disk as a single server does, because no replica has its later writes.
    fn excuse_synchronous_writes(&mut self, primary: &RedisPrimary, is_requested: bool) {
        let place = (primary.node, primary.token.generation);
        let former = self.last_place.replace(place);
        let is_recovery = former.is_some_and(|(_, generation)| generation != place.1);
        let is_restart = former == Some(place) && self.last != Some(primary.incarnation);

        if is_requested || is_recovery {
            self.holders.clear();
        } else if is_restart {
            for holders in self.holders.values_mut() {
                holders.retain(|holder| self.candidates.contains(holder));
            }
        }
    }

    /// Converts a reported loss into the time since which writes may be lost. Reported bytes excuse
    /// no older write.
    fn reported_loss(
        &self,
        loss: Option<RedisLoss>,
        former: Option<RedisIncarnation>,
        servers: &Servers,
        drift_ppm: u32,
    ) -> TrueTime {
        let Some(RedisLoss { last, .. }) = loss else {
            return TrueTime::MAX;
        };
        let Some(last) = last else { return 0 };

        // Measured by a clock that may be slow.
        let last = nanos(last) / u64::from(1_000_000 - drift_ppm) * 1_000_000;

        // No write reached the former primary after its exit or its revocation.
        let ended = former
            .and_then(|incarnation| servers.ended(incarnation))
            .unwrap_or(TrueTime::MAX);
        let since = ended.min(self.over_since).saturating_sub(last);
        let pauses = self.clock_pauses.iter().rev();
        pauses.fold(since, |since, (end, length)| {
            if *end >= since {
                since.saturating_sub(*length)
            } else {
                since
            }
        })
    }
}

fn address(state: &State, node: NodeId) -> Option<SocketAddr> {
    Some(state.spec.as_ref()?.redis_server(node)?.address)
}
