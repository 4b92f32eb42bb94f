//! Only a sound voter leads, and a leader that lacks the link to an owner hands over.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS};
use std::time::Duration;
use twinsite_controller::report::{PathQuality, RoundTrip};
use twinsite_controller::{NodeReport, Notice};
use twinsite_model::NodeId;
use twinsite_model::spec::ProviderKind;

const SECOND: Duration = Duration::from_secs(1);
const SLOW: RoundTrip = RoundTrip::Takes(Duration::from_millis(400));
const VOTERS: [NodeId; 3] = [GRA_1, SBG_1, WITNESS];

/// Returns three voters just after an election. `GRA_1` is the owner.
fn led_by(leader: NodeId, provider: Option<ProviderKind>) -> Cluster {
    let mut cluster = Cluster::new(|spec| {
        spec.nodes.retain(|node| ![GRA_2, SBG_2].contains(&node.id));
        spec.floating_ips[0].provider = provider.unwrap_or(spec.floating_ips[0].provider);
    });
    let input = cluster.core.begin_term(leader);
    cluster.send(input);
    cluster.run(SECOND / 2);
    cluster
}

/// Runs for this long, and returns the target of the first transfer. Every transfer fails.
fn target_within(cluster: &mut Cluster, time: Duration) -> Option<NodeId> {
    cluster.notices.clear();
    cluster.run(time);
    cluster.notices.iter().find_map(|notice| match notice {
        Notice::LeadershipMoves { to, .. } => Some(*to),
        _ => None,
    })
}

/// Returns the peers of a report's node on those links that end at `node`.
fn links_of(report: &NodeReport, node: NodeId) -> Vec<NodeId> {
    let peers = VOTERS.into_iter().filter(|peer| *peer != report.node);
    peers
        .filter(|peer| report.node == node || *peer == node)
        .collect()
}

/// The faults that make `SBG_1` unsound.
const FAULTS_OF_SBG: [fn(&mut NodeReport); 4] = [
    |report| {
        for peer in links_of(report, SBG_1) {
            report.round_trips.insert(peer, SLOW);
        }
    },
    |report| {
        for peer in links_of(report, SBG_1) {
            report.links.entry(peer).or_default().is_unsteady = true;
        }
    },
    |report| {
        for peer in links_of(report, SBG_1) {
            report.links.entry(peer).or_default().loses_large_packets = true;
        }
    },
    |report| {
        if report.node == SBG_1 {
            report.round_trips.insert(SBG_1, SLOW);
        }
    },
];

#[test]
fn an_unsound_leader_steps_down() {
    for fault in FAULTS_OF_SBG {
        let mut cluster = led_by(SBG_1, None);
        cluster.adjust_report = fault;
        assert_eq!(target_within(&mut cluster, 11 * SECOND), Some(WITNESS));
    }
}

#[test]
fn a_leader_stays_if_the_others_notice_the_same_slow_disk_later() {
    let mut cluster = led_by(SBG_1, None);
    cluster.run(6 * SECOND);
    cluster.adjust_report = FAULTS_OF_SBG[3];
    assert_eq!(target_within(&mut cluster, 6 * SECOND), None);

    cluster.adjust_report = |report| {
        report.round_trips.insert(report.node, SLOW);
    };
    assert_eq!(target_within(&mut cluster, 6 * SECOND), None);
}

#[test]
fn an_unsound_voter_does_not_get_the_leadership() {
    let mut cluster = led_by(WITNESS, None);
    assert_eq!(target_within(&mut cluster, 6 * SECOND), Some(SBG_1));

    for fault in FAULTS_OF_SBG {
        let mut cluster = led_by(WITNESS, None);
        cluster.adjust_report = fault;
        assert_eq!(target_within(&mut cluster, 12 * SECOND), None);
    }
}

#[test]
fn a_leader_stays_if_all_links_are_slow() {
    let mut cluster = led_by(SBG_1, None);
    cluster.adjust_report = |report| {
        let peers = links_of(report, report.node).into_iter();
        report.round_trips.extend(peers.map(|peer| (peer, SLOW)));
    };
    assert_eq!(target_within(&mut cluster, 12 * SECOND), None);
}

#[test]
fn a_better_place_waits_for_a_spare_voter() {
    let mut cluster = led_by(GRA_1, None);
    cluster.adjust_report = |report| {
        if report.node == WITNESS {
            report.round_trips.insert(WITNESS, SLOW);
        }
    };
    assert_eq!(target_within(&mut cluster, 12 * SECOND), None);

    cluster.adjust_report = |_| {};
    assert_eq!(target_within(&mut cluster, SECOND), Some(SBG_1));
}

#[test]
fn a_leader_cut_off_from_the_owner_hands_over_for_every_address() {
    for provider in [None, Some(ProviderKind::Ovh)] {
        let mut cluster = led_by(SBG_1, provider);
        cluster.silent.insert(GRA_1);
        cluster.adjust_report = |report| {
            if report.node == WITNESS {
                report.links.entry(GRA_1).or_default().answered_age = Some(Duration::ZERO);
            } else {
                report.peers_heard.remove(&GRA_1);
            }
        };
        assert_eq!(target_within(&mut cluster, SECOND / 2), Some(WITNESS));
        assert_eq!(cluster.owner_node(), Some(GRA_1));

        cluster.run_until_within("the end of the wait", 4 * SECOND, |cluster| {
            cluster.owner_node() == Some(SBG_1)
        });
    }
}

#[test]
fn an_owner_that_only_answers_pings_is_replaced() {
    let mut cluster = led_by(SBG_1, Some(ProviderKind::Ovh));
    cluster.silent.insert(GRA_1);
    cluster.adjust_report = |report| {
        report.links.entry(GRA_1).or_default().answered_age = Some(Duration::ZERO);
    };
    assert_eq!(target_within(&mut cluster, SECOND / 2), None);
    assert_eq!(cluster.owner_node(), Some(SBG_1));
}

#[test]
fn a_leader_that_only_the_owner_cannot_call_hands_over() {
    let mut cluster = led_by(SBG_1, Some(ProviderKind::Ovh));
    cluster.silent.insert(GRA_1);
    cluster.adjust_report = |report| {
        let link = report.links.entry(GRA_1).or_default();
        link.answered_age = Some(Duration::ZERO);
        link.lacks_calls = report.node == SBG_1;
    };
    assert_eq!(target_within(&mut cluster, SECOND / 2), Some(WITNESS));
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}

#[test]
fn a_leader_hands_over_to_reach_the_only_standby_that_could_serve() {
    let mut cluster = led_by(WITNESS, None);
    cluster.network.far_observer = Some(WITNESS);
    cluster.silent.insert(SBG_1);
    cluster.adjust_report = |report| {
        if report.node == WITNESS {
            report.peers_heard.remove(&SBG_1);
        }
    };
    assert_eq!(target_within(&mut cluster, 6 * SECOND), None);

    cluster.network.without_upstreams.insert(GRA_1);
    assert_eq!(target_within(&mut cluster, 2 * SECOND), Some(GRA_1));
}

#[test]
fn a_leader_that_no_majority_can_call_hands_over_and_moves_nothing() {
    for provider in [None, Some(ProviderKind::Ovh)] {
        let mut cluster = led_by(SBG_1, provider);
        cluster.silent.extend([GRA_1, WITNESS]);
        cluster.adjust_report = |report| {
            for peer in [GRA_1, WITNESS] {
                report.links.entry(peer).or_default().answered_age = Some(Duration::ZERO);
            }
        };

        let before_the_lease_ends = cluster.core.state.spec.as_ref().unwrap().timing().lease;
        let target = target_within(&mut cluster, before_the_lease_ends.mul_f64(0.9));
        assert_eq!(target, Some(WITNESS));

        cluster.run(60 * SECOND);
        assert_eq!(cluster.owner_node(), Some(GRA_1));
        assert!(!cluster.owner().unwrap().revoked);
    }
}

#[test]
fn a_voter_with_a_closed_port_is_named_and_gets_no_leadership() {
    for does_report in [true, false] {
        let mut cluster = led_by(WITNESS, None);
        cluster.silent.extend((!does_report).then_some(SBG_1));
        cluster.adjust_report = |report| {
            if report.node != SBG_1 {
                report.links.entry(SBG_1).or_default().is_closed = true;
            }
        };
        assert_eq!(target_within(&mut cluster, 60 * SECOND), None);

        let state = &cluster.core.state;
        let now = twinsite_model::BootTime(cluster.now);
        let summary = cluster
            .core
            .leader
            .summary(now, cluster.wall(), state)
            .unwrap();
        let text = summary.problem_text(state, &summary.problems[0]);
        let port = state.spec.as_ref().unwrap().node(SBG_1).unwrap().peer;
        let expected = format!("sbg-1 runs, but its peer port {port} is closed to gra-1");
        assert!(text.title.starts_with(&expected), "{text:?}");
    }
}

#[test]
fn an_owner_whose_probes_are_unsteady_is_no_bridge_to_itself() {
    let mut cluster = led_by(SBG_1, None);
    cluster.adjust_report = |report| {
        // So far, only the pings between the leader and the owner have been unlucky.
        for (node, peer) in [(SBG_1, GRA_1), (GRA_1, SBG_1)] {
            if report.node == node {
                report.links.entry(peer).or_default().is_unsteady = true;
            }
        }
        for seen in report.floating_ips.values_mut() {
            seen.observer.has_reached = true;
            seen.observer.quality = PathQuality::Unsteady;
        }
    };
    assert_eq!(target_within(&mut cluster, 6 * SECOND), None);
}
