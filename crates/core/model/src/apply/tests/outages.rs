//! The record of outages, and the availability.

use super::*;
use crate::state::outage::{OUTAGES_MAX, OUTAGES_WINDOW, Outage, RouteId};

fn record(began: u64, ended: Option<u64>) -> Command {
    record_route(None, began, ended)
}

fn record_route(route: Option<RouteId>, began: u64, ended: Option<u64>) -> Command {
    let began = WallTime(began);
    let ended = ended.map(WallTime);
    let cause = "a test".to_owned();
    Command::RecordOutages {
        outages: vec![Outage {
            ip: ip(),
            route,
            began,
            ended,
            is_lower_bound: false,
            cause,
        }],
    }
}

#[test]
fn an_outage_is_one_entry_however_often_it_is_recorded() {
    let mut cluster = Cluster::new();
    cluster.done(record(100, None));
    cluster.unchanged(record(100, None));
    cluster.done(record(150, Some(400)));
    cluster.unchanged(record(150, Some(400)));
    cluster.unchanged(record(100, None));
    cluster.done(record(900, None));

    let times: Vec<_> = cluster
        .state
        .outages
        .entries
        .iter()
        .map(|it| (it.began.0, it.ended))
        .collect();
    assert_eq!(times, [(100, Some(WallTime(400))), (900, None)]);

    let availability = cluster.state.outages.availability(&ip(), WallTime(1_000));
    assert_eq!(
        (
            availability.window.as_millis(),
            availability.down.as_millis()
        ),
        (1_000, 400)
    );
}

#[test]
fn the_availability_covers_only_the_time_whose_outages_are_known() {
    let mut cluster = Cluster::new();
    for start in (0..=OUTAGES_MAX as u64).map(|number| 10 * number) {
        cluster.done(record(start, Some(start + 2)));
    }

    let log = &cluster.state.outages;
    assert_eq!((log.entries.len(), log.since), (OUTAGES_MAX, WallTime(2)));
    let later = log.availability(
        &ip(),
        WallTime(10 * OUTAGES_MAX as u64 + 1).plus(OUTAGES_WINDOW),
    );
    assert_eq!(
        (later.window, later.down.as_millis(), later.outages),
        (OUTAGES_WINDOW, 1, 1)
    );
}

#[test]
fn a_move_has_the_outage_in_which_it_took_place() {
    let mut cluster = Cluster::new();
    let outage = |cluster: &Cluster, id| {
        let outage = cluster
            .state
            .outage_of(cluster.state.operation(id).unwrap());
        outage.map(|outage| outage.length(WallTime(0)).as_millis())
    };
    let first = cluster.move_to(OperationKind::Placement, 1);
    let planned = cluster.move_to(OperationKind::Switchover, 2);
    cluster.wall += 60_000;

    let began = cluster.wall - 50_000;
    let failover = cluster.move_to(OperationKind::Failover, 3);
    cluster.done(record(began, Some(began + 50_100)));
    assert_eq!(
        [first, planned, failover].map(|id| outage(&cluster, id)),
        [None, Some(0), Some(50_100)]
    );
}

#[test]
fn routes_have_their_own_records_and_overlaps_count_once() {
    let mut cluster = Cluster::new();
    let api = RouteId::Http("api".parse().unwrap());
    cluster.done(record(200, Some(300)));
    cluster.done(record_route(Some(api.clone()), 100, Some(400)));
    cluster.done(record_route(Some(RouteId::Program), 350, Some(500)));
    cluster.done(record_route(Some(RouteId::Program), 900, None));

    let log = &cluster.state.outages;
    assert_eq!(log.last(&ip()).unwrap().ended, Some(WallTime(300)));
    assert_eq!(log.last_of_route(&ip(), &api).unwrap().began, WallTime(100));
    let total = log.availability(&ip(), WallTime(1_000));
    assert_eq!((total.down.as_millis(), total.outages), (500, 2));
}
