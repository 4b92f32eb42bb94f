//! `twinsite spec`: shows the committed specification and its history, rolls it back, and changes
//! its profile.

use super::apply::{RevertPolicy, SpecProposal, propose_spec};
use super::spec_arguments::{ProfileArguments, RollbackArguments, SpecArguments, SpecCommand};
use crate::commands::arguments::QueryArguments;
use crate::commands::connect::{agreed_spec, connect, stored_spec};
use crate::commands::inspect::quorum::read;
use crate::error::{CliError, Exit};
use crate::format::ago;
use crate::output;
use serde_json::{Value, json};
use twinsite_api::v1;
use twinsite_model::spec::{self, diff};

pub(crate) async fn run(command: &SpecCommand) -> Result<Exit, CliError> {
    match command {
        SpecCommand::Show(arguments) => show(arguments).await,
        SpecCommand::History(arguments) => history(arguments).await,
        SpecCommand::Rollback(arguments) => rollback(arguments).await,
        SpecCommand::Confirm(arguments) => super::trial::run_confirm(arguments).await,
        SpecCommand::Profile(arguments) => change_profile(arguments).await,
    }
}

async fn show(arguments: &SpecArguments) -> Result<Exit, CliError> {
    let (specs, exit) = read(&connect(&arguments.client)?, async |client| {
        client.specs().await
    })
    .await?;
    let json = match arguments.revision {
        Some(revision) if revision != specs.spec_revision => &find(&specs, revision)?.spec_json,
        _ => &specs.spec_json,
    };

    let spec = stored_spec(json)?;
    if arguments.client.json {
        output::line(&twinsite_diagnostics::printable_document(
            &String::from_utf8_lossy(&spec::to_json(&spec)),
        ))?;
    } else {
        let text = spec::to_toml(&spec).map_err(|error| {
            CliError::Usage(format!("TOML cannot hold this specification: {error}"))
        })?;
        let printable = twinsite_diagnostics::printable_document(&text);

        // A string in single quotes has no escapes, and a saved copy must keep its meaning.
        let is_same = || printable.parse::<toml::Table>().ok() == text.parse().ok();
        let escapes =
            std::io::IsTerminal::is_terminal(&std::io::stdout()) || printable == text || is_same();
        output::line(if escapes {
            printable.trim_end()
        } else {
            text.trim_end()
        })?;
    }
    Ok(exit)
}

async fn history(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let (specs, exit) = read(&connect(&arguments.client)?, async |client| {
        client.specs().await
    })
    .await?;
    if arguments.client.json {
        let earlier = specs.earlier.iter().map(|earlier| {
            json!({
                "revision": earlier.revision,
                "until_ms": earlier.until_ms,
                "replaced_by": earlier.replaced_by,
                "spec": serde_json::from_str::<Value>(&earlier.spec_json).unwrap_or_default(),
            })
        });
        let earlier: Vec<_> = earlier.collect();
        output::json(&json!({ "revision": specs.spec_revision, "earlier": earlier }))?;
        return Ok(exit);
    }

    let mut table = output::table(&["REVISION", "APPLIED", "BY", "CHANGES"]);
    let earlier = specs
        .earlier
        .iter()
        .map(|earlier| (earlier.revision, &earlier.spec_json));
    let all = earlier.chain([(specs.spec_revision, &specs.spec_json)]);

    // Each entry knows who replaced it, and so who applied the next one.
    let predecessors = std::iter::once(None).chain(specs.earlier.iter().map(Some));

    for ((revision, json), former) in all.zip(predecessors) {
        let in_force = if revision == specs.spec_revision {
            " (in force)"
        } else {
            ""
        };

        let mut row = vec![format!("{revision}{in_force}")];
        if let Some(former) = former {
            let changed = diff::changes(&stored_spec(&former.spec_json)?, &stored_spec(json)?);
            let first = changed
                .first()
                .map(|change| change.key.clone())
                .unwrap_or_default();

            let more = changed.len().saturating_sub(1);
            let what = if more == 0 {
                first
            } else {
                format!("{first} and {more} more")
            };
            row.extend([
                format!("{} ago", ago(former.until_ms)),
                former.replaced_by.clone(),
                what,
            ]);
        } else {
            row.extend(["-", "-", "the oldest that the cluster keeps"].map(str::to_owned));
        }
        table.add_row(row);
    }

    output::line(&table.to_string())?;
    Ok(exit)
}

async fn rollback(arguments: &RollbackArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let specs = client.specs().await?;
    let wanted = match arguments.revision {
        Some(revision) => find(&specs, revision)?,
        None => specs.earlier.last().ok_or_else(|| {
            CliError::Usage(
                "the cluster has no earlier specification, because its first one was never replaced"
                    .to_owned(),
            )
        })?,
    };

    let proposed = SpecProposal {
        wanted: &stored_spec(&wanted.spec_json)?,
        undoes: RevertPolicy::OnPurpose,
        force: arguments.force,
        trial: None,
    };
    propose_spec(&client, &arguments.client, &proposed, arguments.dry_run).await
}

async fn change_profile(arguments: &ProfileArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let mut wanted = agreed_spec(&client).await?;
    wanted.profile = arguments.profile.into();

    let proposed = SpecProposal {
        wanted: &wanted,
        undoes: RevertPolicy::OnPurpose,
        force: false,
        trial: None,
    };
    propose_spec(&client, &arguments.client, &proposed, false).await
}

fn find(specs: &v1::ListSpecsResponse, revision: u64) -> Result<&v1::EarlierSpec, CliError> {
    specs
        .earlier
        .iter()
        .find(|earlier| earlier.revision == revision)
        .ok_or_else(|| {
            CliError::Usage(format!(
                "--revision {revision}: the cluster has no specification with this revision; see \
                 `twinsite spec history`"
            ))
        })
}
