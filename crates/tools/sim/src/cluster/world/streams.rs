//! TCP connections that lose packets. A lost message arrives late, and holds back all later ones of
//! its connection.
//!
//! Each loss costs a whole retransmission timeout. A real kernel is quicker if a later packet
//! reveals the loss.

use crate::clock::{MS, TrueTime};
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_consensus::{ConnectionRing, RaftTrafficClass};
use twinsite_model::NodeId;

/// The least time by which the first retransmission timeout exceeds the round trip. Each further
/// loss doubles the timeout.
const TIMEOUT_MIN: TrueTime = 200 * MS;

/// The kinds of calls that have connections of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Raft(RaftTrafficClass),
    /// Renewals, releases, permits and pings.
    Urgent,
    Ordinary,
}

/// One connection from a client to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stream {
    pub(crate) client: NodeId,
    pub(crate) server: NodeId,
    pub(crate) lane: Lane,
    pub(crate) index: usize,
}

/// All connections.
#[derive(Default)]
pub(crate) struct Streams {
    /// Lost packets per thousand.
    lost: u32,
    /// Whether urgent calls change to another connection.
    has_rings: bool,
    rings: BTreeMap<(NodeId, NodeId, Lane), ConnectionRing<Duration>>,
    /// Time at which the last message of each connection and sender arrives.
    arrivals: BTreeMap<(Stream, NodeId), TrueTime>,
}

impl Streams {
    pub(crate) fn new(lost: u32, has_rings: bool) -> Self {
        Self {
            lost,
            has_rings,
            ..Self::default()
        }
    }

    /// Returns the index of the connection for a call.
    pub(crate) fn choose(&mut self, call: (NodeId, NodeId, Lane), now: TrueTime) -> usize {
        let is_ring =
            self.has_rings && matches!(call.2, Lane::Urgent | Lane::Raft(RaftTrafficClass::Urgent));
        if is_ring {
            self.rings
                .entry(call)
                .or_default()
                .choose(Duration::from_nanos(now))
        } else {
            0
        }
    }

    pub(crate) fn record_response(&mut self, stream: Stream) {
        if let Some(ring) = self
            .rings
            .get_mut(&(stream.client, stream.server, stream.lane))
        {
            ring.record_response(stream.index);
        }
    }

    /// Returns the time that a message needs, if one packet needs `delay`.
    pub(crate) fn time_of(
        &mut self,
        way: (Stream, NodeId),
        (now, delay): (TrueTime, TrueTime),
        random: &mut fastrand::Rng,
    ) -> TrueTime {
        let mut sent = now;
        let mut timeout = TIMEOUT_MIN + 2 * delay;
        while random.u32(..1_000) < self.lost {
            sent += timeout;
            timeout *= 2;
        }
        let arrival = self.arrivals.entry(way).or_default();
        *arrival = (sent + delay).max(*arrival);
        *arrival - now
    }
}
