//! A cluster of real processes with an API client, for the benchmarks of size and time.

use crate::accounting;
use crate::error::BenchError;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::sleep;
use twinsite_api::{Client, ClientOptions, ClientTls, v1};
use twinsite_drill::http_client;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::topology::{ClusterShape, NetworkMode, StoreChoice};
use twinsite_lab::lab::LabNetwork;
use twinsite_lab::layout::{Layout, METRICS_PORT, NodeLayout};
use twinsite_lab::process::{Cluster, ClusterOptions, Launcher};
use twinsite_model::spec::to_json;
use twinsite_model::{ClusterSpec, MoveKind, NodeName, Profile};
use twinsite_node_config::identity::server_name;

/// Timeout for any expected effect.
pub(crate) const EFFECT_TIMEOUT: Duration = Duration::from_secs(90);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// A running cluster with the timings `wan` and its own Redis.
pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) lab: Option<Arc<LabNetwork>>,
    pub(crate) api: Client,
    /// The last specification that was applied.
    pub(crate) spec: ClusterSpec,
    /// Number of processes that ended without a fault.
    pub(crate) ended: usize,
}

/// Starts a cluster, runs `work` on it and stops it. Uses its own thread, because a lab changes the
/// thread's network.
pub(crate) fn with_rig<T: Send>(
    twinsite: &Path,
    network: NetworkMode,
    shape: &ClusterShape,
    work: impl AsyncFnOnce(&mut Rig) -> Result<T, BenchError> + Send,
) -> Result<T, BenchError> {
    let run = || {
        let layout = Layout::on(network, 0, Profile::Wan, shape, StoreChoice::OwnRedis);
        let lab = (network == NetworkMode::Lab)
            .then(|| LabNetwork::up(&layout))
            .transpose()?;
        lab.iter().try_for_each(|lab| lab.enter())?;

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime
            .map_err(BenchError::io("the runtime"))?
            .block_on(async {
                let mut rig = Rig::start(twinsite, shape, lab).await?;
                let result = work(&mut rig).await;
                if result.is_err() {
                    rig.keep_logs();
                }
                rig.cluster.stop().await;
                result
            })
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Polls until `is_done`, and returns the time that it took.
pub(crate) async fn wait_until(
    what: &str,
    pause: Duration,
    mut is_done: impl AsyncFnMut() -> bool,
) -> Result<Duration, BenchError> {
    let began = Instant::now();
    while !is_done().await {
        if began.elapsed() > EFFECT_TIMEOUT {
            return Err(BenchError::TimedOut(what.to_owned()));
        }
        sleep(pause).await;
    }
    Ok(began.elapsed())
}

/// Opens a WebSocket in a room. It reads only the start of the response, so that a client needs no
/// buffer.
pub(crate) async fn join_room(
    from: IpAddr,
    at: SocketAddr,
    room: &str,
    peer: usize,
) -> Option<TcpStream> {
    let mut stream = http_client::connect(from, at, REQUEST_TIMEOUT).await.ok()?;
    tokio::time::timeout(REQUEST_TIMEOUT, upgrade(&mut stream, at, room, peer))
        .await
        .ok()?
        .is_ok_and(|status| status == http::StatusCode::SWITCHING_PROTOCOLS)
        .then_some(stream)
}

/// Turns a connection into a WebSocket in a room.
pub(crate) async fn upgrade(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    at: SocketAddr,
    room: &str,
    peer: usize,
) -> std::io::Result<http::StatusCode> {
    let request = format!(
        "GET /socket.io/?EIO=4&transport=websocket&roomId={room}&peerId=p{peer} HTTP/1.1\r\n\
         host: {at}\r\n\
         connection: upgrade\r\n\
         upgrade: websocket\r\n\
         sec-websocket-version: 13\r\n\
         sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         \r\n"
    );
    stream.write_all(request.as_bytes()).await?;

    let mut start = [0; "HTTP/1.1 101".len()];
    stream.read_exact(&mut start).await?;
    http::StatusCode::from_bytes(&start["HTTP/1.1 ".len()..]).map_err(std::io::Error::other)
}

impl Rig {
    async fn start(
        twinsite: &Path,
        shape: &ClusterShape,
        lab: Option<Arc<LabNetwork>>,
    ) -> Result<Self, BenchError> {
        let twinsite = std::path::absolute(twinsite).map_err(BenchError::io("--twinsite"))?;
        let options = ClusterOptions {
            launcher: Launcher::new(twinsite),
            directory: None,
            profile: Profile::Wan,
            shape: shape.clone(),
            store: StoreChoice::OwnRedis,
            lab: lab.clone(),
        };

        let cluster = Cluster::start(options, &mut |_| ()).await?;
        let read = |name: &str| {
            std::fs::read(cluster.directory().join(name)).map_err(BenchError::io(name))
        };
        let tls = ClientTls {
            ca: read("ca.pem")?,
            cert: read("operator.pem")?,
            key: read("operator.key")?,
        };

        let layout = cluster.layout();
        let endpoints = layout
            .nodes
            .iter()
            .filter(|node| node.kind.votes())
            .map(|node| layout.api(node))
            .collect();
        let api = Client::new(ClientOptions::new(
            endpoints,
            tls,
            server_name(&layout.cluster),
        ))?;

        Ok(Self {
            spec: layout.spec(),
            cluster,
            lab,
            api,
            ended: 0,
        })
    }

    /// Copies the logs to a folder that outlives the cluster.
    fn keep_logs(&self) {
        let Ok(folder) = tempfile::Builder::new()
            .prefix("twinsite-bench-")
            .tempdir()
            .map(tempfile::TempDir::keep)
        else {
            return;
        };
        for log in self.cluster.logs() {
            std::fs::write(folder.join(log.name), log.end).ok();
        }
        anstream::eprintln!("  the logs are in {}", folder.display());
    }

    /// Returns the nodes that vote.
    pub(crate) fn voters(&self) -> Vec<NodeLayout> {
        self.cluster
            .layout()
            .nodes
            .iter()
            .filter(|node| node.kind.votes())
            .cloned()
            .collect()
    }

    /// Returns the process of a node, if it runs.
    pub(crate) fn process(&self, node: &NodeName) -> BTreeSet<u32> {
        self.cluster
            .pids()
            .of(&ProcessName::Node(node.clone()))
            .into_iter()
            .collect()
    }

    /// Returns the CPU time of each node so far.
    pub(crate) fn cpu_times(&self) -> Vec<Duration> {
        self.cluster
            .layout()
            .nodes
            .iter()
            .map(|node| accounting::cpu_time(&self.process(&node.name)))
            .collect()
    }

    pub(crate) async fn state(&self) -> Result<v1::State, BenchError> {
        Ok(self.api.state().await?.state.unwrap_or_default())
    }

    /// Returns the owner of the first floating IP.
    pub(crate) async fn owner(&self) -> Result<NodeName, BenchError> {
        let owner = self
            .state()
            .await?
            .floating_ips
            .into_iter()
            .find_map(|ip| ip.owner?.node_name.parse().ok());
        owner.ok_or_else(|| BenchError::TimedOut("an owner".to_owned()))
    }

    /// Applies a changed specification, and returns the time until it is committed.
    pub(crate) async fn apply(
        &mut self,
        change: impl FnOnce(&mut ClusterSpec),
    ) -> Result<Duration, BenchError> {
        change(&mut self.spec);
        let json = String::from_utf8_lossy(&to_json(&self.spec)).into_owned();
        let began = Instant::now();
        self.api.apply_spec(json, None).await?;
        Ok(began.elapsed())
    }

    /// Moves a floating IP to a node, and waits for the end of the move.
    pub(crate) async fn move_ip(
        &self,
        kind: MoveKind,
        ip: &str,
        to: &NodeName,
    ) -> Result<(), BenchError> {
        let to = Some(v1::r#move::To::Node(to.to_string()));
        let receipt = self
            .api
            .move_ip(
                kind,
                v1::Move {
                    floating_ip: ip.to_owned(),
                    to,
                    ..v1::Move::default()
                },
            )
            .await?;
        let Some(id) = receipt.operation else {
            return Ok(());
        };

        let has_ended = async || {
            self.api
                .operation(id)
                .await
                .is_ok_and(|operation| operation.ended_ms > 0)
        };
        wait_until("the end of a move", Duration::from_millis(20), has_ended)
            .await
            .map(drop)
    }

    /// Waits until a node reports that it is ready.
    pub(crate) async fn wait_ready(&self, node: &NodeLayout) -> Result<Duration, BenchError> {
        let client = self.cluster.layout().operator();
        let at = SocketAddr::new(node.ip, METRICS_PORT);
        let is_ready = async || {
            http_client::get_once(client, at, "/ready", REQUEST_TIMEOUT)
                .await
                .is_ok_and(|page| page.status == 200)
        };
        wait_until(
            &format!("{} to be ready", node.name),
            Duration::from_millis(20),
            is_ready,
        )
        .await
    }

    /// Waits until every upstream has a verdict, every floating IP an owner, and no move runs.
    /// Restarts ended processes.
    pub(crate) async fn settle(&mut self) -> Result<v1::State, BenchError> {
        let mut last = v1::State::default();
        let is_settled = async || {
            self.ended += self.cluster.tend().map_or(0, |restarted| restarted.len());
            let began = Instant::now();
            last = self.state().await.unwrap_or_default();
            let is_served = |ip: &v1::FloatingIpState| ip.owner.is_some() && ip.operation.is_none();
            let is_settled = last.floating_ips.len() == self.spec.floating_ips.with_spares().len()
                && last.floating_ips.iter().all(is_served)
                && last
                    .upstreams
                    .iter()
                    .all(|upstream| upstream.verdict() != v1::Verdict::Unknown);
            if !is_settled {
                sleep(began.elapsed() * 10).await; // a large state is expensive to read
            }
            is_settled
        };
        wait_until(
            "the cluster to settle",
            Duration::from_millis(100),
            is_settled,
        )
        .await?;
        Ok(last)
    }
}

/// Moves the leadership to the other site, where the controller would also place it.
pub(crate) async fn wait_for_leader_elsewhere(
    rig: &Rig,
    owner: &NodeName,
) -> Result<(), BenchError> {
    let layout = rig.cluster.layout();
    let site = layout.node(owner).map(|node| &node.site);
    let elsewhere: Vec<_> = rig
        .voters()
        .into_iter()
        .filter(|node| Some(&node.site) != site)
        .collect();

    let leads_elsewhere = async || {
        let leader = rig
            .api
            .state()
            .await
            .ok()
            .and_then(|state| state.health?.leader);
        elsewhere.iter().any(|node| Some(node.id.0) == leader) || {
            rig.api.transfer_leadership(elsewhere[0].id).await.ok();
            // A new leader waits a lease before it trusts a release of its own.
            sleep(rig.spec.timing().wait()).await;
            false
        }
    };

    wait_until(
        "a leader at the other site",
        Duration::from_millis(100),
        leads_elsewhere,
    )
    .await
    .map(drop)
}
