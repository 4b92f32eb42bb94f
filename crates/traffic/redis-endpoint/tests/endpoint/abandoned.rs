//! Slow and lost commands: a sent command runs once, and never after a later command.

use crate::relay::Relay;
use crate::server::Redis;
use crate::{
    Endpoint, RedisEndpointOptions, SOON, TIMEOUT, direct, encode, now, options, server_settings,
};
use std::io::{ErrorKind, Read, Write};
use std::net::Shutdown;
use twinsite_redis_endpoint::Route;

#[test]
fn a_repeated_write_does_not_return_after_a_deletion() {
    let Some(redis) = Redis::start() else { return };
    for version in ["2", "3"] {
        let relay = Relay::before(&redis);
        let endpoint = Endpoint::start(relay.route.clone());
        let mut client = endpoint.client();
        client.line("GET session");
        client.ask(&["HELLO", version]);
        client.line("GET session");

        let withheld = relay.withhold(|| client.send(&["SET", "session", "ada"]));
        withheld.endpoint.shutdown(Shutdown::Both).unwrap();
        assert_eq!(client.receive(), "+OK");
        assert_eq!(client.line("DEL session"), ":1");

        withheld.deliver();
        assert_eq!(client.line("EXISTS session"), ":0");
    }
}

#[test]
fn a_write_that_timed_out_is_reset_and_never_runs() {
    let Some(redis) = Redis::start() else { return };
    let relay = Relay::before(&redis);
    let options = RedisEndpointOptions {
        timeout: TIMEOUT,
        ..options()
    };
    let endpoint = Endpoint::with(options, relay.route.clone());
    let mut client = endpoint.client();
    client.wait_for("EXISTS session", ":0");

    let mut withheld = relay.withhold(|| client.send(&["SET", "session", "ada"]));
    assert!(client.receive().starts_with("-TRYAGAIN"));
    withheld.endpoint.set_read_timeout(Some(SOON)).unwrap();
    let end = withheld.endpoint.read(&mut [0]).unwrap_err();
    assert_eq!(end.kind(), ErrorKind::ConnectionReset);

    client.wait_for("DEL session", ":0");
    withheld.deliver();
    assert_eq!(client.line("EXISTS session"), ":0");
}

#[test]
fn only_reads_are_repeated_if_an_acl_forbids_closing_the_former_connection() {
    let Some(redis) = Redis::start() else { return };
    assert_eq!(
        direct(&redis).line("ACL SETUSER default -@dangerous"),
        "+OK"
    );
    let relay = Relay::before(&redis);
    let endpoint = Endpoint::start(relay.route.clone());
    let mut client = endpoint.client();
    client.line("GET session");

    for (command, reply) in [
        (&["SET", "session", "ada"][..], "CLIENT KILL"),
        (&["GET", "session"], "$-1"),
    ] {
        let withheld = relay.withhold(|| client.send(command));
        withheld.endpoint.shutdown(Shutdown::Both).unwrap();
        assert!(client.receive().ends_with(reply), "{command:?}");
    }
}

/// A restarted server gives the id of the endpoint's former connection to another client.
#[test]
fn the_clients_of_a_restarted_server_are_not_killed() {
    let Some(mut redis) = Redis::start() else {
        return;
    };
    let endpoint = Endpoint::before(&redis);
    let mut worker = endpoint.client();
    worker.send(&["BLPOP", "jobs", "0"]);
    direct(&redis).wait_for_info("blocked_clients:1");

    let route = endpoint
        .route
        .send_replace(Route::Nowhere { why: String::new() });
    redis.kill();
    redis.restart();
    let mut others = [(); 10].map(|()| direct(&redis));
    others[9].line("RPUSH jobs one");

    endpoint.route.send_replace(route);
    assert!(worker.receive().contains("unknown whether this was done"));
    assert_eq!(worker.line("BLPOP jobs 0"), "jobs one");
    for other in &mut others {
        assert_eq!(other.line("PING"), "+PONG");
    }
}

#[test]
fn a_slow_command_gets_its_reply_with_the_default_timeouts() {
    let Some(redis) = Redis::start() else { return };
    let route = Route::To {
        server: server_settings(&redis),
        under: None,
    };
    let endpoint = Endpoint::with(RedisEndpointOptions::new(now), route);
    let mut client = endpoint.client();
    assert_eq!(client.line("INCR n"), ":1");

    assert_eq!(direct(&redis).line("CLIENT PAUSE 2000"), "+OK");
    assert_eq!(client.line("INCR n"), ":2");
    assert_eq!(client.line("INCR n"), ":3");
}

#[test]
fn the_commands_behind_a_refusal_have_a_known_outcome() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    let mut server = direct(&redis);
    assert_eq!(client.line("INCR n"), ":1");

    server.line("CONFIG SET min-replicas-to-write 1");
    let pipeline: [&[&str]; 7] = [
        &["INCR", "n"],
        &["PUBLISH", "a", "b"],
        &["INCR", "n"],
        &["MULTI"],
        &["INCR", "n"],
        &["EXEC"],
        &["GET", "n"],
    ];
    client.0.write_all(&pipeline.map(encode).concat()).unwrap();
    server.wait_for_info("errorstat_NOREPLICAS");
    server.line("CONFIG SET min-replicas-to-write 0");

    assert_eq!(
        pipeline.map(|_| client.receive()),
        [":2", ":0", ":3", "+OK", "+QUEUED", ":4", "4"]
    );
    assert!(
        server
            .line("INFO commandstats")
            .contains("cmdstat_publish:calls=1,")
    );
}

#[test]
fn a_failure_closes_the_connection_only_for_libraries_that_need_it() {
    let Some(mut redis) = Redis::start() else {
        return;
    };
    let endpoint = Endpoint::with_timeouts(&redis, TIMEOUT, TIMEOUT);
    let [mut python, mut node] = ["redis-py(django_v6)", "node-redis"].map(|library| {
        let mut client = endpoint.client();
        client.ask(&["CLIENT", "SETINFO", "LIB-NAME", library]);
        client.send(&["BLPOP", "jobs", "0"]);
        client
    });
    direct(&redis).wait_for_info("blocked_clients:2");

    redis.kill();
    assert_eq!(python.0.read(&mut [0]).unwrap(), 0);
    assert!(node.receive().starts_with("-ERR"));
    assert_eq!(node.line("PING"), "+PONG");
}

#[test]
fn a_library_that_would_repeat_a_command_waits_for_a_slow_server() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::with_timeouts(&redis, TIMEOUT, TIMEOUT);
    let [mut python, mut other] = [(); 2].map(|()| endpoint.client());
    python.line("CLIENT SETINFO LIB-NAME redis-py");
    assert_eq!(python.line("INCR n"), ":1");

    redis.freeze();
    python.send(&["INCR", "n"]);
    for _ in 0..2 {
        assert!(other.line("GET n").starts_with("-TRYAGAIN"));
    }
    redis.thaw();
    assert_eq!(python.receive(), ":2");
}

#[test]
fn a_client_that_gives_up_takes_its_waiting_commands_along() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::start(Route::Nowhere { why: String::new() });
    let [mut piped, mut impatient] = [(); 2].map(|()| endpoint.client());
    piped.send(&["SET", "piped", "1"]);
    piped.0.shutdown(Shutdown::Write).unwrap();

    impatient
        .0
        .write_all(b"PING\r\nSET abandoned 1\r\n")
        .unwrap();
    assert_eq!(impatient.receive(), "+PONG");
    std::thread::sleep(TIMEOUT / 4);
    impatient.0.shutdown(Shutdown::Write).unwrap();
    assert_eq!(impatient.0.read(&mut [0]).unwrap(), 0);

    endpoint.route.send_replace(Route::To {
        server: server_settings(&redis),
        under: None,
    });
    assert_eq!(piped.receive(), "+OK");
    assert_eq!(endpoint.client().line("KEYS *"), "piped");
}

#[test]
fn the_own_error_of_a_script_is_no_refusal() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    let script = "redis.call('INCR', 'runs') return redis.error_reply(ARGV[1])";
    for error in [
        "BUSY locked",
        "LOADING wait",
        "READONLY document",
        "TRYAGAIN later",
    ] {
        assert_eq!(
            client.ask(&["EVAL", script, "0", error]),
            format!("-{error}")
        );
    }
    assert_eq!(client.line("GET runs"), "4");
}

#[test]
fn a_repeated_deletion_does_not_claim_that_the_key_was_missing() {
    let Some(redis) = Redis::start() else { return };
    let relay = Relay::before(&redis);
    let endpoint = Endpoint::start(relay.route.clone());
    let mut client = endpoint.client();
    client.line("MSET token 1 other 1");

    // The first run deletes the token, and its reply is lost.
    let batch: [&[&str]; 3] = [&["DEL", "token"], &["EXISTS", "token"], &["DEL", "other"]];
    let withheld = relay.withhold(|| client.0.write_all(&batch.map(encode).concat()).unwrap());
    direct(&redis).line("DEL token");
    withheld.endpoint.shutdown(Shutdown::Both).unwrap();

    assert!(client.receive().contains("unknown whether this was done"));
    assert_eq!([client.receive(), client.receive()], [":0", ":1"]);
}
