//! The Debian packages that the operator has named.

use super::wanted::checksum;
use crate::error::CliError;
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Package {
    pub(super) path: PathBuf,
    pub(super) version: String,
    pub(super) architecture: String,
    pub(super) checksum: String,
    /// The entries of `Depends`, such as `libc6 (>= 2.36)`.
    pub(super) dependencies: Vec<String>,
}

impl Package {
    /// Reads packages of twinsite, at most one for each architecture.
    pub(super) fn read_all(paths: &[PathBuf]) -> Result<Vec<Self>, CliError> {
        let mut packages: Vec<Self> = Vec::new();
        for path in paths {
            let wrong = |why| CliError::Usage(format!("--package {}: {why}", path.display()));
            let package = Self::read(path).map_err(wrong)?;

            let architecture = &package.architecture;
            if packages.iter().any(|it| it.architecture == *architecture) {
                return Err(wrong(format!(
                    "this is the second package for {architecture}; name only one"
                )));
            }
            packages.push(package);
        }
        Ok(packages)
    }

    fn read(path: &Path) -> Result<Self, String> {
        let path = path.canonicalize().map_err(|error| error.to_string())?;
        let output = Command::new("dpkg-deb")
            .args([
                "--show",
                "--showformat=${Package} ${Version} ${Architecture} ${Depends}",
            ])
            .arg(&path)
            .output()
            .map_err(|error| {
                format!("cannot run dpkg-deb: {error}; install dpkg on this machine")
            })?;

        let fields = String::from_utf8_lossy(&output.stdout);
        let fields: Vec<_> = fields.splitn(4, ' ').collect();
        let ["twinsite", version, architecture, depends] = fields[..] else {
            return Err("this is not the package twinsite; `cargo xtask package` builds it".into());
        };

        let dependencies = depends
            .split(',')
            .map(str::trim)
            .filter(|it| !it.is_empty());
        let content = std::fs::read(&path).map_err(|error| error.to_string())?;
        Ok(Self {
            path,
            version: version.to_owned(),
            architecture: architecture.to_owned(),
            checksum: checksum(&content),
            dependencies: dependencies.map(str::to_owned).collect(),
        })
    }
}
