//! Informs the network and the clients of a new owner, and detects another host with the address.

pub(crate) mod announce;
mod arp_replies;
mod arp_socket;
pub(crate) mod conflict;
pub(crate) mod segment;
pub(crate) mod tickle;
