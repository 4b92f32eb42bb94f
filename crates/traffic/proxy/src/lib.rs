//! The data plane: proxies HTTP and WebSocket traffic from clients to meeting instances.
//!
//! Each core has a single-threaded runtime and its own pool of upstream connections. The routing table is
//! immutable and is replaced as a whole. The request path therefore takes no lock and never waits for
//! consensus.
//!
//! See `OVERVIEW.md`.

mod access_log;
mod admission;
mod balance;
mod basic_auth;
mod blocking_task;
mod body;
mod client_address;
mod client_body;
mod client_io;
mod client_stream;
mod clock;
mod compress;
mod conditions;
mod connection;
mod connection_tracker;
mod context;
mod cores;
mod descriptors;
mod direct_response;
mod edits;
mod error;
mod error_page;
mod exchange;
mod fair_share;
mod files;
mod finish;
mod forward;
mod frames;
mod group;
mod handshake;
mod headers;
mod host;
mod http1;
mod http1_client_io;
mod http2;
mod last_clients;
mod lease_check;
mod listeners;
mod live_rooms;
mod loss;
mod match_input;
mod memory;
mod options;
mod outbox;
mod outcomes;
mod outlier_detection;
mod overload;
mod overload_response;
mod path_readings;
mod placement;
mod poll_on_wake;
mod pool;
mod proxy;
mod proxy_protocol;
mod read_ahead;
mod redirect;
mod rejections;
mod request_checks;
mod request_stats;
mod retries;
mod rewrite;
mod room_name;
mod rooms;
mod route_options;
mod route_patterns;
mod sticky;
mod streams;
mod table;
mod target_encoder;
mod timers;
mod tls;
mod tunnel;
mod upgrade;
mod upload;
mod upstream_headers;
mod worker;

pub use connection_tracker::{ConnectionChanges, ConnectionEndpoints};
pub use descriptors::Descriptors;
pub use error::ProxyError;
pub use group::{CloseMode, ConnectionCounts};
#[cfg(any(test, fuzzing))]
pub use http1::fuzz;
pub use last_clients::{ClientAges, OwnNetworks};
pub use lease_check::LeaseCheck;
pub use live_rooms::RoomTunnels;
pub use loss::Reachability;
pub use options::ProxyOptions;
pub use proxy::Proxy;
pub use rooms::{RoomDirectory, RoomPlacementError};
pub use tls::{CertificateFinding, CertificateState, CertificatesState, check_certificates};
