//! Encodes the round trips in a node's report.

use super::pb;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_controller::report::RoundTrip;
use twinsite_model::NodeId;

pub(super) fn round_trips_to_pb(all: &BTreeMap<NodeId, RoundTrip>) -> Vec<pb::ReportedRoundTrip> {
    let messages = all.iter().map(|(voter, round_trip)| pb::ReportedRoundTrip {
        voter: voter.0,
        median_us: match round_trip {
            RoundTrip::Takes(time) => u32::try_from(time.as_micros()).ok(),
            RoundTrip::Unanswered => None,
        },
    });
    messages.collect()
}

pub(super) fn round_trips(messages: &[pb::ReportedRoundTrip]) -> BTreeMap<NodeId, RoundTrip> {
    let all = messages.iter().map(|message| {
        let median = message.median_us.map(|us| Duration::from_micros(us.into()));
        (
            NodeId(message.voter),
            median.map_or(RoundTrip::Unanswered, RoundTrip::Takes),
        )
    });
    all.collect()
}
