#![doc = include_str!("../OVERVIEW.md")]

pub mod acme;
pub mod apply;
pub mod certificates;
pub mod command;
pub mod dial;
mod disabled_rules;
pub mod drill;
pub mod encoding;
pub mod event;
mod format;
pub mod ids;
pub mod operation;
pub mod principal;
pub mod redis;
pub mod rendezvous;
mod request;
pub mod schema;
pub mod spec;
pub mod state;
pub mod time;
pub mod timing;
pub mod transit;

pub use apply::Refusal;
pub use apply::{ApplyResult, DrillBlock, Effect};
pub use certificates::exclusions::{Credential, Exclusion, Exclusions};
pub use certificates::{CertificateSerial, Withdrawal};
pub use command::{Command, NewVerdict, Proposal, node_as_author};
pub use disabled_rules::DisabledRule;
pub use drill::{DrillOutcome, DrillRecord, DrillStop, RunningDrill};
pub use event::Event;
pub use format::Format;
pub use ids::{
    CertificateName, ClusterName, DrillId, Epoch, FloatingIpName, Generation, HardwareAddress,
    Incarnation, InterfaceName, NameError, NodeId, NodeName, OperationId, PersonName, PrimaryToken,
    ProviderCallId, Revision, RoomKey, RouteName, SessionToken, SiteName, Token, UpstreamName,
};
pub use operation::{
    Fence, Operation, OperationKind, Outcome, Reason, SafetyRule, Step, StepRecord, StepResult,
};
pub use principal::{Principal, Role};
pub use redis::{
    BarrierReplica, BarrierStall, BarrierTerms, RedisBarrier, RedisCommand, RedisIncarnation,
    RedisLoss, RedisMode, RedisMove, RedisPrimary, RedisState, RedisSwitch, RedisSwitchKind,
    ReplicaStage,
};
pub use request::move_request::{MoveKind, MoveRequest, MoveTarget};
pub use request::{CallDigest, Precondition, RequestId, StateObject};
pub use spec::ClusterSpec;
pub use state::failover_stats::FailoverStats;
pub use state::failures::{FailedOwners, LostIncarnation};
pub use state::long_lease::{LONG_LEASE, LongLease, LongLeaseChange, LongLeaseEnding};
pub use state::move_result::MoveResult;
pub use state::outage::{Availability, Outage, OutageLog, RouteId};
pub use state::own_probes::OwnProbes;
pub use state::owner::Owner;
pub use state::provider_call::{ProviderCall, ProviderCallOutcome};
pub use state::request_log::{RequestLog, RequestSlot};
pub use state::shared_map::SharedMap;
pub use state::ticket_keys::{TicketKey, TicketSecret};
pub use state::trial::{Trial, TrialOutcome};
pub use state::upstream_index::UpstreamIndex;
pub use state::{EarlierSpec, Pin, State, Verdict};
pub use time::{BootTime, WallTime};
pub use timing::{LeaseBound, Profile, Timing};

#[cfg(test)]
mod arbitrary;
#[cfg(test)]
mod samples;
