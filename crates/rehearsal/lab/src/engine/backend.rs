//! The backend that a drill runs on: processes on loopback addresses or on a lab's network.

use crate::lab::Prober;
use crate::lab::host_kernel::HostKernel;
use crate::layout::Layout;
use crate::process::{Cluster, ExitedProcess, PidTable, ProcessError};
use crate::provider::LabProvider;
use crate::wan;
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_drill::measure::condition::NodeCondition;
use twinsite_drill::process_name::{Log, ProcessName};
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_model::{NodeName, SiteName, UpstreamName};

/// A backend failed to carry out a step.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct BackendError(Box<dyn std::error::Error + Send + Sync>);

impl BackendError {
    /// Wraps a backend's own error.
    pub fn new(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self(Box::new(error))
    }

    /// Whether the error is only a readiness timeout.
    pub(super) fn is_late(&self) -> bool {
        matches!(self.0.downcast_ref(), Some(ProcessError::NotReady { .. }))
    }
}

/// A running cluster that can be broken and repaired.
pub trait DrillBackend: Send {
    /// Returns the placement and addresses of the cluster's parts.
    fn layout(&self) -> &Layout;

    /// Returns all processes of the cluster, in start order.
    fn processes(&self) -> Vec<ProcessName>;

    /// Returns the PIDs of the running processes.
    fn pids(&self) -> PidTable;

    /// Returns the host kernels that may hold the floating address. Empty outside a lab, where
    /// there is only this machine's.
    fn kernels(&self) -> Result<Vec<(NodeName, HostKernel)>, BackendError> {
        Ok(Vec::new())
    }

    /// The provider that routes the floating address, if one does.
    fn provider(&self) -> Option<&LabProvider> {
        None
    }

    /// Whether a process runs or is frozen.
    fn runs(&mut self, process: &ProcessName) -> bool;

    /// Condition of a node, with its guardian and its host.
    fn node_condition(&mut self, node: &NodeName) -> NodeCondition {
        let runs = self.runs(&ProcessName::Node(node.clone()));
        if runs {
            NodeCondition::Well
        } else {
            NodeCondition::Gone
        }
    }

    /// Whether a meeting instance is healthy.
    fn instance_is_well(&mut self, _: &UpstreamName) -> bool {
        true
    }

    /// Starts probing every host. Returns `None` if the backend has no separate hosts.
    fn prober(&self) -> Result<Option<Prober>, BackendError> {
        Ok(None)
    }

    /// Sends SIGKILL to all of these processes in order, and only then waits for them.
    fn kill<'a>(
        &'a mut self,
        processes: &'a [ProcessName],
    ) -> BoxFuture<'a, Result<(), BackendError>>;

    /// Sends SIGTERM to a process and waits for it to exit.
    fn terminate<'a>(
        &'a mut self,
        process: &'a ProcessName,
    ) -> BoxFuture<'a, Result<(), BackendError>>;

    /// Starts a process if it does not run.
    fn start(&mut self, process: &ProcessName) -> Result<(), BackendError>;

    /// Freezes a process with SIGSTOP.
    fn freeze(&mut self, process: &ProcessName) -> Result<(), BackendError>;

    /// Resumes a frozen process. Has no effect if the process has exited.
    fn thaw(&mut self, process: &ProcessName) -> Result<(), BackendError>;

    /// Returns the traffic shaping of one direction between two sites.
    fn link(&self, from: &SiteName, to: &SiteName) -> wan::LinkShape;

    /// Sets the traffic shaping of one direction between two sites.
    fn set_link(
        &mut self,
        from: &SiteName,
        to: &SiteName,
        shape: wan::LinkShape,
    ) -> Result<(), BackendError>;

    /// Silently drops all traffic to and from a node's host.
    fn cut_host(&mut self, node: &NodeName) -> Result<(), BackendError>;

    /// Breaks one part of the network of a node's host, until the links are healed.
    fn add_network_fault(&mut self, _: &NodeName, _: NetworkFault) -> Result<(), BackendError> {
        Err(BackendError::new(ProcessError::NoLab("network-fault")))
    }

    /// Returns the partial faults of the network of a node's host.
    fn network_faults(&self, _: &NodeName) -> BTreeSet<NetworkFault> {
        BTreeSet::new()
    }

    /// Returns the names of the alarms that a notification has reported and none has ended.
    fn notified_alarms(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Restores all links, including those of hosts.
    fn heal_links(&mut self) -> Result<(), BackendError>;

    /// Removes every rule of the packet filter on a node's host.
    fn flush_firewall(&mut self, node: &NodeName) -> Result<(), BackendError>;

    /// Blocks or unblocks the client port in the packet filter of a node's host.
    fn set_port_closed(&mut self, node: &NodeName, closed: bool) -> Result<(), BackendError>;

    /// Replaces the client-facing certificate on a node's host with an expired one.
    fn end_certificate(&mut self, node: &NodeName) -> Result<(), BackendError>;

    /// Fills a node's data disk, or frees the space again.
    fn set_disk_full(&mut self, node: &NodeName, full: bool) -> Result<(), BackendError>;

    /// Sets how a meeting instance responds from now on.
    fn set_answers(
        &mut self,
        instance: &UpstreamName,
        answers: ResponseMode,
    ) -> Result<(), BackendError>;

    /// Repairs everything except processes: links, disks and the instances' responses.
    fn mend(&mut self) -> Result<(), BackendError>;

    /// Empties Redis.
    fn flush_redis(&mut self) -> BoxFuture<'_, Result<(), BackendError>>;

    /// Makes Redis a replica without a reachable primary, or makes it writable again.
    fn set_redis_replica(&mut self, replica: bool) -> BoxFuture<'_, Result<(), BackendError>>;

    /// Runs the offline recovery on a stopped survivor.
    fn recover<'a>(
        &'a mut self,
        survivor: &'a NodeName,
        lost: &'a [NodeName],
        attest: bool,
    ) -> BoxFuture<'a, Result<(), BackendError>>;

    /// Replaces the cluster with a new one.
    fn rebuild(&mut self) -> BoxFuture<'_, Result<(), BackendError>>;

    /// Restarts processes that exited on their own, as a supervisor does, and returns them.
    /// Processes stopped on purpose stay down.
    fn tend(&mut self) -> Result<Vec<ExitedProcess>, BackendError>;

    /// Returns the processes that have exited since the last call, although no step had stopped,
    /// killed or frozen them.
    fn take_unordered_exits(&mut self) -> Vec<ExitedProcess>;

    /// Returns the last log output of the nodes and guardians.
    fn logs(&self) -> Vec<Log>;

    /// Waits until everything visible from outside is healthy. Supervises the processes meanwhile.
    fn wait_healthy(&mut self, timeout: Duration) -> BoxFuture<'_, Result<(), BackendError>>;
}

impl DrillBackend for Cluster {
    fn layout(&self) -> &Layout {
        Self::layout(self)
    }

    fn processes(&self) -> Vec<ProcessName> {
        Self::processes(self)
    }

    fn pids(&self) -> PidTable {
        Self::pids(self).clone()
    }

    fn kernels(&self) -> Result<Vec<(NodeName, HostKernel)>, BackendError> {
        Self::kernels(self).map_err(BackendError::new)
    }

    fn provider(&self) -> Option<&LabProvider> {
        Self::provider(self)
    }

    fn runs(&mut self, process: &ProcessName) -> bool {
        Self::runs(self, process)
    }

    fn node_condition(&mut self, node: &NodeName) -> NodeCondition {
        Self::node_condition(self, node)
    }

    fn instance_is_well(&mut self, instance: &UpstreamName) -> bool {
        Self::instance_is_well(self, instance)
    }

    fn prober(&self) -> Result<Option<Prober>, BackendError> {
        Self::prober(self).map_err(BackendError::new)
    }

    fn kill<'a>(
        &'a mut self,
        processes: &'a [ProcessName],
    ) -> BoxFuture<'a, Result<(), BackendError>> {
        Box::pin(async move { self.kill_all(processes).await.map_err(BackendError::new) })
    }

    fn terminate<'a>(
        &'a mut self,
        process: &'a ProcessName,
    ) -> BoxFuture<'a, Result<(), BackendError>> {
        Box::pin(async move {
            Self::terminate(self, process)
                .await
                .map_err(BackendError::new)
        })
    }

    fn start(&mut self, process: &ProcessName) -> Result<(), BackendError> {
        self.start_process(process).map_err(BackendError::new)
    }

    fn freeze(&mut self, process: &ProcessName) -> Result<(), BackendError> {
        Self::freeze(self, process).map_err(BackendError::new)
    }

    fn thaw(&mut self, process: &ProcessName) -> Result<(), BackendError> {
        Self::thaw(self, process).map_err(BackendError::new)
    }

    fn link(&self, from: &SiteName, to: &SiteName) -> wan::LinkShape {
        Self::link(self, from, to)
    }

    fn set_link(
        &mut self,
        from: &SiteName,
        to: &SiteName,
        shape: wan::LinkShape,
    ) -> Result<(), BackendError> {
        Self::set_link(self, from, to, shape).map_err(BackendError::new)
    }

    fn cut_host(&mut self, node: &NodeName) -> Result<(), BackendError> {
        Self::cut_host(self, node).map_err(BackendError::new)
    }

    fn add_network_fault(
        &mut self,
        node: &NodeName,
        fault: NetworkFault,
    ) -> Result<(), BackendError> {
        Self::add_network_fault(self, node, fault).map_err(BackendError::new)
    }

    fn network_faults(&self, node: &NodeName) -> BTreeSet<NetworkFault> {
        Self::network_faults(self, node)
    }

    fn notified_alarms(&self) -> BTreeSet<String> {
        Self::notified_alarms(self)
    }

    fn heal_links(&mut self) -> Result<(), BackendError> {
        Self::heal_links(self).map_err(BackendError::new)
    }

    fn flush_firewall(&mut self, node: &NodeName) -> Result<(), BackendError> {
        Self::flush_firewall(self, node).map_err(BackendError::new)
    }

    fn set_port_closed(&mut self, node: &NodeName, closed: bool) -> Result<(), BackendError> {
        Self::set_port_closed(self, node, closed).map_err(BackendError::new)
    }

    fn end_certificate(&mut self, node: &NodeName) -> Result<(), BackendError> {
        Self::end_certificate(self, node).map_err(BackendError::new)
    }

    fn set_disk_full(&mut self, node: &NodeName, full: bool) -> Result<(), BackendError> {
        Self::set_disk_full(self, node, full).map_err(BackendError::new)
    }

    fn set_answers(
        &mut self,
        instance: &UpstreamName,
        answers: ResponseMode,
    ) -> Result<(), BackendError> {
        Self::set_answers(self, instance, answers).map_err(BackendError::new)
    }

    fn mend(&mut self) -> Result<(), BackendError> {
        Self::mend(self).map_err(BackendError::new)
    }

    fn flush_redis(&mut self) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async move { Self::flush_redis(self).await.map_err(BackendError::new) })
    }

    fn set_redis_replica(&mut self, replica: bool) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async move {
            Self::set_redis_replica(self, replica)
                .await
                .map_err(BackendError::new)
        })
    }

    fn recover<'a>(
        &'a mut self,
        survivor: &'a NodeName,
        lost: &'a [NodeName],
        attest: bool,
    ) -> BoxFuture<'a, Result<(), BackendError>> {
        Box::pin(async move {
            Self::recover(self, survivor, lost, attest)
                .await
                .map(drop)
                .map_err(BackendError::new)
        })
    }

    fn rebuild(&mut self) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async move {
            Self::rebuild(self, &mut |_| ())
                .await
                .map_err(BackendError::new)
        })
    }

    fn tend(&mut self) -> Result<Vec<ExitedProcess>, BackendError> {
        Self::tend(self).map_err(BackendError::new)
    }

    fn take_unordered_exits(&mut self) -> Vec<ExitedProcess> {
        Self::take_unordered_exits(self)
    }

    fn logs(&self) -> Vec<Log> {
        Self::logs(self)
    }

    fn wait_healthy(&mut self, timeout: Duration) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async move {
            Self::wait_healthy(self, timeout)
                .await
                .map_err(BackendError::new)
        })
    }
}
