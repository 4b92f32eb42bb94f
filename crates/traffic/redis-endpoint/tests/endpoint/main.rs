//! Tests the endpoint in front of real servers that are killed, frozen, restarted and replaced.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test's helpers end the test"
)]

mod abandoned;
mod barrier;
mod planned;
mod queries;
mod relay;
mod server;
mod stateful;
mod subscriptions;
mod watches;

use server::Redis;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::watch;
use twinsite_model::{BarrierStall, BootTime, PrimaryToken};
use twinsite_redis_endpoint::{Permit, RedisEndpointListener, RedisEndpointOptions, Route};
use twinsite_rooms::RedisServer;
use twinsite_test_support::time_limit;

/// The command timeout in tests that wait for it.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A timeout that no passing test reaches.
const SOON: Duration = Duration::from_secs(30);
/// Repetitions of a command that must not wait. Their waits would exceed even the limit for a busy
/// machine.
const REPEATS: usize = 20;

fn now() -> BootTime {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    BootTime(Duration::new(
        now.tv_sec.unsigned_abs(),
        u32::try_from(now.tv_nsec).unwrap(),
    ))
}

/// An endpoint on a thread of its own.
struct Endpoint {
    address: SocketAddr,
    route: watch::Sender<Route>,
    stalls: watch::Receiver<BarrierStall>,
}

fn server_settings(redis: &Redis) -> Arc<RedisServer> {
    Arc::new(RedisServer::new(&format!("redis://127.0.0.1:{}", redis.port), None).unwrap())
}

fn options() -> RedisEndpointOptions {
    RedisEndpointOptions {
        timeout: 2 * SOON,
        response_timeout: 2 * SOON,
        ..RedisEndpointOptions::new(now)
    }
}

impl Endpoint {
    fn start(route: Route) -> Self {
        Self::with(options(), route)
    }

    fn with(options: RedisEndpointOptions, route: Route) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();
        let listen =
            || RedisEndpointListener::Tcp(tokio::net::TcpListener::from_std(listener).unwrap());
        let (route, stalls) = Self::listening(options, route, listen);
        Self {
            address,
            route,
            stalls,
        }
    }

    fn listening(
        options: RedisEndpointOptions,
        route: Route,
        listen: impl FnOnce() -> RedisEndpointListener + Send + 'static,
    ) -> (watch::Sender<Route>, watch::Receiver<BarrierStall>) {
        let (route, guided) = watch::channel(route);
        let (started, stalls) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = Builder::new_current_thread()
                .enable_all()
                .build_local(LocalOptions::default())
                .unwrap();
            runtime.block_on(async {
                let cluster = "meet".parse().unwrap();
                let endpoint =
                    twinsite_redis_endpoint::RedisEndpoint::start(&cluster, guided, options);
                started.send(endpoint.stalls()).unwrap();
                endpoint.serve(listen()).await;
            });
        });
        (route, stalls.recv().unwrap())
    }

    fn before(redis: &Redis) -> Self {
        Self::start(Route::To {
            server: server_settings(redis),
            under: None,
        })
    }

    fn with_timeouts(redis: &Redis, timeout: Duration, response_timeout: Duration) -> Self {
        let options = RedisEndpointOptions {
            timeout,
            response_timeout,
            ..options()
        };
        Self::with(
            options,
            Route::To {
                server: server_settings(redis),
                under: None,
            },
        )
    }

    fn client(&self) -> Client {
        Client::of(self.address)
    }
}

struct Client(TcpStream);

impl Client {
    fn of(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(stream)
    }

    fn send(&mut self, words: &[&str]) {
        self.0.write_all(&encode(words)).unwrap();
    }

    /// Reads one reply: its first line, or the value that follows it.
    fn receive(&mut self) -> String {
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n") {
            let mut byte = [0];
            self.0
                .read_exact(&mut byte)
                .unwrap_or_else(|error| panic!("{error} after {answer:?}"));
            answer.push(byte[0]);
        }

        if b"$=".contains(&answer[0]) && answer[1] != b'-' {
            let length: usize = std::str::from_utf8(&answer[1..answer.len() - 2])
                .unwrap()
                .parse()
                .unwrap();
            let mut value = vec![0; length + 2];
            self.0.read_exact(&mut value).unwrap();
            return String::from_utf8(value).unwrap().trim_end().to_owned();
        }

        if b"*%~>".contains(&answer[0]) && answer[1] != b'-' {
            let length: usize = std::str::from_utf8(&answer[1..answer.len() - 2])
                .unwrap()
                .parse()
                .unwrap();
            let elements =
                (0..length * if answer[0] == b'%' { 2 } else { 1 }).map(|_| self.receive());
            let kind = (answer[0] != b'*').then(|| char::from(answer[0]).to_string());
            return kind
                .into_iter()
                .chain(elements)
                .collect::<Vec<_>>()
                .join(" ");
        }

        String::from_utf8(answer).unwrap().trim_end().to_owned()
    }

    fn line(&mut self, line: &str) -> String {
        self.ask(&line.split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    fn wait_for(&mut self, line: &str, wanted: &str) {
        self.wait_until(line, |reply| reply == wanted);
    }

    #[track_caller]
    fn wait_for_info(&mut self, wanted: &str) {
        self.wait_until("INFO", |info| info.contains(wanted));
    }

    #[track_caller]
    fn wait_until(&mut self, line: &str, is_wanted: impl Fn(&str) -> bool) {
        let begun = Instant::now();
        while !is_wanted(&self.line(line)) {
            assert!(begun.elapsed() < SOON, "{line}: {}", self.line(line));
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn ask(&mut self, words: &[&str]) -> String {
        self.send(words);
        self.receive()
    }
}

fn direct(redis: &Redis) -> Client {
    Client::of(([127, 0, 0, 1], redis.port).into())
}

fn encode(words: &[&str]) -> Vec<u8> {
    let mut text = format!("*{}\r\n", words.len());
    for word in words {
        text.push_str(&format!("${}\r\n{word}\r\n", word.len()));
    }
    text.into_bytes()
}

#[test]
fn a_server_restart_is_invisible_to_clients() {
    let Some(mut redis) = Redis::start() else {
        return;
    };

    let endpoint = Endpoint::before(&redis);
    let mut one = endpoint.client();
    let mut other = endpoint.client();
    assert_eq!(one.ask(&["SET", "a", "1", "EX", "60"]), "+OK");
    assert_eq!(other.ask(&["GET", "a"]), "1");

    for _ in 0..5 {
        redis.kill();
        one.send(&["SET", "a", "2"]);
        other.send(&["GET", "b"]);
        std::thread::sleep(Duration::from_millis(50));
        redis.restart();
        assert_eq!(one.receive(), "+OK");
        assert_eq!(other.receive(), "$-1");
    }
}

#[test]
fn commands_time_out_and_a_later_retry_succeeds() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::with_timeouts(&redis, TIMEOUT, TIMEOUT / 4);
    let mut client = endpoint.client();
    assert_eq!(client.ask(&["SET", "a", "1"]), "+OK");

    redis.freeze();
    let begun = Instant::now();
    let answer = client.ask(&["GET", "a"]);
    let waited = begun.elapsed();
    assert!(
        answer.starts_with("-TRYAGAIN twinsite: no answer from Redis"),
        "{answer}"
    );
    assert!(
        (TIMEOUT..time_limit(TIMEOUT + Duration::from_millis(100))).contains(&waited),
        "{waited:?}"
    );

    // The outage has now lasted longer than the command timeout.
    std::thread::sleep(TIMEOUT / 2);
    let begun = Instant::now();
    for _ in 0..REPEATS {
        assert!(client.ask(&["GET", "a"]).starts_with("-TRYAGAIN"));
    }
    assert!(
        begun.elapsed() < time_limit(TIMEOUT / 4),
        "{:?}",
        begun.elapsed()
    );

    redis.thaw();
    let begun = Instant::now();
    while client.ask(&["GET", "a"]) != "1" {
        assert!(begun.elapsed() < SOON);
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Here a handshake with the silent server outlasts the command timeout.
#[test]
fn expired_commands_do_not_delay_later_timeouts() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::with_timeouts(&redis, TIMEOUT, 2 * SOON);
    let mut one = endpoint.client();
    let mut other = endpoint.client();
    assert_eq!(one.ask(&["SET", "a", "1"]), "+OK");

    redis.freeze();
    for client in [&mut one, &mut other] {
        let begun = Instant::now();
        assert!(client.ask(&["GET", "a"]).starts_with("-TRYAGAIN"));
        assert!(
            begun.elapsed() < time_limit(TIMEOUT + Duration::from_millis(100)),
            "{:?}",
            begun.elapsed()
        );
    }
}

#[test]
fn stale_replies_keep_users_logged_in_during_an_outage() {
    let Some(mut redis) = Redis::start() else {
        return;
    };

    let options = RedisEndpointOptions {
        serve_stale: Some(Duration::from_mins(1)),
        timeout: 2 * TIMEOUT,
        ..options()
    };

    let endpoint = Endpoint::with(
        options,
        Route::To {
            server: server_settings(&redis),
            under: None,
        },
    );
    let mut client = endpoint.client();
    let mut other = endpoint.client();
    assert_eq!(client.ask(&["SET", "sess:a", "ada", "EX", "3600"]), "+OK");
    assert_eq!(client.ask(&["SET", "sess:b", "bob", "EX", "3600"]), "+OK");

    let begun = Instant::now();
    redis.kill();
    other.send(&["DEL", "sess:b"]); // bob logs out
    assert_eq!(
        client.ask(&["GET", "sess:a"]),
        "ada",
        "a change of the primary would have been over by now"
    );
    assert!(
        (TIMEOUT..time_limit(2 * TIMEOUT)).contains(&begun.elapsed()),
        "{:?}",
        begun.elapsed()
    );

    let begun = Instant::now();
    for _ in 0..REPEATS {
        assert_eq!(client.ask(&["GET", "sess:a"]), "ada");
        assert_eq!(client.ask(&["EXPIRE", "sess:a", "3600"]), ":1");
    }
    assert!(
        begun.elapsed() < time_limit(TIMEOUT / 4),
        "{:?}",
        begun.elapsed()
    );

    for (command, why) in [
        (&["GET", "sess:b"][..], "he has left"),
        (&["SET", "sess:c", "eve"], "a login"),
    ] {
        assert!(client.ask(command).starts_with("-TRYAGAIN"), "{why}");
    }

    redis.restart();
    let begun = Instant::now();
    while client.ask(&["GET", "sess:a"]) != "$-1" {
        assert!(begun.elapsed() < SOON, "the server's reply counts again");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn non_idempotent_commands_are_not_repeated() {
    let Some(mut redis) = Redis::start() else {
        return;
    };

    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    assert_eq!(client.ask(&["INCR", "n"]), ":1");

    let mut direct = Client::of(([127, 0, 0, 1], redis.port).into());
    assert_eq!(direct.ask(&["CLIENT", "PAUSE", "600000", "WRITE"]), "+OK");
    client.send(&["INCR", "n"]);
    let begun = Instant::now();
    while !direct
        .ask(&["INFO", "clients"])
        .contains("blocked_clients:1")
    {
        assert!(begun.elapsed() < SOON, "the server gets no command");
    }

    redis.kill();
    assert!(client.receive().contains("unknown whether"), "it was sent");
    client.send(&["INCR", "n"]);
    redis.restart();
    assert_eq!(
        client.receive(),
        ":1",
        "this one was not, and the server begins empty"
    );
}

#[test]
fn answers_of_a_former_primary_do_not_count() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    let permit = |epoch, left| Permit {
        token: PrimaryToken::new(1, epoch),
        until: now() + left,
        barrier: None,
    };
    let long = Duration::from_secs(600);
    let to_old = server_settings(&old);
    let to_new = server_settings(&new);
    let route = |server, under| Route::To {
        server: Arc::clone(server),
        under: Some(under),
    };
    let endpoint = Endpoint::start(route(&to_old, permit(1, long)));
    let mut client = endpoint.client();
    assert_eq!(client.ask(&["SET", "a", "old"]), "+OK");

    // The permit expires without a stop message, as after a process stall.
    endpoint
        .route
        .send_replace(route(&to_old, permit(1, Duration::ZERO)));
    client.send(&["SET", "a", "new"]);
    client.send(&["GET", "a"]);
    std::thread::sleep(Duration::from_millis(200));
    client.0.set_nonblocking(true).unwrap();
    assert_eq!(
        client.0.peek(&mut [0]).unwrap_err().kind(),
        std::io::ErrorKind::WouldBlock
    );
    client.0.set_nonblocking(false).unwrap();

    endpoint.route.send_replace(route(&to_new, permit(2, long)));
    assert_eq!(
        (client.receive(), client.receive()),
        ("+OK".to_owned(), "new".to_owned())
    );
    assert_eq!(
        Client::of(([127, 0, 0, 1], new.port).into()).ask(&["GET", "a"]),
        "new"
    );
}

#[test]
fn a_replica_is_no_primary_until_it_is_made_one() {
    let (Some(old), Some(new)) = (Redis::start(), Redis::start()) else {
        return;
    };
    let port = old.port.to_string();
    let mut direct = Client::of(([127, 0, 0, 1], new.port).into());
    assert_eq!(direct.ask(&["REPLICAOF", "127.0.0.1", &port]), "+OK");
    assert_eq!(
        Client::of(([127, 0, 0, 1], old.port).into()).ask(&["SET", "a", "1"]),
        "+OK"
    );
    let begun = Instant::now();
    while direct.ask(&["GET", "a"]) != "1" {
        assert!(begun.elapsed() < SOON, "it does not follow");
        std::thread::sleep(Duration::from_millis(10));
    }
    let under = Permit {
        token: PrimaryToken::new(1, 1),
        until: now() + Duration::from_secs(600),
        barrier: None,
    };
    let managed = Endpoint::start(Route::To {
        server: server_settings(&new),
        under: Some(under),
    });
    let outside = Endpoint::before(&new);
    let mut one = managed.client();
    let mut other = outside.client();
    one.send(&["GET", "a"]);
    other.send(&["SET", "b", "2"]);
    std::thread::sleep(Duration::from_millis(300));
    for client in [&one, &other] {
        client.0.set_nonblocking(true).unwrap();
        assert!(client.0.peek(&mut [0]).is_err(), "it waits");
        client.0.set_nonblocking(false).unwrap();
    }
    assert_eq!(direct.ask(&["REPLICAOF", "NO", "ONE"]), "+OK");
    assert_eq!(
        (one.receive(), other.receive()),
        ("1".to_owned(), "+OK".to_owned())
    );

    // A server that stays a replica has its errors passed on, so that clients do not wait in vain.
    assert_eq!(direct.ask(&["REPLICAOF", "127.0.0.1", &port]), "+OK");
    let impatient = Endpoint::with_timeouts(&new, 3 * TIMEOUT, SOON);
    let mut other = impatient.client();
    assert!(other.ask(&["SET", "b", "3"]).starts_with("-READONLY"));
    let begun = Instant::now();
    for _ in 0..REPEATS {
        assert!(other.ask(&["SET", "b", "3"]).starts_with("-READONLY"));
    }
    assert!(begun.elapsed() < time_limit(TIMEOUT / 4));
}

/// The endpoint replies as a server would, and clients do not interfere with each other.
#[test]
fn replies_match_those_of_a_real_server() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut here = endpoint.client();
    let Some(other) = Redis::start() else { return };

    let mut there = Client::of(([127, 0, 0, 1], other.port).into());
    let long = "x".repeat(300_000);

    let lines: [&[&str]; 53] = [
        &["PING"],
        &["PING", "a b"],
        &["ping", "a", "b"],
        &["ECHO", "a"],
        &["ECHO"],
        &["SET", "a", "1"],
        &["GET", "a"],
        &["GET", "none"],
        &["GET"],
        &["SET", "a"],
        &["SET", "a", "2", "NX"],
        &["SET", "a", "3", "GET"],
        &["SET", "a", "3", "EX", "0"],
        &["SET", "a", "3", "EX", "x"],
        &["SETEX", "b", "100", "v"],
        &["TTL", "b"],
        &["EXPIRE", "b", "50"],
        &["TTL", "b"],
        &["EXPIRE", "none", "50"],
        &["EXPIRE", "b", "60", "LT"],
        &["PERSIST", "b"],
        &["TTL", "b"],
        &["MSET", "c", "1", "d", "2"],
        &["MGET", "a", "none", "c", "d"],
        &["DEL", "c", "none"],
        &["UNLINK", "d"],
        &["EXISTS", "a", "b", "c"],
        &["TYPE", "a"],
        &["STRLEN", "a"],
        &["APPEND", "a", "xyz"],
        &["INCR", "a"],
        &["INCR", "n"],
        &["DECRBY", "n", "5"],
        &["HSET", "h", "f", "1", "g", "2"],
        &["HGET", "h", "f"],
        &["HMGET", "h", "f", "x"],
        &["HDEL", "h", "f"],
        &["HINCRBY", "h", "g", "3"],
        &["GET", "h"],
        &["SADD", "s", "m"],
        &["SMEMBERS", "s"],
        &["SREM", "s", "m", "n"],
        &["RPUSH", "l", "a", "b"],
        &["LRANGE", "l", "0", "-1"],
        &["LPOP", "l"],
        &["SCAN", "0", "MATCH", "sess:*"],
        &["EVAL", "return {1,{2,'x'},false}", "0"],
        &["SELECT", "16"],
        &["SELECT", "x"],
        &["SELECT", "3"],
        &["GET", "a"],
        &["SET", "long", &long],
        &["GET", "long"],
    ];

    for line in lines {
        let ours = here.ask(line);
        let theirs = there.ask(line);
        // Time passes between the commands to the two servers.
        let seconds = |reply: &str| reply.strip_prefix(':')?.parse::<u64>().ok();
        let is_close = seconds(&ours)
            .zip(seconds(&theirs))
            .is_some_and(|(one, other)| one.abs_diff(other) < 20);
        let same = ours == theirs
            || (line[0] == "TTL" && is_close)
            || (ours.starts_with("-ERR") && theirs.starts_with("-ERR"));
        assert!(same, "{:?}: {ours:.200} instead of {theirs:.200}", line[0]);
    }

    assert_eq!(
        endpoint.client().ask(&["GET", "long"]),
        "$-1",
        "another client is in another database"
    );
}

#[test]
fn answers_keep_the_order_of_the_commands() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    let mut all = Vec::new();
    for n in 0..3_000 {
        let text = n.to_string();
        all.extend(encode(&["SET", "k", &text]));
        all.extend(encode(&["PING", &text]));
        all.extend(encode(&["GET", "k"]));
    }

    let mut writer = client.0.try_clone().unwrap();
    let writing = std::thread::spawn(move || writer.write_all(&all).unwrap());
    for n in 0..3_000 {
        let text = n.to_string();
        assert_eq!(
            [client.receive(), client.receive(), client.receive()],
            ["+OK", &text, &text]
        );
    }
    writing.join().unwrap();
}

#[test]
fn a_reply_just_beyond_the_limit_is_refused() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    // The length line comes on top of these 64 MiB.
    assert_eq!(client.ask(&["SETRANGE", "a", "67108863", "x"]), ":67108864");
    assert!(
        client
            .ask(&["GET", "a"])
            .starts_with("-ERR twinsite: the answer is too large")
    );
}

#[test]
fn only_a_script_can_run_a_server_command() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    for command in [&["FLUSHALL"][..], &["SWAPDB", "0", "1"]] {
        assert!(client.ask(command).contains("does not go through"));
    }
    assert_eq!(
        client.ask(&["EVAL", "return redis.call('FLUSHALL')", "0"]),
        "+OK",
        "as SECURITY.md states"
    );
}

/// A batch may be half answered when the connection is lost.
#[test]
fn pipelined_commands_get_one_reply_each_across_restarts() {
    const PAIRS: usize = 200_000;

    let Some(mut redis) = Redis::start() else {
        return;
    };

    let endpoint = Endpoint::before(&redis);
    let mut client = endpoint.client();
    let mut writer = client.0.try_clone().unwrap();
    let writing = std::thread::spawn(move || {
        for from in (0..PAIRS).step_by(100) {
            let pair = |n: usize| {
                let key = format!("k{}", n % 1_000);
                let value = n.to_string();
                [encode(&["SET", &key, &value]), encode(&["GET", &key])].concat()
            };
            writer
                .write_all(&(from..from + 100).flat_map(pair).collect::<Vec<_>>())
                .unwrap();
        }
    });

    let mut lost = 0;
    let mut reader = Client(client.0.try_clone().unwrap());
    for n in 0..PAIRS {
        if n % (PAIRS / 8) == PAIRS / 16 {
            redis.kill();
            redis.restart();
        }
        assert_eq!(reader.receive(), "+OK", "{n}");
        match reader.receive() {
            value if value == n.to_string() => {}
            // written before the server was killed, read afterwards
            none if none == "$-1" => lost += 1,
            other => panic!("{other} instead of {n}"),
        }
    }

    assert!(lost <= 8, "{lost}");
    writing.join().unwrap();
    assert_eq!(client.ask(&["ECHO", "no more"]), "no more");
}

#[test]
fn a_unix_socket_works_like_a_port() {
    let Some(redis) = Redis::start() else { return };
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("redis.sock");
    let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    listener.set_nonblocking(true).unwrap();

    let listen =
        || RedisEndpointListener::Unix(tokio::net::UnixListener::from_std(listener).unwrap());
    let _route = Endpoint::listening(
        options(),
        Route::To {
            server: server_settings(&redis),
            under: None,
        },
        listen,
    );
    let mut client = std::os::unix::net::UnixStream::connect(&path).unwrap();
    client.set_read_timeout(Some(SOON)).unwrap();

    let value = "x".repeat(1024 * 1024); // larger than the socket buffer
    client
        .write_all(&[encode(&["SET", "a", &value]), encode(&["GET", "a"])].concat())
        .unwrap();

    let expected = format!("+OK\r\n${}\r\n{value}\r\n", value.len());
    let mut answers = vec![0; expected.len()];
    client.read_exact(&mut answers).unwrap();
    assert!(answers == expected.as_bytes());
}

#[test]
fn bad_input_does_not_affect_other_clients() {
    let Some(redis) = Redis::start() else { return };
    let endpoint = Endpoint::before(&redis);
    let mut good = endpoint.client();

    for (bad, closes) in [
        (&b"*1\r\n:1\r\n"[..], true),
        (b"*1\r\n$03\r\nGET\r\n", true),
        (b"*2000000\r\n", true),
        (b"POST / HTTP/1.1\r\nHost: a\r\n\r\n", true),
        (b"*1\r\n$4\r\nQUIT\r\n", true),
        (b"*1\r\n$4\r\nEXEC\r\n", false),
        (b"*1\r\n$9\r\nSUBSCRIBE\r\n", false),
        (b"*1\r\n$8\r\nSHUTDOWN\r\n", false),
        (b"NOSUCH\r\n", false),
        (b"\r\n*0\r\n*-1\r\nPING\r\n", false),
    ] {
        let mut client = endpoint.client();
        client.0.write_all(bad).unwrap();
        let answer = client.receive();
        let is_fine = answer == "+PONG" || answer == "+OK";
        assert!(is_fine || answer.starts_with("-ERR"), "{answer}");

        client
            .0
            .set_read_timeout(Some(if closes {
                SOON
            } else {
                Duration::from_millis(50)
            }))
            .unwrap();

        let end = client.0.read(&mut [0]);
        assert_eq!(
            matches!(end, Ok(0)),
            closes,
            "{}: {end:?}",
            bad.escape_ascii()
        );
        assert_eq!(good.ask(&["SET", "a", "1"]), "+OK");
    }

    // An oversized command is read to its end, and the client can continue.
    let mut client = endpoint.client();
    for length in [16 * 1024 * 1024, 40 * 1024 * 1024] {
        let mut writer = client.0.try_clone().unwrap();
        let writing = std::thread::spawn(move || {
            write!(writer, "*3\r\n$3\r\nSET\r\n$1\r\na\r\n${length}\r\n").unwrap();
            writer.write_all(&vec![b'*'; length]).unwrap();
            writer.write_all(b"\r\n").unwrap();
            writer.write_all(&encode(&["GET", "a"])).unwrap();
        });
        assert_eq!(client.receive(), "-ERR twinsite: the command is too large");
        assert_eq!(client.receive(), "1");
        writing.join().unwrap();
    }
}
