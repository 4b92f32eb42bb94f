//! Removes a member, and waits until it has left.

use crate::error::CliError;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::Client;
use twinsite_model::{NodeId, Revision};

/// Time allowed for the Raft membership to reflect a removal.
const FOLLOW_MAX: Duration = Duration::from_secs(60);

/// Polling interval.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(200);

/// Removes a member and waits until it has left the Raft membership.
pub(super) async fn retire(
    client: &Client,
    node: NodeId,
    name: &str,
) -> Result<Revision, CliError> {
    let deadline = Instant::now() + FOLLOW_MAX;
    loop {
        let answer = client.retire_node(node).await?;
        if answer.done {
            return Ok(Revision(answer.revision));
        }
        if Instant::now() >= deadline {
            return Err(CliError::Refused(format!(
                "{name} is removed from the specification, but is still a Raft member: \
                 `twinsite members list` shows which nodes are not heard"
            )));
        }
        sleep(ASK_EVERY).await;
    }
}
