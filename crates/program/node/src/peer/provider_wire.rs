//! Converts routings and request logs to and from protobuf.

use super::pb;
use super::wire::{LIST_MAX, MalformedMessage, bounded, nanos};
use std::time::Duration;
use twinsite_controller::RoutingView;
use twinsite_model::{NodeId, ProviderCallId, RequestLog, RequestSlot, WallTime};

pub(super) fn routing_to_pb(view: RoutingView) -> pb::ReportedRouting {
    pb::ReportedRouting {
        to: view.to.map(|node| node.0),
        busy: view.busy,
        after: view.after.0,
        by: view.by.0,
        age_ns: nanos(view.age),
        lifetime_ns: nanos(view.lifetime),
        ttl_s: u32::try_from(view.ttl.as_secs()).unwrap_or(u32::MAX),
    }
}

pub(super) fn routing(message: pb::ReportedRouting) -> RoutingView {
    RoutingView {
        to: message.to.map(NodeId),
        busy: message.busy,
        after: ProviderCallId(message.after),
        by: NodeId(message.by),
        age: Duration::from_nanos(message.age_ns),
        ttl: Duration::from_secs(message.ttl_s.into()),
        lifetime: Duration::from_nanos(message.lifetime_ns),
    }
}

pub(super) fn requests_to_pb(log: RequestLog) -> pb::ProviderRequests {
    let count = |(
        RequestSlot {
            budget,
            expires,
            sender,
        },
        count,
    )| pb::ProviderRequestCount {
        budget,
        sender,
        expires_ms: expires.0,
        count,
    };

    let mut message = pb::ProviderRequests {
        counts: log.counts.into_iter().map(count).collect(),
        ..Default::default()
    };
    message.pauses_ms.extend(
        log.pauses
            .into_iter()
            .map(|(budget, until)| (budget, until.0)),
    );
    message
}

pub(super) fn requests(
    message: Option<pb::ProviderRequests>,
) -> Result<RequestLog, MalformedMessage> {
    let message = message.unwrap_or_default();
    let mut log = RequestLog::default();
    if message.counts.len().max(message.pauses_ms.len()) > LIST_MAX {
        return Err(MalformedMessage("a list is too long"));
    }

    for entry in message.counts {
        let slot = RequestSlot {
            budget: bounded(&entry.budget),
            expires: WallTime(entry.expires_ms),
            sender: entry.sender,
        };
        log.counts.insert(slot, entry.count);
    }

    for (budget, until) in message.pauses_ms {
        log.pause(&bounded(&budget), WallTime(until));
    }
    Ok(log)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routings_and_request_logs_survive_the_wire() {
        let view = RoutingView {
            to: Some(NodeId(2)),
            busy: true,
            after: ProviderCallId(7),
            by: NodeId(3),
            age: Duration::from_secs(4),
            ttl: Duration::from_secs(60),
            lifetime: Duration::from_secs(10),
        };
        assert_eq!(routing(routing_to_pb(view.clone())), view);

        let mut log = RequestLog::default();
        log.record("ovh AK", 5, Duration::from_mins(1), WallTime(1_000));
        log.pause("ovh AK", WallTime(9_000));
        assert_eq!(requests(Some(requests_to_pb(log.clone()))).unwrap(), log);
    }
}
