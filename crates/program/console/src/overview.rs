//! The facts that the page and the terminal show, derived from the nodes' responses. This module has no I/O.

mod addresses;
mod problems;
mod sites;
mod sources;
#[cfg(test)]
mod tests;
mod timeline;

pub(crate) use addresses::AddressSummary;
pub(crate) use problems::Problem;
pub(crate) use sites::{Site, SiteLink};
pub(crate) use sources::{EventLine, Fact, NodeView, Observations, Severity, counted, duration};
pub(crate) use timeline::{DrillSummary, TimelineEntry};

use serde::Serialize;
use sources::Sources;

/// The state of a cluster at one moment.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Overview {
    /// The cluster's name; empty if no node responds.
    pub(crate) cluster: String,
    /// Whether a node knows of a quorum.
    pub has_quorum: bool,
    /// Whether any node responds.
    pub is_reachable: bool,
    pub(crate) revision: u64,
    pub(crate) now_ms: u64,
    /// The most important fact.
    pub(crate) headline: Fact,
    pub(crate) quorum: Fact,
    pub(crate) is_paused: bool,
    pub(crate) addresses: Vec<AddressSummary>,
    pub(crate) problems: Vec<Problem>,
    pub(crate) sites: Vec<Site>,
    pub(crate) links: Vec<SiteLink>,
    pub(crate) redis: Vec<Fact>,
    pub(crate) certificates: Vec<Fact>,
    pub(crate) timeline: Vec<TimelineEntry>,
    pub(crate) drills: Vec<DrillSummary>,
    pub(crate) events: Vec<EventLine>,
}

impl Overview {
    pub(crate) fn of(observations: &Observations, now_ms: u64) -> Self {
        let events = observations.events.iter().cloned().collect();
        let Some(sources) = Sources::of(observations, now_ms) else {
            let (headline, quorum) =
                (Severity::Critical.of("No node responds"), Severity::Unknown.of("Quorum unknown"));
            let problems = vec![problems::unreachable(observations)];
            return Self { now_ms, headline, quorum, problems, events, ..Self::default() };
        };
        let (addresses, problems) = (addresses::summaries(&sources), problems::all(&sources));
        Self {
            cluster: sources.state.cluster.clone(),
            has_quorum: sources.newest.has_quorum,
            is_reachable: true,
            revision: sources.state.revision,
            now_ms,
            headline: headline(&sources),
            quorum: sources.quorum(),
            is_paused: sources.state.pause.is_some(),
            addresses,
            problems,
            sites: sites::sites(&sources),
            links: sites::links(&sources),
            redis: sites::redis(&sources),
            certificates: sites::certificates(observations, now_ms),
            timeline: timeline::entries(&sources),
            drills: timeline::drills(sources.state),
            events,
        }
    }
}

/// Returns the headline of the leader. Without one, any node knows whether there is a quorum.
fn headline(sources: &Sources<'_>) -> Fact {
    let of_follower = || sources.newest.health.as_ref().filter(|_| !sources.newest.has_quorum);
    match sources.leader_health().or_else(of_follower).and_then(|health| health.headline.as_ref()) {
        Some(headline) => Severity::from(headline.severity()).of(&headline.text),
        None => Severity::Unknown.of("No leader confirms the service now"),
    }
}
