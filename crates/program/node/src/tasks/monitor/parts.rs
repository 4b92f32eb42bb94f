//! Tests the parts of a client's path that concern all floating IPs: the certificates, the media
//! ports of other sites, Redis, and the digests by which the leader compares the hosts.

mod file_digests;

pub(crate) use file_digests::FileDigests;

use crate::tasks::shared::NodeShared;
use aws_lc_rs::hmac;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use twinsite_cluster_tasks::record_task_progress;
use twinsite_consensus::LogHistory;
use twinsite_controller::report::{
    ChainView, MediaReply, PARTS_INTERVAL, PartsView, REPORT_PARTS_MAX,
};
use twinsite_health::{MediaAnswer, ask_at_site, cookie_digest};
use twinsite_model::spec::{MediaPlan, NodeSpec, UpstreamSpec};
use twinsite_model::{ClusterSpec, UpstreamName};
use twinsite_node_config::config::NodeConfig;
use twinsite_rooms::{RedisAdmin, RedisServer};

/// Pause after a failed command to Redis, so that its repair shows soon.
const REDIS_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for that command. A failover of Redis usually ends within it.
const REDIS_TIMEOUT: Duration = Duration::from_secs(4);
/// Number of ports that a media node of edumeet 4 has by default.
const MEDIA_NODE_PORTS: u16 = 250;

/// The key of the digests. The cluster's founding gives it a random part that only the nodes know.
#[derive(Clone)]
pub(crate) struct DigestKey(hmac::Key);

impl DigestKey {
    pub(in crate::tasks) fn of(shared: &NodeShared, spec: &ClusterSpec) -> Self {
        let founding = match shared.node.raft.history() {
            LogHistory::Founded(founding) => founding.disk,
            LogHistory::Empty | LogHistory::Unnamed => 0,
        };
        Self::new(&format!("{} {founding}", spec.cluster))
    }

    fn new(secret: &str) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()))
    }

    fn digest(&self, data: &[u8]) -> u64 {
        let tag = hmac::sign(&self.0, data);
        u64::from_be_bytes(tag.as_ref().first_chunk().copied().unwrap_or_default())
    }
}

/// Repeats the tests, and keeps their results for the reports. Never returns.
pub(in crate::tasks) async fn run(shared: Arc<NodeShared>, config: NodeConfig) {
    // A hung file system must stop only the comparison of the files.
    tokio::join!(compare_files(&shared), test_others(&shared, &config));
}

fn update(shared: &NodeShared, change: impl FnOnce(&mut PartsView)) {
    change(Arc::make_mut(shared.parts.lock().get_or_insert_default()));
}

async fn compare_files(shared: &Arc<NodeShared>) {
    loop {
        sleep(PARTS_INTERVAL).await;
        let spec = shared.node.raft.state().spec.clone();
        let has_files = |spec: &Arc<ClusterSpec>| spec.routes.iter().any(|it| it.files.is_some());
        let Some(spec) = spec.filter(|spec| has_files(spec) && shared.proxy.is_some()) else {
            continue;
        };

        let key = DigestKey::of(shared, &spec);
        let digests = shared.file_digests.clone();
        let read = spawn_blocking(move || digests.of_roots(&spec, &key));
        let files = read.await.unwrap_or_default().into_iter();
        let files = files.map(|(root, digest)| (root.display().to_string(), digest));
        // The first results of the other tests begin the view, so that none of them looks missing.
        if let Some(parts) = &mut *shared.parts.lock() {
            Arc::make_mut(parts).files = files.take(REPORT_PARTS_MAX).collect();
        }
    }
}

async fn test_others(shared: &Arc<NodeShared>, config: &NodeConfig) {
    loop {
        record_task_progress();
        let state = shared.node.raft.state();
        let known = state.spec.as_deref();
        let Some((spec, me)) = known.and_then(|it| Some((it, it.node(shared.node.me)?))) else {
            sleep(REDIS_RETRY_DELAY).await;
            continue;
        };

        let key = DigestKey::of(shared, spec);
        let (chains, media, redis, cookies) = tokio::join!(
            chains(shared, spec),
            media(spec, me, config).boxed(),
            redis(spec, config).boxed(),
            cookies(spec, me, config, &key).boxed(),
        );

        let pause = match redis {
            Some(Err(_)) => REDIS_RETRY_DELAY,
            Some(Ok(())) | None => PARTS_INTERVAL,
        };
        update(shared, |parts| {
            parts.chains = chains;
            parts.media = media;
            parts.redis = redis;
            parts.key_id = key.digest(b"identity");
            parts.cookies = cookies;
        });
        sleep(pause).await;
    }
}

async fn chains(shared: &NodeShared, spec: &ClusterSpec) -> BTreeMap<String, ChainView> {
    let Some(proxy) = shared.proxy.clone().filter(|_| spec.speaks_tls()) else {
        return BTreeMap::new();
    };

    let read = move || {
        let chains = proxy.chains().take(REPORT_PARTS_MAX).map(|(name, chain)| {
            let view = ChainView {
                is_public: chain.is_public,
                issuers: chain.issuers,
            };
            (name, view)
        });
        chains.collect()
    };
    spawn_blocking(read).await.unwrap_or_default()
}

/// Probes the media ports of the other sites at their announced addresses, as a client would reach
/// them.
async fn media(
    spec: &ClusterSpec,
    me: &NodeSpec,
    config: &NodeConfig,
) -> BTreeMap<UpstreamName, MediaReply> {
    // A cluster on one machine announces addresses that are not its own.
    let has_network = !config.dial.resolve(me.peer).ip().is_loopback();
    if !spec.media.enabled || spec.media.forward || !me.kind.votes() || !has_network {
        return BTreeMap::new();
    }

    let plan = MediaPlan::of(spec).unwrap_or_default();
    let elsewhere = spec.room_servers().into_iter();
    let targets = elsewhere.filter(|it| it.site != me.site).filter_map(|it| {
        let address = spec.site(&it.site)?.announced_ip?;
        let to = SocketAddr::new(address, media_port(spec, &plan, it)?);
        Some((&it.name, config.dial.resolve(to)))
    });

    let mut probes = Vec::new();
    for (upstream, to) in targets.take(REPORT_PARTS_MAX) {
        probes.push(async move {
            let reply = match ask_at_site(upstream, to).await {
                MediaAnswer::Reached => MediaReply::Answered,
                MediaAnswer::Unattended => MediaReply::Closed,
                MediaAnswer::Misled { .. } | MediaAnswer::Silent => MediaReply::Missing,
            };
            (upstream.clone(), reply)
        });
    }
    join_all(probes).await.into_iter().collect()
}

/// Returns the port at which the media of a room server is probed.
fn media_port(spec: &ClusterSpec, plan: &MediaPlan, server: &UpstreamSpec) -> Option<u16> {
    if server.media_nodes.is_empty() {
        return Some(plan.ports(&server.name)?.probe());
    }

    // A media node listens at the start of its range, so its last port is usually free.
    let ports = spec.media.ports;
    let default_end = ports.first().saturating_add(MEDIA_NODE_PORTS - 1);
    Some(ports.last().min(default_end))
}

/// Asks the instances on this host for the digests of their cookie secrets.
async fn cookies(
    spec: &ClusterSpec,
    me: &NodeSpec,
    config: &NodeConfig,
    key: &DigestKey,
) -> BTreeMap<UpstreamName, u64> {
    let plan = MediaPlan::of(spec).unwrap_or_default();
    let key = key.digest(b"cookies");
    let probe_address = |instance: &UpstreamSpec| {
        let host = instance.address.parse::<SocketAddr>().ok()?.ip();
        let port = plan.ports(&instance.name)?.probe();
        Some(config.dial.resolve((host, port).into()))
    };

    let mut questions = Vec::new();
    for instance in spec.instances_at(me).into_iter().take(REPORT_PARTS_MAX) {
        let Some(to) = probe_address(instance) else {
            continue;
        };
        questions.push(async move { Some((instance.name.clone(), cookie_digest(to, key).await?)) });
    }
    join_all(questions).await.into_iter().flatten().collect()
}

/// Sends a command through this host's endpoint, on a new connection.
async fn redis(spec: &ClusterSpec, config: &NodeConfig) -> Option<Result<(), String>> {
    let endpoint = config.redis.as_ref()?.listen;
    let server = RedisServer::new(&format!("redis://{endpoint}"), None).ok()?;
    let client = RedisAdmin::new(server, endpoint).with_response_timeout(REDIS_TIMEOUT);

    // A managed server's own node tests its writes, without a wait for the replicas.
    let is_write = spec.redis.servers.is_empty();
    let reply = timeout(REDIS_TIMEOUT, client.test_command(is_write)).await;
    Some(reply.unwrap_or_else(|_| Err("it does not answer".to_owned())))
}
