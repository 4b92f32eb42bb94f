//! The running node's side of the control socket: admits a reload, and adopts the tunnels of earlier processes.

use super::protocol::{ControlStream, Place, Request, Response, socket_path};
use crate::tasks::address::relay::HostRelay;
use crate::tasks::shared::NodeShared;
use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::UnixListener;
use tokio::sync::{Mutex, mpsc};
use twinsite_cluster_tasks::{HandoverError, can_keep, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{NodeId, State};
use twinsite_proxy::{AdoptedTunnel, TunnelPlace};

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Time for which a reload waits for the end of a move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
const MOVE_POLL: Duration = Duration::from_millis(50);
const USE_RESTART: &str = "nothing has changed; a restart works, but closes the connections";

/// A reload that the node has admitted. Its connections are bound to the relay.
pub(in crate::tasks) struct ReloadOrder {
    pub(super) program: PathBuf,
    /// The command that waits for the result.
    pub(super) caller: ControlStream,
    /// The agreed state before the addresses were released.
    pub(super) state: Arc<State>,
}

/// Listens on the control socket, which tells an earlier process that this one is ready. Returns the admitted reloads.
pub(in crate::tasks) fn serve(
    data: &Path,
    shared: Arc<NodeShared>,
) -> io::Result<mpsc::Receiver<ReloadOrder>> {
    let path = socket_path(data);
    drop(std::fs::remove_file(&path)); // left by an earlier incarnation, if there was one
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    let (orders, admitted) = mpsc::channel(1);
    let orders = Arc::new(Mutex::new(Some(orders)));
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(respond(
                    ControlStream::new(stream),
                    Arc::clone(&shared),
                    Arc::clone(&orders),
                ))),
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    });
    Ok(admitted)
}

/// `orders` is empty once a reload has been admitted.
async fn respond(
    mut stream: ControlStream,
    shared: Arc<NodeShared>,
    orders: Arc<Mutex<Option<mpsc::Sender<ReloadOrder>>>>,
) {
    let (pid, mut adopted) = (stream.peer_pid().unwrap_or_default(), BTreeMap::new());
    while let Ok(request) = stream.receive().await {
        let response = match request {
            Request::Reload { program } => {
                let mut orders = orders.lock().await;
                match orders.take() {
                    None => Response::Failed("a reload is running".to_owned()),
                    Some(sender) => match admit(&shared).await {
                        Ok(state) => {
                            return drop(sender.try_send(ReloadOrder { program, caller: stream, state }));
                        }
                        Err(why) => {
                            *orders = Some(sender);
                            Response::Failed(why)
                        }
                    },
                }
            }
            Request::Carrying { connections, tunnels } => {
                let Some(host) = &shared.relay else { return };
                host.predecessors.lock().insert(pid, connections);
                // A starting node has an outdated state, in which an upstream may be missing.
                let is_current = shared.quorum.is_known::<TokioRuntime>(&timing(&shared.raft));
                Response::Close(if is_current { adopt(host, &mut adopted, tunnels) } else { Vec::new() })
            }
        };
        if stream.send(&response).await.is_err() {
            break;
        }
    }
    if let Some(host) = &shared.relay {
        host.predecessors.lock().remove(&pid);
    }
}

/// Makes `adopted` equal to the reported tunnels. Returns the places whose tunnels must close.
fn adopt(
    host: &HostRelay,
    adopted: &mut BTreeMap<TunnelPlace, Vec<AdoptedTunnel>>,
    reported: Vec<(Place, u32)>,
) -> Vec<Place> {
    let (mut known, mut closing) = (std::mem::take(adopted), Vec::new());
    for (place, count) in reported {
        let place = TunnelPlace::from(place);
        let mut tunnels = known.remove(&place).unwrap_or_default();
        tunnels.truncate(count as usize);
        tunnels.extend((tunnels.len()..count as usize).map_while(|_| host.proxy.adopt_tunnel(&place)));
        if tunnels.first().is_none_or(AdoptedTunnel::must_close) {
            closing.push(place.clone().into());
        }
        adopted.insert(place, tunnels);
    }
    closing
}

/// Checks that a reload harms no client, and hands the connections to the relay.
async fn admit(shared: &NodeShared) -> Result<Arc<State>, String> {
    let is_moving = || shared.raft.state().floating_ips.values().any(|entry| entry.operation.is_some());
    let began = Instant::now();
    while is_moving() && began.elapsed() < MOVE_TIMEOUT {
        tokio::time::sleep(MOVE_POLL).await;
    }
    let state = shared.raft.state();
    if std::process::id() == 1 {
        return Err(
            "the node is the first process of its container, which ends with it; replace the container"
                .to_owned(),
        );
    }
    let voters: Vec<_> = shared.raft.status().borrow().voters().collect();
    let reachable = shared.reachable_nodes();
    if quorum_needs(shared.me, &voters, |node| reachable.contains(&node)) {
        let missing: Vec<_> =
            voters.iter().filter(|it| !reachable.contains(it)).map(|it| state.node_name(*it)).collect();
        return Err(format!(
            "the quorum needs this node, because {} does not respond; repair that first",
            missing.join(", ")
        ));
    }
    if let Some((ip, _)) = state.floating_ips.iter().find(|(_, entry)| entry.operation.is_some()) {
        return Err(format!("floating IP `{ip}` is moving; try again when it has moved"));
    }
    let (Some(host), Some(spec)) = (&shared.relay, &state.spec) else { return Ok(state) };
    let is_own = |ip: &&FloatingIpSpec| state.owner(&ip.name).is_some_and(|owner| owner.node == shared.me);
    let owned: Vec<_> = spec.floating_ips.iter().filter(is_own).collect();
    if let Some(ip) = owned.iter().find(|ip| !can_keep(ip) || !host.is_enabled()) {
        let disabled = if can_keep(ip) { "keep_connections is 0" } else { "it is a loopback address" };
        let why = host.obstacle.as_deref().unwrap_or(disabled);
        return Err(format!(
            "the connections of floating IP `{}` cannot be kept ({why}): {USE_RESTART}",
            ip.name
        ));
    }
    for ip in &owned {
        let targets = spec
            .candidates(ip)
            .map(|node| node.id)
            .filter(|node| *node != shared.me && reachable.contains(node));
        host.relay.begin_handover::<TokioRuntime>(ip, targets.collect());
    }
    for ip in &owned {
        let why = match host.relay.prepared(&ip.name).await {
            Some(Ok(())) => continue,
            Some(Err(HandoverError::Refused(node))) => {
                format!("{} does not relay; upgrade it, or run `twinsite check` there", state.node_name(node))
            }
            Some(Err(error)) => error.to_string(),
            None => "a move has begun".to_owned(),
        };
        host.relay.cancel_handovers();
        return Err(format!(
            "the connections of floating IP `{}` cannot be kept ({why}): {USE_RESTART}",
            ip.name
        ));
    }
    Ok(state)
}

/// Whether the other voters lack a quorum, although they would have one if all of them responded.
fn quorum_needs(me: NodeId, voters: &[NodeId], responds: impl Fn(NodeId) -> bool) -> bool {
    let others = || voters.iter().filter(|voter| **voter != me);
    let needed = voters.len() / 2 + 1;
    voters.contains(&me)
        && others().count() >= needed
        && others().filter(|voter| responds(**voter)).count() < needed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_avoidable_loss_of_the_quorum_blocks_a_reload() {
        let needs = |voters: u64, responding: u64| {
            quorum_needs(NodeId(1), &(1..=voters).map(NodeId).collect::<Vec<_>>(), |node| {
                node.0 <= responding
            })
        };
        assert_eq!([needs(3, 3), needs(3, 2), needs(5, 4), needs(5, 3)], [false, true, false, true]);
        assert!(!needs(1, 1), "a single node has no better time");
        assert!(!quorum_needs(NodeId(9), &[1, 2, 3].map(NodeId), |_| false), "an edge node has no vote");
    }
}
