//! `twinsite shadow`: predicts a cluster's decisions while observing the existing setup.

use super::arguments::duration;
use crate::error::{CliError, Exit};
use crate::{shadow, signals};
use clap::Args;
use std::path::PathBuf;
use twinsite_model::spec::HumanDuration;
use twinsite_node_config::config::read_cluster;

/// `shadow`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Watch until Ctrl-C, and then print a comparison
  twinsite shadow cluster.toml
  # Watch for a week
  twinsite shadow cluster.toml --for 7d --json > shadow.jsonl

If possible, run this command on the host of the future witness. A host counts as up if its
`peer` address responds, even with a refused connection. A firewall that drops packets to that
port makes the host look down. The command only opens connections, and probes instances as a node
would.")]
pub struct ShadowArguments {
    /// Specification of the planned cluster
    pub file: PathBuf,
    /// Stop after this time
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    pub within: Option<HumanDuration>,
    /// Print JSON, one object per line
    #[arg(long)]
    pub json: bool,
}

/// Observes until the time limit or Ctrl-C.
pub async fn run(arguments: &ShadowArguments) -> Result<Exit, CliError> {
    let spec = read_cluster(&arguments.file)?;
    let over = async {
        match arguments.within {
            Some(duration) => tokio::time::sleep(duration.0).await,
            None => std::future::pending().await,
        }
    };
    let ended = async {
        tokio::select! {
            () = over => {}
            () = signals::interrupted() => {}
        }
    };
    shadow::run(spec, arguments.json, ended).await?;
    Ok(Exit::Done)
}
