//! Second entrances: addresses that lead to the service of another floating IP. See
//! `docs/guides/second-entrance.md`.

use super::{ClusterSpec, FloatingIpSpec};

impl ClusterSpec {
    /// Returns the floating IP that an address joins.
    pub fn first_entrance(&self, ip: &FloatingIpSpec) -> Option<&FloatingIpSpec> {
        self.floating_ip(ip.joins.as_ref()?)
    }

    /// Returns the floating IPs that join no other. Only they decide about sites, and only they
    /// carry media.
    pub fn first_entrances(&self) -> impl Iterator<Item = &FloatingIpSpec> + Clone {
        self.service_ips().filter(|ip| ip.joins.is_none())
    }

    /// Returns the other addresses of the same service.
    pub fn other_entrances<'a>(
        &'a self,
        ip: &'a FloatingIpSpec,
    ) -> impl Iterator<Item = &'a FloatingIpSpec> {
        let first = ip.joins.as_ref().unwrap_or(&ip.name);
        let is_other = move |other: &&FloatingIpSpec| {
            other.name != ip.name && other.joins.as_ref().unwrap_or(&other.name) == first
        };
        self.floating_ips.with_spares().iter().filter(is_other)
    }

    /// Whether an address may refuse its clients. A first entrance never does, and many clients
    /// have only IPv4.
    pub fn may_close(&self, ip: &FloatingIpSpec) -> bool {
        self.first_entrance(ip)
            .is_some_and(|first| first.has_ipv4_address() || !ip.has_ipv4_address())
    }

    /// Gives each second entrance without ports those of the first.
    pub(super) fn with_inherited_ports(mut self) -> Self {
        for index in 0..self.floating_ips.with_spares().len() {
            let ip = &self.floating_ips[index];
            let has_ports = !ip.ports.is_empty() || !ip.tls_ports.is_empty();
            if !has_ports && let Some(first) = self.first_entrance(ip) {
                let ports = first.ports.clone();
                let tls_ports = first.tls_ports.clone();
                self.floating_ips[index].ports = ports;
                self.floating_ips[index].tls_ports = tls_ports;
            }
        }
        self
    }
}
