//! What a host does with an address that a provider may route to it.
//!
//! Every host that may own the address has it, all the time, and serves what arrives: packets go where the provider sends
//! them, and nowhere else, so no second host can answer. That way a move costs what the provider's own change costs, a
//! process that restarts is missed only while it does, and an owner that has lost its lease and every quorum goes on serving
//! whom it still can. What only one may do, to say that it holds the address, follows the lease as everywhere.
//!
//! The address is on an interface already (the network configuration of the host), or is put on one and left there.

use crate::clock::Lease;
use crate::netlink;
use crate::ports::{self, PortListeners};
use crate::provider::{Accepted, Fencing, Observation, Provider, ProviderError, Work};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use twinsite_model::{BootTime, FloatingIpName, InterfaceName, Token};

/// How often it is looked whether to serve.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// With every so many of these looks the address is looked for.
const SEEK_EVERY: u32 = 10;

/// Whom a host serves at a routed address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Admission {
    /// Everybody who arrives.
    Open = 0,
    /// Who is there already, and nobody new.
    NothingNew = 1,
    /// Nobody.
    Closed = 2,
}

/// The right to answer at a routed address, as long as this host serves there.
#[derive(Clone)]
pub struct Serving(Arc<State>);

impl Serving {
    /// The newest token under which this host has held the address; generation and epoch zero if it never did.
    pub fn token(&self) -> Token {
        self.0.lease().as_ref().map_or(Token::new(0, 0), Lease::token)
    }

    /// Whether anything may be said.
    pub fn holds(&self) -> bool {
        self.0.admission.load(Ordering::Acquire) != Admission::Closed as u8
    }
}

struct State {
    ip: FloatingIpName,
    address: IpAddr,
    interface: Option<InterfaceName>,
    /// Socket addresses to serve.
    addresses: Mutex<Vec<SocketAddr>>,
    /// Notified when `addresses` changes.
    ports_changed: Notify,
    admission: AtomicU8,
    /// The right to say that it is held here.
    lease: Mutex<Option<Lease>>,
    /// Why it cannot be served; nothing is known before the first look.
    trouble: Mutex<Option<String>>,
    /// Why one of its ports is not open while others are.
    closed_port: Mutex<Option<String>>,
}

impl State {
    fn lease(&self) -> MutexGuard<'_, Option<Lease>> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn trouble(&self) -> MutexGuard<'_, Option<String>> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn addresses(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn closed_port(&self) -> MutexGuard<'_, Option<String>> {
        self.closed_port.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says it when something goes wrong, or is well again.
    fn set_trouble(&self, trouble: Option<String>) {
        let before = std::mem::replace(&mut *self.trouble(), trouble.clone());
        match trouble {
            Some(why) if before.as_ref() != Some(&why) => {
                tracing::error!(ip = %self.ip, %why, "a routed floating IP cannot be served here");
            }
            None if before.is_some() => tracing::info!(ip = %self.ip, "a routed floating IP is served here"),
            Some(_) | None => {}
        }
    }

    /// Sees to it that the address is on this host.
    fn be_there(&self) -> Result<(), ProviderError> {
        match &self.interface {
            Some(interface) => netlink::keep_there(self.address, interface),
            None => netlink::is_there(self.address),
        }
    }
}

/// Whether this host could serve a routed address, which is on it, or is to be put on an interface. Nothing is changed.
///
/// # Errors
///
/// What is missing, and what to do.
pub fn examine_routed(address: IpAddr, interface: Option<&InterfaceName>) -> Result<(), ProviderError> {
    interface.map_or_else(|| netlink::is_there(address), |on| netlink::could_keep_there(address, on))
}

/// One routed address on this host, with its ports.
pub struct Everywhere {
    state: Arc<State>,
    _stop: DropGuard,
}

impl Everywhere {
    /// Serves from now on, as far as `admission` says, which is asked several times a second. `interface`: where to put the
    /// address if it is on none (needs `CAP_NET_ADMIN`). `accepted` makes the taker of connections.
    pub fn start(
        ip: &FloatingIpName,
        address: IpAddr,
        ports: &[u16],
        interface: Option<InterfaceName>,
        accepted: impl FnOnce(Serving) -> Arc<dyn Accepted>,
        admission: impl Fn() -> Admission + Send + 'static,
    ) -> Self {
        let state = Arc::new(State {
            ip: ip.clone(),
            address,
            interface,
            addresses: Mutex::new(ports::at(address, ports)),
            ports_changed: Notify::new(),
            admission: AtomicU8::new(Admission::Closed as u8),
            lease: Mutex::default(),
            trouble: Mutex::new(Some("it is only being looked for".to_owned())),
            closed_port: Mutex::default(),
        });
        let taker = accepted(Serving(Arc::clone(&state)));
        let stop = CancellationToken::new();
        let doors = Doors { state: Arc::clone(&state), taker, listening: PortListeners::default() };
        tokio::spawn(doors.keep(admission, stop.clone()));
        Self { state, _stop: stop.drop_guard() }
    }
}

/// The listeners.
struct Doors {
    state: Arc<State>,
    taker: Arc<dyn Accepted>,
    listening: PortListeners,
}

impl Doors {
    async fn keep(mut self, admission: impl Fn() -> Admission + Send, stop: CancellationToken) {
        let mut looks = 0_u32;
        loop {
            let wanted = admission();
            self.state.admission.store(wanted as u8, Ordering::Release);
            if wanted != Admission::Open {
                self.close().await;
                // Wanted, and no trouble to speak of.
                *self.state.trouble() = Some("no quorum is known, or this node ends".to_owned());
                looks = 0;
            } else if looks.is_multiple_of(SEEK_EVERY) || !self.are_open() {
                let served = self.open().await;
                self.state.set_trouble(served.err().map(|error| error.to_string()));
            }
            looks = looks.wrapping_add(1);
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = self.state.ports_changed.notified() => {}
                () = sleep(LOOK_EVERY) => {}
            }
        }
        self.close().await;
        self.state.admission.store(Admission::Closed as u8, Ordering::Release);
    }

    fn are_open(&self) -> bool {
        self.listening.are_at(&self.state.addresses())
    }

    /// Opens what is missing and closes what is not wanted any more, while the others serve.
    async fn open(&mut self) -> Result<(), ProviderError> {
        let state = Arc::clone(&self.state);
        // It asks the kernel, which may take a moment.
        let there = tokio::task::spawn_blocking(move || state.be_there()).await;
        there.unwrap_or(Ok(()))?; // the process is ending
        let addresses = self.state.addresses().clone();
        let opened = self.listening.open(&addresses, &self.taker, &Handle::current());
        *self.state.closed_port() = self.listening.error();
        opened?;
        for unwanted in self.listening.take_others(&addresses) {
            unwanted.stop().await;
        }
        Ok(())
    }

    async fn close(&mut self) {
        for listening in self.listening.take_all() {
            listening.stop().await;
        }
    }
}

impl Provider for Everywhere {
    fn fencing(&self) -> Fencing {
        Fencing::RoutedToOne
    }

    fn hold(&self, token: Token, until: BootTime) -> Work<'_, Result<(), ProviderError>> {
        let trouble = self.state.trouble().clone();
        if trouble.is_none() {
            let mut lease = self.state.lease();
            match lease.as_ref().filter(|lease| lease.token() == token && lease.until() > BootTime::default())
            {
                Some(lease) => lease.extend(until),
                None => *lease = Some(Lease::new(token, until)),
            }
        }
        let first = self.state.addresses().first().copied();
        let address = first.unwrap_or_else(|| SocketAddr::new(self.state.address, 0));
        let held = trouble.map_or(Ok(()), |why| Err(ProviderError::Refused { address, why }));
        Box::pin(std::future::ready(held))
    }

    fn set_ports(&self, ports: &[u16]) {
        let addresses = ports::at(self.state.address, ports);
        if std::mem::replace(&mut *self.state.addresses(), addresses.clone()) != addresses {
            self.state.ports_changed.notify_one();
        }
    }

    fn end(&self, token: Token) {
        if let Some(lease) = self.state.lease().as_ref().filter(|lease| lease.token() == token) {
            lease.end();
        }
    }

    fn until(&self, token: Token) -> Option<BootTime> {
        let lease = self.state.lease();
        lease.as_ref().filter(|lease| lease.token() == token && lease.holds()).map(Lease::until)
    }

    /// What arrives is served on: it arrives because the provider still routes it here.
    fn close(&self) -> Work<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// What is let go is the right to say that it is held.
    fn release(&self) -> Work<'_, Result<(), ProviderError>> {
        if let Some(lease) = self.state.lease().as_ref() {
            lease.end();
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn observe(&self) -> Observation {
        let error = self.state.trouble().clone();
        let held = self.state.lease().as_ref().filter(|lease| lease.holds()).map(Lease::token);
        let attached = held.filter(|_| error.is_none());
        Observation { attached, error: error.or_else(|| self.state.closed_port().clone()), stranger: None }
    }
}

#[cfg(test)]
mod tests;
