//! Compares twinsite with keepalived in a lab. `cargo xtask bench failover` runs this.

use crate::comparison::{self, Cause, ComparisonOptions, System};
use std::sync::Arc;
use twinsite_cli::commands::arguments::{CompareArguments, ProfileArgument};
use twinsite_cli::error::{CliError, Exit};
use twinsite_cli::local_cluster::write_client_file;
use twinsite_cli::output;
use twinsite_cli::signals::interrupted;
use twinsite_drill::client::DrillApi;
use twinsite_drill::cluster_api::{ClusterApi, ClusterApiError};
use twinsite_lab::lab::LabNetwork;
use twinsite_lab::process::{Cluster, Launcher};

/// Creates the lab and enters the clients' namespace. Must run before the runtime starts its
/// threads.
pub fn enter_lab() -> Result<Arc<LabNetwork>, CliError> {
    let lab = LabNetwork::up(&comparison::layout(ProfileArgument::Lan.into()))?;
    lab.enter()?;
    Ok(lab)
}

/// Runs the comparison and prints the results as JSON. Ctrl-C stops all started processes and
/// prints no results.
pub async fn run(arguments: CompareArguments, lab: Arc<LabNetwork>) -> Result<Exit, CliError> {
    let options = ComparisonOptions {
        runs: arguments.runs,
        systems: chosen("--system", &System::ALL, System::as_str, &arguments.system)?,
        causes: chosen("--cause", &Cause::ALL, Cause::as_str, &arguments.cause)?,
        launcher: Launcher::new(twinsite_cli::commands::tools::find("twinsite")),
    };

    let connect = |cluster: &Cluster| -> Result<Box<dyn ClusterApi>, ClusterApiError> {
        let refused = |error: CliError| ClusterApiError {
            message: error.to_string(),
            retryable: false,
            forbidden: false,
            no_candidate: false,
        };
        let file =
            write_client_file(cluster.directory(), cluster.layout(), None).map_err(refused)?;
        Ok(Box::new(DrillApi::local(
            twinsite_cli::client_file::client(&file).map_err(refused)?,
            &cluster.layout().spec(),
        )))
    };

    let mut on_progress = |now: &str| anstream::eprintln!("{now}");
    let comparison = tokio::select! {
        comparison = comparison::compare(&lab, &options, &connect, &mut on_progress) => comparison,
        () = interrupted() => return Ok(Exit::Refused),
    };
    output::line(
        &comparison
            .to_json()
            .map_err(|error| CliError::Output(error.into()))?,
    )?;
    Ok(if comparison.is_complete() {
        Exit::Done
    } else {
        Exit::Refused
    })
}

/// Returns the named items in their usual order, or all items if none is named.
fn chosen<T: Copy>(
    option: &str,
    all: &[T],
    name: fn(T) -> &'static str,
    wanted: &[String],
) -> Result<Vec<T>, CliError> {
    let known: Vec<_> = all.iter().map(|one| name(*one)).collect();
    if let Some(unknown) = wanted
        .iter()
        .find(|wanted| !known.contains(&wanted.as_str()))
    {
        return Err(CliError::Usage(format!(
            "{option} {unknown}: choose one of {}",
            known.join(", ")
        )));
    }
    let is_wanted = |one: &T| wanted.is_empty() || wanted.iter().any(|wanted| wanted == name(*one));
    Ok(all.iter().copied().filter(is_wanted).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_select_items_by_name() {
        let chosen = |wanted: &[&str]| {
            let wanted: Vec<_> = wanted.iter().map(|name| (*name).to_owned()).collect();
            chosen("--cause", &Cause::ALL, Cause::as_str, &wanted)
        };
        assert_eq!(chosen(&[]).unwrap(), Cause::ALL);
        assert_eq!(
            chosen(&["planned", "host-cut"]).unwrap(),
            [Cause::HostCut, Cause::Planned]
        );

        let refused = chosen(&["flood"]).unwrap_err().to_string();
        assert!(
            refused.contains("--cause flood: choose one of host-cut, killed, frozen, planned"),
            "{refused}"
        );
    }
}
