//! A transaction reports a conflict only after a real write.

use crate::server::Redis;
use crate::{Client, Endpoint, TIMEOUT, direct};

fn increment(client: &mut Client) -> String {
    client.line("MULTI");
    client.line("INCR n");
    client.line("EXEC")
}

#[test]
fn a_refused_transaction_is_no_conflict() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    client.line("CLIENT SETINFO LIB-NAME redis-py");
    client.line("WATCH n");

    // A primary refuses writes in this way while its replica restarts.
    let mut server = direct(&redis);
    server.line("CONFIG SET min-replicas-to-write 1");
    assert!(increment(&mut client).starts_with("-TRYAGAIN"));

    server.line("CONFIG SET min-replicas-to-write 0");
    client.line("WATCH n");
    assert_eq!(increment(&mut client), ":1");
}

#[test]
fn a_read_during_a_watch_fails_with_an_error_also_for_redis_py() {
    let Some(mut redis) = Redis::start() else {
        return;
    };
    let endpoint = Endpoint::with_timeouts(&redis, TIMEOUT, TIMEOUT);
    let mut client = endpoint.client();
    client.line("CLIENT SETINFO LIB-NAME redis-py");
    client.line("WATCH n");

    redis.kill();
    assert!(client.line("EXISTS n").starts_with("-TRYAGAIN"));
    assert_eq!(client.line("UNWATCH"), "+OK");

    // The end of the watch must not be lost with the connection.
    redis.restart();
    endpoint.client().wait_for("SET n 5", "+OK");
    let mut other = endpoint.client();
    other.wait_for("WATCH m", "+OK");
    assert_eq!(increment(&mut other), ":6");
}
