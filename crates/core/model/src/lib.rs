//! The replicated data model of the cluster.
//!
//! All other crates build on this one. It defines the domain types, the specification that operators write,
//! the replicated [`State`] and the [`Command`]s that change it. It has no I/O, no clock and no async code;
//! callers pass in the time. See `OVERVIEW.md`.

pub mod acme;
pub mod apply;
pub mod certificates;
pub mod command;
pub mod dial;
mod disabled_rules;
pub mod drill;
pub mod encoding;
pub mod event;
pub mod failover_stats;
pub mod failures;
mod format;
mod former_key;
pub mod ids;
mod move_request;
pub mod operation;
mod owner;
pub mod principal;
pub mod provider_call;
pub mod redis;
pub mod rendezvous;
mod request;
mod request_log;
mod schema;
pub mod shared_map;
pub mod spec;
pub mod state;
pub mod ticket_keys;
pub mod time;
pub mod timing;
mod upstream_index;

pub use apply::Refusal;
pub use apply::{ApplyResult, DrillBlock, Effect};
pub use certificates::{CertificateSerial, Withdrawal};
pub use command::{Command, NewVerdict, Proposal};
pub use disabled_rules::{DisabledRule, DisabledRules};
pub use drill::{DrillOutcome, DrillRecord, DrillStop, RunningDrill};
pub use event::Event;
pub use failover_stats::FailoverStats;
pub use failures::{FailedOwners, LostIncarnation};
pub use format::Format;
pub use ids::{
    CertificateName, ClusterName, DrillId, Epoch, FloatingIpName, Generation, HardwareAddress, Incarnation,
    InterfaceName, NameError, NodeId, NodeName, OperationId, PersonName, ProviderCallId, Revision, RoomKey,
    RouteName, SiteName, Token, UpstreamName,
};
pub use move_request::{MoveKind, MoveRequest, MoveTarget};
pub use operation::{
    Fence, Operation, OperationKind, Outcome, Reason, SafetyRule, Step, StepRecord, StepResult,
};
pub use owner::Owner;
pub use principal::{Principal, Role};
pub use provider_call::{ProviderCall, ProviderCallOutcome};
pub use redis::{
    RedisCommand, RedisIncarnation, RedisLoss, RedisMode, RedisMove, RedisPrimary, RedisState, RedisSwitch,
};
pub use request::{CallDigest, Precondition, RequestId, StateObject};
pub use request_log::{RequestLog, RequestSlot};
pub use shared_map::SharedMap;
pub use spec::ClusterSpec;
pub use state::{EarlierSpec, Pin, State, Verdict};
pub use ticket_keys::{TicketKey, TicketSecret};
pub use time::{BootTime, WallTime};
pub use timing::{LeaseBound, Profile, Timing};
pub use upstream_index::UpstreamIndex;

#[cfg(test)]
mod arbitrary;
#[cfg(test)]
mod samples;
