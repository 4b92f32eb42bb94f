//! Compares the sites as places for an application with `policy.one_site`, by one node's probes.
//!
//! The agreed verdicts are not used, because nodes that get no clients could outvote the owner.

use super::routes::Pool;
use super::view::View;
use twinsite_model::state::application_site::site_of_route;
use twinsite_model::{NodeId, SiteName, UpstreamName};

/// Number of the routes' pools that a site would not serve. The smaller value is the better one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shortfall {
    /// The pools in which no upstream passes its probes.
    pub(crate) failing: usize,
    /// The other pools in which only drained upstreams pass.
    pub(crate) drained: usize,
}

/// A site that would serve more than the present application site.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BetterSite<'a> {
    pub(crate) name: &'a SiteName,
    /// Whether fewer pools fail there. Otherwise, fewer are drained.
    pub(crate) repairs_failure: bool,
}

/// Returns the site to which the application would move if `node` were the owner.
pub(crate) fn better_site<'a>(view: &View<'a>, node: NodeId) -> Option<BetterSite<'a>> {
    let present_site = view.state.application_site.as_ref()?;

    // An upstream without a vote is neither a reason to leave, nor a place to go to.
    let votes = &view.leader_term.health_votes;
    let may_pass = |upstream: &UpstreamName| votes.is_good(node, upstream) != Some(false);
    let passes = |upstream: &UpstreamName| {
        let is_in_use = view.index.upstream_site(upstream) == Some(present_site);
        votes.is_good(node, upstream).unwrap_or(is_in_use)
    };

    let present = shortfall(view, present_site, may_pass);
    if present == Shortfall::default() {
        return None;
    }

    let sites = view.spec.sites.iter();
    let (best, _, name) = sites
        .filter(|site| view.health(&site.name).upstreams > 0)
        .map(|site| {
            (
                shortfall(view, &site.name, passes),
                site.witness,
                &site.name,
            )
        })
        .min_by_key(|(shortfall, is_witness, _)| (*shortfall, *is_witness))?;

    let is_ordered = has_drained_pool(view, present_site);
    let may_move = is_ordered || !view.spec.policy.observe_only;
    (best < present && may_move).then_some(BetterSite {
        name,
        repairs_failure: best.failing < present.failing,
    })
}

/// Returns the node whose probes decide: the owner of the first address, if it reports. In a
/// cluster without an address, that is the first serving node that reports.
pub(crate) fn deciding_node(view: &View<'_>) -> Option<NodeId> {
    let is_heard = |node: &NodeId| view.contact(*node).is_heard();
    match view.spec.first_entrances().next() {
        Some(ip) => view.owner(&ip.name).map(|it| it.node).filter(is_heard),
        None => view.serving_nodes().map(|it| it.id).find(is_heard),
    }
}

/// Returns the site at which a node serves a pool, or would serve it as the owner.
///
/// A standby counts on another site only if the pool fails for every node, as after the loss of its
/// site. A standby that merely cannot reach a working application is unfit: as the owner, it would
/// fail its clients, and then make the application move.
pub(crate) fn site_for_clients<'a>(
    view: &View<'a>,
    node: NodeId,
    pool: &Pool,
) -> Option<&'a SiteName> {
    let present = view.state.application_site.as_ref()?;
    let votes = &view.leader_term.health_votes;
    let serves_pool = |observer: NodeId| {
        let mut upstreams = upstreams_in_use(view, pool, present);
        upstreams.any(|upstream| votes.is_good(observer, upstream) == Some(true))
    };

    let is_standby = deciding_node(view) != Some(node);
    if !is_standby || view.observers().into_iter().any(serves_pool) {
        return Some(present);
    }
    Some(better_site(view, node).map_or(present, |better| better.name))
}

/// Returns the upstreams of a pool that get clients while the application is at `site`.
pub(crate) fn upstreams_in_use<'a>(
    view: &'a View<'_>,
    pool: &'a Pool,
    site: &'a SiteName,
) -> impl Iterator<Item = &'a UpstreamName> + Clone {
    let site_of = |upstream: &UpstreamName| view.index.upstream_site(upstream);
    let serving_site = site_of_route(site, pool.upstreams.iter().filter_map(site_of));

    let upstreams = pool.upstreams.iter();
    upstreams.filter(move |upstream| site_of(upstream) == Some(serving_site))
}

fn shortfall(
    view: &View<'_>,
    site: &SiteName,
    passes: impl Fn(&UpstreamName) -> bool,
) -> Shortfall {
    let mut shortfall = Shortfall::default();
    for pool in view.index.routes.pools_at_one_site() {
        let mut passing = upstreams_in_use(view, pool, site).filter(|it| passes(it));
        if passing.clone().next().is_none() {
            shortfall.failing += 1;
        } else if passing.all(|upstream| view.state.drains.contains_key(upstream)) {
            shortfall.drained += 1;
        }
    }
    shortfall
}

fn has_drained_pool(view: &View<'_>, site: &SiteName) -> bool {
    shortfall(view, site, |_| true).drained > 0
}
