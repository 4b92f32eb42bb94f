//! Turns the arguments of `cargo xtask test` into the packages to build, and a filter for their
//! tests.

use crate::error::TaskError;
use crate::folders::root;
use crate::run::{cargo, output};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The package of the end-to-end tests.
const END_TO_END: &str = "twinsite-tests";
/// Every selection builds this package. The dependencies then have the demo's features, and are not
/// built again.
const PROGRAM: &str = "twinsite";
/// The sample has only some cuts of this package. Its other tests compute for many minutes.
const SIMULATION: &str = "twinsite-sim";
/// The packages of which `cargo test` ignores some tests: slow scenarios, and tests that run cargo.
const PARTLY_IGNORED: [&str; 2] = ["twinsite-controller", env!("CARGO_PKG_NAME")];

/// The packages, as `cargo metadata` lists them.
#[derive(Deserialize)]
pub struct Workspace {
    packages: Vec<Package>,
    /// The ids of the packages that plain `cargo test` tests.
    workspace_default_members: Vec<String>,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    manifest_path: PathBuf,
}

impl Workspace {
    pub fn read() -> Result<Self, TaskError> {
        let printed = output(&mut cargo(&["metadata", "--no-deps", "--format-version=1"]))
            .unwrap_or_default();
        serde_json::from_str(&printed).map_err(|_| {
            TaskError::Failed("the workspace cannot be read; `cargo metadata` shows why".to_owned())
        })
    }
}

impl Package {
    /// Whether the package's folder, or the folder of its group, has this name.
    fn is_in(&self, area: &str) -> bool {
        let path = self.manifest_path.strip_prefix(root().join("crates"));
        path.is_ok_and(|path| path.iter().any(|folder| folder == area))
    }
}

/// Some tests of the workspace.
#[derive(Debug, Default)]
pub struct Selection {
    packages: BTreeSet<String>,
    /// Filtersets of nextest. A test runs if any of them matches.
    filters: Vec<String>,
}

impl Selection {
    pub fn everything(workspace: &Workspace) -> Self {
        let packages = workspace
            .packages
            .iter()
            .map(|package| package.name.clone())
            .collect();
        Self {
            packages,
            filters: vec!["all()".to_owned()],
        }
    }

    /// Selects the crates that `cargo test` leaves out in whole or in part, and the modules
    /// `sample` of the end-to-end tests.
    pub fn sample(workspace: &Workspace) -> Self {
        let mut selection = Self::default();
        selection.add_end_to_end("*::sample");
        selection.packages.insert(SIMULATION.to_owned());
        selection.filters.push("binary(cuts)".to_owned());
        selection.filters.push("test(further_seeds)".to_owned());
        for package in PARTLY_IGNORED {
            selection.add_package(package);
        }

        for package in &workspace.packages {
            let is_default = workspace.workspace_default_members.contains(&package.id);
            if !is_default && package.name != END_TO_END && package.name != SIMULATION {
                selection.add_package(&package.name);
            }
        }
        selection
    }

    pub fn of_areas(workspace: &Workspace, areas: &[String]) -> Result<Self, TaskError> {
        let mut selection = Self::default();
        for area in areas {
            let filters_before = selection.filters.len();

            for package in workspace
                .packages
                .iter()
                .filter(|package| package.is_in(area))
            {
                selection.add_package(&package.name);
            }
            let module = root()
                .join("tests/tests")
                .join(area.replace("::", "/"))
                .with_extension("rs");
            if module.is_file() {
                selection.add_end_to_end(area);
            }

            if selection.filters.len() == filters_before {
                return Err(TaskError::Failed(format!(
                    "there is no area `{area}`: name a folder in crates/, a crate, or a module \
                     in tests/tests/; for a single test, use `cargo xtask test AREA -- NAME`"
                )));
            }
        }
        Ok(selection)
    }

    fn add_package(&mut self, name: &str) {
        self.packages.insert(name.to_owned());
        self.filters.push(format!("package({name})"));
    }

    fn add_end_to_end(&mut self, module: &str) {
        self.packages.insert(END_TO_END.to_owned());
        self.filters
            .push(format!("(binary(e2e) & test(#{module}::*))"));
    }

    /// Returns the arguments for nextest.
    pub fn arguments(&self) -> impl Iterator<Item = String> {
        let packages = self.packages.iter().map(String::as_str).chain([PROGRAM]);
        let filter = format!("--filterset={}", self.filters.join(" | "));
        packages
            .map(|name| format!("--package={name}"))
            .chain([filter])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(area: &str) -> Result<Vec<String>, TaskError> {
        let mut filters = Selection::of_areas(&Workspace::read()?, &[area.to_owned()])?.filters;
        filters.sort();
        Ok(filters)
    }

    #[test]
    fn the_sample_has_every_test_that_cargo_test_ignores() {
        let workspace = Workspace::read().unwrap();
        let sample = Selection::sample(&workspace);
        let has_ignored_tests = |package: &&Package| {
            let mut grep = std::process::Command::new("grep");
            grep.args(["-rq", "--include=*.rs", "^ *#.ignore"]);
            grep.arg(package.manifest_path.parent().unwrap());
            grep.status().unwrap().success()
        };

        let missing: Vec<_> = workspace
            .packages
            .iter()
            .filter(|package| workspace.workspace_default_members.contains(&package.id))
            .filter(has_ignored_tests)
            .filter(|package| !sample.packages.contains(&package.name))
            .map(|package| package.name.as_str())
            .collect();
        assert_eq!(missing, [""; 0]);
    }

    #[test]
    fn an_area_is_a_group_a_crate_or_a_module() {
        assert_eq!(filters("proxy").unwrap(), ["package(twinsite-proxy)"]);
        assert_eq!(
            filters("founding::acme").unwrap(),
            ["(binary(e2e) & test(#founding::acme::*))"]
        );
        assert_eq!(
            filters("address").unwrap(),
            [
                "(binary(e2e) & test(#address::*))",
                "package(twinsite-floating-ip)",
                "package(twinsite-guardian)",
                "package(twinsite-providers)"
            ]
        );

        let error = filters("adress").unwrap_err().to_string();
        assert!(error.starts_with("there is no area `adress`"), "{error}");
    }
}
