//! The packet filter rules and routes that `netlink` addresses leave on this host. Keeps the routes
//! in place, and removes everything once this node no longer manages an address.
//!
//! The kernel does not show which node has created a rule, and several clusters may share a host.
//! So the node records its addresses in its data directory, and removes only their rules.

use super::listening::local_ports;
use super::preflight::eligible_ips;
use crate::tasks::exclusions::is_removed;
use crate::tasks::shared::NodeShared;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_floating_ip::{
    ReplyRoute, installed_rules, remove_routed, remove_rules, route_replies,
};
use twinsite_model::spec::FloatingIpSpec;
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId};
use twinsite_node_config::checksum_file;
use twinsite_node_config::config::NodeConfig;

/// The record's name in the data directory.
const RECORD_FILE: &str = "floating-ips";
/// Interval between two rounds. The kernel deletes the routes of an interface with its last
/// address, and a standby must have them again before it counts as unfit.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);

/// Floating IPs, by name and address.
pub(crate) type AddressSet = BTreeSet<(FloatingIpName, IpAddr)>;

/// Returns the floating IPs for which this node may have rules; `None` if it has no readable
/// record.
pub(crate) fn read_record(data: &Path) -> Option<AddressSet> {
    serde_json::from_str(&checksum_file::read(data, RECORD_FILE).ok()??).ok()
}

/// Reconciles this host's rules and routes with the committed specification.
pub(crate) struct NetworkReconciler {
    config: NodeConfig,
    /// The addresses that this node may hold on an interface.
    wanted: BTreeSet<IpAddr>,
    routes: Vec<ReplyRoute>,
    /// The floating IPs that may have rules or routes.
    managed: AddressSet,
    /// The value of `managed` in the record on disk.
    recorded: AddressSet,
    /// The routed addresses that this process has served.
    served: BTreeSet<FloatingIpName>,
    /// The last error, kept so that it is logged only once.
    error: Option<String>,
}

impl NetworkReconciler {
    pub(crate) fn new(config: NodeConfig) -> Self {
        let recorded = read_record(&config.data).unwrap_or_default();
        Self {
            config,
            wanted: BTreeSet::new(),
            routes: Vec::new(),
            served: BTreeSet::new(),
            managed: recorded.clone(),
            recorded,
            error: None,
        }
    }

    /// Keeps this host's rules, routes and record in line with the specification, until the node
    /// stops.
    ///
    /// The task ends early if `reconcile` panics, because the reconciler is then lost.
    pub(crate) async fn run(mut self, shared: Arc<NodeShared>) {
        let mut last_inputs = None;
        loop {
            let state = shared.node.raft.state();
            let is_removed = is_removed(&shared);
            if let Some(spec) = &state.spec {
                let spec_revision = state.spec_changed();
                let inputs = Some((spec_revision, is_removed));
                let inputs_changed = last_inputs != inputs;
                last_inputs = inputs;

                if inputs_changed && is_removed {
                    // A node that was removed from the cluster may never receive the specification
                    // that omits it. So it ignores its own copy, and wants no address.
                    self.set_wanted(std::iter::empty());
                } else if inputs_changed {
                    self.set_wanted(eligible_ips(spec, shared.node.me));
                }
                if inputs_changed {
                    let me = (!is_removed).then_some(shared.node.me);
                    self.record_waiting_ports(spec, me).await;
                }
                self.remove_excluded(spec, &shared);

                // Other tasks of this process install rules too, and those must be removed one day.
                self.managed.extend(installed_rules());

                // A new specification may have dropped the last gateway. `has_work` would not show
                // that its route must go.
                let may_have_stale_route = inputs_changed && !self.managed.is_empty();
                if may_have_stale_route || self.has_work() {
                    // The blocking thread must own the reconciler, and hands it back.
                    let work = move || {
                        self.reconcile();
                        self
                    };
                    let Ok(this) = tokio::task::spawn_blocking(work).await else {
                        return;
                    };
                    self = this;
                }
            }
            record_task_progress();
            TokioRuntime::next_round(RECONCILE_INTERVAL).await;
        }
    }

    /// Tells the guardian at which ports clients must wait if this node dies. A client that has
    /// another entrance is better off with a refusal.
    async fn record_waiting_ports(&self, spec: &ClusterSpec, me: Option<NodeId>) {
        let waits = |ip: &&FloatingIpSpec| {
            ip.reach().needs_calls() && spec.other_entrances(ip).next().is_none()
        };
        let ports_of = |me| {
            eligible_ips(spec, me)
                .filter(waits)
                .flat_map(move |ip| local_ports(spec, ip, me))
        };
        let ports: Vec<_> = me.into_iter().flat_map(ports_of).collect();

        let data = self.config.data.clone();
        let record = move || twinsite_guardian::record_waiting_ports(&data, &ports);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(record).await {
            tracing::warn!(%error, "recording the routed ports for the guardian failed");
        }
    }

    /// Removes a routed address once its `sites` exclude this node, and its route has left. The
    /// kernel would otherwise refuse this host's own connections to it.
    fn remove_excluded(&mut self, spec: &ClusterSpec, shared: &NodeShared) {
        for ip in spec.floating_ips.with_spares() {
            let Some((address, interface)) = ip.address.zip(self.config.permanent_interface(ip))
            else {
                continue;
            };

            if shared.node.ip_driver.of(&ip.name).is_some() {
                self.served.insert(ip.name.clone());
            } else if spec.candidates(ip).all(|node| node.id != shared.node.me)
                && self.served.remove(&ip.name)
                && let Err(error) = remove_routed(address, &interface)
            {
                tracing::warn!(
                    ip = %ip.name,
                    %error,
                    "removing the address failed; run `ip address delete`"
                );
            }
        }
    }

    /// Derives the wanted addresses and routes from the floating IPs that this node may own, and
    /// extends `managed`. The kernel changes only in [`Self::reconcile`].
    fn set_wanted<'a>(&mut self, eligible: impl Iterator<Item = &'a FloatingIpSpec>) {
        self.wanted.clear();
        self.routes.clear();

        for ip in eligible {
            let Some(address) = ip.address else { continue };
            let interface = self.config.interface(ip);

            // No rule may block a routed address. It may have some from a version that kept no
            // record.
            if interface.is_some() || ip.reach().is_routed() {
                self.managed.insert((ip.name.clone(), address));
            }

            if let Some(interface) = interface {
                self.wanted.insert(address);
                self.routes.extend(ip.gateway.map(|gateway| ReplyRoute {
                    address,
                    interface,
                    prefix: ip.prefix,
                    gateway,
                }));
            }
        }
    }

    /// Whether there are rules to remove, routes to keep in place, a record to write, or a failure
    /// to retry.
    fn has_work(&self) -> bool {
        let has_former = self
            .managed
            .iter()
            .any(|(_, address)| !self.wanted.contains(address));
        has_former
            || !self.routes.is_empty()
            || self.managed != self.recorded
            || self.error.is_some()
    }

    /// Updates the kernel and the record, and logs a new error. It blocks.
    fn reconcile(&mut self) {
        let reconciled = self.reconcile_kernel();
        let recorded = self.write_record();

        let error = reconciled
            .and(recorded)
            .err()
            .map(|error| error.to_string());
        if error != self.error
            && let Some(error) = &error
        {
            tracing::error!(
                %error,
                "updating the rules and routes of floating IPs failed; retrying"
            );
        }
        self.error = error;
    }

    /// Removes the rules of former addresses, and sets the routes. One failure stops no other
    /// removal.
    fn reconcile_kernel(&mut self) -> io::Result<()> {
        let mut result = Ok(());
        let mut released = AddressSet::new();
        for (name, address) in self
            .managed
            .iter()
            .filter(|(_, address)| !self.wanted.contains(address))
        {
            match remove_rules(name, *address) {
                Ok(true) => {
                    released.insert((name.clone(), *address));
                }
                Ok(false) => {} // the address is not released yet
                Err(error) => result = Err(error),
            }
        }

        // An address keeps its route until its release, so that clients receive the last packets.
        let addresses = released
            .iter()
            .map(|(_, address)| address)
            .chain(&self.wanted)
            .copied()
            .collect();
        route_replies(&self.routes, &addresses)?;
        self.managed.retain(|ip| !released.contains(ip));
        result
    }

    fn write_record(&mut self) -> io::Result<()> {
        if self.managed != self.recorded {
            checksum_file::write(
                &self.config.data,
                RECORD_FILE,
                &serde_json::to_string(&self.managed)?,
            )?;
            self.recorded.clone_from(&self.managed);
        }
        Ok(())
    }
}
