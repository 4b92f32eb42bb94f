//! The replicated data model of the cluster.
//!
//! All other crates build on this one. It defines the domain types, the specification that operators write,
//! the replicated [`State`] and the [`Command`]s that change it. It has no I/O, no clock and no async code;
//! callers pass in the time. See `OVERVIEW.md`.

pub mod apply;
pub mod certificates;
pub mod command;
pub mod dial;
pub mod drill;
pub mod encoding;
pub mod errand;
pub mod event;
pub mod failures;
mod faults;
mod format;
pub mod holder;
pub mod ids;
pub mod ledger;
mod move_request;
pub mod operation;
mod owner;
pub mod redis;
pub mod rendezvous;
mod schema;
pub mod spec;
pub mod state;
pub mod ticket_keys;
pub mod time;
pub mod timing;

pub use apply::Refusal;
pub use apply::{Applied, DrillBlock, Effect};
pub use certificates::{CertificateSerial, Withdrawal};
pub use command::{Command, NewVerdict, Proposal};
pub use drill::{DrillOutcome, DrillRecord, DrillStop, RunningDrill};
pub use errand::{Errand, ErrandEnd};
pub use event::Event;
pub use failures::{FailedOwners, LostLife};
pub use faults::{Fault, Faults};
pub use format::Format;
pub use holder::{Holder, Role};
pub use ids::{
    CertificateName, ClusterName, DrillId, Epoch, ErrandId, FloatingIpName, Generation, HardwareAddress,
    Incarnation, InterfaceName, NameError, NodeId, NodeName, OperationId, PersonName, RequestId, Revision,
    RoomKey, RouteName, SiteName, Token, UpstreamName,
};
pub use ledger::Ledger;
pub use move_request::{MoveKind, MoveRequest, MoveTarget};
pub use operation::{
    Fence, Operation, OperationKind, Outcome, Reason, SafetyRule, Step, StepRecord, StepResult,
};
pub use owner::Owner;
pub use redis::{
    RedisCommand, RedisLife, RedisLoss, RedisMode, RedisMove, RedisPrimary, RedisState, RedisSwitch,
};
pub use spec::ClusterSpec;
pub use state::{EarlierSpec, Pin, State, Verdict};
pub use ticket_keys::{TicketKey, TicketSecret};
pub use time::{BootTime, WallTime};
pub use timing::{LeaseBound, Profile, Timing};

#[cfg(test)]
mod arbitrary;
#[cfg(test)]
mod samples;
