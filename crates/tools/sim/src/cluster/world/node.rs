//! A machine with its node. Consensus, controller and agents are real; everything below them is
//! simulated.

use super::disk::SimDisk;
use super::guardian::Guardian;
use super::kernel::Kernel;
use super::net::{Net, NetHandle};
use super::process::{NodeHandles, begin};
use super::process_start::ProcessStart;
use super::relay::RelayProcess;
use crate::cluster::seeded_bug::SeededBug;
use crate::runtime::{Executor, MachineId, ProcessId, Raft, spawn};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::ShutdownCause;
use twinsite_consensus::{Disk, DiskError, RaftStartError, RaftStopReason};
use twinsite_model::{Format, Incarnation, NodeId};

#[derive(Clone)]
pub(crate) enum NodeProcessState {
    /// The node is reading its disk.
    Starting,
    /// The node participates in the cluster, or is about to.
    Running(NodeHandles),
    Refused(RaftStartError),
    /// A supervised task ended unexpectedly, usually by a panic.
    Broken(String),
    /// The node shut down gracefully.
    Ended,
}

/// A machine, its disk and kernel, its guardian, and the process of its node.
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) machine: MachineId,
    pub(crate) disk: SimDisk,
    pub(crate) kernel: Kernel,
    pub(crate) end: NetHandle,
    pub(crate) process: Option<ProcessId>,
    /// The newest log format that the installed binary reads.
    pub(crate) format: Format,
    /// The newest log format that the running binary reads. An upgrade takes effect at the next
    /// start.
    pub(crate) runs_format: Format,
    /// Number of starts.
    pub(crate) incarnations: u64,
    /// The relays of the node's process and of its predecessors, oldest first.
    pub(crate) relays: Vec<Arc<RelayProcess>>,
    guardian: Option<(ProcessId, Guardian)>,
    incarnation: Arc<Mutex<NodeProcessState>>,
}

impl Node {
    pub(crate) fn new(
        id: NodeId,
        machine: MachineId,
        disk: SimDisk,
        net: &Net,
        known: BTreeSet<NodeId>,
    ) -> Self {
        Self {
            id,
            machine,
            disk,
            kernel: Kernel::new(machine),
            end: NetHandle::new(net.clone(), id, known),
            process: None,
            format: Format::NEWEST,
            runs_format: Format::NEWEST,
            incarnations: 0,
            relays: Vec::new(),
            guardian: None,
            incarnation: Arc::new(Mutex::new(NodeProcessState::Starting)),
        }
    }

    /// Sets the newest log format of the installed binary.
    pub(crate) fn reading(self, format: Format) -> Self {
        Self { format, ..self }
    }

    /// Returns the current incarnation.
    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnations)
    }

    /// Returns the machine's guardian, starting one if needed.
    pub(crate) fn guardian(&mut self, speaks_too_soon: bool) -> Guardian {
        let machine = self.machine;
        let kernel = self.kernel.clone();
        let end = self.end.clone();
        let (_, guardian) = self.guardian.get_or_insert_with(|| {
            let process = Executor::add_process(machine);
            (
                process,
                Guardian::start(process, kernel, end, speaks_too_soon),
            )
        });
        guardian.clone()
    }

    /// Starts a process on the existing disk. `process_start` builds its inputs.
    pub(crate) fn start(
        &mut self,
        mistake: Option<SeededBug>,
        process_start: impl FnOnce(ProcessId, Incarnation, Guardian) -> ProcessStart,
    ) {
        let process = Executor::add_process(self.machine);
        self.kernel.power_on();
        self.process = Some(process);
        self.runs_format = self.format;
        let guardian = self.guardian(mistake == Some(SeededBug::GuardianSpeaksTooSoon));
        guardian.clear(self.incarnation());
        self.incarnations += 1;

        let process_start = process_start(process, self.incarnation(), guardian);
        let incarnation = Arc::new(Mutex::new(NodeProcessState::Starting));
        self.incarnation = Arc::clone(&incarnation);
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        drop(spawn(process, async move {
            let become_ = |to| *incarnation.lock() = to;
            match begin(process_start, disk).await {
                Ok(running) => {
                    let supervisor = running.context.supervisor.clone();
                    become_(NodeProcessState::Running(running));
                    let failed = supervisor.failed().await;
                    become_(NodeProcessState::Broken(failed.to_string()));
                }
                Err(error) => become_(NodeProcessState::Refused(error)),
            }
        }));
    }

    /// Starts a graceful shutdown.
    pub(crate) fn end(&self) {
        self.stop(ShutdownCause::Signal);
    }

    /// Starts a graceful shutdown that keeps the connections, unless the node refuses that.
    pub(crate) fn reload(&self) {
        self.stop(ShutdownCause::Reload);
    }

    pub(crate) fn stop(&self, cause: ShutdownCause) {
        let (Some(process), Some(running)) = (self.process, self.running()) else {
            return;
        };
        let incarnation = Arc::clone(&self.incarnation);
        drop(spawn(process, async move {
            if cause != ShutdownCause::Reload || running.admit_reload().await.is_ok() {
                running.shut_down(cause).await;
                *incarnation.lock() = NodeProcessState::Ended;
            }
        }));
    }

    /// Kills the process; the guardian notices after a delay. Returns the number of batches that
    /// the disk lost.
    pub(crate) fn kill(&mut self, noticed_after: Duration) -> usize {
        // A service manager ends the predecessors together with their node.
        if !self.has_ended() {
            self.relays.drain(..).for_each(|relay| relay.kill());
        }

        let Some(process) = self.process.take() else {
            return 0;
        };

        self.end.net.detach(self.id);
        Executor::kill(process);
        *self.process_state() = NodeProcessState::Starting;
        if let Some((_, guardian)) = &self.guardian {
            guardian.node_ended(self.incarnation(), noticed_after);
        }
        self.disk.crash()
    }

    /// Cuts the machine's power. Returns the number of batches that the disk lost.
    pub(crate) fn power_off(&mut self) -> usize {
        if let Some((guardian, _)) = self.guardian.take() {
            Executor::kill(guardian);
        }
        self.kernel.power_off();
        self.kill(Duration::ZERO)
    }

    pub(crate) fn freeze(&self, frozen: bool) {
        if let Some(process) = self.process {
            Executor::freeze(process, frozen);
        }
        self.relays
            .iter()
            .for_each(|relay| Executor::freeze(relay.process, frozen));
    }

    fn process_state(&self) -> MutexGuard<'_, NodeProcessState> {
        self.incarnation.lock()
    }

    /// Returns the node's handles, if it has finished starting.
    pub(crate) fn running(&self) -> Option<NodeHandles> {
        match &*self.process_state() {
            NodeProcessState::Running(running) => Some(running.clone()),
            _ => None,
        }
    }

    /// The consensus, if the process has one.
    pub(crate) fn raft(&self) -> Option<Raft> {
        self.peek(Raft::clone)
    }

    /// Reads from the consensus, if it is running, without cloning its handle.
    pub(crate) fn peek<T>(&self, look: impl FnOnce(&Raft) -> T) -> Option<T> {
        match &*self.process_state() {
            NodeProcessState::Running(running) => Some(look(&running.context.raft)),
            _ => None,
        }
    }

    /// Returns the reason why the node refused to start.
    pub(crate) fn refusal(&self) -> Option<String> {
        match &*self.process_state() {
            NodeProcessState::Refused(error) => Some(error.to_string()),
            _ => None,
        }
    }

    /// Returns the reason why the consensus stopped, now or at its start.
    pub(crate) fn stop_reason(&self) -> Option<RaftStopReason> {
        match &*self.process_state() {
            NodeProcessState::Running(running) => {
                running.context.raft.status().borrow().stopped.clone()
            }
            NodeProcessState::Refused(RaftStartError::Stopped(reason)) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Whether the node refused to start because its disk is damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(
            &*self.process_state(),
            NodeProcessState::Refused(RaftStartError::Disk(DiskError::Damaged { .. }))
        )
    }

    /// Returns the failure of a supervised task, if any.
    pub(crate) fn broken(&self) -> Option<String> {
        match &*self.process_state() {
            NodeProcessState::Broken(why) => Some(why.clone()),
            _ => None,
        }
    }

    /// Whether a graceful shutdown is in progress.
    pub(crate) fn is_ending(&self) -> bool {
        matches!(&*self.process_state(), NodeProcessState::Running(running) if running.context.is_draining())
    }

    /// Whether a graceful shutdown has finished.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(&*self.process_state(), NodeProcessState::Ended)
    }

    /// Whether the guardian considers the node hung.
    pub(crate) fn hangs(&self) -> bool {
        let is_silent = self.process.is_some_and(Executor::is_frozen);
        self.guardian
            .as_ref()
            .is_some_and(|(_, guardian)| guardian.must_kill(is_silent))
    }
}
