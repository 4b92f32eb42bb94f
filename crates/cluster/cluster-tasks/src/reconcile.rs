//! Reconciles the running node with the agreed state and the observed routes. Each pass derives
//! what must hold, so a timeout, a snapshot or a restart loses nothing. A change only makes the
//! next pass run sooner.

mod closures;
mod drains;
mod lost_owner;
mod names;

pub use lost_owner::StaleConnections;

use crate::address::arrivals::{Arrival, Arrivals};
use crate::address::floating_ip_driver::FloatingIpDeps;
use crate::address::floating_ip_supervisor::FloatingIpSupervisor;
use crate::clients::ClientTraffic;
use crate::context::NodeContext;
use crate::observe::outside::ExternalProber;
use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use crate::timing::timing;
use drains::Drains;
use names::{Departures, NameObservations};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::{StateChange, SubscriptionEnd};
use twinsite_controller::report::ping_interval;
use twinsite_controller::report::report_interval;
use twinsite_controller::{LeaseStopReason, election_order};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::spec::Reach;
use twinsite_model::state::shared_map::changed_keys;
use twinsite_model::{BootTime, ClusterSpec, Event, FloatingIpName, Owner, State, Token, Verdict};
use twinsite_rooms::Sessions;

/// Maximum number of waiting changes that are applied together.
const BATCH_MAX: usize = 256;
/// Time allowed for closing client connections after an address is routed elsewhere.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The parts of a node that follow the state, and the kernel calls that the end of a move needs.
pub trait NodeHooks: Send + 'static {
    /// Restarts the record of changes at this state. The changes that led to it are unknown.
    fn begin(&mut self, state: &Arc<State>);

    /// Adds a revision to the record of changes: for watchers, logs and incident reports. No
    /// decision depends on it.
    fn publish(&mut self, change: &StateChange);

    /// Applies a new specification.
    fn configure(&mut self, spec: &ClusterSpec);

    /// Gives the state to the data plane. `before` is that of the last pass. Runs after
    /// [`Self::configure`].
    fn follow(&mut self, before: &State, state: &State, arrivals: &Arrivals);

    /// Returns the driver dependencies for an address, or `None` if this machine cannot hold it.
    fn driver_deps(&mut self, ip: &FloatingIpSpec) -> Option<FloatingIpDeps>;

    /// Sends tickle ACKs to the clients that were connected under earlier tokens, and are not kept.
    /// Such a packet provokes a reply, which this kernel answers with a reset.
    fn reset_earlier_clients(&mut self, ip: &FloatingIpSpec, token: Token);

    /// Aborts connections between other programs' sockets on this host and a lost node.
    fn abort_connections(&mut self, stale: StaleConnections);
}

/// Task that applies the replicated state to the running node.
pub struct StateReconciler<M: NodeRuntime, P: PeerRpc, S: NodeHooks> {
    context: Arc<NodeContext<M, P>>,
    hooks: S,
    sessions: Sessions,
    outside: Arc<ExternalProber>,
    /// `None` on a witness.
    traffic: Option<ClientTraffic>,
    ip_supervisor: FloatingIpSupervisor<M>,
    /// The state of the last pass.
    applied: Arc<State>,
    arrivals: Arrivals,
    drains: Drains,
    departures: Departures,
    /// The second entrances and the names that refuse clients here.
    closed: BTreeSet<FloatingIpName>,
    /// The closed entrances whose open connections continue.
    draining: BTreeSet<FloatingIpName>,
    started_at: BootTime,
}

impl<M: NodeRuntime, P: PeerRpc, S: NodeHooks> StateReconciler<M, P, S> {
    /// Creates the task without starting it.
    pub fn new(
        context: Arc<NodeContext<M, P>>,
        hooks: S,
        sessions: Sessions,
        outside: Arc<ExternalProber>,
        traffic: Option<ClientTraffic>,
    ) -> Self {
        Self {
            context,
            hooks,
            sessions,
            outside,
            traffic,
            ip_supervisor: FloatingIpSupervisor::default(),
            applied: Arc::default(),
            arrivals: Arrivals::default(),
            drains: Drains::default(),
            departures: Departures::default(),
            closed: BTreeSet::new(),
            draining: BTreeSet::new(),
            started_at: M::boot_now(),
        }
    }

    /// Runs a pass at the start, after changes of the state, and when a route or a closure changes.
    /// Once `stop` is cancelled or the consensus has stopped, releases every floating IP
    /// gracefully.
    pub async fn run(mut self, stop: CancellationToken) {
        let raft = self.context.raft.clone();
        let (state, mut changes) = raft.subscribe();
        self.begin(&state);

        let mut checked_at = M::boot_now();
        loop {
            record_task_progress();

            // A pending arrival waits for a provider's route. Without a quorum, an entrance may
            // close or open. Neither event brings a new revision, so a timer checks both. It has
            // the pace of this node's reports to the leader, whose responses bring the routes and
            // the quorum's age.
            let until_check = (checked_at + report_interval(&timing(&raft))).since(M::boot_now());
            let needs_check = !self.arrivals.are_completed()
                || closures::may_change(&self.applied, self.context.me)
                || has_names(&self.applied);

            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = M::sleep(until_check), if needs_check => {
                    checked_at = M::boot_now();
                    self.check_observations();
                }
                change = changes.next() => {
                    let waiting = std::iter::from_fn(|| changes.next_waiting()).take(BATCH_MAX);
                    if self.apply_changes(std::iter::once(change).chain(waiting)).is_err() {
                        if raft.status().borrow().stopped.is_some() {
                            break;
                        }

                        // The subscription has missed changes, so it restarts at the newest state.
                        let (state, new_subscription) = raft.subscribe();
                        changes = new_subscription;
                        self.begin(&state);
                    }
                }
            }
        }

        self.ip_supervisor.end().await;
    }

    fn begin(&mut self, state: &Arc<State>) {
        self.hooks.begin(state);
        self.reconcile(state);
    }

    /// Publishes every change, and then applies only the last state.
    fn apply_changes(
        &mut self,
        changes: impl Iterator<Item = Result<Arc<StateChange>, SubscriptionEnd>>,
    ) -> Result<(), SubscriptionEnd> {
        let mut last = None;
        let mut needs_pass = false;
        for change in changes {
            let change = change?;
            if change.skipped {
                self.hooks.begin(&change.state);
            } else {
                self.hooks.publish(&change);
            }
            needs_pass |= change.skipped || !change.events.iter().all(concerns_rooms_only);
            last = Some(change);
        }

        match last {
            Some(last) if needs_pass => self.reconcile(&last.state),
            Some(last) => self.context.quorum.applied(&last.state),
            None => {}
        }

        Ok(())
    }

    /// Runs a pass if a route or a closure has changed, or if the end of a move can now be
    /// completed.
    fn check_observations(&mut self) {
        let state = Arc::clone(&self.applied);
        let has_changed = self.observe_arrivals(&state)
            || self.observe_departures(&state)
            || self.closed_entrances(&state) != self.closed;
        let has_completed = self.complete_arrivals(&state);
        if has_completed || has_changed {
            self.reconcile(&state);
        } else {
            // A client may have returned before the listeners were closed.
            self.disconnect_closed();
        }
    }

    /// Returns the time since this node last knew of a quorum.
    fn quorum_age(&self) -> Duration {
        let age = self.context.quorum.age::<M>();
        age.unwrap_or_else(|| M::boot_now().since(self.started_at))
    }

    /// Follows the names that point elsewhere, and closes the connections that must not stay.
    /// Returns whether the caches of a name have expired.
    fn observe_departures(&mut self, state: &State) -> bool {
        let context = &self.context;
        let reading = |ip: &FloatingIpName| {
            let own = context.provider_statuses.of::<M>(ip).routing;
            own.or_else(|| context.routes.view(ip))
        };
        let seen = NameObservations {
            me: context.me,
            now: M::boot_now(),
            arrivals: &self.arrivals,
            is_cut_off: self.quorum_age() >= timing(&context.raft).detection_time(),
            reading,
        };

        let expired = self.departures.update(state, &seen);
        for ip in &expired {
            if names::closes_connections(state, ip, (context.me, context.incarnation)) {
                self.disconnect(ip.clone());
            }
        }
        !expired.is_empty()
    }

    fn closed_entrances(&self, state: &State) -> BTreeSet<FloatingIpName> {
        let age = self.quorum_age();
        let first_serves =
            |second: &FloatingIpName| self.context.signs_of_life.are_fresh(second, M::boot_now());

        let mut closed = closures::ordered(state, age);
        closed.extend(closures::isolated(
            state,
            self.context.me,
            age,
            first_serves,
        ));
        closed.extend(self.departures.lost(state, self.context.me));
        closed
    }

    /// Logs the changes that this node has decided alone. The leader's orders are events.
    fn log_own_closures(&self, state: &State, closed: &BTreeSet<FloatingIpName>) {
        for ip in closed
            .difference(&self.closed)
            .filter(|ip| state.closure(ip).is_none())
        {
            tracing::warn!(
                %ip,
                "entrance closed: this node is cut off, and another one serves the clients"
            );
        }
        for ip in self.closed.difference(closed) {
            tracing::info!(%ip, "entrance opened");
        }
    }

    /// Makes the responses at a draining entrance ask clients to reconnect. Their next connection
    /// goes to the first entrance.
    fn drain_entrances(&mut self, state: &State) {
        let mut draining = self.closed.clone();
        draining.retain(|ip| state.is_entrance_draining(ip));

        if let Some(traffic) = &self.traffic {
            for ip in draining.symmetric_difference(&self.draining) {
                traffic.connections.set_draining(ip, draining.contains(ip));
            }
        }
        self.draining = draining;
    }

    fn disconnect_closed(&self) {
        if self.closed.is_empty() {
            return;
        }
        let Some(traffic) = &self.traffic else {
            return;
        };

        for ip in traffic
            .connections
            .served()
            .into_iter()
            .filter(|ip| self.closed.contains(ip) && !self.draining.contains(ip))
        {
            self.disconnect(ip);
        }
    }

    fn disconnect(&self, ip: FloatingIpName) {
        let Some(traffic) = &self.traffic else {
            return;
        };

        let connections = Arc::clone(&traffic.connections);
        let closing = async move {
            connections
                .close(&ip, LeaseStopReason::Planned, CLOSE_TIMEOUT)
                .await;
        };
        drop(M::spawn(
            self.context
                .supervisor
                .step("the closure of an entrance", closing),
        ));
    }

    /// Runs one pass: brings the drivers, the data plane, the relay and the ports in line with a
    /// state.
    fn reconcile(&mut self, state: &Arc<State>) {
        let before = std::mem::replace(&mut self.applied, Arc::clone(state));

        // Updates the token that accompanies this node's writes to the session store. The store
        // rejects a node that has missed a change of owner.
        self.context.quorum.applied(state);
        self.observe_arrivals(state);
        self.observe_departures(state);

        let is_new_spec = before.spec.is_none() || before.spec_changed() != state.spec_changed();
        if is_new_spec && let Some(spec) = &state.spec {
            self.hooks.configure(spec);
        }

        let closed = self.closed_entrances(state);
        let closures_changed = closed != self.closed;
        self.log_own_closures(state, &closed);
        self.closed = closed;
        self.drain_entrances(state);
        self.reconcile_drivers(state, is_new_spec, closures_changed);

        // The order in which voters stand for election depends on the sites of the owners.
        self.context.raft.set_election_order(&election_order(state));
        self.hooks.follow(&before, state, &self.arrivals);
        self.follow_upstreams(&before, state);
        self.probe_new_owners(&before, state);

        // An arrival finishes the handover of its connections. That must precede `relay.follow`,
        // which drops the handovers of ended moves.
        self.complete_arrivals(state);
        if let Some(traffic) = &self.traffic {
            if let Ok(relay) = &traffic.relay {
                relay.follow::<M>(
                    state,
                    self.context.incarnation,
                    &self.arrivals,
                    &self.context.ip_driver,
                );
            }
            // A planned move from this node first lets the running requests finish.
            self.drains.reconcile(state, &self.context, traffic);
        }

        // The ports open last, because the proxy must first know which of them use TLS.
        if (is_new_spec || closures_changed)
            && let Some(spec) = &state.spec
        {
            self.ip_supervisor.reconcile_ports(spec, &self.closed);
            self.disconnect_closed();
        }
        self.context.announce_again.notify_one();
    }

    /// Keeps a driver for each address that this node may own, and probes the others.
    fn reconcile_drivers(&mut self, state: &State, is_new_spec: bool, closures_changed: bool) {
        let Some(spec) = &state.spec else { return };
        let context = &self.context;
        let arrivals = &self.arrivals;
        let departures = &self.departures;
        let is_leaving = |ip: &FloatingIpName| {
            let is_name = spec.floating_ip(ip).is_some_and(FloatingIpSpec::is_name);
            let is_cached = is_name && !departures.has_left(ip);
            state.owner(ip).is_some_and(|owner| {
                owner.node == context.me || arrivals.of(ip) == Arrival::Pending || is_cached
            })
        };
        let has_withdrawn = self
            .ip_supervisor
            .withdraw_others(spec, context, is_leaving);
        if is_new_spec {
            self.ip_supervisor
                .reconcile(spec, context, |ip| self.hooks.driver_deps(ip));
        }

        // The target of a name's probe changes with its owner.
        if is_new_spec || has_withdrawn || closures_changed || has_names(state) {
            self.outside
                .configure::<M>(spec, |ip| self.probe_target(state, spec, ip));
        }
    }

    /// Returns the address at which this node probes a floating IP. There is none if the probe of a
    /// routed address or of a name would not leave this host, or would be refused on purpose.
    fn probe_target(
        &self,
        state: &State,
        spec: &ClusterSpec,
        ip: &FloatingIpSpec,
    ) -> Option<IpAddr> {
        let me = self.context.me;
        let is_pointless = match ip.reach() {
            Reach::Name => state.owner(&ip.name)?.node == me,
            Reach::Routed | Reach::Fixed => {
                spec.is_candidate(ip, me)
                    || self.context.ip_driver.of(&ip.name).is_some()
                    || self.closed.contains(&ip.name)
            }
            // The owner may change at any time, and `owner_changed` tells the probe of that.
            Reach::Leased => false,
        };
        state.owner_address(ip).filter(|_| !is_pointless)
    }

    /// Makes the rooms of a failed upstream be looked up again, because other nodes may have moved
    /// them.
    fn follow_upstreams(&self, before: &State, state: &State) {
        let is_unhealthy = |state: &State, upstream| {
            state
                .verdicts
                .get(upstream)
                .is_some_and(|record| record.health == Verdict::Unhealthy)
        };
        for upstream in changed_keys(&before.verdicts, &state.verdicts) {
            // Any other change may hide a failure between two passes.
            let has_only_recovered =
                is_unhealthy(before, upstream) && !is_unhealthy(state, upstream);
            if !has_only_recovered {
                self.sessions.upstream_lost(upstream);
            }
        }

        self.sessions.put_drains(
            state
                .drains
                .iter()
                .map(|(upstream, drain)| (upstream.clone(), drain.since))
                .collect(),
        );
    }

    /// Brings forward the probe of each address that has a new token.
    fn probe_new_owners(&self, before: &State, state: &State) {
        for ip in changed_keys(&before.floating_ips, &state.floating_ips) {
            let known = before.owner(ip).map(|owner| owner.token);
            if let Some(owner) = state.owner(ip).filter(|owner| Some(owner.token) != known) {
                self.outside
                    .owner_changed::<M>(ip, owner.node == self.context.me);
            }
        }
    }

    /// Updates the arrivals from the owners and the known routes. Returns whether one has changed.
    /// An arrival becomes `Observed` once the move's recorded steps, or a reading of the provider,
    /// indicate that the packets go to the owner.
    fn observe_arrivals(&mut self, state: &State) -> bool {
        let NodeContext {
            provider_statuses,
            routes,
            ..
        } = &*self.context;
        self.arrivals.update(state, |ip| {
            provider_statuses
                .of::<M>(ip)
                .routing
                .into_iter()
                .chain(routes.view(ip))
                .collect()
        })
    }

    /// Completes the `Observed` arrivals, and returns whether it completed any. A lost owner's
    /// connections at this host are aborted. At a routed address, the new owner resets the earlier
    /// clients, and the other nodes relay or close their connections.
    fn complete_arrivals(&mut self, state: &State) -> bool {
        if self.arrivals.are_completed() {
            return false;
        }
        let Some(spec) = &state.spec else {
            return false;
        };

        // Until it knows of a quorum, a node may have an old state, and could end the wrong
        // connections.
        if !self.context.quorum.is_known::<M>(&spec.timing()) {
            return false;
        }

        let has_pinged = M::boot_now() >= self.started_at + 2 * ping_interval(&spec.timing());
        let reachable = self.context.reachable_nodes();

        let mut has_completed = false;
        let mut aborted = Vec::new();
        for ip in spec.service_ips() {
            if self.arrivals.of(&ip.name) != Arrival::Observed {
                continue;
            }
            let Some(owner) = state.owner(&ip.name) else {
                continue;
            };

            // A lost owner's connections stay open at this host's meeting instances, which would
            // take a returning participant for an intruder.
            if let Some(stale) = lost_owner::stale_connections(state, &ip.name, &reachable) {
                // Before the first pings have returned, every node looks lost. The arrival stays
                // `Observed`, so a later pass tries again.
                if !has_pinged {
                    continue;
                }

                // An abort scans all sockets of the host, and covers all addresses of that owner.
                if !aborted.contains(&stale) {
                    aborted.push(stale.clone());
                    self.hooks.abort_connections(stale);
                }
            }

            // The driver binds and releases a non-routed address, and deals with the clients
            // at those moments. The connections of a name stay where they are.
            if ip.reach().is_routed_address() {
                self.settle_routed_clients(ip, owner);
            }

            self.arrivals.complete(&ip.name);
            has_completed = true;
        }

        has_completed
    }

    /// Deals with the clients that connected to a routed address before its route led to `owner`.
    fn settle_routed_clients(&mut self, ip: &FloatingIpSpec, owner: &Owner) {
        let Some(traffic) = &self.traffic else {
            return;
        };

        if owner.node != self.context.me {
            // The route leads elsewhere now, so this node's connections are relayed or closed.
            let closing = traffic.route_left::<M>(&ip.name, CLOSE_TIMEOUT);
            drop(M::spawn(
                self.context.supervisor.step("the end of a move", closing),
            ));
        } else if owner.incarnation == self.context.incarnation {
            // This process is the new owner, and resets the earlier owners' clients. Those owners
            // cannot tell the clients themselves, if the provider drops packets from a host without
            // the route.
            self.hooks.reset_earlier_clients(ip, owner.token);
        }
    }
}

fn has_names(state: &State) -> bool {
    state.spec.iter().any(|spec| spec.names().next().is_some())
}

fn concerns_rooms_only(event: &Event) -> bool {
    matches!(event, Event::RoomPinned { .. } | Event::RoomsExpired { .. })
}
