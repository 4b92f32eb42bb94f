#![doc = include_str!("../OVERVIEW.md")]

mod admission;
mod backend;
mod caller;
pub mod client;
pub mod convert;
pub mod describe;
mod descriptors;
mod error;
mod forward;
mod hosts;
mod hub;
pub mod json;
mod open_ports;
pub mod profiles;
mod proofs;
mod raw;
mod request_body;
mod request_size;
mod revocation;
mod server;
mod services;
mod unread;
pub mod view;

/// The generated types of `proto/twinsite/v1`.
pub mod v1 {
    #![allow(
        unreachable_pub,
        unused_qualifications,
        clippy::all,
        clippy::pedantic,
        rustdoc::all
    )]
    include!("../generated/twinsite.v1.rs");
}

/// Encoded file descriptors of the API, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/twinsite.v1.binpb");
/// Encoded file descriptors of the error details, for gRPC reflection.
pub const ERROR_DESCRIPTOR_SET: &[u8] = tonic_types::pb::FILE_DESCRIPTOR_SET;

pub use backend::{
    ApiBackend, DrillCall, DrillMessages, DrillSource, DrillUpdates, MoveResponse, Mutation,
    RoomLocation,
};
pub use caller::CallerCheck;
pub use client::{Client, ClientOptions, ClientTls, MembersObserver, WatchMessage};
pub use descriptors::service_names;
pub use error::{ApiError, DOMAIN, ErrorReason, LeaderHint};
pub use hub::{RevisionEvents, WatchHub, WatchSubscription};
pub use raw::RawCall;
pub use request_body::is_grpc;
pub use revocation::CallerAccess;
pub use server::routes;

/// Maximum message size in bytes. A state with 10,000 upstreams takes about 5 MB.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
