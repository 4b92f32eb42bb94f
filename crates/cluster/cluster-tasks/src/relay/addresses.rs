//! This node's role at each floating IP whose connections can be kept.

use super::grants::Grants;
use crate::address::arrivals::{Arrival, Arrivals};
use crate::address::floating_ip_driver::{FloatingIpHandle, FloatingIpHandles};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use twinsite_model::spec::{FloatingIpSpec, ProviderKind};
use twinsite_model::{BootTime, NodeId, State};

/// Whether the relay can keep the connections of an address.
pub fn can_keep(ip: &FloatingIpSpec) -> bool {
    relayed_address(ip).is_some()
}

/// Returns the address whose packets the relay can carry. A loopback address belongs to a cluster on
/// one machine, and the connections of a name need no relay.
pub(super) fn relayed_address(ip: &FloatingIpSpec) -> Option<IpAddr> {
    let address = ip.address.filter(|address| !address.is_loopback());
    address.filter(|_| ip.provider != ProviderKind::Loopback)
}

pub(super) enum Role {
    /// The owner adds the address to an interface, under a lease.
    Leased(Weak<FloatingIpHandle>),
    /// A provider routes the address. Every candidate answers the packets that it gets.
    Routed { is_confirmed_here: bool },
}

#[derive(Default)]
struct Roles {
    by_address: BTreeMap<IpAddr, Role>,
    grants: Arc<Grants>,
    /// Time of the last change of this process's certificate.
    renewed_at: Option<BootTime>,
    is_retiring: bool,
}

/// Clones share the roles.
#[derive(Clone, Default)]
pub(super) struct AddressRoles(Arc<Mutex<Roles>>);

impl AddressRoles {
    pub(super) fn follow(
        &self,
        me: NodeId,
        state: &State,
        arrivals: &Arrivals,
        handles: &FloatingIpHandles,
    ) {
        let Some(spec) = &state.spec else { return };
        let own = spec.service_ips().filter(|ip| spec.is_candidate(ip, me));

        let roles = own.filter_map(|ip| {
            let address = relayed_address(ip)?;
            let role = if ip.reach().is_routed() {
                let is_owner = state.owner(&ip.name).is_some_and(|owner| owner.node == me);
                Role::Routed {
                    is_confirmed_here: is_owner && arrivals.of(&ip.name) != Arrival::Pending,
                }
            } else {
                Role::Leased(
                    handles
                        .of(&ip.name)
                        .as_ref()
                        .map(Arc::downgrade)
                        .unwrap_or_default(),
                )
            };
            Some((address, role))
        });
        let roles = roles.collect();
        self.0.lock().by_address = roles;
        self.set_grants(Grants::of(spec));
    }

    pub(super) fn set_grants(&self, grants: Grants) {
        let mut roles = self.0.lock();
        if *roles.grants != grants {
            roles.grants = Arc::new(grants);
        }
    }

    /// Returns the same `Arc` until the grants change.
    pub(super) fn grants(&self) -> Arc<Grants> {
        Arc::clone(&self.0.lock().grants)
    }

    pub(super) fn set_renewed(&self, now: BootTime) {
        self.0.lock().renewed_at = Some(now);
    }

    /// Whether a link that began at this time may use an earlier certificate of this process. A
    /// local link has no time.
    pub(super) fn is_outdated(&self, began: Option<BootTime>) -> bool {
        began.is_some() && began <= self.0.lock().renewed_at
    }

    /// Ends all claims, because this process no longer learns of moves.
    pub(super) fn retire(&self) {
        let mut roles = self.0.lock();
        roles.is_retiring = true;
        for role in roles.by_address.values_mut() {
            *role = match role {
                Role::Leased(_) => Role::Leased(Weak::new()),
                Role::Routed { .. } => Role::Routed {
                    is_confirmed_here: false,
                },
            };
        }
    }

    pub(super) fn is_retiring(&self) -> bool {
        self.0.lock().is_retiring
    }

    /// Whether this process has learnt of an address for which it is a candidate.
    pub(super) fn are_known(&self) -> bool {
        !self.0.lock().by_address.is_empty()
    }

    pub(super) fn is_known(&self, address: IpAddr) -> bool {
        self.0.lock().by_address.contains_key(&address)
    }

    /// Whether the clients' packets are known to arrive here.
    pub(super) fn holds(&self, address: IpAddr) -> bool {
        match self.0.lock().by_address.get(&address) {
            Some(Role::Leased(handle)) => handle.upgrade().is_some_and(|handle| handle.answers()),
            Some(Role::Routed { is_confirmed_here }) => *is_confirmed_here,
            None => false,
        }
    }

    /// Whether this node may send from the address now.
    pub(super) fn may_send(&self, address: IpAddr) -> bool {
        let is_routed = matches!(
            self.0.lock().by_address.get(&address),
            Some(Role::Routed { .. })
        );
        is_routed || self.holds(address)
    }

    #[cfg(test)]
    pub(super) fn set(&self, address: IpAddr, role: Role) {
        self.0.lock().by_address.insert(address, role);
    }
}
