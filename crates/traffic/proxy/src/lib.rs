#![doc = include_str!("../OVERVIEW.md")]

mod accept;
mod balance;
mod closing;
mod error;
mod exchange;
mod http2;
mod observe;
mod options;
mod proxy;
mod respond;
mod route;
mod runtime;
mod tunnel;

pub use accept::client_socket::{ClientSocket, FloatingSocket};
pub use accept::connection_tracker::{ConnectionChanges, ConnectionEndpoints};
pub use accept::group::{CloseMode, ConnectionCounts};
pub use accept::last_clients::{ClientAges, OwnNetworks};
pub use accept::lease_check::LeaseCheck;
pub use accept::listeners::configure_listener;
pub use accept::tls::{
    CertificateFinding, CertificateState, CertificatesState, PresentedChain, check_certificates,
};
pub use balance::live_rooms::{RoomTunnel, RoomTunnels};
pub use balance::loss::Reachability;
pub use balance::rooms::{RoomDirectory, RoomPlacementError};
pub use error::ProxyError;
#[cfg(any(test, fuzzing))]
pub use exchange::http1::fuzz;
pub use observe::metrics_page::MetricsPage;
pub use observe::outcomes::RouteTraffic;
pub use observe::request_stats::RequestTotals;
pub use options::ProxyOptions;
pub use proxy::{AdoptedTunnel, Proxy, TunnelPlace};
pub use runtime::descriptors::Descriptors;
