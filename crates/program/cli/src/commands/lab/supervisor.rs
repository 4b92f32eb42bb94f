//! The lab's supervisor process. It reports start-up progress to the terminal, or to
//! `twinsite lab up` as lines of JSON.

use super::arguments::UpArguments;
use crate::commands::inspect::console;
use crate::error::{CliError, Exit};
use crate::local_cluster::{self, CLIENT_FILE, write_client_file};
use crate::progress::ProgressLine;
use crate::runtime::runtime;
use crate::signals::Interrupts;
use crate::{client_file, output};
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::oneshot;
use twinsite_console::ConsoleServer;
use twinsite_drill::client::DrillApi;
use twinsite_drill::scenario::topology::{ClusterShape, Family, NetworkMode, StoreChoice};
use twinsite_lab::lab::{LabNetwork, leftovers};
use twinsite_lab::layout::{HTTPS_PORT, Layout};
use twinsite_lab::persistent_lab::{ControlSocket, LabClaim, LabName, LabRegistry, LabSupervisor};
use twinsite_lab::process::{self, Cluster, ClusterOptions, Launcher, MeetingProgram};
use twinsite_model::{NodeName, SiteName};
use twinsite_node_config::telemetry;

/// A message that the supervisor writes to standard output during start-up.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StartupMessage {
    /// Start-up is waiting for a stage to complete.
    Waiting {
        /// Short description of the stage.
        stage: String,
        /// Number of items that are ready.
        done: usize,
        /// Total number of items.
        of: usize,
    },
    /// The lab is up.
    Ready(Box<LabDetails>),
    /// Start-up failed, and the lab has been removed.
    Failed {
        /// The reason, in one line.
        why: String,
        /// The exit code.
        code: u8,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LabDetails {
    pub name: LabName,
    /// Process id of the supervisor.
    pub pid: u32,
    /// One-sentence description of the lab's contents.
    pub what: String,
    /// The floating address.
    pub floating: SocketAddr,
    /// The floating address with the HTTPS port, if the lab serves HTTPS.
    pub https: Option<SocketAddr>,
    /// URL of the console, with its secret.
    pub console: String,
    /// Client file for the lab's cluster.
    pub client_file: PathBuf,
    /// Folder with one subfolder per process, which holds its log.
    pub directory: PathBuf,
    /// Network namespace of the clients.
    pub clients: String,
    /// A node to use in the suggested commands.
    pub a_node: Option<NodeName>,
    /// Site names, for the suggested `lab link` command.
    pub sites: Vec<SiteName>,
    /// The site to which a planned move would go.
    pub elsewhere: String,
}

impl LabDetails {
    /// Returns the welcome text with suggested commands.
    pub(super) fn introduction(&self) -> String {
        let name = if self.name.as_str() == "lab" {
            String::new()
        } else {
            format!(" --name {}", self.name)
        };

        let [one, other] = [0, 1].map(|at| self.sites.get(at).map_or("SITE", SiteName::as_str));
        format!(
            "The lab `{lab}` is up and healthy: {what}.\n\n\
             The floating address is http://{floating}{https}, on the lab's private network.\n\
             The console is at {console}\n\n\
             Try:\n\
             \x20 export TWINSITE_CLIENT={client}\n\
             \x20 twinsite status\n\
             \x20 twinsite switchover --to {elsewhere}\n\
             \x20 twinsite lab status{name}\n\
             \x20 twinsite lab shell{name} clients -- curl -s -H 'x-twinsite-trace: 1' -i \
             http://{floating}/health\n\
             \x20 twinsite lab shell{name} {node}\n\
             \x20 twinsite lab link{name} {one} {other} --delay 20ms\n\
             \x20 twinsite lab freeze{name} {node}\n\
             \x20 twinsite lab down{name}\n\n\
             The processes' folders and logs are in {directory}\n\
             (`twinsite` is {program}.)",
            https = self
                .https
                .map(|at| format!(" and https://{at}"))
                .unwrap_or_default(),
            console = self.console,
            lab = self.name,
            what = self.what,
            floating = self.floating,
            client = self.client_file.display(),
            elsewhere = self.elsewhere,
            node = self.a_node.as_ref().map_or("NODE", NodeName::as_str),
            directory = self.directory.display(),
            program = local_cluster::this_program()
        )
    }
}

/// Receiver of the supervisor's start-up progress.
enum StartupObserver {
    /// A user at a terminal.
    Terminal { progress: ProgressLine, json: bool },
    /// `twinsite lab up`, which keeps our standard input open while it waits for the lab.
    Parent { left: Option<oneshot::Receiver<()>> },
}

impl StartupObserver {
    fn new(arguments: &UpArguments) -> Self {
        if !arguments.detached {
            return Self::Terminal {
                progress: ProgressLine::new(),
                json: arguments.json,
            };
        }

        let (leaves, left) = oneshot::channel();
        std::thread::spawn(move || {
            drop(io::copy(&mut io::stdin().lock(), &mut io::sink()));
            leaves.send(()).ok();
        });
        Self::Parent { left: Some(left) }
    }

    fn starting(&self, at: &process::StartupProgress) {
        match self {
            Self::Terminal { progress, .. } => progress.starting(at.stage, at.done, at.of),
            Self::Parent { .. } => {
                send_to_parent(&StartupMessage::Waiting {
                    stage: at.stage.to_owned(),
                    done: at.done,
                    of: at.of,
                });
            }
        }
    }

    fn ready(&self, ready: LabDetails) -> Result<(), CliError> {
        match self {
            Self::Parent { .. } => {
                send_to_parent(&StartupMessage::Ready(Box::new(ready)));
                Ok(())
            }
            Self::Terminal { progress, json } => {
                progress.end();
                print(&ready, *json)?;
                if *json {
                    Ok(())
                } else {
                    output::line("Ctrl-C ends everything.")
                }
            }
        }
    }

    /// Completes when the parent stops waiting for the lab.
    fn parent_exited(&mut self) -> impl Future<Output = ()> + use<> {
        let left = match self {
            Self::Terminal { .. } => None,
            Self::Parent { left } => left.take(),
        };
        async move {
            match left {
                Some(left) => drop(left.await),
                None => std::future::pending().await,
            }
        }
    }
}

/// Sends a message to the parent. Write errors are ignored, because the parent may have exited.
fn send_to_parent(word: &StartupMessage) {
    if let Ok(mut line) = serde_json::to_vec(word) {
        line.push(b'\n');
        let mut out = io::stdout().lock();
        drop(out.write_all(&line).and_then(|()| out.flush()));
    }
}

pub(super) fn print(ready: &LabDetails, json: bool) -> Result<(), CliError> {
    if !json {
        return output::line(&ready.introduction());
    }

    let LabDetails {
        name,
        pid,
        floating,
        client_file,
        directory,
        clients,
        console,
        ..
    } = ready;

    output::json(&serde_json::json!({
        "name": name,
        "pid": pid,
        "floating": floating,
        "client_file": client_file,
        "directory": directory,
        "clients": clients,
        "console": console,
    }))
}

/// Chooses the session store of the lab's cluster.
pub(super) fn store(arguments: &UpArguments, launcher: &Launcher) -> Result<StoreChoice, CliError> {
    if arguments.embedded {
        return Ok(StoreChoice::Embedded);
    }
    match local_cluster::default_store(launcher) {
        StoreChoice::Embedded if arguments.redis => Err(CliError::Usage(format!(
            "--redis: {}",
            local_cluster::INSTALL_REDIS
        ))),
        store => Ok(store),
    }
}

/// Creates a lab and supervises it until it is stopped. The process must not have started threads
/// yet.
pub(super) fn supervise(arguments: &UpArguments) -> Result<Exit, CliError> {
    telemetry::start(telemetry::LogFormat::Text);
    let mut listener = StartupObserver::new(arguments);

    // The user's paths are relative to the current directory, so record it before changing it.
    let meeting = match &arguments.meeting_program {
        None => MeetingProgram::Sample,
        Some(words) => {
            let folder = std::env::current_dir();
            let folder = folder.map_err(|source| CliError::System {
                what: "find the current folder",
                source,
            })?;
            MeetingProgram::Other {
                words: words.clone(),
                folder,
            }
        }
    };

    if arguments.detached {
        let detached = rustix::process::setsid().map_err(io::Error::from).map(drop);
        let detached = detached.and_then(|()| std::env::set_current_dir("/"));
        detached.map_err(|source| CliError::System {
            what: "detach from the terminal",
            source,
        })?;
    }

    let kept = run_lab(arguments, meeting, &mut listener);
    if let (Err(error), StartupObserver::Parent { .. }) = (&kept, &listener) {
        send_to_parent(&StartupMessage::Failed {
            why: error.to_string(),
            code: error.code(),
        });
    }

    kept
}

fn run_lab(
    arguments: &UpArguments,
    meeting: MeetingProgram,
    listener: &mut StartupObserver,
) -> Result<Exit, CliError> {
    let program = std::env::current_exe().map_err(CliError::Output)?;
    let launcher = Launcher {
        meeting,
        ..Launcher::new(program)
    };
    if arguments.managed_redis && !launcher.has_redis() {
        return Err(CliError::Usage(format!(
            "--managed-redis: {}",
            local_cluster::INSTALL_REDIS
        )));
    }

    let shape = ClusterShape {
        nodes_per_site: arguments.nodes_per_site,
        instances_per_site: arguments.instances_per_site,
        family: if arguments.ipv6 {
            Family::Ipv6
        } else {
            Family::Ipv4
        },
        announce: arguments.announce.into(),
        https: arguments.https,
        managed_redis: arguments.managed_redis,
        ..ClusterShape::default()
    };

    let options = ClusterOptions {
        store: store(arguments, &launcher)?,
        launcher,
        directory: None,
        profile: arguments.profile.into(),
        shape,
        lab: None,
    };

    // Addresses in a lab do not depend on the loopback block.
    let mut layout = Layout::on(
        NetworkMode::Lab,
        0,
        options.profile,
        &options.shape,
        options.store.clone(),
    );
    layout.cluster = arguments.name.clone();

    let claim = LabRegistry::default().claim(&arguments.name, &layout)?;
    let console = console::bind(0)?;
    let lab = LabNetwork::up(&layout)?;

    // Applies to this thread and to all threads that the runtime starts.
    lab.enter()?;
    let namespaces: Vec<_> = lab
        .hosts()
        .iter()
        .map(|host| host.namespace.clone())
        .collect();
    let options = ClusterOptions {
        directory: Some(claim.found().files()),
        lab: Some(Arc::clone(&lab)),
        ..options
    };
    let runtime = runtime()?;
    let ended = runtime.block_on(run_until_stopped(options, &claim, &lab, listener, console));
    runtime.shutdown_timeout(std::time::Duration::from_millis(200));

    // Stop any shells opened in the lab, and the processes that they started.
    let left = leftovers::kill_processes_in(&namespaces);
    if !left.is_empty() {
        tracing::warn!(?left, "lab processes could not be stopped");
    }
    drop(lab);
    drop(claim);
    ended
}

/// Starts the cluster, reports that it is ready, and serves control requests until shutdown.
async fn run_until_stopped(
    options: ClusterOptions,
    claim: &LabClaim,
    lab: &Arc<LabNetwork>,
    listener: &mut StartupObserver,
    console: ConsoleServer,
) -> Result<Exit, CliError> {
    let found = claim.found();
    let gone = listener.parent_exited();
    let start = async {
        let mut on_progress = |at: process::StartupProgress| listener.starting(&at);
        let cluster = Cluster::start(options, &mut on_progress).await?;
        let file = write_client_file(cluster.directory(), cluster.layout(), Some(lab.clients()))?;
        client_file::point_demo_at(&cluster.directory().join(CLIENT_FILE))?;
        local_cluster::wait_until_healthy(&DrillApi::local(
            client_file::client(&file)?,
            &cluster.layout().spec(),
        ))
        .await?;
        Ok::<_, CliError>((cluster, file))
    };

    let mut interrupts = Interrupts::new();
    let (cluster, file) = tokio::select! {
        started = start => started?,
        // Dropping the future stops all started processes.
        () = interrupts.next() => return Ok(Exit::Refused),
        () = gone => return Ok(Exit::Refused),
    };
    let mut supervisor = LabSupervisor::new(cluster, Arc::clone(lab), claim)?;
    let control = ControlSocket::listen(&found.control());
    let mut control = control.map_err(|source| CliError::System {
        what: "listen for `twinsite lab`",
        source,
    })?;

    let layout = supervisor.layout();
    listener.ready(LabDetails {
        name: found.name.clone(),
        pid: std::process::id(),
        what: local_cluster::describe(layout),
        floating: layout.floating,
        https: layout
            .https
            .as_ref()
            .map(|_| SocketAddr::new(layout.floating.ip(), HTTPS_PORT)),
        console: console.url(),
        client_file: found.client_file(),
        directory: found.files(),
        clients: lab.clients(),
        a_node: layout.nodes.first().map(|node| node.name.clone()),
        sites: layout.sites.clone(),
        elsewhere: local_cluster::other_site(layout).to_owned(),
    })?;

    tokio::select! {
        () = supervisor.serve(&mut control) => {}
        error = console::serve(console, &file) => tracing::error!(%error, "console failed"),
        () = interrupts.next() => {}
    }
    drop(control);
    client_file::forget_demo(&found.client_file());
    supervisor.stop().await;
    Ok(Exit::Done)
}
