//! Keeps the newest responses of all nodes. Each node has its own task, so that a dead one delays
//! no update.

use crate::overview::{EventLine, Observations, Overview};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use twinsite_api::describe::{NodeNames, describe_event};
use twinsite_api::view::NodeView;
use twinsite_api::{Client, WatchMessage};
use twinsite_model::Event;

/// Interval between reads of an unchanged node. Reports and probes are not part of the watch.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time between two reads of one node, and between two overviews.
const UPDATE_PAUSE: Duration = Duration::from_millis(40);
/// Interval between reads of the certificates, which make the leader call every node.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between reads of the recent requests.
const TRAFFIC_INTERVAL: Duration = Duration::from_secs(3);
/// Number of events that the overview lists.
const EVENTS_MAX: usize = 30;

type Shared = watch::Sender<Observations>;

/// Follows a cluster. Its tasks end when the last clone is dropped.
#[derive(Clone)]
pub struct ClusterMonitor {
    observations: watch::Receiver<Observations>,
    node_count: usize,
    last_reachable: Arc<Mutex<Option<Overview>>>,
    _tasks: Arc<JoinSet<()>>,
}

impl ClusterMonitor {
    /// Starts to follow the nodes of a client. Call it on a tokio runtime.
    pub fn start(client: &Client) -> Self {
        let (shared, mut observations) = watch::channel(Observations::default());
        observations.mark_changed();
        let mut tasks = JoinSet::new();
        let node_count = client
            .endpoints()
            .into_iter()
            .collect::<BTreeSet<_>>()
            .len();

        tasks.spawn(follow_endpoints(client.clone(), shared.clone()));
        tasks.spawn(read_certificates(client.clone(), shared));
        Self {
            observations,
            node_count,
            last_reachable: Arc::default(),
            _tasks: Arc::new(tasks),
        }
    }

    /// Waits for news, and returns the overview. The first one waits for the first response of
    /// every node.
    pub async fn next(&mut self) -> Overview {
        sleep(UPDATE_PAUSE).await;
        loop {
            if self.observations.changed().await.is_err() {
                std::future::pending::<()>().await; // this monitor keeps the senders' tasks alive
            }

            let observations = self.observations.borrow_and_update();
            if observations.nodes.len() >= self.node_count {
                let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
                let overview = Overview::of(
                    &observations,
                    u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
                );
                let mut last = self.last_reachable.lock();
                return match &*last {
                    Some(last) if !overview.is_reachable => overview.with_last_state(last.clone()),
                    _ if overview.is_reachable => last.insert(overview).clone(),
                    _ => overview,
                };
            }
        }
    }
}

/// Starts the tasks of each endpoint, also of those that the client learns later.
async fn follow_endpoints(client: Client, shared: Shared) {
    let mut tasks = JoinSet::new();
    let mut followed = BTreeSet::new();
    loop {
        for address in client
            .endpoints()
            .into_iter()
            .filter(|address| followed.insert(*address))
        {
            let Some(node) = client.local(address) else {
                continue;
            };
            let changed = Arc::new(Notify::new());
            tasks.spawn(watch_node(
                node.clone(),
                Arc::clone(&changed),
                shared.clone(),
            ));
            tasks.spawn(read_traffic(address, node.clone(), shared.clone()));
            tasks.spawn(read_node(address, node, changed, shared.clone()));
        }
        sleep(READ_INTERVAL).await;
    }
}

async fn read_traffic(address: SocketAddr, node: Client, shared: Shared) {
    loop {
        if let Ok(traffic) = node.traffic().await {
            shared.send_modify(|all| drop(all.traffic.insert(address, traffic)));
        }
        sleep(TRAFFIC_INTERVAL).await;
    }
}

/// Records a node's events, and signals each change.
async fn watch_node(node: Client, changed: Arc<Notify>, shared: Shared) {
    loop {
        let Ok(mut messages) = node.watch(None).await else {
            sleep(READ_INTERVAL).await;
            continue;
        };

        let mut names = NodeNames::default();
        while let Some(message) = messages.recv().await {
            match message {
                WatchMessage::Snapshot(state) => names = NodeNames::of(&state),
                WatchMessage::Change {
                    revision,
                    at,
                    events,
                } => {
                    if events.iter().all(is_routine) {
                        continue;
                    }
                    names.follow(&node, &events).await;
                    let lines = events.iter().filter(|event| is_listed(event));
                    let line = |event| EventLine {
                        revision: revision.0,
                        at_ms: at.0,
                        text: describe_event(&names, event),
                    };
                    shared.send_if_modified(|all| add_events(all, lines.map(line).collect()));
                }
                WatchMessage::Bookmark(_) | WatchMessage::NoQuorum => continue,
            }
            changed.notify_one();
        }
    }
}

const fn is_routine(event: &Event) -> bool {
    matches!(
        event,
        Event::RoomPinned { .. } | Event::RoomsExpired { .. } | Event::TicketKeyRotated
    )
}

/// Whether the list of events shows an event. The timeline already has the steps of moves.
const fn is_listed(event: &Event) -> bool {
    !is_routine(event)
        && !matches!(
            event,
            Event::StepStarted { .. } | Event::StepFinished { .. }
        )
}

/// Adds the events of one revision, unless another node has delivered them. Returns whether they
/// are new.
fn add_events(all: &mut Observations, lines: Vec<EventLine>) -> bool {
    // The time comes first, because a restored cluster counts its revisions again.
    let position = |line: &EventLine| (line.at_ms, line.revision);
    let is_new = lines.first().map(position) > all.events.front().map(position);
    if is_new {
        for line in lines {
            all.events.push_front(line);
        }
        all.events.truncate(EVENTS_MAX);
    }
    is_new
}

/// Reads a node's own view after each change, and at an interval.
async fn read_node(address: SocketAddr, node: Client, changed: Arc<Notify>, shared: Shared) {
    loop {
        for (_, response) in node.local_states().await {
            let view = match response {
                Ok(response) => Ok(with_leader_details(&node, response.into()).await),
                Err(error) => Err(error.message),
            };
            shared.send_modify(|all| drop(all.nodes.insert(address, view)));
        }
        sleep(UPDATE_PAUSE).await;
        timeout(READ_INTERVAL, changed.notified()).await.ok();
    }
}

/// Adds the forecasts and the connection counts, if the node leads. A leader that fails meanwhile
/// adds none.
async fn with_leader_details(node: &Client, mut view: NodeView) -> NodeView {
    if view.leads() {
        let read = async {
            for ip in view
                .response
                .state
                .iter()
                .flat_map(|state| &state.floating_ips)
            {
                view.explanations
                    .extend(node.explain(Some(&ip.name)).await.ok());
            }
            view.connections = node.connections().await.unwrap_or_default();
        };
        timeout(READ_INTERVAL, read).await.ok();
    }
    view
}

async fn read_certificates(client: Client, shared: Shared) {
    loop {
        let (Ok(nodes), Ok(servers)) =
            tokio::join!(client.certificates(), client.server_certificates())
        else {
            sleep(READ_INTERVAL).await;
            continue;
        };
        shared.send_modify(|all| {
            all.node_certificates = nodes.nodes;
            all.server_certificates = servers.certificates;
        });
        sleep(CERTIFICATE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_revision_is_listed_once() {
        let mut all = Observations::default();
        let mut add = |revision, at_ms| {
            add_events(
                &mut all,
                vec![EventLine {
                    revision,
                    at_ms,
                    text: String::new(),
                }],
            )
        };
        assert_eq!(
            [add(5, 10), add(6, 10), add(5, 10), add(6, 10), add(2, 99)],
            [true, true, false, false, true]
        );
    }
}
