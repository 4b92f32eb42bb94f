//! The data plane: proxies HTTP and WebSocket traffic from clients to meeting instances.
//!
//! Each core has a single-threaded runtime and its own pool of upstream connections. The routing table is
//! immutable and is replaced as a whole. The request path therefore takes no lock and never waits for
//! consensus.
//!
//! See `OVERVIEW.md`.

mod access_log;
mod admission;
mod authority;
mod balance;
mod body;
mod client_address;
mod client_io;
mod compress;
mod connection;
mod context;
mod cores;
mod descriptors;
mod edge;
mod edits;
mod error;
mod exchange;
mod facts;
mod finish;
mod forward;
mod frames;
mod goodbye;
mod greeting;
mod group;
mod headers;
mod host;
mod http1;
mod http2;
mod last_clients;
mod listeners;
mod live_rooms;
mod local;
mod loss;
mod open;
mod options;
mod passed;
mod patience;
mod placement;
mod pool;
mod proxy;
mod proxy_protocol;
mod read_ahead;
mod retries;
mod room_name;
mod rooms;
mod seldom;
mod standing;
mod sticky;
mod table;
mod tally;
mod tls;
mod tunnel;
mod upload;
mod wall;
mod worker;

pub use authority::Authority;
pub use descriptors::Descriptors;
pub use error::ProxyError;
pub use group::{Closing, Load};
pub use live_rooms::RoomTunnels;
pub use loss::Reachability;
pub use open::{Changed, Ends};
pub use options::ProxyOptions;
pub use proxy::Proxy;
pub use rooms::{RoomRefused, Rooms};
pub use table::RoutingTable;
pub use tls::{CertificateFinding, CertificateState, CertificatesState, examine_certificates};
