//! A part of a client's path is proved, has failed or is untested, and the headline follows.

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip};
use std::sync::Arc;
use std::time::Duration;
use twinsite_controller::report::{ChainView, MediaReply, PartsView, WayView};
use twinsite_controller::{Finding, Forecast, Grade, Headline, NodeReport, Part, PathFault};
use twinsite_model::spec::{FilesSpec, MeetingServer};
use twinsite_model::{BootTime, NodeId};

const SECOND: Duration = Duration::from_secs(1);
/// Time in which every lasting failure of a test must show.
const MINUTE: Duration = Duration::from_secs(55);
const NAME: &str = "shop.example.org";
const ROOT: &str = "/srv/app";

/// Returns a good cluster that has every kind of part, and whose standbys are at sbg and gra-2.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new(|spec| {
        let ip = &mut spec.floating_ips[0];
        ip.tls_ports = vec![*ip.ports.last().unwrap()];
        spec.media.server = Some(MeetingServer::Edumeet3);
        spec.redis.url = Some("redis://10.9.0.1".parse().unwrap());

        let mut route = spec.routes[0].clone();
        route.name = "app".parse().unwrap();
        route.files = Some(FilesSpec::new(ROOT.into()));
        spec.routes.push(route);
    });
    cluster.network.far_observer = Some(WITNESS);
    cluster.adjust_report = pass_all;
    cluster.run(3 * SECOND);
    assert_eq!(headline(&cluster), Headline::Ready);
    cluster
}

fn pass_all(report: &mut NodeReport) {
    let is_at_gra = [GRA_1, GRA_2].contains(&report.node);
    let instance = |is_gra| if is_gra { "gra-meet-1" } else { "sbg-meet-1" };
    let chain = ChainView {
        is_public: false,
        issuers: vec![1, 2],
    };

    report.parts = Some(Arc::new(PartsView {
        chains: [(NAME.to_owned(), chain)].into(),
        media: [(instance(!is_at_gra).parse().unwrap(), MediaReply::Answered)].into(),
        redis: Some(Ok(())),
        key_id: 1,
        files: [(ROOT.to_owned(), 7)].into(),
        cookies: [(instance(is_at_gra).parse().unwrap(), 9)].into(),
    }));
    if report.node == WITNESS {
        parts(report).media.clear();
        parts(report).cookies.clear();
    }
    way(report).exchanges_frames = Some(true);
}

fn parts(report: &mut NodeReport) -> &mut PartsView {
    Arc::make_mut(report.parts.as_mut().unwrap())
}

fn way(report: &mut NodeReport) -> &mut WayView {
    &mut report.floating_ips.entry(ip()).or_default().way
}

/// Passes all tests, and then changes the reports of some nodes.
fn at(nodes: &[NodeId], report: &mut NodeReport, change: fn(&mut NodeReport)) {
    pass_all(report);
    if nodes.contains(&report.node) {
        change(report);
    }
}

fn lose_media(report: &mut NodeReport) {
    let replies = parts(report).media.values_mut();
    replies.for_each(|reply| *reply = MediaReply::Missing);
}

fn headline(cluster: &Cluster) -> Headline {
    let leader = &cluster.core.leader;
    let summary = leader.summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state);
    summary.unwrap().headline
}

fn finding(cluster: &Cluster, node: NodeId, part: &Part) -> Finding {
    let mut proofs = cluster.explain().proofs.into_iter();
    let proof = proofs.find(|it| it.node == node && it.part == *part);
    proof.unwrap().finding
}

/// Asserts that a fault fails one part, lowers the grade and the headline, moves nothing, and ends
/// with its repair. Returns the forecast during the fault.
#[track_caller]
fn assert_fails(node: NodeId, part: &Part, fault: fn(&mut NodeReport)) -> Forecast {
    let mut cluster = cluster();
    let owner = cluster.owner();
    assert!(matches!(finding(&cluster, node, part), Finding::Proved(_)));

    cluster.adjust_report = fault;
    cluster.run(2 * SECOND);
    assert_eq!(headline(&cluster), Headline::Ready, "a brief failure");

    cluster.run(MINUTE);
    let explained = cluster.explain();
    let candidate = explained.candidates.iter().find(|it| it.node == node);
    assert_eq!(candidate.unwrap().grade, Grade::Impaired);
    assert!(matches!(finding(&cluster, node, part), Finding::Failed(_)));
    assert_ne!(headline(&cluster), Headline::Ready);
    assert!(!cluster.core.leader.alarms().is_empty());
    assert_eq!(cluster.owner(), owner);

    cluster.adjust_report = pass_all;
    cluster.run(3 * SECOND);
    assert_eq!(headline(&cluster), Headline::Ready);
    explained.failover
}

const STANDBYS: [NodeId; 3] = [GRA_2, SBG_1, SBG_2];

fn is_possible(forecast: &Forecast) -> bool {
    matches!(forecast, Forecast::Possible { .. })
}

#[test]
fn every_part_of_a_sound_cluster_is_proved() {
    let proofs = cluster().explain().proofs;
    let unproved = proofs
        .iter()
        .filter(|it| !matches!(it.finding, Finding::Proved(_)));
    assert_eq!(
        unproved.collect::<Vec<_>>(),
        [] as [&twinsite_controller::Proof; 0]
    );
}

#[test]
fn standbys_outside_the_network_cannot_take_over() {
    let forecast = assert_fails(SBG_1, &Part::Link, |report| {
        at(&STANDBYS, report, |it| {
            way(it).exchanges_frames = Some(false);
        });
    });
    assert!(!is_possible(&forecast));
}

#[test]
fn an_owner_outside_the_network_does_not_discredit_the_standbys() {
    let mut cluster = cluster();
    cluster.network.cut_off.insert(GRA_1);
    cluster.adjust_report = |report| {
        at(&STANDBYS, report, |it| {
            way(it).exchanges_frames = Some(false);
        });
    };

    cluster.run_until("the move", |cluster| {
        assert!(!matches!(
            finding(cluster, SBG_1, &Part::Link),
            Finding::Failed(_)
        ));
        cluster.owner_node() != Some(GRA_1)
    });
}

#[test]
fn standbys_need_each_name_and_the_whole_chain() {
    let name = Part::Name(NAME.to_owned());
    let without_name = assert_fails(SBG_1, &name, |report| {
        at(&STANDBYS, report, |it| parts(it).chains.clear());
    });
    let without_intermediate = assert_fails(SBG_1, &name, |report| {
        at(&STANDBYS, report, |it| {
            parts(it).chains.get_mut(NAME).unwrap().issuers.pop();
        });
    });
    assert!(!is_possible(&without_name) && !is_possible(&without_intermediate));
}

#[test]
fn an_owner_with_another_private_authority_hinders_no_move() {
    let forecast = assert_fails(SBG_1, &Part::Name(NAME.to_owned()), |report| {
        at(&[GRA_1], report, |it| {
            parts(it).chains.get_mut(NAME).unwrap().issuers = vec![3];
        });
    });
    assert!(is_possible(&forecast));
}

#[test]
fn the_media_of_either_site_can_fail() {
    assert_fails(SBG_1, &Part::Media, |report| {
        at(&[GRA_1, GRA_2], report, lose_media);
    });
    assert_fails(GRA_1, &Part::Media, |report| {
        at(&[SBG_1, SBG_2], report, lose_media);
    });
}

#[test]
fn one_blind_prober_of_media_fails_no_site() {
    let mut cluster = cluster();
    cluster.adjust_report = |report| at(&[GRA_1], report, lose_media);
    cluster.run(MINUTE);
    assert_eq!(headline(&cluster), Headline::Ready);
}

#[test]
fn media_that_is_silent_everywhere_is_a_problem_only_if_it_once_answered() {
    let everywhere: fn(&mut NodeReport) =
        |report| at(&[GRA_1, GRA_2, SBG_1, SBG_2], report, lose_media);
    let forecast = assert_fails(SBG_1, &Part::Media, everywhere);
    assert!(is_possible(&forecast));

    let mut cluster = cluster();
    cluster.adjust_report = everywhere;
    cluster.elect();
    cluster.run(MINUTE);
    assert_eq!(headline(&cluster), Headline::Ready);
    assert!(matches!(
        finding(&cluster, SBG_1, &Part::Media),
        Finding::Untested(_)
    ));
}

#[test]
fn a_failing_command_to_redis_is_a_problem() {
    assert_fails(GRA_1, &Part::Redis, |report| {
        at(&[GRA_1], report, |it| {
            parts(it).redis = Some(Err("READONLY".to_owned()));
        });
    });
}

#[test]
fn other_files_and_cookies_are_problems_that_hinder_no_move() {
    let other_files = assert_fails(SBG_1, &Part::Files(ROOT.to_owned()), |report| {
        at(&STANDBYS, report, |it| {
            parts(it).files = [(ROOT.to_owned(), 8)].into();
        });
    });
    assert!(is_possible(&other_files));

    assert_fails(SBG_1, &Part::Cookies, |report| {
        at(&[SBG_1, SBG_2], report, |it| {
            parts(it)
                .cookies
                .values_mut()
                .for_each(|digest| *digest += 1);
        });
    });
}

#[test]
fn a_running_rollout_or_another_key_is_no_difference() {
    let rollout: fn(&mut NodeReport) = |report| {
        at(&[SBG_1], report, |it| {
            let release = it.seq / 100;
            parts(it).files = [(ROOT.to_owned(), release)].into();
        });
    };
    let other_key: fn(&mut NodeReport) = |report| {
        at(&[SBG_1], report, |it| {
            parts(it).key_id = 2;
            parts(it).files = [(ROOT.to_owned(), 8)].into();
        });
    };

    for change in [rollout, other_key] {
        let mut cluster = cluster();
        cluster.adjust_report = change;
        cluster.run(2 * MINUTE);
        assert_eq!(headline(&cluster), Headline::Ready);
    }
}

#[test]
fn stalled_handshakes_count_only_if_no_probe_takes_the_clients_route() {
    assert_fails(GRA_1, &Part::WayBack, |report| {
        at(&[GRA_1], report, |it| {
            way(it).detours.insert(WITNESS);
            way(it).has_stalled_handshakes = true;
        });
    });

    // Anybody can leave handshakes unfinished.
    let mut cluster = cluster();
    cluster.adjust_report = |report| {
        at(&[GRA_1], report, |it| way(it).has_stalled_handshakes = true);
    };
    cluster.run(MINUTE);
    assert_eq!(headline(&cluster), Headline::Ready);
}

#[test]
fn a_probe_whose_reply_takes_a_detour_refutes_no_lost_route() {
    let mut cluster = cluster();
    cluster.adjust_report = |report| {
        at(&[GRA_1], report, |it| {
            way(it).detours.insert(WITNESS);
            it.floating_ips.get_mut(&ip()).unwrap().path = twinsite_controller::PathView::Broken {
                fault: PathFault::LostRoute,
                why: "no route".to_owned(),
            };
        });
    };
    cluster.run_until("the move", |cluster| cluster.owner_node() != Some(GRA_1));
}
