//! `twinsite upstream`.

use super::maintenance_arguments::{DrainArguments, UndrainArguments, UpstreamCommand};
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
        UpstreamCommand::Drain(arguments) => drain(arguments).await,
        UpstreamCommand::Undrain(arguments) => undrain(arguments).await,
    }
}

async fn drain(arguments: &DrainArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let state = client.state().await?.state.unwrap_or_default();
    let mut upstreams = state.upstreams.iter();
    let upstream = upstreams.find(|it| it.name == arguments.upstream.as_str());
    let is_writer = upstream.is_some_and(|it| !it.writer_of.is_empty());
    let runs_application = upstream.is_some_and(|it| !it.tcp && it.site == state.application_site);

    let name = &arguments.upstream;
    let timeout = arguments.deadline.map(|deadline| deadline.0);
    let revision = client.set_drain(name, true, timeout).await?;

    let effect = match arguments.deadline {
        _ if is_writer => {
            "as a writer, it loses all its clients once another server is healthy".to_owned()
        }
        Some(deadline) => format!(
            "new clients go to other upstreams, and its present connections end in {deadline}, if \
             another upstream is healthy"
        ),
        None => "it keeps its present clients, and new ones go to other upstreams".to_owned(),
    };
    let warning = if runs_application {
        ". If a route has no other upstream at its site, all clients move to another site now"
    } else {
        ""
    };
    done(
        &arguments.client,
        revision,
        &format!("{name} drains: {effect}{warning}"),
    )
}

async fn undrain(arguments: &UndrainArguments) -> Result<Exit, CliError> {
    let name = &arguments.upstream;
    let client = connect(&arguments.client)?;
    let revision = client.set_drain(name, false, None).await?;
    let text = format!("{name} takes new clients again");
    done(&arguments.client, revision, &text)
}
