//! Keeps the address on its interface only while the rules that can block it are in place.

use super::address::{AddressHandle, Interface};
use super::fence::layers::{Layers, remaining};
use super::neighbours::announce::LinkWatch;
use super::shared_reading::SharedReading;
use crate::clock::Lease;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{io, thread};

/// Timeout for the kernel to add the local route of a new address.
const DELIVERED_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between checks for that route.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The address on its interface. Only the holder of the surrounding mutex may add or remove it.
pub(super) struct InterfaceAddress {
    address: AddressHandle,
    layers: Layers,
    /// Index of the interface that the rules protect. `None`: the address must be absent.
    protected_index: Option<u32>,
    /// Mirrors `protected_index` for readers that must not wait for the lock.
    is_protected: Arc<AtomicBool>,
    /// The lease under which the address is assigned.
    lease: Option<Lease>,
    link: LinkWatch,
    shared_reading: Arc<SharedReading>,
}

impl InterfaceAddress {
    /// Starts with the address absent and the rules in place.
    pub(super) fn new(
        mut address: AddressHandle,
        layers: Layers,
        is_protected: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let index = address.interface()?.index;
        is_protected.store(true, Ordering::Release);
        Ok(Self {
            shared_reading: SharedReading::of(address.interface_name()),
            address,
            layers,
            protected_index: Some(index),
            is_protected,
            lease: None,
            link: LinkWatch::default(),
        })
    }

    /// Notes that the rules are in place.
    pub(super) fn mark_protected(&mut self) -> io::Result<Interface> {
        let interface = self.address.interface()?;
        if !interface.is_up {
            return Err(io::Error::new(
                io::ErrorKind::NetworkDown,
                "the interface is down",
            ));
        }
        self.protected_index = Some(interface.index);
        self.is_protected.store(true, Ordering::Release);
        Ok(interface)
    }

    /// Notes that the rules are missing or unverified, and removes the address.
    pub(super) fn mark_unprotected_and_remove(&mut self) -> io::Result<()> {
        self.protected_index = None;
        self.link.note(None);
        self.is_protected.store(false, Ordering::Release);
        self.address.remove()
    }

    pub(super) fn add_under_lease(&mut self, lease: Lease) -> io::Result<()> {
        self.lease = Some(lease);
        self.refresh().map(drop)
    }

    /// Refreshes the address's lifetime. Returns false if the lease has expired; the kernel then
    /// removes the address.
    pub(super) fn refresh(&mut self) -> io::Result<bool> {
        self.refresh_with(|this, _| this.address.interface())
    }

    /// Like [`Self::refresh`], but uses another address's recent reading of the interface.
    pub(super) fn refresh_periodically(&mut self) -> io::Result<bool> {
        self.refresh_with(|this, index| {
            let read = || this.address.interface();
            this.shared_reading.recent_or(Instant::now(), index, read)
        })
    }

    /// `read_interface` gets the index of the interface that the rules protect.
    fn refresh_with(
        &mut self,
        read_interface: fn(&mut Self, u32) -> io::Result<Interface>,
    ) -> io::Result<bool> {
        let Some(lease) = self.lease.clone() else {
            return Ok(false);
        };
        let Some(protected_index) = self.protected_index else {
            return Ok(lease.holds());
        };

        let interface = read_interface(self, protected_index)?;
        if interface.index != protected_index || !interface.is_up {
            // The interface is down or was recreated, and its egress rules vanished with the old
            // one.
            self.mark_unprotected_and_remove()?;
            return Ok(lease.holds());
        }

        let rest = remaining(&lease);
        if rest.is_zero() {
            return Ok(false);
        }

        self.address
            .put(interface.index, self.layers.lifetime(rest))?;
        if !lease.holds() {
            // The process stalled meanwhile, so the lifetime would exceed the lease.
            self.address.remove()?;
        }
        self.link.note(Some(interface));
        Ok(true)
    }

    /// Returns the watch on which each refresh notes the state of the interface.
    pub(super) fn link_watch(&self) -> LinkWatch {
        self.link.clone()
    }

    /// Waits until packets to the address are delivered locally, so that it is not announced before
    /// it can answer. Custom routing rules may hide the route, so a timeout only warns. The
    /// external probe then shows whether the address works.
    pub(super) fn wait_for_local_route(&mut self) -> io::Result<()> {
        let until = Instant::now() + DELIVERED_TIMEOUT;
        while !self.address.is_delivered_here()? {
            if Instant::now() >= until {
                tracing::warn!(
                    ip = %self.address.ip(),
                    "the kernel does not route the address to this host"
                );
                break;
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Removes the address permanently, and verifies the removal.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.lease = None;
        self.address.clear()
    }

    pub(super) fn ip(&self) -> IpAddr {
        self.address.ip()
    }
}
