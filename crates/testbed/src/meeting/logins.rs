//! Who is logged in: sessions in the Redis that all instances share, as the meeting service keeps them (`connect-redis`).

use redis::AsyncCommands;
use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a session lasts that nobody uses, in seconds.
const LASTS: u64 = 3_600;
/// How long an answer may take: longer than the endpoint on this host keeps a command.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// The way to the sessions.
#[derive(Clone)]
pub(super) struct Logins(ConnectionManager);

impl fmt::Debug for Logins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Logins")
    }
}

impl Logins {
    /// Connected when it is first used, and again whenever that ends.
    pub(super) fn new(redis: SocketAddr) -> redis::RedisResult<Self> {
        let client = redis::Client::open(format!("redis://{redis}"))?;
        let config = ConnectionManagerConfig::new().set_response_timeout(Some(ANSWER_WITHIN));
        Ok(Self(ConnectionManager::new_lazy_with_config(client, config)?))
    }

    /// Notes who it is.
    pub(super) async fn log_in(&self, session: &str, person: &str) -> redis::RedisResult<()> {
        self.0.clone().set_ex(key(session), person, LASTS).await
    }

    /// Who it is, if anybody is logged in; the session lasts longer by that.
    pub(super) async fn who(&self, session: &str) -> redis::RedisResult<Option<String>> {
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
