//! The contract that both stores must satisfy.

use crate::embedded::EmbeddedFixture;
use crate::redis_server::{RedisFixture, RedisServer};
use crate::{ROOM_TTL, eventually, name, place_request, room};
use std::collections::BTreeSet;
use twinsite_model::SessionToken;
use twinsite_rooms::{
    LoadCursor, PinStore, PinUpdate, PlaceRequest, Placement, RoomPin, StoreError,
};

/// A store, with hooks to simulate external events.
pub(crate) trait StoreUnderTest {
    fn store(&self) -> &dyn PinStore;

    /// Issues a newer token for nodes. The store need not have seen it yet.
    fn raise(&mut self) -> SessionToken;

    /// Empties the store. Returns `false` if this store cannot lose data.
    async fn forget(&mut self) -> bool;
}

/// Runs one check against both stores, as two tests.
macro_rules! both {
    ($($check:ident),* $(,)?) => {
        mod in_the_replicated_state {
            use super::*;
            $(#[tokio::test]
            async fn $check() {
                super::$check(&mut EmbeddedFixture::start()).await;
            })*
        }
        mod in_redis {
            use super::*;
            $(#[tokio::test]
            async fn $check() {
                let Some(server) = RedisServer::start(&[]).await else { return };
                super::$check(&mut RedisFixture::start(&server).await).await;
            })*
        }
    };
}

both!(
    the_first_place_stands_until_it_is_replaced,
    one_of_many_concurrent_placements_wins,
    a_stale_node_writes_nothing,
    the_highest_token_is_kept,
    the_token_is_raised_again_in_a_store_that_forgot,
    a_refresh_adds_missing_pins_and_keeps_stored_ones,
    a_move_decided_without_the_store_is_written_later,
    a_scan_finds_every_room,
);

async fn place(store: &dyn PinStore, request: PlaceRequest) -> (RoomPin, bool) {
    match store.place(request).await {
        Ok(Placement::At { pin, new }) => (pin, new),
        other => panic!("{other:?}"),
    }
}

async fn the_first_place_stands_until_it_is_replaced(bench: &mut impl StoreUnderTest) {
    let token = bench.raise();
    let store = bench.store();
    assert_eq!(store.get(room(1)).await, Ok(None));
    let (first, new) = place(store, place_request(1, "one", token)).await;
    assert_eq!(
        (&first.upstream, first.token, new),
        (&name("one"), token, true)
    );
    let (again, new) = place(store, place_request(1, "two", token)).await;
    assert_eq!((again.upstream, new), (name("one"), false), "set if absent");
    assert_eq!(
        store.get(room(1)).await.unwrap().unwrap().upstream,
        name("one")
    );

    let elsewhere = PlaceRequest {
        replace: Some(name("two")),
        ..place_request(1, "three", token)
    };
    assert_eq!(
        place(store, elsewhere).await.0.upstream,
        name("one"),
        "it is not where it may be moved from"
    );
    let moved = PlaceRequest {
        replace: Some(name("one")),
        ..place_request(1, "two", token)
    };
    let (second, new) = place(store, moved).await;
    assert_eq!((&second.upstream, new), (&name("two"), true));
    assert!(second.outranks(&first), "{second} after {first}");
}

async fn one_of_many_concurrent_placements_wins(bench: &mut impl StoreUnderTest) {
    let token = bench.raise();
    let store = bench.store();
    let proposals = ["one", "two", "three"].into_iter().cycle().take(48);
    let all: Vec<_> = proposals
        .map(|proposal| store.place(place_request(1, proposal, token)))
        .collect();
    let all = futures_util::future::join_all(all).await;
    let mut places = BTreeSet::new();

    let mut chosen = 0;
    for answer in all {
        let Ok(Placement::At { pin, new }) = answer else {
            panic!("{answer:?}")
        };
        places.insert(pin.upstream);
        chosen += usize::from(new);
    }
    assert_eq!((places.len(), chosen), (1, 1), "{places:?}");
}

async fn a_stale_node_writes_nothing(bench: &mut impl StoreUnderTest) {
    let old = bench.raise();
    place(bench.store(), place_request(1, "one", old)).await;
    let newer = bench.raise();
    let store = bench.store();
    place(store, place_request(2, "one", newer)).await;

    match store.place(place_request(3, "one", old)).await {
        Ok(Placement::Stale { seen, known: None }) => assert_eq!(seen, newer),
        other => panic!("{other:?}"),
    }
    let replace = PlaceRequest {
        replace: Some(name("one")),
        ..place_request(1, "two", old)
    };
    match store.place(replace).await {
        Ok(Placement::Stale {
            seen,
            known: Some(pin),
        }) => {
            assert_eq!(
                (seen, pin.upstream),
                (newer, name("one")),
                "reading needs no token"
            );
        }
        other => panic!("{other:?}"),
    }
    let pin = RoomPin {
        upstream: name("two"),
        version: 1,
        token: old,
    };
    let kept = store
        .keep(vec![PinUpdate { room: room(3), pin }], old, ROOM_TTL)
        .await;
    assert_eq!(kept, Err(StoreError::Stale { seen: newer }));
    assert_eq!(store.get(room(3)).await, Ok(None));
    assert_eq!(
        store.get(room(1)).await.unwrap().unwrap().upstream,
        name("one")
    );
}

async fn the_highest_token_is_kept(bench: &mut impl StoreUnderTest) {
    let tokens = [bench.raise(), bench.raise(), bench.raise()];
    let store = bench.store();
    place(store, place_request(1, "one", tokens[2])).await;
    for (older, number) in tokens.iter().zip(2..).take(2) {
        match store.place(place_request(number, "one", *older)).await {
            Ok(Placement::Stale { seen, .. }) => assert_eq!(seen, tokens[2], "never lowered"),
            other => panic!("{other:?}"),
        }
    }
    place(store, place_request(4, "one", tokens[2])).await;
}

async fn the_token_is_raised_again_in_a_store_that_forgot(bench: &mut impl StoreUnderTest) {
    let old = bench.raise();
    let newest = bench.raise();
    bench.store().assert_token(newest);
    place(bench.store(), place_request(1, "one", newest)).await;

    let forgot = bench.forget().await;
    assert_eq!(
        forgot,
        bench.store().incarnations().is_some(),
        "it reports that it never evicts"
    );

    let store = bench.store();
    // The token is raised even though no node uses the newest token meanwhile.
    let mut number = 10;
    let seen = eventually("a stale node is refused", async || {
        number += 1;
        match store.place(place_request(number, "one", old)).await {
            Ok(Placement::Stale { seen, .. }) => Some(seen),
            _ => None,
        }
    })
    .await;
    assert_eq!(seen, newest);
    place(store, place_request(2, "two", newest)).await;
}

async fn a_refresh_adds_missing_pins_and_keeps_stored_ones(bench: &mut impl StoreUnderTest) {
    let token = bench.raise();
    let store = bench.store();
    let (placed, _) = place(store, place_request(1, "one", token)).await;

    // A provisional pin ranks below every pin in the store.
    let guessed = |number| PinUpdate {
        room: room(number),
        pin: RoomPin {
            upstream: name("two"),
            version: 1,
            token,
        },
    };
    let kept = store
        .keep(vec![guessed(1), guessed(2)], token, ROOM_TTL)
        .await
        .unwrap();

    let places: Vec<_> = kept.iter().map(|pin| pin.upstream.clone()).collect();
    assert_eq!(places, [name("one"), name("two")]);
    assert!(!placed.outranks(&kept[0]), "{placed} before {}", kept[0]);
    assert_eq!(
        store.get(room(1)).await.unwrap().unwrap().upstream,
        name("one")
    );
    assert_eq!(
        store.get(room(2)).await.unwrap().unwrap().upstream,
        name("two")
    );
}

/// The store was too slow when the room's instance died. After the store recovers, the room must
/// not move back, regardless of other writes since.
async fn a_move_decided_without_the_store_is_written_later(bench: &mut impl StoreUnderTest) {
    let token = bench.raise();
    let store = bench.store();
    let (first, _) = place(store, place_request(1, "one", token)).await;
    let given_up = RoomPin {
        upstream: name("two"),
        version: first.version + 1,
        token,
    };
    let elsewhere = PinUpdate {
        room: room(1),
        pin: given_up.clone(),
    };
    for number in 2..10 {
        place(store, place_request(number, "one", token)).await;
    }
    assert!(
        !store
            .get(room(1))
            .await
            .unwrap()
            .unwrap()
            .outranks(&given_up),
        "older knowledge seen later"
    );

    let kept = store
        .keep(vec![elsewhere.clone()], token, ROOM_TTL)
        .await
        .unwrap();
    assert_eq!(kept[0].upstream, name("two"));
    assert!(!given_up.outranks(&kept[0]));
    assert_eq!(
        store.get(room(1)).await.unwrap().unwrap().upstream,
        name("two")
    );

    let moved = PlaceRequest {
        replace: Some(name("two")),
        ..place_request(1, "three", token)
    };
    place(store, moved).await;
    let kept = store.keep(vec![elsewhere], token, ROOM_TTL).await.unwrap();
    assert_eq!(kept[0].upstream, name("three"), "later pins stay");
}

async fn a_scan_finds_every_room(bench: &mut impl StoreUnderTest) {
    let token = bench.raise();
    let store = bench.store();
    for number in 1..=100 {
        place(store, place_request(number, "one", token)).await;
    }

    let mut found = BTreeSet::new();
    let mut from = LoadCursor::default();
    loop {
        let loaded = store.load(from).await.unwrap();
        for PinUpdate { room, pin } in loaded.pins {
            assert_eq!(pin.upstream, name("one"));
            found.insert(room);
        }
        let Some(next) = loaded.next else { break };
        assert_ne!(next, from, "it goes on");
        from = next;
    }
    assert_eq!(found, (1..=100).map(room).collect());
}
