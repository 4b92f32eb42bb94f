//! The liveness rule: clients are served within a stated time while a fixed majority of voters and
//! a node that could serve the address are healthy.
//!
//! "Fixed" means the same majority and the same node for the whole time. A majority at each moment
//! is not enough, because its members may change faster than any of them can act.

mod partial;

pub use partial::unserved_after_fault;

use crate::layout::{InstanceLayout, Layout, NodeLayout};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use twinsite_drill::audit::violation::LivenessViolation;
use twinsite_drill::measure::condition::NodeCondition;
use twinsite_drill::measure::hosts::Period;
use twinsite_drill::measure::{Kind, ResponseRecord};
use twinsite_drill::scenario::network_fault::NetworkFault;
use twinsite_model::{NodeName, SiteName, Timing, UpstreamName};

/// If two samples are further apart than this, the conditions between them are unknown.
const BLIND: Duration = Duration::from_secs(1);

/// Condition of one direction between two sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkCondition {
    /// Messages are delayed, or some are lost.
    Impaired,
    /// No traffic arrives.
    Cut,
}

/// Reasons that excuse an outage. The list is complete: neither the breaker nor a verdict is an
/// excuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Excuse {
    /// The policy sets `observe_only`.
    ObserveOnly,
    /// An operator has paused automatic moves. An address that its owner released is still placed.
    Paused,
    /// An operator moves the address or has applied a specification.
    Person,
    /// The cluster was recovered by force, so it has a different majority from then on.
    Recovered,
    /// The provider of the address does not carry out its calls.
    Provider,
    /// The conditions were not sampled.
    Unknown,
}

/// Conditions of a cluster's parts at a moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Every node.
    pub nodes: BTreeMap<NodeName, NodeCondition>,
    /// Impaired or cut directions between sites, keyed by source and destination.
    pub links: BTreeMap<(SiteName, SiteName), LinkCondition>,
    /// The partial faults of the nodes' networks.
    pub faults: BTreeSet<(NodeName, NetworkFault)>,
    /// Healthy meeting instances.
    pub instances: BTreeSet<UpstreamName>,
    /// The reason that excuses an outage, if any.
    pub excuse: Option<Excuse>,
}

/// Conditions in time order.
#[derive(Debug, Clone, Default)]
pub struct History(Vec<(Period, Conditions)>);

impl History {
    /// Records the current conditions. A change happened at an unknown time since the last call, so
    /// both the old and the new conditions count for that interval.
    pub fn note(&mut self, now: Instant, conditions: Conditions) {
        let Some((period, last)) = self.0.last_mut() else {
            self.0.push((Period { from: now, to: now }, conditions));
            return;
        };

        let seen = period.to;
        if now.duration_since(seen) > BLIND {
            let unknown = Conditions {
                excuse: Some(Excuse::Unknown),
                ..Conditions::default()
            };
            self.0.push((
                Period {
                    from: seen,
                    to: now,
                },
                unknown,
            ));
            self.0.push((Period { from: now, to: now }, conditions));
            return;
        }

        period.to = now;
        if *last != conditions {
            self.0.push((
                Period {
                    from: seen,
                    to: now,
                },
                conditions,
            ));
        }
    }

    /// Whether all links were whole and a fixed majority voted for the whole period.
    pub fn has_quorum(&self, period: Period, layout: &Layout) -> bool {
        let all: Vec<_> = self.between(period.from, period.to).collect();
        let votes = |node: &&NodeLayout| {
            all.iter().all(|now| {
                now.links.is_empty() && now.nodes.get(&node.name).is_some_and(|it| it.votes())
            })
        };
        let voters = layout.nodes.iter().filter(|node| node.kind.votes());
        !all.is_empty() && 2 * voters.clone().filter(votes).count() > voters.count()
    }

    /// Returns the start of an outage, and each time at which the conditions changed during it.
    fn starts_in(&self, outage: Period) -> impl Iterator<Item = Instant> {
        let changes = self.0.iter().map(|(period, _)| period.to);
        std::iter::once(outage.from)
            .chain(changes.filter(move |at| (outage.from..outage.to).contains(at)))
    }

    /// Returns all conditions that held at some time between `from` and `to`.
    fn between(&self, from: Instant, to: Instant) -> impl Iterator<Item = &Conditions> + Clone {
        // A period that was over at `from` does not count.
        let touches =
            move |period: &Period| period.from <= to && (period.to > from || period.from >= from);
        self.0
            .iter()
            .filter(move |(period, _)| touches(period))
            .map(|(_, conditions)| conditions)
    }
}

/// Time limits for serving clients again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// Time to replace a lost owner: its fence plus the leader elections.
    takeover: Duration,
    /// Extra time if the owner is running but clients cannot reach it.
    detection: Duration,
    /// Extra time for each node that is tried first and cannot serve.
    attempt: Duration,
}

impl Bounds {
    /// Derives the bounds from these timings.
    pub fn of(timing: &Timing) -> Self {
        Self {
            takeover: timing.takeover_limit(),
            detection: timing.detection_time(),
            attempt: timing.attempt_limit(),
        }
    }
}

/// Returns the worst violation of the rule in a drill. `provider` returns the delay that the
/// address's provider caused in a period.
pub fn unserved(
    answers: &[ResponseRecord],
    observed: Period,
    history: &History,
    layout: &Layout,
    bounds: &Bounds,
    provider: impl Fn(Period) -> Duration,
) -> Option<LivenessViolation> {
    let mut worst: Option<LivenessViolation> = None;
    for (dark, owner) in outages(answers, observed, bounds.takeover) {
        for since in history.starts_in(dark) {
            let left = Period {
                from: since,
                to: dark.to,
            };
            let takeover = bounds.takeover + provider(left);
            let Some(found) = violation(left, takeover, owner, history, layout, bounds) else {
                continue;
            };

            if worst
                .as_ref()
                .is_none_or(|worst| worst.excess() < found.excess())
            {
                worst = Some(found);
            }
        }
    }
    worst
}

/// Checks whether the outage from `dark.from` on is too long. The allowed time depends on the
/// nodes' conditions during it.
fn violation(
    dark: Period,
    takeover: Duration,
    owner: Option<&NodeName>,
    history: &History,
    layout: &Layout,
    bounds: &Bounds,
) -> Option<LivenessViolation> {
    let mut allowed = takeover;
    while dark.lasts() > allowed {
        let conditions: Vec<_> = history.between(dark.from, dark.from + allowed).collect();
        let (quorum, candidate) = could_serve(&conditions, owner, layout)?;
        let needed = takeover + more_time(&conditions, owner, &quorum, layout, bounds);
        if needed <= allowed {
            return Some(LivenessViolation {
                since: dark.from,
                lasted: dark.lasts(),
                allowed,
                quorum,
                candidate,
            });
        }
        allowed = needed;
    }
    None
}

/// Returns the extra time for a running but unreachable owner, and for nodes that are tried without
/// success.
fn more_time(
    conditions: &[&Conditions],
    owner: Option<&NodeName>,
    quorum: &[NodeName],
    layout: &Layout,
    bounds: &Bounds,
) -> Duration {
    let is_unfit = |name: &NodeName| {
        conditions
            .iter()
            .any(|now| now.nodes.get(name) == Some(&NodeCondition::Unfit))
    };

    let may_own = |name: &&NodeName| layout.node(name).is_some_and(|node| node.kind.may_own());
    let unfit: Vec<_> = quorum
        .iter()
        .filter(may_own)
        .filter(|name| is_unfit(name))
        .collect();
    let detection = if unfit.iter().any(|name| Some(*name) == owner) {
        bounds.detection
    } else {
        Duration::ZERO
    };
    let tried = unfit.iter().filter(|name| Some(**name) != owner).count();
    detection + bounds.attempt * u32::try_from(tried).unwrap_or(u32::MAX)
}

/// Finds a majority and a serving node that were healthy and connected under all of these
/// conditions.
fn could_serve(
    conditions: &[&Conditions],
    owner: Option<&NodeName>,
    layout: &Layout,
) -> Option<(Vec<NodeName>, NodeName)> {
    let is_excused = |now: &&Conditions| match now.excuse {
        None => partial::is_undetectable(now, owner, layout),
        Some(Excuse::Paused) => {
            owner.is_none_or(|owner| now.nodes.get(owner) != Some(&NodeCondition::Released))
        }
        Some(_) => true,
    };
    if conditions.is_empty() || conditions.iter().any(is_excused) {
        return None;
    }

    let always = |node: &NodeLayout, wanted: fn(NodeCondition) -> bool| {
        conditions.iter().all(|now| {
            now.nodes
                .get(&node.name)
                .is_some_and(|condition| wanted(*condition))
        })
    };

    let link = |now: &Conditions, from: &SiteName, to: &SiteName| {
        now.links.get(&(from.clone(), to.clone())).copied()
    };
    let both = |now: &Conditions, one: &SiteName, other: &SiteName| {
        [link(now, one, other), link(now, other, one)]
    };
    let is_whole = |one: &SiteName, other: &SiteName| {
        one == other
            || conditions
                .iter()
                .all(|now| both(now, one, other) == [None, None])
    };
    let voters = layout.nodes.iter().filter(|node| node.kind.votes()).count();

    // Nodes of a site share their links, so a majority consists of all healthy nodes of some sites.
    for chosen in 1..1_u32 << layout.sites.len() {
        let is_chosen = |site: &SiteName| {
            layout
                .sites
                .iter()
                .position(|known| known == site)
                .is_some_and(|at| chosen >> at & 1 == 1)
        };
        let members: Vec<_> = layout
            .nodes
            .iter()
            .filter(|node| is_chosen(&node.site) && always(node, NodeCondition::votes))
            .collect();

        let sites: BTreeSet<_> = members.iter().map(|node| &node.site).collect();
        if members.iter().filter(|node| node.kind.votes()).count() * 2 <= voters
            || !sites
                .iter()
                .all(|one| sites.iter().all(|other| is_whole(one, other)))
        {
            continue;
        }

        let answers = |instance: &InstanceLayout| {
            conditions
                .iter()
                .all(|now| now.instances.contains(&instance.name))
        };
        let serves = |node: &&&NodeLayout| {
            node.kind.may_own()
                && always(node, |condition| condition == NodeCondition::Well)
                && layout
                    .instances
                    .iter()
                    .any(|one| answers(one) && is_whole(&node.site, &one.site))
        };
        if let Some(candidate) = members.iter().find(serves) {
            let candidate = candidate.name.clone();
            return Some((
                members.iter().map(|node| node.name.clone()).collect(),
                candidate,
            ));
        }
    }

    None
}

/// Returns the periods longer than `than` in which no new connection got a response, each with the
/// node that responded last.
fn outages(
    answers: &[ResponseRecord],
    observed: Period,
    than: Duration,
) -> Vec<(Period, Option<&NodeName>)> {
    let is_seen = |answer: &&ResponseRecord| {
        answer.kind == Kind::NewConnection
            && answer.floating
            && (observed.from..=observed.to).contains(&answer.received)
    };
    let mut seen: Vec<_> = answers.iter().filter(is_seen).collect();
    seen.sort_by_key(|answer| answer.received);

    let mut found = Vec::new();
    let mut last = observed.from;
    let mut owner = None;
    let ends = seen
        .iter()
        .map(|answer| (answer.received, answering_node(answer)))
        .chain([(observed.to, None)]);
    for (at, by) in ends {
        if at.duration_since(last) > than {
            found.push((Period { from: last, to: at }, owner));
        }
        last = at;
        owner = by.or(owner);
    }

    found
}

fn answering_node(answer: &ResponseRecord) -> Option<&NodeName> {
    answer.identity.as_ref().map(|identity| &identity.node)
}

#[cfg(test)]
mod tests;
