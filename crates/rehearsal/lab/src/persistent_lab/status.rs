//! The status of a lab, as sent over its control socket and printed for scripts.

use super::LabName;
use crate::lab::LabHost;
use crate::wan::LinkShape;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use twinsite_drill::measure::holders::HostAddressState;
use twinsite_drill::process_identity::ProcessState;
use twinsite_drill::scenario::network_fault::LossPercent;
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_model::spec::HumanDuration;
use twinsite_model::{Profile, SiteName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabStatus {
    pub name: LabName,
    /// The PID of the lab's supervisor.
    pub pid: u32,
    /// Start time, in milliseconds since 1970.
    pub began_unix_ms: u64,
    /// The cluster's timing profile.
    pub profile: Profile,
    /// The floating address.
    pub floating: SocketAddr,
    /// The client configuration with which commands reach the cluster.
    pub client_file: PathBuf,
    /// The folder that has a subfolder for each process, with its log.
    pub directory: PathBuf,
    /// The lab's hosts. The clients' host is last.
    pub hosts: Vec<HostStatus>,
    /// Every direction between two sites.
    pub links: Vec<LinkStatus>,
    /// The reason why forwarding between the sites has stopped, if it has.
    pub links_ended: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostStatus {
    /// The host's position in the network.
    #[serde(flatten)]
    pub place: LabHost,
    /// The processes that should run on the host.
    pub processes: Vec<ProcessStatus>,
    /// Whether all traffic to and from the host is dropped.
    #[serde(rename = "cut")]
    pub is_cut: bool,
    /// The partial faults of the host's network.
    #[serde(default)]
    pub faults: BTreeSet<NetworkFault>,
    /// The state of the floating address in the host's kernel; `None` if the host can never hold
    /// the address.
    pub floating: Option<HostAddressState>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessStatus {
    /// The name used to kill, freeze, thaw and start the process.
    pub name: String,
    /// The PID; `None` if the process is not running.
    pub pid: Option<u32>,
    pub state: ProcessState,
    pub log: PathBuf,
}

/// The status of one direction between two sites.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// The site that sends.
    pub from: SiteName,
    /// The site that receives.
    pub to: SiteName,
    /// Whether all traffic is dropped.
    pub cut: bool,
    /// The one-way delay.
    pub delay: HumanDuration,
    /// Maximum additional random delay.
    pub jitter: HumanDuration,
    /// Bytes per second; none for no limit.
    pub rate: Option<u64>,
    /// Packet loss in percent.
    pub loss_percent: LossPercent,
}

impl LinkStatus {
    pub(super) fn of(from: &SiteName, to: &SiteName, shape: LinkShape) -> Self {
        Self {
            from: from.clone(),
            to: to.clone(),
            cut: shape.cut,
            delay: HumanDuration(shape.delay),
            jitter: HumanDuration(shape.jitter),
            rate: shape.rate,
            loss_percent: shape.loss,
        }
    }

    /// Returns the direction's shaping, for display.
    pub fn shape(&self) -> LinkShape {
        LinkShape {
            cut: self.cut,
            delay: self.delay.0,
            jitter: self.jitter.0,
            rate: self.rate,
            loss: self.loss_percent,
        }
    }
}
