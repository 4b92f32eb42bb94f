//! Measures one loss of the owner, from outside.

use crate::error::BenchError;
use crate::rig::{EFFECT_TIMEOUT, REQUEST_TIMEOUT, Rig, wait_until};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::time::{sleep, timeout};
use twinsite_api::v1;
use twinsite_drill::http_client::IDENTITY_PATH;
use twinsite_drill::http_client::{self as http, KeepAliveConnection};
use twinsite_drill::process_name::ProcessName;
use twinsite_model::NodeName;

/// Interval between the connection attempts to one address, for each address. The clients share the
/// processors with the cluster.
const PAUSE_PER_ADDRESS: Duration = Duration::from_micros(400);
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// The way in which the owner is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnerFault {
    Killed,
    Frozen,
}

/// The times of one takeover, all counted from the fault, and the restart of the lost node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Takeover {
    /// The last move has begun.
    pub(super) decided: Duration,
    /// The first address responds again.
    pub(super) first: Duration,
    /// Every address responds again.
    pub(super) all: Duration,
    /// Time from the new start of the lost node until it is ready.
    pub(super) start: Duration,
}

/// Ends the owner of all addresses, measures the takeover, and starts the node again.
pub(super) async fn measure(
    rig: &mut Rig,
    owner: &NodeName,
    fault: OwnerFault,
) -> Result<Takeover, BenchError> {
    rig.api.reset_breaker().await?;
    let client = rig.cluster.layout().client(0);
    let port = rig.cluster.layout().floating.port();
    let addresses: Vec<_> = rig
        .spec
        .floating_ips
        .with_spares()
        .iter()
        .filter_map(|ip| Some(SocketAddr::new(ip.address?, port)))
        .collect();

    let pause = (PAUSE_PER_ADDRESS * addresses.len() as u32).max(PAUSE_MIN);
    let process = ProcessName::Node(owner.clone());
    let began = Instant::now();
    let wall = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let inject = async {
        match fault {
            OwnerFault::Killed => rig.cluster.kill(&process).await.map_err(BenchError::from),
            OwnerFault::Frozen => rig.cluster.freeze(&process).map_err(BenchError::from),
        }
    };

    let served = addresses.iter().zip(0..).map(async |(address, number)| {
        sleep(PAUSE_PER_ADDRESS * number).await; // spreads the requests
        let successor = wait_for_successor(client, *address, owner, pause);
        let timed_out = |_| BenchError::TimedOut(format!("a takeover of {address}"));
        timeout(EFFECT_TIMEOUT, successor)
            .await
            .map(|()| began.elapsed())
            .map_err(timed_out)
    });
    let ((), times) = tokio::try_join!(biased; inject, try_join_all(served))?;
    rig.cluster.kill(&process).await?;

    let state = rig.settle().await?;
    let decided = last_decision(&state, owner, wall)?.saturating_sub(wall);
    rig.cluster.start_process(&process)?;
    let node = rig
        .cluster
        .layout()
        .node(owner)
        .cloned()
        .ok_or_else(|| BenchError::TimedOut(owner.to_string()))?;

    let start = rig.wait_ready(&node).await?;
    let first = times.iter().min();
    let all = times.iter().max();
    Ok(Takeover {
        decided,
        first: first.copied().unwrap_or_default(),
        all: all.copied().unwrap_or_default(),
        start,
    })
}

/// Waits until a node other than `lost` responds.
async fn wait_for_successor(client: IpAddr, at: SocketAddr, lost: &NodeName, pause: Duration) {
    loop {
        let mut connection = connect(client, at, pause).await;
        let page = connection
            .get(at, IDENTITY_PATH, REQUEST_TIMEOUT)
            .await
            .ok();
        if page
            .and_then(|page| page.identity)
            .is_some_and(|identity| identity.node != *lost)
        {
            return;
        }
    }
}

/// Starts a connection attempt after each pause, until one succeeds. Attempts overlap, because a
/// blocked address is silent.
async fn connect(client: IpAddr, at: SocketAddr, pause: Duration) -> KeepAliveConnection {
    let turns = stream::repeat(()).then(|()| sleep(pause));
    let attempts = turns.map(|()| KeepAliveConnection::open(client, at, REQUEST_TIMEOUT, true));
    let mut attempts = pin!(attempts.buffer_unordered(usize::MAX));
    loop {
        if let Some(Ok(connection)) = attempts.next().await {
            return connection;
        }
    }
}

/// Returns the start of the last move since `fault`. Checks that the history has a move for each
/// address, and that the breaker counted one loss.
fn last_decision(
    state: &v1::State,
    owner: &NodeName,
    fault: Duration,
) -> Result<Duration, BenchError> {
    let from_owner = |it: &&v1::Operation| {
        it.from
            .as_ref()
            .is_some_and(|from| from.node_name == owner.as_str())
    };
    let starts = state
        .history
        .iter()
        .filter(from_owner)
        .filter_map(|it| Some(Duration::from_millis(it.steps.first()?.started_ms)));

    let starts: Vec<_> = starts
        .filter(|start| *start + Duration::from_millis(1) >= fault)
        .collect();
    let moves = starts.len();
    let addresses = state.floating_ips.len();
    let counted = state.automatic_failovers_ms.len();
    if moves != addresses || counted != 1 {
        let why = format!(
            "the history has {moves} moves of {addresses} addresses, and the breaker counts \
             {counted} failovers"
        );
        return Err(BenchError::Unexpected(why));
    }
    Ok(starts.into_iter().max().unwrap_or_default())
}

/// Moves every address to the owner of the first, and returns that node.
pub(super) async fn gather(rig: &mut Rig) -> Result<NodeName, BenchError> {
    let state = rig.settle().await?;
    let owner = rig.owner().await?;
    let elsewhere = state.floating_ips.iter().filter(|ip| {
        ip.owner
            .as_ref()
            .is_some_and(|it| it.node_name != owner.as_str())
    });
    try_join_all(
        elsewhere.map(|ip| rig.move_ip(twinsite_model::MoveKind::Switchover, &ip.name, &owner)),
    )
    .await?;

    let client = rig.cluster.layout().client(0);
    let at = rig.cluster.layout().floating;
    wait_until("the owner", PAUSE_MIN, async || {
        http::get_once(client, at, IDENTITY_PATH, REQUEST_TIMEOUT)
            .await
            .is_ok()
    })
    .await?;
    Ok(owner)
}
