//! `twinsite lab status`.

use super::arguments::LabQueryArguments;
use super::{ask_supervisor, find, supervisor_gone_message};
use crate::error::{CliError, Exit};
use crate::output;
use serde_json::{Value, json};
use std::time::{Duration, SystemTime};
use twinsite_drill::measure::holders::{FirewallState, HostAddressState};
use twinsite_lab::lab::leftovers;
use twinsite_lab::persistent_lab::{
    LabRequest, LabResponse, LabStatus, ProcessStatus, RegisteredLab,
};

/// `twinsite lab status`.
pub(super) fn run(arguments: &LabQueryArguments) -> Result<Exit, CliError> {
    let found = find(arguments.name.as_ref())?;
    if !found.is_supervised() {
        return print_leftovers(&found, arguments.json);
    }

    let answer = match ask_supervisor(&found, LabRequest::Status) {
        Err(_) if !found.is_supervised() => return print_leftovers(&found, arguments.json),
        answer => answer?,
    };

    match answer {
        LabResponse::Status(status) if arguments.json => {
            let mut value =
                serde_json::to_value(&status).map_err(|error| CliError::Output(error.into()))?;
            value["state"] = Value::from("up");
            output::json(&value)?;
        }
        LabResponse::Status(status) => output::line(&text(&status))?,
        LabResponse::Refused(why) => return Err(CliError::Refused(why)),
        LabResponse::Done(_) => {
            return Err(CliError::Refused(
                "received an answer that does not match the request".to_owned(),
            ));
        }
    }

    Ok(Exit::Done)
}

/// Prints the leftovers of a lab whose supervisor has exited.
fn print_leftovers(found: &RegisteredLab, json: bool) -> Result<Exit, CliError> {
    let namespaces = found.namespaces();
    let processes = leftovers::processes_in(&namespaces);

    if json {
        output::json(&json!({
            "name": found.name,
            "state": "killed",
            "pid": found.record.as_ref().map(|record| record.supervisor.pid),
            "namespaces": namespaces,
            "processes": processes,
            "directory": found.files(),
        }))?;
    } else {
        output::line(&format!(
            "lab {}: NO SUPERVISOR; its supervisor is gone, so its links carry no traffic",
            found.name
        ))?;

        let numbers = processes
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(" ");
        output::line(&format!(
            "leftovers: {} namespaces; processes: {}",
            namespaces.len(),
            or_none(&numbers)
        ))?;
        output::line(&format!(
            "logs: {}, {}",
            found.files().display(),
            found.log().display()
        ))?;
    }
    Err(CliError::Unreachable(supervisor_gone_message(found)))
}

fn text(status: &LabStatus) -> String {
    let began = SystemTime::UNIX_EPOCH + Duration::from_millis(status.began_unix_ms);
    let up = SystemTime::now().duration_since(began).unwrap_or_default();
    let up = humantime::format_duration(Duration::from_secs(up.as_secs()));
    let mut hosts = output::table(&[
        "HOST",
        "SITE",
        "ADDRESS",
        "NAMESPACE",
        "PROCESS",
        "PID",
        "STATE",
    ]);

    for host in &status.hosts {
        let place = &host.place;
        let site = place.site.as_ref().map_or("-", |site| site.as_str());
        let faults = host
            .is_cut
            .then_some("CUT OFF")
            .into_iter()
            .chain(host.faults.iter().map(|fault| fault.as_str()));

        let address = faults.fold(place.address.to_string(), |text, fault| {
            format!("{text} {fault}")
        });
        let row = |process: Option<&ProcessStatus>| {
            let pid = process
                .and_then(|process| process.pid)
                .map_or_else(|| "-".to_owned(), |pid| pid.to_string());
            [
                place.name.clone(),
                site.to_owned(),
                address.clone(),
                place.namespace.clone(),
                process.map_or_else(|| "-".to_owned(), |process| process.name.clone()),
                pid,
                process
                    .map_or("-", |process| process.state.as_str())
                    .to_owned(),
            ]
        };

        let rows = host.processes.iter().map(|process| row(Some(process)));
        let rows: Vec<_> = if host.processes.is_empty() {
            vec![row(None)]
        } else {
            rows.collect()
        };
        hosts.add_rows(rows);
    }

    let mut links = output::table(&["FROM", "TO", "LINK"]);
    for link in &status.links {
        links.add_row([
            link.from.as_str(),
            link.to.as_str(),
            &link.shape().to_string(),
        ]);
    }

    let holders = status
        .hosts
        .iter()
        .filter_map(|host| Some((host.place.name.as_str(), host.floating?)));
    let holders = holders.filter(|(_, holding)| holding.present);
    let holders: Vec<_> = holders
        .map(|(name, holding)| format!("{name} ({})", format_holding(holding)))
        .collect();

    let ended = status.links_ended.as_ref().map_or_else(String::new, |why| {
        format!("\nTHE LINKS CARRY NO TRAFFIC: {why}")
    });
    format!(
        "lab {name}: up for {up}, profile {profile}, supervisor process {pid}\n\
         floating address {floating}: configured on {holders}\n\
         {hosts}\n\
         {links}{ended}\n\
         logs: {directory}\n\
         client file: {client}",
        name = status.name,
        profile = status.profile,
        pid = status.pid,
        floating = status.floating,
        holders = if holders.is_empty() {
            "no host".to_owned()
        } else {
            holders.join(", ")
        },
        directory = status.directory.display(),
        client = status.client_file.display(),
    )
}

fn format_holding(holding: HostAddressState) -> String {
    let gate = match holding.gate {
        FirewallState::Blocked => "dark",
        FirewallState::Unblocked => "light",
        FirewallState::Missing => "WITHOUT RULES",
    };
    let listening = match holding.listening {
        Some(true) => ", listening",
        Some(false) => ", not listening",
        None => "",
    };
    format!("{gate}{listening}")
}

fn or_none(list: &str) -> &str {
    if list.is_empty() { "none" } else { list }
}
