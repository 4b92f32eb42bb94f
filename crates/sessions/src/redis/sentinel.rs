//! Discovery of the primary through Redis Sentinel.

use super::connection::{StoreConnection, reason};
use super::server::RedisServer;
use crate::store::StoreDownReason;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_model::dial::DialMap;

/// Response timeout of one Sentinel.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the primary's address that most responding Sentinels report, or `None` if none knows it.
pub async fn primary_by_sentinels(
    sentinels: &[SocketAddr],
    name: &str,
    dial: &DialMap,
) -> Option<(String, u16)> {
    let queries = sentinels.iter().map(|sentinel| ask(*sentinel, name, dial));
    let mut votes = BTreeMap::<_, usize>::new();
    for primary in futures_util::future::join_all(queries).await.into_iter().flatten().flatten() {
        *votes.entry(primary).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(primary, _)| primary)
}

async fn ask(
    sentinel: SocketAddr,
    name: &str,
    dial: &DialMap,
) -> Result<Option<(String, u16)>, StoreDownReason> {
    let mut way =
        RedisServer::new(&format!("redis://{sentinel}"), None).map_err(|_| StoreDownReason::Protocol)?;
    way.dial = dial.clone();
    let mut live = StoreConnection::open(&way, ANSWER_TIMEOUT).await?;
    let mut question = redis::cmd("SENTINEL");
    question.arg("get-master-addr-by-name").arg(name);
    let answer = question.query_async(&mut live.connection).await;
    answer.map_err(|error| reason(&error))
}
