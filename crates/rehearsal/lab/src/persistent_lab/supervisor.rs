//! The supervisor of a lab: the process that owns the cluster and handles requests one at a time.

use super::control::{
    ControlSocket, LabRequest, LabResponse, LinkChange, ProcessAction, QueuedRequest,
};
use super::registry::{LabClaim, Record, RegisteredLab};
use super::status::{HostStatus, LabStatus, LinkStatus, ProcessStatus};
use crate::lab::host_kernel::HostKernel;
use crate::lab::{LabError, LabNetwork};
use crate::layout::Layout;
use crate::process::Cluster;
use crate::wan::LinkShape;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use twinsite_drill::process_identity::ProcessState;
use twinsite_drill::process_name::ProcessName;
use twinsite_model::{NodeName, SiteName};

/// Timeout for a signal to take effect, and the polling interval.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
const OBEYED_EVERY: Duration = Duration::from_millis(5);

/// A lab with its cluster.
#[derive(Debug)]
pub struct LabSupervisor {
    cluster: Cluster,
    lab: Arc<LabNetwork>,
    found: RegisteredLab,
    record: Record,
    kernels: BTreeMap<NodeName, HostKernel>,
}

impl LabSupervisor {
    /// Takes over a running cluster in a lab, under a registered name.
    pub fn new(cluster: Cluster, lab: Arc<LabNetwork>, claim: &LabClaim) -> Result<Self, LabError> {
        let kernels = cluster.kernels()?.into_iter().collect();
        Ok(Self {
            cluster,
            lab,
            found: claim.found().clone(),
            record: claim.record().clone(),
            kernels,
        })
    }

    /// Returns the cluster's layout.
    pub fn layout(&self) -> &Layout {
        self.cluster.layout()
    }

    /// Handles requests until one asks for shutdown.
    pub async fn serve(&mut self, control: &mut ControlSocket) {
        while let Some(QueuedRequest { request, answer }) = control.next().await {
            if request == LabRequest::Down {
                // Shut down even if the client does not wait for the response.
                answer.send(LabResponse::Done("going down".to_owned())).ok();
                return;
            }
            let response = self.handle_request(request).await;
            answer.send(response).ok();
        }
    }

    /// Stops the cluster's processes.
    pub async fn stop(self) {
        self.cluster.stop().await;
    }

    async fn handle_request(&mut self, request: LabRequest) -> LabResponse {
        let done = match request {
            LabRequest::Status => return LabResponse::Status(Box::new(self.status())),
            LabRequest::Link(change) => self.change(&change),
            LabRequest::Heal { from, to } => self.set(&from, &to, LinkShape::default()),
            LabRequest::HealAll => self.heal_all(),
            LabRequest::Host { name, cut } => self.set_host(&name, cut),
            LabRequest::Fault { name, kind } => {
                self.describe_change(&name, self.lab.add_fault(&name, kind), kind.as_str())
            }
            LabRequest::Process { name, act } => self.act(&name, act).await,
            LabRequest::Down => unreachable!("the serve loop handles this request"),
        };
        done.map_or_else(LabResponse::Refused, LabResponse::Done)
    }

    fn change(&self, change: &LinkChange) -> Result<String, String> {
        let shape = change.applied(self.cluster.link(&change.from, &change.to))?;
        self.set(&change.from, &change.to, shape)
    }

    fn set(&self, from: &SiteName, to: &SiteName, shape: LinkShape) -> Result<String, String> {
        self.cluster.set_link(from, to, shape).map_err(|error| {
            let sites: Vec<_> = self.layout().sites.iter().map(SiteName::as_str).collect();
            format!("{error}; the sites are {}", sites.join(", "))
        })?;
        Ok(format!("{from} -> {to}: {shape}"))
    }

    fn heal_all(&self) -> Result<String, String> {
        self.cluster
            .heal_links()
            .map_err(|error| error.to_string())?;
        Ok("all links are restored".to_owned())
    }

    fn set_host(&self, name: &str, cut: bool) -> Result<String, String> {
        let done = if cut {
            self.lab.cut_host(name)
        } else {
            self.lab.heal_host(name)
        };
        self.describe_change(name, done, if cut { "cut off" } else { "on the network" })
    }

    /// Returns the response to a change of a host's network.
    fn describe_change(
        &self,
        name: &str,
        done: Result<(), LabError>,
        state: &str,
    ) -> Result<String, String> {
        done.map_err(|error| match error {
            LabError::NoHost(_) => {
                let hosts = self.record.hosts.iter().filter(|host| host.site.is_some());
                let hosts: Vec<_> = hosts.map(|host| host.name.as_str()).collect();
                format!(
                    "there is no host `{name}` that can be cut off; there are: {}",
                    hosts.join(", ")
                )
            }
            other => other.to_string(),
        })?;
        Ok(format!("{name}: {state}"))
    }

    /// Every direction between two sites.
    fn pairs(&self) -> impl Iterator<Item = (&SiteName, &SiteName)> {
        let sites = &self.layout().sites;
        sites
            .iter()
            .flat_map(move |from| sites.iter().map(move |to| (from, to)))
            .filter(|(from, to)| from != to)
    }

    async fn act(&mut self, name: &str, act: ProcessAction) -> Result<String, String> {
        let all = self.cluster.processes();
        let Some(process) = all.iter().find(|process| display_name(process) == name) else {
            let names: Vec<_> = all.iter().map(display_name).collect();
            return Err(format!(
                "there is no process `{name}`; there are: {}",
                names.join(", ")
            ));
        };

        if !self.cluster.runs(process) && act != ProcessAction::Start {
            return Err(format!(
                "{process} does not run; `twinsite lab start {name}` starts it"
            ));
        }

        let done = match act {
            ProcessAction::Kill => self.cluster.kill(process).await,
            ProcessAction::Freeze => self.cluster.freeze(process),
            ProcessAction::Thaw => self.cluster.thaw(process),
            ProcessAction::Start => self.cluster.start_process(process),
        };
        done.map_err(|error| error.to_string())?;

        let wanted = match act {
            ProcessAction::Kill => ProcessState::Gone,
            ProcessAction::Freeze => ProcessState::Frozen,
            ProcessAction::Thaw | ProcessAction::Start => ProcessState::Running,
        };
        let now = self.wait_for_state(process, wanted).await;
        Ok(format!("{process}: {}", now.as_str()))
    }

    /// Waits up to [`COMMAND_TIMEOUT`] for a process to reach `wanted`, and returns its state. A
    /// signal takes effect only when each thread is next scheduled.
    async fn wait_for_state(
        &mut self,
        process: &ProcessName,
        wanted: ProcessState,
    ) -> ProcessState {
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        loop {
            let now = self.process(process).state;
            if now == wanted || Instant::now() > deadline {
                return now;
            }
            sleep(OBEYED_EVERY).await;
        }
    }

    fn status(&mut self) -> LabStatus {
        let places = self.record.hosts.clone();
        let hosts = places.into_iter().map(|place| {
            let processes = self.cluster.processes().into_iter();
            let processes = processes.filter(|process| process.host() == place.name);
            let processes = processes
                .collect::<Vec<_>>()
                .iter()
                .map(|process| self.process(process))
                .collect();
            let name = NodeName::new(place.name.as_str()).ok();
            let kernel = name.and_then(|name| self.kernels.get_mut(&name));

            // If the kernel cannot be queried, the address's state is unknown.
            let floating = kernel.and_then(|kernel| kernel.address_state_with_listener().ok());
            let is_cut = self.lab.is_cut(&place.name);
            let faults = self.lab.partial_faults(&place.name);
            HostStatus {
                place,
                processes,
                is_cut,
                faults,
                floating,
            }
        });

        let hosts = hosts.collect();
        let links = self
            .pairs()
            .map(|(from, to)| LinkStatus::of(from, to, self.cluster.link(from, to)));
        LabStatus {
            name: self.found.name.clone(),
            pid: self.record.supervisor.pid,
            began_unix_ms: self.record.began_unix_ms,
            profile: self.record.profile,
            floating: self.record.floating,
            client_file: self.found.client_file(),
            directory: self.found.files(),
            hosts,
            links: links.collect(),
            links_ended: self.lab.links_ended().map(str::to_owned),
        }
    }

    fn process(&mut self, process: &ProcessName) -> ProcessStatus {
        let pid = if self.cluster.runs(process) {
            self.cluster.pids().of(process)
        } else {
            None
        };
        ProcessStatus {
            name: display_name(process),
            pid,
            state: pid.map_or(ProcessState::Gone, ProcessState::of),
            log: self.cluster.log(process),
        }
    }
}

/// Returns the name of a process on the command line.
fn display_name(process: &ProcessName) -> String {
    match process {
        ProcessName::Guardian(node) => format!("{node}/guardian"),
        ProcessName::ManagedRedis(node) => format!("{node}/redis"),
        ProcessName::Endpoint(node) => format!("{node}/redis-endpoint"),
        ProcessName::Node(_) | ProcessName::Instance(_) | ProcessName::Redis => {
            process.host().to_owned()
        }
    }
}
