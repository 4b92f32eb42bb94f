//! The facts that the page and the terminal show, derived from the nodes' responses. This module
//! has no I/O.

mod addresses;
mod problems;
mod runbook;
mod sites;
mod sources;
#[cfg(test)]
mod tests;
mod timeline;
mod traffic;

pub(crate) use addresses::AddressSummary;
pub(crate) use problems::Problem;
pub(crate) use sites::{Site, SiteLink};
pub(crate) use sources::{EventLine, Fact, Observations, Severity, counted, duration};
pub(crate) use timeline::{DrillSummary, TimelineEntry};

use serde::Serialize;
use traffic::Traffic;
use twinsite_api::view::ClusterView;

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
    /// Whether the service has media, and so rooms.
    pub(crate) has_media: bool,
    pub(crate) traffic: Traffic,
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
        let Some(view) = ClusterView::of(observations.nodes.values().flatten()) else {
            let headline = Severity::Critical.of("No node responds");
            let quorum = Severity::Unknown.of("Quorum unknown");
            let problems = vec![problems::unreachable(observations)];
            return Self {
                now_ms,
                headline,
                quorum,
                problems,
                events,
                ..Self::default()
            };
        };

        let addresses = addresses::summaries(&view, now_ms);
        let problems = problems::all(&view, now_ms);
        Self {
            cluster: view.state.cluster.clone(),
            has_quorum: view.newest.has_quorum,
            is_reachable: true,
            revision: view.state.revision,
            now_ms,
            headline: headline(&view),
            quorum: sources::quorum(&view),
            is_paused: view.state.pause.is_some(),
            has_media: !view.state.without_media,
            traffic: Traffic::of(observations.traffic.values(), now_ms),
            addresses,
            problems,
            sites: sites::sites(&view),
            links: sites::links(&view),
            redis: sites::redis(&view),
            certificates: sites::certificates(observations, now_ms),
            timeline: timeline::entries(&view, now_ms),
            drills: timeline::drills(view.state),
            events,
        }
    }

    /// Adds the last state that a node has sent to the overview of an unreachable cluster.
    pub(crate) fn with_last_state(self, mut last: Self) -> Self {
        let age = duration(self.now_ms.saturating_sub(last.now_ms));
        let of_addresses = last
            .addresses
            .iter_mut()
            .flat_map(|it| [&mut it.owner, &mut it.served, &mut it.failover]);
        let of_sites = last.sites.iter_mut().flat_map(|site| {
            site.nodes
                .iter_mut()
                .map(|it| &mut it.status)
                .chain(site.upstreams.iter_mut().map(|it| &mut it.status))
        });

        for fact in of_addresses
            .chain(of_sites)
            .chain(last.links.iter_mut().map(|it| &mut it.status))
            .chain(&mut last.redis)
        {
            fact.severity = Severity::Unknown;
        }

        let headline =
            Severity::Critical.of(format!("No node responds. This is the state of {age} ago"));
        let Self {
            now_ms,
            quorum,
            problems,
            events,
            ..
        } = self;

        Self {
            has_quorum: false,
            is_reachable: false,
            now_ms,
            headline,
            quorum,
            problems,
            events,
            ..last
        }
    }
}

/// Returns the headline of the leader. Without one, any node knows whether there is a quorum.
fn headline(view: &ClusterView<'_>) -> Fact {
    let of_follower = || {
        if view.newest.has_quorum {
            None
        } else {
            view.newest.health.as_ref()
        }
    };
    match view
        .leader_health()
        .or_else(of_follower)
        .and_then(|health| health.headline.as_ref())
    {
        Some(headline) => Severity::from(headline.severity()).of(&headline.text),
        None => Severity::Unknown.of("No leader confirms the service now"),
    }
}
