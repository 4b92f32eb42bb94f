//! Tests of the choice of an owner, and of automatic moves.

mod recommended_layout;
mod reloads;

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, ip};
use std::time::Duration;
use twinsite_controller::{NoMoveReason, Notice, ReleaseSource};
use twinsite_model::spec::HumanDuration;
use twinsite_model::{Fence, NodeId, OperationKind, Reason, Step};

const MS: Duration = Duration::from_millis(1);

fn default_spec(_: &mut twinsite_model::ClusterSpec) {}

#[test]
fn placement_prefers_the_owner_then_its_site() {
    let mut cluster = Cluster::new(|spec| spec.policy.failovers_max = 10);
    assert_eq!(
        cluster.owner_node(),
        Some(GRA_1),
        "the preferred site's first node"
    );

    cluster.run(Duration::from_secs(3));
    assert_eq!(cluster.moves_wanted(), 1, "a healthy owner is left alone");
    cluster.silent.insert(GRA_1);
    cluster.run_until("the neighbour", |cluster| {
        cluster.is_settled() && cluster.owner_node() == Some(GRA_2)
    });
    cluster.silent.insert(GRA_2);

    cluster.run_until("the other site", |cluster| {
        cluster.is_settled() && cluster.owner_node() == Some(SBG_1)
    });
    cluster.silent.clear();
    cluster.run(Duration::from_secs(3));
    assert_eq!(
        cluster.owner_node(),
        Some(SBG_1),
        "a returning node does not take the address back"
    );

    cluster.silent.insert(SBG_1);
    cluster.run_until("staying at the site", |cluster| {
        cluster.owner_node() == Some(SBG_2)
    });
}

#[test]
fn an_unowned_address_goes_to_the_preferred_site() {
    let sbg_first = |spec: &mut twinsite_model::ClusterSpec| spec.floating_ips[0].sites.reverse();
    assert_eq!(Cluster::new(sbg_first).owner_node(), Some(SBG_1));
}

#[test]
fn a_silent_owner_is_replaced_after_its_lease_expires() {
    let mut cluster = Cluster::new(default_spec);
    cluster.run(Duration::from_secs(1));
    cluster.silent.insert(GRA_1);
    let granted = cluster.granted_at;
    let wait = cluster.wait();
    cluster.run_until("another owner", |cluster| {
        cluster.owner_node() != Some(GRA_1)
    });

    let took = cluster.since(granted);
    assert!(took >= wait, "{took:?} is less than W = {wait:?}");
    assert!(took < wait + 30 * MS, "{took:?}");

    let operation = cluster.running().unwrap();
    assert_eq!(
        (operation.reason, operation.fence),
        (Reason::OwnerSilent, Some(Fence::LeaseEnded))
    );
}

#[test]
fn an_exited_owner_is_replaced_immediately() {
    let mut cluster = Cluster::new(default_spec);
    cluster.run(Duration::from_secs(1));
    let owner = cluster.owner().unwrap();
    cluster.silent.insert(GRA_1);
    cluster.release(&ip(), &owner, ReleaseSource::Guardian);
    assert_eq!(cluster.owner_node(), Some(GRA_2), "no time needs to pass");

    let operation = cluster.running().unwrap();
    assert_eq!(
        (operation.reason, operation.fence),
        (Reason::OwnerReleased, Some(Fence::Released))
    );
    assert_eq!(operation.kind, OperationKind::Failover);
}

/// An owner at an unhealthy site is better than none, and the site may have recovered.
#[test]
fn an_unhealthy_site_is_the_last_resort() {
    let mut cluster = Cluster::new(|spec| {
        spec.timing.lease = Some(HumanDuration(400 * MS));
        spec.timing.slack = Some(HumanDuration(90 * MS));
    });
    cluster.lets_go = false;
    cluster.fail_upstreams("gra");
    cluster.run_until("the failover", |cluster| {
        cluster.step() == Some(Step::Fence)
    });

    // The old owner goes silent, and the other site is lost just before the fence completes.
    cluster.silent.insert(GRA_1);
    cluster.run_until("its silence", |cluster| {
        cluster.since(cluster.granted_at) >= 410 * MS
    });
    cluster.emptied.extend([SBG_1, SBG_2]);
    cluster.run_until("the one that is left", |cluster| {
        cluster.owner_node() == Some(GRA_2)
    });
    cluster.run_until("the end", Cluster::is_settled);
}

#[test]
fn an_unhealthy_site_is_left_only_for_a_better_one() {
    let mut cluster = Cluster::new(default_spec);
    cluster
        .sick
        .extend(["gra-meet-1".to_owned(), "gra-meet-2".to_owned()]);
    cluster.run(Duration::from_secs(2));
    assert_eq!(
        cluster.moves_wanted(),
        1,
        "two of three upstreams are not the site"
    );

    cluster.fail_upstreams("sbg");
    cluster.fail_upstreams("gra");
    cluster.run(Duration::from_secs(2));
    assert_eq!(
        (cluster.moves_wanted(), cluster.owner_node()),
        (1, Some(GRA_1)),
        "nowhere is better"
    );

    let quiet = cluster.explain().quiet;
    assert!(
        matches!(
            quiet[..],
            [
                NoMoveReason::NoSiteBetter,
                NoMoveReason::OwnerBroken {
                    has_better: false,
                    ..
                }
            ]
        ),
        "{quiet:?}"
    );

    cluster.sick.remove("sbg-meet-2");
    cluster.run_until("the better site", |cluster| {
        cluster.owner_node() == Some(SBG_1)
    });
    assert_eq!(cluster.running().unwrap().reason, Reason::SiteUnhealthy);
}

#[test]
fn a_draining_node_is_skipped() {
    let mut cluster = Cluster::new(default_spec);
    cluster.emptied.insert(GRA_2);
    cluster.run(100 * MS);
    let unfit = |node: NodeId| {
        let explanation = cluster.explain();
        explanation
            .candidates
            .into_iter()
            .find(|candidate| candidate.node == node)
            .unwrap()
            .unfit
    };
    assert_eq!(unfit(GRA_2).unwrap(), "gra-2 is being emptied");

    cluster.silent.insert(GRA_1);
    cluster.run_until("the other site", |cluster| {
        cluster.owner_node() == Some(SBG_1)
    });
}

#[test]
fn a_near_failover_is_reported_once() {
    let mut cluster = Cluster::new(|_| {});
    cluster.run(Duration::from_secs(1));
    let near_failover = |cluster: &Cluster| {
        let silences = cluster.notices.iter().filter_map(|notice| match notice {
            Notice::NearlyMoved {
                owner, silent_for, ..
            } => Some((*owner, *silent_for)),
            _ => None,
        });
        silences.collect::<Vec<_>>()
    };
    assert_eq!(near_failover(&cluster), []);

    cluster.silent.insert(GRA_1);
    cluster.run(Duration::from_millis(100));
    cluster.silent.clear();
    cluster.run(Duration::from_secs(1));
    assert_eq!(
        near_failover(&cluster),
        [],
        "a third of a lease is harmless"
    );

    cluster.silent.insert(GRA_1);
    cluster.run(Duration::from_millis(220));
    cluster.silent.clear();
    cluster.run(Duration::from_secs(1));

    let warnings = near_failover(&cluster);
    let [(GRA_1, silent_for)] = warnings[..] else {
        panic!("{warnings:?}")
    };
    assert!(silent_for > Duration::from_millis(200), "{silent_for:?}");
    assert_eq!(cluster.owner_node(), Some(GRA_1));
}
