//! A fake cluster with real meeting instances and clients. Its minimal owner has a fence that tests
//! can break.

use crate::engine::{BackendError, DrillBackend};
use crate::layout::Layout;
use crate::meeting::{Meeting, MeetingConfig};
use crate::process::{ExitedProcess, LoopbackBlock, PidTable};
use crate::wan;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use twinsite_drill::cluster_api::{ClusterApi, ClusterApiError, ClusterStatus, DrillEvent};
use twinsite_drill::process_name::{Log, ProcessName};
use twinsite_drill::scenario::response_mode::ResponseMode;
use twinsite_drill::scenario::topology::{ClusterShape, StoreChoice};
use twinsite_model::{
    ClusterSpec, Event, Generation, Incarnation, NodeName, OperationId, OperationKind, Outcome,
    Owner, Profile, Reason, Revision, SiteName, Step, StepResult, Token, UpstreamName,
    Verdict as Health, WallTime,
};

/// How the old owner is kept from answering.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fence {
    Works,
    /// The old owner stops listening but keeps responding on its open connections.
    LeavesConnections,
}

/// The accept task and the connection tasks.
type ServerTasks = (AbortHandle, Arc<Mutex<JoinSet<()>>>);

pub(super) struct FakeState {
    pub(super) layout: Layout,
    folder: PathBuf,
    fence: Fence,
    owner: Mutex<(NodeName, Token)>,
    serving: Mutex<Option<ServerTasks>>,
    instances: Mutex<Vec<AbortHandle>>,
    running: Mutex<BTreeSet<ProcessName>>,
    watchers: Mutex<Vec<mpsc::Sender<DrillEvent>>>,
    /// Whether the watches miss all changes, as at a node that is cut off.
    pub(super) is_watch_cut: AtomicBool,
    spec: Mutex<ClusterSpec>,
    /// The value of `failovers_max` in each applied specification.
    pub(super) applied: Mutex<Vec<u32>>,
}

/// Retries, because the kernel may still be closing the sockets of the block's previous user.
async fn bind(config: MeetingConfig) -> Meeting {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    loop {
        match Meeting::bind(config.clone()).await {
            Ok(meeting) => return meeting,
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

impl Drop for FakeState {
    /// Listeners must not outlive the claim on their block, because the next drill may take it.
    fn drop(&mut self) {
        for instance in self.instances.get_mut().drain(..) {
            instance.abort();
        }
        if let Some((accepting, _)) = self.serving.get_mut().take() {
            accepting.abort();
        }
    }
}

#[derive(Clone)]
pub(super) struct FakeCluster(pub(super) Arc<FakeState>);

impl FakeCluster {
    pub(super) async fn start(fence: Fence, folder: PathBuf, block: &LoopbackBlock) -> Self {
        // The audit limits each outage by the profile, and a loaded machine keeps the limits of
        // this one.
        let layout = Layout::paired(
            block.number(),
            Profile::Wan,
            &ClusterShape::default(),
            StoreChoice::Embedded,
        );

        let owner = layout.nodes[0].name.clone();
        let fake = Self(Arc::new(FakeState {
            spec: Mutex::new(layout.spec()),
            applied: Mutex::default(),
            layout,
            folder,
            fence,
            owner: Mutex::new((owner, Token::new(1, 1))),
            serving: Mutex::default(),
            instances: Mutex::default(),
            running: Mutex::default(),
            watchers: Mutex::default(),
            is_watch_cut: AtomicBool::new(false),
        }));
        *fake.0.running.lock() = fake.processes().into_iter().collect();
        fake.announce();

        for instance in &fake.0.layout.instances {
            let config = MeetingConfig {
                listen: instance.address,
                name: instance.name.clone(),
                announced_file: fake.0.folder.join(instance.name.as_str()),
                answers_file: None,
                redis: None,
            };
            let serving = tokio::spawn(bind(config).await.serve());
            fake.0.instances.lock().push(serving.abort_handle());
        }
        fake.serve().await;
        fake
    }

    /// Writes the address that each instance should announce under the current owner.
    fn announce(&self) {
        let owner = self.0.owner.lock().0.clone();
        let site = &self.0.layout.node(&owner).unwrap().site;
        for instance in &self.0.layout.instances {
            let address = self.0.layout.announced(&instance.site, Some(site));
            std::fs::write(
                self.0.folder.join(instance.name.as_str()),
                address.to_string(),
            )
            .unwrap();
        }
    }

    /// Serves the floating address as the current owner.
    async fn serve(&self) {
        let listener = TcpListener::bind(self.0.layout.floating).await.unwrap();
        let (node, token) = self.0.owner.lock().clone();
        let connections = Arc::new(Mutex::new(JoinSet::new()));
        let into = Arc::clone(&connections);
        let instances = self.0.layout.instances.clone();
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let trace = format!("x-twinsite-node: {node}\r\nx-twinsite-token: {token}\r\n");
                let upstream = instances[0].address;
                into.lock()
                    .spawn(async move { answer(stream, trace, upstream).await.unwrap_or(()) });
            }
        });
        *self.0.serving.lock() = Some((task.abort_handle(), connections));
    }

    /// Returns the revision of the state, which is the number of its owners so far.
    fn revision(&self) -> Revision {
        Revision(self.0.owner.lock().1.epoch.0)
    }

    fn change(&self, event: Event) {
        if self.0.is_watch_cut.load(Ordering::Relaxed) {
            return;
        }

        let since = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap();
        let item = DrillEvent {
            revision: self.revision(),
            at: WallTime(since.as_millis() as u64),
            event,
        };
        self.0
            .watchers
            .lock()
            .retain(|watcher| watcher.try_send(item.clone()).is_ok());
    }

    /// Kills the owner and lets a node of the other site take over.
    fn owner_dies(&self) {
        let (listening, connections) = self.0.serving.lock().take().unwrap();
        listening.abort();
        match self.0.fence {
            Fence::Works => connections.lock().abort_all(),
            Fence::LeavesConnections => {
                // Leak the tasks, so that the connections stay open.
                std::mem::forget(connections);
            }
        }
        let fake = self.clone();
        tokio::spawn(async move { fake.take_over().await });
    }

    async fn take_over(&self) {
        let ip = self.0.layout.floating_ip.clone();
        let operation = OperationId(7);
        let target = self.0.layout.nodes[2].clone();

        // A stall could use up one long sleep before the clients have noticed the outage.
        for _ in 0..10 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.change(Event::OperationBegan {
            ip: ip.clone(),
            operation,
            kind: OperationKind::Failover,
            reason: Reason::OwnerReleased,
            target: target.id,
            evidence: Vec::new(),
        });

        for step in [Step::Fence, Step::Move, Step::Announce, Step::Verify] {
            self.change(Event::StepStarted {
                ip: ip.clone(),
                operation,
                step,
            });
            tokio::time::sleep(Duration::from_millis(10)).await;

            if step == Step::Move {
                let token = Token::new(1, 2);
                *self.0.owner.lock() = (target.name.clone(), token);
                let since = WallTime(0);
                let owner = Owner {
                    node: target.id,
                    incarnation: Incarnation(1),
                    token,
                    since,
                    revoked: false,
                };

                self.change(Event::OwnerChanged {
                    ip: ip.clone(),
                    owner,
                });
                self.serve().await;
                self.announce();
            }

            let result = StepResult::Done;
            self.change(Event::StepFinished {
                ip: ip.clone(),
                operation,
                step,
                result,
                detail: String::new(),
            });
        }

        self.change(Event::OperationEnded {
            ip,
            operation,
            outcome: Outcome::Verified,
        });
    }
}

/// Serves one connection to the owner. Tunnels a WebSocket and answers all other requests itself.
async fn answer(mut stream: TcpStream, trace: String, upstream: SocketAddr) -> std::io::Result<()> {
    loop {
        let head = read_head(&mut stream).await?;
        if head.starts_with("GET /socket.io/") {
            let mut instance = TcpStream::connect(upstream).await?;
            instance.write_all(head.as_bytes()).await?;
            let accepted = read_head(&mut instance).await?;
            let traced = accepted.replacen("\r\n", &format!("\r\n{trace}"), 1);
            stream.write_all(traced.as_bytes()).await?;
            copy_bidirectional(&mut stream, &mut instance).await?;
            return Ok(());
        }
        let answer = format!("HTTP/1.1 200 OK\r\n{trace}content-length: 2\r\n\r\nok");
        stream.write_all(answer.as_bytes()).await?;
    }
}

async fn read_head(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

impl DrillBackend for FakeCluster {
    fn layout(&self) -> &Layout {
        &self.0.layout
    }

    fn processes(&self) -> Vec<ProcessName> {
        self.0
            .layout
            .nodes
            .iter()
            .map(|node| ProcessName::Node(node.name.clone()))
            .collect()
    }

    fn pids(&self) -> PidTable {
        PidTable::default()
    }

    fn runs(&mut self, process: &ProcessName) -> bool {
        self.0.running.lock().contains(process)
    }

    fn kill<'a>(
        &'a mut self,
        processes: &'a [ProcessName],
    ) -> BoxFuture<'a, Result<(), BackendError>> {
        Box::pin(async move {
            for process in processes {
                self.0.running.lock().remove(process);
                let owner = ProcessName::Node(self.0.owner.lock().0.clone());
                if *process == owner {
                    self.owner_dies();
                }
            }
            Ok(())
        })
    }

    fn terminate<'a>(
        &'a mut self,
        process: &'a ProcessName,
    ) -> BoxFuture<'a, Result<(), BackendError>> {
        self.kill(std::slice::from_ref(process))
    }

    fn start(&mut self, process: &ProcessName) -> Result<(), BackendError> {
        self.0.running.lock().insert(process.clone());
        Ok(())
    }

    fn freeze(&mut self, _: &ProcessName) -> Result<(), BackendError> {
        Ok(())
    }

    fn thaw(&mut self, _: &ProcessName) -> Result<(), BackendError> {
        Ok(())
    }

    fn link(&self, _: &SiteName, _: &SiteName) -> wan::LinkShape {
        wan::LinkShape::default()
    }

    fn set_link(
        &mut self,
        _: &SiteName,
        _: &SiteName,
        _: wan::LinkShape,
    ) -> Result<(), BackendError> {
        Ok(())
    }

    fn cut_host(&mut self, _: &NodeName) -> Result<(), BackendError> {
        Ok(())
    }

    fn heal_links(&mut self) -> Result<(), BackendError> {
        Ok(())
    }

    fn flush_firewall(&mut self, _: &NodeName) -> Result<(), BackendError> {
        Ok(())
    }

    fn set_port_closed(&mut self, _: &NodeName, _: bool) -> Result<(), BackendError> {
        Ok(())
    }

    fn end_certificate(&mut self, _: &NodeName) -> Result<(), BackendError> {
        Ok(())
    }

    fn set_disk_full(&mut self, _: &NodeName, _: bool) -> Result<(), BackendError> {
        Ok(())
    }

    fn set_answers(&mut self, _: &UpstreamName, _: ResponseMode) -> Result<(), BackendError> {
        Ok(())
    }

    fn mend(&mut self) -> Result<(), BackendError> {
        Ok(())
    }

    fn flush_redis(&mut self) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async { Ok(()) })
    }

    fn set_redis_replica(&mut self, _: bool) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async { Ok(()) })
    }

    fn recover<'a>(
        &'a mut self,
        _: &'a NodeName,
        _: &'a [NodeName],
        _: bool,
    ) -> BoxFuture<'a, Result<(), BackendError>> {
        Box::pin(async { Ok(()) })
    }

    fn rebuild(&mut self) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async { Ok(()) })
    }

    fn tend(&mut self) -> Result<Vec<ExitedProcess>, BackendError> {
        Ok(Vec::new())
    }

    fn take_unordered_exits(&mut self) -> Vec<ExitedProcess> {
        Vec::new()
    }

    fn logs(&self) -> Vec<Log> {
        vec![Log {
            name: "node-gra-1".to_owned(),
            end: b"said\n".to_vec(),
        }]
    }

    fn wait_healthy(&mut self, _: Duration) -> BoxFuture<'_, Result<(), BackendError>> {
        Box::pin(async { Ok(()) })
    }
}

impl ClusterApi for FakeCluster {
    fn status(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterApiError>> {
        Box::pin(async move {
            let layout = &self.0.layout;
            let healthy = |name: &UpstreamName| (name.clone(), Health::Healthy);
            let revision = self.revision();
            Ok(ClusterStatus {
                revision,
                generation: Generation(1),
                leader: Some(layout.nodes[4].name.clone()),
                owner: Some(self.0.owner.lock().clone()),
                moving: self.0.serving.lock().is_none(),
                verdicts: layout
                    .instances
                    .iter()
                    .map(|instance| healthy(&instance.name))
                    .collect(),
                heard: layout.nodes.iter().map(|node| node.name.clone()).collect(),
                redis: None,
                is_green: true,
                alarms: [].into(),
            })
        })
    }

    fn watch(&self) -> BoxFuture<'_, Result<mpsc::Receiver<DrillEvent>, ClusterApiError>> {
        let (sender, receiver) = mpsc::channel(1_000);
        self.0.watchers.lock().push(sender);
        Box::pin(async { Ok(receiver) })
    }

    fn events_between(
        &self,
        _: Revision,
        _: Revision,
    ) -> BoxFuture<'_, Result<Vec<DrillEvent>, ClusterApiError>> {
        let compacted = ClusterApiError {
            message: "this node no longer has the changes".to_owned(),
            retryable: false,
            forbidden: false,
            no_candidate: false,
        };
        Box::pin(async { Err(compacted) })
    }

    fn switchover<'a>(&'a self, _: &'a SiteName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        let refused = ClusterApiError {
            message: "target-healthy: no healthy upstream".to_owned(),
            retryable: true,
            forbidden: true,
            no_candidate: false,
        };
        Box::pin(async { Err(refused) })
    }

    fn failover<'a>(&'a self, to: &'a SiteName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        self.switchover(to)
    }

    fn pause(&self, _: Duration) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        Box::pin(async { Ok(()) })
    }

    fn resume(&self) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        Box::pin(async { Ok(()) })
    }

    fn reset_breaker(&self) -> BoxFuture<'_, Result<(), ClusterApiError>> {
        Box::pin(async { Ok(()) })
    }

    fn spec(&self) -> BoxFuture<'_, Result<ClusterSpec, ClusterApiError>> {
        Box::pin(async { Ok(self.0.spec.lock().clone()) })
    }

    fn apply<'a>(&'a self, spec: &'a ClusterSpec) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(async {
            self.0.applied.lock().push(spec.policy.failovers_max);
            *self.0.spec.lock() = spec.clone();
            Ok(())
        })
    }

    fn lead<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<(), ClusterApiError>> {
        Box::pin(async { Ok(()) })
    }
}
