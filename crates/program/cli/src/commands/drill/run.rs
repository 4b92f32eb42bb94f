//! `twinsite drill run` and `abort`: runs a scenario on a test cluster.

use super::arguments::{AbortDrillArguments, ClusterArguments, OutcomeArguments, RunArguments};
use super::cleanup::CleanupProcess;
use super::history::archive;
use super::progress::ProgressDisplay;
use crate::error::{CliError, Exit};
use crate::local_cluster::{self, LocalCluster};
use crate::output;
use crate::progress::ProgressLine;
use crate::runtime::runtime;
use crate::scenarios::{self, LoadedScenario, needs_lab};
use crate::signals::Interrupts;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use twinsite_drill::archive::{self, Archive, DrillClaim, PAGE};
use twinsite_drill::report::DrillReport;
use twinsite_drill::scenario::Scenario;
use twinsite_drill::scenario::topology::{NetworkMode, StoreChoice};
use twinsite_lab::engine;
use twinsite_lab::lab;
use twinsite_lab::process::{ClusterOptions, Launcher};
use twinsite_model::Profile;

/// Polling interval for abort requests.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Time allowed for a drill to run its cleanup steps and stop its cluster.
const WAY_BACK_MAX: Duration = Duration::from_mins(5);
/// The in-memory file system that Linux offers to all users.
const MEMORY: &str = "/dev/shm";
/// Free space that `MEMORY` must have, in bytes.
const MEMORY_MIN: u64 = 1 << 30;

pub(super) struct DrillRunPlan {
    pub chosen: LoadedScenario,
    /// Number of runs.
    pub runs: u32,
    /// Loopback addresses or a lab.
    pub ground: NetworkMode,
    /// The session store.
    pub store: StoreChoice,
    /// Starts the cluster's programs.
    pub launcher: Launcher,
}

/// `twinsite drill run`.
pub(super) fn run(arguments: &RunArguments) -> Result<Exit, CliError> {
    let chosen = scenarios::load(&arguments.scenario)?;
    let launcher = Launcher::new(std::env::current_exe().map_err(CliError::Output)?);
    let ClusterArguments {
        redis, embedded, ..
    } = &arguments.cluster;
    let ground = choose_network_mode(&arguments.cluster, Some(&chosen.scenario))?;
    let store = local_cluster::store(
        redis.as_deref(),
        *embedded,
        Some(&chosen.scenario),
        &launcher,
    )?;

    let plan = DrillRunPlan {
        chosen,
        runs: arguments.runs,
        ground,
        store,
        launcher,
    };
    run_plan(plan, &arguments.cluster, &arguments.outcome)
}

/// Chooses a lab if one is requested, required or possible. Prints a notice when it falls back to
/// loopback addresses.
pub(super) fn choose_network_mode(
    arguments: &ClusterArguments,
    scenario: Option<&Scenario>,
) -> Result<NetworkMode, CliError> {
    let needed = scenario.is_some_and(needs_lab);
    if arguments.lab {
        lab::require()?;
        return Ok(NetworkMode::Lab);
    }
    if arguments.no_lab || arguments.redis.is_some() {
        // The engine rejects the scenario if it needs a lab.
        return Ok(NetworkMode::Loopback);
    }

    match lab::require() {
        Ok(()) => Ok(NetworkMode::Lab),
        Err(error) if needed => {
            let name = scenario.map_or("it", Scenario::name);
            let problem = format!(
                "`{name}` acts on network packets and needs a lab: {error}; other scenarios \
                 (`twinsite drill list`) run on loopback addresses, for example `twinsite drill \
                 run owner-killed --no-lab`"
            );
            Err(CliError::Refused(problem))
        }
        Err(_) => {
            anstream::eprintln!(
                "on loopback addresses; as root, with iproute2 and /dev/net/tun, it runs in a lab"
            );
            Ok(NetworkMode::Loopback)
        }
    }
}

/// Runs a drill, then saves and prints its report. The process must not have started threads yet.
pub(super) fn run_plan(
    plan: DrillRunPlan,
    cluster: &ClusterArguments,
    outcome: &OutcomeArguments,
) -> Result<Exit, CliError> {
    let scenario = &plan.chosen.scenario;
    engine::suits(scenario, plan.ground, &plan.store)?;
    let mut reports = ReportOutputs::open(outcome)?;
    let claim = reports.archive.claim(scenario.name())?;
    let shape = scenario.shape();
    let temporary = match &cluster.keep {
        Some(_) => None,
        None => Some(temporary_folder()?),
    };
    let folder = temporary.as_ref().map(tempfile::TempDir::path);
    let janitor = CleanupProcess::start(folder)?;

    let lab = match plan.ground {
        NetworkMode::Loopback => None,
        NetworkMode::Lab => match local_cluster::enter_lab(&shape) {
            Ok(lab) => Some(lab),
            // The lab was neither requested nor required.
            Err(error) if !cluster.lab && !needs_lab(scenario) => {
                anstream::eprintln!(
                    "on loopback addresses, because the lab cannot be created: {error}"
                );
                None
            }
            Err(error) => return Err(error),
        },
    };

    let options = ClusterOptions {
        store: plan.store,
        launcher: plan.launcher,
        directory: cluster.keep.clone().or_else(|| folder.map(Path::to_owned)),
        profile: choose_profile(cluster, scenario),
        shape,
        lab: lab.clone(),
    };

    let runtime = runtime()?;
    let ended = runtime.block_on(run_until_aborted(
        &plan.chosen,
        plan.runs,
        options,
        &claim,
        &mut reports,
    ));
    runtime.shutdown_timeout(Duration::from_millis(200));

    // Dropping the last reference removes the lab.
    drop(lab);
    drop(temporary);
    drop(janitor);
    drop(claim);
    let Some(report) = ended? else {
        return Err(CliError::Refused(
            "aborted before the first result, so there is no report".to_owned(),
        ));
    };

    print(&report, outcome.json)?;
    reports.print_location();
    Ok(report.verdict.into())
}

/// Returns the timings of the drill's cluster. Prints a notice if a running demo forces slower
/// timings than the default.
fn choose_profile(cluster: &ClusterArguments, scenario: &Scenario) -> Profile {
    let requested = cluster.profile.map(Profile::from);
    let is_unspecified = requested.is_none() && scenario.topology.profile.is_none();

    if is_unspecified
        && !local_cluster::has_room_for_two_clusters()
        && crate::client_file::is_demo_running()
    {
        anstream::eprintln!(
            "a demo shares this machine's few processors, so the drill uses the slower timings \
             `wan`; `--profile lan` prevents that"
        );
        return Profile::Wan;
    }

    local_cluster::profile(requested, Some(scenario))
}

/// Creates the temporary folder for the cluster's files, in memory if there is room and `TMPDIR` is
/// unset. Real nodes have their own disks; here they would share one and wait for each other's
/// writes.
fn temporary_folder() -> Result<tempfile::TempDir, CliError> {
    let mut named = tempfile::Builder::new();
    named.prefix("twinsite-");
    let in_memory = std::env::var_os("TMPDIR").is_none() && has_room(Path::new(MEMORY));
    let made = if in_memory {
        named.tempdir_in(MEMORY)
    } else {
        named.tempdir()
    };
    made.map_err(|source| CliError::System {
        what: "create a folder for the cluster",
        source,
    })
}

fn has_room(folder: &Path) -> bool {
    let room = rustix::fs::statvfs(folder).map(|of| of.f_bavail.saturating_mul(of.f_frsize));
    room.is_ok_and(|room| room >= MEMORY_MIN)
}

/// Destinations of the report. They are opened early, so that a write error appears before the
/// drill starts.
pub(super) struct ReportOutputs {
    archive: Archive,
    junit: Option<ReportFile>,
    html: Option<ReportFile>,
    kept: Option<PathBuf>,
}

impl ReportOutputs {
    /// Opens the archive and the output files.
    pub(super) fn open(outcome: &OutcomeArguments) -> Result<Self, CliError> {
        let archive = archive(&outcome.archive)?;
        let junit = outcome.junit.as_deref().map(create).transpose()?;
        let html = outcome.html.as_deref().map(create).transpose()?;
        Ok(Self {
            archive,
            junit,
            html,
            kept: None,
        })
    }

    /// Saves a report in the archive and writes it to the output files.
    pub(super) fn keep(&mut self, report: &DrillReport, scenario: &str) -> Result<(), CliError> {
        self.kept = Some(self.archive.keep(report, Some(scenario))?);
        if let Some(file) = &mut self.junit {
            file.write(&archive::junit(report))?;
        }
        if let Some(file) = &mut self.html {
            file.write(&archive::page(report))?;
        }
        Ok(())
    }

    /// Prints the path of the saved report.
    pub(super) fn print_location(&self) {
        if let Some(folder) = &self.kept {
            anstream::eprintln!("report: {}", folder.join(PAGE).display());
        }
    }
}

/// Runs the drill and handles abort requests. Returns no report after an abort during start-up or a
/// forced stop.
async fn run_until_aborted(
    chosen: &LoadedScenario,
    runs: u32,
    options: ClusterOptions,
    claim: &DrillClaim,
    reports: &mut ReportOutputs,
) -> Result<Option<DrillReport>, CliError> {
    let progress = ProgressLine::new();
    let abort = CancellationToken::new();
    let mut interrupts = Interrupts::new();
    let work = perform(chosen, runs, options, &progress, &abort, reports);
    tokio::pin!(work);

    let outcome = loop {
        tokio::select! {
            outcome = &mut work => break outcome,
            () = interrupts.next() => {
                if abort.is_cancelled() {
                    // Dropping the future stops all started processes.
                    break Ok(None);
                }
                progress.show(
                    "aborting after the return to the initial state; press Ctrl-C again to stop \
                     immediately");
                abort.cancel();
            }
            () = wait_for_abort(claim), if !abort.is_cancelled() => {
                progress.show("abort requested: returning to the initial state first");
                abort.cancel();
            }
        }
    };
    progress.end();
    outcome
}

async fn wait_for_abort(claim: &DrillClaim) {
    while !claim.abort_is_wanted() {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn perform(
    LoadedScenario { scenario, text }: &LoadedScenario,
    runs: u32,
    options: ClusterOptions,
    progress: &ProgressLine,
    abort: &CancellationToken,
    reports: &mut ReportOutputs,
) -> Result<Option<DrillReport>, CliError> {
    let Some(started) = abort
        .run_until_cancelled(LocalCluster::start(options, progress))
        .await
    else {
        return Ok(None);
    };

    let mut local = started?;
    let watching = ProgressDisplay::new(progress.clone(), scenario.name());
    let options = engine::DrillOptions {
        runs,
        abort: abort.clone(),
    };

    let mut on_progress = |at: engine::DrillProgress| watching.update(at);
    let report = engine::run(
        scenario,
        &mut local.cluster,
        &local.api,
        &options,
        &mut on_progress,
    )
    .await;
    drop(watching);

    // Save the report before stopping the cluster, so that it survives a failure during shutdown.
    let kept = report.map_err(CliError::from).and_then(|report| {
        reports.keep(&report, text)?;
        Ok(Some(report))
    });
    progress.show("ending all processes");
    local.stop().await;
    kept
}

fn print(report: &DrillReport, json: bool) -> Result<(), CliError> {
    if json {
        output::line(
            &report
                .to_json()
                .map_err(|error| CliError::Output(error.into()))?,
        )?;
    } else {
        report
            .write_text(&mut anstream::stdout())
            .map_err(CliError::Output)?;
    }
    Ok(())
}

/// An output file for the report, opened in advance.
struct ReportFile {
    path: PathBuf,
    file: File,
}

fn create(path: &Path) -> Result<ReportFile, CliError> {
    let opened = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path);
    let file = opened.map_err(|source| CliError::Write {
        path: path.to_owned(),
        source,
    })?;
    Ok(ReportFile {
        path: path.to_owned(),
        file,
    })
}

impl ReportFile {
    fn write(&mut self, text: &str) -> Result<(), CliError> {
        let written = self
            .file
            .set_len(0)
            .and_then(|()| self.file.write_all(text.as_bytes()));
        written.map_err(|source| CliError::Write {
            path: self.path.clone(),
            source,
        })
    }
}

pub(super) fn abort(arguments: &AbortDrillArguments) -> Result<Exit, CliError> {
    let archive = archive(&arguments.archive)?;
    let Some(running) = archive.running() else {
        return Err(CliError::Refused(format!(
            "cannot abort: no drill runs here with the report folder {}",
            archive.root().display()
        )));
    };

    archive.ask_to_abort(&running)?;
    let progress = ProgressLine::new();
    progress.show(&format!(
        "`{}` is returning to the initial state",
        running.scenario
    ));

    let deadline = Instant::now() + WAY_BACK_MAX;
    while archive.running().as_ref() == Some(&running) {
        if Instant::now() > deadline {
            progress.end();
            return Err(CliError::Refused(format!(
                "process {} did not end within {}; you can kill it without leaving other \
                 processes behind",
                running.identity.pid,
                humantime::format_duration(WAY_BACK_MAX)
            )));
        }
        std::thread::sleep(LOOK_EVERY);
    }

    progress.end();
    output::line(&format!(
        "`{}` has ended; `twinsite drill report` shows the results",
        running.scenario
    ))?;
    Ok(Exit::Done)
}
