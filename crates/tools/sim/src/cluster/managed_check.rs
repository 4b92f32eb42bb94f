//! What must hold for whoever writes to the managed Redis: nobody is answered under an agreement that is over, and what was answered
//! is kept, but for what is said to be lost.

use super::managed_endpoints::Acknowledged;
use super::managed_servers::{Servers, WRITE_BYTES};
use super::oracle::Oracle;
use crate::clock::{TrueTime, nanos};
use crate::violation::Rule;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use twinsite_model::{NodeId, RedisLife, RedisLoss, State, Token};

/// What was agreed and acknowledged so far.
pub(super) struct Kept {
    /// Nobody uses a primary up to this one any more.
    over: Option<Token>,
    over_since: TrueTime,
    /// The newest primary.
    newest: Option<Token>,
    /// The life of its server.
    last: Option<RedisLife>,
    /// The agreed life of the server under each token.
    lives: BTreeMap<Token, RedisLife>,
    /// Since when writes may be lost by what was said, and how many bytes before, as long as nobody has looked.
    said: (TrueTime, u64),
    /// What meeting servers rely on, and when it was written.
    writes: BTreeMap<u64, TrueTime>,
    /// Under which agreement each endpoint was answered last.
    answered: BTreeMap<NodeId, Token>,
    /// How many of them were lost, and said to be.
    pub(super) lost: u64,
    /// Longest time for which a clock was stopped. A leader cannot count it into a loss.
    pub(super) clock_gap: TrueTime,
    /// Changes of the primary.
    pub(super) appointed: u64,
}

impl Default for Kept {
    fn default() -> Self {
        Self {
            over: None,
            over_since: 0,
            newest: None,
            last: None,
            said: (TrueTime::MAX, 0),
            lives: BTreeMap::new(),
            writes: BTreeMap::new(),
            answered: BTreeMap::new(),
            lost: 0,
            clock_gap: 0,
            appointed: 0,
        }
    }
}

impl Kept {
    /// Takes in what was answered to meeting servers.
    pub(super) fn acknowledge(&mut self, done: &Acknowledged, now: TrueTime, oracle: &mut Oracle) {
        let Acknowledged { write, written, by, under, life } = *done;
        if Some(under) <= self.over || Some(under) < self.newest {
            let detail = format!(
                "a write through the endpoint of {by} is answered under {under}, and {:?} is over, {:?} agreed",
                self.over, self.newest
            );
            oracle.report(Rule::OnePrimary, now, detail);
        }
        if let Some(agreed) = self.lives.get(&under).filter(|agreed| **agreed != life) {
            let detail = format!(
                "a write under {under} is answered by {life:?} of a server, and {agreed:?} is agreed"
            );
            oracle.report(Rule::OnePrimary, now, detail);
        }
        self.writes.insert(write, written);
        self.answered.insert(by, under);
    }

    /// Under which agreement the endpoint of a node was answered last.
    pub(super) fn answered_under(&self, node: NodeId) -> Option<Token> {
        self.answered.get(&node).copied()
    }

    /// Takes in what a node knows to be agreed.
    pub(super) fn look(
        &mut self,
        state: &State,
        servers: &Servers,
        drift_ppm: u32,
        now: TrueTime,
        oracle: &mut Oracle,
    ) {
        let redis = &state.redis;
        if redis.switch.as_ref().is_some_and(|switch| switch.fenced) && redis.token() > self.over {
            (self.over, self.over_since) = (redis.token(), now);
        }
        let Some(primary) = redis.primary.as_ref().filter(|primary| Some(primary.token) > self.newest) else {
            return;
        };
        self.newest = Some(primary.token);
        self.appointed += 1;
        self.lives.insert(primary.token, primary.life);
        let former = self.last.replace(primary.life);
        let change = redis.moves.back().filter(|change| change.token == primary.token);
        let said = self.said(change.and_then(|change| change.loss), former, servers, drift_ppm);
        self.said = (self.said.0.min(said.0), self.said.1 + said.1);
        let there = address(state, primary.node).and_then(|at| {
            servers.with(at, |server| server.lives(primary.life).then(|| server.lacks(&self.writes)))
        });
        // One that has ended, or another life of it, is not this primary, and will not be used: what it lacks is looked at when the next one is named.
        let Some(Some(missing)) = there else { return };
        let (since, bytes) = std::mem::replace(&mut self.said, (TrueTime::MAX, 0));
        let unsaid = missing.values().filter(|written| **written < since).count();
        if unsaid as u64 * WRITE_BYTES > bytes {
            let detail = format!(
                "{} under {} lacks {} writes, {unsaid} of them unsaid: {change:?}",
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

    /// Since when writes may be lost, by a node's word, and how many bytes before.
    fn said(
        &self,
        loss: Option<RedisLoss>,
        former: Option<RedisLife>,
        servers: &Servers,
        drift_ppm: u32,
    ) -> (TrueTime, u64) {
        let Some(RedisLoss { last, bytes }) = loss else { return (TrueTime::MAX, 0) };
        let Some(last) = last else { return (0, 0) };
        // Measured by a clock that may be slow.
        let last = nanos(last) / u64::from(1_000_000 - drift_ppm) * 1_000_000;
        // Nobody wrote to it when its process had ended, or when it was over.
        let ended = former.and_then(|life| servers.ended(life)).unwrap_or(TrueTime::MAX);
        (ended.min(self.over_since).saturating_sub(last + self.clock_gap), bytes)
    }
}

fn address(state: &State, node: NodeId) -> Option<SocketAddr> {
    Some(state.spec.as_ref()?.redis_server(node)?.address)
}
