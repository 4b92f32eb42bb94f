//! The measurements that show how much of its timings this host needs.

use crate::tasks::shared::NodeShared;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use twinsite_api::v1;
use twinsite_controller::FaultKind;
use twinsite_floating_ip::may_be_paused;
use twinsite_model::{ClusterSpec, NodeId};

/// Length of a measurement on request.
pub(super) const MEASURING_TIME: Duration = Duration::from_secs(5);
const PING_PAUSE: Duration = Duration::from_millis(15);
const PING_TIMEOUT: Duration = Duration::from_secs(1);
const COMMIT_PAUSE: Duration = Duration::from_millis(200);
/// A ping counts as lost if it takes this much longer than the median. TCP hides a lost packet, and
/// normally repeats it after 200 ms.
const LOST_DELAY: Duration = Duration::from_millis(100);

/// Returns what the node has measured while it ran.
pub(super) fn recorded(shared: &NodeShared, spec: &ClusterSpec) -> v1::TimingMargins {
    let margins = &shared.node.margins;
    let week = margins.week().clone();
    let (farthest_voter, round_trip_ms) = named(spec, margins.farthest_voter());
    let (worst_voter, worst_round_trip_ms) = named(spec, week.worst_round_trip());
    let buckets = week.renewal_delays().into_iter();
    let buckets = buckets.map(|(max_ms, count)| v1::DelayBucket { max_ms, count });

    v1::TimingMargins {
        observed_ms: week.observed().as_millis() as u64,
        period_ms: week.time_as_owner().as_millis() as u64,
        renewal_delays: buckets.collect(),
        longest_stall_ms: week.longest_stall().as_millis() as u64,
        farthest_voter,
        round_trip_ms,
        worst_voter,
        worst_round_trip_ms,
        commit_ms: millis(margins.write_time().unwrap_or_default()),
        lost_share: None,
        virtual_machine: may_be_paused(),
    }
}

/// Like [`recorded`], but measures the links and the disk now. A new node has too few samples, and
/// its worst round trips are those of the hosts' busy start.
pub(super) async fn measured(shared: &NodeShared, spec: &ClusterSpec) -> v1::TimingMargins {
    let end = Instant::now() + MEASURING_TIME;
    let voters: Vec<_> = shared.node.raft.status().borrow().voters().collect();
    let others = voters.into_iter().filter(|voter| *voter != shared.node.me);
    let links = others.map(async |voter| (voter, ping_until(shared, voter, end).await));
    let (links, commits) = tokio::join!(join_all(links), commit_until(shared, end));

    let round_trips = links.iter().map(|(voter, pings)| (*voter, median(pings)));
    let (farthest_voter, round_trip_ms) = named(spec, round_trips.max_by_key(|(_, time)| *time));
    let losses = links.iter().map(|(_, pings)| lost_share(pings));
    v1::TimingMargins {
        worst_voter: farthest_voter.clone(),
        worst_round_trip_ms: round_trip_ms,
        farthest_voter,
        round_trip_ms,
        commit_ms: millis(median(&commits)),
        lost_share: Some(losses.fold(0.0, f64::max)),
        ..recorded(shared, spec)
    }
}

/// Returns the time of each ping. An unanswered one counts with its timeout.
async fn ping_until(shared: &NodeShared, voter: NodeId, end: Instant) -> Vec<Duration> {
    let mut times = Vec::new();
    while Instant::now() < end {
        let response = shared.node.peers.echo(voter, 0, PING_TIMEOUT).await;
        times.push(response.map_or(PING_TIMEOUT, |it| it.took));
        sleep(PING_PAUSE).await;
    }
    times
}

/// Returns the time of each commit. A faulty disk counts with the whole time of the measurement.
async fn commit_until(shared: &NodeShared, end: Instant) -> Vec<Duration> {
    let mut times = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        // A failed commit stops the node, so a measurement must not risk one.
        let is_faulty = shared.node.faults.has(FaultKind::Disk);
        if is_faulty || shared.node.raft.commit_empty_batch().await.is_err() {
            return vec![MEASURING_TIME];
        }
        times.push(began.elapsed());
        sleep(COMMIT_PAUSE).await;
    }
    times
}

fn median(times: &[Duration]) -> Duration {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

fn lost_share(pings: &[Duration]) -> f64 {
    let limit = PING_TIMEOUT.min(median(pings) + LOST_DELAY);
    let lost = pings.iter().filter(|time| **time >= limit).count();
    lost as f64 / pings.len().max(1) as f64
}

/// Returns a voter's name and its round trip in milliseconds; an empty name without a voter.
fn named(spec: &ClusterSpec, link: Option<(NodeId, Duration)>) -> (String, f64) {
    link.and_then(|(voter, time)| Some((spec.node(voter)?.name.to_string(), millis(time))))
        .unwrap_or_default()
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_packet_is_a_loss_and_distance_is_none() {
        let share = |times: [u64; 4]| lost_share(&times.map(Duration::from_millis)).to_string();
        assert_eq!(share([10, 11, 220, 40]), "0.25");
        assert_eq!(share([300, 310, 305, 320]), "0");
        assert_eq!(share([1_000; 4]), "1");
    }
}
