//! A node's session store on the simulated Redis. It connects, checks health and reconnects as
//! `sessions/src/redis/` does.

use super::data::{Answer, Call, ScriptCommand};
use super::{PendingRequest, Redis, Reply, Request, ask};
use crate::cluster::checks::room_log::{QuorumLossTracker, RoomLog};
use crate::runtime::{Executor, SimInstant, SimRuntime};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use twinsite_consensus::AsyncRuntime;
use twinsite_model::{NodeId, RoomKey, SessionToken, UpstreamName, WallTime};
use twinsite_rooms::{
    BoxFuture, LoadCursor, NodeConnections, PinPage, PinStore, PinUpdate, PlaceRequest, Placement,
    RoomPin, StoreDownReason, StoreError, StoreRole, StoreStatus,
};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
const BEAT_INTERVAL: Duration = Duration::from_millis(500);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
const STEADY: Duration = Duration::from_secs(2);

type RequestSender = mpsc::UnboundedSender<PendingRequest>;

struct Link {
    node: NodeId,
    redis: Redis,
    settle: Duration,
    quorum: QuorumLossTracker,
    room_log: RoomLog,
    status: watch::Sender<StoreStatus>,
    incarnations: watch::Sender<u64>,
    check_requested: Notify,
    kept: Mutex<LinkState>,
}

#[derive(Default)]
struct LinkState {
    line: Option<RequestSender>,
    verdict: Option<StoreDownReason>,
    asserted: SessionToken,
    /// The server's clock minus ours, in ms, as of the last beat.
    clock_offset: Option<i64>,
}

/// The store of one node incarnation.
pub(crate) struct SimStore(Arc<Link>);

impl SimStore {
    /// Starts connecting, in the current process.
    pub(crate) fn start(
        node: NodeId,
        redis: Redis,
        settle: Duration,
        quorum: QuorumLossTracker,
        room_log: RoomLog,
    ) -> Self {
        let link = Arc::new(Link {
            node,
            redis,
            settle,
            quorum,
            room_log,
            status: watch::Sender::new(StoreStatus::Down {
                why: StoreDownReason::Starting,
            }),
            incarnations: watch::Sender::new(0),
            check_requested: Notify::new(),
            kept: Mutex::default(),
        });
        drop(SimRuntime::spawn(Arc::clone(&link).run(Executor::random())));
        Self(link)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the machine's clock, in milliseconds.
fn uptime() -> i64 {
    let now = <SimInstant as twinsite_consensus::runtime::traits::Instant>::now();
    i64::try_from(now.0.0.as_millis()).unwrap_or(i64::MAX)
}

impl Link {
    fn state(&self) -> MutexGuard<'_, LinkState> {
        self.kept.lock()
    }

    async fn run(self: Arc<Self>, mut random: fastrand::Rng) {
        let mut pause = BACKOFF_MIN;
        loop {
            let begun = uptime();
            let connecting =
                SimRuntime::timeout(CONNECT_TIMEOUT, self.redis.connect(self.node)).await;
            let why = match connecting {
                Ok(Ok(line)) => self.hold(line).await,
                Ok(Err(why)) => why,
                Err(_) => StoreDownReason::ConnectTimeout,
            };
            self.status.send_replace(StoreStatus::Down { why });
            if uptime() - begun > i64::try_from(STEADY.as_millis()).unwrap_or(i64::MAX) {
                pause = BACKOFF_MIN;
            }
            SimRuntime::sleep(pause.mul_f64(0.5 + random.f64())).await;
            pause = (pause * 2).min(BACKOFF_MAX);
        }
    }

    /// Uses a connection until it fails. Asserts the token before making the connection available
    /// for other writes.
    async fn hold(&self, line: RequestSender) -> StoreDownReason {
        self.state().verdict = None;
        if let Err(why) = self.heartbeat(&line).await {
            return why;
        }

        self.state().line = Some(line.clone());
        self.incarnations
            .send_modify(|incarnation| *incarnation += 1);
        self.status.send_replace(StoreStatus::Up {
            role: StoreRole::Primary,
        });

        let why = loop {
            let _ = SimRuntime::timeout(BEAT_INTERVAL, self.check_requested.notified()).await;
            if let Some(why) = self.state().verdict {
                break why;
            }
            match self.heartbeat(&line).await {
                Ok(false) => {}
                Ok(true) => self
                    .incarnations
                    .send_modify(|incarnation| *incarnation += 1),
                Err(why) => break why,
            }
        };
        self.state().line = None;
        why
    }

    /// Sends a heartbeat and returns whether the server was empty.
    async fn heartbeat(&self, line: &RequestSender) -> Result<bool, StoreDownReason> {
        let key = format!("node:{}", self.node);
        let what = ScriptCommand::Beat {
            key,
            ttl: millis(BEAT_INTERVAL * 10),
        };

        let before = uptime();
        let token = self.state().asserted;
        match answer(
            line,
            Request::Write(Call {
                token,
                not_after: 0,
                what,
            }),
        )
        .await?
        {
            Reply::Wrote(Answer::Beaten { blank, now }) => {
                self.state().clock_offset = Some(now.cast_signed() - before);
                Ok(blank)
            }
            Reply::Wrote(Answer::StaleBeat { now, .. }) => {
                self.state().clock_offset = Some(now.cast_signed() - before);
                Ok(false)
            }
            _ => Err(StoreDownReason::Protocol),
        }
    }

    fn not_after(&self) -> u64 {
        let offset = self.state().clock_offset;
        offset.map_or(0, |offset| {
            uptime()
                .saturating_add_unsigned(millis(RESPONSE_TIMEOUT))
                .saturating_add(offset)
                .unsigned_abs()
        })
    }

    async fn ask(&self, request: Request) -> Result<Reply, StoreError> {
        let line = self.state().line.clone();
        let Some(line) = line else {
            return Err(StoreError::Away(match *self.status.borrow() {
                StoreStatus::Down { why } => why,
                StoreStatus::Up { .. } => StoreDownReason::Closed,
            }));
        };

        answer(&line, request).await.map_err(|why| {
            if why != StoreDownReason::ResponseTimeout {
                self.state().verdict = Some(why);
            }
            self.check_requested.notify_one();
            StoreError::Away(why)
        })
    }

    async fn write(&self, token: SessionToken, what: ScriptCommand) -> Result<Answer, StoreError> {
        let call = Call {
            token,
            not_after: self.not_after(),
            what,
        };
        match self.ask(Request::Write(call)).await? {
            Reply::Wrote(Answer::Late) => Err(StoreError::Late),
            Reply::Wrote(answer) => Ok(answer),
            _ => Err(StoreError::Away(StoreDownReason::Protocol)),
        }
    }

    async fn replace(
        &self,
        key: &str,
        token: SessionToken,
        ttl: Duration,
    ) -> Result<(), StoreError> {
        // The simulation never reads the entries.
        let what = ScriptCommand::Replace {
            key: key.to_owned(),
            entries: Vec::new(),
            ttl: millis(ttl),
        };
        match self.write(token, what).await? {
            Answer::Replaced => Ok(()),
            Answer::Stale { seen, .. } => Err(StoreError::Stale { seen }),
            _ => Err(StoreError::Away(StoreDownReason::Protocol)),
        }
    }
}

async fn answer(line: &RequestSender, request: Request) -> Result<Reply, StoreDownReason> {
    SimRuntime::timeout(RESPONSE_TIMEOUT, ask(line, request))
        .await
        .unwrap_or(Err(StoreDownReason::ResponseTimeout))
}

impl PinStore for SimStore {
    fn place(&self, request: PlaceRequest) -> BoxFuture<'_, Result<Placement, StoreError>> {
        Box::pin(async move {
            if self.0.quorum.since().is_some() {
                self.0.room_log.broken(format!(
                    "{} requests a room placement without a known quorum",
                    self.0.node
                ));
            }

            let PlaceRequest {
                room,
                proposal,
                replace,
                token,
                ttl,
                peers_asked,
            } = request;

            let ttl = millis(ttl);
            let settle = millis(self.0.settle);
            let what = ScriptCommand::Place {
                room,
                proposal,
                replace,
                ttl,
                peers_asked,
                settle,
            };

            match self.0.write(token, what).await? {
                Answer::New(pin) => Ok(Placement::At { pin, new: true }),
                Answer::Kept(pin) => Ok(Placement::At { pin, new: false }),
                Answer::Ask => Ok(Placement::AskPeersFirst),
                Answer::Stale { seen, known } => Ok(Placement::Stale { seen, known }),
                _ => Err(StoreError::Away(StoreDownReason::Protocol)),
            }
        })
    }

    fn get(&self, room: RoomKey) -> BoxFuture<'_, Result<Option<RoomPin>, StoreError>> {
        Box::pin(async move {
            match self.0.ask(Request::Get(room)).await? {
                Reply::Found(pin) => Ok(pin),
                _ => Err(StoreError::Away(StoreDownReason::Protocol)),
            }
        })
    }

    fn keep(
        &self,
        pins: Vec<PinUpdate>,
        token: SessionToken,
        ttl: Duration,
    ) -> BoxFuture<'_, Result<Vec<RoomPin>, StoreError>> {
        Box::pin(async move {
            match self
                .0
                .write(
                    token,
                    ScriptCommand::Keep {
                        pins,
                        ttl: millis(ttl),
                    },
                )
                .await?
            {
                Answer::Confirmed { blank, pins } => {
                    if blank {
                        self.0
                            .incarnations
                            .send_modify(|incarnation| *incarnation += 1);
                    }
                    Ok(pins)
                }
                Answer::Stale { seen, .. } => Err(StoreError::Stale { seen }),
                _ => Err(StoreError::Away(StoreDownReason::Protocol)),
            }
        })
    }

    fn load(&self, _from: LoadCursor) -> BoxFuture<'_, Result<PinPage, StoreError>> {
        Box::pin(async move {
            match self.0.ask(Request::Load).await? {
                Reply::All(pins) => Ok(PinPage { pins, next: None }),
                _ => Err(StoreError::Away(StoreDownReason::Protocol)),
            }
        })
    }

    fn assert_token(&self, token: SessionToken) {
        let mut kept = self.0.state();
        if token > kept.asserted {
            kept.asserted = token;
            self.0.check_requested.notify_one();
        }
    }

    fn put_connections(
        &self,
        _counts: NodeConnections,
        token: SessionToken,
        ttl: Duration,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            let key = format!("connections:{}", self.0.node);
            self.0.replace(&key, token, ttl).await
        })
    }

    fn put_drains(
        &self,
        _drains: BTreeMap<UpstreamName, WallTime>,
        token: SessionToken,
        ttl: Duration,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move { self.0.replace("drains", token, ttl).await })
    }

    fn status(&self) -> watch::Receiver<StoreStatus> {
        self.0.status.subscribe()
    }

    fn incarnations(&self) -> Option<watch::Receiver<u64>> {
        Some(self.0.incarnations.subscribe())
    }
}
