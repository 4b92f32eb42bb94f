//! Condition of the cluster's parts, derived from the actions of the drill and of the processes
//! themselves.

use super::Cluster;
use crate::lab::Disk;
use std::fs;
use std::time::Duration;
use twinsite_drill::measure::condition::NodeCondition;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_model::{NodeName, UpstreamName};

/// Time from the start of a process until it takes part, on a busy machine.
const START_MAX: Duration = Duration::from_secs(2);

impl Cluster {
    /// Condition of a node, with its guardian and its host.
    pub fn node_condition(&mut self, node: &NodeName) -> NodeCondition {
        let processes = [
            ProcessName::Node(node.clone()),
            ProcessName::Guardian(node.clone()),
        ];
        let ages = processes.map(|process| self.children.age(&process));
        let [Some(own), Some(guardian)] = ages else {
            let is_released = self.released.contains(node);
            return if is_released {
                NodeCondition::Released
            } else {
                NodeCondition::Gone
            };
        };

        let faults = self.network_faults(node);
        if self.is_cut(node.as_str()) {
            NodeCondition::Gone
        } else if own.min(guardian) < START_MAX
            || self.disks.get(node).is_some_and(Disk::is_full)
            || faults.contains(&NetworkFault::PeerBlackHole)
        {
            NodeCondition::Impaired
        } else if self.closed_ports.contains(node)
            || self.ended_certificates.contains_key(node)
            || faults.iter().any(|fault| fault.stops_service())
        {
            NodeCondition::Unfit
        } else {
            NodeCondition::Well
        }
    }

    /// Whether a meeting instance is healthy.
    pub fn instance_is_well(&mut self, instance: &UpstreamName) -> bool {
        let place = self
            .layout
            .instances
            .iter()
            .find(|place| place.name == *instance);
        let host = place
            .and_then(|place| place.beside.as_ref())
            .map_or(instance.as_str(), NodeName::as_str);
        let mode = fs::read_to_string(self.files.answers(instance)).unwrap_or_default();
        let answers_well = mode.is_empty() || mode.trim() == ResponseMode::Well.to_string();
        let is_reached = !self.is_cut(host);
        let age = self.children.age(&ProcessName::Instance(instance.clone()));
        answers_well && is_reached && age.is_some_and(|age| age >= START_MAX)
    }

    fn is_cut(&self, host: &str) -> bool {
        self.lab.as_ref().is_some_and(|lab| lab.is_cut(host))
    }
}
