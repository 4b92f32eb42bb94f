//! Lookup tables, rebuilt once per specification and revision, so that no decision scans everything.

use std::collections::BTreeMap;
use twinsite_model::spec::NodeSpec;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, Revision, SiteName, State, UpstreamName, Verdict};

/// Number of a site's upstreams in each health state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SiteHealth {
    pub(crate) upstreams: u32,
    /// Healthy and not draining.
    pub(crate) healthy: u32,
    pub(crate) unhealthy: u32,
}

impl SiteHealth {
    /// Whether the site has upstreams and all of them are unhealthy.
    pub(crate) fn all_bad(self) -> bool {
        self.upstreams > 0 && self.unhealthy == self.upstreams
    }
}

/// Lookups over one specification, and counts over one revision.
#[derive(Debug, Clone, Default)]
pub(crate) struct Index {
    spec_revision: Revision,
    revision: Revision,
    nodes: BTreeMap<NodeId, usize>,
    ips: BTreeMap<FloatingIpName, usize>,
    upstream_sites: BTreeMap<UpstreamName, SiteName>,
    verdicts: BTreeMap<UpstreamName, Verdict>,
    health: BTreeMap<SiteName, SiteHealth>,
    owned: BTreeMap<SiteName, u32>,
}

/// Changes found by a refresh.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Whether the specification changed.
    pub(crate) spec: bool,
    /// Upstreams whose committed verdict changed.
    pub(crate) verdicts: Vec<UpstreamName>,
}

impl Index {
    /// Updates the index from the state.
    pub(crate) fn refresh(&mut self, state: &State) -> Changes {
        let mut changes = Changes::default();
        let Some(spec) = &state.spec else { return changes };
        let changed = self.spec_revision != state.spec_changed();
        if changed {
            self.spec_revision = state.spec_changed();
            self.nodes = spec.nodes.iter().enumerate().map(|(place, node)| (node.id, place)).collect();
            self.ips =
                spec.floating_ips.iter().enumerate().map(|(place, ip)| (ip.name.clone(), place)).collect();
            let sites = spec.upstreams.iter().map(|upstream| (upstream.name.clone(), upstream.site.clone()));
            self.upstream_sites = sites.collect();
            self.verdicts = self.upstream_sites.keys().map(|name| (name.clone(), Verdict::Unknown)).collect();
        }
        changes.spec = changed;
        if changed || self.revision != state.revision {
            self.revision = state.revision;
            changes.verdicts = self.compare_verdicts(state);
            self.count(spec, state);
        }
        changes
    }

    fn compare_verdicts(&mut self, state: &State) -> Vec<UpstreamName> {
        let mut changed = Vec::new();
        for (upstream, known) in &mut self.verdicts {
            let health = state.verdicts.get(upstream).map_or(Verdict::Unknown, |record| record.health);
            if std::mem::replace(known, health) != health {
                changed.push(upstream.clone());
            }
        }
        changed
    }

    fn count(&mut self, spec: &ClusterSpec, state: &State) {
        self.health = spec.sites.iter().map(|site| (site.name.clone(), SiteHealth::default())).collect();
        for (upstream, site) in &self.upstream_sites {
            let Some(health) = self.health.get_mut(site) else { continue };
            health.upstreams += 1;
            match state.verdict(upstream) {
                Verdict::Healthy => health.healthy += 1,
                Verdict::Unhealthy => health.unhealthy += 1,
                Verdict::Draining | Verdict::Unknown => {}
            }
        }
        self.owned.clear();
        for ip in &spec.floating_ips {
            let place = state.owner(&ip.name).and_then(|owner| self.nodes.get(&owner.node));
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

    /// Returns the site of an upstream.
    pub(crate) fn upstream_site(&self, name: &UpstreamName) -> Option<&SiteName> {
        self.upstream_sites.get(name)
    }

    /// Returns the upstream counts of a site.
    pub(crate) fn health(&self, site: &SiteName) -> SiteHealth {
        self.health.get(site).copied().unwrap_or_default()
    }

    /// Returns the number of addresses owned at a site.
    pub(crate) fn owned(&self, site: &SiteName) -> u32 {
        self.owned.get(site).copied().unwrap_or_default()
    }
}
