//! Routine faults of a real Redis: restarts, data loss, role changes, pauses and loading.

use crate::redis_server::{RedisFixture, RedisServer, config};
use crate::{ROOM_TTL, eventually, name, place_request, room, status, up};
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_model::SessionToken;
use twinsite_rooms::{
    PinStore, PinUpdate, PlaceRequest, Placement, RedisStore, RoomPin, StoreDownReason, StoreError,
    StoreStatus,
};
use twinsite_test_support::time_limit;

const TOKEN: SessionToken = SessionToken::new(1, 7);

/// Returns the server's token in its stored form.
async fn stored_token(server: &RedisServer) -> Option<String> {
    server
        .ask(&["HGET", "twinsite:{meet}:token", "token"])
        .await
}

async fn down(store: &dyn PinStore) -> StoreDownReason {
    match status(store, |status| !status.is_up()).await {
        StoreStatus::Down { why, .. } => why,
        StoreStatus::Up { .. } => unreachable!("it was waited for"),
    }
}

async fn place(store: &dyn PinStore, request: PlaceRequest) -> RoomPin {
    match store.place(request).await {
        Ok(Placement::At { pin, .. }) => pin,
        other => panic!("{other:?}"),
    }
}

fn incarnation(store: &dyn PinStore) -> u64 {
    *store.incarnations().unwrap().borrow()
}

#[tokio::test]
async fn a_restarted_store_reconnects_with_a_new_incarnation() {
    let Some(mut server) = RedisServer::start(&[]).await else {
        return;
    };
    let store = RedisStore::start(config(&server.url(), None));
    store.assert_token(TOKEN);
    up(&store).await;
    place(&store, place_request(1, "one", TOKEN)).await;
    let before = incarnation(&store);

    server.kill();
    assert!(matches!(
        down(&store).await,
        StoreDownReason::Closed | StoreDownReason::Refused
    ));
    let begun = Instant::now();
    assert!(matches!(
        store.place(place_request(2, "one", TOKEN)).await,
        Err(StoreError::Away(_))
    ));
    assert!(
        begun.elapsed() < time_limit(Duration::from_secs(1)),
        "no request waits for it: {:?}",
        begun.elapsed()
    );

    server.start_again(&[]).await;
    up(&store).await;
    assert!(incarnation(&store) > before);
    assert!(
        stored_token(&server).await.is_some(),
        "asserted before anyone can write"
    );
    let stale = store
        .place(place_request(3, "one", SessionToken::new(1, 6)))
        .await;
    assert!(
        matches!(stale, Ok(Placement::Stale { seen, .. }) if seen == TOKEN),
        "{stale:?}"
    );
    // The store lost all data, so it places no room before the peers were asked.
    let unasked = PlaceRequest {
        peers_asked: false,
        ..place_request(1, "two", TOKEN)
    };
    assert_eq!(store.place(unasked).await, Ok(Placement::AskPeersFirst));
}

#[tokio::test]
async fn an_emptied_store_is_noticed_and_takes_live_pins_back_unchanged() {
    let Some(server) = RedisServer::start(&[]).await else {
        return;
    };
    let bench = RedisFixture::start(&server).await;
    let store = &bench.store;
    store.assert_token(TOKEN);
    let live = place(store, place_request(1, "one", TOKEN)).await;
    let before = incarnation(store);
    let _: String = server.ask(&["FLUSHALL"]).await;
    eventually("a new incarnation", async || {
        (incarnation(store) > before).then_some(())
    })
    .await;
    eventually("the token", async || stored_token(&server).await).await;

    let unasked = PlaceRequest {
        peers_asked: false,
        ..place_request(1, "two", TOKEN)
    };
    assert_eq!(store.place(unasked).await, Ok(Placement::AskPeersFirst));
    let back = PinUpdate {
        room: room(1),
        pin: live.clone(),
    };
    assert_eq!(
        store.keep(vec![back], TOKEN, ROOM_TTL).await,
        Ok(vec![live.clone()])
    );
    assert_eq!(store.get(room(1)).await, Ok(Some(live)));
}

#[tokio::test]
async fn a_demoted_store_is_down_until_promoted_again() {
    let Some(first) = RedisServer::start(&[]).await else {
        return;
    };
    let Some(other) = RedisServer::start(&[]).await else {
        return;
    };
    let bench = RedisFixture::start(&first).await;
    place(&bench.store, place_request(1, "one", TOKEN)).await;

    let _: String = first
        .ask(&["REPLICAOF", "127.0.0.1", &other.port.to_string()])
        .await;
    let refused = eventually("a refusal", async || {
        bench
            .store
            .place(place_request(2, "one", TOKEN))
            .await
            .err()
    })
    .await;
    assert!(
        matches!(refused, StoreError::Away(_)) && refused.retryable(),
        "{refused}"
    );
    let read_only = |status: &StoreStatus| {
        matches!(
            status,
            StoreStatus::Down {
                why: StoreDownReason::ReadOnly,
                ..
            }
        )
    };
    status(&bench.store, read_only).await;

    let _: String = first.ask(&["REPLICAOF", "NO", "ONE"]).await;
    up(&bench.store).await;
    let placed = eventually("a place", async || {
        match bench.store.place(place_request(2, "two", TOKEN)).await {
            Ok(Placement::At { pin, .. }) => Some(pin),
            _ => None,
        }
    });
    assert_eq!(
        placed.await.upstream,
        name("two"),
        "no key was written while it was a replica"
    );
}

#[tokio::test]
async fn a_paused_store_times_out_and_discards_late_commands() {
    let Some(server) = RedisServer::start(&[]).await else {
        return;
    };
    let mut config = config(&server.url(), None);
    let limit = Duration::from_secs(2);
    config.response_timeout = limit;
    let store = RedisStore::start(config);
    up(&store).await;
    place(&store, place_request(1, "one", TOKEN)).await;

    server.signal(Signal::STOP);
    let begun = Instant::now();
    let answer = store.place(place_request(2, "one", TOKEN)).await;
    assert!(
        matches!(
            answer,
            Err(StoreError::Away(StoreDownReason::ResponseTimeout))
        ),
        "{answer:?}"
    );
    assert!(
        begun.elapsed() < time_limit(limit * 2),
        "{:?}",
        begun.elapsed()
    );
    assert_eq!(down(&store).await, StoreDownReason::ResponseTimeout);
    let begun = Instant::now();
    for _ in 0..20 {
        assert!(store.place(place_request(3, "one", TOKEN)).await.is_err());
    }
    assert!(
        begun.elapsed() < time_limit(limit / 4),
        "known to be away: {:?}",
        begun.elapsed()
    );
    // Wait until the command's deadline has long passed.
    tokio::time::sleep(limit).await;

    server.signal(Signal::CONT);
    up(&store).await;
    assert_eq!(
        store.get(room(2)).await,
        Ok(None),
        "the command that lay in its buffers came too late"
    );
    assert_eq!(
        store.get(room(1)).await.unwrap().unwrap().upstream,
        name("one")
    );
}

#[tokio::test]
async fn a_loading_store_is_down_until_it_has_loaded() {
    let Some(mut server) = RedisServer::start(&[]).await else {
        return;
    };
    let store = RedisStore::start(config(&server.url(), None));
    up(&store).await;
    place(&store, place_request(1, "one", TOKEN)).await;
    let fill =
        "for i = 1, 3000 do redis.call('SET', 'filler' .. i, string.rep('x', 100)) end return 'OK'";
    let _: String = server.ask(&["EVAL", fill, "0"]).await;
    let _: String = server.ask(&["SAVE"]).await;

    server.kill();
    // Load one key per millisecond, and serve clients in between.
    server
        .start_again(&[
            "--key-load-delay",
            "1000",
            "--loading-process-events-interval-bytes",
            "1024",
        ])
        .await;
    let loading = |status: &StoreStatus| {
        matches!(
            status,
            StoreStatus::Down {
                why: StoreDownReason::Loading,
                ..
            }
        )
    };
    status(&store, loading).await;
    up(&store).await;
    assert_eq!(
        store.get(room(1)).await.unwrap().unwrap().upstream,
        name("one")
    );
}

#[tokio::test]
async fn a_full_store_rejects_writes_and_then_recovers() {
    let Some(server) = RedisServer::start(&[]).await else {
        return;
    };

    let bench = RedisFixture::start(&server).await;
    let _: String = server.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
    let refusing = |status: &StoreStatus| {
        matches!(
            status,
            StoreStatus::Down {
                why: StoreDownReason::Refusing,
                ..
            }
        )
    };
    status(&bench.store, refusing).await;

    let _: String = server.ask(&["CONFIG", "SET", "maxmemory", "0"]).await;
    up(&bench.store).await;
    place(&bench.store, place_request(1, "one", TOKEN)).await;
}

#[tokio::test]
async fn a_rooms_ttl_is_extended_and_never_shortened() {
    let Some(server) = RedisServer::start(&[]).await else {
        return;
    };

    let bench = RedisFixture::start(&server).await;
    let store = &bench.store;
    let short = Duration::from_mins(2);
    let long = ROOM_TTL / 2;
    let left = async || {
        let key = format!("twinsite:{{meet}}:pin:{}", room(1));
        Duration::from_millis(server.ask(&["PTTL", &key]).await)
    };
    let new = PlaceRequest {
        ttl: short,
        ..place_request(1, "one", TOKEN)
    };
    let pin = place(store, new.clone()).await;
    assert!(left().await <= short);

    let update = PinUpdate { room: room(1), pin };
    store
        .keep(vec![update.clone()], TOKEN, ROOM_TTL)
        .await
        .unwrap();
    assert!(left().await > long);

    store.keep(vec![update], TOKEN, short).await.unwrap();
    place(store, new.clone()).await;
    assert!(left().await > long, "{:?}", left().await);

    place(
        store,
        PlaceRequest {
            replace: Some(name("one")),
            proposal: name("two"),
            ..new
        },
    )
    .await;
    assert!(left().await > long, "{:?}", left().await);
}

#[tokio::test]
async fn foreign_data_under_our_keys_is_harmless() {
    let Some(server) = RedisServer::start(&[]).await else {
        return;
    };

    let bench = RedisFixture::start(&server).await;
    let key = |number| format!("twinsite:{{meet}}:pin:{}", room(number));
    let _: String = server.ask(&["SET", &key(1), "nonsense"]).await;
    let _: String = server
        .ask(&["SET", "twinsite:{meet}:pin:no-room", "1 1.1 one"])
        .await;
    assert_eq!(bench.store.get(room(1)).await, Ok(None));
    assert_eq!(
        bench
            .store
            .load(twinsite_rooms::LoadCursor::default())
            .await
            .unwrap()
            .pins,
        []
    );
    assert_eq!(
        place(&bench.store, place_request(1, "one", TOKEN))
            .await
            .upstream,
        name("one")
    );

    let _: i64 = server.ask(&["LPUSH", &key(2), "a list"]).await;
    assert!(
        bench
            .store
            .place(place_request(2, "one", TOKEN))
            .await
            .is_err()
    );
    assert_eq!(
        place(&bench.store, place_request(3, "one", TOKEN))
            .await
            .upstream,
        name("one")
    );
}
