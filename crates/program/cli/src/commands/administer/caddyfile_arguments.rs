//! The options of `init` that take the upstreams and routes from a Caddyfile.

use crate::bootstrap::text_of;
use crate::commands::configure::adapt::{convert, options_of, sites_by_upstream, upstream_site};
use crate::error::CliError;
use clap::Args;
use std::path::PathBuf;
use twinsite_caddyfile::{AdaptOptions, AdaptedConfig};
use twinsite_model::spec::{self, AcmeSpec, Balance, HealthSpec, ProbeKind, Sticky, UpstreamSpec};
use twinsite_model::{ClusterSpec, SiteName};

#[derive(Debug, Args)]
#[command(next_help_heading = "From a Caddyfile")]
pub struct CaddyfileArguments {
    /// Take the routes, health checks and host names from this Caddyfile; the servers of --instance
    /// take the place of its upstreams. For HTTPS, this accepts the authority's terms of service
    #[arg(
        long,
        value_name = "FILE",
        groups = ["servers_of_service", "host_names"],
        requires = "entrance",
        conflicts_with_all = ["spec", "https", "media_nodes"]
    )]
    pub caddyfile: Option<PathBuf>,
    /// Keep one upstream of the Caddyfile at its address, and name its site; can be repeated
    #[arg(
        long = "upstream-site",
        value_name = "HOST:PORT=SITE",
        value_parser = upstream_site,
        requires = "caddyfile"
    )]
    pub upstream_sites: Vec<(String, SiteName)>,
}

impl CaddyfileArguments {
    /// Returns a drafted specification with the settings of the Caddyfile, if there is one. Returns
    /// `None` after it has printed the Caddyfile's errors.
    pub(super) fn merge_into(
        &self,
        draft: String,
        acme_directory: Option<String>,
    ) -> Result<Option<String>, CliError> {
        let Some(file) = &self.caddyfile else {
            return Ok(Some(draft));
        };

        // Positions in the drafted text would not be those of any file.
        let parse = |text: &str| spec::from_toml(text).map_err(|it| it.in_file(file.display(), ""));
        let mut spec = parse(&draft)?;
        let options = AdaptOptions {
            upstream_sites: sites_by_upstream(&self.upstream_sites)?,
            replacements: spec.upstreams.iter().map(|it| it.address.clone()).collect(),
            ..options_of(&spec)
        };
        let Some(adapted) = convert(file, &options)? else {
            return Ok(None);
        };

        let is_used = |address: &String| adapted.upstreams.iter().any(|it| it.address == *address);
        if !options.replacements.iter().all(is_used) {
            return Err(CliError::Usage(format!(
                "--instance: {} has no upstream left to replace; omit --instance, or the \
                 --upstream-site of your service",
                file.display()
            )));
        }

        if let (Some(directory), Some(_)) = (acme_directory, &adapted.acme) {
            spec.acme = Some(AcmeSpec {
                directory,
                ..AcmeSpec::default()
            });
        }
        let drafted_health = spec.health.clone();
        adapted.put_into(&mut spec);
        limit_probe_to_meetings(&mut spec, &adapted, &drafted_health);
        require_media_addresses(&spec)?;
        keep_clients_with_upstreams(&mut spec);

        let text = text_of(&draft, &spec)?;
        parse(&text)?;
        for trap in &adapted.traps {
            anstream::eprintln!("{trap}");
        }
        Ok(Some(text))
    }
}

/// Gives the drafted probe only to the upstreams that speak Socket.IO. The Caddyfile's other
/// services would fail it.
fn limit_probe_to_meetings(spec: &mut ClusterSpec, adapted: &AdaptedConfig, drafted: &HealthSpec) {
    spec.health = adapted.health.clone().unwrap_or_default();
    let is_meeting =
        |it: &UpstreamSpec| it.health.probe.unwrap_or(spec.health.probe) == ProbeKind::SocketIo;
    let meetings: Vec<_> = spec.upstreams.iter().map(is_meeting).collect();
    if meetings.iter().all(|it| *it) {
        spec.health.probe = ProbeKind::SocketIo;
        spec.health.path.clone_from(&drafted.path);
        for upstream in &mut spec.upstreams {
            upstream.health.probe = None;
        }
        return;
    }

    // A room server of edumeet 4 responds only at the drafted path.
    let path = Some(&drafted.path).filter(|path| **path != HealthSpec::default().path);
    for (upstream, is_meeting) in spec.upstreams.iter_mut().zip(meetings) {
        if is_meeting {
            upstream.health.path = path.cloned();
        }
    }
}

fn require_media_addresses(spec: &ClusterSpec) -> Result<(), CliError> {
    let has_address = |name| spec.site(name).is_none_or(|it| it.announced_ip.is_some());
    let mut sites = spec.http_upstreams().map(|upstream| &upstream.site);
    match sites.find(|site| spec.media.enabled && !has_address(site)) {
        Some(site) => Err(CliError::Usage(format!(
            "--caddyfile: site {site} has no media address; add --announce {site}=ADDRESS with the \
             site's public address, or --service web if the service has no media"
        ))),
        None => Ok(()),
    }
}

/// Gives a web service's routes with `ip_hash` the cookie that `init` writes without a Caddyfile.
/// The hash alone would choose another upstream after a move.
fn keep_clients_with_upstreams(spec: &mut ClusterSpec) {
    if spec.media.enabled {
        return;
    }

    for route in &mut spec.routes {
        let is_by_address = route.balance == Balance::IpHash && route.hash_key.is_none();
        if is_by_address && route.upstreams.len() > 1 && !route.has_rooms() {
            route.sticky.get_or_insert(Sticky::Cookie);
        }
    }
}
