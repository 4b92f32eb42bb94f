//! Protocol version 3, transactions and subscriptions: the commands that give a connection a state.

use crate::server::Redis;
use crate::{
    Endpoint, RedisEndpointOptions, SOON, TIMEOUT, direct, encode, options, server_settings,
};
use std::io::Write;
use std::sync::Arc;
use std::time::Instant;
use twinsite_redis_endpoint::Route;

/// Commands of two clients. `1 <` reads one more reply of the first.
const STORY: &str = "1 GET none; 1 HSET h f 1; 1 HGETALL h; 1 SADD s m; 1 SMEMBERS s; 1 ZADD z 1.5 m; 1 ZSCORE z m; 1 CLIENT GETNAME; 1 COMMAND COUNT
    1 EXEC; 1 DISCARD; 1 MULTI; 1 EXEC; 1 MULTI; 1 MULTI; 1 INCR n; 2 GET n; 1 PING; 1 GET h; 1 WATCH n; 1 HGETALL h; 1 EXEC; 2 GET n
    1 MULTI; 1 INCR n; 1 DISCARD; 1 GET n; 1 MULTI; 1 INCR n; 1 SYNC; 1 EXEC; 1 GET n; 1 NOSUCH
    1 XADD x 1-1 a b; 1 XREAD BLOCK 10 STREAMS x 0; 1 BLPOP none 0.01; 1 MULTI; 1 BLPOP none 0; 1 EXEC; 1 PFADD p a; 1 ZRANGEBYLEX z - +
    1 WATCH n; 2 INCR n; 1 MULTI; 1 INCR n; 1 EXEC; 1 WATCH n; 1 MULTI; 1 INCR n; 1 EXEC
    1 WATCH n; 1 UNWATCH; 2 INCR n; 1 WATCH h; 1 MULTI; 1 INCR n; 1 EXEC; 1 WATCH n; 1 MULTI; 1 DISCARD; 2 INCR n; 1 MULTI; 1 GET n; 1 EXEC
    1 UNSUBSCRIBE; 1 SUBSCRIBE; 1 SUBSCRIBE a b; 1 <; 1 PSUBSCRIBE c*; 1 SSUBSCRIBE d; 1 SUBSCRIBE a; 1 PING; 1 PING x; 1 GET n
    2 PUBSUB NUMSUB a; 2 PUBLISH a one; 1 <; 2 PUBLISH cc two; 1 <; 2 SPUBLISH d three; 1 <
    1 UNSUBSCRIBE a; 1 UNSUBSCRIBE; 1 PUNSUBSCRIBE; 1 SUNSUBSCRIBE; 1 GET n; 1 SUBSCRIBE a; 1 RESET; 1 GET none
    2 SCRIPT LOAD return{1}; 2 EVAL return{1,'a',false} 0";

#[test]
fn both_protocols_reply_as_a_real_server_does() {
    for version in ["2", "3"] {
        let (Some(behind), Some(other)) = (Redis::start(), Redis::start()) else {
            return;
        };

        let endpoint = Endpoint::before(&behind);
        let mut pairs = [
            [endpoint.client(), endpoint.client()],
            [direct(&other), direct(&other)],
        ];
        for client in pairs.iter_mut().flatten() {
            assert!(
                client
                    .ask(&["HELLO", version])
                    .contains(&format!("proto :{version}"))
            );
        }

        for step in STORY.split([';', '\n']).map(str::trim) {
            let (client, line) = step.split_once(' ').unwrap();
            let [ours, theirs] = pairs.each_mut().map(|pair| {
                let client = &mut pair[usize::from(client == "2")];
                if line == "<" {
                    client.receive()
                } else {
                    client.line(line)
                }
            });
            let is_same =
                ours == theirs || (ours.starts_with("-ERR") && theirs.starts_with("-ERR"));
            assert!(
                is_same,
                "version {version}, {step}: {ours} instead of {theirs}"
            );
        }
    }
}

#[test]
fn a_change_of_connection_keeps_the_order_of_a_pipeline() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    let lines: [&[&str]; 7] = [
        &["INCR", "n"],
        &["HELLO", "3"],
        &["INCR", "n"],
        &["WATCH", "w"],
        &["INCR", "n"],
        &["HELLO", "2"],
        &["INCR", "n"],
    ];
    client
        .0
        .write_all(&lines.map(encode).concat().repeat(50))
        .unwrap();

    let counts: Vec<_> = (0..350)
        .map(|_| client.receive())
        .filter(|reply| reply.starts_with(':'))
        .collect();
    assert_eq!(
        counts,
        (1..=200).map(|n| format!(":{n}")).collect::<Vec<_>>()
    );
}

#[test]
fn a_transaction_runs_once_when_its_replica_is_promoted() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };

    let endpoint = Endpoint::before(&old);
    let mut client = endpoint.client();
    assert_eq!(
        [
            client.line("MULTI"),
            client.line("INCR n"),
            client.line("INCR n")
        ],
        ["+OK", "+QUEUED", "+QUEUED"]
    );
    assert_eq!(
        direct(&old).line(&format!("REPLICAOF 127.0.0.1 {}", new.port)),
        "+OK"
    );

    client.send(&["EXEC"]);
    let begun = Instant::now();
    let mut watcher = direct(&old);
    while !watcher.line("INFO errorstats").contains("READONLY") {
        assert!(begun.elapsed() < SOON, "the replica gets no transaction");
    }

    // A new route could overtake the rejection, and the outcome would then be unknown.
    assert_eq!(watcher.line("REPLICAOF NO ONE"), "+OK");
    assert_eq!([client.receive(), client.line("GET n")], [":1 :2", "2"]);
}

#[test]
fn a_watch_that_lost_its_server_fails_the_transaction() {
    let Some(mut redis) = Redis::start() else {
        return;
    };

    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();

    // This library would take a closed connection for a conflict.
    client.line("CLIENT SETINFO LIB-NAME redis-py");
    assert_eq!(client.line("WATCH n"), "+OK");

    redis.kill();
    redis.restart();
    let [_, _, executed] = ["MULTI", "INCR n", "EXEC"].map(|line| client.line(line));
    assert!(executed.starts_with("-TRYAGAIN"), "{executed}");

    assert_eq!(
        [
            client.line("WATCH n"),
            client.line("MULTI"),
            client.line("INCR n"),
            client.line("EXEC")
        ][3],
        ":1"
    );

    drop(client);
    let begun = Instant::now();
    let mut watcher = direct(&redis);
    while watcher
        .line("CLIENT LIST")
        .matches("twinsite-endpoint")
        .count()
        != 1
    {
        assert!(begun.elapsed() < SOON, "its own connection stays open");
    }
}

#[test]
fn a_server_that_sentinels_name_is_not_read_while_it_is_a_replica() {
    let Some(redis) = Redis::start() else { return };
    let Some(primary) = Redis::start() else {
        return;
    };

    assert_eq!(
        direct(&redis).line(&format!("REPLICAOF 127.0.0.1 {}", primary.port)),
        "+OK"
    );

    let mut server = Arc::unwrap_or_clone(server_settings(&redis));
    server.must_be_primary = true;
    let endpoint = Endpoint::with(
        RedisEndpointOptions {
            timeout: TIMEOUT,
            ..options()
        },
        Route::To {
            server: Arc::new(server),
            under: None,
        },
    );
    let mut client = endpoint.client();
    assert!(client.line("GET a").starts_with("-TRYAGAIN"));
    assert_eq!(direct(&redis).line("REPLICAOF NO ONE"), "+OK");
    client.wait_for("GET a", "$-1");
}

#[test]
fn a_script_outlasts_its_server_also_inside_a_transaction() {
    let (Some(first), Some(second)) = (Redis::start(), Redis::start()) else {
        return;
    };

    let endpoint = Endpoint::before(&first);
    let mut client = endpoint.client();
    assert_eq!(client.line("EVAL return(7) 0"), ":7");
    assert!(client.line("EVAL return( 0").starts_with("-ERR"));

    let digest = direct(&first).line("SCRIPT LOAD return(7)");
    direct(&second).line("SET server second");
    endpoint.route.send_replace(Route::To {
        server: server_settings(&second),
        under: None,
    });
    client.wait_for("GET server", "second");
    for line in ["MULTI", &format!("EVALSHA {digest} 0")] {
        client.line(line);
    }
    assert!(client.line("EXEC").ends_with(":7"));
}

#[test]
fn many_connections_load_the_scripts_once() {
    let (Some(first), Some(second)) = (Redis::start(), Redis::start()) else {
        return;
    };
    let endpoint = Endpoint::before(&first);
    let mut clients = [(); 20].map(|()| endpoint.client());
    let mut digest = String::new();
    for (number, client) in clients.iter_mut().enumerate() {
        client.line("BLPOP none 0.001");
        digest = client.line(&format!("SCRIPT LOAD return({number})"));
    }

    let mut server = direct(&second);
    server.line("SET server second");
    endpoint.route.send_replace(Route::To {
        server: server_settings(&second),
        under: None,
    });
    for client in &mut clients {
        client.wait_for("GET server", "second");
        assert_eq!(client.line(&format!("EVALSHA {digest} 0")), ":19");
    }

    // The last script is the endpoint's marker.
    let statistics = server.line("INFO commandstats");
    assert!(statistics.contains("script|load:calls=21,"), "{statistics}");
}

#[test]
fn a_client_whose_script_found_no_room_reconnects_after_a_change() {
    let (Some(first), Some(second)) = (Redis::start(), Redis::start()) else {
        return;
    };

    let endpoint = Endpoint::before(&first);
    let mut client = endpoint.client();
    let digest = client.ask(&[
        "SCRIPT",
        "LOAD",
        &format!("return 7 --{}", "x".repeat(9 << 20)),
    ]);
    assert_eq!(client.ask(&["EVALSHA", &digest, "0"]), ":7");

    direct(&second).line("SET server second");
    endpoint.route.send_replace(Route::To {
        server: server_settings(&second),
        under: None,
    });
    client.wait_for("GET server", "second");
    client.send(&["EVALSHA", &digest, "0"]);
    assert_eq!(std::io::Read::read(&mut client.0, &mut [0]).unwrap(), 0);
}

#[test]
fn a_blocked_client_delays_no_other_and_outlasts_the_timeouts() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::with_timeouts(&redis, TIMEOUT, TIMEOUT);
    let [mut worker, mut leaver, mut other] = [(); 3].map(|()| endpoint.client());
    let mut wait_for_blocked = |count: u32| {
        let begun = Instant::now();
        while !other
            .line("INFO clients")
            .contains(&format!("blocked_clients:{count}"))
        {
            assert!(begun.elapsed() < SOON, "{count}");
        }
    };

    leaver.send(&["BLPOP", "jobs", "0"]);
    wait_for_blocked(1);
    worker.send(&["BLPOP", "jobs", "0"]);
    worker.send(&["LLEN", "jobs"]);
    wait_for_blocked(2);
    drop(leaver);
    wait_for_blocked(1);
    assert_eq!(
        other.line("BLPOP none 2.5"),
        direct(&redis).line("BLPOP none 0.01")
    );

    other.line("RPUSH jobs one");
    assert!(worker.receive().ends_with("one"));
    assert_eq!(worker.receive(), ":0");
}

#[test]
fn blocked_commands_leave_a_server_that_does_not_end_them() {
    let (Some(first), Some(second)) = (Redis::start(), Redis::start()) else {
        return;
    };

    let endpoint = Endpoint::with_timeouts(&first, SOON, TIMEOUT);
    let [mut reader, mut worker] = [(); 2].map(|()| endpoint.client());
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "news", "0"]);
    worker.send(&["BLPOP", "jobs", "0"]);

    let mut server = direct(&first);
    let begun = Instant::now();
    while !server.line("INFO clients").contains("blocked_clients:2") {
        assert!(begun.elapsed() < SOON);
    }
    for line in ["XADD news 1-1 text hello", "RPUSH jobs one"] {
        direct(&second).line(line);
    }
    endpoint.route.send_replace(Route::To {
        server: server_settings(&second),
        under: None,
    });

    assert!(reader.receive().ends_with("hello"));

    // The first server may have taken an element, whose reply is lost.
    assert!(worker.receive().contains("unknown whether this was done"));
    assert_eq!(worker.line("BLPOP jobs 0"), "jobs one");
    server.wait_for_info("blocked_clients:0");
}
