//! Decides which server of a route with `primary_only` gets this node's clients.
//!
//! A node has a *permit* for some time after a quorum has confirmed its state. With a permit, the
//! node uses the cluster's writer, unless its own probes object. Without a permit, the cluster may
//! have chosen any server that passes its probes. The node then uses only a *sole* primary.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_model::spec::TcpRouteSpec;
use twinsite_model::state::writer::{
    NewClients, WRITER_PATIENCE, WRITER_PERMIT, WriterOrder, WriterOrders,
};
use twinsite_model::{BootTime, ClusterSpec, DisabledRule, RouteName, State, UpstreamName};

/// A longer time between two reviews shows a stalled node, whose probe results are outdated.
const STALL_MIN: Duration = Duration::from_secs(1);

/// What a server tells this node's probes about its role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleClaim {
    Unprobed,
    /// The last probe has passed.
    Primary,
    /// The response has been missing for less than [`WRITER_PATIENCE`].
    Missing,
    /// The server has begun to deny the role.
    Doubtful,
    /// The server has denied the role in `fall` probes, including the last.
    Denied,
    /// The response has been missing for too long, or since a denial.
    Lost,
}

impl RoleClaim {
    pub(super) const fn ends_connections(self) -> bool {
        matches!(self, Self::Denied | Self::Lost)
    }
}

type Claims<'a> = &'a dyn Fn(&UpstreamName) -> RoleClaim;

/// The only server of a route that can be its primary, by this node's probes.
struct SolePrimary {
    upstream: UpstreamName,
    since: BootTime,
}

/// The cluster's choice, as far as this node knows it.
#[derive(Clone, Copy)]
struct Choice<'a> {
    upstream: &'a UpstreamName,
    is_active: bool,
}

pub(super) struct WriterGate {
    /// The start of the last successful quorum round.
    pub(super) confirmed_at: Option<BootTime>,
    started_at: BootTime,
    reviewed_at: BootTime,
    sole: BTreeMap<RouteName, SolePrimary>,
    /// The last sole primary of each route that was not the cluster's choice, and when it last was
    /// so. A node without a permit may be using that server.
    rivals: BTreeMap<RouteName, (UpstreamName, BootTime)>,
}

impl WriterGate {
    pub(super) const fn new(now: BootTime) -> Self {
        Self {
            confirmed_at: None,
            started_at: now,
            reviewed_at: now,
            sole: BTreeMap::new(),
            rivals: BTreeMap::new(),
        }
    }

    /// Returns the end of the permit, if this node has one.
    pub(super) fn permit_end(&self, now: BootTime) -> Option<BootTime> {
        Some(self.confirmed_at? + WRITER_PERMIT).filter(|end| now < *end)
    }

    /// Returns the orders for all routes. Call it several times a second.
    pub(super) fn orders(
        &mut self,
        now: BootTime,
        state: &State,
        claim: Claims<'_>,
    ) -> WriterOrders {
        let mut orders = WriterOrders::new();
        let Some(spec) = &state.spec else {
            return orders;
        };

        for route in spec.primary_routes() {
            let choice = choice(state, route);
            self.track_sole_primary(now, route, choice, claim);

            let order = WriterOrder {
                new_clients: self.new_clients(now, route, choice, claim),
                deposed: addresses_except(spec, route, &self.kept(now, route, choice, claim)),
            };
            orders.insert(route.name.clone(), order);
        }

        self.sole.retain(|route, _| orders.contains_key(route));
        self.rivals.retain(|_, (_, at)| now < *at + WRITER_PERMIT);
        self.reviewed_at = now;
        orders
    }

    fn track_sole_primary(
        &mut self,
        now: BootTime,
        route: &TcpRouteSpec,
        choice: Option<Choice<'_>>,
        claim: Claims<'_>,
    ) {
        let before = self.sole.remove(&route.name);
        let chosen = choice.map(|it| it.upstream);
        let in_use = match &before {
            Some(sole) if self.permit_end(now).is_none() => Some(&sole.upstream),
            _ => chosen,
        };

        let found = sole_primary(route, in_use, claim);
        let found = DisabledRule::WriterRivalIgnored.hook(found, chosen);
        let Some(upstream) = found.cloned() else {
            return;
        };

        if chosen.is_some_and(|chosen| *chosen != upstream) {
            let rival = (upstream.clone(), now);
            self.rivals.insert(route.name.clone(), rival);
        }

        let has_stalled = now.since(self.reviewed_at) > STALL_MIN;
        let unbroken = before.filter(|sole| sole.upstream == upstream && !has_stalled);
        let since = unbroken.map_or(now, |sole| sole.since);
        self.sole
            .insert(route.name.clone(), SolePrimary { upstream, since });
    }

    fn new_clients(
        &self,
        now: BootTime,
        route: &TcpRouteSpec,
        choice: Option<Choice<'_>>,
        claim: Claims<'_>,
    ) -> NewClients {
        let sole = self.sole.get(&route.name);
        let target = if let Some(end) = self.permit_end(now) {
            // A writer may take its role back before the cluster has replaced it. Nodes without a
            // permit need time to notice that, and to leave the rival.
            let rival = self.rivals.get(&route.name).map(|(rival, _)| rival);
            choice
                .filter(|it| it.is_active && rival.is_none_or(|rival| rival == it.upstream))
                .map(|it| (it.upstream, end))
        } else {
            // After this time, the other nodes have left any server that passed earlier.
            sole.filter(|it| now >= it.since + WRITER_PERMIT)
                .map(|it| (&it.upstream, now + STALL_MIN))
        };

        if let Some((upstream, until)) = target
            && matches!(claim(upstream), RoleClaim::Primary | RoleClaim::Missing)
        {
            let upstream = upstream.clone();
            return NewClients::Connect { upstream, until };
        }

        let has_candidate = route
            .upstreams
            .iter()
            .any(|it| !claim(it).ends_connections());
        if has_candidate && (sole.is_some() || !self.is_cut_off(now)) {
            NewClients::Wait
        } else {
            NewClients::Reset
        }
    }

    /// Returns the servers that keep their open connections.
    fn kept<'a>(
        &self,
        now: BootTime,
        route: &'a TcpRouteSpec,
        choice: Option<Choice<'_>>,
        claim: Claims<'_>,
    ) -> Vec<&'a UpstreamName> {
        let has_permit = self.permit_end(now).is_some();
        let sole = self.sole.get(&route.name).map(|it| &it.upstream);
        let has_primary = route
            .upstreams
            .iter()
            .any(|it| claim(it) == RoleClaim::Primary);

        // A starting node may have an old choice, and must not close its former process's clients.
        let choice = choice.filter(|_| self.confirmed_at.is_some());

        let keeps = |upstream: &&UpstreamName| {
            let may_be_chosen = choice.is_none_or(|it| it.upstream == *upstream);
            if has_permit {
                return may_be_chosen;
            }

            let is_superseded = has_primary && claim(upstream) == RoleClaim::Missing;
            sole == Some(*upstream) || (may_be_chosen && !is_superseded && !self.is_cut_off(now))
        };
        let living = route
            .upstreams
            .iter()
            .filter(|it| !claim(it).ends_connections());
        living.filter(keeps).collect()
    }

    /// Whether confirmations have been missing for much longer than an election takes.
    fn is_cut_off(&self, now: BootTime) -> bool {
        now >= self.confirmed_at.unwrap_or(self.started_at) + WRITER_PATIENCE
    }
}

fn choice<'a>(state: &'a State, route: &TcpRouteSpec) -> Option<Choice<'a>> {
    let writer = state.writers.get(&route.name)?;
    Some(Choice {
        upstream: &writer.upstream,
        is_active: writer.is_active,
    })
}

/// The server in use stays while no other passes. Another server needs the denial of all others,
/// because a silent server may have clients beyond a cut.
fn sole_primary<'a>(
    route: &'a TcpRouteSpec,
    in_use: Option<&UpstreamName>,
    claim: Claims<'_>,
) -> Option<&'a UpstreamName> {
    route.upstreams.iter().find(|upstream| {
        let mut others = route
            .upstreams
            .iter()
            .filter(|it| it != upstream)
            .map(claim);
        if in_use == Some(*upstream) {
            let has_rival = others.any(|it| matches!(it, RoleClaim::Primary | RoleClaim::Unprobed));
            !has_rival && !claim(upstream).ends_connections()
        } else {
            claim(upstream) == RoleClaim::Primary && others.all(|it| it == RoleClaim::Denied)
        }
    })
}

/// Returns the addresses of a route's servers, without those of the `kept` upstreams.
fn addresses_except(
    spec: &ClusterSpec,
    route: &TcpRouteSpec,
    kept: &[&UpstreamName],
) -> BTreeSet<String> {
    let address = |name: &UpstreamName| spec.upstream(name).map(|it| &it.address);
    let kept: Vec<_> = kept.iter().copied().filter_map(address).collect();

    let all = route.upstreams.iter().filter_map(address);
    all.filter(|it| !kept.contains(it)).cloned().collect()
}

#[cfg(test)]
mod tests;
