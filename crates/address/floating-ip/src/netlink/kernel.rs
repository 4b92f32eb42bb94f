//! Sockets and messages of the kernel's netlink interfaces.

pub(crate) mod interface_message;
pub(crate) mod nftables;
pub(crate) mod routing_message;
pub(crate) mod socket;
