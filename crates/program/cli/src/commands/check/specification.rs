//! Checks a file by its content alone, without a host or a cluster.

use super::findings::Findings;
use crate::error::CliError;
use std::path::Path;
use twinsite_model::ClusterSpec;
use twinsite_model::spec::validate;
use twinsite_node::tasks::exposed_names;
use twinsite_node_config::config::{self, HostConfig};
use twinsite_node_config::founding;
use twinsite_node_config::known_spec::KnownSpec;

/// Whether a file is meant as a `cluster.toml`. A file with a syntax error counts too, so this does
/// not parse the file.
pub(super) fn is_specification(path: &Path) -> bool {
    // The larger limit lets the reader of a specification report that the file is too large.
    let text = twinsite_diagnostics::read_text(path, config::FILE_BYTES_MAX);
    text.is_ok_and(|text| is_specification_text(&text))
}

fn is_specification_text(text: &str) -> bool {
    let has_key = |wanted: &str| {
        let mut keys = text
            .lines()
            .filter_map(|line| line.split(['=', '#']).next());
        keys.any(|key| key.trim() == wanted)
    };
    !has_key("cluster_file") && ["version", "[[site]]", "[[node]]"].into_iter().any(has_key)
}

/// Reads a `cluster.toml`, or a `node.toml` with the specification that it names.
pub(super) fn read(path: &Path) -> Result<ClusterSpec, CliError> {
    if is_specification(path) {
        return Ok(config::read_cluster(path)?);
    }
    Ok(config::load(path)?.spec)
}

pub(super) fn findings(spec: &ClusterSpec) -> Findings {
    let mut found = Findings::default();
    let unreachable = validate::unreachable_announcements(spec);
    for finding in validate::warnings(spec) {
        if unreachable.contains(&finding) {
            found.problems.push(finding.to_string());
        } else {
            found.warnings.push(finding.to_string());
        }
    }
    found
}

/// Makes clear text at a public address a problem for a new cluster. An existing one must still start.
pub(super) async fn judge_clear_text(loaded: &HostConfig, found: &mut Findings) {
    let names = exposed_names(&loaded.spec, &loaded.me).await;
    let names = names.iter().map(|line| format!("this host {line}"));

    let is_new = founding::is_permitted(&loaded.node) && KnownSpec::current(&loaded.node).is_none();
    if !is_new {
        found.warnings.extend(names);
        return;
    }

    let findings = validate::clear_text(&loaded.spec);
    let lines: Vec<_> = findings.iter().map(ToString::to_string).collect();
    found.warnings.retain(|warning| !lines.contains(warning));
    found.problems.extend(lines.into_iter().chain(names));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_of_a_file_survives_mistakes() {
        let cluster = include_str!("../../../../../../deploy/example/cluster.toml");
        let node = include_str!("../../../../../../deploy/example/node.toml");

        assert!(is_specification_text(&format!("[broken\n{cluster}")));
        assert!(!is_specification_text(&format!("{node}\n[[site]]")));
    }
}
