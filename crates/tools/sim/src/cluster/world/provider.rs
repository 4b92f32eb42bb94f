//! A simulated provider that routes addresses. As the public contracts describe, a call becomes a
//! task that runs for a while, and the last call wins. As users report, tasks can fail, hang or
//! take effect twice, responses get lost, and operators move addresses in the console.
//!
//! For a name, a task is a series of edits of its records. Such tasks may overlap, and a failed one
//! stops before its last edit.

use super::kernel::Kernel;
use super::zone::{Hosts, TTL, Zone};
use crate::clock::{TrueTime, nanos};
use crate::runtime::{Executor, ProcessId, SimRuntime, spawn};
use crate::trace::Trace;
use crate::violation::{Rule, Violation};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use twinsite_cluster_tasks::NodeRuntime;
use twinsite_consensus::AsyncRuntime;
use twinsite_floating_ip::ProviderFuture;
use twinsite_model::{
    BootTime, ClusterSpec, FloatingIpName, NodeId, ProviderCall, ProviderCallId, Token,
};
use twinsite_providers::records::Edit;
use twinsite_providers::{RoutedApi, RoutedError, Routing};

/// A provider's behaviour. Probabilities are percentages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProviderBehaviour {
    /// Maximum one-way network delay.
    pub(crate) way_max: Duration,
    /// Maximum time to connect. A call that is abandoned while connecting has no effect.
    pub(crate) connect_max: Duration,
    pub(crate) task_min: Duration,
    pub(crate) task_max: Duration,
    /// Probability that a response is lost.
    pub(crate) lost: u32,
    /// Probability that a call is rejected without a reason.
    pub(crate) refused: u32,
    /// Probability that a task ends without effect.
    pub(crate) fail: u32,
    /// Probability that a task hangs until the provider's staff end it.
    pub(crate) hang: u32,
    /// Probability, per request slot, that an operator moves an address in the console.
    pub(crate) restless: u32,
    /// Probability that a task takes effect again later, invisibly.
    pub(crate) twice: u32,
}

impl ProviderBehaviour {
    /// A provider that accepts every call and completes it quickly.
    pub(crate) const CALM: Self = Self {
        way_max: Duration::from_millis(20),
        connect_max: Duration::from_millis(20),
        task_min: Duration::ZERO,
        task_max: Duration::from_millis(100),
        lost: 0,
        refused: 0,
        fail: 0,
        hang: 0,
        restless: 0,
        twice: 0,
    };

    /// Returns by how much the time from a call until the new route varies.
    pub(crate) fn spread(&self) -> Duration {
        self.connect_max + self.way_max + self.task_max.saturating_sub(self.task_min)
    }
}

/// Maximum time for the provider's staff to end a hung task.
const ENDED_BY_PEOPLE: Duration = Duration::from_secs(3);

/// Time in which a working provider accepts a connection. It is half of the shortest time that a
/// plan allows for a call.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(200);

/// Maximum duration of a console move.
const BY_HAND_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Address {
    to: Option<NodeId>,
    /// The records, if it is a name. `to` follows from them.
    zone: Option<Zone>,
    /// Previous destinations, each with its end time.
    before: Vec<(TrueTime, NodeId)>,
    /// Tasks that are not finished.
    tasks: u32,
    /// Whether the task that ended last had no effect.
    has_failed_task: bool,
    /// Token and ID of the newest call that was sent.
    newest: Option<(Token, ProviderCallId)>,
    /// Calls in flight, each with the caller's kernel and its deadline on that clock.
    under_way: BTreeMap<ProviderCallId, (Kernel, BootTime)>,
}

#[derive(Debug, Clone)]
enum TaskEffect {
    RoutedTo(NodeId),
    Edited(Vec<Edit>),
    RoutedElsewhere,
    Nothing,
}

impl TaskEffect {
    /// Returns the effect of the same task if it fails.
    fn cut_short(self) -> Self {
        match self {
            Self::Edited(mut edits) if edits.len() > 1 => {
                edits.pop();
                Self::Edited(edits)
            }
            _ => Self::Nothing,
        }
    }
}

impl Address {
    fn route(&mut self, to: Option<NodeId>) {
        self.before
            .extend(self.to.map(|node| (Executor::now(), node)));
        self.to = to;
    }

    fn apply(&mut self, effect: &TaskEffect, hosts: &Hosts) {
        match (effect, &mut self.zone) {
            (TaskEffect::RoutedTo(node), _) => self.route(Some(*node)),
            (TaskEffect::RoutedElsewhere, _) => self.route(None),
            (TaskEffect::Edited(edits), Some(zone)) => {
                for edit in edits {
                    zone.apply(edit);
                }
                self.follow_records(hosts);
            }
            (TaskEffect::Edited(_) | TaskEffect::Nothing, _) => {}
        }
    }

    fn follow_records(&mut self, hosts: &Hosts) {
        let target = self.zone.as_ref().map(|zone| zone.target(hosts));
        if let Some(target) = target.filter(|target| *target != self.to) {
            self.route(target);
        }
    }
}

/// Event counters of the provider.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) calls: u64,
    pub(crate) tasks_failed: u64,
    pub(crate) tasks_hung: u64,
    pub(crate) tasks_twice: u64,
    pub(crate) answers_lost: u64,
    pub(crate) conflicts: u64,
}

struct SimProviderState {
    behaviour: ProviderBehaviour,
    addresses: BTreeMap<FloatingIpName, Address>,
    hosts: Hosts,
    /// The nodes that cannot reach the provider.
    away_from: BTreeSet<NodeId>,
    /// The duration of the next task, if it must be slow.
    next_task: Option<Duration>,
    well: bool,
    /// The last time at which the provider failed a call, or changed a route without one.
    failed_at: TrueTime,
    random: fastrand::Rng,
    violation: Option<Violation>,
    counts: Counts,
    trace_lines: Vec<String>,
}

/// The simulated provider. Clones share its state.
#[derive(Clone)]
pub(crate) struct SimProvider(Arc<Mutex<SimProviderState>>);

impl SimProvider {
    pub(crate) fn new(behaviour: ProviderBehaviour, spec: &ClusterSpec) -> Self {
        let hosts = spec
            .nodes
            .iter()
            .filter_map(|node| Some((*node.public_addresses.first()?, node.id)));
        let hosts = hosts.collect();

        let mut addresses = BTreeMap::new();
        for ip in spec
            .floating_ips
            .with_spares()
            .iter()
            .filter(|ip| ip.reach().needs_calls())
        {
            let mut address = Address {
                zone: ip.is_name().then(|| Zone::new(&hosts, Executor::random())),
                ..Address::default()
            };
            address.follow_records(&hosts);
            addresses.insert(ip.name.clone(), address);
        }

        Self(Arc::new(Mutex::new(SimProviderState {
            behaviour,
            addresses,
            hosts,
            away_from: BTreeSet::new(),
            next_task: None,
            well: false,
            failed_at: 0,
            random: Executor::random(),
            violation: None,
            counts: Counts::default(),
            trace_lines: Vec::new(),
        })))
    }

    fn state(&self) -> MutexGuard<'_, SimProviderState> {
        self.0.lock()
    }

    /// Returns the node that has one of the `public_addresses`.
    pub(crate) fn host_at(&self, address: IpAddr) -> Option<NodeId> {
        self.state().hosts.get(&address).copied()
    }

    /// Gives the public address of a lost node to its replacement.
    pub(crate) fn replace_host(&self, old: NodeId, new: NodeId) {
        let SimProviderState {
            addresses, hosts, ..
        } = &mut *self.state();
        for node in hosts.values_mut().filter(|node| **node == old) {
            *node = new;
        }
        for address in addresses.values_mut() {
            address.follow_records(hosts);
        }
    }

    pub(crate) fn is_name(&self, ip: &FloatingIpName) -> bool {
        let inside = self.state();
        inside.addresses.get(ip).is_some_and(|it| it.zone.is_some())
    }

    /// Whether it routes any address.
    pub(crate) fn is_used(&self) -> bool {
        !self.state().addresses.is_empty()
    }

    /// Whether it routes this address.
    pub(crate) fn routes(&self, ip: &FloatingIpName) -> bool {
        self.state().addresses.contains_key(ip)
    }

    /// Returns an address's destination, and whether a task is about to change it.
    pub(crate) fn routing(&self, ip: &FloatingIpName) -> Option<Routing> {
        let inside = self.state();
        let address = inside.addresses.get(ip)?;
        Some(Routing {
            to: address.to,
            busy: address.tasks > 0,
        })
    }

    /// Whether it routed an address to one of these nodes at any time since then.
    pub(crate) fn has_routed(
        &self,
        ip: &FloatingIpName,
        since: TrueTime,
        is_one: impl Fn(NodeId) -> bool,
    ) -> bool {
        let inside = self.state();
        let Some(address) = inside.addresses.get(ip) else {
            return false;
        };
        let mut before = address.before.iter().filter(|(until, _)| *until >= since);
        address.to.is_some_and(&is_one) || before.any(|(_, node)| is_one(*node))
    }

    /// Returns the time at which an address last left a node.
    pub(crate) fn changed_at(&self, ip: &FloatingIpName) -> Option<TrueTime> {
        self.state()
            .addresses
            .get(ip)?
            .before
            .last()
            .map(|(until, _)| *until)
    }

    /// Makes the next task take this long.
    pub(crate) fn slow_down(&self, task: Duration) {
        self.state().next_task = Some(task);
    }

    pub(crate) fn cancel_slow_down(&self) {
        self.state().next_task = None;
    }

    /// Sets the nodes that cannot reach the provider.
    pub(crate) fn set_away_from(&self, nodes: BTreeSet<NodeId>) {
        self.state().away_from = nodes;
    }

    /// Moves the addresses in the console, as an operator would.
    pub(crate) fn moved_by_hand(&self, to: Option<NodeId>) {
        let mut inside = self.state();
        let ips: Vec<_> = inside.addresses.keys().cloned().collect();
        for ip in ips {
            let works = inside.random.u64(..=nanos(BY_HAND_MAX));
            let SimProviderState {
                addresses, hosts, ..
            } = &mut *inside;
            let mut effect = to.map_or(TaskEffect::RoutedElsewhere, TaskEffect::RoutedTo);
            if let Some(address) = addresses.get_mut(&ip) {
                address.tasks += 1;
                if let Some(zone) = &mut address.zone {
                    effect = TaskEffect::Edited(zone.edits_by_hand(hosts, to));
                }
            }

            let provider = self.clone();
            drop(spawn(ProcessId::WORLD, async move {
                SimRuntime::sleep(Duration::from_nanos(works)).await;
                provider.record_failure();
                provider.task_ends(&ip, &effect);
            }));
        }
    }

    /// Returns the last time at which the provider failed, or some node could not reach it.
    pub(crate) fn failed_at(&self) -> TrueTime {
        let inside = self.state();
        if inside.away_from.is_empty() {
            inside.failed_at
        } else {
            Executor::now()
        }
    }

    fn record_failure(&self) {
        self.state().failed_at = Executor::now();
    }

    /// Stops all faults. Running tasks still finish.
    pub(crate) fn heal(&self) {
        let mut inside = self.state();
        inside.well = true;
        inside.away_from.clear();
    }

    /// Writes the pending lines to the trace, and returns the first rule violation, if any.
    pub(crate) fn check(&self, now: TrueTime, trace: &mut Trace) -> Option<Violation> {
        let mut inside = self.state();
        for line in std::mem::take(&mut inside.trace_lines) {
            trace.note(now, || line);
        }

        let damaged = inside.addresses.iter().find_map(|(ip, address)| {
            Some(Violation {
                rule: Rule::RecordsStay,
                detail: format!("{ip}: {}", address.zone.as_ref()?.damage.as_ref()?),
                at_seconds: now as f64 / 1e9,
            })
        });
        inside.violation.clone().or(damaged)
    }

    pub(crate) fn counts(&self) -> Counts {
        self.state().counts
    }

    /// Returns a node's API client for an address.
    pub(crate) fn api(
        &self,
        ip: FloatingIpName,
        from: NodeId,
        kernel: Kernel,
    ) -> Arc<dyn RoutedApi> {
        Arc::new(Api {
            provider: self.clone(),
            ip,
            from,
            kernel,
            has_change_pending: AtomicBool::new(false),
        })
    }

    /// Handles an arriving call. Its task runs outside all node processes.
    fn arrives(&self, ip: &FloatingIpName, call: &ProviderCall) -> Result<(), RoutedError> {
        let mut inside = self.state();
        let well = inside.well;
        let SimProviderState {
            behaviour,
            addresses,
            hosts,
            random,
            counts,
            next_task,
            failed_at,
            ..
        } = &mut *inside;
        let Some(address) = addresses.get_mut(ip) else {
            return Err(RoutedError::Refused("no such address".to_owned()));
        };

        let mut happens = |chance| !well && random.u32(..100) < chance;
        if happens(behaviour.refused) {
            *failed_at = Executor::now();
            return Err(RoutedError::Refused("not now".to_owned()));
        }
        let effect = match &address.zone {
            Some(zone) => zone.edits(hosts, call.to).map(TaskEffect::Edited),
            None => Some(TaskEffect::RoutedTo(call.to)),
        };
        let effect = effect.ok_or_else(|| RoutedError::Refused("no such host".to_owned()))?;

        if address.tasks > 0 && address.zone.is_none() {
            counts.conflicts += 1;
            return Err(RoutedError::Refused(
                "another task works on this address".to_owned(),
            ));
        }

        let fails = happens(behaviour.fail);
        let hangs = happens(behaviour.hang);
        let twice = happens(behaviour.twice);
        counts.tasks_failed += u64::from(fails);
        counts.tasks_hung += u64::from(hangs);
        counts.tasks_twice += u64::from(twice && !fails && !hangs);
        address.tasks += 1;

        let works = random.u64(
            ..=nanos(if hangs {
                ENDED_BY_PEOPLE
            } else {
                behaviour.task_max
            }),
        );
        let works = works.max(nanos(behaviour.task_min));
        let works = next_task.take().map_or(works, nanos);
        let again = random.u64(..=nanos(2 * behaviour.task_max));
        let provider = self.clone();
        let ip = ip.clone();
        drop(inside);

        drop(spawn(ProcessId::WORLD, async move {
            SimRuntime::sleep(Duration::from_nanos(works)).await;
            if fails || hangs {
                provider.record_failure();
                provider.task_ends(&ip, &effect.clone().cut_short());
            } else {
                provider.task_ends(&ip, &effect);
            }

            if twice && !fails && !hangs {
                SimRuntime::sleep(Duration::from_nanos(again)).await;
                let mut inside = provider.state();
                let inside = &mut *inside;
                if !inside.well
                    && let Some(address) = inside.addresses.get_mut(&ip)
                {
                    address.apply(&effect, &inside.hosts);
                    inside.failed_at = Executor::now();
                }
            }
        }));
        Ok(())
    }

    fn task_ends(&self, ip: &FloatingIpName, done: &TaskEffect) {
        let inside = &mut *self.state();
        let Some(address) = inside.addresses.get_mut(ip) else {
            return;
        };

        address.tasks -= 1;
        address.has_failed_task = matches!(done, TaskEffect::Nothing);
        address.apply(done, &inside.hosts);

        let line = match done {
            TaskEffect::RoutedTo(node) => format!("the provider routes {ip} to {node}"),
            TaskEffect::RoutedElsewhere => format!("the provider routes {ip} to none of the nodes"),
            TaskEffect::Edited(_) => format!("the records of {ip} point to {:?}", address.to),
            TaskEffect::Nothing => format!("a provider task for {ip} is done without effect"),
        };
        inside.trace_lines.push(line);
    }

    /// Records a sent call. Checks that no newer call preceded it and that no other call is in
    /// flight.
    fn record_sent(
        &self,
        ip: &FloatingIpName,
        call: &ProviderCall,
        kernel: &Kernel,
        until: BootTime,
    ) {
        let mut inside = self.state();
        inside.counts.calls += 1;
        let ProviderCall {
            id, by, to, token, ..
        } = call;
        inside
            .trace_lines
            .push(format!("{by} calls the provider: {ip} to {to} (call {id})"));
        let Some(address) = inside.addresses.get_mut(ip) else {
            return;
        };

        let other = address.under_way.iter().find(|(_, (kernel, until))| {
            !kernel.is_excused() && Executor::boot(kernel.machine()).is_some_and(|now| now < *until)
        });
        let other = other.map(|(other, _)| {
            format!("{ip}: {by} makes call {id} while call {other} is under way")
        });
        let newer = address
            .newest
            .filter(|newest| *newest >= (*token, *id) && !kernel.is_excused());
        let newer = newer.map(|(after, other)| {
            format!("{ip}: {by} makes call {id} under {token} after call {other} under {after}")
        });
        address.newest = address.newest.max(Some((*token, *id)));
        address.under_way.insert(*id, (kernel.clone(), until));

        let wrong = newer.map(|detail| (Rule::TokensGrow, detail));
        if let Some((rule, detail)) = wrong.or(other.map(|detail| (Rule::OneCall, detail))) {
            let at_seconds = Executor::now() as f64 / 1e9;
            inside.violation.get_or_insert(Violation {
                rule,
                at_seconds,
                detail,
            });
        }
    }

    fn record_finished(&self, ip: &FloatingIpName, id: ProviderCallId) {
        if let Some(address) = self.state().addresses.get_mut(ip) {
            address.under_way.remove(&id);
        }
    }

    fn time(&self, max: impl FnOnce(&ProviderBehaviour) -> Duration) -> Duration {
        let mut inside = self.state();
        let max = if inside.well {
            Duration::from_millis(5)
        } else {
            max(&inside.behaviour)
        };
        Duration::from_nanos(inside.random.u64(..=nanos(max)))
    }

    fn loses_an_answer(&self) -> bool {
        let mut inside = self.state();
        let lost = inside.behaviour.lost;
        let lost = !inside.well && inside.random.u32(..100) < lost;
        if lost {
            inside.counts.answers_lost += 1;
            inside.failed_at = Executor::now();
        }
        lost
    }
}

/// One node's client for the provider.
struct Api {
    provider: SimProvider,
    ip: FloatingIpName,
    from: NodeId,
    kernel: Kernel,
    /// Whether the last call of this client was accepted, and its task may still run.
    has_change_pending: AtomicBool,
}

impl Api {
    /// Waits until the connection is established. A caller that gives up before then has made no
    /// call.
    async fn connect(&self) {
        let takes = self.provider.time(|behaviour| behaviour.connect_max);
        if takes > CONNECT_TIME_MAX {
            self.provider.record_failure();
        }

        SimRuntime::sleep(takes).await;
        if self.provider.state().away_from.contains(&self.from) {
            std::future::pending::<()>().await;
        }
    }
}

/// Marks a call as in flight while its node waits for the response.
struct InFlightCall<'a>(&'a Api, ProviderCallId);

impl Drop for InFlightCall<'_> {
    fn drop(&mut self) {
        self.0.provider.record_finished(&self.0.ip, self.1);
    }
}

impl RoutedApi for Api {
    fn routing(&self) -> ProviderFuture<'_, Result<Routing, RoutedError>> {
        Box::pin(async move {
            self.connect().await;
            SimRuntime::sleep(self.provider.time(|behaviour| behaviour.way_max)).await;
            let mut seen = self.provider.routing(&self.ip);

            // Name servers show no tasks. A caller knows only of its own.
            if let Some(seen) = seen.as_mut().filter(|_| self.provider.is_name(&self.ip)) {
                seen.busy &= self
                    .has_change_pending
                    .fetch_and(seen.busy, Ordering::Relaxed);
            }
            SimRuntime::sleep(self.provider.time(|behaviour| behaviour.way_max)).await;
            seen.ok_or_else(|| RoutedError::Refused("no such address".to_owned()))
        })
    }

    fn ttl(&self) -> Duration {
        if self.provider.is_name(&self.ip) {
            TTL
        } else {
            Duration::ZERO
        }
    }

    fn task_failure(&self) -> Option<String> {
        let has_failed = self
            .provider
            .state()
            .addresses
            .get(&self.ip)?
            .has_failed_task;
        has_failed.then(|| "the task failed".to_owned())
    }

    fn route<'a>(
        &'a self,
        call: &'a ProviderCall,
        until: BootTime,
    ) -> ProviderFuture<'a, Result<(), RoutedError>> {
        Box::pin(async move {
            self.connect().await;
            if SimRuntime::boot_now() >= until {
                return Err(RoutedError::Refused("too late to be sent".to_owned()));
            }

            self.provider
                .record_sent(&self.ip, call, &self.kernel, until);
            let _under_way = InFlightCall(self, call.id);

            // From here on the call proceeds even if the node crashes.
            let provider = self.provider.clone();
            let ip = self.ip.clone();
            let call = call.clone();
            let way = provider.time(|behaviour| behaviour.way_max);
            let back = provider.time(|behaviour| behaviour.way_max);
            let (sender, receiver) = oneshot::channel();
            drop(spawn(ProcessId::WORLD, async move {
                SimRuntime::sleep(way).await;
                let answer = provider.arrives(&ip, &call);
                SimRuntime::sleep(back).await;
                if !provider.loses_an_answer() {
                    let _gone = sender.send(answer);
                }
            }));

            match receiver.await {
                Ok(answer) => {
                    self.has_change_pending
                        .store(answer.is_ok(), Ordering::Relaxed);
                    answer
                }
                Err(_) => Err(RoutedError::Unanswered("the connection broke".to_owned())),
            }
        })
    }
}
