//! `drill run|abort|history|report --live`: drills on the live cluster.

use super::arguments::{
    AbortDrillArguments, LiveRunArguments, ReportArguments, ReportFormat, RunArguments,
};
use super::history;
use super::live_text::{drill_json, history_text, preview_json, preview_text, progress_text};
use super::run::ReportOutputs;
use crate::commands::arguments::ClientArguments;
use crate::commands::connect::{agreed_spec, connect};
use crate::commands::outcome::done;
use crate::error::{CliError, Exit};
use crate::progress::ProgressLine;
use crate::{format, output, scenarios};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use twinsite_api::client::DrillSubmission;
use twinsite_api::v1::{self, run_drill_response::Message};
use twinsite_api::{ApiError, Client};
use twinsite_drill::report::DrillReport;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, DrillId, FloatingIpName, NodeId};

/// `twinsite drill run --live`.
pub(super) async fn run(
    arguments: &RunArguments,
    client: &ClientArguments,
) -> Result<Exit, CliError> {
    let chosen = scenarios::load(&arguments.scenario)?;
    let LiveRunArguments { plan, ip, on, .. } = &arguments.live;
    let mut reports = ReportOutputs::open(&arguments.outcome)?;
    let json = client.json;
    let client = connect(client)?;

    let spec = agreed_spec(&client).await?;
    let ip = ip.as_ref().or_else(|| only_first_entrance(&spec));
    let routed = ip
        .and_then(|name| spec.floating_ip(name))
        .filter(|ip| ip.reach().is_routed_address());
    let on = match (on, routed) {
        (Some(node), _) => Some(api_address(&client, node).await?),
        (None, Some(routed)) => outside_runner(&client, &spec, routed).await?,
        (None, None) => None,
    };

    let wanted = DrillSubmission {
        scenario: chosen.text.clone(),
        file: file_name(&arguments.scenario),
        ip: ip.map(FloatingIpName::to_string),
        dry_run: *plan,
        on,
    };

    let mut messages = client.run_drill(&wanted).await?;
    let progress = ProgressLine::new();
    let mut begun = None;

    let mut last_shown = (String::new(), String::new());
    loop {
        let message = messages.message().await;
        let message = message.map_err(|status| watching_ended(begun, ApiError::from(status)))?;
        let Some(message) = message.and_then(|message| message.message) else {
            progress.end();
            if begun.is_none() {
                return Ok(Exit::Done);
            }
            return Err(watching_ended(
                begun,
                ApiError::new(
                    twinsite_api::ErrorReason::Unavailable,
                    "the stream ended early",
                ),
            ));
        };

        match message {
            Message::Preview(preview) if *plan => {
                progress.end();
                return show_preview(&preview, json);
            }
            Message::Preview(preview) if !json => {
                anstream::eprintln!("{}", preview_text(&preview, false));
            }
            Message::Accepted(accepted) => {
                begun = Some(accepted.drill);
                if !json {
                    let until = format::time(accepted.until_ms);
                    progress.show(&format!(
                        "drill {} started; it ends by {until}",
                        accepted.drill
                    ));
                }
            }
            Message::Progress(seen) if !json => {
                // A log gets one line per change; a terminal also gets every counter update.
                let new = (seen.what.clone(), seen.aborting.clone());
                if new == last_shown {
                    progress.hint(&progress_text(&seen));
                } else {
                    progress.show(&progress_text(&seen));
                    last_shown = new;
                }
            }
            Message::Preview(_) | Message::Progress(_) => {}
            Message::Finished(finished) => {
                progress.end();
                let drill = finished.drill.unwrap_or_default();
                let report: Option<DrillReport> = serde_json::from_str(&drill.report_json).ok();
                show_report(&drill, json)?;
                if let Some(report) = report {
                    reports.keep(&report, &chosen.text)?;
                    reports.print_location();
                }
                let good = drill.outcome() == v1::DrillOutcome::Passed;
                return Ok(if good { Exit::Done } else { Exit::Refused });
            }
        }
    }
}

/// Returns the only floating IP that is not a second entrance.
fn only_first_entrance(spec: &ClusterSpec) -> Option<&FloatingIpName> {
    match spec.first_entrances().collect::<Vec<_>>()[..] {
        [only] => Some(&only.name),
        _ => None,
    }
}

/// Returns the API address of a running node whose requests follow the provider's route.
///
/// Every candidate has a routed address on its own host, and so would measure only itself.
async fn outside_runner(
    client: &Client,
    spec: &ClusterSpec,
    routed: &FloatingIpSpec,
) -> Result<Option<SocketAddr>, CliError> {
    let members = client.judged_members().await?;
    let runner = members
        .iter()
        .filter(|member| member.heard == Some(true))
        .filter_map(|member| spec.node(NodeId(member.id)))
        .filter(|node| !spec.is_candidate(routed, node.id))
        .min_by_key(|node| node.kind.serves());
    Ok(runner.map(|node| node.api))
}

/// Returns the error for a lost progress stream. The drill continues, or ends at its deadline.
fn watching_ended(begun: Option<u64>, error: ApiError) -> CliError {
    let Some(drill) = begun else {
        return error.into();
    };
    CliError::Unreachable(format!(
        "the node that runs drill {drill} stopped reporting ({error}); `twinsite drill history \
         --live` shows the outcome"
    ))
}

/// Returns the file name under which error messages refer to the scenario.
fn file_name(named: &str) -> String {
    let name = Path::new(named)
        .file_name()
        .map_or_else(|| named.into(), |name| name.to_string_lossy());
    if name.ends_with(".toml") {
        name.into_owned()
    } else {
        format!("{name}.toml")
    }
}

async fn api_address(client: &Client, node: &str) -> Result<SocketAddr, CliError> {
    let state = client.state().await?.state.unwrap_or_default();
    let known = state.nodes.iter().find(|known| known.name == node);
    let address = known.and_then(|known| known.api_address.parse().ok());
    address.ok_or_else(|| {
        let names: Vec<_> = state.nodes.iter().map(|node| node.name.as_str()).collect();
        CliError::Usage(format!(
            "--on {node}: there is no such node; known nodes: {}",
            names.join(", ")
        ))
    })
}

fn show_preview(preview: &v1::DrillPreview, json: bool) -> Result<Exit, CliError> {
    if json {
        output::json(&preview_json(preview))?;
    } else {
        output::line(&preview_text(preview, true))?;
    }
    let holds = preview.guards.iter().all(|guard| guard.holds);
    Ok(if holds { Exit::Done } else { Exit::Refused })
}

/// `twinsite drill abort --live`.
pub(super) async fn abort(
    arguments: &AbortDrillArguments,
    client: &ClientArguments,
) -> Result<Exit, CliError> {
    let revision = connect(client)?.abort_drill(&arguments.reason).await?;
    done(
        client,
        revision,
        "abort requested; the drill first returns to the initial state: see `twinsite drill \
         history --live`",
    )
}

/// `twinsite drill history --live`.
pub(super) async fn history(client: &ClientArguments) -> Result<Exit, CliError> {
    let drills = connect(client)?.drills().await?;
    if client.json {
        output::json(&Value::Array(drills.iter().map(drill_json).collect()))?;
    } else if drills.is_empty() {
        output::line("no drills yet")?;
    } else {
        output::line(&history_text(&drills))?;
    }
    Ok(Exit::Done)
}

/// `twinsite drill report --live`.
pub(super) async fn report(
    arguments: &ReportArguments,
    client: &ClientArguments,
) -> Result<Exit, CliError> {
    let id = arguments.id.as_deref().map(|id| {
        let problem = || {
            CliError::Usage(format!(
                "{id}: the id of a live drill is a number; see `twinsite drill history --live`"
            ))
        };
        id.parse().map(DrillId).map_err(|_| problem())
    });
    let drill = connect(client)?.drill(id.transpose()?).await?;
    let plain = arguments.output.is_none()
        && matches!(arguments.format(), ReportFormat::Text | ReportFormat::Json);
    if plain {
        show_report(&drill, client.json)?;
        return Ok(Exit::Done);
    }

    let report = serde_json::from_str(&drill.report_json).map_err(|error| {
        CliError::Refused(format!(
            "drill {} has no report that this program can read: {error}",
            drill.id
        ))
    })?;
    history::output_report(&report, arguments.format(), arguments.output.as_deref())
}

/// Prints the drill and its report, if it has one.
fn show_report(drill: &v1::Drill, json: bool) -> Result<(), CliError> {
    let report: Option<Value> = serde_json::from_str(&drill.report_json).ok();
    if json {
        let mut value = drill_json(drill);
        value["report"] = json!(report);
        return output::json(&value);
    }

    output::line(&history_text(std::slice::from_ref(drill)))?;
    // A report from a newer version is printed unparsed.
    match report.map(serde_json::from_value::<DrillReport>) {
        Some(Ok(report)) => {
            output::line("")?;
            report
                .write_text(&mut anstream::stdout())
                .map_err(CliError::Output)
        }
        Some(Err(_)) => output::line(&drill.report_json),
        None => Ok(()),
    }
}
