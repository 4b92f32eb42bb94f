//! `twinsite upstream`.

use super::maintenance_arguments::{DrainArguments, UpstreamCommand};
use crate::commands::connect::connect;
use crate::commands::inspect::quorum::read;
use crate::commands::inspect::upstream_text::{upstream_json, upstreams_text};
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::Value;

/// `twinsite upstream`.
pub(crate) async fn upstream(command: &UpstreamCommand) -> Result<Exit, CliError> {
    match command {
        UpstreamCommand::List(arguments) => {
            let (answer, exit) = read(&connect(&arguments.client)?, async |client| {
                client.state().await
            })
            .await?;
            let state = answer.state.unwrap_or_default();
            if arguments.client.json {
                output::json(&Value::Array(
                    state.upstreams.iter().map(upstream_json).collect(),
                ))?;
            } else {
                output::line(&upstreams_text(&state))?;
            }
            Ok(exit)
        }
        UpstreamCommand::Drain(arguments) => drain(arguments, true).await,
        UpstreamCommand::Undrain(arguments) => drain(arguments, false).await,
    }
}

async fn drain(arguments: &DrainArguments, draining: bool) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let upstreams = client.state().await?.state.unwrap_or_default().upstreams;
    let is_writer = upstreams
        .iter()
        .any(|it| it.name == arguments.upstream.as_str() && !it.writer_of.is_empty());

    let timeout = arguments.deadline.map(|deadline| deadline.0);
    let revision = client
        .set_drain(&arguments.upstream, draining, timeout)
        .await?;

    let text = if draining && is_writer {
        format!(
            "{} drains: as a writer, it loses all its clients once another server is healthy",
            arguments.upstream
        )
    } else if draining {
        format!(
            "{} drains: it keeps its present clients, and new ones go to other upstreams",
            arguments.upstream
        )
    } else {
        format!("{} takes new clients again", arguments.upstream)
    };
    done(&arguments.client, revision, &text)
}
