//! Provider calls.

use super::fields::{read_nanos, required_token, write_nanos, write_token};
use super::{DecodeError, wire};
use crate::ids::{Incarnation, NodeId, ProviderCallId};
use crate::state::provider_call::ProviderCall;
use crate::time::WallTime;

pub(super) fn write(call: &ProviderCall) -> wire::SnapshotErrand {
    wire::SnapshotErrand {
        id: call.id.0,
        by: call.by.0,
        incarnation: call.incarnation.0,
        token: Some(write_token(call.token)),
        to: call.to.0,
        within_ns: write_nanos(call.timeout),
        since_ms: call.since.0,
        recalled: call.recalled,
    }
}

pub(super) fn read(call: wire::SnapshotErrand) -> Result<ProviderCall, DecodeError> {
    Ok(ProviderCall {
        id: ProviderCallId(call.id),
        by: NodeId(call.by),
        incarnation: Incarnation(call.incarnation),
        token: required_token(call.token)?,
        to: NodeId(call.to),
        timeout: read_nanos(call.within_ns),
        since: WallTime(call.since_ms),
        recalled: call.recalled,
    })
}
