//! The commands whose handling depends on a fact from the server.

use crate::server::Redis;
use crate::{Endpoint, RedisEndpointOptions, SOON, TIMEOUT, direct, options, server_settings};
use twinsite_redis_endpoint::Route;

#[test]
fn an_unknown_blocking_command_delays_no_other_client() {
    for permission in ["+command", "-command"] {
        let Some(redis) = Redis::with_configuration("rename-command BLPOP FUTUREPOP") else {
            return;
        };
        let mut server = direct(&redis);
        assert_eq!(
            server.ask(&["ACL", "SETUSER", "default", permission]),
            "+OK"
        );

        let endpoint = Endpoint::before(&redis);
        let mut worker = endpoint.client();
        worker.send(&["FUTUREPOP", "jobs", "0"]);
        server.wait_for_info("blocked_clients:1");

        assert_eq!(endpoint.client().line("RPUSH jobs one"), ":1");
        assert_eq!(worker.receive(), "jobs one");
    }
}

#[test]
fn a_command_that_keeps_state_in_its_connection_affects_no_other_client() {
    for name in ["FUTURESELECT", "HIMPORT"] {
        let Some(redis) = Redis::with_configuration(&format!("rename-command SELECT {name}"))
        else {
            return;
        };
        let endpoint = Endpoint::before(&redis);
        let [mut one, mut other] = [(); 2].map(|()| endpoint.client());
        assert_eq!(one.line("SET a 1"), "+OK");

        assert_eq!(one.ask(&[name, "5"]), "+OK");
        assert_eq!([one.line("GET a"), other.line("GET a")], ["$-1", "1"]);
    }
}

#[test]
fn an_ordinary_command_is_described_once_and_stays_shared() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut clients = [(); 3].map(|()| endpoint.client());
    assert_eq!(
        clients.each_mut().map(|client| client.line("INCR n")),
        [":1", ":2", ":3"]
    );

    let mut server = direct(&redis);
    assert_eq!(
        server
            .line("CLIENT LIST")
            .matches("twinsite-endpoint")
            .count(),
        1
    );
    assert!(
        server
            .line("INFO commandstats")
            .contains("cmdstat_command|info:calls=1,")
    );
}

#[test]
fn a_flush_spares_the_room_store() {
    let Some(redis) = Redis::start() else { return };
    direct(&redis).line("HSET twinsite:{meet}:token token 1");
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();

    client.line("SELECT 1");
    client.line("SET cached 1");
    assert_eq!(
        [client.line("FLUSHDB"), client.line("DBSIZE")],
        ["+OK", ":0"]
    );

    client.line("SELECT 0");
    assert!(client.line("FLUSHDB").contains("keeps its rooms"));
    client.line("MULTI");
    assert!(client.line("flushdb async").contains("keeps its rooms"));
    assert!(client.line("EXEC").starts_with("-EXECABORT"));
    assert_eq!(client.line("DBSIZE"), ":1");
}

#[test]
fn a_flush_empties_the_stale_cache() {
    let Some(redis) = Redis::start() else { return };
    let options = RedisEndpointOptions {
        serve_stale: Some(10 * SOON),
        timeout: 2 * TIMEOUT,
        response_timeout: TIMEOUT / 4,
        ..options()
    };
    let route = Route::To {
        server: server_settings(&redis),
        under: None,
    };
    let endpoint = Endpoint::with(options, route);
    let mut client = endpoint.client();
    for line in ["SET flushed 1", "FLUSHDB", "SET kept 2"] {
        assert_eq!(client.line(line), "+OK");
    }

    redis.freeze();
    assert_eq!(
        client.line("GET kept"),
        "2",
        "a sent command gets a stale reply too"
    );
    assert!(client.line("GET flushed").starts_with("-TRYAGAIN"));
    assert!(
        client.line("INCR n").starts_with("-TRYAGAIN"),
        "the query fails"
    );
}
