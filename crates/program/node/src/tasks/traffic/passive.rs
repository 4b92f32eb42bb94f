//! Uses real traffic as evidence. An upstream that fails a request is probed immediately, and live
//! tunnels show where rooms are. In return, the proxy learns from the probes which unhealthy
//! upstreams are gone or hung.

use super::busy_upstreams::Doubts;
use super::own_probes::ProbeComparison;
use super::silent_sites::SilentSites;
use crate::tasks::shared::NodeShared;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress, rounds};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::FaultKind;
use twinsite_health::HealthStatuses;
use twinsite_model::WallTime;
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{RoomKey, UpstreamName};
use twinsite_proxy::{Proxy, Reachability};
use twinsite_rooms::{NodeConnections, PinEvent, Sessions};

/// Interval at which live tunnels are reported to the session service.
const LIVE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two reviews of the unhealthy upstreams.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

/// Passes failed requests to the probes, and live tunnels to the session service. Passes probe
/// results and moved rooms to the proxy. Runs for as long as the proxy and that service do.
pub(crate) async fn run(proxy: Proxy, shared: Arc<NodeShared>) {
    let probes = Arc::clone(&shared.probes);
    let sessions = shared.sessions.clone();
    let mut silent_sites = SilentSites::default();
    let mut rooms = sessions.subscribe();
    let mut failures = proxy.upstream_failures();
    let mut live = rounds(LIVE_REPORT_INTERVAL);
    let opinions = probes.opinions();
    let mut reviews = rounds(REVIEW_INTERVAL);

    let mut reviewed = HealthStatuses::new();
    let mut doubts = Doubts::default();
    let mut comparison = ProbeComparison::default();

    loop {
        record_task_progress();
        tokio::select! {
            failed = failures.recv() => match failed {
                Ok(upstream) => probes.suspect(&upstream),
                Err(RecvError::Lagged(_)) => {} // the regular probes will detect the failures
                Err(RecvError::Closed) => return,
            },
            _ = live.tick() => report_live_rooms(&proxy, &sessions),
            _ = reviews.tick() => {
                let before = std::mem::replace(&mut reviewed, opinions.borrow().clone());

                // If all nodes of a site fall silent, its upstreams are probably lost too.
                silent_sites.suspect_their_upstreams(&shared);

                // An overloaded upstream accepts no probe, and would count as gone. `doubts` lists
                // the upstreams that accept none, and tells the probes which of them still
                // acknowledge packets on open connections. Those then do not count as gone.
                doubts.update(&proxy, &before, &reviewed);
                doubts.read_acknowledgements(&proxy, &probes);

                comparison.update(&proxy, &shared, &before, &reviewed);
                close_tunnels_of_lost_upstreams(&proxy, &before, &reviewed);
                proxy.review_drains(trusted_time(&shared));
            }
            event = rooms.next() => match event {
                // The proxy closes the room's tunnels to other upstreams, so that all members meet.
                Some(PinEvent::Changed { room, upstream }) => proxy.room_moved(room, &upstream),
                // The pin has expired or was evicted. The room has not moved, so its tunnels stay.
                Some(PinEvent::Removed { .. }) => {}
                // Events were missed, so all tunnels are compared with their rooms.
                Some(PinEvent::Resync) => move_misplaced_tunnels(&proxy, &sessions),
                None => return,
            },
        }
    }
}

/// Returns this host's time. If its clock is wrong, it returns the time of the cluster's last
/// change, so that no deadline passes early.
fn trusted_time(shared: &NodeShared) -> WallTime {
    if shared.node.faults.has(FaultKind::Clock) {
        shared.node.raft.state().wall
    } else {
        TokioRuntime::wall_now()
    }
}

/// Gives the probe results to the proxy, which closes its tunnels to unhealthy upstreams that are
/// gone or hung.
fn close_tunnels_of_lost_upstreams(
    proxy: &Proxy,
    before: &HealthStatuses,
    opinions: &HealthStatuses,
) {
    proxy.review_upstreams(changed_keys(before, opinions), |upstream| {
        // A long interval between successful probes does not count as silence.
        let opinion = opinions
            .get(upstream)
            .filter(|opinion| opinion.responded_at < opinion.probed_at)?;
        Some(Reachability {
            gone: opinion.gone,
            is_host_silent: opinion.is_host_silent,
            silence: opinion.responded_at.elapsed(),
        })
    });
}

/// Moves every misplaced tunnel to its room's upstream.
fn move_misplaced_tunnels(proxy: &Proxy, sessions: &Sessions) {
    for (room, place) in misplaced_rooms(proxy.live_rooms(), |room| {
        sessions.answer(room).map(|pin| pin.upstream)
    }) {
        proxy.room_moved(room, &place);
    }
}

/// Returns the rooms that have a tunnel to the wrong upstream, each with its correct upstream.
/// Checks only rooms with tunnels, because a node remembers many more.
fn misplaced_rooms(
    tunnels: Vec<(RoomKey, UpstreamName)>,
    place: impl Fn(RoomKey) -> Option<UpstreamName>,
) -> BTreeMap<RoomKey, UpstreamName> {
    let stray = |(room, at): (RoomKey, UpstreamName)| {
        Some((room, place(room).filter(|place| *place != at)?))
    };
    tunnels.into_iter().filter_map(stray).collect()
}

fn report_live_rooms(proxy: &Proxy, sessions: &Sessions) {
    let rooms = proxy.live_rooms();
    let mut counts: BTreeMap<_, u32> = BTreeMap::new();
    for (room, _) in &rooms {
        *counts.entry(*room).or_default() += 1;
    }
    sessions.put_connections(NodeConnections {
        rooms: counts,
        upstreams: proxy.connections(),
    });
    sessions.observe_live(rooms);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rooms_with_a_misplaced_tunnel_are_selected() {
        let name = |text: &str| UpstreamName::new(text).unwrap();
        let here = RoomKey([1; 16]);
        let strayed_one = RoomKey([2; 16]);
        let unknown = RoomKey([3; 16]);
        let tunnels = vec![
            (here, name("one")),
            (strayed_one, name("one")),
            (strayed_one, name("two")),
            (strayed_one, name("one")),
            (unknown, name("one")),
        ];

        let place = |room| match room {
            room if room == here => Some(name("one")),
            room if room == strayed_one => Some(name("two")),
            _ => None,
        };
        assert_eq!(
            misplaced_rooms(tunnels, place),
            BTreeMap::from([(strayed_one, name("two"))])
        );
    }
}
