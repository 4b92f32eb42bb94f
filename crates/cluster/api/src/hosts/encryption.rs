//! Judges whether the traffic between the hosts is encrypted.

use crate::v1::{Encryption, HostCheck};
use std::collections::BTreeSet;
use twinsite_model::spec::validate;
use twinsite_model::transit::{is_exposed, is_supported, targets};
use twinsite_model::{ClusterSpec, Format};

/// Returns the judgement, and a line for each exception.
pub(crate) fn assess(
    spec: &ClusterSpec,
    format: Format,
    stranded: &BTreeSet<String>,
    checks: &[HostCheck],
) -> (Encryption, Vec<String>) {
    let findings = validate::clear_text(spec);
    let mut lines: Vec<_> = findings.iter().map(ToString::to_string).collect();
    lines.extend(stranded.iter().map(|address| {
        format!("{address} has lost its node, so nothing is sent there until that is decided")
    }));

    let upstreams = spec.upstreams.iter();
    let accepted = upstreams.filter(|it| it.clear_text && is_exposed(spec, it));
    lines.extend(accepted.map(|it| format!("the upstream `{}`, by its `clear_text`", it.name)));

    let is_carried = targets(spec).values().any(Option::is_some);
    let awaits_upgrade = is_carried && !is_supported(format);
    if awaits_upgrade {
        lines.push("all requests and Redis, until `twinsite upgrade finish`".to_owned());
    }

    for check in checks {
        let host = &check.node_name;
        let direct = check.direct_connections.iter().filter(|_| !awaits_upgrade);
        lines.extend(
            direct
                .chain(&check.exposed_names)
                .map(|it| format!("{host} {it}")),
        );
    }

    let encryption = match (lines.is_empty(), is_carried) {
        (false, _) => Encryption::Incomplete,
        (true, true) => Encryption::Complete,
        (true, false) => Encryption::NotNeeded,
    };
    (encryption, lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_upgrade_without_direct_connections_is_complete() {
        let example = include_str!("../../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(example).unwrap();
        assert_eq!(
            assess(&spec, Format::NEWEST, &BTreeSet::new(), &[]).0,
            Encryption::NotNeeded
        );

        spec.policy.encrypt_private = true;
        assert_eq!(
            assess(&spec, Format::NEWEST, &BTreeSet::new(), &[]).0,
            Encryption::Complete
        );
        assert_eq!(
            assess(&spec, Format::PREVIOUS, &BTreeSet::new(), &[]).0,
            Encryption::Incomplete
        );

        let check = HostCheck {
            node_name: "gra-1".to_owned(),
            direct_connections: vec!["has 2 earlier connections".to_owned()],
            ..HostCheck::default()
        };
        let (encryption, lines) = assess(&spec, Format::NEWEST, &BTreeSet::new(), &[check]);
        assert_eq!(encryption, Encryption::Incomplete);
        assert_eq!(lines, ["gra-1 has 2 earlier connections"]);
    }
}
