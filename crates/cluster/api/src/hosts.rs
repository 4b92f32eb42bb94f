//! Compares the nodes' reports about their hosts. A node without a report is ignored.

pub(crate) mod encryption;

use crate::v1;
use std::collections::{BTreeMap, BTreeSet};
use twinsite_model::spec::{NodeSpec, RouteSpec, UpstreamSpec};
use twinsite_model::{ClusterSpec, NodeId, State, Verdict};

type Host<'a> = (&'a NodeSpec, &'a v1::HostCheck);

fn reporting<'a>(spec: &'a ClusterSpec, checks: &'a [v1::HostCheck]) -> Vec<Host<'a>> {
    let checks = checks.iter().filter(|check| check.error.is_empty());
    checks
        .filter_map(|check| Some((spec.node(NodeId(check.node))?, check)))
        .collect()
}

/// Returns a line for each host that differs from the others in what matters.
pub(crate) fn differences(spec: &ClusterSpec, checks: &[v1::HostCheck]) -> Vec<String> {
    let hosts = reporting(spec, checks);
    let targets: BTreeSet<_> = hosts
        .iter()
        .flat_map(|(_, check)| &check.notification_targets)
        .collect();
    let credentials: BTreeSet<_> = hosts
        .iter()
        .flat_map(|(_, check)| &check.credentials)
        .collect();

    let version = most_common(hosts.iter().map(|(_, check)| &check.version));
    let mut lines = Vec::new();

    for (node, check) in &hosts {
        let mut add = |what: String| lines.push(format!("{} {what}", node.name));
        if let Some(usual) = version.filter(|usual| **usual != check.version) {
            add(format!(
                "runs version {}, and other hosts run {usual}; give all hosts one version",
                check.version
            ));
        }

        for target in targets
            .iter()
            .filter(|it| node.kind.votes() && !check.notification_targets.contains(it))
        {
            add(format!(
                "lacks the notification target `{target}`; add it to [notify] in its node.toml"
            ));
        }

        for name in credentials
            .iter()
            .filter(|it| node.kind.serves() && !check.credentials.contains(it))
        {
            // Any node calls a provider for the others, so one at each site is enough.
            let is_at_site = |(other, check): &Host<'_>| {
                other.site == node.site && check.credentials.contains(name)
            };
            if !(name.starts_with("provider.") && hosts.iter().any(is_at_site)) {
                add(format!(
                    "lacks `{name}`, which other hosts have; copy it from one of them"
                ));
            }
        }

        for (route, digest) in &check.route_files {
            if most_common(
                hosts
                    .iter()
                    .filter_map(|(_, check)| check.route_files.get(route)),
            ) != Some(digest)
            {
                add(format!(
                    "has other files for route `{route}` than other hosts; copy them to all hosts"
                ));
            }
        }

        for problem in &check.setup_problems {
            add(problem.clone());
        }
    }

    lines.extend(older_programs(checks));
    lines
}

/// Returns a line for each host whose next start would use an older program than it runs.
pub(crate) fn older_programs(checks: &[v1::HostCheck]) -> impl Iterator<Item = String> {
    let older = checks
        .iter()
        .filter(|check| !check.older_installed_version.is_empty());
    older.map(|check| {
        format!(
            "{} runs {}, but its next start would use the installed {}; run `twinsite deploy` \
             with the package that you want",
            check.node_name, check.version, check.older_installed_version
        )
    })
}

/// Returns the most common value; in a tie, the one that comes first.
fn most_common<'a>(values: impl Iterator<Item = &'a String>) -> Option<&'a String> {
    let mut counts = BTreeMap::new();
    for (position, value) in values.enumerate() {
        counts
            .entry(value)
            .or_insert((0, std::cmp::Reverse(position)))
            .0 += 1;
    }
    counts
        .into_iter()
        .max_by_key(|(_, count)| *count)
        .map(|(value, _)| value)
}

/// Returns the refusal of a specification that would keep every reporting candidate from serving an
/// address.
pub(crate) fn unservable(wanted: &ClusterSpec, checks: &[v1::HostCheck]) -> Option<String> {
    let hosts = reporting(wanted, checks);
    wanted.floating_ips.with_spares().iter().find_map(|ip| {
        let candidates = hosts
            .iter()
            .filter(|(node, _)| wanted.candidates(ip).any(|it| it.id == node.id));
        let obstacles = candidates
            .map(|(node, check)| Some((&node.name, check.obstacles.get(ip.name.as_str())?)));
        let (name, why) = *obstacles.collect::<Option<Vec<_>>>()?.first()?;
        Some(format!(
            "no node could serve `{}`, for example {name}: {why}; repair that first, or use \
             --force",
            ip.name
        ))
    })
}

/// Returns the refusal of a specification that takes a public address from the owner of a name. The
/// record would get the new address before any probe has tested it.
pub(crate) fn untested_address(state: &State, wanted: &ClusterSpec) -> Option<String> {
    let former = state.wanted_spec()?;
    let mut names = wanted.names().filter(|ip| !ip.is_spare());

    names.find_map(|ip| {
        let owner = former.node(state.owner(&ip.name)?.node)?;
        let kept = &wanted.node(owner.id)?.public_addresses;
        let dropped = owner
            .public_addresses
            .iter()
            .find(|it| !kept.contains(it))?;
        Some(format!(
            "`{}` points to {dropped}, which {} would lose; run `twinsite switchover` first, so \
             that the cluster can test the new address, or use --force",
            ip.name, owner.name
        ))
    })
}

/// Returns the error of the probes of an upstream or a peer, with the probing nodes. A single
/// success outweighs them.
fn failure<'c>(
    checks: &'c [v1::HostCheck],
    result: impl Fn(&'c v1::HostCheck) -> Option<&'c String>,
) -> Option<String> {
    let results: Vec<_> = checks
        .iter()
        .filter_map(|check| Some((check.node_name.as_str(), result(check)?)))
        .collect();
    let has_success = results.iter().any(|(_, error)| error.is_empty());
    if has_success {
        return None;
    }

    let (_, error) = results.first()?;
    let nodes: Vec<_> = results.iter().map(|(node, _)| *node).collect();
    Some(format!("from {}: {error}", nodes.join(", ")))
}

/// Returns a line for each new address of an upstream or a node that no node reaches.
pub(crate) fn failed_probes(wanted: &ClusterSpec, checks: &[v1::HostCheck]) -> Vec<String> {
    let upstreams = wanted
        .upstreams
        .iter()
        .filter_map(|UpstreamSpec { name, address, .. }| {
            let failure = failure(checks, |check| check.upstream_probes.get(name.as_str()))?;

            // A server of a database responds, and says that it has the other role.
            let mut responding = checks.iter().flat_map(|check| &check.responding_upstreams);
            let has_responded = responding.any(|it| it == name.as_str());
            let mut same_server = wanted.upstreams.iter().filter(|it| it.address == *address);
            if has_responded && same_server.any(|it| wanted.may_be_replica(&it.name)) {
                return None;
            }
            Some(format!(
                "upstream {name} ({address}) fails its probe {failure}"
            ))
        });

    let peers = wanted
        .nodes
        .iter()
        .filter_map(|NodeSpec { id, name, peer, .. }| {
            let failure = failure(checks, |check| check.peer_probes.get(name.as_str()))?;
            let own = checks.iter().find(|check| check.node == id.0);
            if own.is_none_or(|check| !check.error.is_empty()) {
                return Some(format!(
                    "{name} does not report, so it cannot learn its new `peer` ({peer}), and \
                     would stay cut off; keep its former `peer` until it runs again"
                ));
            }

            // A refusal shows that the path is open, and the node moves its listener itself.
            let mut refusing = checks.iter().flat_map(|check| &check.refusing_peers);
            if refusing.any(|it| it == name.as_str()) {
                return None;
            }
            Some(format!(
                "the new `peer` of {name} ({peer}) does not respond {failure}; the node is cut off \
                 until it listens there"
            ))
        });
    upstreams.chain(peers).collect()
}

/// Returns a line for each part of a change that a host would not follow by itself.
pub(crate) fn not_followed(checks: &[v1::HostCheck]) -> impl Iterator<Item = String> {
    checks.iter().flat_map(|check| {
        let lines = check.not_followed.iter();
        lines.map(|line| format!("{} {line}", check.node_name))
    })
}

/// Returns a line for each port that a floating IP would lose. No probe misses such a port, so a
/// trial cannot notice it.
pub(crate) fn removed_ports(state: &State, wanted: &ClusterSpec) -> Vec<String> {
    let pairs = state
        .spec
        .iter()
        .flat_map(|spec| spec.service_ips())
        .filter_map(|ip| Some((ip, wanted.floating_ip(&ip.name)?)));
    let removed = pairs.flat_map(|(ip, new)| {
        ip.ports
            .iter()
            .filter(|port| !new.ports.contains(port))
            .map(move |port| (ip, port))
    });

    removed
        .map(|(ip, port)| {
            format!(
                "port {port} of {} closes, and its clients get no connection",
                ip.name
            )
        })
        .collect()
}

/// Returns the routes that have a healthy upstream now, and would have none that works.
pub(crate) fn broken_routes(
    state: &State,
    wanted: &ClusterSpec,
    checks: &[v1::HostCheck],
) -> Vec<String> {
    let Some(now) = &state.spec else {
        return Vec::new();
    };

    let is_used = |route: &RouteSpec, upstream: &UpstreamSpec| {
        let responds_itself =
            route.files.is_some() || route.redirect.is_some() || route.respond.is_some();
        route.upstreams.contains(&upstream.name)
            || (route.upstreams.is_empty() && !responds_itself && !upstream.is_tcp())
    };

    let works = |upstream: &UpstreamSpec| {
        let name = upstream.name.as_str();
        if checks
            .iter()
            .any(|check| check.upstream_probes.contains_key(name))
        {
            failure(checks, |check| check.upstream_probes.get(name)).is_none()
        } else {
            now.upstream(&upstream.name) != Some(upstream)
                || state.verdict(&upstream.name) != Verdict::Unhealthy
        }
    };

    let is_served = |route: &&RouteSpec| {
        let former = now.routes.iter().find(|former| former.name == route.name);
        let mut healthy = now
            .upstreams
            .iter()
            .filter(|it| state.verdict(&it.name) == Verdict::Healthy);
        former.is_some_and(|former| healthy.any(|it| is_used(former, it)))
    };

    let breaks = |route: &&RouteSpec| {
        let mut used = wanted
            .upstreams
            .iter()
            .filter(|it| is_used(route, it))
            .peekable();
        used.peek().is_some() && !used.any(works)
    };

    let of_tcp = wanted.tcp_routes.iter().filter(|route| {
        let former = now
            .tcp_routes
            .iter()
            .filter(|former| former.name == route.name);
        former
            .flat_map(|former| &former.upstreams)
            .any(|name| state.verdict(name) == Verdict::Healthy)
            && !route
                .upstreams
                .iter()
                .filter_map(|name| wanted.upstream(name))
                .any(works)
    });

    let of_http = wanted
        .routes
        .iter()
        .filter(breaks)
        .filter(is_served)
        .map(|route| &route.name);
    of_http
        .chain(of_tcp.map(|route| &route.name))
        .map(ToString::to_string)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the example cluster, and a report from each of gra-1, gra-2, sbg-1, sbg-2 and wit-1.
    fn cluster() -> (ClusterSpec, Vec<v1::HostCheck>) {
        let spec = twinsite_model::spec::from_toml(include_str!(
            "../../../../deploy/example/cluster.toml"
        ))
        .unwrap();
        let check = |node: &NodeSpec| v1::HostCheck {
            node: node.id.0,
            version: "1.0".into(),
            notification_targets: vec!["webhook chat".into()],
            route_files: [("site".to_owned(), "a".to_owned())].into(),
            ..v1::HostCheck::default()
        };
        let checks = spec.nodes.iter().map(check).collect();
        (spec, checks)
    }

    #[test]
    fn a_new_peer_port_is_a_warning_only_if_the_node_would_not_follow() {
        let warning = |own_error: &str, refusing: &[&str]| {
            let (spec, mut checks) = cluster();
            checks[0].error = own_error.to_owned();
            checks[1].peer_probes = [("gra-1".to_owned(), "it failed".to_owned())].into();
            checks[1].refusing_peers = refusing.iter().map(ToString::to_string).collect();
            failed_probes(&spec, &checks).concat()
        };

        assert_eq!(warning("", &["gra-1"]), "");
        assert!(warning("", &[]).contains("until it listens"));
        assert!(warning("it does not respond", &["gra-1"]).contains("cannot learn"));
    }

    #[test]
    fn each_host_that_differs_is_named() {
        let (spec, mut checks) = cluster();
        assert_eq!(differences(&spec, &checks), [""; 0]);
        checks[0].version = "0.9".into();
        checks[0].credentials = vec!["provider.ovh".into()];
        checks[1].route_files.insert("site".into(), "b".into());
        checks[3] = v1::HostCheck {
            node: checks[3].node,
            error: "down".into(),
            ..v1::HostCheck::default()
        };
        checks[4].notification_targets.clear();

        let lines = differences(&spec, &checks);
        let begins = [
            "gra-1 runs version 0.9",
            "gra-2 has other files",
            "sbg-1 lacks `provider.ovh`",
            "wit-1 lacks the notif",
        ];
        assert!(
            lines.len() == 4
                && lines
                    .iter()
                    .zip(begins)
                    .all(|(line, it)| line.starts_with(it)),
            "{lines:#?}"
        );
    }

    #[test]
    fn one_able_candidate_or_no_report_refuses_nothing() {
        let (spec, mut checks) = cluster();
        for check in &mut checks[..3] {
            check
                .obstacles
                .insert("public".into(), "no interface".into());
        }
        assert_eq!(unservable(&spec, &checks), None, "sbg-2 can serve it");

        checks[3].error = "down".into();
        assert!(
            unservable(&spec, &checks)
                .unwrap()
                .contains("gra-1: no interface")
        );
        assert_eq!(unservable(&spec, &[]), None);
    }
}
