//! Scalar values: names, tokens, addresses, keys and enums.

use super::{DecodeError, wire};
use crate::drill::DrillOutcome;
use crate::ids::{NameError, RoomKey, Token};
use crate::operation::{Fence, OperationKind, Outcome, Reason, SafetyRule, Step, StepResult};
use crate::redis::RedisMode;
use crate::state::Verdict;
use crate::state::provider_call::ProviderCallOutcome;
use crate::state::ticket_keys::TicketSecret;
use crate::state::trial::TrialOutcome;
use std::net::IpAddr;
use std::time::Duration;

pub(super) fn required<T>(value: Option<T>, field: &'static str) -> Result<T, DecodeError> {
    value.ok_or(DecodeError::Missing { field })
}

pub(super) fn read_name<N: TryFrom<String, Error = NameError>>(
    text: String,
    field: &'static str,
) -> Result<N, DecodeError> {
    N::try_from(text).map_err(|error| DecodeError::invalid(field, error))
}

/// Returns the name as an owned string for the message.
pub(super) fn write_name(name: &(impl ToString + ?Sized)) -> String {
    name.to_string()
}

pub(super) fn write_token(token: Token) -> wire::LogToken {
    wire::LogToken {
        generation: token.generation.0,
        epoch: token.epoch.0,
    }
}

pub(super) fn read_token(token: wire::LogToken) -> Token {
    Token::new(token.generation, token.epoch)
}

pub(super) fn required_token(token: Option<wire::LogToken>) -> Result<Token, DecodeError> {
    required(token, "token").map(read_token)
}

/// Converts to nanoseconds, saturating at 584 years.
pub(super) fn write_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(super) const fn read_nanos(nanos: u64) -> Duration {
    Duration::from_nanos(nanos)
}

pub(super) fn write_address(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

pub(super) fn read_address(bytes: &[u8]) -> Result<IpAddr, DecodeError> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Ok(IpAddr::from(v4));
    }
    let v6 = <[u8; 16]>::try_from(bytes);
    v6.map(IpAddr::from)
        .map_err(|_| DecodeError::invalid("address", "it must have 4 or 16 bytes"))
}

pub(super) fn write_room(room: &RoomKey) -> Vec<u8> {
    room.0.to_vec()
}

pub(super) fn read_room(bytes: &[u8]) -> Result<RoomKey, DecodeError> {
    let key = <[u8; 16]>::try_from(bytes);
    key.map(RoomKey)
        .map_err(|_| DecodeError::invalid("room", "it must have 16 bytes"))
}

pub(super) fn read_secret(bytes: &[u8]) -> Result<TicketSecret, DecodeError> {
    let secret = <[u8; 32]>::try_from(bytes);
    secret
        .map(TicketSecret::new)
        .map_err(|_| DecodeError::invalid("secret", "it must have 32 bytes"))
}

/// An enum with a wire number for each variant.
pub(super) trait WireEnum: Sized {
    fn write(self) -> i32;

    /// Returns `None` for the unspecified value.
    fn read(number: i32) -> Result<Option<Self>, DecodeError>;

    fn read_required(number: i32, field: &'static str) -> Result<Self, DecodeError> {
        required(Self::read(number)?, field)
    }
}

macro_rules! choice {
    ($model:ident, $wire:ident, [$($variant:ident),+ $(,)?]) => {
        impl WireEnum for $model {
            fn write(self) -> i32 {
                match self {
                    $(Self::$variant => wire::$wire::$variant as i32,)+
                }
            }

            fn read(number: i32) -> Result<Option<Self>, DecodeError> {
                match wire::$wire::try_from(number) {
                    Ok(wire::$wire::Unspecified) => Ok(None),
                    $(Ok(wire::$wire::$variant) => Ok(Some(Self::$variant)),)+
                    Err(_) => Err(DecodeError::newer(format!("{} {number}", stringify!($model)))),
                }
            }
        }
    };
}

choice!(Verdict, LogVerdict, [Unknown, Healthy, Unhealthy, Draining]);
choice!(
    OperationKind,
    LogOperationKind,
    [Placement, Failover, Switchover, Failback, Forced]
);
choice!(
    Reason,
    LogReason,
    [
        NoOwner,
        OwnerReleased,
        OwnerSilent,
        OwnerRestarted,
        SiteUnhealthy,
        OwnerIneligible,
        Operator,
        Preference,
        Recovery,
        OwnerStopped,
        Reconfigured,
        Unreachable,
        OperatorClose,
        Rehearsal,
    ]
);
choice!(
    Step,
    LogStep,
    [Decide, Drain, Fence, Move, Observe, Announce, Verify]
);
choice!(StepResult, LogStepResult, [Done, Skipped, TimedOut]);
choice!(Fence, LogFence, [NoOwner, Released, LeaseEnded, Attested]);
choice!(
    SafetyRule,
    LogSafetyRule,
    [
        TargetHealthy,
        TargetReachesStore,
        TargetReady,
        NotPaused,
        BreakerClosed,
        ProviderReady
    ]
);
choice!(
    ProviderCallOutcome,
    LogErrandEnd,
    [Accepted, Refused, Unanswered, NotMade, WaitedOut]
);
choice!(
    DrillOutcome,
    LogDrillOutcome,
    [Passed, Failed, Aborted, Abandoned]
);
choice!(
    TrialOutcome,
    LogTrialOutcome,
    [Kept, Undone, Failed, Superseded]
);
choice!(RedisMode, LogRedisMode, [Paired, Solo, Followed]);
choice!(Outcome, LogOutcome, [Verified, Unverified, Aborted]);

pub(super) fn write_choices<C: WireEnum + Copy>(choices: &[C]) -> Vec<i32> {
    choices.iter().map(|choice| choice.write()).collect()
}

pub(super) fn read_choices<C: WireEnum>(
    numbers: &[i32],
    field: &'static str,
) -> Result<Vec<C>, DecodeError> {
    numbers
        .iter()
        .map(|number| C::read_required(*number, field))
        .collect()
}
