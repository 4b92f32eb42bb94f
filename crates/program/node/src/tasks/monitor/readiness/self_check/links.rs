//! Checks that large packets reach the voters. Without a quorum it also finds voters whose clock
//! prevents a connection.
//!
//! Peer connections use small segments, and survive most MTU black holes. Redis and upstreams on
//! the same path do not. The check therefore uses the API port, which accepts full segments.

use crate::tasks::monitor::tls_probe::{LARGE_PACKETS_LOST, TlsProbe, TlsProbeError};
use crate::tasks::shared::NodeShared;
use futures_util::future::join_all;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_cluster_tasks::timing;
use twinsite_consensus::TokioRuntime;
use twinsite_controller::FaultKind;
use twinsite_model::dial::DialMap;
use twinsite_model::{ClusterSpec, NodeId};

/// Pause between rounds. A round without a fault costs one TLS handshake.
const INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for a handshake.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of edge nodes that add one interval to each edge node's pause. The voters' load then
/// stays bounded.
const EDGES_PER_INTERVAL: usize = 4;

/// Keeps this node's `PeerLink` fault current. The node's reports carry that fault to the leader,
/// which raises an alarm. They also name the voters behind an MTU black hole, so that the leader
/// can locate it. The node stays ready. Never returns.
///
/// A round probes one port of one voter. It probes all voters after a timeout, while the fault
/// lasts, or without a quorum.
pub(super) async fn run(shared: &NodeShared, dial: &DialMap) {
    let mut round = 0_usize;
    let mut fault = None;

    loop {
        tokio::time::sleep(INTERVAL).await;
        round = round.wrapping_add(1);
        let Some(spec) = shared.node.raft.state().spec.clone() else {
            continue;
        };
        // Edge nodes have no vote and may be many, so they skip rounds.
        if !round.is_multiple_of(period(&spec, shared.node.me)) {
            continue;
        }

        let targets = targets(&spec, shared.node.me, dial);
        // This fails for unusable credentials, which say nothing about the links.
        let Ok(probe) = TlsProbe::new(&shared.credentials.now(), &spec.cluster) else {
            continue;
        };

        // The turn counts only the rounds that this node runs. It is `None` without targets.
        let turn = (round / period(&spec, shared.node.me)).checked_rem(targets.len());
        let has_quorum = shared
            .node
            .quorum
            .is_known::<TokioRuntime>(&timing(&shared.node.raft));

        // While all is well, one cheap handshake with the next target in turn is enough.
        let all_is_well = fault.is_none() && has_quorum;
        let next_target = turn.and_then(|turn| targets.get(turn));
        if all_is_well
            && let Some((_, address)) = next_target
            && !probe.times_out(*address, TIMEOUT).await
        {
            continue;
        }

        // The full probe tells lost large packets from a silent host. Its result sets or clears
        // this node's fault.
        let probes = targets.iter().map(async |(name, address)| {
            Some((*name, probe.probe(*address, TIMEOUT).await.err()?))
        });
        let errors: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
        fault = describe(&errors, has_quorum);
        shared.node.faults.set(FaultKind::PeerLink, fault.clone());

        let is_behind_hole = |name: &str| errors.contains(&(name, TlsProbeError::LargePacketsLost));
        let behind_hole = spec
            .nodes
            .iter()
            .filter(|it| is_behind_hole(it.name.as_str()));
        let margins = &shared.node.margins;
        margins.set_black_holes(behind_hole.map(|node| node.id).collect());
    }
}

/// Returns the fault that these errors show. While there is a quorum, the leader reports a voter
/// that cannot connect.
fn describe(errors: &[(&str, TlsProbeError)], has_quorum: bool) -> Option<String> {
    use TlsProbeError::{LargePacketsLost, OursOutOfTime, TheirsBeginsLater, TheirsHasEnded};

    let names = |is_wanted: fn(&TlsProbeError) -> bool| {
        let mut names: Vec<_> = errors
            .iter()
            .filter(|(_, error)| is_wanted(error))
            .map(|(name, _)| *name)
            .collect();
        names.dedup();
        (!names.is_empty()).then(|| names.join(", "))
    };

    let out_of_time =
        names(|error| matches!(error, OursOutOfTime | TheirsBeginsLater | TheirsHasEnded));
    if !has_quorum && let Some(names) = out_of_time {
        return Some(format!(
            "no connection to {names}, because a certificate is not valid by one host's clock: \
             compare the clocks (`timedatectl`); if they are right, renew the certificates"
        ));
    }

    names(|error| *error == LargePacketsLost)
        .map(|names| format!("on the way to {names}, {LARGE_PACKETS_LOST}"))
}

/// Returns the number of intervals between this node's rounds.
fn period(spec: &ClusterSpec, me: NodeId) -> usize {
    let edges = spec.nodes.iter().filter(|node| !node.kind.votes());
    if edges.clone().any(|edge| edge.id == me) {
        edges.count().div_ceil(EDGES_PER_INTERVAL)
    } else {
        1
    }
}

/// Returns the API port of each other voter, and its peer port if that is on another network.
fn targets<'a>(spec: &'a ClusterSpec, me: NodeId, dial: &DialMap) -> Vec<(&'a str, SocketAddr)> {
    let voters = spec
        .nodes
        .iter()
        .filter(|node| node.id != me && node.kind.votes());
    let ports = voters.flat_map(|node| {
        let peer = (node.peer.ip() != node.api.ip()).then_some(node.peer);
        peer.into_iter()
            .chain([node.api])
            .map(|address| (node.name.as_str(), dial.resolve(address)))
    });
    ports.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_large_packets_are_a_fault_and_silence_is_none() {
        let silent = ("gra-2", TlsProbeError::Unreachable("no answer".to_owned()));
        let lost = |name| (name, TlsProbeError::LargePacketsLost);
        assert_eq!(describe(std::slice::from_ref(&silent), false), None);
        let fault = describe(&[silent, lost("sbg-1"), lost("sbg-1"), lost("wit-1")], true).unwrap();
        assert!(
            fault.starts_with("on the way to sbg-1, wit-1, small") && fault.contains("MTU"),
            "{fault}"
        );
    }

    #[test]
    fn another_voters_clock_is_named_only_without_a_quorum() {
        let errors = [("sbg-1", TlsProbeError::OursOutOfTime)];
        assert_eq!(describe(&errors, true), None);
        let fault = describe(&errors, false).unwrap();
        assert!(
            fault.contains("sbg-1") && fault.contains("compare the clocks"),
            "{fault}"
        );
    }
}
