//! Warns of a port that would serve other routes or fewer clients, or that a host could not serve.

use std::collections::BTreeSet;
use std::time::Duration;
use twinsite_api::{Client, v1};
use twinsite_model::ClusterSpec;

/// Time for the reports of all hosts.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the warnings about the change to `wanted`, whose text is `spec_json`.
pub(super) async fn port_warnings(
    client: &Client,
    former: &ClusterSpec,
    wanted: &ClusterSpec,
    spec_json: String,
) -> Vec<String> {
    let mut warnings = lost_tcp_routes(former, wanted);
    warnings.extend(ended_sessions(former, wanted));
    if former.floating_ips != wanted.floating_ips {
        let request = v1::CheckHostsRequest {
            spec_json,
            ..v1::CheckHostsRequest::default()
        };
        // The check only warns, so its failure does not stop the change.
        let checked = client.check_hosts(request, CHECK_TIMEOUT).await;
        warnings.extend(new_obstacles(&checked.unwrap_or_default().hosts));
    }
    warnings
}

/// Returns a line for each port that stays open after the removal of its last TCP route.
fn lost_tcp_routes(former: &ClusterSpec, wanted: &ClusterSpec) -> Vec<String> {
    let ports = |spec: &ClusterSpec| -> BTreeSet<_> {
        spec.tcp_routes.iter().map(|route| route.port).collect()
    };
    let floating = wanted
        .floating_ips
        .with_spares()
        .iter()
        .flat_map(|ip| ip.ports.iter().copied());
    let own = wanted
        .nodes
        .iter()
        .flat_map(|node| node.http.iter().chain(&node.https));
    let open: BTreeSet<_> = floating
        .chain(own.map(std::net::SocketAddr::port))
        .collect();

    ports(former)
        .difference(&ports(wanted))
        .filter(|port| open.contains(port))
        .map(|port| {
            format!(
                "port {port} loses its TCP route, and serves the web routes instead; remove the \
                 port too, unless you want that"
            )
        })
        .collect()
}

/// Returns a line for each TCP route whose change ends connections, although its port stays.
fn ended_sessions(former: &ClusterSpec, wanted: &ClusterSpec) -> Vec<String> {
    let mut lines = Vec::new();
    for before in &former.tcp_routes {
        let name = &before.name;
        let Some(after) = wanted.tcp_routes.iter().find(|it| it.name == *name) else {
            if wanted.tcp_routes.iter().any(|it| it.port == before.port) {
                lines.push(format!(
                    "the connections of the TCP route `{name}` end, also if it is only renamed"
                ));
            }
            continue;
        };

        let mut networks = before.client_ips.iter();
        let loses_network =
            before.client_ips.is_empty() || networks.any(|it| !after.client_ips.contains(it));
        if loses_network && !after.client_ips.is_empty() {
            lines.push(format!(
                "the TCP route `{name}` ends all connections from outside its new `client_ips`; \
                 a trial notices a mistake there only with --confirm"
            ));
        }
    }
    lines
}

/// The cluster refuses a change only if no host could serve. This also names a single host.
fn new_obstacles(hosts: &[v1::HostCheck]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for host in hosts {
        for (ip, why) in &host.obstacles {
            lines.insert(format!("{} could not serve `{ip}`: {why}", host.node_name));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_outlives_its_tcp_route_is_named() {
        let example = include_str!("../../../../../../deploy/example/cluster.toml");
        let closed = twinsite_model::spec::from_toml(example).unwrap();
        let mut open = closed.clone();
        open.floating_ips[0].ports.push(5_432);
        let mut routed = open.clone();
        let route = serde_json::json!({ "name": "db", "port": 5_432, "upstreams": ["a"] });
        routed
            .tcp_routes
            .push(serde_json::from_value(route).unwrap());

        assert!(lost_tcp_routes(&routed, &open)[0].starts_with("port 5432 loses"));
        assert_eq!(lost_tcp_routes(&routed, &closed), [""; 0]);
        assert_eq!(lost_tcp_routes(&routed, &routed), [""; 0]);
    }

    #[test]
    fn an_obstacle_at_one_host_is_named() {
        let standby = v1::HostCheck {
            node_name: "sbg-1".to_owned(),
            obstacles: [("public".to_owned(), "port 25 is taken".to_owned())].into(),
            ..v1::HostCheck::default()
        };
        let lines = Vec::from_iter(new_obstacles(&[v1::HostCheck::default(), standby]));
        assert_eq!(lines, ["sbg-1 could not serve `public`: port 25 is taken"]);
    }

    #[test]
    fn fewer_networks_and_a_new_name_end_sessions() {
        let spec = |name: &str, networks: &[&str]| {
            let example = include_str!("../../../../../../deploy/example/cluster.toml");
            let mut spec = twinsite_model::spec::from_toml(example).unwrap();
            let route = serde_json::json!({
                "name": name,
                "port": 1,
                "upstreams": [],
                "client_ips": networks,
            });
            spec.tcp_routes = vec![serde_json::from_value(route).unwrap()];
            spec
        };
        let open = spec("db", &[]);
        let restricted = spec("db", &["10.0.0.0/8"]);

        assert_eq!(ended_sessions(&open, &restricted).len(), 1);
        assert_eq!(ended_sessions(&open, &spec("other", &[])).len(), 1);
        assert!(ended_sessions(&restricted, &open).is_empty());
        assert!(ended_sessions(&restricted, &restricted).is_empty());
    }
}
