//! The place in the manual that explains the repair of each problem.

use crate::feedback::problems::{Cause, Problem};
use crate::report::CertificateFault;

/// Returns the runbook of an alarm or another condition, by its name.
pub(super) fn named(name: &str) -> String {
    // The headings are the names of Prometheus's alerts.
    let alert = if name == "certificate-ends" {
        "node-certificate-expires"
    } else {
        name
    };
    let anchor = format!("twinsite{}", alert.replace('-', ""));
    format!("docs/alarms.md#{anchor}")
}

pub(super) fn of(problem: &Problem) -> String {
    named(match &problem.cause {
        Cause::OldFormat(_) => return "docs/guides/upgrade.md#from-an-older-version".to_owned(),
        Cause::NoFailover(_) => "no-standby",
        Cause::LongLease { .. } => return "docs/guides/recovery.md#a-successor-waits".to_owned(),
        Cause::Paused => "paused",
        Cause::Missing { .. }
        | Cause::Stopped { .. }
        | Cause::ClosedPort { .. }
        | Cause::Withdrawn(_) => "redundancy-lost",
        Cause::Provider { .. } => "provider-unable",
        Cause::NoCertificate { .. } => "certificate-not-renewed",
        Cause::Upstreams { .. } if !problem.down_routes.is_empty() => "route-down",
        Cause::Upstreams { .. } if problem.conditions.is_empty() => "upstream-unhealthy",
        Cause::Upstreams { .. } => "site-unhealthy",
        Cause::Unstarted(_) => "upstream-unhealthy",
        Cause::NodeFault {
            certificate: Some(CertificateFault::Expired),
            ..
        } => "certificate-expires",
        Cause::NodeFault { .. } => "node-unable",
        Cause::Vacant(_) | Cause::Cached { .. } => "not-served",
        Cause::Alarm(alarm) => alarm.as_str(),
    })
}

#[cfg(test)]
mod tests {
    use crate::Alarm;

    #[test]
    fn every_runbook_is_a_heading_of_the_manual() {
        let page = include_str!("../../../../../../docs/alarms.md").to_lowercase();
        for name in Alarm::NAMES.into_iter().chain([
            "paused",
            "upstream-unhealthy",
            "no-quorum",
            "certificate-expires",
        ]) {
            let runbook = super::named(name);
            let (_, anchor) = runbook.split_once('#').unwrap();
            assert!(page.contains(&format!("\n### {anchor}\n")), "{runbook}");
        }
    }
}
