//! The production transport: gRPC over mutual TLS. It is the only module of the crate with sockets
//! and wall-clock timers.
//!
//! * Heartbeats and votes, log entries, and snapshots use separate connections, so that they do not
//!   block each other.
//! * Heartbeats and votes change to another connection when theirs stalls.
//! * The certificate on each side must name the cluster and the node that the sender claims to be.
//! * An outgoing connection ends when the certificate of its server is withdrawn.
//! * Connections use small packets, so that they survive an MTU black hole.
//! * Every message has a size limit and every call a timeout.

mod certificate_clock;
mod client;
mod identity;
mod server;
mod small_segments;
mod tls;

pub use certificate_clock::CertificateClock;
pub use client::GrpcTransport;
pub use identity::{PeerIdentity, PeerIdentityCache, PeerIdentityError};
pub use server::{PeerCheck, PeerService, service};
pub use small_segments::{connect_with_segment_size, listen_with_small_segments};
pub use tls::{PeerTls, TlsError};

/// Metadata key under which a rejection carries the generation of the rejecting node.
const GENERATION: &str = "twinsite-generation";
/// Maximum message size in bytes: one entry of the largest size, plus overhead.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a snapshot chunk, in bytes.
const PIECE_BYTES_MAX: usize = 256 << 10;
/// Maximum snapshot size in bytes. A state with ten thousand upstreams takes a few megabytes.
const SNAPSHOT_BYTES_MAX: usize = 256 << 20;
