//! Single-node cluster for testing the tasks that run on top of Raft.

use crate::peer::peers::{PeerRpc, ReleaseAck, ReportAck};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_consensus::grpc::GrpcTransport;
use twinsite_consensus::{Consensus, LogIndex, MemoryDisk, RaftOptions, TokioRuntime};
use twinsite_controller::{NodeReport, Release, Renewal, RenewalAnswer};
use twinsite_model::dial::DialMap;
use twinsite_model::{
    BootTime, ClusterSpec, Command, Effect, FloatingIpName, Format, Incarnation, NodeId,
    OperationId, Outcome, Profile, Proposal, Refusal, Step, StepResult, Timing, WallTime,
};

/// Timeout for every wait in these tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Raft = Consensus<TokioRuntime>;

/// Reads the lease clock of this crate's tests. It follows tokio's clock, which a test can pause.
pub(crate) fn boot_now() -> BootTime {
    static FIRST_READING: LazyLock<Instant> = LazyLock::new(Instant::now);
    // Each test has its own clock, which may be behind the first reading.
    BootTime(Instant::now() + Duration::from_hours(24) - *FIRST_READING)
}

/// Peer client of a cluster without other nodes.
#[derive(Clone)]
pub(crate) struct NoPeers;

#[derive(Debug, thiserror::Error)]
#[error("there is no other node")]
pub(crate) struct NoPeersError;

impl PeerRpc for NoPeers {
    type Error = NoPeersError;

    fn others(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn all_nodes(&self) -> Vec<NodeId> {
        Vec::new()
    }

    async fn report(
        &self,
        _: NodeId,
        _: NodeReport,
        _: Duration,
    ) -> Result<ReportAck, NoPeersError> {
        Err(NoPeersError)
    }

    async fn ping(&self, _: NodeId, _: Duration) -> Result<(), NoPeersError> {
        Err(NoPeersError)
    }

    async fn renew(
        &self,
        _: NodeId,
        _: Renewal,
        _: Duration,
    ) -> Result<RenewalAnswer, NoPeersError> {
        Err(NoPeersError)
    }

    async fn read_index(&self, _: NodeId, _: Duration) -> Result<LogIndex, NoPeersError> {
        Err(NoPeersError)
    }

    async fn release(
        &self,
        _: NodeId,
        _: &Release,
        _: Duration,
    ) -> Result<ReleaseAck, NoPeersError> {
        Err(NoPeersError)
    }
}

/// A single node that is the leader and uses the example specification.
pub(crate) struct SingleNode {
    pub(crate) raft: Raft,
    pub(crate) spec: ClusterSpec,
    incarnation: Incarnation,
}

impl SingleNode {
    /// Starts the node and waits until it is the leader. No command is committed yet.
    pub(crate) async fn start(
        incarnation: Incarnation,
        change: impl FnOnce(&mut ClusterSpec),
    ) -> Self {
        let text = include_str!("../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(text).unwrap();
        change(&mut spec);
        let me = spec.nodes[0].id;
        let options = RaftOptions::new(spec.cluster.clone(), me, Timing::of(Profile::Lan));
        let transport = GrpcTransport::new(spec.cluster.clone(), DialMap::default(), None);
        let disk = Arc::new(MemoryDisk::new(1));
        let raft = Consensus::<TokioRuntime>::start(options, disk, transport)
            .await
            .unwrap();
        raft.initialize(&[(me, "127.0.0.1:1".to_owned())].into())
            .await
            .unwrap();

        let mut status = raft.status();
        let leading = status.wait_for(|status| status.is_leader);
        tokio::time::timeout(TIMEOUT, leading)
            .await
            .unwrap()
            .unwrap();
        Self {
            raft,
            spec,
            incarnation,
        }
    }

    /// Commits the format, the specification and this node's incarnation.
    pub(crate) async fn commit_spec(&self) {
        let format = Format::NEWEST;
        self.commit(Command::RaiseFormat { format }).await;
        self.commit(Command::ApplySpec {
            spec: Arc::new(self.spec.clone()),
        })
        .await;
        self.record_incarnation(self.spec.nodes[0].id).await;
    }

    /// Commits the test's incarnation for `node`.
    pub(crate) async fn record_incarnation(&self, node: NodeId) {
        self.commit(Command::RecordIncarnation {
            node,
            incarnation: self.incarnation,
            format_max: Format::NEWEST,
            version: String::new(),
        })
        .await;
    }

    pub(crate) fn ip(&self) -> FloatingIpName {
        self.spec.floating_ips[0].name.clone()
    }

    /// Proposes the steps that follow the assignment of the address, and closes the move as
    /// verified. Ignores every rejection, such as that of a step that is already done.
    ///
    /// In a real cluster, the leader's controller proposes these steps. This fixture starts no
    /// controller, and confirms nothing.
    pub(crate) async fn finish(&self, operation: OperationId) {
        let ip = self.ip();
        for step in [Step::Observe, Step::Announce, Step::Verify] {
            let ip = ip.clone();
            drop(
                self.propose(Command::StartStep {
                    ip: ip.clone(),
                    operation,
                    step,
                })
                .await,
            );

            let result = StepResult::Done;
            let detail = String::new();
            drop(
                self.propose(Command::FinishStep {
                    ip,
                    operation,
                    step,
                    result,
                    detail,
                })
                .await,
            );
        }

        let close = Command::CloseOperation {
            ip: ip.clone(),
            operation,
            outcome: Outcome::Verified,
        };
        drop(self.propose(close).await);
    }

    pub(crate) async fn propose(&self, command: Command) -> Result<Effect, Refusal> {
        let by = "test".to_owned();
        let proposal = Proposal {
            by,
            ..Proposal::by_controller(WallTime::default(), command)
        };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.raft.propose(&proposal).await {
                Ok(applied) => return applied.result,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) async fn commit(&self, command: Command) -> Effect {
        self.propose(command).await.unwrap()
    }
}
