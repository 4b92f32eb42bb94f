//! The upstreams of a route, grouped by verdict and site. Routes with the same upstreams share one
//! set.

use super::Upstream;
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_model::{SiteName, Verdict};

/// An ordered set of upstreams, as indices into the table. A copy shares the tiers that it does not
/// change.
#[derive(Debug, Clone)]
pub(super) struct UpstreamSet {
    /// Position of each member in the route's list.
    positions: Arc<BTreeMap<usize, usize>>,
    /// Members by verdict and site, in the order of their positions. No entry is empty.
    tiers: BTreeMap<Verdict, BTreeMap<SiteName, Arc<Vec<usize>>>>,
    /// With `all_sites`, the one site under which all members are listed.
    common_site: Option<SiteName>,
    /// Whether the members have different weights.
    pub(super) is_uneven: bool,
}

impl UpstreamSet {
    pub(super) fn new(
        members: &[usize],
        upstreams: &[Upstream],
        verdicts: &[Verdict],
        all_sites: bool,
    ) -> Self {
        let positions = Arc::new(members.iter().copied().zip(0..).collect());
        let is_uneven = members
            .windows(2)
            .any(|pair| upstreams[pair[0]].weight != upstreams[pair[1]].weight);
        let mut set = Self {
            positions,
            tiers: BTreeMap::new(),
            common_site: members
                .first()
                .filter(|_| all_sites)
                .map(|first| upstreams[*first].site.clone()),
            is_uneven,
        };
        for member in members {
            set.tier_mut(verdicts[*member], &upstreams[*member].site)
                .push(*member);
        }
        set
    }

    fn tier_mut(&mut self, verdict: Verdict, site: &SiteName) -> &mut Vec<usize> {
        let site = self.common_site.as_ref().unwrap_or(site);
        Arc::make_mut(
            self.tiers
                .entry(verdict)
                .or_default()
                .entry(site.clone())
                .or_default(),
        )
    }

    /// Moves a member to the tier of its new verdict.
    pub(super) fn change_verdict(&mut self, upstream: &Upstream, from: Verdict, to: Verdict) {
        let positions = Arc::clone(&self.positions);
        let find = |tier: &[usize]| {
            tier.partition_point(|member| positions[member] < positions[&upstream.index])
        };
        let former = self.tier_mut(from, &upstream.site);
        former.remove(find(former));

        let new = self.tier_mut(to, &upstream.site);
        new.insert(find(new), upstream.index);
        self.tiers.retain(|_, by_site| {
            by_site.retain(|_, tier| !tier.is_empty());
            !by_site.is_empty()
        });
    }

    pub(super) fn contains(&self, index: usize) -> bool {
        self.positions.contains_key(&index)
    }

    pub(super) fn members(&self) -> impl Iterator<Item = usize> {
        self.positions.keys().copied()
    }

    /// Returns the tiers of a verdict, in the order of `sites`.
    pub(super) fn with_verdict<'a>(
        &'a self,
        verdict: Verdict,
        sites: &'a [SiteName],
    ) -> impl Iterator<Item = &'a [usize]> {
        let by_site = self.tiers.get(&verdict);
        sites
            .iter()
            .filter_map(move |site| by_site?.get(site).map(|tier| tier.as_slice()))
    }

    /// Whether a member is healthy, and does not drain.
    pub(super) fn has_healthy_member(&self) -> bool {
        self.tiers.contains_key(&Verdict::Healthy)
    }

    /// Whether every member is unhealthy.
    pub(super) fn is_all_bad(&self) -> bool {
        self.tiers
            .keys()
            .all(|verdict| *verdict == Verdict::Unhealthy)
    }
}
