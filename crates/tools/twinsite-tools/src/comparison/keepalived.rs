//! keepalived on two hosts of a lab, for comparison. It manages the floating address with VRRP
//! (RFC 5798) over the sites' shared network. The sample meeting server answers clients on both
//! hosts.
//!
//! Its processes share a group with a reaper, like those of a cluster, and end with the runner.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use twinsite_drill::process_name::ProcessName;
use twinsite_lab::lab::{self, INTERFACE, LabNetwork};
use twinsite_lab::layout::{HTTP_PORT, InstanceLayout, Layout, NodeLayout};
use twinsite_lab::process::{Children, FilesError, Launcher, ProcessError};
use twinsite_model::NodeName;

/// Debian's program.
const PROGRAM: &str = "keepalived";
/// Priority of the first host. Each further host has one less, so that their timers are nearly the
/// same.
const PRIORITY: usize = 101;
/// Priority of a host that must give up the address.
const PRIORITY_LEAVING: usize = 50;
/// An arbitrary ID, because a lab has only one VRRP group.
const ROUTER_ID: u8 = 51;

/// keepalived, running on the first host of each serving site.
#[derive(Debug)]
pub struct Keepalived {
    /// Keeps the network alive for the processes in it.
    _lab: Arc<LabNetwork>,
    layout: Layout,
    launcher: Launcher,
    /// The VRRP advertisement interval.
    advert: Duration,
    /// The hosts, the preferred one first.
    hosts: Vec<NodeLayout>,
    /// The host whose priority was lowered for a planned move.
    leaving: Option<usize>,
    children: Children,
    folder: tempfile::TempDir,
}

impl Keepalived {
    /// Starts keepalived and the meeting servers on their hosts.
    pub fn start(
        lab: Arc<LabNetwork>,
        layout: &Layout,
        launcher: Launcher,
        advert: Duration,
    ) -> Result<Self, ProcessError> {
        let made = tempfile::Builder::new()
            .prefix("twinsite-keepalived-")
            .tempdir();
        let folder = made.map_err(|source| FilesError::Write {
            path: std::env::temp_dir(),
            source,
        })?;
        let hosts = layout
            .serving_sites()
            .filter_map(|site| layout.nodes_at(site).next().cloned())
            .collect();

        let children = Children::new().map_err(ProcessError::Reaper)?;
        let layout = layout.clone();
        let mut keepalived = Self {
            _lab: lab,
            layout,
            launcher,
            advert,
            hosts,
            leaving: None,
            children,
            folder,
        };

        for number in 0..keepalived.hosts.len() {
            keepalived.start_server(number)?;
            keepalived.write_config(number, PRIORITY - number)?;
            keepalived.start_daemon(number)?;
        }
        Ok(keepalived)
    }

    fn start_server(&mut self, number: usize) -> Result<(), ProcessError> {
        let host = &self.hosts[number];
        let Some(instance) = self.layout.instances_at(&host.site).next() else {
            return Ok(());
        };

        // Listen on all addresses of the host, including the floating one once it arrives.
        let address = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), HTTP_PORT);
        let place = InstanceLayout {
            address,
            ..instance.clone()
        };

        let folder = self.folder.path();
        let command = self.launcher.meeting(
            &place,
            &folder.join("announced"),
            &folder.join("answers"),
            None,
        );
        let command = lab::on_host(host.name.as_str(), &command);
        let log = folder.join(format!("{}.log", place.name));
        self.children
            .spawn(&ProcessName::Instance(place.name), command, &log, true)
    }

    fn start_daemon(&mut self, number: usize) -> Result<(), ProcessError> {
        let process = self.process(number);
        if self.children.runs(&process) {
            return Ok(());
        }

        let mut command = Command::new(PROGRAM);
        command
            .args(["--dont-fork", "--log-console", "--vrrp", "--use-file"])
            .arg(self.file(number, "conf"));
        for (option, extension) in [("--pid", "pid"), ("--vrrp_pid", "vrrp.pid")] {
            let path = self.file(number, extension);
            // Remove the PID file of a killed daemon, or the new one would assume that it still
            // runs.
            fs::remove_file(&path).ok();
            command.arg(option).arg(path);
        }

        let command = lab::on_host(self.hosts[number].name.as_str(), &command);
        let log = self.file(number, "log");
        self.children.spawn(&process, command, &log, false)
    }

    fn write_config(&self, number: usize, priority: usize) -> Result<(), ProcessError> {
        let path = self.file(number, "conf");
        let text = config(
            &self.layout,
            &self.hosts[number].name,
            priority,
            self.advert,
        );
        fs::write(&path, text).map_err(|source| FilesError::Write { path, source }.into())
    }

    fn file(&self, number: usize, extension: &str) -> PathBuf {
        self.folder
            .path()
            .join(format!("{}.{extension}", self.hosts[number].name))
    }

    fn process(&self, number: usize) -> ProcessName {
        ProcessName::Node(self.hosts[number].name.clone())
    }

    fn number(&self, host: &NodeName) -> Result<usize, ProcessError> {
        let number = self.hosts.iter().position(|known| known.name == *host);
        number.ok_or_else(|| ProcessError::Unknown(ProcessName::Node(host.clone())))
    }

    /// Returns the PIDs of a host's daemon and its children.
    fn daemons(&self, number: usize) -> Vec<Pid> {
        let process = self.process(number);
        let all = self.children.pids().all();
        let Some((_, first)) = all.into_iter().find(|(name, _)| *name == process) else {
            return Vec::new();
        };

        let path = Path::new("/proc").join(format!("{first}/task/{first}/children"));
        let started = fs::read_to_string(path).unwrap_or_default();
        let started = started
            .split_whitespace()
            .filter_map(|pid| pid.parse().ok());
        let pids = std::iter::once(first).chain(started);
        pids.filter_map(|pid| Pid::from_raw(i32::try_from(pid).ok()?))
            .collect()
    }

    fn signal(&self, number: usize, signal: Signal) -> Result<(), ProcessError> {
        for daemon in self.daemons(number) {
            let sent = kill_process(daemon, signal);
            let failed = |source: rustix::io::Errno| ProcessError::Signal {
                process: self.process(number),
                source: source.into(),
            };
            sent.map_err(failed)?;
        }
        Ok(())
    }

    /// Sends SIGKILL to all keepalived processes on a host. They are frozen first, because a
    /// briefly surviving one would run its graceful shutdown.
    pub async fn kill(&mut self, host: &NodeName) -> Result<(), ProcessError> {
        let number = self.number(host)?;
        self.signal(number, Signal::STOP)?;
        self.signal(number, Signal::KILL)?;
        self.children.kill(&self.process(number)).await
    }

    /// Sends SIGSTOP to all keepalived processes on a host.
    pub fn freeze(&self, host: &NodeName) -> Result<(), ProcessError> {
        self.signal(self.number(host)?, Signal::STOP)
    }

    /// Lowers a host's priority, so that the other host takes the address.
    pub fn leave(&mut self, host: &NodeName) -> Result<(), ProcessError> {
        let number = self.number(host)?;
        self.write_config(number, PRIORITY_LEAVING)?;
        self.leaving = Some(number);
        self.children.signal(&self.process(number), Signal::HUP)
    }

    /// Restores the initial processes and priorities.
    pub fn repair(&mut self) -> Result<(), ProcessError> {
        for number in 0..self.hosts.len() {
            if self.children.runs(&self.process(number)) {
                self.signal(number, Signal::CONT)?;
            } else {
                self.start_daemon(number)?;
            }
        }

        if let Some(number) = self.leaving.take() {
            self.write_config(number, PRIORITY - number)?;
            self.children.signal(&self.process(number), Signal::HUP)?;
        }
        Ok(())
    }

    /// Stops all processes.
    pub async fn stop(mut self) {
        self.children.end_all().await;
    }
}

/// Builds a host's configuration. The address is a /32, as with twinsite. The host with the highest
/// priority takes it, which is keepalived's default.
fn config(layout: &Layout, host: &NodeName, priority: usize, advert: Duration) -> String {
    format!(
        "global_defs {{\n    router_id {host}\n    vrrp_version 3\n}}\n\
         vrrp_instance floating {{\n    state BACKUP\n    interface {INTERFACE}\n    \
         virtual_router_id {ROUTER_ID}\n    priority {priority}\n    advert_int {}\n    \
         virtual_ipaddress {{\n        {}/32 dev {INTERFACE}\n    }}\n}}\n",
        advert.as_secs_f64(),
        layout.floating.ip(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
    use twinsite_model::Profile;

    #[test]
    fn the_configuration_sets_priority_and_advert() {
        let layout = Layout::on(
            NetworkMode::Lab,
            0,
            Profile::Lan,
            &ClusterShape::default(),
            StoreChoice::Embedded,
        );
        let text = config(
            &layout,
            &layout.nodes[0].name,
            101,
            Duration::from_millis(100),
        );

        for line in [
            "    priority 101",
            "    advert_int 0.1",
            "        10.88.0.10/32 dev eth0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
        let text = config(&layout, &layout.nodes[0].name, 101, Duration::from_secs(1));
        assert!(text.contains("advert_int 1\n"), "{text}");
    }
}
