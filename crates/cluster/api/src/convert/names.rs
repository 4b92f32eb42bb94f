//! Maps each enum of the model to its wire counterpart, and back.

use super::UnknownWireValue;
use crate::v1;
use twinsite_model::state::failover_stats::MoveTrigger;
use twinsite_model::{
    DrillOutcome, Fence, OperationKind, Outcome, ProviderCallOutcome, Reason, Step, StepResult,
    Verdict,
};

macro_rules! mirror {
    (
        $(#[$meta:meta])*
        $to:ident, $from:ident, $model:ident, $wire:ident,
        { $($here:ident = $there:ident),+ $(,)? }
    ) => {
        $(#[$meta])*
        pub const fn $to(value: $model) -> v1::$wire {
            match value { $($model::$here => v1::$wire::$there,)+ }
        }

        $(#[$meta])*
        pub const fn $from(value: v1::$wire) -> Result<$model, UnknownWireValue> {
            match value {
                $(v1::$wire::$there => Ok($model::$here),)+
                v1::$wire::Unspecified => Err(UnknownWireValue(stringify!($wire))),
            }
        }
    };
}

mirror! {
    /// Converts a verdict.
    verdict_to_pb, verdict, Verdict, Verdict,
    {
        Unknown = Unknown,
        Healthy = Healthy,
        Unhealthy = Unhealthy,
        Draining = Draining,
    }
}
mirror! {
    /// Converts the kind of a move.
    kind_to_pb, kind, OperationKind, OperationKind,
    {
        Placement = Placement,
        Failover = Failover,
        Switchover = Switchover,
        Failback = Failback,
        Forced = Forced,
    }
}
mirror! {
    reason_to_pb, reason, Reason, MoveReason,
    {
        NoOwner = NoOwner,
        OwnerReleased = OwnerReleased,
        OwnerSilent = OwnerSilent,
        OwnerRestarted = OwnerRestarted,
        SiteUnhealthy = SiteUnhealthy,
        OwnerIneligible = OwnerIneligible,
        Operator = Operator,
        Preference = Preference,
        Recovery = Recovery,
        OwnerStopped = OwnerStopped,
        Reconfigured = Reconfigured,
        Unreachable = Unreachable,
        OperatorClose = OperatorClose,
        Rehearsal = Rehearsal,
    }
}
mirror! {
    /// Converts a step.
    step_to_pb, step, Step, Step,
    {
        Decide = Decide,
        Drain = Drain,
        Fence = Fence,
        Move = Move,
        Observe = Observe,
        Announce = Announce,
        Verify = Verify,
    }
}
mirror! {
    way_to_pb, way, MoveTrigger, MoveWay,
    {
        Planned = Planned,
        Released = Released,
        Silent = Silent,
        Attested = Attested,
    }
}
mirror! {
    result_to_pb, result, StepResult, StepResult, { Done = Done, Skipped = Skipped, TimedOut = TimedOut }
}
mirror! {
    provider_call_outcome_to_pb, provider_call_outcome, ProviderCallOutcome, ErrandEnd,
    {
        Accepted = Accepted,
        Refused = Refused,
        Unanswered = Unanswered,
        NotMade = NotMade,
        WaitedOut = WaitedOut,
    }
}
mirror! {
    drill_outcome_to_pb, drill_outcome, DrillOutcome, DrillOutcome,
    {
        Passed = Passed,
        Failed = Failed,
        Aborted = Aborted,
        Abandoned = Abandoned,
    }
}
mirror! {
    /// Converts the way in which an owner was fenced.
    fence_to_pb, fence, Fence, Fence,
    {
        NoOwner = NoOwner,
        Released = Released,
        LeaseEnded = Waited,
        Attested = Attested,
    }
}
mirror! {
    /// Converts the outcome of a move.
    outcome_to_pb, outcome, Outcome, Outcome,
    {
        Verified = Verified,
        Unverified = Unverified,
        Aborted = Aborted,
    }
}
