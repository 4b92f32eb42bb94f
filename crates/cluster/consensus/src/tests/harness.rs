//! Test harness: nodes, an in-memory network whose links can be cut and held, and waits with
//! deadlines.

use crate::disk::{
    Disk, DiskContents, DiskError, DiskWrite, MemoryDisk, WriteCallback, WritePriority,
};
use crate::pb::{self, exchange_request::Body};
use crate::{
    Consensus, InboundHandler, ProposeError, RaftDestination, RaftOptions, RaftTrafficClass,
    SnapshotTransfer, TokioRuntime, Transport, TransportError,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_model::{
    ApplyResult, ClusterName, Command, NodeId, Profile, Proposal, RequestId, Timing, WallTime,
};

pub(crate) type Node = Consensus<TokioRuntime>;

/// Returns the timings of a cluster on the paused clock, or of a single node.
pub(crate) fn timing() -> Timing {
    let ms = Duration::from_millis;
    Timing {
        heartbeat: ms(40),
        election_min: ms(200),
        election_max: ms(400),
        ..Timing::of(Profile::Wan)
    }
}

/// Timeout for every expected event. It is generous, because a failure shows as a hang.
pub(crate) const DEADLINE: Duration = Duration::from_mins(1);

pub(crate) fn cluster_name() -> ClusterName {
    ClusterName::new("test").unwrap()
}

pub(crate) fn options(node: u64) -> RaftOptions {
    let start_delay = Duration::from_millis(1);
    RaftOptions {
        start_delay,
        ..RaftOptions::new(cluster_name(), NodeId(node), timing())
    }
}

/// Kind of a message, for tests that block only some kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MessageKind {
    Heartbeat,
    Append,
    Vote,
    PreVote,
    Transfer,
    Greeting,
    Snapshot,
}

#[derive(Default)]
struct Links {
    cut: BTreeSet<(u64, u64)>,
    blocked: BTreeSet<MessageKind>,
    sent: Vec<(u64, u64, MessageKind)>,
    answers_take: Duration,
    /// The time that each message from or to a node takes.
    distances: BTreeMap<u64, Duration>,
}

/// The in-memory network.
#[derive(Clone)]
pub(crate) struct Net {
    nodes: Arc<Mutex<BTreeMap<u64, InboundHandler<TokioRuntime>>>>,
    links: Arc<Mutex<Links>>,
    /// While true, responses are held back.
    pub(crate) hold_answers: Arc<watch::Sender<bool>>,
    pub(crate) held: Arc<watch::Sender<usize>>,
}

impl Net {
    pub(crate) fn new() -> Self {
        Self {
            nodes: Arc::default(),
            links: Arc::default(),
            hold_answers: Arc::new(watch::Sender::new(false)),
            held: Arc::new(watch::Sender::new(0)),
        }
    }

    pub(crate) fn end(&self, from: u64) -> MemoryTransport {
        MemoryTransport {
            net: self.clone(),
            from,
        }
    }

    pub(crate) fn attach(&self, node: &Node) {
        self.nodes.lock().insert(node.node().0, node.inbound());
    }

    pub(crate) fn detach(&self, node: u64) {
        self.nodes.lock().remove(&node);
    }

    /// Cuts or restores both directions between a node and the given others.
    pub(crate) fn cut(&self, node: u64, others: &[u64], cut: bool) {
        let mut links = self.links.lock();
        for other in others {
            for link in [(node, *other), (*other, node)] {
                if cut {
                    links.cut.insert(link)
                } else {
                    links.cut.remove(&link)
                };
            }
        }
    }

    pub(crate) fn block(&self, kind: MessageKind, blocked: bool) {
        let kinds = &mut self.links.lock().blocked;
        if blocked {
            kinds.insert(kind)
        } else {
            kinds.remove(&kind)
        };
    }

    /// Delays every later response by this much.
    pub(crate) fn delay_answers(&self, by: Duration) {
        self.links.lock().answers_take = by;
    }

    /// Delays every later message from or to a node by this much.
    pub(crate) fn set_distance(&self, node: u64, one_way: Duration) {
        self.links.lock().distances.insert(node, one_way);
    }

    fn distance(&self, one: u64, other: u64) -> Duration {
        let distances = &self.links.lock().distances;
        let ends = [one, other].map(|node| distances.get(&node).copied());
        ends.into_iter().flatten().sum()
    }

    pub(crate) fn sent(&self) -> Vec<(u64, u64, MessageKind)> {
        std::mem::take(&mut self.links.lock().sent)
    }

    fn reach(
        &self,
        from: u64,
        to: u64,
        kind: MessageKind,
    ) -> Result<InboundHandler<TokioRuntime>, TransportError> {
        let mut links = self.links.lock();
        links.sent.push((from, to, kind));
        if links.cut.contains(&(from, to)) || links.blocked.contains(&kind) {
            return Err(TransportError::Unreachable("cut".into()));
        }
        let node = self.nodes.lock().get(&to).cloned();
        node.ok_or_else(|| TransportError::Unreachable("down".into()))
    }

    fn answer(&self, from: u64, to: u64) -> Result<(), TransportError> {
        if self.links.lock().cut.contains(&(to, from)) {
            return Err(TransportError::Unreachable("cut on the way back".into()));
        }
        Ok(())
    }

    async fn release(&self) {
        let late = self.links.lock().answers_take;
        if !late.is_zero() {
            tokio::time::sleep(late).await;
        }
        let mut hold = self.hold_answers.subscribe();
        if *hold.borrow() {
            self.held.send_modify(|held| *held += 1);
            let _ = hold.wait_for(|hold| !hold).await;
        }
    }
}

/// One node's end of the network.
#[derive(Clone)]
pub(crate) struct MemoryTransport {
    net: Net,
    from: u64,
}

impl Transport for MemoryTransport {
    async fn exchange(
        &self,
        to: &RaftDestination,
        _: RaftTrafficClass,
        message: pb::ExchangeRequest,
        _: Duration,
    ) -> Result<pb::ExchangeResponse, TransportError> {
        let kind = match message.body.as_ref().unwrap() {
            Body::Append(append) if append.entries.is_empty() => MessageKind::Heartbeat,
            Body::Append(_) => MessageKind::Append,
            Body::Vote(_) => MessageKind::Vote,
            Body::PreVote(_) => MessageKind::PreVote,
            Body::Transfer(_) => MessageKind::Transfer,
            Body::Greeting(_) => MessageKind::Greeting,
        };
        let inbound = self.net.reach(self.from, to.node.0, kind)?;

        let one_way = self.net.distance(self.from, to.node.0);
        let answer = if one_way.is_zero() {
            inbound.exchange(message).await?
        } else {
            // A message under way arrives, even if its sender has stopped waiting.
            let round_trip = tokio::spawn(async move {
                tokio::time::sleep(one_way).await;
                let answer = inbound.exchange(message).await;
                tokio::time::sleep(one_way).await;
                answer
            });
            round_trip.await.unwrap()?
        };
        self.net.release().await;
        self.net.answer(self.from, to.node.0)?;
        Ok(answer)
    }

    async fn install_snapshot(
        &self,
        to: &RaftDestination,
        snapshot: SnapshotTransfer,
        _: Duration,
    ) -> Result<pb::InstallSnapshotResponse, TransportError> {
        let inbound = self
            .net
            .reach(self.from, to.node.0, MessageKind::Snapshot)?;
        let answer = inbound.install_snapshot(snapshot).await?;
        self.net.answer(self.from, to.node.0)?;
        Ok(answer)
    }
}

/// The time that a commit takes at each node, unless that is zero.
type CommitTimes = Arc<Mutex<BTreeMap<u64, Duration>>>;

/// A disk that acknowledges each batch after its node's time for a commit.
struct SlowDisk {
    node: u64,
    disk: MemoryDisk,
    commit_times: CommitTimes,
}

impl Disk for SlowDisk {
    fn load(&self) -> Result<DiskContents, DiskError> {
        self.disk.load()
    }

    fn submit(&self, batch: Vec<DiskWrite>, urgency: WritePriority, done: WriteCallback) {
        let Some(time) = self.commit_times.lock().get(&self.node).copied() else {
            return self.disk.submit(batch, urgency, done);
        };
        let disk = self.disk.clone();
        let committed = tokio::time::sleep(time);
        tokio::spawn(async move {
            committed.await;
            disk.submit(batch, urgency, done);
        });
    }

    fn close(&self) {
        self.disk.close();
    }
}

/// A cluster of nodes with in-memory disks.
pub(crate) struct Cluster {
    pub(crate) net: Net,
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) disks: BTreeMap<u64, MemoryDisk>,
    pub(crate) commit_times: CommitTimes,
    adjust: fn(&mut RaftOptions),
}

impl Cluster {
    pub(crate) fn without_nodes(adjust: fn(&mut RaftOptions)) -> Self {
        Self {
            net: Net::new(),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            commit_times: Arc::default(),
            adjust,
        }
    }

    pub(crate) async fn start(size: u64) -> Self {
        Self::start_with(size, |_| ()).await
    }

    /// Starts nodes 1 to `size` as voters and waits for a leader.
    pub(crate) async fn start_with(size: u64, adjust: fn(&mut RaftOptions)) -> Self {
        let mut cluster = Self::without_nodes(adjust);
        for node in 1..=size {
            cluster.boot(node).await;
        }
        let members = (1..=size)
            .map(|node| (NodeId(node), format!("node-{node}")))
            .collect();
        cluster.nodes[&1].initialize(&members).await.unwrap();
        cluster.leader().await;
        cluster
    }

    /// Starts a node on its disk, or on a new disk if it has none.
    pub(crate) async fn boot(&mut self, node: u64) -> Node {
        let started = self.launch(node).await.unwrap();
        wait_for(&started, "taking part", |status| status.started).await;
        started
    }

    /// Like `boot`, but does not wait until the node participates.
    pub(crate) async fn launch(&mut self, node: u64) -> Result<Node, crate::RaftStartError> {
        let disk = self
            .disks
            .entry(node)
            .or_insert_with(|| MemoryDisk::new(1000 + node))
            .clone();
        let mut options = options(node);
        (self.adjust)(&mut options);

        let disk: Arc<dyn Disk> = Arc::new(SlowDisk {
            node,
            disk,
            commit_times: Arc::clone(&self.commit_times),
        });
        let started = Node::start(options, disk, self.net.end(node)).await?;
        self.net.attach(&started);
        self.nodes.insert(node, started.clone());
        Ok(started)
    }

    /// Stops a node. To its peers this looks like a crash.
    pub(crate) async fn stop(&mut self, node: u64) {
        self.net.detach(node);
        if let Some(stopped) = self.nodes.remove(&node) {
            stopped.shutdown().await;
        }
    }

    /// Returns all nodes except `node`.
    pub(crate) fn others(&self, node: u64) -> Vec<u64> {
        self.nodes
            .keys()
            .copied()
            .filter(|other| *other != node)
            .collect()
    }

    /// Waits for a leader that can commit, and returns it.
    pub(crate) async fn leader(&self) -> Node {
        self.leader_among(&self.nodes.keys().copied().collect::<Vec<_>>())
            .await
    }

    pub(crate) async fn leader_among(&self, nodes: &[u64]) -> Node {
        let looking = async {
            loop {
                for node in nodes {
                    let node = &self.nodes[node];
                    if node.status().borrow().is_leader && node.read_index().await.is_ok() {
                        return node.clone();
                    }
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(DEADLINE, looking)
            .await
            .expect("no leader in time")
    }

    /// Proposes on the current leader, and retries until the command is applied.
    pub(crate) async fn propose(&self, request: &str) -> ApplyResult {
        self.propose_among(request, &self.nodes.keys().copied().collect::<Vec<_>>())
            .await
    }

    pub(crate) async fn propose_among(&self, request: &str, nodes: &[u64]) -> ApplyResult {
        let trying = async {
            loop {
                let leader = self.leader_among(nodes).await;
                match leader.propose(&proposal(request)).await {
                    Ok(applied) => return applied,
                    Err(error) => assert!(error.retryable(), "{error}"),
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(DEADLINE, trying)
            .await
            .expect("no commit in time")
    }

    /// Waits until every node has applied the request.
    pub(crate) async fn wait_applied_on_all(&self, request: &str) {
        for node in self.nodes.values() {
            wait_for_request(node, request).await;
        }
    }
}

/// Returns a command that always changes the state, with a request ID that the state records.
pub(crate) fn proposal(request: &str) -> Proposal {
    Proposal {
        at: WallTime(1_700_000_000_000),
        by: "test".into(),
        request: RequestId::new(request),
        expected_revision: None,
        preconditions: Vec::new(),
        command: Command::Pause {
            until: WallTime(1_700_000_100_000),
            reason: request.into(),
        },
    }
}

pub(crate) fn has_applied(node: &Node, request: &str) -> bool {
    node.state()
        .request(&RequestId::new(request).unwrap())
        .is_some()
}

pub(crate) async fn wait_for_request(node: &Node, request: &str) {
    let until = async {
        while !has_applied(node, request) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(DEADLINE, until)
        .await
        .unwrap_or_else(|_| panic!("node {} never got {request}", node.node()));
}

/// Waits until the status satisfies `wanted`.
pub(crate) async fn wait_for(node: &Node, what: &str, wanted: impl Fn(&crate::RaftStatus) -> bool) {
    let mut status = node.status();
    let waiting = status.wait_for(|status| wanted(status));
    let came = tokio::time::timeout(DEADLINE, waiting).await.is_ok();
    assert!(
        came,
        "node {}: {what} never came; it is {:?}",
        node.node(),
        *node.status().borrow()
    );
}

/// Repeats a call until it succeeds. It sleeps in between, because a paused clock advances only
/// while all tasks wait.
pub(crate) async fn until_ok<T, E: std::fmt::Debug>(call: impl AsyncFn() -> Result<T, E>) -> T {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Proposes once on the given node, leader or not.
pub(crate) async fn try_propose(node: &Node, request: &str) -> Result<ApplyResult, ProposeError> {
    node.propose(&proposal(request)).await
}

/// Checks whether a state has recorded a request.
pub(crate) struct RequestLookup;

impl RequestLookup {
    pub(crate) fn in_state(state: &twinsite_model::State, request: &str) -> bool {
        state.request(&RequestId::new(request).unwrap()).is_some()
    }
}
