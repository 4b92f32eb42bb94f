//! Tests of the rules in `HACKING.md` about dependencies and folders.

use crate::folders::root;
use crate::run::{cargo, output};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The folders of `crates`, from the bottom up. A crate depends only on its own folder and on
/// earlier ones.
const GROUPS: [&str; 8] = [
    "core",
    "support",
    "address",
    "traffic",
    "cluster",
    "rehearsal",
    "program",
    "twinsite",
];
const FOLDER_FILES_MAX: usize = 25;

/// Returns a package and everything that it is built with. Each of our own crates comes with its
/// folder in `crates`.
fn dependencies(package: &str) -> BTreeSet<(String, Option<String>)> {
    let mut tree = cargo(&[
        "tree",
        "--offline",
        "--edges",
        "normal",
        "--prefix",
        "none",
        "--package",
        package,
    ]);

    let crates = format!("({}/", root().join("crates").display());
    let entry = |line: &str| {
        let group = line
            .split_once(&crates)
            .and_then(|(_, path)| path.split(['/', ')']).next());
        (
            line.split(' ').next().unwrap().to_owned(),
            group.map(str::to_owned),
        )
    };
    output(&mut tree).unwrap().lines().map(entry).collect()
}

#[test]
#[ignore = "runs cargo"]
fn dependencies_point_down() {
    let level = |group: &str| GROUPS.iter().position(|known| *known == group);
    let own: Vec<_> = dependencies("twinsite")
        .into_iter()
        .filter_map(|(name, it)| Some((name, it?)))
        .collect();
    assert!(own.len() > GROUPS.len(), "{own:?}");

    for (package, group) in &own {
        assert!(
            level(group).is_some(),
            "the program depends on {package} in crates/{group}"
        );
        for (dependency, below) in dependencies(package) {
            assert!(
                below.is_none_or(|it| level(&it) <= level(group)),
                "{package} depends on {dependency}"
            );
        }
    }
}

#[test]
#[ignore = "runs cargo"]
fn the_daemon_has_no_lab_and_the_core_no_runtime() {
    let lab = &["twinsite-lab", "twinsite-provider-simulator"][..];
    for (package, forbidden) in [
        ("twinsite-node", lab),
        ("twinsite-console", lab),
        (
            "twinsite-floating-ip",
            &["twinsite-guardian", "twinsite-providers"],
        ),
        ("twinsite-controller", &["tokio"]),
        ("twinsite-caddyfile", &["tokio"]),
    ] {
        let found = dependencies(package)
            .into_iter()
            .find(|(name, _)| forbidden.contains(&name.as_str()));
        assert_eq!(found, None, "a dependency of {package}");
    }
}

#[test]
fn no_folder_has_too_many_source_files() {
    fn crowded(folder: &Path) -> Vec<PathBuf> {
        let entries: Vec<_> = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        let sources = entries
            .iter()
            .filter(|path| path.extension().is_some_and(|kind| kind == "rs"))
            .count();
        let inner = entries
            .iter()
            .filter(|path| path.is_dir())
            .flat_map(|path| crowded(path));
        inner
            .chain((sources > FOLDER_FILES_MAX).then(|| folder.to_owned()))
            .collect()
    }

    let found = ["crates", "tests/tests"]
        .map(|folder| crowded(&root().join(folder)))
        .concat();
    assert!(found.is_empty(), "group the files of {found:?}");
}
