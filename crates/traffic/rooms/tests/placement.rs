//! Placement tests with a scripted store and scripted peers.
#![allow(clippy::disallowed_methods, reason = "tests live by the real clock")]
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod scripted;

use scripted::{Script, ScriptedPeers, ScriptedStore, name, pin, room};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use twinsite_model::{NodeId, RoomKey, SessionToken, WallTime};
use twinsite_rooms::{
    BoxFuture, ClusterView, Gossip, PeerGossip, PeersAnswer, PinEvent, PinUpdate, PlacementError,
    PlacementSource, Quorum, Runtime, RuntimeInstant, Sessions, SessionsOptions,
};
use twinsite_test_support::until;

const TOKEN: SessionToken = SessionToken::new(1, 1);

struct Fixture {
    store: Arc<ScriptedStore>,
    peers: Arc<ScriptedPeers>,
    view: watch::Sender<ClusterView>,
    sessions: Sessions,
}

fn options() -> SessionsOptions {
    let mut options = SessionsOptions::new(NodeId(1));
    // A generous timeout, because these tests do not measure speed and test machines are slow.
    options.store_timeout = Duration::from_secs(2);
    options
}

fn fixture(options: SessionsOptions, script: Script) -> Fixture {
    let store = Arc::new(ScriptedStore::new(script));
    let peers = Arc::new(ScriptedPeers::default());
    let view = watch::Sender::new(ClusterView {
        token: TOKEN,
        quorum: Quorum::Known,
    });
    let sessions = Sessions::start(
        options,
        Arc::clone(&store) as _,
        Arc::clone(&peers) as _,
        view.subscribe(),
    );

    Fixture {
        store,
        peers,
        view,
        sessions,
    }
}

impl Fixture {
    async fn place(
        &self,
        room: RoomKey,
        proposal: &str,
    ) -> Result<(String, PlacementSource), PlacementError> {
        let placed = self.sessions.place(room, name(proposal), None).await?;
        Ok((placed.upstream.to_string(), placed.by))
    }
}

#[tokio::test(start_paused = true)]
async fn a_peers_answer_counts_although_another_times_out() {
    let bench = fixture(
        options(),
        Script {
            young: true,
            ..Script::default()
        },
    );
    bench.peers.set_answer(
        PeersAnswer {
            pin: Some(pin("two", 9)),
            complete: false,
        },
        true,
    );

    // The silent peer's timeout and the wait for it end close together. The result must not depend
    // on that race.
    for number in 0..20 {
        let placed = bench.place(room(number), "one").await;
        assert_eq!(
            placed,
            Ok(("two".to_owned(), PlacementSource::Peer)),
            "room {number}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_young_store_gives_no_place_while_a_peer_is_silent() {
    let bench = fixture(
        options(),
        Script {
            young: true,
            ..Script::default()
        },
    );
    bench.peers.set_answer(
        PeersAnswer {
            pin: None,
            complete: false,
        },
        false,
    );
    let placed = bench.place(room(1), "one").await;
    assert_eq!(placed, Ok(("one".to_owned(), PlacementSource::Proposal)));
    assert!(
        bench
            .store
            .requests()
            .iter()
            .all(|request| !request.peers_asked),
        "not all have answered"
    );
    let decided = bench.sessions.answer(room(1)).unwrap();
    assert!(
        pin("two", 2).outranks(&decided),
        "whatever the store had outranks the guess: {decided}"
    );

    bench.peers.set_answer(
        PeersAnswer {
            pin: None,
            complete: true,
        },
        false,
    );
    assert_eq!(
        bench.place(room(2), "one").await,
        Ok(("one".to_owned(), PlacementSource::Store))
    );
    assert!(bench.store.requests().last().unwrap().peers_asked);
}

/// Uses real time, because a paused clock does not advance beside a busy task.
#[tokio::test]
async fn constant_use_does_not_starve_the_background_tasks() {
    let mut options = options();
    options.keep_interval = Duration::from_millis(40);
    let bench = fixture(
        options,
        Script {
            keep_takes: Duration::from_millis(5),
            ..Script::default()
        },
    );
    bench.place(room(1), "one").await.unwrap();

    let store = Arc::clone(&bench.store);
    let sessions = bench.sessions.clone();
    let busy = tokio::spawn(async move {
        loop {
            assert!(sessions.remembered(room(1)).is_some());
            tokio::task::yield_now().await;
        }
    });
    until("the registry is written", || {
        store.registry_writes.load(Ordering::Relaxed) >= 5
    })
    .await;

    let gossip = bench.peers.broadcasts();
    until("the peers are informed", || {
        bench.peers.broadcasts() >= gossip + 5
    })
    .await;
    assert!(!busy.is_finished());
    busy.abort();
}

#[tokio::test(start_paused = true)]
async fn room_use_is_not_written_on_every_request() {
    let mut options = options();
    options.keep_interval = Duration::from_mins(1);
    let bench = fixture(options, Script::default());
    bench.place(room(1), "one").await.unwrap();
    for number in 0..200 {
        for _ in 0..50 {
            assert!(bench.sessions.remembered(room(1)).is_some());
        }
        // Each call makes the background task write the dirty pins.
        bench.sessions.put_drains(BTreeMap::from([(
            name(&format!("u{number}")),
            WallTime(number),
        )]));
        tokio::task::yield_now().await;
    }

    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(
        bench.store.kept().len(),
        0,
        "the store has just confirmed it"
    );
}

#[tokio::test(start_paused = true)]
async fn only_new_rooms_are_rate_limited() {
    let mut options = options();
    options.new_rooms_burst = 5;
    options.new_rooms_per_second = 1;
    let bench = fixture(options, Script::default());
    bench.store.has(room(100), pin("two", 9));
    for number in 0..5 {
        assert_eq!(
            bench.place(room(number), "one").await,
            Ok(("one".to_owned(), PlacementSource::Store))
        );
        // Existing rooms consume no budget.
        let found = bench
            .sessions
            .place(room(100), name("one"), None)
            .await
            .unwrap();
        assert_eq!(found.upstream, name("two"));
    }
    let sixth = bench.place(room(5), "one").await;
    assert_eq!(sixth, Err(PlacementError::TooManyNewRooms));
    assert!(
        bench
            .store
            .requests()
            .iter()
            .all(|request| request.room != room(5))
    );

    bench.store.has(room(101), pin("two", 9));
    assert_eq!(
        bench.place(room(101), "one").await.unwrap().0,
        "two",
        "another node created it"
    );
    let moved = bench
        .sessions
        .place(room(1), name("two"), Some(name("one")))
        .await
        .unwrap();
    assert_eq!(moved.upstream, name("two"), "a room that moves is not new");
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_a_thousand_rooms_passes() {
    let bench = fixture(options(), Script::default());
    let all = (0..1_000_u32).map(|number| {
        let mut key = [0; 16];
        key[..4].copy_from_slice(&number.to_le_bytes());
        bench.sessions.place(RoomKey(key), name("one"), None)
    });
    for placed in futures_util::future::join_all(all).await {
        placed.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_room_expires_early_unless_a_tunnel_proves_it() {
    let mut options = options();
    options.unproven_ttl = Duration::from_millis(300);
    options.keep_interval = Duration::from_millis(50);
    let long = options.room_ttl;
    let short = options.unproven_ttl;
    let bench = fixture(options, Script::default());
    bench.place(room(1), "one").await.unwrap();
    bench.place(room(2), "one").await.unwrap();

    assert!(
        bench
            .store
            .requests()
            .iter()
            .all(|request| request.ttl == short)
    );
    assert_eq!(bench.sessions.observe_live([(room(1), name("one"))]), 0);

    until("the proof is in the store", || {
        bench
            .store
            .kept()
            .iter()
            .any(|(update, ttl)| update.room == room(1) && *ttl == long)
    })
    .await;
    until("the other is forgotten", || {
        bench.sessions.answer(room(2)).is_none()
    })
    .await;

    assert!(
        bench.sessions.answer(room(1)).is_some(),
        "the room is empty now, but was in use"
    );
    assert!(
        bench
            .store
            .kept()
            .iter()
            .all(|(update, _)| update.room != room(2))
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_changed_placement_emits_an_event() {
    let bench = fixture(options(), Script::default());
    let mut events = bench.sessions.subscribe();
    for number in 0..10 {
        bench.place(room(number), "one").await.unwrap();
    }
    bench
        .sessions
        .place(room(3), name("two"), Some(name("one")))
        .await
        .unwrap();

    let first = tokio::time::timeout(Duration::from_secs(10), events.next())
        .await
        .unwrap();
    assert_eq!(
        first,
        Some(PinEvent::Changed {
            room: room(3),
            upstream: name("two")
        })
    );

    // A tunnel to the wrong upstream causes an event with the room's upstream.
    assert_eq!(bench.sessions.observe_live([(room(4), name("two"))]), 1);
    let next = tokio::time::timeout(Duration::from_secs(10), events.next())
        .await
        .unwrap();
    assert_eq!(
        next,
        Some(PinEvent::Changed {
            room: room(4),
            upstream: name("one")
        })
    );
}

#[tokio::test(start_paused = true)]
async fn outdated_gossip_is_corrected_even_for_an_unused_room() {
    let mut options = options();
    options.keep_interval = Duration::from_millis(40);
    let bench = fixture(options, Script::default());

    // A node decided this pin and lost power before writing it. The other nodes have the store's
    // pin.
    let make_gossip = |pin| Gossip {
        from: NodeId(2),
        pins: vec![PinUpdate { room: room(1), pin }],
        connections: None,
    };
    bench.sessions.receive(make_gossip(pin("two", 9)));

    let broadcasts_before = bench.peers.broadcasts();
    until("two turns of the background task", || {
        bench.peers.broadcasts() >= broadcasts_before + 2
    })
    .await;
    assert_eq!(
        bench.store.kept().len(),
        0,
        "the deciding node writes the pin"
    );

    bench.sessions.receive(make_gossip(pin("one", 8)));
    until("the store gets it", || !bench.store.kept().is_empty()).await;
    let ours = PinUpdate {
        room: room(1),
        pin: pin("two", 9),
    };
    assert_eq!(bench.store.kept()[0].0, ours);

    until("the others hear of it", || {
        bench.peers.broadcast_pins().contains(&ours)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_scan_resumes_at_its_cursor() {
    let step = |number| {
        vec![PinUpdate {
            room: room(number),
            pin: pin("two", 9),
        }]
    };
    let pages = vec![
        Ok(step(1)),
        Ok(Vec::new()),
        Err(()),
        Ok(step(2)),
        Err(()),
        Err(()),
        Ok(step(3)),
    ];

    let bench = fixture(
        options(),
        Script {
            pages,
            ..Script::default()
        },
    );
    until("a write before a failure is not lost", || {
        bench.sessions.answer(room(1)).is_some()
    })
    .await;

    until("all is there", || bench.sessions.len() == 3).await;
    assert_eq!(
        bench.store.cursors(),
        [0, 1, 2, 2, 3, 3, 3],
        "no step that succeeded is repeated"
    );
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_suspect_pin_is_still_used() {
    let bench = fixture(
        options(),
        Script {
            away: true,
            ..Script::default()
        },
    );
    bench.peers.set_answer(
        PeersAnswer {
            pin: None,
            complete: true,
        },
        false,
    );

    bench.place(room(1), "one").await.unwrap();
    bench.sessions.upstream_lost(&name("one"));
    assert_eq!(
        bench.sessions.remembered(room(1)),
        None,
        "it may have been moved"
    );

    bench.view.send_modify(|view| view.quorum = Quorum::Unknown);
    assert_eq!(
        bench.place(room(1), "two").await,
        Ok(("one".to_owned(), PlacementSource::Memory))
    );
    assert_eq!(
        bench.place(room(2), "two").await,
        Err(PlacementError::QuorumUnknown)
    );

    bench.peers.set_answer(
        PeersAnswer {
            pin: Some(pin("two", 9)),
            complete: false,
        },
        false,
    );
    assert_eq!(
        bench.place(room(1), "one").await,
        Ok(("two".to_owned(), PlacementSource::Peer)),
        "peers know better"
    );
}

#[tokio::test(start_paused = true)]
async fn a_room_with_a_live_tunnel_is_never_evicted() {
    let mut options = options();
    options.pins_max = 16 * 4; // four in each shard
    let bench = fixture(options, Script::default());

    // All keys fall into one shard, because the first byte selects it.
    let key = |number: u8| RoomKey([0, number, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let live: Vec<_> = (0..3).map(|number| (key(number), name("one"))).collect();
    bench.sessions.observe_live(live.clone());

    let pins = (10..110)
        .map(|number| PinUpdate {
            room: key(number),
            pin: pin("two", 9),
        })
        .collect();
    bench.sessions.receive(Gossip {
        from: NodeId(2),
        pins,
        connections: None,
    });
    for (room, at) in &live {
        assert_eq!(bench.sessions.remembered(*room).as_ref(), Some(at));
    }
    assert_eq!(bench.sessions.len(), 4, "bounded");

    // More live rooms than the table's limit: only their tunnels bound them.
    bench
        .sessions
        .observe_live((0..9).map(|number| (key(number), name("one"))));
    assert!((0..9).all(|number| bench.sessions.answer(key(number)).is_some()));
}

/// A runtime whose clock can jump forward, as after a process pause.
struct PausableRuntime {
    begun: Instant,
    stood: Arc<AtomicU64>,
}

impl Runtime for PausableRuntime {
    fn now(&self) -> RuntimeInstant {
        RuntimeInstant(
            self.begun.elapsed() + Duration::from_millis(self.stood.load(Ordering::Relaxed)),
        )
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        drop(tokio::spawn(work));
    }
}

/// A peer that knows the room and responds after this delay.
struct SlowPeer(Duration);

impl PeerGossip for SlowPeer {
    fn broadcast(&self, _gossip: Gossip) {}

    fn ask_peers(&self, _room: RoomKey, timeout: Duration) -> BoxFuture<'_, PeersAnswer> {
        Box::pin(async move {
            tokio::time::sleep(self.0.min(timeout)).await;
            let pin = (self.0 <= timeout).then(|| pin("two", 9));
            PeersAnswer {
                complete: pin.is_some(),
                pin,
            }
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_peer_is_asked_again_after_the_store() {
    let store = Arc::new(ScriptedStore::new(Script {
        young: true,
        ..Script::default()
    }));
    let view = watch::Sender::new(ClusterView {
        token: TOKEN,
        quorum: Quorum::Known,
    });
    let peers = Arc::new(SlowPeer(Duration::from_millis(100)));
    let sessions = Sessions::start(options(), store, peers, view.subscribe());
    let placed = sessions.place(room(1), name("one"), None).await.unwrap();
    assert_eq!(
        (placed.upstream, placed.by),
        (name("two"), PlacementSource::Peer)
    );
}

/// Peers that do not know the room. The querying process pauses right after their response.
struct PausingPeers(Arc<AtomicU64>);

impl PeerGossip for PausingPeers {
    fn broadcast(&self, _gossip: Gossip) {}

    fn ask_peers(&self, _room: RoomKey, _within: Duration) -> BoxFuture<'_, PeersAnswer> {
        Box::pin(async move {
            self.0.fetch_add(10_000, Ordering::Relaxed);
            PeersAnswer {
                pin: None,
                complete: true,
            }
        })
    }
}

#[tokio::test(start_paused = true)]
async fn peer_answers_from_before_a_pause_are_discarded() {
    let store = Arc::new(ScriptedStore::new(Script {
        young: true,
        ..Script::default()
    }));
    let view = watch::Sender::new(ClusterView {
        token: TOKEN,
        quorum: Quorum::Known,
    });
    let stood = Arc::new(AtomicU64::new(0));
    let runtime = Arc::new(PausableRuntime {
        begun: Instant::now(),
        stood: Arc::clone(&stood),
    });

    let peers = Arc::new(PausingPeers(stood));
    let sessions = Sessions::start_on(
        runtime,
        options(),
        Arc::clone(&store) as _,
        peers,
        view.subscribe(),
    );
    let placed = sessions.place(room(1), name("one"), None).await.unwrap();
    assert_eq!(
        (placed.upstream, placed.by),
        (name("one"), PlacementSource::Proposal)
    );

    let requests = store.requests();
    assert!(!requests.is_empty(), "it was asked before");
    assert!(
        requests.iter().all(|request| !request.peers_asked),
        "{requests:?}"
    );
}
