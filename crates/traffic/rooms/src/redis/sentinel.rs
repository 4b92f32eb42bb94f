//! Discovery of the primary through Redis Sentinel.

use super::connection::{StoreConnection, reason};
use super::server::RedisServer;
use crate::store::StoreDownReason;
use std::collections::BTreeMap;
use std::time::Duration;

/// Response timeout of one Sentinel.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the primary's address that most responding Sentinels report. The error has each
/// Sentinel's problem.
pub async fn primary_by_sentinels(
    sentinels: &[RedisServer],
    name: &str,
) -> Result<(String, u16), String> {
    let answers =
        futures_util::future::join_all(sentinels.iter().map(|sentinel| ask(sentinel, name))).await;
    let mut votes = BTreeMap::<_, usize>::new();
    let mut problems = Vec::new();
    for (sentinel, answer) in sentinels.iter().zip(answers) {
        match answer {
            Ok(Some(primary)) => *votes.entry(primary).or_default() += 1,
            Ok(None) => problems.push(format!("{sentinel}: it monitors no `{name}`")),
            Err(StoreDownReason::Authentication) => {
                problems.push(format!(
                    "{sentinel}: login failed; check `redis.sentinel_password_file` in node.toml"
                ));
            }
            Err(why) => problems.push(format!("{sentinel}: {why}")),
        }
    }

    votes
        .into_iter()
        .max_by_key(|(_, votes)| *votes)
        .map(|(primary, _)| primary)
        .ok_or_else(|| problems.join("; "))
}

async fn ask(sentinel: &RedisServer, name: &str) -> Result<Option<(String, u16)>, StoreDownReason> {
    let mut live = StoreConnection::open(sentinel, ANSWER_TIMEOUT).await?;
    let mut question = redis::cmd("SENTINEL");
    question.arg("get-master-addr-by-name").arg(name);
    let answer = question.query_async(&mut live.connection).await;
    answer.map_err(|error| reason(&error))
}
