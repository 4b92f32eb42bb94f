//! `exclusions.toml`: the withdrawn certificates and removed nodes that a restored cluster must
//! still reject.

use crate::config::FILE_BYTES_MAX;
use serde::{Deserialize, Deserializer};
use std::io;
use std::path::Path;
use twinsite_diagnostics::{FileError, printable_document, read_toml};
use twinsite_model::{CertificateSerial, Exclusions, NodeId, NodeName, WallTime, Withdrawal};

/// Name of the file, in the cluster's folder and beside a host's `cluster.toml`.
pub const NAME: &str = "exclusions.toml";

const HEADING: &str =
    "# Withdrawn certificates and removed nodes. A restored cluster rejects them from its start.\n";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExclusionsFile {
    #[serde(default)]
    withdrawn: Vec<WithdrawnEntry>,
    #[serde(default)]
    removed: Vec<RemovedEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WithdrawnEntry {
    #[serde(deserialize_with = "serial")]
    serial: CertificateSerial,
    #[serde(default)]
    since_ms: WallTime,
    #[serde(default)]
    by: String,
    #[serde(default)]
    reason: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemovedEntry {
    id: NodeId,
    name: Option<NodeName>,
}

fn serial<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CertificateSerial, D::Error> {
    String::deserialize(deserializer)?
        .parse()
        .map_err(serde::de::Error::custom)
}

/// Reads the file. A missing file is an empty list. Any other failure is an error, and so is a
/// dangling link.
pub fn read(path: &Path) -> Result<Exclusions, FileError> {
    if path
        .symlink_metadata()
        .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    {
        return Ok(Exclusions::default());
    }

    let file: ExclusionsFile = read_toml(path, FILE_BYTES_MAX)?;
    let withdrawn = file.withdrawn.into_iter().map(|entry| {
        (
            entry.serial,
            Withdrawal {
                since: entry.since_ms,
                by: entry.by,
                reason: entry.reason,
            },
        )
    });

    let removed = file.removed.into_iter().map(|entry| (entry.id, entry.name));
    Ok(Exclusions {
        withdrawn: withdrawn.collect(),
        removed: removed.collect(),
    })
}

/// Returns the text of the file.
pub fn to_text(exclusions: &Exclusions) -> String {
    // A JSON string is also a TOML string, once DEL is escaped.
    let quoted = |text: &str| {
        printable_document(&serde_json::Value::from(text).to_string()).replace('\u{7f}', "\\u007f")
    };
    let mut text = HEADING.to_owned();
    for (serial, Withdrawal { since, by, reason }) in &exclusions.withdrawn {
        text += &format!(
            "\n\
             [[withdrawn]]\n\
             serial = \"{serial}\"\n\
             since_ms = {} # {since}\n\
             by = {}\n\
             reason = {}\n",
            since.0,
            quoted(by),
            quoted(reason)
        );
    }

    for (id, name) in &exclusions.removed {
        text += &format!("\n[[removed]]\nid = {id}\n");
        text.extend(name.iter().map(|name| format!("name = \"{name}\"\n")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load;
    use std::fs;

    const CLUSTER: &str = include_str!("../../../../deploy/example/cluster.toml");
    const NODE: &str = "node = 'gra-1'\ncluster_file = 'cluster.toml'\ndata = '.'\n\
                        tls = { ca = 'a', cert = 'b', key = 'c' }\n";

    #[test]
    fn a_host_loads_its_exclusions_and_refuses_a_damaged_file() {
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("node.toml");
        let file = folder.path().join(NAME);
        fs::write(&config, NODE).unwrap();
        fs::write(folder.path().join("cluster.toml"), CLUSTER).unwrap();
        assert!(load(&config).unwrap().exclusions.is_empty());

        let reason = "\"stolen\" \\ 'laptop'\n\0\u{7f}\u{202e}é".to_owned();
        let withdrawal = Withdrawal {
            since: WallTime(u64::MAX),
            by: "admin ada".to_owned(),
            reason,
        };
        let exclusions = Exclusions {
            withdrawn: [("4f1c".parse().unwrap(), withdrawal)].into(),
            removed: [
                (NodeId(7), Some("gra-7".parse().unwrap())),
                (NodeId(8), None),
            ]
            .into(),
        };
        let text = to_text(&exclusions);
        fs::write(&file, &text).unwrap();
        assert_eq!(load(&config).unwrap().exclusions, exclusions);

        for damaged in [
            text.replace("4f1c", "4g1c"),
            text.replace("[[removed]]", "[[remove]]"),
        ] {
            fs::write(&file, damaged).unwrap();
            let error = load(&config).unwrap_err().to_string();
            assert!(error.contains("exclusions.toml:"), "{error}");
        }
    }
}
