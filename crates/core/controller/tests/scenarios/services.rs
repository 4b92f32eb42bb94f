//! Replicas behind a TCP route move no address. A failing local program does, within the back-off.

mod application;
mod first_start;
mod long_lease;
mod writers;

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, WITNESS, ip};
use std::time::Duration;
use twinsite_controller::Headline;
use twinsite_model::spec::{TcpRouteSpec, UpstreamProtocol, UpstreamSpec};
use twinsite_model::{BootTime, ClusterSpec, NodeId, RouteId};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn cluster(edit: impl FnOnce(&mut ClusterSpec)) -> Cluster {
    let mut cluster = Cluster::new(edit);
    cluster.network.far_observer = Some(WITNESS);
    cluster.run_until("a good headline", |cluster| {
        headline(cluster) == Headline::Ready
    });
    cluster
}

pub(crate) fn headline(cluster: &Cluster) -> Headline {
    cluster
        .core
        .leader
        .summary(BootTime(cluster.now), cluster.wall(), &cluster.core.state)
        .unwrap()
        .headline
}

fn owner(cluster: &Cluster) -> NodeId {
    cluster.core.state.owner(&ip()).unwrap().node
}

pub(crate) fn add_database(spec: &mut ClusterSpec) {
    for site in ["gra", "sbg"] {
        let upstream = UpstreamSpec::new(
            format!("db-{site}").parse().unwrap(),
            site.parse().unwrap(),
            format!("{site}:5432"),
        );
        spec.upstreams.push(UpstreamSpec {
            protocol: UpstreamProtocol::Tcp,
            ..upstream
        });
    }

    spec.floating_ips[0].ports.push(5432);
    spec.tcp_routes.push(TcpRouteSpec {
        name: "db".parse().unwrap(),
        port: 5432,
        server_names: Vec::new(),
        alpn: Vec::new(),
        tls: None,
        upstreams: vec!["db-gra".parse().unwrap(), "db-sbg".parse().unwrap()],
        balance: spec.routes[0].balance,
        primary_only: true,
        all_sites: false,
        client_ips: Vec::new(),
        connect_timeout: spec.routes[0].connect_timeout,
        idle_timeout: spec.routes[0].tunnel_idle_timeout,
    });
}

#[test]
fn a_replica_is_normal_and_a_missing_primary_is_critical() {
    let mut cluster = cluster(add_database);
    let moves = cluster.core.state.moves;
    cluster.network.replicas.push("db-gra".parse().unwrap());
    cluster.run(20 * SECOND);
    assert!(
        cluster
            .core
            .state
            .is_not_primary(&"db-gra".parse().unwrap())
    );
    assert_eq!(headline(&cluster), Headline::Ready);

    cluster.network.replicas.push("db-sbg".parse().unwrap());
    cluster.run(20 * SECOND);
    assert_eq!(
        headline(&cluster),
        Headline::RoutesDown(vec![RouteId::Tcp("db".parse().unwrap())])
    );
    assert_eq!(cluster.core.state.moves, moves);
}

#[test]
fn a_healthy_database_does_not_keep_the_address_at_a_site_without_instances() {
    let mut cluster = cluster(add_database);
    let spec = cluster.core.state.spec.clone().unwrap();
    let at_gra = spec
        .http_upstreams()
        .filter(|upstream| upstream.site.as_str() == "gra");
    cluster
        .network
        .replicas
        .extend(at_gra.map(|upstream| upstream.name.clone()));
    cluster.run(40 * SECOND);
    assert!([SBG_1, SBG_2].contains(&owner(&cluster)));
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_program_that_fails_on_every_host_moves_nothing() {
    let mut cluster = cluster(|_| {});
    let moves = cluster.core.state.moves;

    cluster
        .network
        .failing_programs
        .extend([GRA_1, GRA_2, SBG_1, SBG_2]);
    cluster.run(120 * SECOND);
    assert_eq!(cluster.core.state.moves, moves);
    assert_eq!(
        headline(&cluster),
        Headline::RoutesDown(vec![RouteId::Program])
    );
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn a_program_that_fails_at_each_owner_moves_the_address_only_as_the_back_off_allows() {
    let mut cluster = cluster(|spec| spec.policy.failovers_max = 1_000);
    let mut last = owner(&cluster);
    let mut moves = 0;
    for _ in 0..240 {
        cluster.network.failing_programs = [last].into();
        cluster.run(SECOND);
        let now = cluster
            .core
            .state
            .owner(&ip())
            .map_or(last, |owner| owner.node);
        moves += u32::from(std::mem::replace(&mut last, now) != now);
    }

    // Each of four nodes gets the address back after one minute, and then only after four.
    assert!((4..=7).contains(&moves), "{moves}");
}

#[test]
fn the_breaker_does_not_hold_the_address_at_a_dead_program() {
    let mut cluster = cluster(|spec| spec.policy.failovers_max = 1);
    for _ in 0..2 {
        let broken = owner(&cluster);
        cluster.network.failing_programs = [broken].into();
        cluster.run_until("a move", |it| it.is_settled() && owner(it) != broken);
    }
}
