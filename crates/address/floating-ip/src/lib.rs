#![doc = include_str!("../OVERVIEW.md")]

mod bound_address;
mod clock;
mod connection;
mod hardware_addresses;
mod host_networks;
mod listen;
mod loopback;
mod netlink;
mod pause;
mod ports;
mod provider;

pub use bound_address::{
    ADMISSION_DELAY, Admission, Entrance, RoutedAddress, ServePermit, preflight_check_routed,
};
pub use clock::{Lease, boot_now};
pub use connection::{ConnectionTuple, Flow};
pub use hardware_addresses::{HardwareAddresses, own_hardware_addresses};
pub use host_networks::{host_networks, local_address, public_addresses};
pub use loopback::{Loopback, address_is_free};
#[doc(hidden)]
pub use netlink::Layer;
pub use netlink::{
    ClientPath, ExpectedHolder, ForwardedAddress, ForwardingError, HostFinding, HostListener,
    HostListeners, Netlink, NetworkReading, OpenConnection, Program, ReplyRoute,
    UNBLOCK_WINDOW_MAX, abort_connections, abort_listeners, clear, forward_media, install_rules,
    installed_rules, is_beyond_router, is_local, obstacle, packets_are_not_forwarded,
    preflight_check, remove_routed, remove_rules, route_replies, sending_connections, take_over,
    tickle_clients,
};
pub use netlink::{
    HandshakeHold, IceCheck, IceCheckReader, RelayDevice, RuleComments, SegmentProbe, client_path,
    established_peers, is_assigned_by_host, is_fence_removable, last_ack_age, open_connections,
    probe_client, relay_obstacle, second_gate_socket, stalled_handshakes,
};
pub use pause::may_be_paused;
pub use provider::{
    AddressProvider, AddressProviderError, ConnectionAcceptor, Fencing, Observation, ProviderFuture,
};
