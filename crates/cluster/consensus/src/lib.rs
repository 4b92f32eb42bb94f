#![doc = include_str!("../OVERVIEW.md")]

mod changes;
mod consensus;
mod disk;
mod elections;
mod error;
mod founding;
pub mod grpc;
mod history;
mod identity;
mod inbound;
mod log_limit;
mod log_store;
mod members;
mod network;
mod options;
mod raft_types;
mod recovery;
mod state_machine;
mod status;
mod tokio_runtime;
mod transfer;
mod transport;
mod wire;

/// The wire types, generated from `proto/twinsite/internal/v1/raft.proto`.
pub mod pb {
    #![allow(unreachable_pub, unused_qualifications, clippy::all, clippy::pedantic)]
    include!("../generated/twinsite.internal.v1.rs");
}

/// Building blocks for another runtime: the traits, and the tokio implementation as an example and
/// for reuse.
pub mod runtime {
    pub use openraft_rt as traits;
    pub use openraft_rt_tokio as tokio;
}

pub use changes::{StateChange, StateSubscription, SubscriptionEnd, SubscriptionLag};
pub use consensus::Consensus;
pub use disk::{
    Disk, DiskContents, DiskError, DiskIdentity, DiskWrite, MemoryDisk, RedbDisk, WriteCallback,
    WritePriority,
};
pub use error::{
    MembershipError, ProposeError, RaftStartError, RaftStopReason, ReadError, TransferError,
    WaitError,
};
pub use history::{FoundingId, LogHistory, without_history};
pub use identity::{MessageRejection, PeerConflict};
pub use inbound::InboundHandler;
pub use openraft_rt::AsyncRuntime;
pub use options::FoundingPlan;
pub use options::{ElectionBias, RaftOptions};
pub use recovery::{RecoveryError, RecoveryOutcome, recover, recover_disk};
pub use status::{LogIndex, MemberRole, MemberStatus, RaftStatus};
pub use tokio_runtime::TokioRuntime;
pub use transport::{
    ConnectionRing, PeerRefusal, RING_SIZE_MAX, RaftDestination, RaftTrafficClass, RefusalKind,
    SilenceTimer, SnapshotTransfer, Transport, TransportError,
};

#[cfg(test)]
mod tests;
