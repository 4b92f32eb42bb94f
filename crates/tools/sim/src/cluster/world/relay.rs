//! The real relay in a process of its own, with a model of its sockets, its kernel rules and its
//! links.

use super::kernel::Kernel;
use super::net::Net;
use crate::clock::{TrueTime, nanos};
use crate::runtime::{Executor, ProcessId, SimRuntime, spawn};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::mpsc;
use twinsite_cluster_tasks::{
    ClientSockets, KeptSocket, NodeRuntime, Relay, RelayChannel, RelayDialer, RelayKernel,
    RelayMessage, TcpHeader, model_packet,
};
use twinsite_consensus::AsyncRuntime;
use twinsite_floating_ip::{ConnectionTuple, Flow, IceCheck};
use twinsite_model::{ClusterSpec, FloatingIpName, NodeId, Token};

pub(super) const ACK: u8 = 0x10;
const RST: u8 = 0x04;
/// Pause between two attempts of TCP on a cut link.
const RETRANSMIT: Duration = Duration::from_millis(50);
/// Time within which a handover finds a new connection, on a slow clock.
const SWEEP_MAX: Duration = Duration::from_millis(25);

/// A packet from a floating IP that a host has put on the network.
pub(super) struct SentPacket {
    pub(super) node: NodeId,
    pub(super) flow: Flow,
    pub(super) is_reset: bool,
    /// Whether the host's kernel could answer for the address then. The model has no firewall, as
    /// after a flush.
    pub(super) had_lease: bool,
}

/// The state that all relay processes of a run share.
pub(super) struct RelayWorld {
    pub(super) net: Net,
    pub(super) spec: ClusterSpec,
    pub(super) names: BTreeMap<IpAddr, FloatingIpName>,
    /// The running processes, oldest first.
    pub(super) processes: Mutex<Vec<Weak<RelayProcess>>>,
    pub(super) sent: Mutex<Vec<SentPacket>>,
    /// The newest token of each routed address under which the owner has sent tickle ACKs.
    pub(super) tickled: Mutex<BTreeMap<FloatingIpName, Token>>,
    /// Time for which each message between two relays waits, as on a busy host. The cluster's
    /// messages have priority.
    pub(super) lag: Duration,
    /// The seeded bug: a socket counts as bound, but is not.
    pub(super) binds_nothing: bool,
}

impl RelayWorld {
    /// Returns the longest time until the next owner knows a new connection. Its message may wait
    /// for two others.
    pub(super) fn listing_time(&self) -> TrueTime {
        nanos(SWEEP_MAX) + 3 * (nanos(self.lag) + self.net.conditions().delay_max)
    }
}

pub(super) struct Socket {
    pub(super) flow: Flow,
    is_open: AtomicBool,
    counts_as_bound: AtomicBool,
    is_detached: AtomicBool,
    binds_nothing: bool,
}

impl Socket {
    pub(super) fn is_bound(&self) -> bool {
        self.counts_as_bound.load(Ordering::Relaxed) && !self.binds_nothing
    }
}

impl KeptSocket for Socket {
    fn flow(&self) -> Flow {
        self.flow
    }

    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    fn bind(&self) -> io::Result<bool> {
        self.counts_as_bound.store(true, Ordering::Relaxed);
        Ok(self.is_open())
    }

    /// The model's clients send all the time.
    fn probe(&self) -> bool {
        false
    }

    fn abort(&self) {
        self.is_open.store(false, Ordering::Relaxed);
    }
}

pub(crate) struct RelayProcess {
    pub(super) node: NodeId,
    pub(super) process: ProcessId,
    pub(crate) relay: Relay,
    host: Arc<Host>,
    is_retired: AtomicBool,
    /// The newest token of each address under which the listener has closed.
    closed: Mutex<BTreeMap<FloatingIpName, Token>>,
}

struct Host {
    node: NodeId,
    kernel: Kernel,
    world: Arc<RelayWorld>,
    process: Weak<RelayProcess>,
    diverted: Mutex<BTreeSet<Flow>>,
    sockets: Mutex<Vec<Arc<Socket>>>,
}

impl RelayProcess {
    pub(super) fn start(world: &Arc<RelayWorld>, node: NodeId, kernel: Kernel) -> Arc<Self> {
        let process = Executor::add_process(kernel.machine());
        let this = Arc::new_cyclic(|this| {
            let world = Arc::clone(world);
            let diverted = Mutex::default();
            let sockets = Mutex::default();
            let host = Arc::new(Host {
                node,
                kernel,
                world,
                process: Weak::clone(this),
                diverted,
                sockets,
            });
            let relay = Relay::new(node, Arc::clone(&host) as _, Arc::clone(&host) as _);
            relay.configure(&host.world.spec);

            Self {
                node,
                process,
                relay,
                host,
                is_retired: AtomicBool::new(false),
                closed: Mutex::default(),
            }
        });

        world.processes.lock().push(Arc::downgrade(&this));
        drop(spawn(
            process,
            this.relay
                .clone()
                .run::<SimRuntime>(Arc::clone(&this.host) as _),
        ));
        this
    }

    pub(super) fn kill(&self) {
        self.host
            .world
            .processes
            .lock()
            .retain(|other| other.upgrade().is_some_and(|it| it.process != self.process));
        self.host
            .sockets
            .lock()
            .iter()
            .for_each(|socket| socket.abort());
        Executor::kill(self.process);
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    /// Accepts a connection, unless the listener of this token has closed. A routed address has no
    /// token.
    pub(super) fn accept(&self, flow: Flow, token: Option<Token>) -> Option<Arc<Socket>> {
        let is_closed = token.is_some()
            && self
                .closed
                .lock()
                .get(&self.host.world.names[&flow.address])
                .copied()
                >= token;

        let [is_open, counts_as_bound, is_detached] = [true, false, false].map(AtomicBool::new);
        let binds_nothing = self.host.world.binds_nothing;
        let socket = Arc::new(Socket {
            flow,
            is_open,
            counts_as_bound,
            is_detached,
            binds_nothing,
        });
        (!is_closed && !self.is_retired())
            .then_some(socket)
            .inspect(|it| self.host.sockets.lock().push(Arc::clone(it)))
    }

    pub(super) fn diverts(&self, flow: Flow) -> bool {
        self.host.diverted.lock().contains(&flow)
    }

    /// Passes a packet from the kernel to the relay, which reads it when it runs.
    pub(super) fn read(&self, packet: Vec<u8>) {
        let relay = self.relay.clone();
        drop(spawn(self.process, async move {
            relay.dispatch(&packet, SimRuntime::boot_now());
        }));
    }

    /// As with `netlink`, each hold opens the listener. An owner whose lease has expired can hold
    /// the address again under the same token.
    pub(super) fn open_listener(&self, ip: &FloatingIpName) {
        self.closed.lock().remove(ip);
    }

    pub(super) fn close_listener(&self, ip: &FloatingIpName) {
        if let Some(token) = self.host.kernel.has_answered(ip) {
            self.closed.lock().insert(ip.clone(), token);
        }
    }

    /// Returns the addresses with connections that depend on a lease or a route.
    pub(super) fn served(&self) -> Vec<FloatingIpName> {
        self.host
            .world
            .names
            .values()
            .filter(|ip| !self.host.attached(ip).is_empty())
            .cloned()
            .collect()
    }

    /// Closes the connections of an address that are not kept.
    pub(super) fn close_attached(&self, ip: &FloatingIpName) {
        self.host
            .attached(ip)
            .iter()
            .for_each(|socket| socket.abort());
    }

    /// Accepts no further connection, because a successor follows.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    pub(super) fn record_tickle(&self, ip: &FloatingIpName, token: Token) {
        // A former owner that wakes up may send its own after those of its successor.
        let mut tickled = self.host.world.tickled.lock();
        let newest = tickled.entry(ip.clone()).or_insert(token);
        *newest = token.max(*newest);
    }
}

impl Host {
    /// Returns the open sockets of an address that depend on its lease.
    fn attached(&self, ip: &FloatingIpName) -> Vec<Arc<Socket>> {
        let mut sockets = self.sockets.lock();
        sockets.retain(|socket| socket.is_open());
        let is_attached = |it: &&Arc<Socket>| {
            self.world.names[&it.flow.address] == *ip && !it.is_detached.load(Ordering::Relaxed)
        };
        sockets.iter().filter(is_attached).cloned().collect()
    }

    fn send(&self, flow: Flow, is_reset: bool) {
        let had_lease = self
            .kernel
            .answers(&self.world.names[&flow.address])
            .is_some();
        self.world.sent.lock().push(SentPacket {
            node: self.node,
            flow,
            is_reset,
            had_lease,
        });
    }
}

impl ClientSockets for Host {
    fn unbound(&self, ip: &FloatingIpName) -> Vec<Arc<dyn KeptSocket>> {
        let unbound = self
            .attached(ip)
            .into_iter()
            .filter(|it| !it.counts_as_bound.load(Ordering::Relaxed));
        unbound.map(|socket| socket as _).collect()
    }

    fn detach(&self, ip: &FloatingIpName) -> bool {
        let is_bound = self.unbound(ip).is_empty();
        self.attached(ip)
            .iter()
            .for_each(|socket| socket.is_detached.store(is_bound, Ordering::Relaxed));
        is_bound
    }
}

impl RelayKernel for Host {
    fn prepare(&self, _: IpAddr) -> io::Result<()> {
        Ok(())
    }

    fn release(&self) {
        self.diverted.lock().clear();
    }

    fn divert(&self, flows: &[Flow], is_diverted: bool) -> io::Result<()> {
        let mut diverted = self.diverted.lock();
        diverted.retain(|flow| !flows.contains(flow));
        if is_diverted {
            diverted.extend(flows.iter());
        }
        Ok(())
    }

    /// The server answers each packet.
    fn deliver(&self, packet: &[u8]) {
        let (Some(header), Some(process)) = (TcpHeader::parse(packet), self.process.upgrade())
        else {
            return;
        };

        let flow = header.as_request();
        let socket = self
            .sockets
            .lock()
            .iter()
            .find(|it| it.flow == flow && it.is_open())
            .cloned();

        // The proxy checks the lease of an attached socket, unless a provider routes its address.
        let ip = &self.world.names[&flow.address];
        let spec = self.world.spec.floating_ip(ip);
        let is_routed = spec.is_some_and(|it| it.reach().is_routed());
        let may_answer = is_routed || self.kernel.answers(ip).is_some();

        match socket {
            Some(socket) if socket.is_bound() => process.read(model_packet(flow, true, ACK)),
            Some(socket) if socket.is_detached.load(Ordering::Relaxed) => self.send(flow, false),
            Some(_) if may_answer => self.send(flow, false),
            Some(_) => {}
            None => process.read(model_packet(flow, true, RST)),
        }
    }

    /// The model has no firewall that could drop them.
    fn diverted_packets(&self) -> u64 {
        0
    }

    fn transmit(&self, flow: Flow, packet: &[u8]) -> bool {
        self.send(flow, *packet == model_packet(flow, true, RST));
        true
    }

    fn reset(
        &self,
        address: IpAddr,
        clients: Vec<ConnectionTuple>,
        may: Box<dyn Fn() -> bool + Send>,
    ) {
        // A tickle ACK resets only a client whose response no process diverts.
        let processes = self.world.processes.lock().clone();
        let is_diverted = |flow| {
            processes
                .iter()
                .filter_map(Weak::upgrade)
                .any(|it| it.node == self.node && it.diverts(flow))
        };
        let flows = clients.into_iter().map(|tuple| Flow { address, tuple });
        flows
            .filter(|flow| may() && !is_diverted(*flow))
            .for_each(|flow| self.send(flow, true));
    }

    /// The model has no media.
    fn repeat(&self, _: Vec<IceCheck>) {}
}

impl RelayDialer for Host {
    fn connect(&self, to: NodeId) -> BoxFuture<'static, Option<RelayChannel>> {
        let world = Arc::clone(&self.world);
        let from = self.node;

        async move {
            travel(&world.net, from, to).await;
            let processes = world.processes.lock().clone();
            let listener = processes
                .iter()
                .filter_map(Weak::upgrade)
                .find(|it| it.node == to && !it.is_retired())?;
            let (own, near) = RelayChannel::pair();
            let (far, accepted) = RelayChannel::pair();
            let relay = listener.relay.clone();
            drop(spawn(listener.process, async move {
                relay
                    .serve::<SimRuntime>(accepted, from, Some(SimRuntime::boot_now()))
                    .await;
            }));

            drop(spawn(
                ProcessId::WORLD,
                pump(Arc::clone(&world), [from, to], near.receiver, far.sender),
            ));
            drop(spawn(
                ProcessId::WORLD,
                pump(world, [to, from], far.receiver, near.sender),
            ));
            Some(own)
        }
        .boxed()
    }
}

/// Carries one direction of a TCP connection, and at last its close.
async fn pump(
    world: Arc<RelayWorld>,
    [from, to]: [NodeId; 2],
    mut input: mpsc::Receiver<RelayMessage>,
    output: mpsc::Sender<RelayMessage>,
) {
    loop {
        let message = input.recv().await;
        SimRuntime::sleep(world.lag).await;
        travel(&world.net, from, to).await;
        let Some(message) = message else { return };
        if output.send(message).await.is_err() {
            return;
        }
    }
}

async fn travel(net: &Net, from: NodeId, to: NodeId) {
    while !net.is_open(from, to) {
        SimRuntime::sleep(RETRANSMIT).await;
    }
    SimRuntime::sleep(net.draw_delay(from, to).unwrap_or(RETRANSMIT)).await;
}
