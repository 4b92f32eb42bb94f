//! Resolves a scenario's targets to the sites and nodes of a live cluster.

use crate::cluster_api::ClusterStatus;
use crate::scenario::{NodeTarget, SiteTarget};
use twinsite_model::spec::{FloatingIpSpec, NodeKind};
use twinsite_model::{ClusterSpec, NodeName, SiteName};

/// The cluster's sites and nodes. The owner's site and the other site are fixed before the first
/// step.
#[derive(Debug, Clone)]
pub(super) struct LiveRoles {
    spec: ClusterSpec,
    pub(super) owner: NodeName,
    pub(super) owner_site: SiteName,
    pub(super) other_site: SiteName,
}

impl LiveRoles {
    /// Resolves the current roles. The error explains why no drill is possible.
    pub(super) fn new(
        spec: &ClusterSpec,
        ip: &FloatingIpSpec,
        status: &ClusterStatus,
    ) -> Result<Self, String> {
        let owner = status.owner.as_ref().map(|(owner, _)| owner.clone());
        let owner = owner.ok_or_else(|| "no node owns the floating address".to_owned())?;
        let owner_site = spec.node_named(&owner).map(|node| node.site.clone());
        let owner_site =
            owner_site.ok_or_else(|| format!("the owner, {owner}, is no longer a member"))?;
        let other = spec
            .owner_sites(ip)
            .into_iter()
            .find(|site| **site != owner_site);

        let other_site = other
            .cloned()
            .ok_or_else(|| format!("only site {owner_site} may own the address"))?;
        Ok(Self {
            spec: spec.clone(),
            owner,
            owner_site,
            other_site,
        })
    }

    /// Resolves a site target. Returns `None` if there is no such site.
    pub(super) fn site(&self, target: &SiteTarget) -> Option<SiteName> {
        match target {
            SiteTarget::OwnerSite => Some(self.owner_site.clone()),
            SiteTarget::OtherSite => Some(self.other_site.clone()),
            SiteTarget::WitnessSite => self
                .spec
                .sites
                .iter()
                .find(|site| site.witness)
                .map(|site| site.name.clone()),
            SiteTarget::Named(name) => self.spec.site(name).map(|site| site.name.clone()),
        }
    }

    /// Resolves a node target to voters, in the order of the specification.
    pub(super) fn voters(&self, target: &NodeTarget, owner: Option<&NodeName>) -> Vec<NodeName> {
        let voters = self.spec.nodes.iter().filter(|node| node.kind.votes());
        let chosen = voters.filter(|node| match target {
            NodeTarget::Owner => Some(&node.name) == owner,
            NodeTarget::OwnerSite => node.site == self.owner_site,
            NodeTarget::Standby => node.site == self.owner_site && Some(&node.name) != owner,
            NodeTarget::OtherSite => node.site == self.other_site,
            NodeTarget::Witness => node.kind == NodeKind::Witness,
            NodeTarget::Named(name) => node.name == *name,
            NodeTarget::Leader
            | NodeTarget::Majority
            | NodeTarget::All
            | NodeTarget::Victims
            | NodeTarget::Survivors => false,
        });
        chosen.map(|node| node.name.clone()).collect()
    }

    pub(super) fn site_of(&self, node: &NodeName) -> Option<&SiteName> {
        self.spec.node_named(node).map(|node| &node.site)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.spec.nodes.iter().map(|node| &node.name)
    }

    pub(super) fn upstreams(
        &self,
    ) -> impl Iterator<Item = (&SiteName, &twinsite_model::UpstreamName)> {
        self.spec
            .http_upstreams()
            .map(|upstream| (&upstream.site, &upstream.name))
    }

    pub(super) fn healthy_upstreams_min(&self) -> usize {
        self.spec.policy.healthy_upstreams_min as usize
    }
}
