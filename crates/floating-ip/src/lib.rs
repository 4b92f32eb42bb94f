//! Holds and releases floating IPs on a host, and fences a holder that hangs.
//!
//! * [`Provider`] is the interface for holding an address. [`Loopback`] implements it for one machine,
//!   [`Netlink`] for hosts that share a network.
//! * [`routed`] is for addresses that a hosting provider routes: the API clients, and the host's side.
//! * [`Lease`] is the deadline that the data path checks before it sends.
//! * [`guardian`] is the process that outlives the node, kills it when it hangs, and reports the release.
//!
//! See `OVERVIEW.md`.

mod clock;
mod connection;
pub mod guardian;
mod listen;
mod loopback;
mod netlink;
mod ports;
mod provider;
pub mod routed;

pub use clock::{Lease, boot_now};
pub use connection::Connection;
pub use loopback::{Loopback, address_is_free};
#[doc(hidden)]
pub use netlink::Layer;
pub use netlink::{
    Forwarded, ForwardingError, HostFinding, LIT_AT_MOST, Listener, Listeners, Netlink, Program, clear,
    examine, forward_media, is_local, obstacle, packets_are_not_forwarded, take_over,
};
pub use provider::{Accepted, Fencing, Observation, Provider, ProviderError, Work};
