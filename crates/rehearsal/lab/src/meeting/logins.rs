//! Login sessions in the Redis that all instances share, stored as the meeting service does
//! (`connect-redis`).

use redis::AsyncCommands;
use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

/// Idle timeout of a session, in seconds.
const LASTS: u64 = 3_600;
/// Timeout of a Redis response. It is longer than the time for which this host's endpoint holds a
/// command.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection to the session store.
#[derive(Clone)]
pub(super) struct Logins(ConnectionManager);

impl fmt::Debug for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Logins")
    }
}

impl Logins {
    /// Creates a client that connects on first use and reconnects after a loss.
    pub(super) fn new(redis: SocketAddr) -> redis::RedisResult<Self> {
        let client = redis::Client::open(format!("redis://{redis}"))?;
        let config = ConnectionManagerConfig::new().set_response_timeout(Some(ANSWER_TIMEOUT));
        Ok(Self(ConnectionManager::new_lazy_with_config(
            client, config,
        )?))
    }

    /// Stores the user of a session.
    pub(super) async fn log_in(&self, session: &str, person: &str) -> redis::RedisResult<()> {
        self.0.clone().set_ex(key(session), person, LASTS).await
    }

    /// Returns the session's user, if one is logged in, and extends the session.
    pub(super) async fn user_of(&self, session: &str) -> redis::RedisResult<Option<String>> {
        let mut connection = self.0.clone();
        let person: Option<String> = connection.get(key(session)).await?;
        if person.is_some() {
            let _lasts: bool = connection.expire(key(session), LASTS.cast_signed()).await?;
        }
        Ok(person)
    }
}

fn key(session: &str) -> String {
    format!("sess:{session}")
}
