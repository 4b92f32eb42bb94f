//! The compared programs, and their versions.

use crate::error::BenchError;
use crate::proxies::ProxyKind;
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(clap::Args)]
pub(crate) struct Programs {
    /// The twinsite binary to measure
    #[arg(long, default_value = "target/release/twinsite")]
    pub(crate) twinsite: PathBuf,
    /// Another build of twinsite to compare with
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) baseline: Option<PathBuf>,
    /// The nginx to compare with
    #[arg(long, default_value = "nginx", value_name = "PROGRAM")]
    pub(crate) nginx: PathBuf,
    /// The HAProxy to compare with
    #[arg(long, default_value = "haproxy", value_name = "PROGRAM")]
    pub(crate) haproxy: PathBuf,
    /// The Caddy to compare with
    #[arg(long, default_value = "caddy", value_name = "PROGRAM")]
    pub(crate) caddy: PathBuf,
}

impl Programs {
    /// Returns the build of twinsite that runs as this proxy.
    pub(crate) fn node(&self, proxy: ProxyKind) -> &PathBuf {
        match &self.baseline {
            Some(baseline) if proxy == ProxyKind::Baseline => baseline,
            _ => &self.twinsite,
        }
    }

    /// Returns `None` for the floor, which is part of this program.
    pub(crate) fn version(&self, proxy: ProxyKind) -> Option<Result<String, BenchError>> {
        let (program, option) = match proxy {
            ProxyKind::Twinsite | ProxyKind::Baseline => (self.node(proxy), "--version"),
            ProxyKind::Nginx => (&self.nginx, "-V"),
            ProxyKind::Haproxy => (&self.haproxy, "-vv"),
            ProxyKind::Caddy => (&self.caddy, "version"),
            ProxyKind::Floor => return None,
        };
        Some(version(proxy.name(), program, option))
    }
}

/// Runs a program, and returns its name with its version and TLS library.
pub(crate) fn version(
    name: &str,
    program: impl AsRef<Path>,
    option: &str,
) -> Result<String, BenchError> {
    let program = program.as_ref();
    let output = Command::new(program).arg(option).output();
    let output = output.map_err(|source| BenchError::Start {
        program: program.display().to_string(),
        source,
    })?;

    let banner = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let found = if output.status.success() {
        describe(&banner)
    } else {
        None
    };
    found
        .map(|version| format!("{name} {version}"))
        .ok_or_else(|| BenchError::Load {
            program: format!("`{} {option}`", program.display()),
            why: banner
                .lines()
                .next()
                .unwrap_or("it prints no version")
                .to_owned(),
        })
}

fn describe(banner: &str) -> Option<String> {
    fn number(text: &str) -> Option<&str> {
        text.split(|it: char| !it.is_ascii_digit() && it != '.')
            .find(|word| word.len() > 2 && word.contains('.'))
    }

    // The library that runs is named after the one of the build.
    let library = ["AWS-LC ", "OpenSSL "].into_iter().find_map(|name| {
        let mentions = banner
            .split(name)
            .skip(1)
            .filter(|rest| rest.starts_with(char::is_numeric));
        Some(format!(" ({name}{})", number(mentions.last()?)?))
    });
    Some(number(banner)?.to_owned() + &library.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_names_the_library_that_runs() {
        let nginx = "nginx version: nginx/1.31.1\n\
             built with OpenSSL 3.5.6 (running with OpenSSL 3.6.5 29 Sep)";
        assert_eq!(describe(nginx).unwrap(), "1.31.1 (OpenSSL 3.6.5)");
        assert_eq!(describe("h2load nghttp2/1.52.0").unwrap(), "1.52.0");
        assert_eq!(describe("usage: other."), None);
    }

    #[test]
    fn a_missing_program_is_named() {
        let error = version("nginx", "/no/nginx", "-V").unwrap_err().to_string();
        assert!(error.starts_with("cannot start /no/nginx"), "{error}");
    }
}
