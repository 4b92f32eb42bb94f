//! Rejects rewrites through which a request may reach a closed page unnoticed.

use super::findings::{Finding, Findings, key};
use crate::spec::ClusterSpec;

pub(in crate::spec) fn check_closed_paths(spec: &ClusterSpec) -> Vec<Finding> {
    let mut findings = Findings::default();
    for (index, route) in spec.routes.iter().enumerate() {
        let Some(closing) = spec.route_at_risk_from(index) else {
            continue;
        };

        findings.add(
            key("route", index, &route.name, "rewrite"),
            format!(
                "twinsite cannot tell whether it leads to a page that the route `{}` closes",
                spec.routes[closing].name
            ),
            "use only `strip_prefix`, `strip_suffix`, `to = \"/new{path}\"` and `regex = \
             \"^/old(.*)$\"`; or close the rewritten paths there, with `match.paths` and this \
             rewrite as `match.after_rewrite`",
        );
    }
    findings.0
}
