//! `twinsite demo`: runs a whole cluster on this machine, to explore and to break on purpose.

use super::stalls::{is_machine_busy, next_stall};
use crate::commands::arguments::DemoArguments;
use crate::commands::inspect::console;
use crate::error::{CliError, Exit};
use crate::local_cluster::{self, LocalCluster};
use crate::progress::ProgressLine;
use crate::runtime::block_on;
use crate::signals::Interrupts;
use crate::{output, scenarios};
use std::sync::Arc;
use std::time::Duration;
use twinsite_console::ConsoleServer;
use twinsite_drill::client::DrillApi;
use twinsite_drill::cluster_api::ClusterApi;
use twinsite_drill::scenario::Scenario;
use twinsite_drill::scenario::topology::{ClusterShape, Family, NetworkMode};
use twinsite_lab::engine;
use twinsite_lab::lab::LabNetwork;
use twinsite_lab::process::{Cluster, ClusterOptions, Launcher};
use twinsite_model::{ClusterSpec, Profile};

/// Interval at which ended processes are looked for. It leaves time to watch a failover.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);

const SLOWER: &str = "so the demo uses the slower timings `wan`; `--profile lan` prevents that";

/// `twinsite demo`.
pub(crate) fn run(arguments: &DemoArguments) -> Result<Exit, CliError> {
    if arguments.list {
        return scenarios::list("SCENARIO", arguments.json);
    }
    let console = console::bind(0)?;
    let lab = enter_lab(arguments)?;
    block_on(run_cluster(arguments, lab, console))
}

/// Creates the lab, if requested, and enters its client namespace. Must run before the runtime
/// starts threads.
fn enter_lab(arguments: &DemoArguments) -> Result<Option<Arc<LabNetwork>>, CliError> {
    if !arguments.lab {
        return Ok(None);
    }
    let scenario = arguments
        .scenario
        .as_deref()
        .map(scenarios::load)
        .transpose()?;
    let shape = shape(arguments, scenario.as_ref().map(|chosen| &chosen.scenario));
    local_cluster::enter_lab(&shape).map(Some)
}

/// Returns the cluster's size and address family.
fn shape(arguments: &DemoArguments, scenario: Option<&Scenario>) -> ClusterShape {
    let shape = scenario.map_or_else(ClusterShape::default, Scenario::shape);
    let family = if arguments.ipv6 {
        Family::Ipv6
    } else {
        shape.family
    };
    ClusterShape { family, ..shape }
}

/// Starts the cluster. Then prints its changes until Ctrl-C, or runs a scenario and exits.
async fn run_cluster(
    arguments: &DemoArguments,
    lab: Option<Arc<LabNetwork>>,
    console: ConsoleServer,
) -> Result<Exit, CliError> {
    let scenario = arguments
        .scenario
        .as_deref()
        .map(scenarios::load)
        .transpose()?
        .map(|chosen| chosen.scenario);
    let as_client = lab
        .as_ref()
        .map(|lab| format!("{} ", lab.as_client()))
        .unwrap_or_default();

    let launcher = Launcher::new(std::env::current_exe().map_err(CliError::Output)?);
    let redis = arguments.redis.as_deref();
    let embedded = arguments.embedded;
    let store = local_cluster::store(redis, embedded, scenario.as_ref(), &launcher)?;
    if let Some(scenario) = &scenario {
        // Reject an unsuitable scenario before any process starts.
        let ground = if lab.is_some() {
            NetworkMode::Lab
        } else {
            NetworkMode::Loopback
        };
        engine::suits(scenario, ground, &store)?;
    }

    let mut options = ClusterOptions {
        store,
        launcher,
        directory: arguments.directory.clone(),
        profile: local_cluster::profile(arguments.profile.map(Profile::from), scenario.as_ref()),
        shape: shape(arguments, scenario.as_ref()),
        lab,
    };
    if may_slow_down(arguments) && !local_cluster::has_room_for_two_clusters() {
        anstream::eprintln!("this machine has few processors, {SLOWER}");
        options.profile = Profile::Wan;
    } else if may_slow_down(arguments) && is_machine_busy() {
        anstream::eprintln!("this machine is busy, {SLOWER}");
        options.profile = Profile::Wan;
    }

    let progress = ProgressLine::new();
    let mut interrupts = Interrupts::new();

    let start = async {
        // A second start needs a new folder, and new hosts.
        let may_repeat =
            may_slow_down(arguments) && arguments.directory.is_none() && !arguments.lab;
        let stall = tokio::spawn(next_stall());
        let started = LocalCluster::start(options.clone(), &progress).await;
        let has_stalled = stall.is_finished();
        stall.abort();
        if started.is_ok()
            || !may_repeat
            || options.profile != Profile::Lan
            || !(has_stalled || is_machine_busy())
        {
            return started;
        }

        progress.end();
        anstream::eprintln!("this machine has stalled, {SLOWER}");
        LocalCluster::start(
            ClusterOptions {
                profile: Profile::Wan,
                ..options
            },
            &progress,
        )
        .await
    };

    let mut local = tokio::select! {
        started = start => started?,
        // dropping the future stops all started processes
        () = interrupts.next() => return Ok(Exit::Refused),
    };
    let welcome = introduction(&local.cluster, &as_client, &console.url());
    let file = local.file.clone();
    let running = run_or_follow(
        arguments,
        scenario.as_ref(),
        &mut local,
        &progress,
        &welcome,
    );
    let outcome = tokio::select! {
        outcome = running => outcome,
        error = console::serve(console, &file) => Err(error),
        () = interrupts.next() => Ok(Exit::Done),
    };

    progress.show("ending all processes");
    local.stop().await;
    progress.end();
    outcome
}

async fn run_or_follow(
    arguments: &DemoArguments,
    scenario: Option<&Scenario>,
    local: &mut LocalCluster,
    progress: &ProgressLine,
    welcome: &str,
) -> Result<Exit, CliError> {
    let LocalCluster { cluster, api, .. } = local;
    let Some(scenario) = scenario else {
        let watches = may_slow_down(arguments) && cluster.layout().spec().profile == Profile::Lan;
        return tokio::select! {
            outcome = follow(cluster, api, progress, welcome) => outcome,
            Err(error) = slow_down_after_stall(api), if watches => Err(error),
        };
    };

    let options = engine::DrillOptions {
        runs: arguments.runs,
        ..engine::DrillOptions::default()
    };
    let mut on_progress = |at: engine::DrillProgress| {
        progress.show(&format!(
            "{} run {}/{}: {}",
            scenario.name.get_ref(),
            at.run,
            at.runs,
            at.now
        ));
    };
    let report = engine::run(scenario, cluster, api, &options, &mut on_progress).await?;
    progress.end();

    if arguments.json {
        let text = report
            .to_json()
            .map_err(|error| CliError::Output(error.into()))?;
        output::line(&text)?;
    } else {
        report
            .write_text(&mut anstream::stdout())
            .map_err(CliError::Output)?;
    }

    Ok(report.verdict.into())
}

const fn may_slow_down(arguments: &DemoArguments) -> bool {
    arguments.profile.is_none() && arguments.scenario.is_none()
}

/// Changes the running cluster to the timings `wan` when the machine has stalled.
async fn slow_down_after_stall(api: &DrillApi) -> Result<(), CliError> {
    next_stall().await;
    let change = async || {
        api.apply(&ClusterSpec {
            profile: Profile::Wan,
            ..api.spec().await?
        })
        .await
    };

    // The stall may have cost the leader.
    while change().await.is_err() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    output::line(&format!("this machine has stalled, {SLOWER}"))
}

/// Prints suggested commands, then every change. Restarts the processes that end, as a service
/// manager would.
async fn follow(
    cluster: &mut Cluster,
    api: &DrillApi,
    progress: &ProgressLine,
    welcome: &str,
) -> Result<Exit, CliError> {
    let mut changes = local_cluster::watch(api).await?;
    let names = api.names().await;
    progress.end();
    output::line(welcome)?;

    let lost = || CliError::Unreachable("lost the connection to the cluster's API".to_owned());
    let mut restarts = tokio::time::interval(RESTART_INTERVAL);
    loop {
        tokio::select! {
            change = changes.recv() => {
                let change = change.ok_or_else(lost)?;
                output::line(&crate::commands::inspect::events::line(&names, &change))?;
            }
            _ = restarts.tick() => {
                for process in cluster.tend()? {
                    output::line(&format!("the demo has restarted {process}"))?;
                }
            }
        }
    }
}

/// Returns the welcome text. `as_client` is the prefix that runs a command where the cluster is
/// reachable.
fn introduction(cluster: &Cluster, as_client: &str, console: &str) -> String {
    let layout = cluster.layout();
    format!(
        "All healthy: {cluster}.\n\n\
         The floating address is http://{floating}\n\
         The console is at {console}\n\n\
         Try, in another terminal:\n\
         \x20 {as_client}curl -s -H 'x-twinsite-trace: 1' -i http://{floating}/health\n\
         \x20 twinsite status\n\
         \x20 twinsite switchover --plan\n\
         \x20 twinsite switchover --to {elsewhere}\n\
         \x20 twinsite explain\n\
         or kill a process, which the demo then restarts: the processes' folders and logs are in \
         {directory}\n\n\
         (`twinsite` is {program}.) Events appear below; Ctrl-C ends everything.\n",
        cluster = local_cluster::describe(layout),
        floating = layout.floating,
        elsewhere = local_cluster::other_site(layout),
        directory = cluster.directory().display(),
        program = local_cluster::this_program()
    )
}
