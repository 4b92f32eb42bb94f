//! Clients that join rooms through the nodes. Uses the real session service and a model of the
//! proxy.

use super::gossip::{LogProposer, ProcessRuntime, SimGossip};
use super::net::NetHandle;
use super::probe_model::ProbeModel;
use crate::clock::{MS, TrueTime, nanos};
use crate::cluster::checks::room_log::{QuorumLossTracker, RoomLog};
use crate::cluster::redis::Redis;
use crate::cluster::redis::store::SimStore;
use crate::runtime::{Executor, ProcessId, Raft, SimInstant, SimRuntime};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_consensus::AsyncRuntime;
use twinsite_consensus::runtime::traits::Instant;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{NodeId, RoomKey, SiteName, State, UpstreamName, Verdict, rendezvous};
use twinsite_rooms::{
    ClusterView, EmbeddedStore, NodeConnections, PinEvent, PinStore, PlacementSource, Sessions,
    SessionsOptions,
};

/// Number of concurrently active rooms.
const ROOMS: u8 = 8;
/// Interval at which one room ends and another begins. Nodes and stores remember the old ones.
const ROOM_LASTS: TrueTime = 1_500 * MS;
/// First key byte of these rooms. Other rooms are placed directly in the log.
const FIRST_ROOM: u8 = 100;
/// Interval at which live tunnels are reported to the session service, as in production.
const LIVE_EVERY: Duration = Duration::from_secs(1);

/// The session setup that all nodes share.
#[derive(Clone)]
pub(crate) struct Meetings {
    /// The Redis store; `None` if rooms are in the replicated state.
    pub(crate) redis: Option<Redis>,
    pub(crate) settle: Duration,
    pub(crate) keep_interval: Duration,
    pub(crate) visit_every: Duration,
    pub(crate) sight: ProbeModel,
    pub(crate) room_log: RoomLog,
}

/// The occupied rooms.
type Tunnels = BTreeMap<RoomKey, Tunnel>;

/// A client's tunnel into a room.
#[derive(Debug, Clone)]
pub(crate) struct Tunnel {
    /// The upstream to which it goes.
    pub(crate) at: UpstreamName,
    since: TrueTime,
}

/// Returns the time after which every node knows an occupied room's upstream: the tunnel is
/// reported, recorded and gossiped.
fn known_everywhere_after(keep_interval: Duration) -> TrueTime {
    nanos(LIVE_EVERY + 2 * keep_interval)
}

/// The rooms of one node incarnation.
#[derive(Clone)]
pub(crate) struct Rooms {
    pub(crate) sessions: Sessions,
    tunnels: Arc<Mutex<Tunnels>>,
    known_everywhere_after: TrueTime,
    /// The rooms in the node's memory, with the time at which each was first seen there.
    known: Arc<Mutex<BTreeMap<RoomKey, TrueTime>>>,
}

impl Meetings {
    /// Starts the session service and its clients in a node's process.
    pub(crate) fn open(
        &self,
        process: ProcessId,
        end: &NetHandle,
        raft: &Raft,
        view: watch::Receiver<ClusterView>,
    ) -> Rooms {
        let quorum = QuorumLossTracker::watch(view.clone());
        let store: Arc<dyn PinStore> = match &self.redis {
            Some(redis) => {
                let quorum = quorum.clone();
                let room_log = self.room_log.clone();
                Arc::new(SimStore::start(
                    end.node,
                    redis.clone(),
                    self.settle,
                    quorum,
                    room_log,
                ))
            }
            None => Arc::new(EmbeddedStore::new(LogProposer {
                end: end.clone(),
                raft: raft.clone(),
            })),
        };
        let mut options = SessionsOptions::new(end.node);
        options.settle = self.settle;
        options.keep_interval = self.keep_interval;

        let spread = Arc::new(SimGossip(end.clone()));
        let sessions = Sessions::start_on(
            Arc::new(ProcessRuntime(process)),
            options,
            store,
            spread,
            view.clone(),
        );
        let rooms = Rooms {
            sessions,
            tunnels: Arc::default(),
            known_everywhere_after: known_everywhere_after(self.keep_interval),
            known: Arc::default(),
        };

        let sim_clients = SimClients {
            me: end.node,
            meetings: self.clone(),
            raft: raft.clone(),
            rooms: rooms.clone(),
            quorum,
            random: Executor::random(),
        };
        drop(SimRuntime::spawn(sim_clients.run(view)));
        rooms
    }
}

impl Rooms {
    fn tunnels(&self) -> MutexGuard<'_, Tunnels> {
        self.tunnels.lock()
    }

    /// Returns the occupied rooms.
    pub(crate) fn live(&self) -> BTreeMap<RoomKey, UpstreamName> {
        self.tunnels()
            .iter()
            .map(|(room, tunnel)| (*room, tunnel.at.clone()))
            .collect()
    }

    /// Returns the rooms occupied for so long that every node should know their upstream.
    pub(crate) fn long_live(&self) -> Vec<RoomKey> {
        let by = Executor::now().saturating_sub(self.known_everywhere_after);
        self.tunnels()
            .iter()
            .filter(|(_, tunnel)| tunnel.since <= by)
            .map(|(room, _)| *room)
            .collect()
    }

    /// Returns a room's upstream if this node has known the room since `since`.
    pub(crate) fn known_since(&self, room: RoomKey, since: TrueTime) -> Option<UpstreamName> {
        let known = self.known.lock();
        let known = known.get(&room).is_some_and(|first| *first <= since);
        if known {
            self.sessions.answer(room).map(|pin| pin.upstream)
        } else {
            None
        }
    }

    /// Records the current time for newly known rooms.
    fn note_known(&self) {
        let mut known = self.known.lock();
        for update in self.sessions.snapshot() {
            known.entry(update.room).or_insert_with(Executor::now);
        }
    }
}

/// The clients of one node, and a model of its proxy.
struct SimClients {
    me: NodeId,
    meetings: Meetings,
    raft: Raft,
    rooms: Rooms,
    quorum: QuorumLossTracker,
    random: fastrand::Rng,
}

impl SimClients {
    async fn run(mut self, mut view: watch::Receiver<ClusterView>) {
        let mut events = self.rooms.sessions.subscribe();
        let mut next_visit = SimInstant::now();
        let mut next_told = SimInstant::now() + LIVE_EVERY;
        loop {
            tokio::select! {
                biased;
                event = events.next() => match event {
                    Some(event) => self.close_misplaced_tunnels(event),
                    None => return,
                },
                Ok(()) = view.changed() => self.quorum.see(),
                () = SimRuntime::sleep_until(next_told) => {
                    next_told = SimInstant::now() + LIVE_EVERY;
                    self.report_tunnels();
                }
                () = SimRuntime::sleep_until(next_visit) => {
                    let most = 2 * self.meetings.visit_every.as_nanos() as u64;
                    next_visit = SimInstant::now() + Duration::from_nanos(self.random.u64(1..=most));
                    self.visit();
                }
            }
        }
    }

    /// Closes a room's tunnels to other upstreams. Their clients reconnect later.
    fn close_misplaced_tunnels(&self, event: PinEvent) {
        match event {
            PinEvent::Changed { room, upstream } => {
                self.rooms
                    .tunnels()
                    .retain(|live, tunnel| *live != room || tunnel.at == upstream);
            }
            PinEvent::Removed { .. } => {}
            PinEvent::Resync => {
                let sessions = &self.rooms.sessions;
                let stays = |room: &RoomKey, tunnel: &mut Tunnel| {
                    sessions
                        .answer(*room)
                        .is_none_or(|pin| pin.upstream == tunnel.at)
                };
                self.rooms.tunnels().retain(stays);
            }
        }
    }

    fn report_tunnels(&self) {
        // Only the check of a Redis that lost its data reads this record, which grows with every
        // room.
        if self.meetings.redis.is_some() {
            self.rooms.note_known();
        }

        let live = self.rooms.live();
        let counts = live.keys().map(|room| (*room, 1)).collect();
        self.rooms.sessions.put_connections(NodeConnections {
            rooms: counts,
            upstreams: BTreeMap::new(),
        });
        self.rooms.sessions.observe_live(live);
    }

    /// Lets one client join a room, and sometimes lets another leave.
    fn visit(&mut self) {
        let sight = &self.meetings.sight;
        self.rooms
            .tunnels()
            .retain(|_, tunnel| sight.is_healthy(&tunnel.at));
        if self.random.bool() {
            let mut tunnels = self.rooms.tunnels();
            let leaves = tunnels
                .keys()
                .nth(self.random.usize(..tunnels.len().max(1)))
                .copied();
            leaves.map(|room| tunnels.remove(&room));
        }

        let state = self.raft.state();
        let Some(spec) = state.spec.clone() else {
            return;
        };
        if !spec.node(self.me).is_some_and(|node| node.kind.serves()) {
            return;
        }

        let ip = self.random.usize(..spec.service_ips().count());
        let room = self.some_room();
        let visit = Visit {
            me: self.me,
            meetings: self.meetings.clone(),
            rooms: self.rooms.clone(),
            quorum: self.quorum.clone(),
        };
        drop(SimRuntime::spawn(async move {
            visit.join_room(room, &state, &spec.floating_ips[ip]).await;
        }));
    }

    fn some_room(&mut self) -> RoomKey {
        // A long run stays with the last rooms.
        let over = u8::try_from(Executor::now() / ROOM_LASTS).unwrap_or(u8::MAX);
        let over = over.min(u8::MAX - FIRST_ROOM - ROOMS);
        // Sometimes a client returns to an old room.
        let first = if self.random.u32(..4) == 0 { 0 } else { over };
        RoomKey([FIRST_ROOM + self.random.u8(first..over + ROOMS); 16])
    }
}

/// One client.
struct Visit {
    me: NodeId,
    meetings: Meetings,
    rooms: Rooms,
    quorum: QuorumLossTracker,
}

impl Visit {
    /// Routes a request for a room as the proxy does.
    async fn join_room(self, room: RoomKey, state: &State, ip: &FloatingIpSpec) {
        let remembered = self.rooms.sessions.remembered(room);
        let stays = remembered
            .clone()
            .filter(|upstream| keeps_rooms(state, upstream));

        let upstream = match stays {
            Some(upstream) => upstream,
            None => {
                let Some(proposal) = place_of_room(state, room, ip) else {
                    return;
                };

                let gone = self.quorum.since();
                let placed = self.rooms.sessions.place(room, proposal, remembered).await;
                let room_log = &self.meetings.room_log;
                let Ok(placed) = placed else {
                    room_log.count("rooms that were not placed");
                    return;
                };

                room_log.count(match placed.by {
                    PlacementSource::Memory => "rooms found in memory",
                    PlacementSource::Store => "rooms placed by the store",
                    PlacementSource::Peer => "rooms found at peers",
                    PlacementSource::Proposal => "rooms placed without the store",
                });

                if placed.by == PlacementSource::Proposal
                    && gone.is_some()
                    && self.quorum.since() == gone
                {
                    let me = self.me;
                    let upstream = &placed.upstream;
                    room_log.broken(format!(
                        "{me} places {room} at {upstream} without a known quorum"
                    ));
                }

                placed.upstream
            }
        };

        if self.meetings.sight.is_healthy(&upstream) {
            let mut tunnels = self.rooms.tunnels();
            let tunnel = tunnels.entry(room).or_insert_with(|| Tunnel {
                at: upstream.clone(),
                since: Executor::now(),
            });
            tunnel.at = upstream;
        }
    }
}

fn all_bad(state: &State) -> bool {
    let upstreams = state.spec.iter().flat_map(|spec| &spec.upstreams);
    upstreams
        .into_iter()
        .all(|upstream| state.verdict(&upstream.name) == Verdict::Unhealthy)
}

fn keeps_rooms(state: &State, upstream: &UpstreamName) -> bool {
    let known = state
        .spec
        .as_ref()
        .is_some_and(|spec| spec.upstream(upstream).is_some());
    known && (state.verdict(upstream) != Verdict::Unhealthy || all_bad(state))
}

/// Returns the best upstream of the best site. For the same floating IP, every node picks the same
/// one.
pub(crate) fn place_of_room(
    state: &State,
    room: RoomKey,
    ip: &FloatingIpSpec,
) -> Option<UpstreamName> {
    let spec = state.spec.as_ref()?;
    let all_bad = all_bad(state);
    let verdicts = [
        Verdict::Healthy,
        Verdict::Unknown,
        Verdict::Draining,
        Verdict::Unhealthy,
    ];
    let verdicts = verdicts
        .into_iter()
        .filter(|verdict| *verdict != Verdict::Unhealthy || all_bad);
    let sites = state.site_preference(Some(ip));

    let tier = |verdict: Verdict, site: &SiteName| {
        let upstreams = spec
            .upstreams
            .iter()
            .filter(|upstream| upstream.site == *site);
        let of_tier = upstreams.filter(|upstream| state.verdict(&upstream.name) == verdict);
        rendezvous::choose(of_tier, |upstream| &upstream.address, &room.0)
    };
    let mut tiers = verdicts.flat_map(|verdict| sites.iter().map(move |site| (verdict, site)));
    tiers
        .find_map(|(verdict, site)| tier(verdict, site))
        .map(|upstream| upstream.name.clone())
}
