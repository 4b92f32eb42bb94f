//! The sample meeting instance: a small real server with the contract of the meeting service, for
//! demos and drills.
//!
//! * `GET /health`: `{"status":"ok","timestamp":…,"rooms":N,"peers":N}`, as in the meeting service.
//!   With a Redis it depends on the session store, so it hangs and fails when Redis does.
//! * `GET /announced`: `{"announcedIp":…}`, read from its file on every request.
//! * `GET /rooms`: the number of participants per hashed room key (room names may be secrets).
//! * `GET /socket.io/?roomId=R&peerId=P` (or `/ws`): a WebSocket in a room. The first message from
//!   the server is `{"type":"welcome","instance":…,"room":R,"announcedIp":…,"peers":[…]}`. Each
//!   text message of a participant then goes to the whole room, including the sender, as
//!   `{"type":"message","instance":…,"from":P,"data":…}`. A new WebSocket of P in that room closes
//!   the earlier one.
//! * `GET /auth/login?peerId=P`: logs in, if the instance has a Redis. The welcome then has
//!   `"user":P`, or `null` for a client without a session. If the session cannot be read, the only
//!   message is `{"type":"rejected"}`, and the client must not retry.
//! * `GET /auth/callback?peerId=P`: completes a login during a meeting. 409 if the participant is
//!   not on this instance.
//! * `GET /large`: 32 KiB, which need many full packets.
//! * any other path: one static page that needs no session, also at `/socket.io/socket.io.js`.
//!
//! A file can make the instance respond as broken servers do (`ResponseMode`). `/announced` and
//! `/rooms` are never broken.
//!
//! Rooms exist only in the instance's memory, which is why room affinity is necessary.

mod instance;
mod logins;
mod response_mode;
mod room_socket;
mod rooms;
mod routes;

pub use instance::MeetingConfig;
pub use rooms::{PEERS_PER_ROOM_MAX, ROOMS_MAX};
pub(crate) use routes::LARGE_PATH;

use futures_util::future::BoxFuture;
use instance::Instance;
use logins::Logins;
use rooms::Rooms;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use twinsite_connector::http_server::{self, Limits};

/// Maximum number of concurrent connections per instance. Further ones wait in the kernel's queue.
pub const CONNECTIONS_MAX: usize = 4_096;
/// The longest wait for a request head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Why an instance cannot run.
#[derive(Debug, thiserror::Error)]
pub enum MeetingError {
    /// The address cannot be listened on.
    #[error("cannot listen on {listen}: {source}; choose a free address of this machine")]
    Listen {
        /// The address.
        listen: SocketAddr,
        source: io::Error,
    },
    /// The Redis address is invalid.
    #[error("{0}")]
    Redis(#[from] redis::RedisError),
}

/// An instance that listens and does not serve yet.
#[derive(Debug)]
pub struct Meeting {
    listener: TcpListener,
    instance: Arc<Instance>,
}

/// Listens and serves until the process ends.
#[inline(never)] // the server is then compiled here, with optimisation
pub fn run(config: MeetingConfig) -> BoxFuture<'static, Result<(), MeetingError>> {
    Box::pin(async {
        Meeting::bind(config).await?.serve().await;
        Ok(())
    })
}

impl Meeting {
    /// Binds the address. Port 0 picks a free port: see [`Meeting::address`].
    pub async fn bind(config: MeetingConfig) -> Result<Self, MeetingError> {
        let listener =
            TcpListener::bind(config.listen)
                .await
                .map_err(|source| MeetingError::Listen {
                    listen: config.listen,
                    source,
                })?;
        let MeetingConfig {
            name,
            announced_file,
            answers_file,
            redis,
            ..
        } = config;

        let logins = redis.map(Logins::new).transpose()?;
        let instance = Instance {
            name,
            announced_file,
            answers_file,
            logins,
            rooms: Rooms::default(),
        };
        Ok(Self {
            listener,
            instance: Arc::new(instance),
        })
    }

    /// Returns the listen address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves connections indefinitely.
    pub async fn serve(self) {
        let Self { listener, instance } = self;
        let limits = Limits {
            connections: CONNECTIONS_MAX,
            idle: HEAD_TIMEOUT,
            head_bytes: 32 * 1024,
        };
        let respond = move |request| routes::answer(Arc::clone(&instance), request);
        http_server::serve(listener, limits, respond).await;
    }
}

#[cfg(test)]
mod tests;
