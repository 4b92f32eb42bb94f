//! The listeners on the ports of one address. Ports can be added and removed while the others
//! serve.

use crate::listen::ActiveListener;
use crate::provider::{AddressProviderError, ConnectionAcceptor};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::runtime::Handle;

/// Returns the socket addresses for these ports of an address.
pub(crate) fn at(ip: IpAddr, ports: &[u16]) -> Vec<SocketAddr> {
    ports
        .iter()
        .map(|port| SocketAddr::new(ip, *port))
        .collect()
}

/// The listeners of one address.
#[derive(Default)]
pub(crate) struct PortListeners {
    open: Vec<ActiveListener>,
    /// Reason why one of the ports is not open.
    error: Option<AddressProviderError>,
}

impl PortListeners {
    /// Opens the addresses that are not open yet. Fails only if none of them is open afterwards, so
    /// that one busy port does not disable the rest.
    pub(crate) fn open(
        &mut self,
        addresses: &[SocketAddr],
        acceptor: &Arc<dyn ConnectionAcceptor>,
        runtime: &Handle,
    ) -> Result<(), AddressProviderError> {
        self.open.retain(ActiveListener::is_listening);
        let mut error = None;
        for address in addresses {
            if self
                .open
                .iter()
                .any(|listening| listening.address() == *address)
            {
                continue;
            }
            match ActiveListener::start(*address, Arc::clone(acceptor), runtime) {
                Ok(listening) => self.open.push(listening),
                Err(refused) => error = error.or(Some(refused)),
            }
        }

        let is_served = self
            .open
            .iter()
            .any(|listening| addresses.contains(&listening.address()));
        if !is_served && let Some(error) = error {
            return Err(error);
        }
        self.note(error);
        Ok(())
    }

    /// Records why a port is not open, and logs it once.
    pub(crate) fn note(&mut self, error: Option<AddressProviderError>) {
        if let Some(error) = error
            .as_ref()
            .filter(|error| self.error.as_ref() != Some(error))
        {
            tracing::error!(
                %error,
                "cannot open a port of a floating IP on this host; its other ports are served; \
                 `ss -ltnp` shows which program uses the port"
            );
        }
        self.error = error;
    }

    /// Removes the listeners at all other addresses; the caller stops them.
    #[must_use]
    pub(crate) fn take_others(&mut self, addresses: &[SocketAddr]) -> Vec<ActiveListener> {
        self.open
            .extract_if(.., |listening| !addresses.contains(&listening.address()))
            .collect()
    }

    /// Removes all listeners.
    #[must_use]
    pub(crate) fn take_all(&mut self) -> Vec<ActiveListener> {
        self.error = None;
        std::mem::take(&mut self.open)
    }

    /// Addresses of the open listeners.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.open.iter().map(ActiveListener::address)
    }

    /// Whether no listener is open.
    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether at least one socket is open, and the kernel reports all of them as listening.
    pub(crate) fn are_listening(&self) -> bool {
        !self.open.is_empty() && self.open.iter().all(ActiveListener::is_listening)
    }

    /// Whether exactly these addresses are open.
    pub(crate) fn are_at(&self, addresses: &[SocketAddr]) -> bool {
        self.open.len() == addresses.len()
            && self
                .open
                .iter()
                .all(|one| one.is_listening() && addresses.contains(&one.address()))
    }

    /// Reason why one of the ports is not open.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.as_ref().map(ToString::to_string)
    }
}
