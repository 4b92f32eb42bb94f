//! Replies to writes wait until the replica has those writes.

use crate::planned::revoke;
use crate::server::Redis;
use crate::{Client, Endpoint, SOON, TIMEOUT, direct, encode, now, options, server_settings};
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use twinsite_model::PrimaryToken;
use twinsite_redis_endpoint::{BarrierRoute, Permit, RedisEndpointOptions, Route};

fn address(redis: &Redis) -> SocketAddr {
    ([127, 0, 0, 1], redis.port).into()
}

/// Returns a primary and its replica, which receives every further write.
fn pair() -> Option<(Redis, Redis)> {
    let (primary, replica) = (Redis::start()?, Redis::start()?);
    direct(&replica).line(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    direct(&primary).wait_for_info("state=online");
    direct(&primary).line("SET linked yes");
    direct(&replica).wait_for("GET linked", "yes");
    Some((primary, replica))
}

fn route(primary: &Redis, epoch: u64, replicas: &[&Redis], has_all_writes: bool) -> Route {
    let replicas = replicas.iter().map(|it| (address(it), server_settings(it)));
    let barrier = BarrierRoute {
        version: epoch,
        replicas: replicas.collect(),
        has_all_writes,
    };
    Route::To {
        server: server_settings(primary),
        under: Some(Permit {
            token: PrimaryToken::new(1, epoch),
            until: now() + 10 * SOON,
            barrier: Some(barrier),
        }),
    }
}

/// Starts an endpoint whose barrier works, and then freezes the replica.
fn with_frozen_replica(options: RedisEndpointOptions) -> Option<(Redis, Redis, Endpoint)> {
    let (primary, replica) = pair()?;
    let endpoint = Endpoint::with(options, route(&primary, 1, &[&replica], false));
    assert_eq!(endpoint.client().line("SET first 1"), "+OK");
    replica.freeze();
    Some((primary, replica, endpoint))
}

/// Sends a command on a new connection, and waits until the primary shows its effect.
fn write(endpoint: &Endpoint, line: &str, (question, effect): (&str, &str)) -> Client {
    let mut client = endpoint.client();
    client.send(&line.split(' ').collect::<Vec<_>>());
    endpoint.client().wait_for(question, effect);
    client
}

fn has_reply(client: &Client) -> bool {
    client.0.set_nonblocking(true).unwrap();
    let peeked = client.0.peek(&mut [0]);
    client.0.set_nonblocking(false).unwrap();
    !peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[test]
fn every_kind_of_write_waits_and_no_read_does() {
    let Some((primary, replica, endpoint)) = with_frozen_replica(options()) else {
        return;
    };
    direct(&primary).line("RPUSH jobs one");

    let mut transaction = endpoint.client();
    transaction.line("MULTI");
    transaction.line("INCR t");
    transaction.send(&["EXEC"]);
    endpoint.client().wait_for("GET t", "1");

    let script = "EVAL return(redis.call('incr','s')) 0";
    let mut writers = [
        (transaction, ":1"),
        (write(&endpoint, "SET a 1", ("GET a", "1")), "+OK"),
        (write(&endpoint, script, ("GET s", "1")), ":1"),
        (
            write(&endpoint, "BLPOP jobs 0", ("LLEN jobs", ":0")),
            "jobs one",
        ),
        (
            write(&endpoint, "PFADD seen x", ("EXISTS seen", ":1")),
            ":1",
        ),
    ];

    let mut reader = endpoint.client();
    assert_eq!(reader.line("XLEN none"), ":0");
    assert_eq!(reader.line("EVAL_RO return(7) 0"), ":7");
    assert_eq!(reader.line("PUBLISH news text"), ":0");
    let replies = ["MULTI", "GET a", "EXEC"].map(|line| reader.line(line));
    assert_eq!(replies, ["+OK", "+QUEUED", "1"]);
    assert!(!writers.iter().any(|(client, _)| has_reply(client)));

    replica.thaw();
    for (client, reply) in &mut writers {
        assert_eq!(client.receive(), *reply);
    }
}

#[test]
fn a_long_pipeline_keeps_its_order_and_is_at_the_replica() {
    const WRITES: usize = 5_000;
    let Some((primary, replica)) = pair() else {
        return;
    };
    let endpoint = Endpoint::start(route(&primary, 1, &[&replica], false));
    let mut client = endpoint.client();

    let value = |number: usize| format!("{number:0500}");
    for number in 1..=WRITES {
        let commands = [encode(&["SET", "a", &value(number)]), encode(&["GET", "a"])];
        client.0.write_all(&commands.concat()).unwrap();
        if number % 100 == 0 {
            for earlier in number - 99..=number {
                assert_eq!(
                    [client.receive(), client.receive()],
                    ["+OK".to_owned(), value(earlier)]
                );
            }
            assert_eq!(direct(&replica).line("GET a"), value(number));
        }
    }
}

#[test]
fn a_silent_replica_is_reported_and_its_removal_ends_the_wait() {
    let Some((primary, _replica, endpoint)) = with_frozen_replica(options()) else {
        return;
    };
    let mut client = write(&endpoint, "INCR n", ("GET n", "1"));

    let began = Instant::now();
    while endpoint.stalls.borrow().replicas.is_empty() {
        assert!(began.elapsed() < SOON);
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(!has_reply(&client));

    endpoint.route.send_modify(|present| {
        let Route::To { under, .. } = route(&primary, 1, &[], false) else {
            return;
        };
        if let Route::To { under: permit, .. } = present {
            *permit = under;
        }
    });
    assert_eq!(client.receive(), ":1");
}

#[test]
fn a_silent_primary_is_not_blamed_on_the_replica() {
    let options = RedisEndpointOptions {
        timeout: TIMEOUT + TIMEOUT / 2,
        ..options()
    };
    let Some((primary, _replica, endpoint)) = with_frozen_replica(options) else {
        return;
    };
    let mut client = write(&endpoint, "INCR n", ("GET n", "1"));
    primary.freeze();

    assert!(client.receive().contains("unknown whether this was done"));
    assert_eq!(endpoint.stalls.borrow().replicas, []);
}

#[test]
fn after_a_failover_a_held_write_is_repeated_or_fails() {
    let Some((_primary, _replica, endpoint)) = with_frozen_replica(options()) else {
        return;
    };
    let next = Redis::start().unwrap();
    let mut counter = write(&endpoint, "INCR n", ("GET n", "1"));
    let mut setter = write(&endpoint, "SET a earlier", ("GET a", "earlier"));
    revoke(&endpoint);
    setter.send(&["SET", "a", "later"]);

    endpoint.route.send_replace(route(&next, 2, &[], false));
    assert!(counter.receive().contains("unknown whether this was done"));
    assert_eq!([setter.receive(), setter.receive()], ["+OK", "+OK"]);
    assert_eq!(direct(&next).line("MGET a n"), "later $-1");
}

/// RQ's heartbeat expires a missing key, and its worker exits after an error.
#[test]
fn a_repeated_write_may_report_no_change_if_its_first_run_made_none() {
    let Some((primary, _replica, endpoint)) = with_frozen_replica(options()) else {
        return;
    };
    let next = Redis::start().unwrap();
    let mut without_effect = endpoint.client();
    without_effect.send(&["EXPIRE", "missing", "60"]);
    direct(&primary).wait_until("INFO commandstats", |info| info.contains("cmdstat_expire"));
    let mut with_effect = write(&endpoint, "DEL first", ("EXISTS first", ":0"));

    revoke(&endpoint);
    endpoint.route.send_replace(route(&next, 2, &[], false));
    assert_eq!(without_effect.receive(), ":0");
    assert!(
        with_effect
            .receive()
            .contains("unknown whether this was done")
    );
}

#[test]
fn a_hand_over_carries_a_held_write_along() {
    let Some((old, new)) = pair() else { return };
    let absent = Redis::start().unwrap();
    let endpoint = Endpoint::start(route(&old, 1, &[&new, &absent], false));
    let mut counter = write(&endpoint, "INCR n", ("GET n", "1"));

    revoke(&endpoint);
    assert_eq!(direct(&old).line("FAILOVER"), "+OK");
    direct(&new).wait_for_info("role:master");
    endpoint.route.send_replace(route(&new, 2, &[&old], true));

    assert_eq!(counter.receive(), ":1");
    assert_eq!(counter.line("INCR n"), ":2");
}

#[test]
fn a_restarted_primary_confirms_no_write_of_its_former_process() {
    let Some((mut primary, replica, endpoint)) = with_frozen_replica(options()) else {
        return;
    };
    let mut counter = write(&endpoint, "INCR n", ("GET n", "1"));
    primary.kill();
    primary.restart();

    assert!(counter.receive().contains("unknown whether this was done"));
    drop(replica);
}

#[test]
fn a_subscriber_to_expiries_is_told_of_a_planned_change() {
    let Some((old, new)) = pair() else { return };
    direct(&old).line("CONFIG SET notify-keyspace-events Ex");
    let endpoint = Endpoint::start(route(&old, 1, &[&new], false));
    let [mut expiries, mut news] = [(); 2].map(|()| endpoint.client());
    expiries.line("PSUBSCRIBE __key*__:*");
    news.line("SUBSCRIBE news");

    revoke(&endpoint);
    direct(&old).line("FAILOVER");
    direct(&new).wait_for_info("role:master");
    endpoint.route.send_replace(route(&new, 2, &[&old], true));

    assert_eq!(expiries.0.peek(&mut [0]).unwrap(), 0);
    endpoint.client().line("PUBLISH news text");
    assert_eq!(news.receive(), "message news text");
}

/// The server reads a value for longer than the timeout, and another command waits behind it.
#[test]
fn a_large_value_may_take_as_long_as_it_makes_progress() {
    use std::io::Read;
    const VALUE_BYTES: usize = 12 << 20;
    const BYTES_PER_SECOND: f64 = 3e6;

    let Some(redis) = Redis::start() else { return };
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let mut server = direct(&redis).0;
    std::thread::spawn(move || {
        let (mut near, _) = listener.accept().unwrap();
        let (mut from, mut to) = (server.try_clone().unwrap(), near.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));

        let mut bytes = vec![0; 16 << 10];
        while let Ok(length @ 1..) = near.read(&mut bytes) {
            server.write_all(&bytes[..length]).unwrap();
            std::thread::sleep(Duration::from_secs_f64(length as f64 / BYTES_PER_SECOND));
        }
    });

    let server = twinsite_rooms::RedisServer::new(&url, None).unwrap().into();
    let options = RedisEndpointOptions {
        timeout: TIMEOUT,
        ..options()
    };
    let endpoint = Endpoint::with(
        options,
        Route::To {
            server,
            under: None,
        },
    );
    let [mut large, mut small] = [(); 2].map(|()| endpoint.client());
    large.send(&["SET", "a", &"x".repeat(VALUE_BYTES)]);
    small.wait_until("STRLEN a", |reply| {
        assert!(reply.starts_with(':'), "{reply}");
        reply != ":0"
    });
    assert_eq!(large.receive(), "+OK");
}
