//! The bill of materials of the program, as `CycloneDX` JSON.

use crate::error::TaskError;
use crate::folders::root;
use crate::run::{cargo, output, read};
use serde::Deserialize;
use serde_json::json;
use std::process::Command;

#[derive(Deserialize)]
struct LockFile {
    package: Vec<LockedCrate>,
}

#[derive(Deserialize)]
struct LockedCrate {
    name: String,
    version: String,
    /// Missing for the crates of this workspace.
    checksum: Option<String>,
}

/// Lists the linked crates and the C library. The document has no date, so that it is reproducible.
pub fn document() -> Result<String, TaskError> {
    let lock: LockFile = toml::from_str(&read(&root().join("Cargo.lock"))?)
        .map_err(|error| TaskError::Failed(format!("Cargo.lock: {error}")))?;
    let mut tree = cargo(&[
        "tree",
        "--locked",
        "--package=twinsite",
        "--edges=normal,no-proc-macro",
    ]);

    let tree = output(tree.args(["--prefix=none", "--format={p}|{l}|"]));
    let tree = tree.ok_or_else(|| {
        TaskError::Failed("`cargo tree --locked` failed; run it to see the cause".to_owned())
    })?;
    let crates = lock.package.iter().filter_map(|locked| {
        let LockedCrate {
            name,
            version,
            checksum,
        } = locked;
        let prefix = format!("{name} v{version}|");
        let licence = tree
            .lines()
            .find_map(|line| line.strip_prefix(&prefix)?.split('|').next())?;
        let expression = licence
            .split('/')
            .map(str::trim)
            .collect::<Vec<_>>()
            .join(" OR ");

        Some(json!({
            "type": "library",
            "name": name,
            "version": version,
            "purl": format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")),
            "licenses": [{ "expression": expression }],
            "hashes": [{ "alg": "SHA-256", "content": checksum.as_ref()? }],
        }))
    });

    let glibc =
        output(Command::new("dpkg-query").args(["--show", "--showformat=${Version}", "libc-bin"]))
            .map(|version| {
                json!({
                    "type": "library",
                    "name": "glibc",
                    "version": version,
                    "description": "linked into the static program only",
                    "licenses": [{ "expression": "LGPL-2.1-or-later" }],
                })
            });

    let program =
        json!({ "type": "application", "name": "twinsite", "version": env!("CARGO_PKG_VERSION") });
    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "metadata": { "component": program },
        "components": crates.chain(glibc).collect::<Vec<_>>(),
    });
    Ok(format!("{document:#}\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    #[ignore = "runs cargo"]
    fn only_linked_crates_are_listed() {
        let document: serde_json::Value =
            serde_json::from_str(&super::document().unwrap()).unwrap();
        let find = |name: &str| {
            document["components"]
                .as_array()
                .unwrap()
                .iter()
                .find(|entry| entry["name"] == name)
        };
        assert_eq!(find("tokio").unwrap()["licenses"][0]["expression"], "MIT");
        assert_eq!(["proptest", "protox", "syn"].map(find), [None; 3]);
    }
}
