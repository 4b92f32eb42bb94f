//! The interface for holding a floating IP.
//!
//! The trait is level-triggered: each call states the wanted state, may be repeated at any time,
//! and checks the actual state itself. It has three implementations:
//!
//! - **Loopback** binds a name that only one process can hold, and then listens. That name is the
//!   fence, and the guardian kills a hung holder. A release closes, waits, and frees the name last.
//! - **Netlink** installs the rules, adds the address, and then announces it. Every call extends
//!   the deadline after which the kernel drops all traffic. A release blocks, and then removes.
//! - **Routed** (OVH, Hetzner, a program) attaches nothing, because every possible owner always has
//!   the address. The provider routes to one server only, which the next journaled call changes.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::BorrowedFd;
use std::pin::Pin;
use tokio::runtime::Handle;
use twinsite_model::{BootTime, HardwareAddress, Token};

/// How a provider keeps two nodes from answering at the same instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fencing {
    /// The kernel blocks the old holder automatically when the deadline passes.
    KernelDeadline,
    /// A second holder cannot start while the first one's process lives. The guardian kills a hung
    /// process.
    ExclusiveByGuardian,
    /// The network routes to one server only, so the old holder's packets do not arrive.
    RoutedToOne,
}

/// The actual state of the address, read back from the system.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Observation {
    /// The token under which this node answers for the address.
    pub attached: Option<Token>,
    /// The latest error from attaching or releasing the address, or from opening one of its ports.
    pub error: Option<String>,
    /// A host outside the cluster that also answers for the address.
    pub foreign_host: Option<HardwareAddress>,
}

/// Why an address cannot be attached or released.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressProviderError {
    /// Another process holds it.
    #[error("{0} is held by another process on this machine")]
    Held(SocketAddr),
    /// The kernel rejected the request.
    #[error("{address}: {why}")]
    Refused {
        address: SocketAddr,
        /// The kernel's error.
        why: String,
    },
    /// The address cannot be added to or removed from its interface.
    #[error("{ip} on `{interface}`: {why}")]
    Interface {
        ip: IpAddr,
        interface: String,
        /// The cause and the remedy.
        why: String,
    },
    /// A routed address is on no interface of this host.
    #[error(
        "{0} is on no interface of this host, so its traffic would be lost: add it to the \
         network configuration (temporarily: `ip address add {0} dev lo`), or set `interface = \
         \"lo\"` in its [[floating_ip]]"
    )]
    Absent(IpAddr),
    /// A host lacks its public address, and has no route through which NAT could deliver it.
    #[error(
        "this host has neither {0} nor a default route of that IP version: correct its network \
         configuration, or its `public_addresses`"
    )]
    NoWayTo(IpAddr),
    /// A listener remains after the release.
    #[error("{0} still has a listener after its release")]
    StillThere(SocketAddr),
}

impl AddressProviderError {
    /// Whether a retry may succeed.
    pub const fn retryable(&self) -> bool {
        true
    }
}

/// Handles the connections that arrive at a floating IP.
pub trait ConnectionAcceptor: Send + Sync + 'static {
    /// Takes a client connection. The stream is non-blocking.
    fn accept(&self, stream: TcpStream, client: SocketAddr, server: SocketAddr);

    /// Returns the runtime that serves connections. A new listener accepts there, which saves a
    /// wake-up.
    fn runtime(&self) -> Option<Handle> {
        None
    }

    /// Sets socket options on a new listener. Its connections inherit them.
    fn configure(&self, _listener: BorrowedFd<'_>) -> io::Result<()> {
        Ok(())
    }
}

/// A boxed future.
pub type ProviderFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A mechanism for holding one floating IP on this node.
pub trait AddressProvider: Send + Sync {
    /// How this provider keeps two nodes from answering at the same instant.
    fn fencing(&self) -> Fencing;

    /// Answers for the address under this token, until `until` at most. Called for every grant, and
    /// cheap if no change is needed.
    fn hold(
        &self,
        token: Token,
        until: BootTime,
    ) -> ProviderFuture<'_, Result<(), AddressProviderError>>;

    /// Notes that a renewal of this token was granted, which was sent at this time. That ends a
    /// doubt about the lease which arose earlier. It does not block.
    fn confirm(&self, _token: Token, _sent_at: BootTime) {}

    /// Sets the exact ports to serve. Open listeners change with the next [`Self::hold`], which
    /// touches neither the address nor its other ports. Connections at a closed port continue until
    /// they end.
    fn set_ports(&self, ports: &[u16]);

    /// Stops all sending under this token immediately, regardless of its lease and of operations in
    /// progress.
    fn end(&self, token: Token);

    /// Like [`Self::end`], but completes only when this host cannot answer beside another owner,
    /// even if the process then hangs. Connections may still be open, and the time does not depend
    /// on their number.
    ///
    /// The default suits a provider whose lock or route excludes a second owner.
    fn fence(&self, token: Token) -> ProviderFuture<'_, Result<(), AddressProviderError>> {
        self.end(token);
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the time until which this node may answer under this token; `None` if it may not.
    fn until(&self, token: Token) -> Option<BootTime>;

    /// Announces a held address again, if this provider announces addresses. It does not block, and
    /// any number of calls cause one announcement a second.
    fn announce_again(&self) {}

    /// Stops accepting connections. Accepted ones continue.
    fn close(&self) -> ProviderFuture<'_, ()>;

    /// Releases the address and verifies that it is gone. Call this after all accepted connections
    /// are closed.
    fn release(&self) -> ProviderFuture<'_, Result<(), AddressProviderError>>;

    /// Returns the actual state of the address.
    fn observe(&self) -> Observation;
}
