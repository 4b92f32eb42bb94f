//! The public API: generated types, the services over a [`ApiBackend`], and the client that commands use.
//!
//! See `OVERVIEW.md`.

mod backend;
pub mod client;
pub mod convert;
pub mod describe;
mod error;
mod hub;
mod services;

/// The generated types of `proto/twinsite/v1`.
pub mod v1 {
    #![allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all, clippy::pedantic)]
    include!("../generated/twinsite.v1.rs");
}

/// Encoded file descriptors of the API, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/twinsite.v1.binpb");

pub use backend::{ApiBackend, DrillCall, DrillMessages, MoveResponse, Mutation, RoomLocation};
pub use client::{Client, ClientOptions, ClientTls, WatchMessage};
pub use error::{ApiError, DOMAIN, ErrorReason, LeaderHint};
pub use hub::{RevisionEvents, WatchHub, WatchSubscription};
pub use services::{CallerCheck, services};

/// Maximum message size in bytes. A state with 10,000 upstreams takes about 5 MB.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
