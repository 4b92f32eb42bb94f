//! Names the internal ports that twinsite's firewall leaves open.
//!
//! They are no fault, because a node cannot see another firewall that closes them.

use crate::v1;
use std::collections::BTreeSet;
use twinsite_model::spec::{UpstreamSpec, unix_socket};
use twinsite_model::{ClusterSpec, NodeId};

/// Number of upstreams that a line names.
const NAMED_MAX: usize = 4;

/// Returns one line for the hosts without rules, and one for the upstreams that no rules cover.
pub(crate) fn lines(spec: &ClusterSpec, checks: &[v1::HostCheck]) -> Vec<String> {
    let report_of = |node: NodeId| {
        let check = checks.iter().find(|check| check.node == node.0)?;
        check.firewall.as_ref()
    };
    let mut lines = Vec::new();

    let nodes = spec.nodes.iter();
    let without_rules = nodes.filter(|node| report_of(node.id).is_some_and(|it| !it.loaded));
    let without_rules: Vec<_> = without_rules.map(|node| node.name.as_str()).collect();
    if !without_rules.is_empty() {
        lines.push(format!(
            "the internal ports of {}; `systemctl enable --now twinsite-firewall` there closes them",
            without_rules.join(", ")
        ));
    }

    // An upstream may run on a host that has not reported.
    let sites_in_doubt = spec
        .nodes
        .iter()
        .filter(|node| report_of(node.id).is_none());
    let sites_in_doubt: BTreeSet<_> = sites_in_doubt.map(|node| &node.site).collect();
    let reports = checks.iter().filter_map(|check| check.firewall.as_ref());
    let covered: BTreeSet<_> = reports
        .flat_map(|it| &it.upstreams)
        .map(String::as_str)
        .collect();

    let is_open = |upstream: &&UpstreamSpec| {
        upstream.trusts_senders()
            && unix_socket(&upstream.address).is_none()
            && !covered.contains(upstream.name.as_str())
            && !sites_in_doubt.contains(&upstream.site)
    };
    let open: Vec<_> = spec.upstreams.iter().filter(is_open).collect();
    if let Some(first) = open.first() {
        let named = open.iter().take(NAMED_MAX).map(|it| it.address.as_str());
        let mut addresses = named.collect::<Vec<_>>().join(", ");
        if open.len() > NAMED_MAX {
            addresses += &format!(" and {} more", open.len() - NAMED_MAX);
        }
        lines.push(format!(
            "the upstreams at {addresses}, unless their hosts have rules such as those of \
             `twinsite render firewall {}`",
            first.name
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_no_loaded_rule_closes_is_named() {
        let example = include_str!("../../../../deploy/example/cluster.toml");
        let spec = twinsite_model::spec::from_toml(example).unwrap();
        let names = spec.upstreams.iter().map(|it| it.name.to_string());
        let check = |node: &twinsite_model::spec::NodeSpec| v1::HostCheck {
            node: node.id.0,
            firewall: Some(v1::FirewallReport {
                loaded: true,
                upstreams: names.clone().collect(),
            }),
            ..v1::HostCheck::default()
        };
        let mut checks: Vec<_> = spec.nodes.iter().map(check).collect();
        assert_eq!(lines(&spec, &checks), [""; 0]);

        for check in &mut checks {
            check.firewall.as_mut().unwrap().upstreams.remove(0);
        }
        checks[1].firewall.as_mut().unwrap().loaded = false;

        let lines = lines(&spec, &checks);
        assert!(
            lines[0].contains(&format!("of {};", spec.nodes[1].name)),
            "{lines:?}"
        );
        let address = &spec.upstreams[0].address;
        assert!(
            lines[1].contains(&format!("at {address}, unless")),
            "{lines:?}"
        );
    }
}
