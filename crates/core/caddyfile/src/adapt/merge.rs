//! Merges a translated Caddyfile into a specification.

use super::AdaptedConfig;
use std::collections::BTreeSet;
use twinsite_model::spec::{
    AcmeSpec, AnnounceMode, ClusterSpec, DrillsSpec, HealthSpec, MediaSpec, PolicySpec, ProxySpec,
    RedisSpec, SPEC_VERSION, Scheme, SessionsSpec, SiteSpec, TimingOverrides,
};
use twinsite_model::{ClusterName, Profile};

impl AdaptedConfig {
    /// Replaces the upstreams, the routes and every other setting that the Caddyfile defines. Keeps
    /// the rest.
    pub fn put_into(&self, spec: &mut ClusterSpec) {
        spec.upstreams.clone_from(&self.upstreams);
        spec.routes.clone_from(&self.routes);
        if let Some(health) = &self.health {
            spec.health = health.clone();
        }
        if !self.certificates.is_empty() {
            spec.certificates.clone_from(&self.certificates);
        }
        if !self.trusted_proxies.is_empty() {
            spec.proxy.trusted_proxies.clone_from(&self.trusted_proxies);
        }

        if let Some(idle) = self.idle_per_upstream_max {
            spec.proxy.idle_per_upstream_max = idle;
        }
        spec.proxy.head_bytes_max = self.head_bytes_max.unwrap_or(spec.proxy.head_bytes_max);
        if let Some(acme) = &self.acme {
            spec.acme = Some(merged(acme.clone(), spec.acme.take().unwrap_or_default()));
        } else if spec.acme_certificates().is_empty() {
            // The hosts for which the cluster ordered certificates are gone.
            spec.acme = None;
        }
        self.open_ports(spec);
    }

    /// Makes each floating IP serve the ports of the sites, and those at which an authority
    /// validates. A port with TLS needs a certificate.
    fn open_ports(&self, spec: &mut ClusterSpec) {
        let has_certificate = spec.acme.is_some() || !spec.certificates.is_empty();
        for ip in spec.floating_ips.with_spares_mut() {
            // A cluster may have other ports in place of 80 and 443, unless a site takes them for
            // itself.
            let is_needed = |(_, scheme): &(u16, Scheme)| {
                let is_used = self.routes.iter().any(|route| {
                    route.matches.scheme == Some(*scheme) && route.matches.ports.is_empty()
                });
                let serves = |port: &u16| {
                    ip.tls_ports.contains(port) == (*scheme == Scheme::Https)
                        && !self.ports.contains_key(port)
                };
                self.acme.is_some() || (is_used && !ip.ports.iter().any(serves))
            };

            let ordinary = [(80, Scheme::Http), (443, Scheme::Https)]
                .into_iter()
                .filter(is_needed);
            let ports: Vec<_> = ordinary.chain(self.ports.clone()).collect();
            for (port, scheme) in ports
                .into_iter()
                .filter(|(_, scheme)| *scheme == Scheme::Http || has_certificate)
            {
                if !ip.ports.contains(&port) {
                    ip.ports.push(port);
                }
                if scheme == Scheme::Http {
                    ip.tls_ports.retain(|other| *other != port);
                } else if !ip.tls_ports.contains(&port) {
                    ip.tls_ports.push(port);
                }
            }

            // The cluster probes an address at a port without TLS.
            if ip.probe_port().is_none() && !ip.ports.contains(&80) {
                ip.ports.push(80);
            }
        }
    }

    /// Removes the list of certificates from `[acme]` if it equals the default, which follows the
    /// routes.
    pub(super) fn shorten_acme(&mut self) {
        let Some(mut spec) = self.minimal_spec() else {
            return;
        };
        let listed = spec.acme_certificates();
        if let Some(acme) = &mut spec.acme {
            acme.certificates.clear();
        }
        if spec.acme_certificates() == listed {
            self.acme = spec.acme;
        }
    }

    /// Builds a minimal specification around these settings. Its findings about them hold for any
    /// other specification.
    pub(super) fn minimal_spec(&self) -> Option<ClusterSpec> {
        let sites: BTreeSet<_> = self
            .upstreams
            .iter()
            .map(|upstream| &upstream.site)
            .collect();
        let site = |name| SiteSpec {
            name,
            witness: false,
            announced_ip: None,
            announced_name: None,
            announce: AnnounceMode::default(),
        };

        let mut spec = ClusterSpec {
            version: SPEC_VERSION,
            cluster: ClusterName::new("adapted").ok()?,
            profile: Profile::default(),
            timing: TimingOverrides::default(),
            sites: sites.into_iter().cloned().map(site).collect(),
            nodes: Vec::new(),
            upstreams: Vec::new(),
            floating_ips: Vec::new().into(),
            certificates: Vec::new(),
            acme: None,
            routes: Vec::new(),
            tcp_routes: Vec::new(),
            health: HealthSpec::default(),
            media: MediaSpec::default(),
            sessions: SessionsSpec::default(),
            redis: RedisSpec::default(),
            policy: PolicySpec::default(),
            proxy: ProxySpec::default(),
            drills: DrillsSpec::default(),
        };
        self.put_into(&mut spec);
        Some(spec)
    }
}

/// Returns the Caddyfile's `[acme]`, with the cluster's value for each setting that the Caddyfile
/// leaves at its default.
fn merged(own: AcmeSpec, cluster: AcmeSpec) -> AcmeSpec {
    fn pick<T: PartialEq>(own: T, default: &T, cluster: T) -> T {
        if own == *default { cluster } else { own }
    }

    let default = AcmeSpec::default();
    // An account and a profile belong to their authority.
    let authority = if own.authorities() == default.authorities() {
        cluster.clone()
    } else {
        own.clone()
    };

    AcmeSpec {
        accept_terms: own.accept_terms,
        contact: pick(own.contact, &default.contact, cluster.contact),
        key_type: pick(own.key_type, &default.key_type, cluster.key_type),
        challenges: pick(own.challenges, &default.challenges, cluster.challenges),
        dns: own.dns.or(cluster.dns),
        dns_delay: pick(own.dns_delay, &default.dns_delay, cluster.dns_delay),
        retry_delay: cluster.retry_delay,
        ca_file: own.ca_file.or(cluster.ca_file),
        certificates: own.certificates,
        ..authority
    }
}
