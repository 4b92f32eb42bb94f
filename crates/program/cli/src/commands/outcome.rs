//! Helpers of the commands that change the cluster.

use super::arguments::ClientArguments;
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::json;
use twinsite_api::{Client, v1};
use twinsite_model::{NodeId, Revision};

/// Prints the confirmation of a change, or its revision as JSON.
pub(super) fn done(
    arguments: &ClientArguments,
    revision: Revision,
    text: &str,
) -> Result<Exit, CliError> {
    if arguments.json {
        output::json(&json!({ "revision": revision.0 }))?;
    } else {
        output::line(text)?;
    }
    Ok(Exit::Done)
}

async fn state(client: &Client) -> Result<v1::State, CliError> {
    Ok(client.state().await?.state.unwrap_or_default())
}

/// Resolves a member's name or number to its id.
pub(super) async fn node_id(client: &Client, node: &str) -> Result<NodeId, CliError> {
    let nodes = state(client).await?.nodes;
    let wanted = node;
    let found = nodes
        .iter()
        .find(|node| node.name == *wanted || node.id.to_string() == *wanted);
    found.map(|node| NodeId(node.id)).ok_or_else(|| {
        let known: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
        CliError::Usage(format!(
            "there is no node `{wanted}`; known nodes: {}",
            known.join(", ")
        ))
    })
}
