//! Dynamic upstreams.

use super::acme::cluster;
use super::*;
use crate::ids::UpstreamName;

fn name() -> UpstreamName {
    samples::spec().upstreams[0].name.clone()
}

fn resolve(addresses: &[&str]) -> Command {
    let addresses = addresses
        .iter()
        .map(|address| address.parse().unwrap())
        .collect();
    Command::SetUpstreamAddresses {
        upstream: name(),
        addresses,
    }
}

/// Returns the addresses of the first route's upstreams.
fn routed(state: &State) -> Vec<&str> {
    let spec = state.spec.as_ref().unwrap();
    spec.routes[0]
        .upstreams
        .iter()
        .map(|name| spec.upstream(name).unwrap().address.as_str())
        .collect()
}

#[test]
fn each_address_is_an_upstream_and_the_written_specification_stays() {
    let mut cluster = cluster();
    let mut spec = samples::spec_with_acme();
    spec.routes[0].upstreams = vec![name()];
    cluster.done(Command::ApplySpec {
        spec: Arc::new(spec.clone()),
    });
    assert_eq!(routed(&cluster.state), ["app:3000"]);
    cluster.done(resolve(&[
        "10.1.0.7",
        "2001:db8:1111:2222:3333:4444:5555:6666",
    ]));
    assert_eq!(
        routed(&cluster.state),
        [
            "10.1.0.7:3000",
            "[2001:db8:1111:2222:3333:4444:5555:6666]:3000"
        ]
    );
    assert_eq!(cluster.state.spec_changed(), Revision(cluster.index));
    let first = &cluster.state.spec.as_ref().unwrap().upstreams[0];
    assert_eq!(
        (first.name.to_string(), first.health.host.as_deref()),
        (format!("{}-10-1-0-7", name()), Some("app:3000"))
    );
    cluster.unchanged(Command::ApplySpec {
        spec: Arc::new(spec.clone()),
    });
    cluster.unchanged(resolve(&[]));

    spec.health.fall += 1;
    cluster.done(Command::ApplySpec {
        spec: Arc::new(spec.clone()),
    });
    assert_eq!(
        routed(&cluster.state).len(),
        2,
        "an unrelated change keeps the addresses"
    );
    spec.upstreams[0].address = "other:3000".to_owned();
    cluster.done(Command::ApplySpec {
        spec: Arc::new(spec),
    });
    assert_eq!(routed(&cluster.state), ["other:3000"]);
}

#[test]
fn a_static_upstream_gets_no_addresses() {
    let mut cluster = cluster();
    cluster.done(Command::ApplySpec {
        spec: Arc::new(samples::spec()),
    });
    cluster.refused(resolve(&["10.1.0.7"]), &Refusal::UnknownUpstream(name()));
}
