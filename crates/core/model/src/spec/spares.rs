//! Spare addresses. A *spare* is a floating IP without clients. Its moves are *rehearsals* of the
//! failover of another address. See `docs/guides/spare-address.md`.

use super::{AddressRole, Cidr, ClusterSpec, FloatingIpSpec, ProviderKind};

impl FloatingIpSpec {
    /// Fills the settings that a spare has left out.
    fn inherit_from(&mut self, first: &Self) {
        if self.provider == ProviderKind::unnamed() {
            self.provider = first.provider;
        }
        if self.ports.is_empty() && self.tls_ports.is_empty() {
            self.ports.clone_from(&first.ports);
            self.tls_ports.clone_from(&first.tls_ports);
        }
        if self.sites.is_empty() {
            self.sites.clone_from(&first.sites);
        }
        if self.interface.is_none() {
            self.interface.clone_from(&first.interface);
        }

        self.gateway = self.gateway.or(first.gateway);
        let is_inside = |prefix: &Cidr| self.address.is_some_and(|it| prefix.contains(it));
        let shared_prefix = first.prefix.filter(is_inside);
        self.prefix = self.prefix.or(shared_prefix);
    }
}

impl ProviderKind {
    /// Stands for an omitted provider until a spare has inherited one. No spare is `fixed`.
    pub(super) const fn unnamed() -> Self {
        Self::Fixed
    }
}

impl ClusterSpec {
    /// Returns the floating IPs that have clients: all but the spares.
    pub fn service_ips(&self) -> impl Iterator<Item = &FloatingIpSpec> + Clone {
        self.floating_ips
            .with_spares()
            .iter()
            .filter(|ip| ip.role().has_clients())
    }

    /// Returns the spare of an address.
    pub fn spare_for(&self, ip: &FloatingIpSpec) -> Option<&FloatingIpSpec> {
        let mut ips = self.floating_ips.with_spares().iter();
        ips.find(|spare| spare.role() == AddressRole::Spare(&ip.name))
    }

    /// Returns the address whose failover a spare rehearses.
    pub fn rehearsed_by(&self, spare: &FloatingIpSpec) -> Option<&FloatingIpSpec> {
        self.floating_ip(spare.spare_of.as_ref()?)
    }

    /// Returns a copy in which each spare leaves out the ports and sites that it inherits. An
    /// operator who edits that copy changes them in one place.
    pub(super) fn without_inherited_lists(&self) -> Self {
        let mut spec = self.clone();
        for spare in spec.floating_ips.with_spares_mut() {
            let Some(first) = self.rehearsed_by(spare) else {
                continue;
            };
            if (&spare.ports, &spare.tls_ports) == (&first.ports, &first.tls_ports) {
                spare.ports.clear();
                spare.tls_ports.clear();
            }
            if spare.sites == first.sites {
                spare.sites.clear();
            }
        }
        spec
    }

    /// Gives each spare the settings that it shares with its address.
    pub(super) fn with_complete_spares(mut self) -> Self {
        for index in 0..self.floating_ips.with_spares().len() {
            if let Some(first) = self.rehearsed_by(&self.floating_ips[index]).cloned() {
                self.floating_ips[index].inherit_from(&first);
            }
        }
        self
    }
}
