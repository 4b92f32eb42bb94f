//! Encodes the round trips and the links in a node's report.

use super::pb;
use std::collections::BTreeMap;
use std::time::Duration;
use twinsite_controller::report::{LinkView, RoundTrip};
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

pub(super) fn links_to_pb(all: &BTreeMap<NodeId, LinkView>) -> Vec<pb::ReportedLink> {
    let messages = all.iter().map(|(voter, link)| pb::ReportedLink {
        voter: voter.0,
        answered_age_ms: link
            .answered_age
            .and_then(|age| u64::try_from(age.as_millis()).ok()),
        unsteady: link.is_unsteady,
        loses_large_packets: link.loses_large_packets,
        closed: link.is_closed,
        lacks_calls: link.lacks_calls,
    });
    messages.collect()
}

pub(super) fn links(messages: &[pb::ReportedLink]) -> BTreeMap<NodeId, LinkView> {
    let all = messages.iter().map(|message| {
        let link = LinkView {
            answered_age: message.answered_age_ms.map(Duration::from_millis),
            is_unsteady: message.unsteady,
            loses_large_packets: message.loses_large_packets,
            is_closed: message.closed,
            lacks_calls: message.lacks_calls,
        };
        (NodeId(message.voter), link)
    });
    all.collect()
}
