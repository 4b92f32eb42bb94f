//! `twinsite rehearse`: makes a spare address visit every candidate, and prints the results.

use crate::commands::arguments::ClientArguments;
use crate::commands::connect::connect;
use crate::commands::inspect::spare_text;
use crate::error::{CliError, Exit};
use crate::output;
use clap::Args;
use std::time::{Duration, Instant};
use twinsite_api::{Client, v1};
use twinsite_model::FloatingIpName;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The longest wait for the next move of the spare. The cluster's own pauses are shorter.
const IDLE_MAX: Duration = Duration::from_mins(3);

/// `rehearse`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  twinsite rehearse

The cluster moves the spare address to each node that may own the floating IP, and tests it there.
No client notices that. It needs a [[floating_ip]] with `spare_of` in cluster.toml. The command
exits with 1 unless every node passes. The rehearsal goes on if the command is interrupted.")]
pub struct RehearseArguments {
    /// Connection options
    #[command(flatten)]
    pub client: ClientArguments,
    /// The floating IP whose failover to rehearse; needed only if there are several
    #[arg(long, value_name = "NAME")]
    pub ip: Option<FloatingIpName>,
}

pub(crate) async fn rehearse(arguments: &RehearseArguments) -> Result<Exit, CliError> {
    let client = connect(&arguments.client)?;
    let ip = arguments.ip.as_ref().map(FloatingIpName::as_str);
    client.rehearse(ip).await?;

    let Progress {
        spare, obstacle, ..
    } = follow(&client, ip, arguments.client.json).await?;
    if arguments.client.json {
        output::json(&spare_text::json(&spare, &obstacle))?;
    } else {
        for rehearsal in &spare.rehearsals {
            output::line(&spare_text::result(rehearsal))?;
        }
    }

    if spare.rehearsals.iter().any(|it| it.pending) {
        let obstacle = if obstacle.is_empty() {
            "a node is not ready"
        } else {
            &obstacle
        };
        return Err(CliError::Refused(format!(
            "the rehearsal is not complete: {obstacle}; the cluster goes on when it can"
        )));
    }
    let has_failed = spare.rehearsals.iter().any(|it| !it.failure.is_empty());
    Ok(if has_failed {
        Exit::Refused
    } else {
        Exit::Done
    })
}

struct Progress {
    spare: v1::Spare,
    /// What the rehearsals wait for; empty if they do not.
    obstacle: String,
    /// Whether a node that is present and able awaits its rehearsal.
    can_go_on: bool,
}

/// Waits until every candidate has a result, or until the spare stays where it is.
async fn follow(client: &Client, ip: Option<&str>, is_quiet: bool) -> Result<Progress, CliError> {
    let mut moved_at = Instant::now();
    let mut shown = String::new();

    loop {
        let has_time = moved_at.elapsed() < IDLE_MAX;
        let progress = match client.state().await {
            Ok(response) => progress(response, ip)?,
            // A rehearsal outlasts a change of the leader.
            Err(_) if has_time => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        let spare = &progress.spare;
        let line = match &spare.operation {
            Some(operation) => {
                moved_at = Instant::now();
                let address =
                    twinsite_api::view::address_or_records(&spare.address, &spare.records);
                let moving = format!("moving {address} to {}", operation.target_name);
                if progress.obstacle.is_empty() {
                    moving
                } else {
                    format!("{moving}: {}", progress.obstacle)
                }
            }
            None if !progress.can_go_on || !has_time => return Ok(progress),
            None if progress.obstacle.is_empty() => shown.clone(),
            None => format!("waiting: {}", progress.obstacle),
        };

        if !is_quiet && line != shown {
            output::line(&twinsite_diagnostics::one_line(&line))?;
        }
        shown = line;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Finds the spare of the named address, or the spare of that name, or else the only one.
fn progress(response: v1::GetStateResponse, name: Option<&str>) -> Result<Progress, CliError> {
    let ips = response.state.unwrap_or_default().floating_ips;
    let mut spares = ips.into_iter().filter_map(|ip| {
        let spare = ip.spare?;
        let is_meant = name.map_or(ip.joins.is_empty(), |it| it == ip.name || it == spare.name);
        is_meant.then_some((ip.name, spare))
    });
    let (ip, spare) = spares.next().ok_or_else(|| {
        CliError::Refused("the spare has left the specification meanwhile".to_owned())
    })?;

    let health = response.health.unwrap_or_default();
    let truth = health.truths.iter().find(|truth| truth.floating_ip == ip);
    let truth = truth.cloned().unwrap_or_default();
    let is_able = |node: u64| {
        let mut members = health.members.iter();
        let is_silent = members.any(|it| it.id == node && it.heard == Some(false));
        !is_silent && truth.unable.iter().all(|it| it.node != node)
    };
    // A node that has the spare is tested only by a move from another node.
    let able: Vec<_> = spare
        .rehearsals
        .iter()
        .filter(|it| is_able(it.node))
        .collect();
    let can_go_on = able.iter().any(|it| it.pending) && (able.len() > 1 || spare.owner.is_none());

    Ok(Progress {
        spare,
        obstacle: truth.rehearsal_obstacle,
        can_go_on,
    })
}
