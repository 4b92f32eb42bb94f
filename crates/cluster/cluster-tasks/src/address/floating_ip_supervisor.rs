//! Starts a lease task for each floating IP that this node may own, and withdraws its driver when
//! the node no longer may.

use super::floating_ip_driver::{FloatingIpDeps, FloatingIpHandle, ServedPorts};
use super::lease_task::{AssignedDriver, FloatingIpDriver, LeaseIdentity, LeaseTask};
use super::long_lease::LongLeaseHolder;
use super::owner_watches::OwnerWatches;
use super::renewal_batch::RenewalBatch;
use crate::context::NodeContext;
use crate::peer::peers::PeerRpc;
use crate::runtime::NodeRuntime;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument;
use twinsite_model::spec::{FloatingIpSpec, ProviderKind};
use twinsite_model::{ClusterSpec, FloatingIpName, InterfaceName};

/// Manages the lease tasks of the floating IPs. A started task runs until this incarnation ends.
pub(crate) struct FloatingIpSupervisor<M: NodeRuntime> {
    tasks: BTreeMap<FloatingIpName, FloatingIpTask>,
    /// Started with the first lease task.
    owners: Option<OwnerWatches>,
    renewal_batch: RenewalBatch,
    /// Join handles of the lease tasks.
    join_handles: Vec<M::JoinHandle<()>>,
    /// Aborts the lease tasks, without a release, when this supervisor is dropped.
    orphaned: CancellationToken,
    _orphans: DropGuard,
}

/// Returns the ports of an address. The ports of a routed address need not be free, because every
/// candidate serves it all the time.
fn served_ports(ip: &FloatingIpSpec) -> ServedPorts {
    let to_be_free = if ip.reach().is_routed() {
        Vec::new()
    } else {
        ip.socket_addresses().collect()
    };
    ServedPorts {
        ports: ip.listening_ports().to_vec(),
        to_be_free,
    }
}

/// Settings that define where and how an address is held. Changing one of them restarts the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
struct AddressBinding {
    provider: ProviderKind,
    address: Option<IpAddr>,
    interface: Option<InterfaceName>,
}

impl AddressBinding {
    fn of(ip: &FloatingIpSpec) -> Self {
        let FloatingIpSpec {
            provider,
            address,
            interface,
            ..
        } = ip.clone();
        Self {
            provider,
            address,
            interface,
        }
    }
}

/// A held address with its ports and its driver.
struct ActiveDriver {
    binding: AddressBinding,
    ports: ServedPorts,
    ip_driver: Arc<FloatingIpHandle>,
}

/// Control handle for the lease task of one floating IP.
struct FloatingIpTask {
    assigned_driver: watch::Sender<AssignedDriver>,
    /// Address settings and driver; `None` while this node must not hold the address.
    driver: Option<ActiveDriver>,
    stop: CancellationToken,
}

impl FloatingIpTask {
    /// Releases the address until a driver is assigned again.
    fn withdraw(&mut self) {
        if self.driver.take().is_some() {
            self.assigned_driver.send_replace(None);
        }
    }
}

impl<M: NodeRuntime> Default for FloatingIpSupervisor<M> {
    fn default() -> Self {
        let orphaned = CancellationToken::new();
        let orphans = orphaned.clone().drop_guard();
        Self {
            tasks: BTreeMap::new(),
            owners: None,
            renewal_batch: RenewalBatch::default(),
            join_handles: Vec::new(),
            orphaned,
            _orphans: orphans,
        }
    }
}

impl<M: NodeRuntime> FloatingIpSupervisor<M> {
    /// Ensures one lease task for each floating IP that this node may own and has driver
    /// dependencies for.
    pub(crate) fn reconcile<P: PeerRpc>(
        &mut self,
        spec: &ClusterSpec,
        node_context: &NodeContext<M, P>,
        mut deps: impl FnMut(&FloatingIpSpec) -> Option<FloatingIpDeps>,
    ) {
        for ip in spec.floating_ips.with_spares() {
            let driver = self
                .tasks
                .get(&ip.name)
                .and_then(|task| task.driver.as_ref());
            if let Some(driver) = driver.filter(|driver| driver.binding == AddressBinding::of(ip)) {
                driver.ip_driver.set_timing(spec.timing());
                continue;
            }

            // Another address or interface under the same name: the old one is released before the
            // new driver starts.
            if (driver.is_some() || spec.is_candidate(ip, node_context.me))
                && let Some(deps) = deps(ip)
            {
                self.start_driver(spec, ip, deps, node_context);
            }
        }
    }

    /// Withdraws the drivers of addresses that this node may not own, and returns whether there was
    /// one. A node at a site that is no longer allowed serves an address as long as it
    /// `is_leaving`.
    pub(crate) fn withdraw_others<P: PeerRpc>(
        &mut self,
        spec: &ClusterSpec,
        node_context: &NodeContext<M, P>,
        is_leaving: impl Fn(&FloatingIpName) -> bool,
    ) -> bool {
        let me = node_context.me;
        let may_own = spec.node(me).is_some_and(|node| node.kind.may_own());
        let stays =
            |ip: &FloatingIpSpec| spec.is_candidate(ip, me) || may_own && is_leaving(&ip.name);
        let kept: BTreeSet<_> = spec
            .floating_ips
            .with_spares()
            .iter()
            .filter(|ip| stays(ip))
            .map(|ip| &ip.name)
            .collect();

        let mut has_withdrawn = false;
        for (ip, task) in self
            .tasks
            .iter_mut()
            .filter(|(ip, task)| task.driver.is_some() && !kept.contains(ip))
        {
            task.withdraw();
            node_context.ip_driver.lock().remove(ip);
            has_withdrawn = true;
        }
        has_withdrawn
    }

    /// Applies port changes from the specification without moving the address. Call this only after
    /// the proxy knows the new ports, so that a TLS port is not mistaken for a plain one. A
    /// `closed` entrance has no ports, so the kernel refuses its clients.
    pub(crate) fn reconcile_ports(
        &mut self,
        spec: &ClusterSpec,
        closed: &BTreeSet<FloatingIpName>,
    ) {
        for ip in spec.floating_ips.with_spares() {
            let driver = self
                .tasks
                .get_mut(&ip.name)
                .and_then(|task| task.driver.as_mut());
            let mut wanted = served_ports(ip);
            if closed.contains(&ip.name) {
                wanted.ports.clear();
            }

            if let Some(driver) = driver
                && driver.ports != wanted
            {
                driver.ip_driver.serve(wanted.clone());
                driver.ports = wanted;
            }
        }
    }

    /// Starts a driver for an address, and passes it to the lease task, which starts on first use.
    /// A lease task with an earlier driver releases the address before it uses the new driver.
    fn start_driver<P: PeerRpc>(
        &mut self,
        spec: &ClusterSpec,
        ip: &FloatingIpSpec,
        deps: FloatingIpDeps,
        node_context: &NodeContext<M, P>,
    ) {
        let NodeContext {
            me,
            incarnation,
            raft,
            controller_task,
            peers,
            supervisor,
            ip_driver: all_drivers,
            report_soon,
            ..
        } = node_context;

        let ip_driver = FloatingIpHandle::start::<M>(
            ip.name.clone(),
            served_ports(ip),
            spec.timing(),
            deps,
            Arc::clone(report_soon),
            supervisor,
        );
        all_drivers
            .lock()
            .insert(ip.name.clone(), Arc::clone(&ip_driver));

        let new_driver: AssignedDriver = Some(Arc::clone(&ip_driver) as Arc<dyn FloatingIpDriver>);

        if self.tasks.is_empty() {
            self.start_long_lease_holder(node_context);
        }

        // One task follows the owners in the replicated state for all lease tasks.
        let owners = self.owners.get_or_insert_with(|| {
            let owners = OwnerWatches::default();
            let run =
                supervisor.transient("the watch of the owners", owners.clone().run(raft.clone()));
            drop(M::spawn_urgent(
                self.orphaned.clone().run_until_cancelled_owned(run),
            ));
            owners
        });

        let is_new_task = !self.tasks.contains_key(&ip.name);
        let task = self.tasks.entry(ip.name.clone()).or_insert_with(|| {
            let assigned_driver = watch::Sender::new(new_driver.clone());
            let is_reloading = Arc::clone(&node_context.is_reloading);
            let identity = LeaseIdentity {
                ip: ip.name.clone(),
                node: *me,
                incarnation: *incarnation,
                is_reloading,
            };

            let task = LeaseTask::new(
                identity,
                raft.clone(),
                controller_task.clone(),
                peers.clone(),
                assigned_driver.subscribe(),
                spec.timing(),
                node_context.margins.clone(),
            )
            .with_batch(self.renewal_batch.clone())
            .with_quorum(node_context.quorum.clone());

            let stop = CancellationToken::new();
            let span = tracing::debug_span!("lease", ip = %ip.name);
            let run = supervisor.transient(
                format!("the lease of {}", ip.name),
                task.run(owners.watch(&ip.name), stop.clone())
                    .instrument(span),
            );

            let orphaned = self.orphaned.clone();
            self.join_handles.push(M::spawn_urgent(async move {
                let _orphaned = orphaned.run_until_cancelled(run).await;
            }));
            FloatingIpTask {
                assigned_driver,
                driver: None,
                stop,
            }
        });

        // A new task got its driver with its channel. Sending the driver again would look like a
        // replacement, and make the task release the address.
        if !is_new_task {
            task.assigned_driver.send_replace(new_driver);
        }
        task.driver = Some(ActiveDriver {
            binding: AddressBinding::of(ip),
            ports: served_ports(ip),
            ip_driver,
        });
    }

    fn start_long_lease_holder<P: PeerRpc>(&self, node_context: &NodeContext<M, P>) {
        let holder = LongLeaseHolder {
            me: node_context.me,
            incarnation: node_context.incarnation,
            raft: node_context.raft.clone(),
            peers: node_context.peers.clone(),
            watch: node_context.quorum.long_leases.clone(),
            renewed_at: parking_lot::Mutex::default(),
        };
        let run = node_context
            .supervisor
            .transient("the long leases", holder.run());
        drop(M::spawn_urgent(
            self.orphaned.clone().run_until_cancelled_owned(run),
        ));
    }

    /// Releases every floating IP gracefully.
    pub(crate) async fn end(mut self) {
        for task in self.tasks.values() {
            task.stop.cancel();
        }
        for task in self.join_handles.drain(..) {
            let _ended = task.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_binding_changes_restart_the_driver() {
        let text = include_str!("../../../../../deploy/example/cluster.toml");
        let ip = twinsite_model::spec::from_toml(text).unwrap().floating_ips[0].clone();
        let changed = |change: fn(&mut FloatingIpSpec)| {
            let mut other = ip.clone();
            change(&mut other);
            assert_ne!(other, ip);
            AddressBinding::of(&other) != AddressBinding::of(&ip)
        };
        assert!(changed(
            |ip| ip.interface = Some(InterfaceName::new("eth7").unwrap())
        ));
        assert!(changed(|ip| ip.address = "203.0.113.11".parse().ok()));
        assert!(
            !changed(|ip| ip.ports.push(443)),
            "the address stays while its ports change"
        );
        assert!(!changed(|ip| drop(ip.sites.pop())));
    }
}
