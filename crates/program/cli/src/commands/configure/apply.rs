//! `twinsite apply`: shows the changes in a specification file, then commits them.

use super::port_warnings::port_warnings;
use super::reverted::{self, RevertedChange, SpecHistoryEntry};
use super::spec_arguments::ApplyArguments;
use super::trial::{self, TrialRequest};
use crate::commands::arguments::ClientArguments;
use crate::commands::confirm;
use crate::commands::connect::{agreed_spec, connect, stored_spec};
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use crate::format::ago;
use crate::output;
use serde_json::json;
use twinsite_api::describe::describe_trial;
use twinsite_api::{Client, ErrorReason, convert, v1};
use twinsite_model::spec::diff::{Change, changes};
use twinsite_model::spec::{self, ClusterSpec, SpecError, validate};
use twinsite_model::{Revision, Trial, WallTime};
use twinsite_node_config::config::read_cluster_text;

/// Shows the changes and applies them, unless this is a dry run.
pub(crate) async fn run(arguments: &ApplyArguments) -> Result<Exit, CliError> {
    let wanted = read_wanted(arguments).await?;
    let client = connect(&arguments.client)?;
    let proposed = SpecProposal {
        wanted: &wanted,
        undoes: RevertPolicy::ByAccident {
            ask: !arguments.yes,
        },
        force: arguments.force,
        trial: arguments.trial.map(|length| TrialRequest {
            length: length.0,
            waits: !arguments.no_wait,
            needs_confirmation: arguments.confirm,
        }),
    };
    propose_spec(&client, &arguments.client, &proposed, arguments.dry_run).await
}

/// Reads the file. An error that the cluster's own specification has too is no obstacle: the loss
/// of a node can leave one.
async fn read_wanted(arguments: &ApplyArguments) -> Result<ClusterSpec, CliError> {
    let text = read_cluster_text(&arguments.file)?;
    let mut parsed = spec::from_toml(&text);
    if matches!(parsed, Err(SpecError::Invalid(_)))
        && let Ok(client) = connect(&arguments.client)
        && let Ok(agreed) = agreed_spec(&client).await
    {
        parsed = spec::successor_from_toml(&text, Some(&agreed));
    }
    Ok(parsed.map_err(|error| error.in_file(arguments.file.display(), &text))?)
}

/// A specification that an operator wants to apply.
pub(crate) struct SpecProposal<'a> {
    pub wanted: &'a ClusterSpec,
    /// Whether it may undo earlier changes.
    pub undoes: RevertPolicy,
    /// Whether the nodes need not be able to serve it.
    pub force: bool,
    pub trial: Option<TrialRequest>,
}

/// How to treat changes that undo an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RevertPolicy {
    /// The operator intends to undo the change.
    OnPurpose,
    /// The file may be older than the change that it undoes.
    ByAccident {
        /// Whether to ask for confirmation at a terminal.
        ask: bool,
    },
}

/// Shows the changes that a specification makes and commits them, unless this is a dry run.
pub(crate) async fn propose_spec(
    client: &Client,
    arguments: &ClientArguments,
    proposed: &SpecProposal<'_>,
    dry_run: bool,
) -> Result<Exit, CliError> {
    let wanted = proposed.wanted;
    let (former, seen) = committed_spec(client).await?;
    let revision = seen.state;
    let found = changes(&former, wanted);

    let trial_warning = seen.trial.as_ref().map(|running| {
        if found.is_empty() {
            describe_trial(running)
        } else {
            trial::warning(running, proposed.trial.is_some())
        }
    });

    // A JSON dry run keeps the same output format when there are no changes.
    if found.is_empty() && !(dry_run && arguments.json) {
        list(&[], &[], trial_warning.as_slice())?;
        return done(
            arguments,
            revision,
            "nothing changes: this is what the cluster has agreed on",
        );
    }

    let reverted = match proposed.undoes {
        RevertPolicy::OnPurpose => Vec::new(),
        RevertPolicy::ByAccident { .. } => {
            reverted::find(&earlier_specs(client).await, &former, &found)
        }
    };

    let of_ports = port_warnings(client, &former, wanted, json_of(wanted)).await;

    if dry_run {
        let checked = client.check_spec(&json_of(wanted), proposed.force).await?;
        let refusal = Some(checked.refusal).filter(|refusal| !refusal.is_empty());

        let change = |v1::SpecChange { key, before, after }| Change { key, before, after };
        let found = checked.changes.into_iter().map(change).collect();

        let mut warnings = checked.warnings;
        warnings.extend(of_ports);
        warnings.extend(trial_warning);
        return preview(
            arguments,
            &Preview {
                revision,
                found,
                reverted,
                warnings,
                refusal,
            },
        );
    }

    // The probes only warn, so a cluster that cannot run them takes the change without.
    let checked = client
        .check_spec(&json_of(wanted), proposed.force)
        .await
        .unwrap_or_default();
    let mut warnings = if checked.spec_revision == 0 {
        let own = validate::warnings(wanted);
        own.iter().map(ToString::to_string).collect()
    } else {
        checked.warnings
    };
    warnings.extend(of_ports);
    warnings.extend(trial_warning);

    let breaks_route = !checked.broken_routes.is_empty() && proposed.trial.is_none();
    if arguments.json {
        list(&[], &[], &warnings)?;
    } else {
        list(&found, &reverted, &warnings)?;
        let uses =
            proposed.undoes == RevertPolicy::ByAccident { ask: true } && confirm::is_interactive();
        if uses && (breaks_route || !reverted.is_empty()) && !confirm::ask("Apply anyway?")? {
            return Err(CliError::Refused(
                "cancelled; the specification is unchanged".to_owned(),
            ));
        }
    }

    let applied = apply(client, proposed, seen.spec).await?;
    let text = format!("applied: {}", format_change_count(&found));
    match proposed.trial {
        Some(request) => trial::follow(client, arguments, request, applied, &text).await,
        None => done(arguments, applied, &text),
    }
}

/// The revisions at which a specification was read.
struct ReadRevisions {
    state: Revision,
    /// The specification's own revision.
    spec: Revision,
    /// The trial that was running.
    trial: Option<Trial>,
}

/// Returns the committed specification and the revisions at which it was read.
async fn committed_spec(client: &Client) -> Result<(ClusterSpec, ReadRevisions), CliError> {
    let state = client.state().await?.state.unwrap_or_default();
    let spec = stored_spec(&state.spec_json)?;
    Ok((
        spec,
        ReadRevisions {
            state: Revision(state.revision),
            spec: Revision(state.spec_revision),
            trial: state
                .trial
                .map(convert::trial)
                .filter(|trial| trial.outcome.is_none()),
        },
    ))
}

/// Returns the earlier specifications that the cluster keeps and this version can parse. Errors are
/// ignored, because the result only feeds a warning.
async fn earlier_specs(client: &Client) -> Vec<SpecHistoryEntry> {
    let specs = client.specs().await.unwrap_or_default();
    let read = |earlier: v1::EarlierSpec| {
        let spec = spec::stored_from_json(earlier.spec_json.as_bytes()).ok()?;
        Some(SpecHistoryEntry {
            spec,
            replaced_by: earlier.replaced_by,
            until: WallTime(earlier.until_ms),
        })
    };
    specs.earlier.into_iter().filter_map(read).collect()
}

/// The result of `--dry-run`.
struct Preview {
    revision: Revision,
    found: Vec<Change>,
    reverted: Vec<RevertedChange>,
    warnings: Vec<String>,
    refusal: Option<String>,
}

fn preview(arguments: &ClientArguments, preview: &Preview) -> Result<Exit, CliError> {
    let Preview {
        revision,
        found,
        reverted,
        warnings,
        refusal,
    } = preview;

    if arguments.json {
        let changes = found.iter().map(
            |change| json!({ "key": change.key, "before": change.before, "after": change.after }),
        );
        let reverts = reverted.iter().map(
            |reverted| json!({ "by": reverted.by, "at_ms": reverted.at.0, "keys": reverted.keys }),
        );
        output::json(&json!({
            "revision": revision.0,
            "changes": changes.collect::<Vec<_>>(),
            "warnings": warnings,
            "reverts": reverts.collect::<Vec<_>>(),
            "refusal": refusal,
        }))?;

        return Ok(if refusal.is_some() {
            Exit::Refused
        } else {
            Exit::Done
        });
    }

    list(found, reverted, warnings)?;
    if let Some(refusal) = refusal {
        return Err(CliError::Refused(format!(
            "`apply` would refuse this: {refusal}"
        )));
    }

    output::line(&format!(
        "{}; nothing was changed (--dry-run)",
        format_change_count(found)
    ))?;
    Ok(Exit::Done)
}

/// Prints the changes and warnings as text.
fn list(
    found: &[Change],
    reverted: &[RevertedChange],
    warnings: &[String],
) -> Result<(), CliError> {
    for change in found {
        output::line(&change.to_string())?;
    }
    for warning in warnings {
        anstream::eprintln!("warning: {warning}");
    }

    for RevertedChange { by, at, keys } in reverted {
        anstream::eprintln!(
            "warning: this undoes what {by} applied {} ago: {}",
            ago(at.0),
            keys.join(", ")
        );
    }

    if !reverted.is_empty() {
        anstream::eprintln!(
            "If your file predates that change, start from `twinsite spec show > cluster.toml`."
        );
    }

    Ok(())
}

fn format_change_count(found: &[Change]) -> String {
    match found.len() {
        1 => "1 change".to_owned(),
        more => format!("{more} changes"),
    }
}

/// Applies the specification, unless another one has replaced that of `revision`.
async fn apply(
    client: &Client,
    proposed: &SpecProposal<'_>,
    revision: Revision,
) -> Result<Revision, CliError> {
    let json = json_of(proposed.wanted);
    let force = proposed.force;
    let applied = match proposed.trial {
        Some(trial) if trial.needs_confirmation => {
            client.try_spec(json, revision, force, trial.length).await
        }
        trial => {
            let length = trial.map(|trial| trial.length);
            client.replace_spec(json, revision, force, length).await
        }
    };

    applied.map_err(|error| {
        if error.reason != ErrorReason::RevisionMismatch {
            return error.into();
        }
        let problem = "someone else changed the specification meanwhile, so your changes were not \
                       applied; review them with --dry-run and apply again";
        CliError::Usage(problem.to_owned())
    })
}

pub(crate) fn json_of(spec: &ClusterSpec) -> String {
    String::from_utf8_lossy(&spec::to_json(spec)).into_owned()
}
