//! A subscriber gets each message once, or its connection is closed.

use crate::planned::{permitted, revoke};
use crate::server::Redis;
use crate::{Client, Endpoint, SOON, TIMEOUT, direct};
use std::io::Read;
use std::time::Instant;

#[track_caller]
fn assert_closed(client: &mut Client) {
    assert_eq!(client.0.read(&mut [0]).unwrap(), 0);
}

fn follow(replica: &Redis, primary: &Redis) {
    direct(replica).line(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    let mut primary = direct(primary);
    primary.wait_for_info("state=online");
    primary.line("SET replicated 1");
    direct(replica).wait_for("GET replicated", "1");
}

/// Lets a primary and its replica swap their roles.
fn swap(primary: &Redis, replica: &Redis) {
    assert_eq!(direct(primary).line("FAILOVER"), "+OK");
    direct(replica).wait_for_info("role:master");
}

#[test]
fn equal_messages_arrive_once_each_in_a_planned_change() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    follow(&new, &old);
    let endpoint = Endpoint::start(permitted(&old, 1));
    let [mut subscriber, mut of_all] = [(); 2].map(|()| endpoint.client());
    subscriber.line("SUBSCRIBE news");
    of_all.line("PSUBSCRIBE *");

    revoke(&endpoint);
    swap(&old, &new);
    let mut publisher = direct(&new);
    publisher.line("PUBLISH news same");
    let mut published = 1;

    endpoint.route.send_replace(permitted(&new, 2));
    let mut replica = direct(&old);
    let begun = Instant::now();
    while replica.line("PUBSUB NUMSUB news") != "news :0" || replica.line("PUBSUB NUMPAT") != ":0" {
        assert!(begun.elapsed() < SOON, "a subscriber stays at the replica");
        publisher.line("PUBLISH news same");
        published += 1;
    }
    assert_eq!(publisher.line("PUBLISH news last"), ":2");

    for text in std::iter::repeat_n("same", published).chain(["last"]) {
        assert_eq!(subscriber.receive(), format!("message news {text}"));
        assert_eq!(of_all.receive(), format!("pmessage * news {text}"));
    }
    publisher.wait_for("PUBSUB CHANNELS", "news");
}

#[test]
fn a_subscriber_that_is_far_behind_loses_nothing_in_a_planned_change() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    follow(&new, &old);
    let endpoint = Endpoint::start(permitted(&old, 1));
    let mut subscriber = endpoint.client();
    subscriber.line("SUBSCRIBE news");

    // Together they exceed what the endpoint reads ahead.
    let padding = "x".repeat(100_000);
    let publish = |server: &Redis, number: u32| {
        direct(server).line(&format!("PUBLISH news {number}{padding}"));
    };
    (0..200).for_each(|number| publish(&old, number));
    swap(&old, &new);
    endpoint.route.send_replace(permitted(&new, 2));
    direct(&new).wait_for("PUBSUB NUMSUB news", "news :1");
    (200..210).for_each(|number| publish(&new, number));

    for number in 0..210 {
        assert!(subscriber.receive() == format!("message news {number}{padding}"));
    }
    assert_eq!(subscriber.line("SUBSCRIBE more"), "subscribe more :2");
    assert_eq!(direct(&new).line("PUBLISH more text"), ":1");
}

#[test]
fn a_change_that_may_have_lost_messages_closes_the_connection() {
    type Change = fn(&Redis, &Redis) -> twinsite_redis_endpoint::Route;
    let changes: [Change; 4] = [
        // The former primary knows nothing of the change.
        |_, new| permitted(new, 2),
        |old, new| {
            old.freeze();
            permitted(new, 2)
        },
        // It has copied the data, but a copy has no messages.
        |old, new| {
            follow(old, new);
            permitted(new, 2)
        },
        // The endpoint has missed a whole term of another primary.
        |old, _| permitted(old, 3),
    ];

    for change in changes {
        let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
            return;
        };
        let endpoint = Endpoint::with_timeouts(&old, SOON, TIMEOUT / 2);
        endpoint.route.send_replace(permitted(&old, 1));
        let mut subscriber = endpoint.client();
        subscriber.line("SUBSCRIBE news");

        endpoint.route.send_replace(change(&old, &new));
        assert_closed(&mut subscriber);
    }
}

/// A replica without its link stands for a former primary that is about to get a full copy.
#[test]
fn no_message_follows_a_gap_before_the_close() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    let endpoint = Endpoint::with_timeouts(&old, SOON, TIMEOUT);
    endpoint.route.send_replace(permitted(&old, 1));
    let mut subscriber = endpoint.client();
    subscriber.line("SUBSCRIBE news");

    let mut former = direct(&old);
    former.line("REPLICAOF 127.0.0.1 1");
    direct(&new).line("PUBLISH news missed");
    endpoint.route.send_replace(permitted(&new, 2));
    former.wait_until("CLIENT LIST", |clients| clients.contains("cmd=info"));

    former.line("PUBLISH news later");
    assert_closed(&mut subscriber);
}

#[test]
fn a_silent_server_keeps_its_subscribers_and_a_lost_server_does_not() {
    let Some(mut redis) = Redis::start() else {
        return;
    };
    let endpoint = Endpoint::with_timeouts(&redis, TIMEOUT, TIMEOUT);
    let [mut subscriber, mut former, mut other] = [(); 3].map(|()| endpoint.client());
    subscriber.line("SUBSCRIBE news");
    former.line("SUBSCRIBE other");
    former.line("UNSUBSCRIBE");

    redis.freeze();
    assert!(other.line("GET a").starts_with("-TRYAGAIN"));
    assert!(other.line("GET a").starts_with("-TRYAGAIN"));
    redis.thaw();
    assert_eq!(direct(&redis).line("PUBLISH news one"), ":1");
    assert_eq!(subscriber.receive(), "message news one");

    redis.kill();
    assert_closed(&mut subscriber);
    assert_eq!(former.line("PING"), "+PONG");
}

#[test]
fn without_a_server_nothing_is_confirmed() {
    let Some(mut redis) = Redis::start() else {
        return;
    };
    redis.kill();
    let endpoint = Endpoint::with_timeouts(&redis, TIMEOUT, TIMEOUT);
    let [mut patient, mut impatient, mut publisher] = [(); 3].map(|()| endpoint.client());
    patient.send(&["SUBSCRIBE", "news"]);
    impatient.send(&["SUBSCRIBE", "news"]);
    impatient.send(&["PING"]);

    assert!(publisher.line("PUBLISH news lost").starts_with("-TRYAGAIN"));
    assert_eq!(publisher.line("PUBLISH socket.io#/#room# lost"), ":0");
    assert_closed(&mut impatient);

    redis.restart();
    assert_eq!(patient.receive(), "subscribe news :1");
    assert_eq!(direct(&redis).line("PUBLISH news one"), ":1");
    assert_eq!(patient.receive(), "message news one");
}

#[test]
fn a_forbidden_channel_is_rejected_and_not_kept() {
    let Some(redis) = Redis::start() else { return };
    direct(&redis).line("ACL SETUSER default resetchannels &a");
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();

    assert!(client.line("SUBSCRIBE first").starts_with("-NOPERM"));
    assert_eq!(client.line("SUBSCRIBE a"), "subscribe a :1");
    assert!(client.line("SUBSCRIBE b").starts_with("-NOPERM"));
    assert_eq!(client.line("UNSUBSCRIBE a"), "unsubscribe a :0");
}
