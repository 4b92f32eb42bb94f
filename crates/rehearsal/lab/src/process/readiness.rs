//! Waiting until a cluster is healthy, seen from outside, with visible progress.

use super::ProcessError;
use crate::layout::{Layout, PEER_PORT};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use twinsite_drill::http_client;
use twinsite_drill::scenario::topology::StoreChoice;

/// A progress update while waiting for a cluster to become ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartupProgress {
    /// A short name of the current stage.
    pub stage: &'static str,
    /// Number of this stage's checks that have passed.
    pub done: usize,
    /// Total number of this stage's checks.
    pub of: usize,
}

const ASK_TIMEOUT: Duration = Duration::from_millis(700);
const POLL: Duration = Duration::from_millis(25);

#[derive(Debug, Clone, PartialEq, Eq)]
enum ReadinessCheck {
    /// The address accepts connections.
    Listens(SocketAddr),
    /// The path is answered with 200 through this address.
    Answers {
        from: IpAddr,
        to: SocketAddr,
        path: &'static str,
    },
}

impl fmt::Display for ReadinessCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listens(address) => write!(f, "no process listens on {address}"),
            Self::Answers { to, path, .. } => write!(f, "no valid response from http://{to}{path}"),
        }
    }
}

fn readiness_checks(layout: &Layout) -> Vec<(&'static str, Vec<ReadinessCheck>)> {
    let answers = |from, to, path| ReadinessCheck::Answers { from, to, path };
    let client = layout.client(15_999);
    let redis =
        (layout.store == StoreChoice::OwnRedis).then(|| ReadinessCheck::Listens(layout.redis()));
    let instances = layout
        .instances
        .iter()
        .map(|instance| answers(layout.operator(), instance.address, "/health"));
    let nodes = layout
        .nodes
        .iter()
        .map(|node| ReadinessCheck::Listens(SocketAddr::new(node.ip, PEER_PORT)));

    let proxies = layout.nodes.iter().filter(|node| node.kind.serves());
    let proxies = proxies.map(|node| answers(client, layout.own_http(node), "/health"));
    vec![
        ("session store", redis.into_iter().collect()),
        ("meeting instances", instances.collect()),
        ("nodes", nodes.collect()),
        (
            "floating address",
            vec![answers(client, layout.floating, "/.well-known/twinsite")],
        ),
        ("requests through every proxy", proxies.collect()),
    ]
}

/// Waits until all checks pass. Fails as soon as `look` reports a process error, or after
/// `startup_timeout`.
pub(super) async fn wait(
    layout: &Layout,
    logs: &Path,
    startup_timeout: Duration,
    look: &mut (dyn FnMut() -> Result<(), ProcessError> + Send),
    progress: &mut (dyn FnMut(StartupProgress) + Send),
) -> Result<(), ProcessError> {
    let start = Instant::now();
    for (stage, signs) in readiness_checks(layout)
        .into_iter()
        .filter(|(_, signs)| !signs.is_empty())
    {
        let of = signs.len();
        let mut missing = signs;
        progress(StartupProgress { stage, done: 0, of });

        while !missing.is_empty() {
            look()?;
            if start.elapsed() > startup_timeout {
                let addresses: Vec<_> = missing.iter().map(ReadinessCheck::to_string).collect();
                let waiting_for = format!("{stage}: {}", addresses.join(", "));
                return Err(ProcessError::NotReady {
                    after: startup_timeout,
                    waiting_for,
                    logs: logs.to_owned(),
                });
            }

            let mut still_missing = Vec::new();
            for sign in missing {
                if !passes(&sign).await {
                    still_missing.push(sign);
                }
            }
            missing = still_missing;
            progress(StartupProgress {
                stage,
                done: of - missing.len(),
                of,
            });
            if !missing.is_empty() {
                sleep(POLL).await;
            }
        }
    }
    Ok(())
}

async fn passes(sign: &ReadinessCheck) -> bool {
    match sign {
        ReadinessCheck::Listens(address) => {
            matches!(
                timeout(ASK_TIMEOUT, TcpStream::connect(address)).await,
                Ok(Ok(_))
            )
        }
        ReadinessCheck::Answers { from, to, path } => {
            let answer = http_client::get_once(*from, *to, path, ASK_TIMEOUT).await;
            answer.is_ok_and(|answer| answer.status == 200)
        }
    }
}
