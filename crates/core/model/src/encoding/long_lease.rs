//! Long leases, and their changes.

use super::fields::{
    read_name, read_nanos, read_token, required, required_token, write_name, write_nanos,
    write_token,
};
use super::wire::change_long_lease::Change;
use super::{DecodeError, wire};
use crate::command::Command;
use crate::ids::{FloatingIpName, NodeId, Revision};
use crate::state::long_lease::{LongLease, LongLeaseChange, LongLeaseEnding};
use std::collections::BTreeSet;

pub(super) fn write_nodes(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

pub(super) fn read_nodes(nodes: Vec<u64>) -> BTreeSet<NodeId> {
    nodes.into_iter().map(NodeId).collect()
}

pub(super) fn write_change(ip: &FloatingIpName, change: &LongLeaseChange) -> wire::ChangeLongLease {
    let change = match change {
        LongLeaseChange::Grant { token, keepers } => Change::Grant(wire::GrantLongLease {
            token: Some(write_token(*token)),
            keepers: write_nodes(keepers),
        }),
        LongLeaseChange::CountDown { id, left } => Change::CountDown(wire::CountDownLongLease {
            id: id.0,
            left_ns: write_nanos(*left),
        }),
        LongLeaseChange::Forget { id } => Change::Forget(id.0),
        LongLeaseChange::Assume { holders, left } => Change::Assume(wire::AssumeLongLease {
            holders: write_nodes(holders),
            left_ns: write_nanos(*left),
        }),
    };
    wire::ChangeLongLease {
        ip: write_name(ip),
        change: Some(change),
    }
}

pub(super) fn read_change(message: wire::ChangeLongLease) -> Result<Command, DecodeError> {
    let change = match required(message.change, "change")? {
        Change::Grant(grant) => LongLeaseChange::Grant {
            token: required_token(grant.token)?,
            keepers: read_nodes(grant.keepers),
        },
        Change::CountDown(count_down) => LongLeaseChange::CountDown {
            id: Revision(count_down.id),
            left: read_nanos(count_down.left_ns),
        },
        Change::Forget(id) => LongLeaseChange::Forget { id: Revision(id) },
        Change::Assume(assume) => LongLeaseChange::Assume {
            holders: read_nodes(assume.holders),
            left: read_nanos(assume.left_ns),
        },
    };
    Ok(Command::ChangeLongLease {
        ip: read_name(message.ip, "ip")?,
        change,
    })
}

pub(super) fn write((ip, lease): (&FloatingIpName, &LongLease)) -> wire::SnapshotLongLease {
    wire::SnapshotLongLease {
        ip: write_name(ip),
        id: lease.id.0,
        holders: write_nodes(&lease.holders),
        token: lease.token.map(write_token),
        keepers: write_nodes(&lease.keepers),
        ending_since: lease.ending.map(|ending| ending.since.0),
        left_ns: lease.ending.map_or(0, |ending| write_nanos(ending.left)),
    }
}

pub(super) fn read(
    message: wire::SnapshotLongLease,
) -> Result<(FloatingIpName, LongLease), DecodeError> {
    let lease = LongLease {
        id: Revision(message.id),
        holders: read_nodes(message.holders),
        token: message.token.map(read_token),
        keepers: read_nodes(message.keepers),
        ending: message.ending_since.map(|since| LongLeaseEnding {
            since: Revision(since),
            left: read_nanos(message.left_ns),
        }),
    };
    Ok((read_name(message.ip, "ip")?, lease))
}
