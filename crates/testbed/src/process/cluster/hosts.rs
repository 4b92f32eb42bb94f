//! Faults of a node's host that only a lab has.

use super::{Cluster, ProcessName};
use crate::lab;
use crate::process::ProcessError;
use twinsite_model::NodeName;

/// Files of the certificate for clients: its name at every host, and that of the ended one in the node's folder.
const CERTIFICATE: [(&str, &str); 2] = [("tls.pem", "ended.pem"), ("tls.key", "ended.key")];

impl Cluster {
    /// Has the packet filter of a node's host drop what comes to the port that clients use, or lets it through again.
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

    /// Replaces the certificate for clients on a node's host by one that has ended. All hosts have the same folder, so only
    /// the node's own view of it is changed; it lasts until the node ends.
    pub fn end_certificate(&mut self, node: &NodeName) -> Result<(), ProcessError> {
        self.in_lab("end-certificate")?;
        let pid = self.pids().of(&ProcessName::Node(node.clone()));
        let pid = pid.ok_or_else(|| ProcessError::Unknown(ProcessName::Node(node.clone())))?;
        self.files.write_ended_certificate(node)?;
        for (name, ended) in CERTIFICATE {
            let (ended, name) = (self.files.of(node.as_str()).join(ended), self.files.root().join(name));
            lab::bind_for(pid, &ended, &name)?;
        }
        self.ended_certificates.insert(node.clone(), pid);
        Ok(())
    }

    /// Gives the nodes that still live their certificate back, and opens all ports.
    pub(super) fn mend_hosts(&mut self) -> Result<(), ProcessError> {
        for node in self.closed_ports.clone() {
            self.set_port_closed(&node, false)?;
        }
        for (node, pid) in std::mem::take(&mut self.ended_certificates) {
            if self.pids().of(&ProcessName::Node(node)) == Some(pid) {
                let files = CERTIFICATE.iter().map(|(name, _)| self.files.root().join(name));
                files.into_iter().try_for_each(|file| lab::unbind_for(pid, &file))?;
            }
        }
        Ok(())
    }
}
