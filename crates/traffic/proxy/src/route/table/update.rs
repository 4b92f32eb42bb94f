//! Derives a routing table from the replicated state: completely for a new specification, and
//! otherwise from the differences.

use super::tiers::UpstreamSet;
use super::{Route, RoutingTable, Selection, TcpRoute, Upstream};
use crate::accept::short_keep_alive;
use crate::accept::tls::{CertificateSources, Challenges};
use crate::exchange::http1::IDLE_MAX;
use crate::observe::request_stats::StatsRegistry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Semaphore;
use twinsite_connector::ConnectTarget;
use twinsite_model::spec::{FloatingIpSpec, RouteSpec, TcpRouteSpec, UpstreamSpec};
use twinsite_model::state::application_site::site_of_route;
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{ClusterSpec, RouteName, SiteName, State, UpstreamName, Verdict, rendezvous};

/// The statistics of routes and upstreams. They outlive tables.
#[derive(Debug, Default)]
pub(crate) struct TableStats {
    pub(crate) routes: StatsRegistry,
    pub(crate) upstreams: StatsRegistry,
    pub(crate) cores: usize,
}

/// A new table, and its differences from the former one.
pub(crate) struct TableUpdate {
    pub(crate) table: RoutingTable,
    /// Indices of the upstreams whose verdict, or whose alternatives, may have changed.
    pub(crate) affected: BTreeSet<usize>,
    /// Whether the table was built anew. Indices may then differ between the tables.
    pub(crate) is_rebuilt: bool,
    /// Whether certificates, challenges or ticket keys may have changed.
    pub(crate) affects_tls: bool,
}

impl RoutingTable {
    /// Returns the table for a later state, and the differences on which the caller must act. The
    /// caller updates its TLS acceptor, and decides for each affected upstream whether the tunnels
    /// must close.
    ///
    /// A new specification or application site rebuilds the table, and affects every upstream.
    /// Otherwise only verdicts, site orders and the data for TLS can change. Upstreams keep their
    /// counters by name.
    pub(crate) fn updated(&self, state: &State, stats: &TableStats) -> TableUpdate {
        let before = &*self.state;

        // States share their unchanged parts, so a comparison of pointers finds a change.
        let is_new = |spec: &&Arc<ClusterSpec>| {
            before
                .spec
                .as_ref()
                .is_none_or(|known| !Arc::ptr_eq(known, spec))
        };
        // The application site decides which upstreams the routes have.
        let has_application_moved = before.application_site != state.application_site;
        let spec = state.spec.as_ref();
        let new_spec = spec.filter(|spec| has_application_moved || is_new(spec));
        let (mut table, affected) = match new_spec {
            Some(spec) => (
                self.rebuilt(state, spec, stats),
                (0..spec.upstreams.len()).collect(),
            ),
            None => self.with_verdicts(state),
        };

        let is_rebuilt = new_spec.is_some();

        // The preferred sites follow the owners of the floating IPs.
        if is_rebuilt || !before.floating_ips.ptr_eq(&state.floating_ips) {
            let ips = state
                .spec
                .iter()
                .flat_map(|spec| spec.floating_ips.with_spares());

            // Requests at the node's own addresses use the order of the first floating IP.
            table.default_order = site_order(state, ips.clone().next());
            table.site_orders = Arc::new(
                ips.map(|ip| (ip.name.clone(), site_order(state, Some(ip))))
                    .collect(),
            );
        }

        let affects_tls =
            is_rebuilt || before.acme != state.acme || before.ticket_keys != state.ticket_keys;
        if affects_tls {
            table.certificates = Arc::new(CertificateSources::of(state));
            table.challenges = Arc::new(Challenges::of(state));

            // The state lists the oldest key first, and the table needs the newest first.
            table.ticket_secrets = state
                .ticket_keys
                .iter()
                .rev()
                .map(|key| key.secret.clone())
                .collect();
        }

        table.state = Arc::new(state.clone());
        TableUpdate {
            table,
            affected,
            is_rebuilt,
            affects_tls,
        }
    }

    /// Returns a copy with the verdicts of `state`, and the indices of the affected upstreams.
    ///
    /// The specification must be unchanged, because the copy keeps all routes and indices.
    fn with_verdicts(&self, state: &State) -> (Self, BTreeSet<usize>) {
        let mut table = self.clone();
        let mut affected = BTreeSet::new();
        let before = &*self.state;
        let names = changed_keys(&before.verdicts, &state.verdicts)
            .chain(changed_keys(&before.drains, &state.drains));
        let changed = names.filter_map(|name| self.upstream(name));
        let indices = changed.flat_map(|it| it.media_users.iter().copied().chain([it.index]));
        for upstream in indices.map(|index| &self.upstreams[index]) {
            let from = upstream.verdict(before);
            let to = upstream.verdict(state);

            // A changed record can leave the verdict equal, as when an unhealthy upstream is
            // drained. A name comes twice if both its verdict and its drain have changed.
            if from == to || !affected.insert(upstream.index) {
                continue;
            }

            if to == Verdict::Unhealthy {
                table.unhealthy.insert(upstream.index, ());
            } else {
                table.unhealthy.remove(&upstream.index);
            }

            for set in &upstream.sets {
                Arc::make_mut(&mut table.sets[*set]).change_verdict(upstream, from, to);
            }
        }

        // The tunnels to a dead upstream close only while its sets have a member that is not
        // unhealthy. So when a set loses its last such member or regains one, all members are
        // affected. A set that `make_mut` has not copied is unchanged.
        for (old, new) in self.sets.iter().zip(&table.sets) {
            if !Arc::ptr_eq(old, new) && old.is_all_bad() != new.is_all_bad() {
                affected.extend(new.members());
            }
        }

        (table, affected)
    }

    /// Builds the table for a new specification. Upstreams keep their load and slots by name,
    /// because running requests still count in them.
    ///
    /// [`Self::updated`] adds the site orders, the data for TLS and the state.
    fn rebuilt(&self, state: &State, spec: &ClusterSpec, stats: &TableStats) -> Self {
        let mut upstreams = self.rebuilt_upstreams(spec, stats);
        let index: BTreeMap<_, _> = upstreams
            .iter()
            .map(|it| (it.name.clone(), it.index))
            .collect();

        for (user, of) in spec.upstreams.iter().enumerate() {
            for node in of.media_nodes.iter().filter_map(|name| index.get(name)) {
                upstreams[*node].media_users.push(user);
            }
        }
        let verdicts: Vec<_> = upstreams.iter().map(|it| it.verdict(state)).collect();

        // Routes with the same list of upstreams share one set. An empty list means all HTTP
        // upstreams.
        let mut sets = Vec::new();
        let mut set_numbers = BTreeMap::new();
        let mut selection = |names: &Vec<UpstreamName>, balance, all_sites| {
            let set = *set_numbers
                .entry((names.clone(), all_sites))
                .or_insert_with(|| {
                    let mut members: Vec<usize> = if names.is_empty() {
                        spec.http_upstreams()
                            .map(|upstream| index[&upstream.name])
                            .collect()
                    } else {
                        names
                            .iter()
                            .filter_map(|name| index.get(name).copied())
                            .collect()
                    };

                    if let Some(site) = &state.application_site {
                        keep_one_site(&mut members, spec, site);
                    }

                    // Each upstream lists its sets, so that `with_verdicts` updates only those.
                    for member in &members {
                        upstreams[*member].sets.push(sets.len());
                    }
                    sets.push(Arc::new(UpstreamSet::new(
                        &members, &upstreams, &verdicts, all_sites,
                    )));
                    sets.len() - 1
                });

            Selection {
                set,
                balance,
                is_uneven: sets[set].is_uneven,
            }
        };

        let stats_of = |name: &RouteName| stats.routes.of(name.as_str(), stats.cores);
        let route = |(index, of): (usize, &RouteSpec)| Route {
            closing_at_risk: spec.route_at_risk_from(index),
            ..Route::new(
                of,
                selection(&of.upstreams, of.balance, of.all_sites),
                stats_of(&of.name),
            )
        };
        let routes: Arc<[Route]> = spec.routes.iter().enumerate().map(route).collect();
        let tcp_route = |of: &TcpRouteSpec| {
            TcpRoute::new(
                of,
                selection(&of.upstreams, of.balance, of.all_sites),
                stats_of(&of.name),
            )
        };
        let tcp_routes = spec.tcp_routes.iter().map(tcp_route).collect();

        if let Some(site) = &state.application_site {
            for (upstream, of) in upstreams.iter_mut().zip(&spec.upstreams) {
                upstream.is_standby = !of.is_tcp() && of.site != *site && upstream.sets.is_empty();
            }
        }
        drop_stats_of_removed(stats, spec, &routes, &upstreams);

        // A new connection has no route yet, so it checks for a stalled client often enough for the
        // shortest timeout. Without routes, the timeout of idle connections stands in.
        let body_idle_timeout_min = routes.iter().map(|route| route.body_idle_timeout).min();
        let unhealthy = (0..upstreams.len()).filter(|index| verdicts[*index] == Verdict::Unhealthy);

        Self {
            unhealthy: unhealthy.map(|index| (index, ())).collect(),
            by_id: Arc::new(
                upstreams
                    .iter()
                    .map(|upstream| (upstream.id, upstream.index))
                    .collect(),
            ),
            index: Arc::new(index),
            upstreams: upstreams.into(),
            routes,
            tcp_routes,
            session_rules: self.session_rules.clone(),
            is_state_in_doubt: self.is_state_in_doubt,
            sets,
            limits: spec.proxy.clone(),
            health: spec.health.clone(),
            body_idle_timeout_min: body_idle_timeout_min.unwrap_or(spec.proxy.keep_alive_timeout.0),
            short_keep_alive: short_keep_alive::floating_ips(spec).into(),
            tls_ports: Arc::new(
                spec.floating_ips
                    .with_spares()
                    .iter()
                    .map(|ip| (ip.name.clone(), ip.tls_ports.clone()))
                    .collect(),
            ),
            ..Self::empty()
        }
    }

    /// Builds the upstreams of a new specification, which belong to no set yet.
    fn rebuilt_upstreams(&self, spec: &ClusterSpec, stats: &TableStats) -> Vec<Upstream> {
        // A TCP server keeps its counters under a new name, and a new address gets new counters.
        let known = self.state.spec.as_ref();
        let changes = known
            .map(|it| it.tcp_server_changes(spec))
            .unwrap_or_default();
        let old_names: BTreeMap<_, _> = changes
            .iter()
            .filter_map(|(old, new)| Some((new.as_ref()?, old)))
            .collect();
        let same_server = |name: &UpstreamName| match old_names.get(name) {
            Some(old) => self.upstream(old),
            None if changes.contains_key(name) => None,
            None => self.upstream(name),
        };

        let upstream = |(index, of): (usize, &UpstreamSpec)| Upstream {
            index,
            name: of.name.clone(),
            site: of.site.clone(),
            // Affinity cookies name the upstream by this hash, which is the same on all nodes.
            id: rendezvous::score(of.name.as_str(), spec.cluster.as_str().as_bytes()),
            target: Arc::new(ConnectTarget::of(of)),
            weight: of.weight,
            idle_max: of.keep_alive_timeout.map_or(IDLE_MAX, |timeout| timeout.0),
            slots: of.connections_max.map(|max| {
                // The semaphore is sized for one limit, so a changed limit gets a new one.
                let former = same_server(&of.name).and_then(|former| former.slots.clone());
                former
                    .filter(|(former_max, _)| *former_max == max)
                    .unwrap_or_else(|| (max, Arc::new(Semaphore::new(max as usize))))
            }),
            // A database behind a `primary_only` route keeps its clients only while it is primary.
            may_be_replica: of.is_tcp() && spec.may_be_replica(&of.name),
            is_standby: false,
            media_nodes: of.media_nodes.clone(),
            media_users: Vec::new(),
            sets: Vec::new(),
            load: same_server(&of.name)
                .map(|former| Arc::clone(&former.load))
                .unwrap_or_default(),
            stats: stats.upstreams.of(of.name.as_str(), stats.cores),
        };
        spec.upstreams.iter().enumerate().map(upstream).collect()
    }
}

/// Removes an HTTP route's upstreams at other sites. No cookie, room or retry can then lead there.
fn keep_one_site(members: &mut Vec<usize>, spec: &ClusterSpec, application_site: &SiteName) {
    let sites = members.iter().map(|member| &spec.upstreams[*member].site);
    let site = site_of_route(application_site, sites);

    members.retain(|member| {
        let upstream = &spec.upstreams[*member];
        upstream.is_tcp() || upstream.site == *site
    });
}

/// Returns all sites in the order of preference, with the witness sites last.
fn site_order(state: &State, ip: Option<&FloatingIpSpec>) -> Vec<SiteName> {
    let sites = state.spec.iter().flat_map(|spec| &spec.sites);
    let mut order = state.site_preference(ip);
    order.extend(sites.filter(|it| it.witness).map(|it| it.name.clone()));
    order
}

/// Drops the statistics of the routes and upstreams that a new specification lacks.
fn drop_stats_of_removed(
    stats: &TableStats,
    spec: &ClusterSpec,
    routes: &[Route],
    upstreams: &[Upstream],
) {
    let route_names = spec
        .tcp_routes
        .iter()
        .map(|route| &route.name)
        .chain(routes.iter().map(|route| &route.name));
    let route_names: BTreeSet<_> = route_names.map(RouteName::as_str).collect();
    stats.routes.keep(|name| route_names.contains(name));

    let upstream_names: BTreeSet<_> = upstreams
        .iter()
        .map(|upstream| upstream.name.as_str())
        .collect();
    stats.upstreams.keep(|name| upstream_names.contains(name));
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use twinsite_model::WallTime;
    use twinsite_model::state::{Drain, VerdictRecord};

    fn name(number: usize) -> UpstreamName {
        UpstreamName::new(format!("m{number}")).unwrap()
    }

    /// Returns a state with one route for each list of upstreams. An empty list means all.
    fn state(upstreams: usize, routes: &[&[usize]]) -> State {
        let mut spec = twinsite_model::spec::from_toml(include_str!(
            "../../../../../../deploy/example/cluster.toml"
        ))
        .unwrap();
        let upstream =
            |n| UpstreamSpec::new(name(n), spec.sites[n % 2].name.clone(), format!("m{n}:80"));
        spec.upstreams = (0..upstreams).map(upstream).collect();

        let route = |(number, members): (usize, &&[usize])| RouteSpec {
            upstreams: members.iter().copied().map(name).collect(),
            ..RouteSpec::new(format!("r{number}").parse().unwrap())
        };
        spec.routes = routes.iter().enumerate().map(route).collect();
        State {
            spec: Some(Arc::new(spec)),
            ..State::default()
        }
    }

    fn set_verdict(state: &mut State, number: usize, health: Verdict) {
        state.verdicts.insert(
            name(number),
            VerdictRecord {
                health,
                since: WallTime(0),
                evidence: Vec::new(),
            },
        );
    }

    fn build(state: &State) -> RoutingTable {
        RoutingTable::empty()
            .updated(state, &TableStats::default())
            .table
    }

    #[test]
    fn one_verdict_changes_one_upstream_and_shares_the_rest() {
        let mut state = state(2_000, &[&[], &[], &[1, 3]]);
        let before = build(&state);
        assert_eq!(
            before.sets.len(),
            2,
            "routes with the same upstreams share a set"
        );

        set_verdict(&mut state, 8, Verdict::Unhealthy);
        let update = before.updated(&state, &TableStats::default());
        assert_eq!(
            (update.affected, update.is_rebuilt, update.affects_tls),
            ([8].into(), false, false)
        );
        assert!(Arc::ptr_eq(&before.upstreams, &update.table.upstreams));
        assert!(Arc::ptr_eq(&before.routes, &update.table.routes));
        assert!(Arc::ptr_eq(&before.sets[1], &update.table.sets[1]));
    }

    #[test]
    fn the_witness_comes_last_unless_a_route_has_all_sites() {
        let mut state = state(3, &[&[2, 1, 0], &[2, 1, 0]]);
        let spec = Arc::make_mut(state.spec.as_mut().unwrap());
        spec.upstreams[2].site = spec
            .sites
            .iter()
            .find(|it| it.witness)
            .unwrap()
            .name
            .clone();
        spec.routes[1].all_sites = true;
        let tiers = |table: &RoutingTable, route: usize| -> Vec<Vec<usize>> {
            table
                .tiers(&table.routes[route].selection, None)
                .map(Vec::from)
                .collect()
        };

        let table = build(&state);
        assert_eq!(tiers(&table, 0), [[0], [1], [2]]);
        assert_eq!(tiers(&table, 1), [[2, 1, 0]]);

        set_verdict(&mut state, 1, Verdict::Unhealthy);
        let table = table.updated(&state, &TableStats::default()).table;
        assert_eq!(tiers(&table, 1), [[2, 0]]);
    }

    #[test]
    fn a_room_server_without_media_keeps_its_rooms_and_comes_last() {
        let mut state = state(5, &[&[0, 1]]);
        let spec = Arc::make_mut(state.spec.as_mut().unwrap());
        spec.upstreams[0].media_nodes = vec![name(2), name(4)];
        spec.upstreams[1].media_nodes = vec![name(3)];
        (0..5).for_each(|number| set_verdict(&mut state, number, Verdict::Healthy));

        // One working media node is enough. Without any, a room still has its chat.
        let mut table = build(&state);
        for (lost, order) in [(2, [0, 1]), (4, [1, 0]), (3, [0, 1])] {
            set_verdict(&mut state, lost, Verdict::Unhealthy);
            table = table.updated(&state, &TableStats::default()).table;

            let route = &table.routes[0];
            let tiers = table.tiers(&route.selection, None);
            assert_eq!(tiers.flatten().copied().collect::<Vec<_>>(), order);
            assert!(table.keeps_rooms(route, &table.upstreams[0]));
        }
    }

    proptest! {
        // Each case builds many tables.
        #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases.div_ceil(4)))]

        #[test]
        fn an_updated_table_equals_a_new_one(
            batches in
                prop::collection::vec(prop::collection::vec((0..6_usize, 0..5_u8), 1..6), 1..20),
        ) {
            let mut state = state(6, &[&[], &[4, 0, 2, 1], &[5]]);
            Arc::make_mut(state.spec.as_mut().unwrap()).upstreams[0].media_nodes = vec![name(3)];
            let mut table = build(&state);
            for batch in batches {
                for (number, change) in batch {
                    let drain = Drain {
                        since: WallTime(0),
                        by: String::new(),
                        deadline: None,
                    };
                    match change {
                        0 => set_verdict(&mut state, number, Verdict::Healthy),
                        1 | 2 => set_verdict(&mut state, number, Verdict::Unhealthy),
                        3 => drop(state.drains.insert(name(number), drain)),
                        _ => drop(state.drains.remove(&name(number))),
                    }
                }
                let update = table.updated(&state, &TableStats::default());
                let new = build(&state);
                prop_assert_eq!(&update.table.unhealthy, &new.unhealthy);
                for route in new.routes.iter() {
                    prop_assert!(
                        update
                            .table
                            .tiers(&route.selection, None)
                            .eq(new.tiers(&route.selection, None))
                    );
                    for upstream in new
                        .upstreams
                        .iter()
                        .filter(|it| new.of_route(route, &it.name).is_some())
                    {
                        let is_same =
                            table.keeps_rooms(route, upstream) == new.keeps_rooms(route, upstream);
                        prop_assert!(is_same || update.affected.contains(&upstream.index));
                    }
                }
                table = update.table;
            }
        }
    }
}
