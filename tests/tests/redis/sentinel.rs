//! A Redis endpoint in front of an external Redis, whose primary Sentinels elect.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use twinsite_tests::{LoneNode, RedisClient, require, wait_until};

const SOON: Duration = Duration::from_secs(20);

/// A process that is killed on drop.
pub(crate) struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

pub(crate) fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port()
}

pub(crate) fn redis(arguments: &[&str], port: u16) -> ChildGuard {
    let port = port.to_string();
    let mut command = Command::new("redis-server");
    command
        .args(arguments)
        .args(["--port", &port, "--bind", "127.0.0.1"])
        .stdout(Stdio::null());
    let running = ChildGuard(command.spawn().unwrap());
    wait("a Redis that listens", || {
        TcpStream::connect(format!("127.0.0.1:{port}")).is_ok()
    });
    running
}

#[track_caller]
fn wait(what: &str, condition: impl Fn() -> bool) {
    wait_until(what, SOON, condition);
}

#[test]
fn the_endpoint_follows_the_sentinels() {
    if require("redis-server").is_none() {
        return;
    }
    let lone = LoneNode::standard();
    let folder = lone.folder.path().display().to_string();
    let [first, second, sentinel, listen] = [(); 4].map(|()| free_port());
    let own = [
        "--save",
        "",
        "--dir",
        &folder,
        "--repl-diskless-sync-delay",
        "0",
    ];
    let primary = redis(&own, first);
    let of_first = format!("127.0.0.1 {first}");
    let _replica = redis(&[&own[..], &["--replicaof", &of_first]].concat(), second);
    lone.write(
        "sentinel.conf",
        &format!(
            "sentinel monitor meet 127.0.0.1 {first} 1\n\
             sentinel down-after-milliseconds meet 2000\n\
             sentinel failover-timeout meet 5000\n"
        ),
    );
    let config = lone.path("sentinel.conf").display().to_string();
    let _sentinel = redis(&[&config, "--sentinel"], sentinel);

    let cluster = lone.read("cluster.toml");
    let silent = free_port(); // one Sentinel is down
    lone.write(
        "cluster.toml",
        &format!(
            "{cluster}\n[redis]\npatience = \"20s\"\n\n[redis.sentinel]\nname = \"meet\"\n\
             addresses = [\"127.0.0.1:{silent}\", \"127.0.0.1:{sentinel}\"]\n"
        ),
    );
    let node = lone.read("node.toml");
    lone.write(
        "node.toml",
        &format!("{node}\n[redis]\nlisten = \"127.0.0.1:{listen}\"\nsocket = \"redis.sock\"\n"),
    );
    let socket = lone.path("redis.sock");
    drop(UnixListener::bind(&socket).unwrap()); // a stale socket, as a killed endpoint leaves it
    let _endpoint = ChildGuard(lone.spawn("redis-endpoint"));
    let address: SocketAddr = ([127, 0, 0, 1], listen).into();
    wait("an endpoint", || TcpStream::connect(address).is_ok());

    let mut client = RedisClient::connect(address).unwrap();
    assert_eq!(client.ask(&["SET", "a", "1"]).unwrap(), "+OK");
    let query = |port: u16, words: &[&str]| {
        RedisClient::connect(([127, 0, 0, 1], port).into())
            .unwrap()
            .ask(words)
            .unwrap()
    };
    wait("a replica that has it", || {
        query(second, &["GET", "a"]) == "1"
    });
    wait("a Sentinel that knows the replica", || {
        query(sentinel, &["INFO", "sentinel"]).contains("slaves=1")
    });
    let mut beside = UnixStream::connect(&socket).unwrap();
    beside.write_all(b"GET a\r\n").unwrap();
    let mut answer = [0; 7];
    beside.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"$1\r\n1\r\n");
    drop(primary);
    // The connection stays the same, as for a meeting server.
    assert_eq!(client.ask(&["SET", "a", "2"]).unwrap(), "+OK");
    assert_eq!(query(second, &["GET", "a"]), "2");
}

#[test]
fn sentinels_and_servers_may_need_tls_and_different_passwords() {
    if require("redis-server").is_none() {
        return;
    }

    let lone = LoneNode::standard();
    let certificate = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    lone.write("redis.pem", &certificate.cert.pem());
    lone.write("redis.key", &certificate.signing_key.serialize_pem());

    let [primary, sentinel, listen] = [(); 3].map(|()| free_port());
    let start = |name: &str, port: u16, rest: &str, mode: &[&str]| {
        let tls = "port 0\n\
             bind 127.0.0.1\n\
             tls-cert-file redis.pem\n\
             tls-key-file redis.key\n\
             tls-ca-cert-file redis.pem\n\
             tls-auth-clients no\n\
             tls-replication yes";
        lone.write(name, &format!("{tls}\ntls-port {port}\n{rest}\n"));

        let mut command = Command::new("redis-server");
        ChildGuard(
            command
                .current_dir(lone.folder.path())
                .arg(name)
                .args(mode)
                .stdout(Stdio::null())
                .spawn()
                .unwrap(),
        )
    };

    let _primary = start(
        "primary.conf",
        primary,
        "requirepass of-servers\nsave \"\"",
        &[],
    );

    let monitor = format!(
        "requirepass of-sentinels\n\
         sentinel monitor meet 127.0.0.1 {primary} 1\n\
         sentinel auth-pass meet of-servers"
    );
    let _sentinel = start("sentinel.conf", sentinel, &monitor, &["--sentinel"]);
    lone.write("server.password", "of-servers\n");
    lone.write("sentinel.password", "wrong\n");

    let spec = format!(
        "[redis]\n\
         timeout = '1s'\n\
         [redis.sentinel]\n\
         name = 'meet'\n\
         addresses = ['127.0.0.1:{sentinel}']"
    );
    lone.write(
        "cluster.toml",
        &format!("{}\n{spec}\n", lone.read("cluster.toml")),
    );

    let host = format!(
        "[redis]\n\
         listen = '127.0.0.1:{listen}'\n\
         sentinel_tls = true\n\
         sentinel_password_file = 'sentinel.password'\n\
         [sessions]\n\
         password_file = 'server.password'\n\
         ca_file = 'redis.pem'"
    );
    lone.write(
        "node.toml",
        &format!("{}\n{host}\n", lone.read("node.toml")),
    );

    let _endpoint = ChildGuard(lone.spawn("redis-endpoint"));
    let write = || {
        RedisClient::connect(([127, 0, 0, 1], listen).into())
            .and_then(|mut client| client.ask(&["SET", "a", "1"]))
    };
    wait("an error that names the key", || {
        write().is_ok_and(|reply| reply.contains("sentinel_password_file"))
    });
    lone.write("sentinel.password", "of-sentinels\n");
    wait("a write", || write().is_ok_and(|reply| reply == "+OK"));
}
