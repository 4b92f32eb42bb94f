//! Preflight checks: whether this node could serve each floating IP that it may own. They only read
//! files and query the kernel; they bind no port and send no packet. So they can run continuously,
//! and the leader has the result before a failover.

use super::listening::local_ports;
use crate::tasks::shared::NodeShared;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use twinsite_cluster_tasks::{NodeRuntime, PreflightFailures, record_task_progress};
use twinsite_consensus::TokioRuntime;
use twinsite_floating_ip::{HostListener, HostListeners, Program, obstacle};
use twinsite_model::spec::{FloatingIpSpec, ProviderKind};
use twinsite_model::{ClusterSpec, NodeId, State};
use twinsite_node_config::config::NodeConfig;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The obstacles that keep this node from serving its addresses.
#[derive(Clone)]
pub(crate) struct Obstacles {
    shared: Arc<NodeShared>,
    found: watch::Receiver<Arc<PreflightFailures>>,
}

impl Obstacles {
    /// Returns the findings of the last check, and a missing certificate.
    ///
    /// The certificate is checked at each call. A node that has just caught up may need one that it
    /// did not need at the last check.
    pub(crate) fn now(&self, state: &State) -> PreflightFailures {
        let mut found = PreflightFailures::clone(&self.found.borrow());
        let (Some(spec), Some(proxy)) = (&state.spec, &self.shared.proxy) else {
            return found;
        };
        let Some(why) = proxy
            .certificates()
            .unusable_reason(TokioRuntime::wall_now())
        else {
            return found;
        };

        for ip in eligible_ips(spec, self.shared.node.me).filter(|ip| !ip.tls_ports.is_empty()) {
            let others = found
                .get(&ip.name)
                .map(|others| format!("; {others}"))
                .unwrap_or_default();
            found.insert(
                ip.name.clone(),
                format!("it has no certificate for clients: {why}{others}"),
            );
        }

        found
    }

    /// Completes when a check has other findings than the one before.
    pub(crate) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.found.changed().await
    }
}

/// Runs the checks of one node.
pub(crate) struct Preflight {
    shared: Arc<NodeShared>,
    config: NodeConfig,
    found: watch::Sender<Arc<PreflightFailures>>,
    programs: ProgramCache,
}

impl Preflight {
    /// Creates the checks for this node, and a reader of their findings.
    pub(crate) fn new(shared: Arc<NodeShared>, config: NodeConfig) -> (Self, Obstacles) {
        let (found, receiver) = watch::channel(Arc::default());
        let obstacles = Obstacles {
            shared: Arc::clone(&shared),
            found: receiver,
        };
        (
            Self {
                shared,
                config,
                found,
                programs: ProgramCache::default(),
            },
            obstacles,
        )
    }

    /// Repeats the checks until the task is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            let (state, mut changes) = self.shared.node.raft.subscribe();
            // An interface query may block in the kernel for a long time. It must not delay other
            // tasks.
            let checked = tokio::task::spawn_blocking(move || {
                let found = self.check_all();
                (self, found)
            });
            let Ok((this, found)) = checked.await else {
                return;
            };

            self = this;
            self.found.send_if_modified(|known| {
                let changed = **known != found;
                if changed {
                    *known = Arc::new(found);
                }
                changed
            });
            record_task_progress();

            // A new node checks as soon as it has the specification. Otherwise it could be chosen
            // unchecked.
            tokio::select! {
                () = TokioRuntime::next_round(CHECK_INTERVAL) => {}
                Ok(_) = changes.next(), if state.spec.is_none() => {}
            }
        }
    }

    fn check_all(&mut self) -> PreflightFailures {
        let state = self.shared.node.raft.state();
        let Some(spec) = &state.spec else {
            return PreflightFailures::new();
        };

        let listeners = HostListeners::read().unwrap_or_else(|error| {
            tracing::debug!(%error, "listening sockets could not be read");
            HostListeners::default()
        });
        let mut found = PreflightFailures::new();
        for ip in eligible_ips(spec, self.shared.node.me) {
            if let Some(why) = self.obstacle(spec, ip, &listeners) {
                found.insert(ip.name.clone(), why);
            }
        }
        self.programs.evict_unused();
        found
    }

    /// Returns why this node could not serve an address. One that it serves now has no obstacle.
    fn obstacle(
        &mut self,
        spec: &ClusterSpec,
        ip: &FloatingIpSpec,
        listeners: &HostListeners,
    ) -> Option<String> {
        let seen = self
            .shared
            .node
            .ip_driver
            .of(&ip.name)
            .map(|ip_driver| ip_driver.observe())
            .unwrap_or_default();

        if seen.attached.is_some() {
            return None;
        }

        let mut reasons = Vec::new();
        if let Some((address, interface)) = ip.address.zip(self.config.interface(ip)) {
            reasons.extend(obstacle(address, &interface));
        }

        let ports = local_ports(spec, ip, self.shared.node.me);
        let taken = taken_ports(ip, &ports, listeners, |listener| self.programs.of(listener));
        let nothing_taken = taken.is_empty();
        reasons.extend(taken);

        // A routed address must be served at all times, or the provider would route clients to
        // a closed port.
        if ip.reach().is_routed() && nothing_taken {
            reasons.extend(seen.error);
        }

        (!reasons.is_empty()).then(|| reasons.join("; "))
    }
}

/// Returns the addresses that a node may own.
pub(crate) fn eligible_ips(
    spec: &ClusterSpec,
    node: NodeId,
) -> impl Iterator<Item = &FloatingIpSpec> {
    spec.floating_ips
        .with_spares()
        .iter()
        .filter(move |ip| spec.candidates(ip).any(|candidate| candidate.id == node))
}

/// Returns one line with the remedy for each port of an address on which another program listens.
pub fn taken_ports(
    ip: &FloatingIpSpec,
    local_ports: &[SocketAddr],
    listeners: &HostListeners,
    mut program_of: impl FnMut(&HostListener) -> Option<Program>,
) -> Vec<String> {
    let taken = |address: SocketAddr| {
        listeners.in_the_way(address).find_map(|listener| {
            let is_exact = listener.address == address;
            if is_exact && ip.provider == ProviderKind::Loopback {
                return None; // the address's current owner, another node on this machine
            }
            let program = program_of(listener);
            if program.is_none() && listener.has_closed() {
                return None; // such as this node's own listener, at a release
            }
            let is_node = program.as_ref().is_some_and(is_node);
            (!(is_exact && is_node)).then(|| taken_port(listener.address, program.as_ref()))
        })
    };
    let mut lines: Vec<_> = local_ports.iter().copied().filter_map(taken).collect();

    // One listener may be in the way at both IP versions.
    let mut seen = BTreeSet::new();
    lines.retain(|line| seen.insert(line.clone()));
    lines
}

/// Whether the program is this process or another twinsite process.
fn is_node(program: &Program) -> bool {
    program.id == std::process::id() || program.name.starts_with("twinsite")
}

fn taken_port(at: SocketAddr, program: Option<&Program>) -> String {
    let port = at.port();
    match program {
        Some(program) if is_node(program) => {
            format!(
                "port {port} is taken by this node itself, at {at}: write an address of this \
                 host in `http` and `https`"
            )
        }
        Some(Program { name, .. }) => {
            format!(
                "port {port} is taken: `{name}` listens at {at}; stop it, or have it listen at \
                 another address"
            )
        }
        None => format!(
            "port {port} is taken: another program listens at {at}; `ss -ltnp 'sport = \
             :{port}'` names it; stop it"
        ),
    }
}

/// Caches the program behind each socket, because a lookup scans all processes.
#[derive(Default)]
struct ProgramCache {
    known: BTreeMap<u32, Option<Program>>,
    used: BTreeMap<u32, Option<Program>>,
}

impl ProgramCache {
    fn of(&mut self, listener: &HostListener) -> Option<Program> {
        let socket = listener.socket();
        let known = self
            .used
            .get(&socket)
            .or_else(|| self.known.get(&socket))
            .cloned();
        let program = known.unwrap_or_else(|| listener.program());
        self.used.insert(socket, program.clone());
        program
    }

    /// Ends a round. Sockets that were not looked up are closed, or no longer block a port.
    fn evict_unused(&mut self) {
        self.known = std::mem::take(&mut self.used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    fn address(provider: ProviderKind, at: SocketAddr) -> FloatingIpSpec {
        let spec = include_str!("../../../../../../deploy/example/cluster.toml");
        let spec = twinsite_model::spec::from_toml(spec).unwrap();
        let ip = spec.floating_ips[0].clone();
        FloatingIpSpec {
            provider,
            address: Some(at.ip()),
            ports: vec![at.port()],
            ..ip
        }
    }

    #[test]
    fn a_taken_port_is_reported_with_its_program() {
        let other = TcpListener::bind("0.0.0.0:0").unwrap();
        let at = SocketAddr::new(
            "127.44.8.1".parse().unwrap(),
            other.local_addr().unwrap().port(),
        );
        let listeners = HostListeners::read().unwrap();
        let nginx = |_: &HostListener| {
            Some(Program {
                id: 7,
                name: "nginx".to_owned(),
            })
        };

        for provider in [ProviderKind::Netlink, ProviderKind::Loopback] {
            let problems = taken_ports(&address(provider, at), &[at], &listeners, nginx);
            assert!(
                problems.len() == 1 && problems[0].contains("`nginx` listens at 0.0.0.0:"),
                "{problems:?}"
            );
        }

        let hidden = taken_ports(
            &address(ProviderKind::Netlink, at),
            &[at],
            &listeners,
            |_| None,
        );
        assert!(hidden[0].contains("`ss -ltnp"), "{hidden:?}");

        // A child process of another test may briefly share the socket, so a drop would not end it.
        rustix::net::shutdown(&other, rustix::net::Shutdown::Read).unwrap();
        let closed = taken_ports(
            &address(ProviderKind::Netlink, at),
            &[at],
            &listeners,
            |_| None,
        );
        assert!(
            closed.is_empty(),
            "it has closed since the list was read: {closed:?}"
        );
        assert!(
            taken_ports(
                &address(ProviderKind::Netlink, at),
                &[at],
                &HostListeners::read().unwrap(),
                nginx
            )
            .is_empty()
        );
    }

    #[test]
    fn a_node_listening_on_the_same_address_is_no_conflict() {
        let held = TcpListener::bind("127.44.8.2:0").unwrap();
        let ip = address(ProviderKind::Netlink, held.local_addr().unwrap());
        let listeners = HostListeners::read().unwrap();
        let named = |name: &str| {
            let program = Program {
                id: 7,
                name: name.to_owned(),
            };
            taken_ports(&ip, &[held.local_addr().unwrap()], &listeners, |_| {
                Some(program.clone())
            })
        };
        assert!(named("twinsite").is_empty());
        assert_eq!(named("nginx").len(), 1);
    }
}
