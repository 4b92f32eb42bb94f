//! `twinsite adapt`: converts a Caddyfile to a specification fragment, or merges it into a full
//! specification.

use crate::bootstrap::{shorten, text_of};
use crate::error::{CliError, Exit};
use crate::output;
use clap::Args;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use twinsite_caddyfile::{
    AdaptOptions, AdaptWarning, AdaptedConfig, BYTES_MAX, Service, SourceEnvironment, adapt, read,
};
use twinsite_diagnostics::{Diagnostic, FileError, first_lines, read_text};
use twinsite_model::SiteName;
use twinsite_model::spec::{
    self, AcmeSpec, CertificateSpec, Cidr, ClusterSpec, HealthSpec, MeetingServer, RouteSpec,
    Scheme, UpstreamSpec, matches_wildcards, validate,
};
use twinsite_node_config::config::{parse_cluster, read_cluster_text};

/// `adapt`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # Print the upstreams and routes
  twinsite adapt Caddyfile --site gra
  DOMAIN=meet.example.org twinsite adapt Caddyfile --site gra
  # Replace the upstreams and routes of cluster.toml
  twinsite adapt Caddyfile --cluster cluster.toml > new.toml
  twinsite adapt Caddyfile --cluster cluster.toml \\
    --upstream-site meet-7:3443=sbg

For a new cluster, use `twinsite init --caddyfile`. Each upstream's site comes from `--upstream-site`, else
from the cluster's upstream or host at that address, else from a cluster site whose name starts its host name
(`gra-1:3443` is at `gra`), else from `--site`. An unsupported feature is an error, and no output is
printed. A difference that needs your decision is a warning. Preview the result with `twinsite apply
new.toml --dry-run`.")]
pub struct AdaptArguments {
    /// Caddyfile to convert; `{$NAME}` in it expands to the environment variable NAME
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Print this specification with its upstreams, routes, health checks, certificates and ports
    /// taken from the Caddyfile
    #[arg(long, value_name = "FILE")]
    pub cluster: Option<PathBuf>,
    /// Site for upstreams whose host name does not begin with a site name
    #[arg(long, value_name = "NAME")]
    pub site: Option<SiteName>,
    /// Set the site of one upstream; can be repeated
    #[arg(long = "upstream-site", value_name = "HOST:PORT=SITE", value_parser = upstream_site)]
    pub upstream_sites: Vec<(String, SiteName)>,
    /// Keep `ip_hash` on Socket.IO routes instead of sending all clients of a room to one instance
    #[arg(long)]
    pub keep_ip_hash: bool,
    /// Also list the differences from Caddy that need no decision
    #[arg(long)]
    pub notes: bool,
    /// Print JSON, including the warnings
    #[arg(long)]
    pub json: bool,
}

pub(crate) fn upstream_site(text: &str) -> Result<(String, SiteName), String> {
    let (address, site) = text
        .rsplit_once('=')
        .ok_or("write HOST:PORT=SITE, as in `meet-1.example.org:3443=gra`")?;
    Ok((
        address.to_owned(),
        site.parse().map_err(|error| format!("{error}"))?,
    ))
}

/// Returns the site of each upstream in `--upstream-site`. An upstream can have only one.
pub(crate) fn sites_by_upstream(
    placements: &[(String, SiteName)],
) -> Result<BTreeMap<String, SiteName>, CliError> {
    let mut sites = BTreeMap::new();
    for (address, site) in placements {
        let earlier = sites.insert(address.clone(), site.clone());
        if let Some(earlier) = earlier.filter(|earlier| earlier != site) {
            return Err(CliError::Usage(format!(
                "--upstream-site {address}: one address cannot be at both {earlier} and {site}; \
                 give each site's server its own address, with `init --instance` or in the \
                 Caddyfile"
            )));
        }
    }
    Ok(sites)
}

/// Prints the converted Caddyfile, or all its errors.
pub(crate) fn run(arguments: &AdaptArguments) -> Result<Exit, CliError> {
    let text = arguments.cluster.as_deref().map(read_cluster_text);
    let text = text.transpose()?;
    let file = arguments.cluster.as_deref().zip(text.as_deref());
    let cluster = file.map(|(path, text)| parse_cluster(path, text));
    let cluster = cluster.transpose()?;

    let options = AdaptOptions {
        upstream_sites: sites_by_upstream(&arguments.upstream_sites)?,
        site: arguments.site.clone(),
        keep_ip_hash: arguments.keep_ip_hash,
        ..cluster.as_ref().map(options_of).unwrap_or_default()
    };
    let Some(adapted) = convert(&arguments.file, &options)? else {
        return Ok(Exit::Wrong);
    };

    match cluster.zip(text) {
        Some((cluster, text)) => print_whole(arguments, &adapted, cluster, &text),
        None => print_part(arguments, &adapted),
    }
}

/// Reads and converts a Caddyfile. Returns `None` after it has printed the file's errors.
pub(crate) fn convert(
    file: &Path,
    options: &AdaptOptions,
) -> Result<Option<AdaptedConfig>, CliError> {
    let text = read_text(file, BYTES_MAX)?;
    let name = file.display().to_string();
    let document = match read(&name, &text, &ProcessEnvironment) {
        Ok(document) => document,
        Err(error) => {
            let mut lines: Vec<_> = error
                .unset_variables
                .iter()
                .map(ToString::to_string)
                .collect();
            lines.insert(0, error.to_string());
            print_errors(lines);
            return Ok(None);
        }
    };
    if document.sites.is_empty() {
        let problem = "there is no site in this file; write one, such as `meet.example.org { \
             ... }`, or check the path";
        print_errors([FileError::new(name, Diagnostic::new(problem))]);
        return Ok(None);
    }

    match adapt(&document, options) {
        Ok(adapted) => {
            check_named(options, &adapted)?;
            Ok(Some(adapted))
        }
        Err(errors) => {
            print_errors(errors);
            Ok(None)
        }
    }
}

/// Prints each error on its own line.
fn print_errors(errors: impl IntoIterator<Item: std::fmt::Display, IntoIter: ExactSizeIterator>) {
    anstream::eprintln!("{}", first_lines(errors));
}

/// Returns the options that follow from a cluster's specification.
pub(crate) fn options_of(cluster: &ClusterSpec) -> AdaptOptions {
    let sites = cluster.sites.iter().filter(|site| !site.witness);
    let hosts = cluster.nodes.iter().filter(|node| node.kind.serves());
    AdaptOptions {
        known_sites: sites.map(|site| site.name.clone()).collect(),
        host_sites: hosts.map(|it| (it.peer.ip(), it.site.clone())).collect(),
        known_upstreams: cluster.upstreams.clone(),
        service: match cluster.media.server {
            _ if !cluster.media.enabled => Service::Web,
            Some(MeetingServer::Edumeet3) => Service::Edumeet,
            None => Service::Unknown,
        },
        has_certificates: cluster.acme.is_none() && !cluster.certificates.is_empty(),
        ..AdaptOptions::default()
    }
}

/// Rejects an `--upstream-site` for an unknown upstream, which is probably a typo.
fn check_named(options: &AdaptOptions, adapted: &AdaptedConfig) -> Result<(), CliError> {
    let is_known = |address: &String| {
        adapted
            .upstreams
            .iter()
            .any(|upstream| upstream.address == *address)
    };

    match options.upstream_sites.keys().find(|it| !is_known(it)) {
        Some(address) => Err(CliError::Usage(format!(
            "--upstream-site {address}: the Caddyfile has no such upstream; use the host and \
             port shown as `address` under [[upstream]]"
        ))),
        None => Ok(()),
    }
}

/// The converted Caddyfile, in the layout of `cluster.toml`.
#[derive(Serialize)]
struct SpecFragment<'a> {
    upstream: &'a [UpstreamSpec],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    certificate: &'a [CertificateSpec],
    #[serde(skip_serializing_if = "Option::is_none")]
    acme: Option<&'a AcmeSpec>,
    route: &'a [RouteSpec],
    #[serde(skip_serializing_if = "Option::is_none")]
    health: Option<&'a HealthSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<ProxyPart<'a>>,
}

#[derive(Serialize)]
struct ProxyPart<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    idle_per_upstream_max: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    head_bytes_max: Option<u32>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    trusted_proxies: &'a [Cidr],
}

fn print_part(arguments: &AdaptArguments, adapted: &AdaptedConfig) -> Result<Exit, CliError> {
    let proxy = ProxyPart {
        idle_per_upstream_max: adapted.idle_per_upstream_max,
        head_bytes_max: adapted.head_bytes_max,
        trusted_proxies: &adapted.trusted_proxies,
    };
    let says_of_proxy = proxy.idle_per_upstream_max.is_some()
        || proxy.head_bytes_max.is_some()
        || !proxy.trusted_proxies.is_empty();
    let part = SpecFragment {
        upstream: &adapted.upstreams,
        certificate: &adapted.certificates,
        acme: adapted.acme.as_ref(),
        route: &adapted.routes,
        health: adapted.health.as_ref(),
        proxy: says_of_proxy.then_some(proxy),
    };
    let mut document = toml::to_string(&part)
        .map_err(|error| error.to_string())
        .and_then(|text| text.parse().map_err(|error| format!("{error}")))
        .map_err(|error| {
            CliError::Usage(format!("TOML cannot hold this specification: {error}"))
        })?;
    shorten(&mut document);
    print(arguments, &part, &document.to_string(), adapted, &[])
}

fn print_whole(
    arguments: &AdaptArguments,
    adapted: &AdaptedConfig,
    mut cluster: ClusterSpec,
    former_text: &str,
) -> Result<Exit, CliError> {
    let former_ips = cluster.floating_ips.clone();
    adapted.put_into(&mut cluster);
    let text = text_of(former_text, &cluster)?;

    // The merged specification may be invalid, for example with an upstream at an unknown site.
    let cluster = match spec::from_toml(&text) {
        Ok(cluster) => cluster,
        // Positions in the merged text would not be those of any file.
        Err(error) => return Err(error.in_file(arguments.file.display(), "").into()),
    };
    let mut warnings: Vec<_> = validate::warnings(&cluster)
        .iter()
        .map(ToString::to_string)
        .collect();

    for (ip, _) in cluster
        .floating_ips
        .with_spares()
        .iter()
        .zip(former_ips.with_spares())
        .filter(|(ip, former)| ip != former)
    {
        warnings.push(format!(
            "floating_ip ({}): it now has `ports = {:?}` and `tls_ports = {:?}`; open them in \
             your firewalls",
            ip.name, ip.ports, ip.tls_ports
        ));
    }

    let is_of_https = |route: &RouteSpec| route.matches.scheme == Some(Scheme::Https);
    if cluster.routes.iter().any(is_of_https) && !cluster.speaks_tls() {
        let what = "route: some routes match only HTTPS, but no port uses TLS; set `tls_ports` in \
             [[floating_ip]]";
        warnings.push(what.to_owned());
    }

    print(arguments, &cluster, &text, adapted, &warnings)
}

fn print(
    arguments: &AdaptArguments,
    spec: &impl Serialize,
    text: &str,
    adapted: &AdaptedConfig,
    warnings: &[String],
) -> Result<Exit, CliError> {
    if arguments.json {
        let listed = |differences: &[AdaptWarning]| -> Vec<_> {
            let each = differences.iter();
            each.map(
                |it| json!({ "place": it.place.to_string(), "what": it.what, "remedy": it.remedy }),
            )
            .collect()
        };
        output::json(&json!({
            "spec": spec,
            "traps": listed(&adapted.traps),
            "notes": listed(&adapted.notes),
            "warnings": warnings,
        }))?;
        return Ok(Exit::Done);
    }

    let notes = adapted.notes.iter().filter(|_| arguments.notes);
    for difference in notes.chain(&adapted.traps) {
        anstream::eprintln!("{difference}");
    }
    for warning in warnings {
        anstream::eprintln!("warning: {warning}");
    }
    output::line(text.trim_end())?;
    Ok(Exit::Done)
}

/// The real environment variables and files of this process.
struct ProcessEnvironment;

/// Maximum number of files that one `import` may match.
const IMPORTED_FILES_MAX: usize = 1_000;

impl SourceEnvironment for ProcessEnvironment {
    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn files(&self, pattern: &str, from: &str) -> Result<Vec<(String, String)>, String> {
        let path = Path::new(from)
            .parent()
            .unwrap_or_else(|| Path::new(""))
            .join(pattern);
        let mut files = Vec::new();
        let paths = matching(&path)?;
        if paths.len() > IMPORTED_FILES_MAX {
            return Err(format!(
                "it matches {} files, and at most {IMPORTED_FILES_MAX} are read; use a narrower \
                 pattern",
                paths.len()
            ));
        }

        for path in paths {
            let text = read_text(&path, BYTES_MAX).map_err(|error| error.to_string())?;
            files.push((path.display().to_string(), text));
        }
        Ok(files)
    }
}

/// Returns the path itself, or the sorted files that match a name with `*`. No match is not an
/// error, because a folder may be empty or absent.
fn matching(path: &Path) -> Result<Vec<PathBuf>, String> {
    let written = path.to_string_lossy();
    if !written.contains('*') {
        return Ok(vec![path.to_owned()]);
    }

    let folder = path
        .parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or_else(|| Path::new("."));
    let pattern = path
        .file_name()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_default();
    if folder.to_string_lossy().contains('*') {
        return Err("`*` is allowed only in the file name, not in a folder name".to_owned());
    }

    let mut found = Vec::new();
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(found),
        entries => entries.map_err(|error| error.to_string())?,
    };

    for entry in entries {
        let path = entry.map_err(|error| error.to_string())?.path();
        let name = path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default();
        // Skip hidden files, such as an editor's backup copies.
        if !name.starts_with('.') && matches_wildcards(&pattern, &name) && path.is_file() {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_are_relative_to_the_importing_file() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("b.caddy", "respond 2"),
            ("a.caddy", "respond 1"),
            (".c.caddy", "respond 3"),
        ] {
            fs::write(folder.path().join(name), text).unwrap();
        }

        let from = folder.path().join("Caddyfile");
        let files = ProcessEnvironment
            .files("*.caddy", &from.to_string_lossy())
            .unwrap();
        let texts: Vec<_> = files.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, ["respond 1", "respond 2"]);
        assert!(
            ProcessEnvironment
                .files("none", &from.to_string_lossy())
                .is_err()
        );

        assert_eq!(
            ProcessEnvironment.files("none*", &from.to_string_lossy()),
            Ok(Vec::new())
        );
        assert_eq!(
            ProcessEnvironment.files("none/*.caddy", &from.to_string_lossy()),
            Ok(Vec::new())
        );
    }

    #[test]
    fn a_caddyfile_replaces_the_upstreams_and_routes_of_a_cluster() {
        let text = include_str!("../../../../../../deploy/example/meeting-ha.Caddyfile");
        let mut cluster = spec::from_toml(include_str!(
            "../../../../../../deploy/example/cluster.toml"
        ))
        .unwrap();
        let adapt_options = AdaptOptions {
            known_sites: cluster.sites.iter().map(|site| site.name.clone()).collect(),
            ..AdaptOptions::default()
        };
        let document = read("Caddyfile", text, &ProcessEnvironment).unwrap();
        adapt(&document, &adapt_options)
            .unwrap()
            .put_into(&mut cluster);

        let written = spec::to_toml(&cluster).unwrap();
        assert_eq!(spec::from_toml(&written).unwrap(), cluster);
        assert_eq!(cluster.upstreams.len(), 4);
    }

    #[test]
    fn upstream_site_parses_address_then_site() {
        let (address, site) = upstream_site("[::1]:3443=gra").unwrap();
        assert_eq!((address.as_str(), site.as_str()), ("[::1]:3443", "gra"));
        assert!(upstream_site("a:1").is_err() && upstream_site("a:1=Gra 1").is_err());
    }

    #[test]
    fn an_upstream_at_two_sites_is_refused() {
        let sites_of =
            |texts: [&str; 2]| sites_by_upstream(&texts.map(|it| upstream_site(it).unwrap()));

        assert_eq!(sites_of(["a:1=gra", "a:1=gra"]).unwrap().len(), 1);
        let error = sites_of(["a:1=gra", "a:1=sbg"]).unwrap_err().to_string();
        assert!(error.contains("both gra and sbg"), "{error}");
    }
}
