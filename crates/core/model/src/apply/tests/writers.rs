//! The writer of a route, and the records that follow a TCP server.

use super::{Cluster, verdict};
use crate::samples::{spec_with_database, upstream};
use crate::{ClusterSpec, Command, Refusal, RouteName, Verdict};
use std::sync::Arc;

fn route() -> RouteName {
    "db".parse().unwrap()
}

fn choose(name: &str) -> Command {
    Command::ChooseWriter {
        route: route(),
        upstream: upstream(name),
    }
}

fn apply(edit: impl FnOnce(&mut ClusterSpec)) -> Command {
    let mut spec = spec_with_database();
    edit(&mut spec);
    Command::ApplySpec {
        spec: Arc::new(spec),
    }
}

/// Returns a cluster that has chosen its last upstream, `two`.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.done(apply(|_| {}));
    cluster.done(verdict("two", Verdict::Healthy));
    cluster.done(choose("two"));
    cluster
}

#[test]
fn a_late_activation_does_not_activate_a_later_choice() {
    let activate = |chosen| Command::ActivateWriter {
        route: route(),
        chosen,
    };
    let mut cluster = cluster();
    let first = cluster.state.revision;

    cluster.done(choose("one"));
    cluster.unchanged(activate(first));
    cluster.done(activate(cluster.state.revision));
    cluster.unchanged(choose("one"));
    cluster.refused(
        choose("other"),
        &Refusal::UnknownUpstream(upstream("other")),
    );
}

#[test]
fn a_renamed_server_keeps_its_verdict_and_its_role() {
    let mut cluster = cluster();
    cluster.done(apply(|spec| {
        spec.upstreams.last_mut().unwrap().name = upstream("new");
        spec.tcp_routes[0].upstreams[1] = upstream("new");
    }));

    assert_eq!(cluster.state.verdict(&upstream("new")), Verdict::Healthy);
    assert_eq!(cluster.state.writer(&route()), Some(&upstream("new")));
}

#[test]
fn a_new_address_inherits_neither_verdict_nor_role() {
    let mut cluster = cluster();
    cluster.done(apply(|spec| {
        spec.upstreams.last_mut().unwrap().address = "new:5432".to_owned();
    }));

    assert_eq!(cluster.state.verdict(&upstream("two")), Verdict::Unknown);
    assert_eq!(cluster.state.writer(&route()), None);
}
