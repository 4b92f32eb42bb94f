//! Faults of a node's host, which are possible only in a lab.

use super::Cluster;
use crate::lab;
use crate::process::ProcessError;
use std::collections::BTreeSet;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_model::NodeName;

/// The files of the client-facing certificate: the shared name, and the name of the expired copy in
/// the node's folder.
const CERTIFICATE: [(&str, &str); 2] = [("tls.pem", "ended.pem"), ("tls.key", "ended.key")];

impl Cluster {
    /// Breaks one part of the network of a node's host, until the links are healed.
    pub fn add_network_fault(
        &self,
        node: &NodeName,
        fault: NetworkFault,
    ) -> Result<(), ProcessError> {
        Ok(self
            .in_lab("network-fault")?
            .add_fault(node.as_str(), fault)?)
    }

    /// Returns the partial faults of the network of a node's host.
    pub fn network_faults(&self, node: &NodeName) -> BTreeSet<NetworkFault> {
        self.lab
            .as_ref()
            .map(|lab| lab.partial_faults(node.as_str()))
            .unwrap_or_default()
    }

    /// Returns the names of the alarms that a notification has reported and none has ended. Empty
    /// outside a lab.
    pub fn notified_alarms(&self) -> BTreeSet<String> {
        self.webhook
            .as_ref()
            .map(super::Webhook::open_alarms)
            .unwrap_or_default()
    }

    /// Blocks or unblocks the client port in the packet filter of a node's host.
    pub fn set_port_closed(&mut self, node: &NodeName, closed: bool) -> Result<(), ProcessError> {
        self.in_lab("close-port")?;
        if self.closed_ports.contains(node) != closed {
            lab::set_port_closed(node.as_str(), self.layout.floating.port(), closed)?;
        }
        if closed {
            self.closed_ports.insert(node.clone());
        } else {
            self.closed_ports.remove(node);
        }
        Ok(())
    }

    /// Replaces the client-facing certificate on a node's host with an expired one. All hosts share
    /// the folder, so only the node's own view of it changes. The change lasts until the node
    /// exits.
    pub fn end_certificate(&mut self, node: &NodeName) -> Result<(), ProcessError> {
        self.in_lab("end-certificate")?;
        let pid = self.pids().of(&ProcessName::Node(node.clone()));
        let pid = pid.ok_or_else(|| ProcessError::Unknown(ProcessName::Node(node.clone())))?;
        self.files.write_ended_certificate(node)?;
        for (name, ended) in CERTIFICATE {
            let ended = self.files.of(node.as_str()).join(ended);
            let name = self.files.root().join(name);
            lab::bind_for(pid, &ended, &name)?;
        }
        self.ended_certificates.insert(node.clone(), pid);
        Ok(())
    }

    /// Restores the certificates of running nodes, and opens all ports.
    pub(super) fn mend_hosts(&mut self) -> Result<(), ProcessError> {
        for node in self.closed_ports.clone() {
            self.set_port_closed(&node, false)?;
        }

        for (node, pid) in std::mem::take(&mut self.ended_certificates) {
            if self.pids().of(&ProcessName::Node(node)) == Some(pid) {
                let files = CERTIFICATE
                    .iter()
                    .map(|(name, _)| self.files.root().join(name));
                files
                    .into_iter()
                    .try_for_each(|file| lab::unbind_for(pid, &file))?;
            }
        }

        Ok(())
    }
}
