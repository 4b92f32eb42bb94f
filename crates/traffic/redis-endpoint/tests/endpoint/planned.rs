//! A planned change of primary: the route is revoked, the servers swap roles, and the route names
//! the next primary.

use crate::server::Redis;
use crate::{Endpoint, SOON, direct, now, server_settings};
use std::collections::BTreeSet;
use twinsite_model::PrimaryToken;
use twinsite_redis_endpoint::{Permit, Route};

pub(crate) fn permitted(redis: &Redis, epoch: u64) -> Route {
    let permit = Permit {
        token: PrimaryToken::new(1, epoch),
        until: now() + 10 * SOON,
        barrier: None,
    };
    Route::To {
        server: server_settings(redis),
        under: Some(permit),
    }
}

pub(crate) fn revoke(endpoint: &Endpoint) {
    endpoint.route.send_replace(Route::Nowhere {
        why: "the primary is changing".to_owned(),
    });
}

#[test]
fn a_revoked_primary_answers_the_sent_commands_and_gets_no_others() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    let endpoint = Endpoint::start(permitted(&old, 1));
    let mut client = endpoint.client();
    let mut server = direct(&old);
    assert_eq!(client.line("INCR n"), ":1");

    server.line("CLIENT PAUSE 600000 WRITE");
    client.send(&["INCR", "n"]);
    server.wait_for_info("blocked_clients:1");
    revoke(&endpoint);
    client.send(&["INCR", "n"]);
    server.line("CLIENT UNPAUSE");
    assert_eq!(client.receive(), ":2");

    direct(&new).line("SET n 100");
    endpoint.route.send_replace(permitted(&new, 2));
    assert_eq!(client.receive(), ":101");
    assert_eq!(server.line("GET n"), "2");
}

#[test]
fn a_scan_misses_no_key_at_the_next_primary() {
    const KEYS: usize = 500;
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    let pairs: Vec<_> = (0..KEYS).map(|key| format!("k{key} v")).collect();
    for server in [&old, &new] {
        direct(server).line(&format!("MSET {}", pairs.join(" ")));
    }
    let endpoint = Endpoint::start(permitted(&old, 1));

    let mut keys = BTreeSet::new();
    let mut cursor = "0".to_owned();
    for page in 0.. {
        if page == 10 {
            endpoint.route.send_replace(permitted(&new, 2));
        }

        // A pool of connections may send each page on another one.
        let reply = endpoint.client().line(&format!("SCAN {cursor} COUNT 20"));
        let mut words = reply.split_whitespace().map(str::to_owned);
        cursor = words.next().unwrap();
        keys.extend(words);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(keys.len(), KEYS);
}

#[test]
fn subscribers_are_counted_only_after_they_had_time_to_follow() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    let endpoint = Endpoint::start(permitted(&old, 1));
    let [mut counting, mut other] = [(); 2].map(|()| endpoint.client());
    assert_eq!(counting.line("PUBSUB NUMSUB news"), "news :0");

    direct(&new).line("SET server new");
    endpoint.route.send_replace(permitted(&new, 2));
    other.wait_for("GET server", "new");
    counting.send(&["PUBSUB", "NUMSUB", "news"]);

    // Other clients do not wait. This subscriber stands for that of another host.
    assert_eq!(other.line("GET server"), "new");
    let mut subscriber = direct(&new);
    subscriber.line("SUBSCRIBE news");
    assert_eq!(counting.receive(), "news :1");
}

#[test]
fn blocked_commands_continue_at_the_next_primary() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    let mut primary = direct(&old);
    let mut replica = direct(&new);
    replica.line(&format!("REPLICAOF 127.0.0.1 {}", old.port));
    primary.wait_for_info("state=online");
    primary.line("XADD news 1-1 text earlier");

    let endpoint = Endpoint::start(permitted(&old, 1));
    let [mut served, mut worker, mut reader] = [(); 3].map(|()| endpoint.client());
    served.send(&["BLPOP", "early", "0"]);
    worker.send(&["BLPOP", "jobs", "600"]);
    worker.send(&["LLEN", "jobs"]);
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "news", "$"]);
    primary.wait_for_info("blocked_clients:3");

    // Another endpoint may still write for a moment.
    revoke(&endpoint);
    primary.line("RPUSH early job");
    assert_eq!(served.receive(), "early job");

    assert_eq!(primary.line("FAILOVER"), "+OK");
    replica.wait_for_info("role:master");
    replica.line("RPUSH jobs one two");
    replica.line("XADD news 2-1 text between");
    endpoint.route.send_replace(permitted(&new, 2));

    assert_eq!([worker.receive(), worker.receive()], ["jobs one", ":1"]);
    assert_eq!(reader.receive(), "news 2-1 text between");
}

#[test]
fn a_blocked_command_stays_at_a_primary_that_is_appointed_again() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::start(permitted(&redis, 1));
    let mut worker = endpoint.client();
    let mut server = direct(&redis);
    worker.send(&["BLPOP", "jobs", "0"]);
    server.wait_for_info("blocked_clients:1");

    revoke(&endpoint);
    server.wait_for_info("connected_clients:2");
    endpoint.route.send_replace(permitted(&redis, 2));
    endpoint.client().line("RPUSH jobs one");

    assert_eq!(worker.receive(), "jobs one");
    assert!(
        server
            .line("INFO commandstats")
            .contains("cmdstat_blpop:calls=1,")
    );
}
