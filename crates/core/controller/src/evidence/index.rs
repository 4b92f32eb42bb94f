//! Lookup tables, so that no decision scans everything. They are rebuilt for a specification, and
//! updated for a revision.

use super::routes::RouteTable;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::spec::{HealthSpec, NodeSpec};
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{
    ClusterSpec, FloatingIpName, NodeId, SiteName, State, UpstreamName, Verdict, WallTime,
};

/// Number of a site's upstreams in each health state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SiteHealth {
    pub(crate) upstreams: u32,
    /// Healthy and not draining.
    pub(crate) healthy: u32,
    pub(crate) unhealthy: u32,
    /// Time of the newest verdict.
    pub(crate) changed: WallTime,
}

impl SiteHealth {
    /// Whether the site has upstreams and all of them are unhealthy.
    pub(crate) fn all_bad(self) -> bool {
        self.upstreams > 0 && self.unhealthy == self.upstreams
    }

    fn counter(&mut self, verdict: Verdict) -> Option<&mut u32> {
        match verdict {
            Verdict::Healthy => Some(&mut self.healthy),
            Verdict::Unhealthy => Some(&mut self.unhealthy),
            Verdict::Draining | Verdict::Unknown => None,
        }
    }

    /// Counts the verdict on an upstream.
    fn add(&mut self, state: &State, upstream: &UpstreamName) {
        if let Some(counter) = self.counter(state.verdict(upstream)) {
            *counter += 1;
        }
        self.changed = state
            .verdicts
            .get(upstream)
            .map_or(self.changed, |record| record.since.max(self.changed));
    }
}

/// Lookups over one specification, and counts over one revision.
#[derive(Debug, Clone, Default)]
pub(crate) struct Index {
    /// The state of the last refresh.
    state: Arc<State>,
    /// Position of each node in the specification.
    nodes: BTreeMap<NodeId, usize>,
    /// Position of each floating IP in the specification.
    ips: BTreeMap<FloatingIpName, usize>,
    upstream_sites: Arc<BTreeMap<UpstreamName, SiteName>>,
    /// The upstreams of TCP routes, as opposed to HTTP. They do not count for the health of a site.
    pub(crate) tcp_upstreams: Arc<BTreeSet<UpstreamName>>,
    pub(crate) routes: Arc<RouteTable>,
    health: BTreeMap<SiteName, SiteHealth>,
    owned: BTreeMap<SiteName, u32>,
    announcements: BTreeMap<SiteName, IpAddr>,
    probe_round: Duration,
    /// The voters according to the consensus; empty if they are not known.
    pub(crate) voters: BTreeSet<NodeId>,
}

/// Changes found by a refresh.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) spec: bool,
    /// Upstreams whose committed verdict changed.
    pub(crate) verdicts: Vec<UpstreamName>,
    /// Upstreams whose name no longer means the same server.
    pub(crate) replaced: Vec<UpstreamName>,
    pub(crate) writers: bool,
    /// Whether the application site has changed, or the drains or the owner that decide it.
    pub(crate) application: bool,
}

impl Index {
    /// Updates the index from the state.
    pub(crate) fn refresh(&mut self, state: &State) -> Changes {
        let mut changes = Changes::default();
        let Some(spec) = &state.spec else {
            return changes;
        };

        changes.spec = self.state.spec_changed() != state.spec_changed();
        if !changes.spec && self.state.revision == state.revision {
            return changes;
        }

        let before = std::mem::replace(&mut self.state, Arc::new(state.clone()));
        changes.writers = before.writers != state.writers;
        let has_same_drains_and_owners =
            before.drains.ptr_eq(&state.drains) && before.floating_ips.ptr_eq(&state.floating_ips);
        changes.application = before.application_site != state.application_site
            || (state.application_site.is_some() && !has_same_drains_and_owners);
        if changes.spec {
            self.rebuild(spec, state);
            if let Some(former) = &before.spec {
                changes.replaced = former.tcp_server_changes(spec).into_keys().collect();
            }
        } else {
            changes.verdicts = self.count_verdicts(&before, state);
        }

        if changes.spec || !before.floating_ips.ptr_eq(&state.floating_ips) {
            self.count_owners(spec, state);
        }
        changes
    }

    /// Rebuilds the lookups for a new specification, and counts the health of each site from
    /// scratch.
    fn rebuild(&mut self, spec: &ClusterSpec, state: &State) {
        self.nodes = spec
            .nodes
            .iter()
            .enumerate()
            .map(|(place, node)| (node.id, place))
            .collect();
        self.ips = spec
            .floating_ips
            .with_spares()
            .iter()
            .enumerate()
            .map(|(place, ip)| (ip.name.clone(), place))
            .collect();

        let sites = spec
            .upstreams
            .iter()
            .map(|upstream| (upstream.name.clone(), upstream.site.clone()));
        self.upstream_sites = Arc::new(sites.collect());

        self.routes = Arc::new(RouteTable::new(spec));
        let of_tcp = spec.upstreams.iter().filter(|upstream| upstream.is_tcp());
        self.tcp_upstreams = Arc::new(of_tcp.map(|upstream| upstream.name.clone()).collect());

        // The nodes probe at different moments. `probe_round` bounds how much later than the first
        // one the last one notices a change. Many upstreams lengthen the interval, because the rate
        // of probes is limited.
        let round = |health: &HealthSpec| {
            let interval = health.interval_for(spec.upstreams.len());
            interval.saturating_mul(2).saturating_add(health.timeout.0)
        };
        self.probe_round = spec
            .upstreams
            .iter()
            .filter(|upstream| upstream.health.has_timings())
            .map(|upstream| round(&spec.health.with_timings(&upstream.health)))
            .fold(round(&spec.health), Duration::max);

        self.health = spec
            .sites
            .iter()
            .map(|site| (site.name.clone(), SiteHealth::default()))
            .collect();

        for upstream in spec.http_upstreams() {
            let Some(health) = self.health.get_mut(&upstream.site) else {
                continue;
            };
            health.upstreams += 1;
            health.add(state, &upstream.name);
        }
    }

    /// Updates the counts for the upstreams whose verdict or drain changed, and returns those
    /// upstreams.
    fn count_verdicts(&mut self, before: &State, state: &State) -> Vec<UpstreamName> {
        let drains = changed_keys(&before.drains, &state.drains);
        let changed: BTreeSet<_> = changed_keys(&before.verdicts, &state.verdicts)
            .chain(drains)
            .collect();
        for upstream in &changed {
            if self.tcp_upstreams.contains(*upstream) {
                continue;
            }

            let site = self.upstream_sites.get(*upstream);
            let Some(health) = site.and_then(|site| self.health.get_mut(site)) else {
                continue;
            };
            if let Some(counter) = health.counter(before.verdict(upstream)) {
                *counter -= 1;
            }
            health.add(state, upstream);
        }
        changed.into_iter().cloned().collect()
    }

    fn count_owners(&mut self, spec: &ClusterSpec, state: &State) {
        let expected = |site: &SiteName| Some((site.clone(), state.expected_announcement(site)?));
        self.announcements = spec
            .sites
            .iter()
            .filter_map(|site| expected(&site.name))
            .collect();
        self.owned.clear();
        for ip in spec.service_ips() {
            let place = state
                .owner(&ip.name)
                .and_then(|owner| self.nodes.get(&owner.node));
            if let Some(node) = place.and_then(|place| spec.nodes.get(*place)) {
                *self.owned.entry(node.site.clone()).or_default() += 1;
            }
        }
    }

    /// Returns a node of the specification.
    pub(crate) fn node<'s>(&self, spec: &'s ClusterSpec, id: NodeId) -> Option<&'s NodeSpec> {
        spec.nodes.get(*self.nodes.get(&id)?)
    }

    /// Returns the position of an address in the specification.
    pub(crate) fn ip(&self, name: &FloatingIpName) -> Option<usize> {
        self.ips.get(name).copied()
    }

    pub(crate) fn has_http_upstreams(&self) -> bool {
        self.tcp_upstreams.len() < self.upstream_sites.len()
    }

    pub(crate) fn upstream_site(&self, name: &UpstreamName) -> Option<&SiteName> {
        self.upstream_sites.get(name)
    }

    /// Returns the address that an upstream should announce.
    pub(crate) fn expected_announcement(&self, upstream: &UpstreamName) -> Option<IpAddr> {
        if self.tcp_upstreams.contains(upstream) {
            return None;
        }

        let site = self.upstream_site(upstream)?;
        self.announcements.get(site).copied()
    }

    /// Returns the upstream counts of a site.
    pub(crate) fn health(&self, site: &SiteName) -> SiteHealth {
        self.health.get(site).copied().unwrap_or_default()
    }

    /// Returns the time within which all nodes notice the same change of an upstream, once the
    /// first has.
    pub(crate) const fn probe_round(&self) -> Duration {
        self.probe_round
    }

    /// Returns the number of addresses owned at a site.
    pub(crate) fn owned(&self, site: &SiteName) -> u32 {
        self.owned.get(site).copied().unwrap_or_default()
    }
}
