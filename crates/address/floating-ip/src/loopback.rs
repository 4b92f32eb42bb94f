//! Floating IPs in one machine's loopback range. Every node could listen on any of them, so a lock
//! is needed.
//!
//! `SO_REUSEPORT` would let two processes share the port, including a frozen one. A holder
//! therefore binds an abstract Unix socket named after the address before it listens. The kernel
//! grants that name to one process, and frees it when the process exits.

mod address_lock;
mod kernel;
#[cfg(test)]
mod tests;

pub use address_lock::address_is_free;

use crate::clock::Lease;
use crate::listen::ActiveListener;
use crate::ports::{self, PortListeners};
use crate::provider::{
    AddressProvider, AddressProviderError, ConnectionAcceptor, Fencing, Observation, ProviderFuture,
};
use address_lock::AddressLock;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use twinsite_model::{BootTime, Token};

/// Timeout for the kernel to remove a socket after its last descriptor was closed.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// One floating IP on loopback, with its ports.
pub struct Loopback {
    ip: IpAddr,
    accepted: Arc<dyn Fn(Lease) -> Arc<dyn ConnectionAcceptor> + Send + Sync>,
    /// The runtime that accepts connections if their handler names none.
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Socket addresses to serve.
    addresses: Vec<SocketAddr>,
    lease: Option<Lease>,
    /// Locks, held while any connection may still respond, even on a port closed since. Released
    /// last.
    locks: BTreeMap<SocketAddr, AddressLock>,
    listening: PortListeners,
    /// Socket addresses that had a listener and are not yet confirmed as closed.
    opened: BTreeSet<SocketAddr>,
    error: Option<String>,
}

impl State {
    /// Acquires the missing locks. After an error, the locks acquired earlier are still held.
    fn acquire_locks(&mut self) -> Result<(), AddressProviderError> {
        for address in &self.addresses {
            if !self.locks.contains_key(address) {
                self.locks.insert(*address, AddressLock::take(*address)?);
            }
        }
        Ok(())
    }
}

impl Loopback {
    /// Creates an address that is not held yet. `accepted` creates the connection handler for a
    /// lease.
    pub fn new(
        ip: IpAddr,
        ports: &[u16],
        accepted: impl Fn(Lease) -> Arc<dyn ConnectionAcceptor> + Send + Sync + 'static,
    ) -> Self {
        let state = State {
            addresses: ports::at(ip, ports),
            ..State::default()
        };
        Self {
            ip,
            accepted: Arc::new(accepted),
            runtime: Handle::current(),
            state: Mutex::new(state),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the listeners to stop, because their ports are no longer wanted.
    fn attach(
        &self,
        token: Token,
        until: BootTime,
    ) -> Result<Vec<ActiveListener>, AddressProviderError> {
        let mut state = self.state();
        if let Some(lease) = state.lease.as_ref().filter(|lease| lease.token() == token) {
            lease.extend(until);
            if !state.listening.is_empty() {
                return self.follow_ports(&mut state);
            }
        }
        let result = self.listen(&mut state, token, until);
        state.error = result.as_ref().err().map(ToString::to_string);
        result.map(|()| Vec::new())
    }

    /// Opens missing ports while the others keep serving. Returns the listeners that are no longer
    /// wanted.
    fn follow_ports(&self, state: &mut State) -> Result<Vec<ActiveListener>, AddressProviderError> {
        if state.listening.are_at(&state.addresses) {
            state.listening.note(None);
            return Ok(Vec::new());
        }

        let locked = state.acquire_locks();
        let State {
            addresses,
            lease: Some(lease),
            locks,
            listening,
            opened,
            ..
        } = state
        else {
            return Ok(Vec::new());
        };

        let ours: Vec<_> = addresses
            .iter()
            .copied()
            .filter(|address| locks.contains_key(address))
            .collect();
        listening.open(&ours, &(self.accepted)(lease.clone()), &self.runtime)?;
        opened.extend(listening.addresses());
        if let Err(error) = locked {
            listening.note(Some(error));
        }
        Ok(listening.take_others(addresses))
    }

    fn listen(
        &self,
        state: &mut State,
        token: Token,
        until: BootTime,
    ) -> Result<(), AddressProviderError> {
        let lease = Lease::new(token, until);
        let acceptor = (self.accepted)(lease.clone());
        let mut listening = PortListeners::default();
        let opened = state
            .acquire_locks()
            .and_then(|()| listening.open(&state.addresses, &acceptor, &self.runtime));

        if opened.is_ok() {
            state.opened.extend(listening.addresses());
            state.listening = listening;
            state.lease = Some(lease);
        } else if state.opened.is_empty() {
            // No earlier listener can have left connections, so the locks protect nothing.
            state.locks.clear();
        }
        opened
    }

    /// Waits until the kernel shows none of the dropped listeners.
    ///
    /// The kernel may keep a socket briefly after its last descriptor was closed. The locks must
    /// outlast it, or the next holder would share the port with that socket.
    ///
    /// The call fails if any process still listens at one of those addresses after `CLOSE_TIMEOUT`.
    /// The caller then keeps the locks.
    async fn wait_until_closed(&self) -> Result<(), AddressProviderError> {
        let deadline = tokio::time::Instant::now() + CLOSE_TIMEOUT;
        let opened = self.state().opened.clone();

        loop {
            let mut still_listening = None;
            for address in &opened {
                // A failed check does not prove that the listener is gone.
                let listens = kernel::any_listener(*address).map_err(|error| {
                    AddressProviderError::Refused {
                        address: *address,
                        why: error.to_string(),
                    }
                })?;
                if listens {
                    still_listening = Some(address);
                    break;
                }
            }

            match still_listening {
                None => {
                    self.state().opened.clear();
                    return Ok(());
                }
                Some(address) if tokio::time::Instant::now() >= deadline => {
                    return Err(AddressProviderError::StillThere(*address));
                }
                Some(_) => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
    }
}

impl AddressProvider for Loopback {
    fn fencing(&self) -> Fencing {
        Fencing::ExclusiveByGuardian
    }

    fn hold(
        &self,
        token: Token,
        until: BootTime,
    ) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(async move {
            for unwanted in self.attach(token, until)? {
                let address = unwanted.address();
                unwanted.stop().await;
                self.state().opened.remove(&address);
            }
            Ok(())
        })
    }

    fn set_ports(&self, ports: &[u16]) {
        self.state().addresses = ports::at(self.ip, ports);
    }

    fn end(&self, token: Token) {
        if let Some(lease) = self
            .state()
            .lease
            .as_ref()
            .filter(|lease| lease.token() == token)
        {
            lease.end();
        }
    }

    fn until(&self, token: Token) -> Option<BootTime> {
        let state = self.state();
        let lease = state
            .lease
            .as_ref()
            .filter(|lease| lease.token() == token && lease.holds());
        lease.map(Lease::until)
    }

    fn close(&self) -> ProviderFuture<'_, ()> {
        Box::pin(async move {
            let listening = self.state().listening.take_all();
            for listening in listening {
                listening.stop().await;
            }
        })
    }

    fn release(&self) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        Box::pin(async move {
            self.close().await;
            if let Some(lease) = self.state().lease.take() {
                lease.end();
            }
            // Without the locks this node held no port, and any listener belongs to another
            // process.
            if !self.state().locks.is_empty() {
                self.wait_until_closed().await?;
                self.state().locks.clear();
            }
            Ok(())
        })
    }

    fn observe(&self) -> Observation {
        let state = self.state();
        let listens = state.listening.are_listening()
            && state.listening.addresses().all(address_lock::is_taken);
        let attached = state
            .lease
            .as_ref()
            .filter(|lease| listens && lease.holds())
            .map(Lease::token);
        let error = state.error.clone().or_else(|| state.listening.error());
        Observation {
            attached,
            error,
            foreign_host: None,
        }
    }
}
