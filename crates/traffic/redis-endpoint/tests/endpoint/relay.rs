//! A relay that can withhold a command, as a network or a proxy may, and deliver it later.

use crate::SOON;
use crate::server::Redis;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use twinsite_redis_endpoint::Route;
use twinsite_rooms::RedisServer;

pub(crate) struct Relay {
    pub(crate) route: Route,
    withholds_next: Arc<AtomicBool>,
    withheld: mpsc::Receiver<Withheld>,
}

/// A command that has left the endpoint, and has not reached the server.
pub(crate) struct Withheld {
    command: Vec<u8>,
    pub(crate) endpoint: TcpStream,
    server: TcpStream,
    replies: thread::JoinHandle<()>,
}

impl Relay {
    pub(crate) fn before(redis: &Redis) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let server = Arc::new(RedisServer::new(&url, None).unwrap());
        let (sender, withheld) = mpsc::channel();
        let relay = Self {
            route: Route::To {
                server,
                under: None,
            },
            withholds_next: Arc::default(),
            withheld,
        };

        let port = redis.port;
        let withholds_next = Arc::clone(&relay.withholds_next);
        thread::spawn(move || {
            for endpoint in listener.incoming().flatten() {
                let withholds_next = Arc::clone(&withholds_next);
                let sender = sender.clone();
                thread::spawn(move || {
                    if let Ok(withheld) = forward(endpoint, port, &withholds_next) {
                        drop(sender.send(withheld));
                    }
                });
            }
        });
        relay
    }

    /// Withholds the command that `send` causes.
    pub(crate) fn withhold(&self, send: impl FnOnce()) -> Withheld {
        self.withholds_next.store(true, Ordering::SeqCst);
        send();
        self.withheld.recv_timeout(SOON).unwrap()
    }
}

/// Forwards one connection until a command must be withheld.
fn forward(
    mut endpoint: TcpStream,
    port: u16,
    withholds_next: &AtomicBool,
) -> io::Result<Withheld> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let mut from_server = server.try_clone()?;
    let mut to_endpoint = endpoint.try_clone()?;
    let replies = thread::spawn(move || drop(io::copy(&mut from_server, &mut to_endpoint)));

    loop {
        let mut command = vec![0; 4_096];
        let length = endpoint.read(&mut command)?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        command.truncate(length);
        if withholds_next.swap(false, Ordering::SeqCst) {
            return Ok(Withheld {
                command,
                endpoint,
                server,
                replies,
            });
        }
        server.write_all(&command)?;
    }
}

impl Withheld {
    /// Delivers the command, and waits until the server has replied or closed the connection.
    pub(crate) fn deliver(mut self) {
        drop(self.server.write_all(&self.command));
        drop(self.server.shutdown(Shutdown::Write));
        self.replies.join().unwrap();
    }
}
