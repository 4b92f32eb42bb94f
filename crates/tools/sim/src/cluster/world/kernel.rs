//! The machines' kernels. A kernel answers for an address until a deadline, independently of the
//! processes.

use crate::clock::{TrueTime, nanos};
use crate::cluster::faults::obstacles::Obstacle;
use crate::runtime::{Executor, MachineId};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use twinsite_model::{BootTime, FloatingIpName, Token, UpstreamName};

/// Latencies of the kernel and the data plane.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KernelLatency {
    /// Maximum time to change a rule.
    pub(crate) rule_max: Duration,
    /// Maximum time to close the connections. A shorter timeout reduces it.
    pub(crate) goodbye_max: Duration,
}

/// One machine's kernel. It answers for an address under a token until the machine's boot clock
/// shows the deadline.
#[derive(Clone)]
pub(crate) struct Kernel {
    machine: MachineId,
    rules: Arc<Mutex<Rules>>,
}

#[derive(Default)]
struct Rules {
    held: BTreeMap<FloatingIpName, (Token, BootTime)>,
    /// The newest token under which each address was ever answered for.
    answered: BTreeMap<FloatingIpName, Token>,
    /// End of the period in which this machine is exempt from the checks. It was paused together
    /// with its clock, which a hypervisor can do and the guest cannot detect. See the lease's clock
    /// assumptions in `docs/explanation/safety.md`.
    excused: TrueTime,
    is_off: bool,
    /// Obstacle between clients and this host.
    obstacle: Option<Obstacle>,
    /// The addresses at which no port is open.
    closed: BTreeSet<FloatingIpName>,
    /// The upstreams to which this host has no way.
    unreachable: BTreeSet<UpstreamName>,
}

impl Kernel {
    pub(super) fn new(machine: MachineId) -> Self {
        Self {
            machine,
            rules: Arc::default(),
        }
    }

    /// Returns the machine that runs this kernel.
    pub(super) const fn machine(&self) -> MachineId {
        self.machine
    }

    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.rules.lock()
    }

    /// Answers for the address under this token until the deadline. A deadline can only be
    /// extended.
    pub(super) fn hold(&self, ip: &FloatingIpName, token: Token, until: BootTime) {
        let mut rules = self.rules();
        let known = rules
            .held
            .get(ip)
            .filter(|(known, _)| *known == token)
            .map(|(_, until)| *until);
        rules.held.insert(
            ip.clone(),
            (token, known.map_or(until, |known| known.max(until))),
        );
        if Executor::boot(self.machine).is_some_and(|now| now < until) {
            let newest = rules.answered.entry(ip.clone()).or_insert(token);
            *newest = token.max(*newest);
        }
    }

    /// Closes all ports of an address, or opens them.
    pub(super) fn set_closed(&self, ip: &FloatingIpName, is_closed: bool) {
        let mut rules = self.rules();
        rules.closed.remove(ip);
        rules.closed.extend(is_closed.then(|| ip.clone()));
    }

    /// Whether it refuses the clients of an address.
    pub(crate) fn is_closed(&self, ip: &FloatingIpName) -> bool {
        self.rules().closed.contains(ip)
    }

    pub(crate) fn set_unreachable(&self, upstreams: BTreeSet<UpstreamName>) {
        self.rules().unreachable = upstreams;
    }

    pub(crate) fn reaches(&self, upstream: &UpstreamName) -> bool {
        !self.rules().unreachable.contains(upstream)
    }

    /// The newest token under which it has ever answered.
    pub(super) fn has_answered(&self, ip: &FloatingIpName) -> Option<Token> {
        self.rules().answered.get(ip).copied()
    }

    /// Stops answering under this token, or under any token if `None`.
    pub(super) fn silence(&self, ip: &FloatingIpName, token: Option<Token>) {
        let mut rules = self.rules();
        if token.is_none_or(|token| rules.held.get(ip).is_some_and(|(held, _)| *held == token)) {
            rules.held.remove(ip);
        }
    }

    /// Sets or removes the obstacle between clients and this host.
    pub(crate) fn obstruct(&self, obstacle: Option<Obstacle>) {
        self.rules().obstacle = obstacle;
    }

    /// Obstacle between clients and this host.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        self.rules().obstacle
    }

    /// The power is cut.
    pub(super) fn power_off(&self) {
        let mut rules = self.rules();
        rules.held.clear();
        rules.is_off = true;
    }

    pub(super) fn power_on(&self) {
        self.rules().is_off = false;
    }

    pub(super) fn is_off(&self) -> bool {
        self.rules().is_off
    }

    /// Exempts this machine from the checks after a clock pause, which made its leases last too
    /// long.
    pub(crate) fn excuse(&self, lease: Duration) {
        self.rules().excused = Executor::now() + 3 * nanos(lease);
    }

    /// Returns the token and deadline under which the kernel answers now.
    pub(crate) fn answers(&self, ip: &FloatingIpName) -> Option<(Token, BootTime)> {
        let now = Executor::boot(self.machine)?;
        self.rules()
            .held
            .get(ip)
            .copied()
            .filter(|(_, until)| now < *until)
    }

    /// Whether this machine is currently exempt from the checks.
    pub(crate) fn is_excused(&self) -> bool {
        Executor::now() < self.rules().excused
    }
}
