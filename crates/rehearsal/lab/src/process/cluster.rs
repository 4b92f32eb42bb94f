//! The running cluster: start, fault injection, repair and shutdown.

mod condition;
mod hosts;
mod own_redis;

use super::children::{Children, PidTable};
use super::files::Files;
use super::webhook::Webhook;
use super::{FilesError, Launcher, LoopbackBlock, ProcessError, StartupProgress, readiness};
use crate::lab::host_kernel::{self, HostKernel};
use crate::lab::{self, Disk, LabError, LabNetwork, Prober};
use crate::layout::Layout;
use crate::listeners::listening;
use crate::provider::LabProvider;
use crate::sampler;
use crate::wan::{self, HolderLookup, Wan};
use parking_lot::Mutex;
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::process::Command;
use twinsite_drill::process_name::Log;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_model::{NodeName, Profile, SiteName, UpstreamName};

/// How long a new cluster may take until it is healthy.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
/// `RestartSec` of a node's unit.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// `RestartPreventExitStatus` of a node's unit: damaged or foreign data.
const NOT_AGAIN: i32 = 78;
/// Priority boost for nodes and guardians. In production a node has its own host. Here it shares
/// the processors with hundreds of clients, which must not delay its lease renewals.
const OWN_HOST_NICE_STEP: i32 = -10;
/// Timeout for a process to exit after SIGTERM.
const END_TIMEOUT: Duration = Duration::from_secs(15);

/// Number of bytes kept from the end of each log when a drill fails.
const LOG_KEPT: u64 = 256 * 1024;

#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The programs.
    pub launcher: Launcher,
    /// The folder for the cluster's files. `None` uses a temporary folder that is removed at the
    /// end.
    pub directory: Option<PathBuf>,
    /// The timings.
    pub profile: Profile,
    /// The cluster's size and features.
    pub shape: ClusterShape,
    /// Where session placement is kept.
    pub store: StoreChoice,
    /// The lab to run in; `None` for loopback addresses.
    pub lab: Option<Arc<LabNetwork>>,
}

/// A process that exited on its own.
#[derive(Debug, Clone)]
pub struct ExitedProcess {
    pub process: ProcessName,
    /// The exit status.
    pub ended: ExitStatus,
}

impl fmt::Display for ExitedProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.process, self.ended)
    }
}

/// A running cluster. [`Cluster::stop`] kills its processes and waits for them. Dropping it kills
/// them without waiting.
#[derive(Debug)]
pub struct Cluster {
    layout: Layout,
    files: Files,
    launcher: Launcher,
    children: Children,
    /// Time at which each unexpected exit was noticed. An entry is removed when the process starts
    /// again.
    ended: BTreeMap<ProcessName, Instant>,
    /// Nodes that shut down cleanly on request.
    released: BTreeSet<NodeName>,
    /// Nodes whose host drops client traffic.
    closed_ports: BTreeSet<NodeName>,
    /// Nodes whose client-facing certificate was replaced with an expired one, with the affected
    /// PID.
    ended_certificates: BTreeMap<NodeName, u32>,
    wan: Wan,
    lab: Option<Arc<LabNetwork>>,
    /// The simulated provider that routes the floating address, if any.
    provider: Option<LabProvider>,
    /// The receiver of the notifications, in a lab.
    webhook: Option<Webhook>,
    /// The nodes' own disks, if any. Declared before their folder, so that they are unmounted
    /// first.
    disks: BTreeMap<NodeName, Disk>,
    _block: Arc<LoopbackBlock>,
    temporary: Option<tempfile::TempDir>,
}

impl Cluster {
    /// Claims addresses, writes files, starts everything and waits until all is healthy.
    pub async fn start(
        options: ClusterOptions,
        progress: &mut (dyn FnMut(StartupProgress) + Send),
    ) -> Result<Self, ProcessError> {
        let block = Arc::new(LoopbackBlock::claim()?);
        let ground = if options.lab.is_some() {
            NetworkMode::Lab
        } else {
            NetworkMode::Loopback
        };

        let mut layout = Layout::on(
            ground,
            block.number(),
            options.profile,
            &options.shape,
            options.store,
        );
        if let Some(lab) = &options.lab {
            layout.cluster = lab.cluster().clone();
        }

        let (root, temporary) = if let Some(root) = options.directory {
            (root, None)
        } else {
            let made = tempfile::Builder::new()
                .prefix("twinsite-")
                .tempdir()
                .map_err(|source| FilesError::Write {
                    path: std::env::temp_dir(),
                    source,
                })?;
            (made.path().to_owned(), Some(made))
        };

        // The path must be absolute, because processes may have different working directories.
        let root = std::path::absolute(&root)
            .map_err(|source| FilesError::Write { path: root, source })?;
        let files = Files::new(root);
        if options.shape.https {
            // If the working directory is unknown, keep the path; the nodes report any problem with
            // it.
            let root = std::path::absolute(files.root());
            layout.https = Some(root.unwrap_or_else(|_| files.root().to_owned()));
        }

        let provider = match (&options.lab, &options.shape.provider) {
            (Some(lab), Some(plan)) => Some(LabProvider::start(plan, &layout, lab).await?),
            _ => None,
        };
        files.write(&layout, provider.as_ref().map(LabProvider::access).as_ref())?;

        let mut webhook = None;
        if options.lab.is_some() {
            let started = Webhook::start(layout.outside())
                .await
                .map_err(ProcessError::Webhook)?;
            files.write_webhook(&webhook.insert(started).url())?;
        }

        let disks = match (&options.lab, options.shape.disk_mib) {
            (Some(_), Some(mib)) => disks(&layout, &files, mib)?,
            _ => BTreeMap::new(),
        };
        let children = Children::new().map_err(ProcessError::Reaper)?;
        let holder = holder(&layout, children.pids().clone());
        let wan = Wan::start(
            &layout.relayed_addresses(),
            &layout.floating_relayed_addresses(),
            &holder,
            &block,
        )?;

        let mut cluster = Self {
            layout,
            files,
            launcher: options.launcher,
            children,
            ended: BTreeMap::new(),
            released: BTreeSet::new(),
            closed_ports: BTreeSet::new(),
            ended_certificates: BTreeMap::new(),
            wan,
            lab: options.lab,
            provider,
            webhook,
            disks,
            _block: block,
            temporary,
        };

        if let Err(error) = cluster.bring_up(progress).await {
            // The message names the logs.
            cluster
                .temporary
                .iter_mut()
                .for_each(|folder| folder.disable_cleanup(true));
            return Err(error);
        }

        Ok(cluster)
    }

    async fn bring_up(
        &mut self,
        progress: &mut (dyn FnMut(StartupProgress) + Send),
    ) -> Result<(), ProcessError> {
        for process in self.processes() {
            self.start_process(&process)?;
        }

        let logs = self.files.root().to_owned();
        // An exit during startup is an error, whose cause is in the process's log.
        let mut none_has_ended = || self.children.ended().map_or(Ok(()), Err);
        readiness::wait(
            &self.layout,
            &logs,
            READY_TIMEOUT,
            &mut none_has_ended,
            progress,
        )
        .await
    }

    /// Returns all processes of the cluster in start order, dependencies first.
    pub fn processes(&self) -> Vec<ProcessName> {
        let redis = (self.layout.store == StoreChoice::OwnRedis).then_some(ProcessName::Redis);
        let instances = self
            .layout
            .instances
            .iter()
            .map(|one| ProcessName::Instance(one.name.clone()));
        let nodes = self.layout.nodes.iter().flat_map(|node| {
            let guardian = node
                .kind
                .votes()
                .then(|| ProcessName::Guardian(node.name.clone()));
            guardian
                .into_iter()
                .chain([ProcessName::Node(node.name.clone())])
        });

        let managed = self
            .layout
            .managed_servers()
            .map(|(node, _)| ProcessName::ManagedRedis(node.name.clone()));
        let endpoints = self
            .layout
            .nodes
            .iter()
            .filter(|node| self.layout.endpoint(node).is_some());

        let endpoints = endpoints.map(|node| ProcessName::Endpoint(node.name.clone()));
        redis
            .into_iter()
            .chain(managed)
            .chain(endpoints)
            .chain(instances)
            .chain(nodes)
            .collect()
    }

    /// Returns the placement and addresses of the cluster's parts.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The folder with all files: `cluster.toml`, `ca.pem`, `operator.*` and `viewer.*`, and one
    /// folder for each process with its log.
    pub fn directory(&self) -> &Path {
        self.files.root()
    }

    /// The file to which a process's output goes.
    pub fn log(&self, process: &ProcessName) -> PathBuf {
        let home = self.files.of(process.host());
        match process {
            ProcessName::Node(_) => home.join("node.log"),
            ProcessName::Guardian(_) => home.join("guardian.log"),
            ProcessName::Instance(_) => home.join("instance.log"),
            // Next to the Redis folder, because that is emptied together with the data.
            ProcessName::Redis => home.with_extension("log"),
            ProcessName::ManagedRedis(_) => home.join("redis.log"),
            ProcessName::Endpoint(_) => home.join("endpoint.log"),
        }
    }

    /// The links between the sites.
    pub fn wan(&self) -> &Wan {
        &self.wan
    }

    /// Returns the PIDs of the running processes.
    pub fn pids(&self) -> &PidTable {
        self.children.pids()
    }

    /// Returns the kernels of the lab hosts that may hold the floating address. Empty with a
    /// provider, because a routed address is on all hosts.
    pub fn kernels(&self) -> Result<Vec<(NodeName, HostKernel)>, LabError> {
        if self.provider.is_some() {
            return Ok(Vec::new());
        }

        let lab = self.lab.as_ref();
        lab.map_or(Ok(Vec::new()), |lab| {
            host_kernel::of_owners(&self.layout, lab.hosts())
        })
    }

    /// The provider that routes the floating address, if one does.
    pub fn provider(&self) -> Option<&LabProvider> {
        self.provider.as_ref()
    }

    /// Whether a process runs (or is frozen).
    pub fn runs(&mut self, process: &ProcessName) -> bool {
        self.children.runs(process)
    }

    /// Starts probing every host for the floating address. Returns `None` outside a lab, and with a
    /// provider, because every host would answer then.
    pub fn prober(&self) -> Result<Option<Prober>, ProcessError> {
        if self.provider.is_some() {
            return Ok(None);
        }

        let lab = self.lab.as_ref();
        Ok(lab.map(|lab| lab.prober(&self.layout)).transpose()?)
    }

    /// Waits until everything visible from outside is healthy. Restarts processes that exit
    /// meanwhile.
    pub async fn wait_healthy(&mut self, timeout: Duration) -> Result<(), ProcessError> {
        let layout = self.layout.clone();
        let logs = self.files.root().to_owned();
        readiness::wait(
            &layout,
            &logs,
            timeout,
            &mut || self.tend().map(drop),
            &mut |_| (),
        )
        .await
    }

    /// Restarts processes that exited on their own, such as a node that its guardian killed, and
    /// returns them. Like the units in `deploy/systemd`, it waits a second and honours the exit
    /// status that prevents a restart. Processes stopped on purpose stay down. So do nodes with a
    /// full disk, which would exit again every second. Full disks are kept full.
    pub fn tend(&mut self) -> Result<Vec<ExitedProcess>, ProcessError> {
        for node in self
            .disks
            .iter()
            .filter(|(_, disk)| disk.is_full())
            .map(|(node, _)| node)
        {
            self.set_disk_full(node, true)?;
        }

        let mut started = Vec::new();
        for (process, status) in self.children.exited_processes() {
            if status.code() == Some(NOT_AGAIN) || self.has_full_disk(&process) {
                continue;
            }

            let noticed = *self
                .ended
                .entry(process.clone())
                .or_insert_with(Instant::now);
            if noticed.elapsed() >= RESTART_AFTER {
                self.start_process(&process)?;
                started.push(ExitedProcess {
                    process,
                    ended: status,
                });
            }
        }

        Ok(started)
    }

    /// Returns the processes that have exited since the last call, although nobody had stopped,
    /// killed or frozen them.
    pub fn take_unordered_exits(&mut self) -> Vec<ExitedProcess> {
        let exits = self.children.take_unordered_exits().into_iter();
        exits
            .map(|(process, ended)| ExitedProcess { process, ended })
            .collect()
    }

    fn has_full_disk(&self, process: &ProcessName) -> bool {
        let ProcessName::Node(name) = process else {
            return false;
        };
        self.disks.get(name).is_some_and(Disk::is_full)
    }

    /// Returns the last log output of the nodes and guardians. Unreadable logs are skipped.
    pub fn logs(&self) -> Vec<Log> {
        let own = |process: &ProcessName| {
            matches!(
                process,
                ProcessName::Node(_) | ProcessName::Guardian(_) | ProcessName::Endpoint(_)
            )
        };
        let log = |process: ProcessName| {
            let end = end_of(&self.log(&process)).ok()?;
            Some(Log {
                name: process.to_string().replace(' ', "-"),
                end,
            })
        };

        self.processes()
            .into_iter()
            .filter(own)
            .filter_map(log)
            .collect()
    }

    /// Starts a process that does not run.
    pub fn start_process(&mut self, process: &ProcessName) -> Result<(), ProcessError> {
        if self.children.runs(process) {
            return Ok(());
        }

        // Forget the earlier exit, so that the next one gets its own restart delay.
        self.ended.remove(process);
        if let ProcessName::Node(name) = process {
            self.released.remove(name);
        }

        let (command, with_stdin) = match process {
            ProcessName::Node(name) => (
                self.launcher
                    .node(&self.files.node_config(self.known_node(process, name)?)),
                true,
            ),
            ProcessName::Guardian(name) => (
                self.launcher
                    .guardian(&self.files.node_config(self.known_node(process, name)?)),
                true,
            ),
            ProcessName::Instance(name) => {
                let place = self
                    .layout
                    .instances
                    .iter()
                    .find(|place| place.name == *name);
                let place = place.ok_or_else(|| ProcessError::Unknown(process.clone()))?;
                let announced = self.files.announced(name);
                let answers = self.files.answers(name);
                let redis = self.layout.endpoint_of(place);
                (
                    self.launcher.meeting(place, &announced, &answers, redis),
                    true,
                )
            }
            ProcessName::Endpoint(name) => (
                self.launcher
                    .endpoint(&self.files.node_config(self.known_node(process, name)?)),
                true,
            ),
            ProcessName::ManagedRedis(name) => {
                let mut servers = self.layout.managed_servers();
                let server = servers.find(|(node, _)| node.name == *name);
                let (_, listen) = server.ok_or_else(|| ProcessError::Unknown(process.clone()))?;
                (
                    self.launcher
                        .managed_redis(listen, &self.files.managed_redis(name)),
                    false,
                )
            }
            ProcessName::Redis => {
                self.own_redis()?;
                (
                    self.launcher
                        .redis(self.layout.redis(), &self.files.redis()),
                    false,
                )
            }
        };

        let log = self.log(process);
        let command = self.on_its_host(process, command);
        self.children.spawn(process, command, &log, with_stdin)?;
        if let ProcessName::Node(_) | ProcessName::Guardian(_) = process {
            // A caller that has this priority itself shares it with the nodes.
            let own = rustix::process::getpriority_process(None).unwrap_or_default();
            self.children.change_nice(
                process,
                (OWN_HOST_NICE_STEP - own).clamp(OWN_HOST_NICE_STEP, 0),
            );
        }

        Ok(())
    }

    fn on_its_host(&self, process: &ProcessName, command: Command) -> Command {
        if self.lab.is_none() {
            return command;
        }

        let shared = match process {
            ProcessName::Instance(name) => {
                let place = self
                    .layout
                    .instances
                    .iter()
                    .find(|place| place.name == *name);
                place.and_then(|place| place.beside.as_ref())
            }
            _ => None,
        };
        lab::on_host(
            shared.map_or_else(|| process.host(), NodeName::as_str),
            &command,
        )
    }

    /// Returns the traffic shaping of one direction between two sites.
    pub fn link(&self, from: &SiteName, to: &SiteName) -> wan::LinkShape {
        match &self.lab {
            None => self.wan.shape_of(from, to),
            Some(lab) => lab.link(from, to),
        }
    }

    /// Returns the number of bytes that have crossed between any two sites. A lab counts whole
    /// frames.
    pub fn bytes_between_sites(&self) -> u64 {
        self.lab
            .as_ref()
            .map_or_else(|| self.wan.bytes(), |lab| lab.bytes_between_sites())
    }

    /// Sets the traffic shaping of one direction between two sites.
    pub fn set_link(
        &self,
        from: &SiteName,
        to: &SiteName,
        shape: wan::LinkShape,
    ) -> Result<(), ProcessError> {
        match &self.lab {
            None => Ok(self.wan.shape(from, to, shape)?),
            Some(lab) => Ok(lab.set_link(from, to, shape)?),
        }
    }

    /// Restores all links, including those of hosts.
    pub fn heal_links(&self) -> Result<(), ProcessError> {
        self.wan.heal()?;
        let pairs = self
            .layout
            .sites
            .iter()
            .flat_map(|from| self.layout.sites.iter().map(move |to| (from, to)));
        for (from, to) in
            pairs.filter(|(from, to)| self.link(from, to) != wan::LinkShape::default())
        {
            self.set_link(from, to, wan::LinkShape::default())?;
        }

        if let Some(lab) = &self.lab {
            lab.heal_hosts()?;
        }
        Ok(())
    }

    /// Repairs everything except processes: links, disks, the provider and the instances' response
    /// modes.
    pub fn mend(&mut self) -> Result<(), ProcessError> {
        self.heal_links()?;
        self.mend_hosts()?;
        if let Some(provider) = &self.provider {
            provider.mend();
        }
        for node in self.disks.keys() {
            self.set_disk_full(node, false)?;
        }
        for instance in &self.layout.instances {
            self.set_answers(&instance.name, ResponseMode::Well)?;
        }
        Ok(())
    }

    /// Silently drops all traffic to and from a node's host.
    pub fn cut_host(&self, node: &NodeName) -> Result<(), ProcessError> {
        Ok(self.in_lab("cut-host")?.cut_host(node.as_str())?)
    }

    /// Removes every rule of the packet filter on a node's host.
    pub fn flush_firewall(&self, node: &NodeName) -> Result<(), ProcessError> {
        self.in_lab("flush-firewall")?;
        Ok(lab::flush_firewall(node.as_str())?)
    }

    fn in_lab(&self, fault: &'static str) -> Result<&LabNetwork, ProcessError> {
        self.lab.as_deref().ok_or(ProcessError::NoLab(fault))
    }

    /// Fills a node's data disk, or frees the space again.
    pub fn set_disk_full(&self, node: &NodeName, full: bool) -> Result<(), ProcessError> {
        let disk = self
            .disks
            .get(node)
            .ok_or_else(|| ProcessError::NoDisk(node.clone()))?;
        let done = if full { disk.fill() } else { disk.free() };
        done.map_err(|source| ProcessError::Disk {
            node: node.clone(),
            source,
        })
    }

    /// Sets how an instance responds from now on.
    pub fn set_answers(
        &self,
        instance: &UpstreamName,
        answers: ResponseMode,
    ) -> Result<(), ProcessError> {
        Ok(self.files.write_response_mode(instance, answers)?)
    }

    fn known_node<'a>(
        &self,
        process: &ProcessName,
        name: &'a NodeName,
    ) -> Result<&'a NodeName, ProcessError> {
        self.layout
            .node(name)
            .map(|_| name)
            .ok_or_else(|| ProcessError::Unknown(process.clone()))
    }

    fn own_redis(&self) -> Result<(), ProcessError> {
        if self.layout.store == StoreChoice::OwnRedis {
            Ok(())
        } else {
            Err(ProcessError::NotOurRedis)
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self, process: &ProcessName) -> Result<(), ProcessError> {
        self.children.kill(process).await
    }

    /// Sends SIGKILL to all of these processes in order, and only then waits for them.
    pub async fn kill_all(&mut self, processes: &[ProcessName]) -> Result<(), ProcessError> {
        for process in processes {
            if self.children.runs(process) {
                self.children.signal(process, Signal::KILL)?;
            }
        }
        for process in processes {
            self.children.kill(process).await?;
        }
        Ok(())
    }

    /// Sends SIGTERM to a process and waits for it to exit.
    pub async fn terminate(&mut self, process: &ProcessName) -> Result<(), ProcessError> {
        let status = self
            .children
            .end(process, Signal::TERM, END_TIMEOUT)
            .await?;
        if let ProcessName::Node(name) = process
            && status.is_some_and(|status| status.success())
        {
            self.released.insert(name.clone());
        }
        Ok(())
    }

    /// Freezes a process with SIGSTOP, which it cannot catch.
    pub fn freeze(&mut self, process: &ProcessName) -> Result<(), ProcessError> {
        self.children.signal(process, Signal::STOP)
    }

    /// Resumes a frozen process, if it still exists.
    pub fn thaw(&mut self, process: &ProcessName) -> Result<(), ProcessError> {
        if self.children.runs(process) {
            self.children.signal(process, Signal::CONT)
        } else {
            Ok(())
        }
    }

    /// Runs the offline recovery on a stopped survivor and returns its output.
    pub async fn recover(
        &mut self,
        survivor: &NodeName,
        lost: &[NodeName],
        attest: bool,
    ) -> Result<String, ProcessError> {
        let process = ProcessName::Node(survivor.clone());
        let config = self.files.node_config(self.known_node(&process, survivor)?);
        let mut command = self.launcher.recover(&config, lost, attest);
        command
            .stdin(std::process::Stdio::null())
            .kill_on_drop(true);

        let program = self.launcher.twinsite.display().to_string();
        let output = command
            .output()
            .await
            .map_err(|source| ProcessError::Spawn {
                process,
                program,
                source,
            })?;

        let combined_output = [output.stdout, output.stderr]
            .map(|text| String::from_utf8_lossy(&text).into_owned())
            .join("");
        if output.status.success() {
            Ok(combined_output)
        } else {
            let status = output.status.to_string();
            Err(ProcessError::Recover {
                node: survivor.clone(),
                status,
                output: combined_output,
            })
        }
    }

    /// Kills all processes, deletes all data and starts a new cluster at the same addresses.
    pub async fn rebuild(
        &mut self,
        progress: &mut (dyn FnMut(StartupProgress) + Send),
    ) -> Result<(), ProcessError> {
        let all = self.processes();
        self.kill_all(&all).await?;
        self.mend()?;
        self.files.wipe(&self.layout)?;
        self.bring_up(progress).await
    }

    /// Kills all processes and removes the temporary folder.
    pub async fn stop(mut self) {
        self.children.end_all().await;
    }
}

/// A small disk for the data of each node.
fn disks(
    layout: &Layout,
    files: &Files,
    mib: u32,
) -> Result<BTreeMap<NodeName, Disk>, ProcessError> {
    let mount = |node: &crate::layout::NodeLayout| {
        Ok((
            node.name.clone(),
            Disk::mount(&files.data(&node.name), mib)?,
        ))
    };
    layout.nodes.iter().map(mount).collect()
}

/// Finds the site that holds the floating address, in the kernel's table of sockets.
fn holder(layout: &Layout, pids: PidTable) -> HolderLookup {
    let layout = layout.clone();
    // The same sockets have the same holder, and finding it walks every descriptor of every
    // process.
    let known: Mutex<(BTreeSet<u64>, Option<SiteName>)> = Mutex::default();

    Arc::new(move || {
        let sockets = listening(layout.floating)
            .ok()
            .filter(|sockets| !sockets.is_empty())?;
        {
            let known = known.lock();
            if known.0 == sockets {
                return known.1.clone();
            }
        }

        let all = pids.all();
        let holder = all.into_iter().find_map(|(name, pid)| {
            let ProcessName::Node(node) = name else {
                return None;
            };
            let site = layout.node(&node)?.site.clone();
            sampler::holds(pid, &sockets).then_some(site)
        })?;
        *known.lock() = (sockets, Some(holder.clone()));
        Some(holder)
    })
}

/// Reads the end of a log. A shortened log starts at the beginning of a line.
fn end_of(log: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(log)?;
    let length = file.metadata()?.len();
    let skipped = length.saturating_sub(LOG_KEPT);
    file.seek(SeekFrom::Start(skipped))?;

    let mut end = Vec::new();
    file.take(LOG_KEPT).read_to_end(&mut end)?;
    if skipped > 0 {
        let line = end
            .iter()
            .position(|byte| *byte == b'\n')
            .map_or(0, |at| at + 1);
        end.drain(..line);
    }

    Ok(end)
}
