//! The choice of a route's writer. These nodes acknowledge no choice, unless a test does it.

use super::{SECOND, add_database, cluster, headline};
use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2};
use std::sync::Arc;
use twinsite_controller::report::{ProbeReply, RouteView};
use twinsite_controller::{Headline, Input};
use twinsite_model::spec::TcpRouteSpec;
use twinsite_model::state::writer::WRITER_PERMIT;
use twinsite_model::{ClusterSpec, Command, RouteId, Verdict};

fn active(cluster: &Cluster) -> Option<&str> {
    let writer = cluster.core.state.writers.values().next()?;
    writer.is_active.then_some(writer.upstream.as_str())
}

fn with_writer(edit: impl FnOnce(&mut ClusterSpec)) -> Cluster {
    let mut cluster = cluster(|spec| {
        add_database(spec);
        edit(spec);
    });
    cluster.run_until("a writer", |it| active(it).is_some());
    cluster
}

fn drain(cluster: &mut Cluster, upstream: &str) {
    cluster.commit(Command::SetDrain {
        upstream: upstream.parse().unwrap(),
        draining: true,
        deadline: None,
    });
}

#[test]
fn the_written_order_decides_and_a_fit_writer_stays() {
    let mut cluster = with_writer(|spec| spec.tcp_routes[0].upstreams.reverse());
    assert_eq!(active(&cluster), Some("db-sbg"));

    cluster.network.replicas.push("db-sbg".parse().unwrap());
    let waited = cluster.run_until("a new writer", |it| active(it) == Some("db-gra"));
    assert!(waited >= WRITER_PERMIT, "{waited:?}");

    cluster.network.replicas.clear();
    cluster.elect();
    cluster.run(10 * SECOND);
    assert_eq!(active(&cluster), Some("db-gra"));
    assert!(
        cluster
            .core
            .state
            .claims_primary(&"db-sbg".parse().unwrap())
    );
}

#[test]
fn with_observe_only_only_an_operator_changes_the_writer() {
    let mut cluster = with_writer(|_| {});
    let mut spec = ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    spec.policy.observe_only = true;
    cluster.commit(Command::ApplySpec { spec: spec.into() });

    cluster.sick.insert("db-gra".to_owned());
    cluster.run(5 * SECOND);
    assert_eq!(active(&cluster), Some("db-gra"));

    drain(&mut cluster, "db-gra");
    cluster.run_until("a new writer", |it| active(it) == Some("db-sbg"));
}

#[test]
fn the_last_acknowledgement_activates_a_choice() {
    let mut cluster = with_writer(|_| {});
    drain(&mut cluster, "db-gra");
    cluster.run_until("a choice", |it| active(it).is_none());

    for node in [GRA_1, GRA_2, SBG_1, SBG_2] {
        assert_eq!(active(&cluster), None);
        let mut report = cluster.report(node);
        report.writers_followed = cluster.core.state.revision;
        cluster.send(Input::Report(Box::new(report)));
    }
    assert_eq!(active(&cluster), Some("db-sbg"));
}

#[test]
fn a_drained_writer_stays_without_a_better_server() {
    let mut cluster = with_writer(|_| {});
    drain(&mut cluster, "db-sbg");
    drain(&mut cluster, "db-gra");
    cluster.run(10 * SECOND);
    assert_eq!(active(&cluster), Some("db-gra"));
}

#[test]
fn an_owner_that_reaches_only_another_primary_loses_the_address() {
    let mut cluster = with_writer(|_| {});
    let owner = cluster.owner_node().unwrap();
    cluster
        .network
        .unreached_upstreams
        .insert((owner, "db-gra"));

    cluster.run(30 * SECOND);
    assert_ne!(cluster.owner_node(), Some(owner));
    assert_eq!(active(&cluster), Some("db-gra"));
}

#[test]
fn the_votes_on_a_former_address_do_not_count() {
    let mut cluster = with_writer(|_| {});
    let mut spec = cluster.core.state.spec.clone().unwrap();
    let moved = Arc::make_mut(&mut spec).upstreams.last_mut().unwrap();
    moved.address = "new:5432".to_owned();
    let name = moved.name.clone();

    cluster.commit(Command::ApplySpec { spec });
    cluster.send(Input::Tick);
    assert_eq!(cluster.core.state.verdict(&name), Verdict::Unknown);
}

#[test]
fn only_the_writer_may_fail_a_probe_for_replicas() {
    for (failing, is_normal) in [("ro-gra", true), ("ro-sbg", false)] {
        let mut cluster = with_writer(|spec| {
            let mut readers = spec.upstreams[spec.upstreams.len() - 2..].to_vec();
            for reader in &mut readers {
                reader.name = format!("ro-{}", reader.site).parse().unwrap();
            }

            spec.floating_ips[0].ports.push(5433);
            spec.tcp_routes.push(TcpRouteSpec {
                name: "ro".parse().unwrap(),
                port: 5433,
                primary_only: false,
                upstreams: readers.iter().map(|it| it.name.clone()).collect(),
                ..spec.tcp_routes[0].clone()
            });
            spec.upstreams.extend(readers);
        });

        cluster.network.replicas.push(failing.parse().unwrap());
        cluster.run(10 * SECOND);
        assert_eq!(
            headline(&cluster) == Headline::Ready,
            is_normal,
            "{failing}"
        );
    }
}

#[test]
fn a_gap_of_the_health_page_is_no_outage_but_a_dead_writer_is() {
    for (reply, is_served) in [(ProbeReply::Error, true), (ProbeReply::Unreached, false)] {
        let mut cluster = with_writer(|_| {});
        let in_use = [(
            RouteId::Tcp("db".parse().unwrap()),
            RouteView::ServesClients,
        )];
        cluster.network.routes = [GRA_1, GRA_2, SBG_1, SBG_2]
            .map(|node| (node, in_use.clone().into()))
            .into();
        cluster.network.failed_probes.reply = reply;
        cluster.network.replicas = vec!["db-gra".parse().unwrap(), "db-sbg".parse().unwrap()];

        cluster.run(9 * SECOND);
        assert_eq!(
            headline(&cluster) == Headline::Ready,
            is_served,
            "{reply:?}"
        );
    }
}

/// Returns a cluster with two writers at sbg. Only the first route has a server at gra too.
fn with_two_writers_at_sbg() -> Cluster {
    with_writer(|spec| {
        spec.tcp_routes[0].upstreams.reverse();
        let mut server = spec.upstreams.last().unwrap().clone();
        server.name = "queue-sbg".parse().unwrap();
        "sbg:5672".clone_into(&mut server.address);

        spec.floating_ips[0].ports.push(5672);
        spec.tcp_routes.push(TcpRouteSpec {
            name: "queue".parse().unwrap(),
            port: 5672,
            upstreams: vec![server.name.clone()],
            ..spec.tcp_routes[0].clone()
        });
        spec.upstreams.push(server);
    })
}

#[test]
fn a_cut_does_not_separate_two_writers() {
    let mut cluster = with_two_writers_at_sbg();
    cluster.cut_off.extend([GRA_1, GRA_2, SBG_1, SBG_2]);

    cluster.run(30 * SECOND);
    assert_eq!(cluster.owner_node(), Some(SBG_1));
    assert_eq!(active(&cluster), Some("db-sbg"));
}

#[test]
fn a_demoted_writer_does_not_wait_for_a_move() {
    let mut cluster = with_two_writers_at_sbg();
    cluster.network.replicas.push("db-sbg".parse().unwrap());

    let took = cluster.run_until("a new choice", |it| active(it).is_none());
    assert!(took < SECOND, "{took:?}");
}

#[test]
fn the_writer_of_a_silent_site_stays_only_while_a_node_reaches_that_site() {
    let mut cluster = with_two_writers_at_sbg();
    cluster.cut_off.extend([GRA_1, GRA_2]);
    cluster.silent.extend([SBG_1, SBG_2]);
    cluster.run(3 * SECOND);
    assert_eq!(active(&cluster), Some("db-sbg"));

    cluster.adjust_report = |report| report.peers_heard.retain(|it| ![SBG_1, SBG_2].contains(it));
    let took = cluster.run_until("a new choice", |it| active(it).is_none());
    assert!(took < SECOND, "{took:?}");
}

/// Adds a route to another port of the database's hosts, in the opposite order.
fn add_second_port(spec: &mut ClusterSpec, probed_port: u16) {
    let mut route = spec.tcp_routes[0].clone();
    route.name = "pool".parse().unwrap();
    route.port = 6432;
    route.upstreams.clear();

    for site in ["sbg", "gra"] {
        let first = format!("db-{site}").parse().unwrap();
        let mut upstream = spec.upstream(&first).unwrap().clone();
        upstream.name = format!("pool-{site}").parse().unwrap();
        upstream.address = format!("{site}:6432");
        upstream.health.port = Some(probed_port);
        route.upstreams.push(upstream.name.clone());
        spec.upstreams.push(upstream);
    }
    spec.floating_ips[0].ports.push(route.port);
    spec.tcp_routes.push(route);
}

fn writers(cluster: &Cluster) -> Vec<&str> {
    let writers = cluster.core.state.writers.values();
    writers.map(|it| it.upstream.as_str()).collect()
}

#[test]
fn two_ports_of_one_server_share_their_writer() {
    let mut cluster = with_writer(|_| {});
    let mut spec = ClusterSpec::clone(cluster.core.state.spec.as_ref().unwrap());
    add_second_port(&mut spec, 5432);
    cluster.commit(Command::ApplySpec { spec: spec.into() });
    cluster.run(10 * SECOND);
    assert_eq!(writers(&cluster), ["db-gra", "pool-gra"]);

    drain(&mut cluster, "pool-gra");
    cluster.run(10 * SECOND);
    assert_eq!(writers(&cluster), ["db-sbg", "pool-sbg"]);

    // Each route has one server left, but not the same one.
    drain(&mut cluster, "db-sbg");
    cluster.run(10 * SECOND);
    assert_eq!(writers(&cluster), ["db-sbg", "pool-sbg"]);
}

#[test]
fn two_servers_on_one_host_have_their_own_writers() {
    let mut cluster = with_writer(|spec| add_second_port(spec, 6432));
    cluster.run(10 * SECOND);
    assert_eq!(writers(&cluster), ["db-gra", "pool-sbg"]);
}
