//! `twinsite check --all`: asks the running nodes about their hosts.

use crate::commands::arguments::ClientArguments;
use crate::commands::connect::connect;
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::json;
use std::time::Duration;
use twinsite_api::v1;
use twinsite_diagnostics::one_line;

pub(super) async fn run(arguments: &ClientArguments) -> Result<Exit, CliError> {
    let checked = connect(arguments)?
        .check_hosts(v1::CheckHostsRequest::default(), Duration::ZERO)
        .await?;
    if let Some(warning) = checked.bootstrap_warning() {
        anstream::eprintln!("warning: {}", one_line(&warning));
    }

    let mut problems = checked.differences;
    for host in &checked.hosts {
        let lines = host
            .faults
            .iter()
            .chain([&host.error])
            .filter(|line| !line.is_empty());
        problems.extend(lines.map(|line| format!("{}: {line}", host.node_name)));
    }

    let names: Vec<_> = checked
        .hosts
        .iter()
        .filter(|host| host.error.is_empty())
        .map(|host| &*host.node_name)
        .collect();

    if arguments.json {
        output::json(&json!({ "ok": problems.is_empty(), "hosts": names, "problems": problems }))?;
    } else {
        output::line(&format!(
            "{} hosts have reported: {}",
            names.len(),
            names.join(", ")
        ))?;
        for problem in &problems {
            output::line(&format!("problem: {}", one_line(problem)))?;
        }
    }

    Ok(if problems.is_empty() {
        Exit::Done
    } else {
        Exit::Refused
    })
}
