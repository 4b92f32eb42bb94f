//! Checks of session placement: writes are fenced, a store that lost data splits no room, and every
//! room converges to one upstream.

use super::oracle::Fence;
use crate::clock::{MS, TrueTime};
use crate::cluster::redis::{Redis, RoomCreation, StoreEvent};
use crate::cluster::run_seed::SimulationRun;
use crate::cluster::world::node::Node;
use crate::cluster::world::rooms::Rooms;
use crate::violation::Rule;
use std::collections::BTreeSet;
use twinsite_cluster_tasks::PeerRpc;
use twinsite_model::{NodeId, RoomKey, UpstreamName};

/// Versions from this value on were assigned by a Redis.
const FIRST_STORE_VERSION: u64 = 1_000_000_000_000;

/// Upper bound for a decision plus the delivery of its command to the store.
const KNOWN_FOR: TrueTime = 1_500 * MS;

impl SimulationRun {
    /// Checks the events of the Redis and the nodes since the last call.
    pub(crate) fn check_rooms(&mut self, now: TrueTime) {
        let (broken, counts) = self.meetings.room_log.take();
        for (what, times) in counts {
            self.count(what, times);
        }
        for detail in broken {
            self.oracle.report(Rule::QuorumFirst, now, detail);
        }

        let noted = self.meetings.redis.as_ref().map(Redis::take_events);
        for (at, noted) in noted.into_iter().flatten() {
            match noted {
                StoreEvent::Began { newest } => {
                    self.fence = Fence {
                        newest,
                        kept: newest,
                    }
                }
                StoreEvent::Stale => self.count("stale writers that the Redis refused", 1),
                StoreEvent::Late => self.count("commands that came too late to the Redis", 1),
                StoreEvent::Accepted {
                    by,
                    token,
                    kept,
                    created,
                } => {
                    self.trace.mix(&[at, by.0, token.epoch.0]);
                    if self.fence.newest.is_some_and(|newest| token < newest) {
                        let newest = self.fence.newest;
                        let detail =
                            format!("Redis accepted a write under {token} after {newest:?}");
                        self.oracle.report(Rule::SessionTokens, at, detail);
                    }

                    if kept < self.fence.kept {
                        let before = self.fence.kept;
                        let detail = format!(
                            "the token stored in Redis went back from {before:?} to {kept:?}"
                        );
                        self.oracle.report(Rule::SessionTokens, at, detail);
                    }

                    self.fence.newest = self.fence.newest.max(Some(token));
                    self.fence.kept = kept;
                    if let Some(detail) =
                        created.and_then(|created| self.created_too_soon(by, &created, at))
                    {
                        self.oracle.report(Rule::PeersFirst, at, detail);
                    }
                }
            }
        }
    }

    /// Describes the violation, if any, in a placement by a recently emptied store.
    fn created_too_soon(&self, by: NodeId, created: &RoomCreation, at: TrueTime) -> Option<String> {
        let RoomCreation {
            room,
            upstream,
            age,
            peers_asked,
            replaces,
        } = created;
        if age.is_some_and(|age| u128::from(age) >= self.meetings.settle.as_millis()) {
            return None;
        }

        if !peers_asked {
            return Some(format!(
                "{by} created {room} in a store emptied {age:?} ms ago, without querying its peers"
            ));
        }

        // A peer that knew the room for longer than `KNOWN_FOR` was asked and should have reported
        // it. Machines that joined later are exempt.
        let first = |node: NodeId| self.plan.spec.node(node).is_some();
        let peers = self.nodes.iter().find(|node| node.id == by)?.end.others();
        let others = self
            .nodes
            .iter()
            .filter(|node| peers.contains(&node.id) && first(node.id));

        let mut known = others.filter_map(|node| {
            node.running()?
                .rooms
                .known_since(*room, at.checked_sub(KNOWN_FOR)?)
        });
        let there = known.find(|_| !replaces)?;
        Some(format!(
            "{by} created {room} at {upstream} after no peer reported it, but the room was \
             known to be at {there}"
        ))
    }

    fn rooms_of_kept(&self) -> Vec<Rooms> {
        self.kept()
            .filter_map(Node::running)
            .map(|running| running.rooms)
            .collect()
    }

    /// Describes the first unmet expectation at the end. All clients of a room share one upstream,
    /// every node agrees once gossip could reach it, and the store has the nodes' pins.
    pub(super) fn room_convergence_problem(&self) -> Option<String> {
        let nodes = self.rooms_of_kept();
        let live = || nodes.iter().flat_map(Rooms::live);
        let in_use: BTreeSet<RoomKey> = live().map(|(room, _)| room).collect();

        let long: BTreeSet<RoomKey> = nodes.iter().flat_map(Rooms::long_live).collect();
        for room in &in_use {
            let stored = self.stored(*room);
            let known = nodes
                .iter()
                .map(|rooms| rooms.sessions.answer(*room).map(|pin| pin.upstream));
            let known: Vec<_> = known.collect();
            let agrees = |place: &Option<UpstreamName>| {
                *place == stored || (place.is_none() && !long.contains(room))
            };
            if stored.is_none() || !known.iter().all(agrees) {
                return Some(format!(
                    "the nodes have {room} at {known:?}, but the store has it at {stored:?}"
                ));
            }

            let elsewhere = live().find(|(live, at)| live == room && Some(at) != stored.as_ref());
            if let Some((_, at)) = elsewhere {
                return Some(format!(
                    "{room} is at {known:?}, but one of its clients is at {at}"
                ));
            }
        }

        let redis = self.meetings.redis.as_ref()?;
        let known = nodes.iter().flat_map(|rooms| rooms.sessions.snapshot());
        let mut stored = known.filter(|update| update.pin.version >= FIRST_STORE_VERSION);
        let missing = stored.find(|update| redis.place_of(update.room).is_none())?;
        Some(format!(
            "a node has {} at {}, but the store has lost it",
            missing.room, missing.pin
        ))
    }

    fn stored(&self, room: RoomKey) -> Option<UpstreamName> {
        match &self.meetings.redis {
            Some(redis) => redis.place_of(room).map(|pin| pin.upstream),
            None => {
                let raft = self.kept().find_map(Node::raft)?;
                raft.state()
                    .sessions
                    .pins
                    .get(&room)
                    .map(|pin| pin.upstream.clone())
            }
        }
    }
}
