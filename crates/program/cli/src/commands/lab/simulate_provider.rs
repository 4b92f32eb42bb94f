//! `twinsite simulate-provider`: a simulated provider API for rehearsals.

use super::simulate_provider_arguments::{
    FaultCommand, SimulateProviderArguments, SimulateProviderCommand, SimulatorArguments,
};
use crate::error::{CliError, Exit};
use crate::output;
use crate::signals::Interrupts;
use std::path::{Path, PathBuf};
use twinsite_node::NodeError;
use twinsite_node_config::telemetry;
use twinsite_provider_simulator::control::{SimulatorRequest, SimulatorResponse, ask};
use twinsite_provider_simulator::{
    Config, EXAMPLE, ScheduledApiFault, ServerName, SimulatedProvider, Simulator,
    SimulatorStartError, TaskId, View,
};

const FOLDER: &str = "twinsite-provider-simulator";

pub(crate) async fn run(arguments: &SimulateProviderArguments) -> Result<Exit, CliError> {
    let directory = match &arguments.directory {
        Some(directory) => std::path::absolute(directory).map_err(|source| NodeError::Data {
            path: directory.clone(),
            source,
        })?,
        None => usual_directory()?,
    };

    match &arguments.command {
        SimulateProviderCommand::Ovh(arguments) => {
            simulate(SimulatedProvider::Ovh, arguments, &directory).await
        }
        SimulateProviderCommand::HetznerRobot(arguments) => {
            simulate(SimulatedProvider::HetznerRobot, arguments, &directory).await
        }
        SimulateProviderCommand::Status { json } => status(&directory, *json),
        SimulateProviderCommand::Fault(FaultCommand::Add(fault)) => {
            let fault = ScheduledApiFault::from_words(&fault.kind, &fault.details)
                .map_err(CliError::Usage)?;
            request_change(&directory, &SimulatorRequest::Fault(fault))
        }
        SimulateProviderCommand::Fault(FaultCommand::Clear(fault)) => {
            request_change(&directory, &SimulatorRequest::Heal(fault.number))
        }
        SimulateProviderCommand::EndTask { task, status } => request_change(
            &directory,
            &SimulatorRequest::EndTask {
                task: TaskId(*task),
                status: (*status).into(),
            },
        ),
    }
}

fn usual_directory() -> Result<PathBuf, CliError> {
    if rustix::process::geteuid().is_root() {
        return Ok(Path::new("/run").join(FOLDER));
    }

    let folder = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|folder| folder.is_absolute())
    };
    let found = folder("XDG_RUNTIME_DIR").or_else(|| Some(folder("HOME")?.join(".local/state")));
    found.map(|found| found.join(FOLDER)).ok_or_else(|| {
        CliError::Usage(
            "the simulator has no default folder, because neither XDG_RUNTIME_DIR nor HOME \
             gives one: name one with --directory"
                .to_owned(),
        )
    })
}

async fn simulate(
    provider: SimulatedProvider,
    arguments: &SimulatorArguments,
    directory: &Path,
) -> Result<Exit, CliError> {
    if arguments.print_config {
        return output::line(EXAMPLE.trim_end()).map(|()| Exit::Done);
    }

    telemetry::start(arguments.log);
    // Install the signal handlers before announcing that the simulator runs.
    let mut interrupts = Interrupts::new();
    let usage = |error: twinsite_provider_simulator::SimulatorConfigError| {
        CliError::Usage(error.to_string())
    };
    let mut config = match &arguments.config {
        Some(file) => Config::read(file).map_err(|error| CliError::Usage(error.to_string()))?,
        None => EXAMPLE.parse().map_err(usage)?,
    };
    config.listen = arguments.listen.unwrap_or(config.listen);
    config.time_scale = arguments.time_scale.unwrap_or(config.time_scale);
    config.seed = arguments.seed.unwrap_or(config.seed);

    let simulator = Simulator::start(provider, config, Some(directory))
        .await
        .map_err(|error| match error {
            SimulatorStartError::Config(error) => CliError::Usage(error.to_string()),
            other => CliError::Refused(other.to_string()),
        })?;

    if arguments.json {
        output::json(&serde_json::json!({
            "provider": provider,
            "url": simulator.url(),
            "directory": directory,
            "pid": std::process::id(),
        }))?;
    } else {
        output::line(&simulator.introduction(directory))?;
        output::line("Ctrl-C stops the simulator.")?;
    }

    interrupts.next().await;
    simulator.stop().await;
    Ok(Exit::Done)
}

fn send_request(
    directory: &Path,
    request: &SimulatorRequest,
) -> Result<SimulatorResponse, CliError> {
    ask(directory, request).map_err(|error| CliError::Unreachable(error.to_string()))
}

fn request_change(directory: &Path, request: &SimulatorRequest) -> Result<Exit, CliError> {
    match send_request(directory, request)? {
        SimulatorResponse::Done(message) => output::line(&message).map(|()| Exit::Done),
        SimulatorResponse::Refused(why) => Err(CliError::Refused(why)),
        SimulatorResponse::View(_) => Err(CliError::Refused(
            "received an answer that does not match the request".to_owned(),
        )),
    }
}

fn status(directory: &Path, json: bool) -> Result<Exit, CliError> {
    let view = match send_request(directory, &SimulatorRequest::View)? {
        SimulatorResponse::View(view) => view,
        SimulatorResponse::Done(message) | SimulatorResponse::Refused(message) => {
            return Err(CliError::Refused(message));
        }
    };
    if json {
        output::json(&serde_json::json!(view))?;
    } else {
        output::line(&format_view(&view))?;
    }
    Ok(Exit::Done)
}

/// Formats the simulator's state as text.
fn format_view(view: &View) -> String {
    let place = |server: Option<&ServerName>| {
        server.map_or_else(|| "nowhere".to_owned(), ToString::to_string)
    };
    let mut addresses = output::table(&["ADDRESS", "ROUTED TO", ""]);
    for address in &view.addresses {
        let moving = if address.is_busy { "moving" } else { "" };
        addresses.add_row([
            address.block.to_string(),
            place(address.routed_to.as_ref()),
            moving.to_owned(),
        ]);
    }

    let mut tasks = output::table(&["TASK", "ADDRESS", "TO", "STATUS", "AGE", ""]);
    for task in &view.tasks {
        let status = serde_json::json!(task.status);
        tasks.add_row([
            task.id.0.to_string(),
            task.block.to_string(),
            place(task.to.as_ref()),
            status.as_str().unwrap_or_default().to_owned(),
            task.age.to_string(),
            task.comment.clone().unwrap_or_default(),
        ]);
    }

    let mut faults = output::table(&["FAULT", "WHAT", "WHEN"]);
    for fault in &view.faults {
        let begins = fault.begins_in.map(|begins| format!("begins in {begins}"));
        let ends = fault.ends_in.map(|ends| format!("ends in {ends}"));
        let when: Vec<_> = begins.into_iter().chain(ends).collect();
        faults.add_row([
            fault.number.to_string(),
            fault.what.clone(),
            when.join(", "),
        ]);
    }

    let calls = view.calls;
    let refused = view.refused;
    let scale = view.time_scale;
    let head = format!(
        "{}: {calls} calls, {refused} of them refused; time scale {scale}",
        view.provider.title()
    );
    let mut parts = vec![head, addresses.to_string()];
    parts.push(if view.tasks.is_empty() {
        "No tasks.".to_owned()
    } else {
        tasks.to_string()
    });

    parts.push(if view.faults.is_empty() {
        "No faults.".to_owned()
    } else {
        faults.to_string()
    });
    parts.join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use twinsite_node_config::config::ProvidersConfig;

    /// Returns the `[provider.NAME]` paragraph, as a user would copy it.
    fn copied(introduction: &str) -> &str {
        introduction
            .split("\n\n")
            .find(|part| part.starts_with("[provider."))
            .unwrap()
    }

    async fn lines_for_node_toml(provider: SimulatedProvider, config: &str) -> ProvidersConfig {
        let folder = tempfile::tempdir().unwrap();
        let mut config: Config = config.parse().unwrap();
        config.listen = "127.0.0.1:0".parse().unwrap();
        let simulator = Simulator::start(provider, config, Some(folder.path()))
            .await
            .unwrap();
        let introduction = simulator.introduction(folder.path());
        let mut read: BTreeMap<String, ProvidersConfig> =
            toml::from_str(copied(&introduction)).unwrap();
        read.remove("provider").unwrap()
    }

    #[tokio::test]
    async fn node_toml_accepts_the_printed_lines() {
        let ovh = lines_for_node_toml(SimulatedProvider::Ovh, EXAMPLE).await;
        assert!(ovh.ovh().unwrap().is_some());
        let account = "[[ovh.account]]\nclient_id = \"EU.1\"\nclient_secret = \"secret\"\n";
        let ovh =
            lines_for_node_toml(SimulatedProvider::Ovh, &format!("{EXAMPLE}\n{account}")).await;
        assert!(ovh.ovh().unwrap().is_some());
        assert!(
            lines_for_node_toml(SimulatedProvider::HetznerRobot, EXAMPLE)
                .await
                .hetzner_robot()
                .is_some()
        );
    }
}
