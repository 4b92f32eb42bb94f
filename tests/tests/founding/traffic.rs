//! A small upstream, and clients beyond the router.

use super::hosts::DESK;
use super::two_sites::{FLOATING, GRA, SBG, TwoSites};
use parking_lot::Mutex;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};
use twinsite_tests::in_namespace;

/// With the key from RFC 6455, section 1.3.
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// Size of the response to `/large`. It exceeds a client's receive buffer, and fits into the
/// proxy's send buffer.
pub(super) const LARGE_BYTES: usize = 1_600_000;

pub(super) type Connection = BufReader<TcpStream>;

impl TwoSites {
    /// Starts the cluster with this module's upstreams.
    pub(super) fn serving(self) -> Self {
        for host in [GRA, SBG] {
            let listener = in_namespace(&self.0.namespace(host), move || {
                TcpListener::bind((host, 3443)).unwrap()
            });
            serve_all(listener);
        }
        self.start();
        self
    }

    /// Repeats an attempt until the result is dropped.
    pub(super) fn client(
        &self,
        mut attempt: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> Client {
        let successes = Arc::new(Mutex::new(Vec::new()));
        let wanted = Arc::downgrade(&successes);
        let repeat = move || {
            while let Some(successes) = wanted.upgrade() {
                if attempt().is_ok() {
                    successes.lock().push(Instant::now());
                }
                sleep(Duration::from_millis(50));
            }
        };
        in_namespace(&self.0.namespace(DESK), || drop(spawn(repeat)));
        Client(successes)
    }

    /// Returns a client that opens a connection for each request.
    pub(super) fn visitor(&self) -> Client {
        self.client(|| get(&mut connect()?, "/", 200))
    }
}

/// The times of a client's successes.
pub(super) struct Client(Arc<Mutex<Vec<Instant>>>);

impl Client {
    pub(super) fn successes(&self, since: Instant) -> Vec<Instant> {
        self.0
            .lock()
            .iter()
            .copied()
            .filter(|at| *at > since)
            .collect()
    }

    pub(super) fn longest_gap(&self, since: Instant) -> Duration {
        let times = [vec![since], self.successes(since), vec![Instant::now()]].concat();
        times
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap()
    }
}

pub(super) fn connect() -> io::Result<Connection> {
    connect_to(FLOATING, Duration::from_millis(200))
}

pub(super) fn connect_to(address: SocketAddr, timeout: Duration) -> io::Result<Connection> {
    let stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    Ok(BufReader::new(stream))
}

/// Sends a request, and reads the head of the response, which must have this status.
pub(super) fn get(connection: &mut Connection, path: &str, status: u16) -> io::Result<()> {
    let upgrade = if status == 101 { UPGRADE } else { "" };
    connection
        .get_mut()
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: meet\r\n{upgrade}\r\n").as_bytes())?;
    let head = read_head(connection)?;
    if head.starts_with(&format!("HTTP/1.1 {status}")) {
        Ok(())
    } else {
        Err(io::Error::other(head))
    }
}

fn read_head(connection: &mut Connection) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if connection.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}

/// Serves the clients of a listener in the background.
pub(super) fn serve_all(listener: TcpListener) {
    spawn(move || {
        for stream in listener.incoming().flatten() {
            spawn(|| serve(stream));
        }
    });
}

fn serve(stream: TcpStream) -> io::Result<()> {
    let mut connection = BufReader::new(stream);
    loop {
        let head = read_head(&mut connection)?;
        let response = match head.split([' ', '?']).nth(1).unwrap_or_default() {
            "/hang-up" => return Ok(()),
            "/download" => {
                connection
                    .get_mut()
                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\n")?;
                for _ in 0..50 {
                    connection.get_mut().write_all(b".")?;
                    sleep(Duration::from_millis(100));
                }
                continue;
            }
            "/large" => &format!(
                "200 OK\r\nContent-Length: {LARGE_BYTES}\r\n\r\n{}",
                ".".repeat(LARGE_BYTES)
            ),
            "/events" => "200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: first\n\n",
            "/tunnel" => {
                "101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                 Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"
            }
            "/error" => "500 Internal Server Error\r\nContent-Length: 0\r\n\r\n",
            "/socket.io/" => "200 OK\r\nContent-Length: 12\r\n\r\n0{\"sid\":\"x\"}",
            _ => "200 OK\r\nContent-Length: 0\r\n\r\n",
        };

        connection
            .get_mut()
            .write_all(format!("HTTP/1.1 {response}").as_bytes())?;
    }
}
