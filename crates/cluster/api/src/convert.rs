//! Conversions between model types and wire types.

mod event;
mod exclusions;
mod failover_stats;
mod names;
mod records;
mod state;

pub use event::{event, event_to_pb, redis_loss};
pub use failover_stats::failover_stats_to_pb;
pub use names::{
    drill_outcome, drill_outcome_to_pb, fence, fence_to_pb, kind, kind_to_pb, outcome,
    outcome_to_pb, provider_call_outcome, provider_call_outcome_to_pb, reason, reason_to_pb,
    result, result_to_pb, step, step_to_pb, verdict, verdict_to_pb, way, way_to_pb,
};
pub use records::{
    availability_to_pb, headline_to_pb, outage_to_pb, problems_to_pb, quorum_loss_to_pb, trial,
};
pub use state::{
    drill_record_to_pb, drill_with_report_to_pb, operation_to_pb, owner_to_pb, running_drill_to_pb,
    specs_to_pb, state_to_pb, token, token_to_pb,
};

/// Error for a message that this client cannot interpret, because it is newer or malformed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the response has a value that this program does not know ({0}): the program may be older \
     than the cluster"
)]
pub struct UnknownWireValue(pub &'static str);
