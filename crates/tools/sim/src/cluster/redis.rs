//! A simulated Redis with an asynchronous replica: its faults, and the delivery of commands.

pub(crate) mod data;
pub(crate) mod store;

use super::seeded_bug::SeededBug;
use super::world::net::Net;
use crate::clock::{TrueTime, nanos};
use crate::runtime::{Executor, ProcessId, SimRuntime, spawn};
use data::{Answer, Call, Data, DisabledScriptRules, ScriptCommand};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use twinsite_consensus::AsyncRuntime;
use twinsite_model::{NodeId, RoomKey, SessionToken, UpstreamName};
use twinsite_rooms::{PinUpdate, RoomPin, StoreDownReason};

const MS: TrueTime = 1_000_000;
/// Initial value of a server's clock, in milliseconds.
const CLOCK_START: u64 = 1_800_000_000_000;
/// Maximum offset of a server's clock, in milliseconds.
const CLOCK_ERROR_MAX: u64 = 2_000;
/// Initial retransmission timeout. It doubles with each attempt.
const SENT_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// Maximum number of retransmissions before the connection fails.
const SENT_AGAIN_MAX: u32 = 5;

/// An event at the server, for a checker that is independent of the store's own rules.
#[derive(Debug, Clone)]
pub(super) enum StoreEvent {
    /// A new data set begins, which has seen this token.
    Began { newest: Option<SessionToken> },
    /// A stale node was rejected.
    Stale,
    /// A command arrived after its deadline.
    Late,
    /// A write was accepted.
    Accepted {
        by: NodeId,
        token: SessionToken,
        /// The token stored after the write.
        kept: Option<SessionToken>,
        created: Option<RoomCreation>,
    },
}

/// The placement of a room that the store did not know.
#[derive(Debug, Clone)]
pub(super) struct RoomCreation {
    pub(super) room: RoomKey,
    pub(super) upstream: UpstreamName,
    /// Age of the data set in milliseconds; `None` if it was empty.
    pub(super) age: Option<u64>,
    /// Whether the node had asked all other nodes.
    pub(super) peers_asked: bool,
    /// Whether the request named an upstream to replace.
    pub(super) replaces: bool,
}

/// The primary, its replica, and the network around them.
struct Server {
    data: Data,
    /// The server's incarnation. A connection is valid for one incarnation only.
    incarnation: u64,
    /// The nodes on whose hosts the primary and the replica run.
    beside: [NodeId; 2],
    clock_errors: [u64; 2],
    replica: Data,
    /// Writes that the replica has not received yet, with their arrival times.
    on_its_way: VecDeque<(TrueTime, Call, u64)>,
    lag_max: TrueTime,
    down_until: TrueTime,
    hangs_until: TrueTime,
    refuses: Option<(TrueTime, StoreDownReason)>,
    noted: Vec<(TrueTime, StoreEvent)>,
    random: fastrand::Rng,
}

impl Server {
    fn clock(&self) -> u64 {
        CLOCK_START + Executor::now() / MS + self.clock_errors[0]
    }

    fn note(&mut self, what: StoreEvent) {
        self.noted.push((Executor::now(), what));
    }

    fn write(&mut self, by: NodeId, call: &Call) -> Answer {
        let now = self.clock();
        let before = self.data.token;
        let created = match &call.what {
            ScriptCommand::Place {
                room,
                proposal,
                replace,
                peers_asked,
                ..
            } => {
                self.data.forget(now);
                let created = RoomCreation {
                    room: *room,
                    upstream: proposal.clone(),
                    age: before.map(|(_, born)| now.saturating_sub(born)),
                    peers_asked: *peers_asked,
                    replaces: replace.is_some(),
                };
                (!self.data.pins.contains_key(room)).then_some(created)
            }
            _ => None,
        };

        let answer = self.data.apply(call, now);
        match answer {
            Answer::Late => self.note(StoreEvent::Late),
            Answer::Stale { .. } | Answer::StaleBeat { .. } => self.note(StoreEvent::Stale),
            _ => {}
        }

        if matches!(
            answer,
            Answer::Late | Answer::Stale { .. } | Answer::StaleBeat { .. } | Answer::Ask
        ) {
            return answer;
        }

        let kept = self.data.token.map(|(token, _)| token);
        let created = if matches!(answer, Answer::New(_)) {
            created
        } else {
            None
        };
        self.note(StoreEvent::Accepted {
            by,
            token: call.token,
            kept,
            created,
        });

        let last = self.on_its_way.back().map_or(0, |(at, ..)| *at);
        let heard = last.max(Executor::now() + self.random.u64(..=self.lag_max));
        self.on_its_way.push_back((heard, call.clone(), now));
        self.replicate();
        answer
    }

    fn replicate(&mut self) {
        while let Some((_, call, at)) = self
            .on_its_way
            .pop_front_if(|(heard, ..)| *heard <= Executor::now())
        {
            self.replica.apply(
                &Call {
                    not_after: 0,
                    ..call
                },
                at,
            );
        }
    }

    /// Ends the incarnation, which breaks every connection.
    fn end(&mut self, down_for: TrueTime) {
        self.incarnation += 1;
        self.down_until = Executor::now() + down_for;
        self.hangs_until = 0;
        self.refuses = None;
    }
}

/// A client's request.
#[derive(Debug, Clone)]
pub(super) enum Request {
    Write(Call),
    Get(RoomKey),
    Load,
}

/// The server's response.
#[derive(Debug, Clone)]
pub(super) enum Reply {
    Wrote(Answer),
    Found(Option<RoomPin>),
    All(Vec<PinUpdate>),
}

/// A request in transit, with its response channel.
pub(super) struct PendingRequest {
    at: TrueTime,
    request: Request,
    reply_sender: oneshot::Sender<Result<Reply, StoreDownReason>>,
}

/// The Redis. Clones share it.
#[derive(Clone)]
pub(super) struct Redis {
    server: Arc<Mutex<Server>>,
    net: Net,
}

impl Redis {
    /// Creates an empty primary and replica. The primary runs on the first node's host.
    pub(super) fn new(net: Net, beside: [NodeId; 2], omitted: DisabledScriptRules) -> Self {
        let mut random = Executor::random();
        let data = Data {
            omitted,
            ..Data::default()
        };
        let server = Server {
            replica: data.clone(),
            data,
            incarnation: 0,
            beside,
            clock_errors: [0; 2].map(|_: u64| random.u64(..=CLOCK_ERROR_MAX)),
            on_its_way: VecDeque::new(),
            lag_max: random.u64(MS..=500 * MS),
            down_until: 0,
            hangs_until: 0,
            refuses: None,
            noted: Vec::new(),
            random,
        };

        Self {
            server: Arc::new(Mutex::new(server)),
            net,
        }
    }

    /// Returns the node whose links lead to the primary server.
    pub(super) fn host(&self) -> NodeId {
        self.server().beside[0]
    }

    fn server(&self) -> MutexGuard<'_, Server> {
        self.server.lock()
    }

    /// Takes the events since the last call.
    pub(super) fn take_events(&self) -> Vec<(TrueTime, StoreEvent)> {
        std::mem::take(&mut self.server().noted)
    }

    /// Returns the room's pin on the primary.
    pub(super) fn place_of(&self, room: RoomKey) -> Option<RoomPin> {
        self.server()
            .data
            .pins
            .get(&room)
            .map(|kept| kept.value.clone())
    }

    /// Updates the node ID of a replaced machine.
    pub(super) fn rename(&self, old: NodeId, new: NodeId) {
        self.server()
            .beside
            .iter_mut()
            .filter(|beside| **beside == old)
            .for_each(|beside| *beside = new);
    }

    /// Restarts the server without its data.
    pub(super) fn lose_everything(&self, down_for: TrueTime) {
        let mut server = self.server();
        server.end(down_for);
        let omitted = server.data.omitted;
        server.data = Data {
            omitted,
            ..Data::default()
        };
        server.replica = server.data.clone();
        server.on_its_way.clear();
        server.note(StoreEvent::Began { newest: None });
    }

    /// Kills the primary and promotes the replica with the writes that it has received. Returns the
    /// number of writes lost.
    pub(super) fn promote_replica(&self, down_for: TrueTime) -> usize {
        let mut server = self.server();
        server.replicate();
        server.end(down_for);
        let lost = server.on_its_way.len();
        server.on_its_way.clear();
        server.data = server.replica.clone();
        server.beside.swap(0, 1);
        server.clock_errors.swap(0, 1);
        let newest = server.data.token.map(|(token, _)| token);
        server.note(StoreEvent::Began { newest });
        lost
    }

    /// Pauses the server. Requests that arrive meanwhile run afterwards.
    pub(super) fn hang(&self, long: TrueTime) {
        self.server().hangs_until = Executor::now() + long;
    }

    /// Makes the server reject writes for a while.
    pub(super) fn refuse_writes(&self, long: TrueTime, why: StoreDownReason) {
        self.server().refuses = Some((Executor::now() + long, why));
    }

    /// Clears all faults.
    pub(super) fn heal(&self) {
        let mut server = self.server();
        server.down_until = 0;
        server.hangs_until = 0;
        server.refuses = None;
    }

    /// Draws the delay of a message to or from the server; `None` if it is lost.
    fn draw_delay(&self, node: NodeId, there: bool) -> Option<Duration> {
        let redis = self.host();
        if there {
            self.net.draw_delay(node, redis)
        } else {
            self.net.draw_delay(redis, node)
        }
    }

    /// Opens a connection. It lasts until the server's incarnation ends or the client drops it.
    pub(super) async fn connect(
        &self,
        node: NodeId,
    ) -> Result<mpsc::UnboundedSender<PendingRequest>, StoreDownReason> {
        for there in [true, false] {
            match self.draw_delay(node, there) {
                Some(way) => SimRuntime::sleep(way).await,
                // The caller times out.
                None => std::future::pending().await,
            }
        }

        let incarnation = {
            let server = self.server();
            if Executor::now() < server.down_until {
                return Err(StoreDownReason::Refused);
            }
            server.incarnation
        };
        let (line, queue) = mpsc::unbounded_channel();
        drop(spawn(
            ProcessId::WORLD,
            self.clone().carry(incarnation, node, queue),
        ));
        Ok(line)
    }

    /// Delivers requests in order, as TCP does. Lost ones are retransmitted even if the client
    /// timed out long ago.
    async fn carry(
        self,
        incarnation: u64,
        node: NodeId,
        mut queue: mpsc::UnboundedReceiver<PendingRequest>,
    ) {
        while let Some(PendingRequest {
            at,
            request,
            reply_sender,
        }) = queue.recv().await
        {
            let mut begun = at;
            let mut again = SENT_AGAIN_AFTER;
            let mut times = 0;
            let way = loop {
                if let Some(way) = self.draw_delay(node, true) {
                    break way;
                }
                times += 1;
                if times > SENT_AGAIN_MAX {
                    return;
                }
                SimRuntime::sleep(again).await;
                begun = Executor::now();
                again *= 2;
            };
            let arrives = begun + nanos(way);
            SimRuntime::sleep(Duration::from_nanos(
                arrives.saturating_sub(Executor::now()),
            ))
            .await;

            let reply = self.serve(incarnation, node, &request).await;
            let Some(way) = self.draw_delay(node, false) else {
                continue;
            };

            drop(spawn(ProcessId::WORLD, async move {
                SimRuntime::sleep(way).await;
                let _gave_up = reply_sender.send(reply);
            }));
        }
    }

    async fn serve(
        &self,
        incarnation: u64,
        node: NodeId,
        request: &Request,
    ) -> Result<Reply, StoreDownReason> {
        loop {
            let hangs_until = self.server().hangs_until;
            let now = Executor::now();
            if now >= hangs_until {
                break;
            }
            // Poll, because the server may be killed or resumed early.
            SimRuntime::sleep(Duration::from_nanos((hangs_until - now).min(100 * MS))).await;
        }

        let mut server = self.server();
        if server.incarnation != incarnation || Executor::now() < server.down_until {
            return Err(StoreDownReason::Closed);
        }

        match request {
            Request::Write(call) => {
                if let Some((_, why)) = server.refuses.filter(|(until, _)| Executor::now() < *until)
                {
                    return Err(why);
                }
                Ok(Reply::Wrote(server.write(node, call)))
            }
            Request::Get(room) => {
                let now = server.clock();
                server.data.forget(now);
                Ok(Reply::Found(
                    server.data.pins.get(room).map(|kept| kept.value.clone()),
                ))
            }
            Request::Load => {
                let now = server.clock();
                server.data.forget(now);
                let pins = server.data.pins.iter();
                let pins = pins.map(|(room, kept)| PinUpdate {
                    room: *room,
                    pin: kept.value.clone(),
                });
                Ok(Reply::All(pins.collect()))
            }
        }
    }
}

/// Sends a request. A lost request never completes.
pub(super) async fn ask(
    line: &mpsc::UnboundedSender<PendingRequest>,
    request: Request,
) -> Result<Reply, StoreDownReason> {
    let (reply_sender, reply_receiver) = oneshot::channel();
    if line
        .send(PendingRequest {
            at: Executor::now(),
            request,
            reply_sender,
        })
        .is_err()
    {
        return Err(StoreDownReason::Closed);
    }

    match reply_receiver.await {
        Ok(reply) => reply,
        Err(_) => std::future::pending().await,
    }
}

impl DisabledScriptRules {
    /// Returns the script rules that a seeded bug disables.
    pub(super) fn of(mistake: Option<SeededBug>) -> Self {
        Self {
            token_check: mistake == Some(SeededBug::ScriptForgetsTokenCheck),
            maximum: mistake == Some(SeededBug::ScriptForgetsMaximum),
            peers_first: mistake == Some(SeededBug::YoungStoreSkipsPeers),
        }
    }
}
