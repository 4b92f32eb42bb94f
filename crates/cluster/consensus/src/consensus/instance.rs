//! The openraft instance of a node. Its timeouts are fixed, so a change of the timing replaces it.
//!
//! To the other nodes, that is a restart of a few milliseconds. The log and the state stay in
//! memory.

use crate::consensus::Consensus;
use crate::disk;
use crate::error::{RaftStartError, RaftStopReason};
use crate::log_store::LogStore;
use crate::network::Network;
use crate::options::RaftOptions;
use crate::raft_types::Types;
use crate::state_machine::StateMachine;
use crate::transport::Transport;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, Config, Raft};
use std::sync::Arc;
use twinsite_model::Timing;

/// An openraft instance, with the options from which it was built.
pub(crate) struct RaftInstance<RT: AsyncRuntime> {
    pub(crate) raft: Raft<Types<RT>, StateMachine>,
    pub(crate) options: Arc<RaftOptions>,
}

/// The parts that all instances of a process share.
pub(crate) struct RaftParts<RT: AsyncRuntime, T> {
    pub(crate) network: Network<RT, T>,
    pub(crate) log: LogStore,
    pub(crate) machine: StateMachine,
}

impl<RT: AsyncRuntime, T: Transport> RaftParts<RT, T> {
    /// Builds an instance. Tasks that remain of an earlier one lose their access to the log and the
    /// state.
    pub(crate) async fn build(
        &self,
        options: RaftOptions,
        config: Config,
    ) -> Result<RaftInstance<RT>, String> {
        let log = self.log.hand_over();
        let machine = self.machine.hand_over();
        let built = Raft::build(
            options.node.0,
            Arc::new(config),
            self.network.clone(),
            log,
            machine,
        )
        .await;
        Ok(RaftInstance {
            raft: built.map_err(|error| error.to_string())?,
            options: Arc::new(options),
        })
    }
}

impl<RT: AsyncRuntime> Consensus<RT> {
    /// Returns the timing with which this node sends heartbeats and starts elections.
    pub fn timing(&self) -> Timing {
        self.options().timing
    }

    /// Requests other heartbeats and election timeouts. A leader stands for election again
    /// immediately, and its voters accept that. Proposals and reads that are in flight fail.
    pub fn set_timing(&self, timing: Timing) -> Result<(), RaftStartError> {
        self.options().with_timing(timing).config()?;
        self.shared.wanted_timing.send_replace(timing);
        Ok(())
    }

    /// Ends the running instance, and starts one with this timing.
    pub(crate) async fn replace_instance<T: Transport>(
        &self,
        parts: &RaftParts<RT, T>,
        timing: Timing,
    ) -> Result<(), RaftStopReason> {
        let options = self.options().with_timing(timing);
        let config = options
            .config()
            .map_err(|error| RaftStopReason::Internal(error.to_string()))?;

        // After a start, a former leader may have been replaced long ago. Here it has led until a
        // moment ago.
        let config = Config {
            enable_leader_restore: Some(true),
            ..config
        };
        self.raft()
            .shutdown()
            .await
            .map_err(|error| RaftStopReason::Internal(error.to_string()))?;

        // The next instance takes the whole log as durable. The disk writes in order, so an empty
        // write waits for it.
        disk::write(&*self.shared.disk, Vec::new()).await?;
        let instance = parts
            .build(options, config)
            .await
            .map_err(RaftStopReason::Internal)?;
        let mut metrics = instance.raft.metrics();
        instance.raft.run();

        // Until their first change, the metrics show no members.
        let _ended = metrics.changed().await;
        self.shared.instance.send_replace(instance);
        self.shared.turns.0.send_modify(|_| ());
        Ok(())
    }
}
