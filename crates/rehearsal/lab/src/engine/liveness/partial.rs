//! The liveness rule for partial faults of the owner's network. Such an owner may still answer
//! small requests, so the rule judges large downloads.

use super::{Bounds, Conditions, History, answering_node, could_serve};
use crate::layout::Layout;
use std::time::Duration;
use twinsite_drill::audit::violation::LivenessViolation;
use twinsite_drill::measure::ResponseRecord;
use twinsite_drill::measure::condition::NodeCondition;
use twinsite_drill::measure::hosts::Period;
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_model::NodeName;
use twinsite_model::spec::NodeKind;

/// Time until clients are served again after the owner has lost its carrier.
const CARRIER_LIMIT: Duration = Duration::from_secs(3);
/// Time beyond the detection time for all other faults: the probes' own timeouts, and the move.
const MOVE_LIMIT: Duration = Duration::from_secs(6);

/// Returns the worst of the `failing` periods that a fault of the owner caused, and that a standby
/// should have ended sooner.
///
/// `provider` returns the delay that the provider of a routed address caused in a period.
pub fn unserved_after_fault(
    failing: &[Period],
    answers: &[ResponseRecord],
    history: &History,
    layout: &Layout,
    bounds: &Bounds,
    provider: impl Fn(Period) -> Duration,
) -> Option<LivenessViolation> {
    let mut found = Vec::new();
    for outage in failing
        .iter()
        .filter(|outage| outage.lasts() > CARRIER_LIMIT)
    {
        let before = answers
            .iter()
            .filter(|answer| answer.floating && answer.received <= outage.from);
        let named = before.filter(|answer| answer.identity.is_some());
        let Some(owner) = named
            .max_by_key(|answer| answer.received)
            .and_then(answering_node)
        else {
            continue;
        };

        for from in history.starts_in(*outage) {
            let faults = NetworkFault::ALL
                .into_iter()
                .filter(|fault| fault.stops_service());
            let rest = Period {
                from,
                to: outage.to,
            };
            found.extend(faults.filter_map(|fault| {
                violation(rest, owner, fault, provider(rest), history, layout, bounds)
            }));
        }
    }
    found.into_iter().max_by_key(LivenessViolation::excess)
}

/// Failing probes of a routed address may lie with its provider. So the cluster waits for the
/// host's own evidence, or a minute.
const fn routed_delay(fault: NetworkFault) -> Duration {
    match fault {
        NetworkFault::NoCarrier | NetworkFault::NoDefaultRoute | NetworkFault::NoUpstreams => {
            Duration::ZERO
        }
        NetworkFault::DeadUplink => Duration::from_secs(15),
        _ => Duration::from_mins(1),
    }
}

fn violation(
    outage: Period,
    owner: &NodeName,
    fault: NetworkFault,
    provider_delay: Duration,
    history: &History,
    layout: &Layout,
    bounds: &Bounds,
) -> Option<LivenessViolation> {
    let mut allowed = match (layout.provider, fault) {
        (None, NetworkFault::NoCarrier) => CARRIER_LIMIT,
        (None, _) => bounds.detection + MOVE_LIMIT,
        (Some(_), _) => bounds.detection + MOVE_LIMIT + routed_delay(fault) + provider_delay,
    };
    let during = |allowed| history.between(outage.from, outage.from + allowed);

    // A node that fails at the same time may have been the leader.
    if during(allowed)
        .any(|now| !now.links.is_empty() || now.nodes.values().any(|node| !node.votes()))
    {
        allowed += bounds.takeover;
    }

    let conditions: Vec<_> = during(allowed).collect();
    let has_fault = |now: &&Conditions| now.faults.contains(&(owner.clone(), fault));
    if outage.lasts() <= allowed || !conditions.iter().all(has_fault) {
        return None;
    }

    let (quorum, candidate) = could_serve(&conditions, Some(owner), layout)?;
    Some(LivenessViolation {
        since: outage.from,
        lasted: outage.lasts(),
        allowed,
        quorum,
        candidate,
    })
}

/// Whether the owner has faults that only the witness can detect, while the witness cannot probe or
/// report.
pub(super) fn is_undetectable(now: &Conditions, owner: Option<&NodeName>, layout: &Layout) -> bool {
    let of_owner = now
        .faults
        .iter()
        .filter(|(node, fault)| Some(node) == owner && fault.stops_service());
    let mut of_owner = of_owner.peekable();
    let mut witnesses = layout
        .nodes
        .iter()
        .filter(|node| node.kind == NodeKind::Witness);

    of_owner.peek().is_some()
        && of_owner.all(|(_, fault)| fault.needs_routed_observer())
        && !witnesses.any(|witness| {
            now.nodes.get(&witness.name) == Some(&NodeCondition::Well)
                && now
                    .links
                    .keys()
                    .all(|(from, to)| *from != witness.site && *to != witness.site)
        })
}
