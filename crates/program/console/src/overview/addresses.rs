//! Each floating IP: its owner, the external probes, and the forecast of a failover.

use super::sources::{Fact, Severity, counted, duration};
use serde::Serialize;
use twinsite_api::v1;
use twinsite_api::view::ClusterView;
use twinsite_api::view::address_or_records;

/// Lowest availability that is marked as good, in percent.
const GOOD_AVAILABILITY_MIN: f64 = 99.9;

/// The state of one floating IP.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct AddressSummary {
    pub name: String,
    pub address: String,
    /// The address's own revision, on which actions depend.
    pub revision: u64,
    pub owner_node: Option<String>,
    pub owner_site: Option<String>,
    pub owner: Fact,
    /// Whether the external probes reach the owner.
    pub served: Fact,
    pub failover: Fact,
    /// The floating IP to which it is a second entrance.
    pub joins: Option<String>,
    /// Whether it is a host's own address, which never moves.
    pub is_fixed: bool,
    /// Whether a failover by an operator has a target.
    pub has_able_standby: bool,
    /// The share of the last 30 days in which the address was served.
    pub availability: Option<Fact>,
    /// The target of the running move.
    pub moving: Option<String>,
    /// The result of each candidate's rehearsal.
    pub rehearsals: Vec<Fact>,
    /// The address of its spare, and where that is.
    pub spare: Option<String>,
    /// The numbers of proved, failed and untested parts of a client's path; `None` without a leader.
    pub proof_counts: Option<String>,
    /// Each of those parts, at each candidate.
    pub proofs: Vec<Fact>,
}

pub(super) fn summaries(view: &ClusterView<'_>, now_ms: u64) -> Vec<AddressSummary> {
    let summary = |ip: &v1::FloatingIpState| AddressSummary {
        name: ip.name.clone(),
        address: address_or_records(&ip.address, &ip.records),
        revision: ip.revision,
        owner_node: ip.owner.as_ref().map(|owner| owner.node_name.clone()),
        owner_site: ip.owner.as_ref().map(|owner| owner.site.clone()),
        owner: owner(view, ip, now_ms),
        served: served(view, ip),
        failover: failover(view, ip),
        joins: (!ip.joins.is_empty()).then(|| ip.joins.clone()),
        is_fixed: ip.fixed,
        spare: ip.spare.as_ref().map(|spare| {
            format!(
                "{} {}",
                address_or_records(&spare.address, &spare.records),
                spare.place()
            )
        }),
        rehearsals: ip
            .spare
            .iter()
            .flat_map(|spare| &spare.rehearsals)
            .map(|it| rehearsal(it, now_ms))
            .collect(),
        proof_counts: proof_counts(view.proofs(&ip.name)),
        proofs: view.proofs(&ip.name).iter().map(proof).collect(),
        has_able_standby: view.has_able_standby(ip),
        availability: ip.availability.as_ref().map(availability),
        moving: ip
            .operation
            .as_ref()
            .map(|operation| operation.target_name.clone()),
    };
    view.state.floating_ips.iter().map(summary).collect()
}

fn proof_counts(proofs: &[v1::Proof]) -> Option<String> {
    let proved = proofs.iter().filter(|it| it.is_proved()).count();
    let failed = proofs.iter().filter(|it| it.has_failed()).count();
    let untested = proofs.len() - proved - failed;
    (!proofs.is_empty()).then(|| format!("{proved} proved, {failed} failed, {untested} untested"))
}

fn proof(proof: &v1::Proof) -> Fact {
    let severity = if proof.is_proved() {
        Severity::Good
    } else if proof.has_failed() {
        Severity::Warning
    } else {
        Severity::Unknown
    };
    severity.of(format!("{}: {}", proof.finding, proof.text()))
}

fn rehearsal(rehearsal: &v1::Rehearsal, now_ms: u64) -> Fact {
    let severity = if !rehearsal.failure.is_empty() {
        Severity::Warning
    } else if rehearsal.passed_ms.is_some() {
        Severity::Good
    } else {
        Severity::Unknown
    };
    severity.of(rehearsal.text(|at| duration(now_ms.saturating_sub(at))))
}

fn availability(availability: &v1::Availability) -> Fact {
    let severity = if availability.percent() >= GOOD_AVAILABILITY_MIN {
        Severity::Good
    } else {
        Severity::Warning
    };
    severity.of(availability.text())
}

fn owner(view: &ClusterView<'_>, ip: &v1::FloatingIpState, now_ms: u64) -> Fact {
    let Some(owner) = &ip.owner else {
        return Severity::Critical.of("No owner");
    };

    let place = format!("{} at {}", owner.node_name, owner.site);
    if !view.is_up(owner.node) {
        Severity::Critical.of(format!("{place}, which does not respond"))
    } else if view.newest.has_quorum {
        Severity::Good.of(format!(
            "{place}, for {}",
            duration(now_ms.saturating_sub(owner.since_ms))
        ))
    } else {
        Severity::Unknown.of(format!("{place}, when there last was a quorum"))
    }
}

fn served(view: &ClusterView<'_>, ip: &v1::FloatingIpState) -> Fact {
    if let Some(closure) = &ip.closure {
        return Severity::Warning.of(format!("Closed: {}", closure.why));
    }
    if view.leader.is_none() {
        return if view
            .problems()
            .iter()
            .any(|problem| problem.unserved.contains(&ip.name))
        {
            Severity::Critical.of("No: there is no quorum")
        } else {
            Severity::Unknown.of("Unknown without the leader")
        };
    }

    let truth = view.truth(&ip.name);
    let probes = truth.map_or(&[][..], |truth| &truth.outside);
    let owner = ip.owner.as_ref().map(|owner| owner.node);
    if let Some(unable) = truth.and_then(|truth| {
        truth
            .unable
            .iter()
            .find(|unable| Some(unable.node) == owner)
    }) {
        let line = format!("No: {}", unable.why);
        return Severity::Critical.of(view.without_known_reason(&line));
    }

    if truth.is_some_and(|truth| truth.lacks_certificate) {
        return Severity::Critical.of("Not by HTTPS: there is no certificate");
    }

    let is_dead_route =
        |it: &&v1::Outage| it.floating_ip == ip.name && it.route.is_some() && it.ended_ms == 0;
    if let Some(outage) = view.state.outages.iter().find(is_dead_route)
        && view.running_outage(&ip.name).is_none()
    {
        return Severity::Warning.of(format!("In part: {} is down", outage.subject()));
    }

    let reached = probes
        .iter()
        .filter(|probe| probe.node.is_some() && probe.node == owner)
        .count();
    let Some(miss) = probes
        .iter()
        .find(|probe| probe.node.is_none() || probe.node != owner)
    else {
        return match (reached, owner) {
            (_, None) => Severity::Critical.of("No: the address has no owner"),
            (0, _) => Severity::Unknown.of("No node has probed it yet"),
            _ => Severity::Good.of(format!("Yes, seen by {}", counted(reached, "node"))),
        };
    };

    let result = if miss.node.is_some() {
        format!("reaches {}", miss.node_name)
    } else {
        format!("gets: {}", miss.silent)
    };
    if reached == 0 {
        Severity::Critical.of(format!("No: {} {result}", miss.asked_by))
    } else {
        Severity::Good.of(format!(
            "Yes, seen by {reached} of {} nodes; {} {result}",
            probes.len(),
            miss.asked_by
        ))
    }
}

fn failover(view: &ClusterView<'_>, ip: &v1::FloatingIpState) -> Fact {
    if let Some(site) = view.shared_site(ip) {
        return Severity::Warning.of(format!(
            "Both entrances are at {site}, so its loss takes both"
        ));
    }

    if ip.fixed {
        return Severity::Good.of(format!("It never moves; its clients can take {}", ip.joins));
    }

    if !view.newest.has_quorum {
        return Severity::Critical.of("Not possible without a quorum");
    }
    if ip.operation.is_some() {
        return Severity::Warning.of("A move is in progress");
    }

    match view.leader.and(view.forecast(&ip.name)) {
        None => Severity::Unknown.of("Unknown without the leader"),
        Some(forecast) if !forecast.possible() && view.state.pause.is_some() => {
            Severity::Warning.of("Not automatic during the pause")
        }
        Some(forecast) if !forecast.possible() => {
            Severity::Warning.of(format!("Not possible: {}", view.why_no_failover(forecast)))
        }
        Some(forecast) => Severity::Good.of(format!(
            "Possible, to {}: about {} after a crash, {} after silence",
            forecast.target_name,
            duration(forecast.after_crash_ms),
            duration(forecast.after_silence_ms)
        )),
    }
}
