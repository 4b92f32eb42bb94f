//! A keeper and its forwarders, without tasks. The simulation runs the whole relay.

use super::addresses::{AddressRoles, Role};
use super::forwarder::{Forwarder, RelayKernel};
use super::grants::{AddressGrant, Grants};
use super::keeper::{Keeper, KeptSocket, Peer};
use super::link::{FlowChange, ForwarderStatus, Outbox, RelayMessage};
use super::packet::{TcpHeader, model_packet};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use twinsite_floating_ip::{ConnectionTuple, Flow, IceCheck};
use twinsite_model::spec::PortRange;
use twinsite_model::{BootTime, NodeId};

const TIMEOUT: Duration = Duration::from_secs(3);
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

pub(super) fn flow(port: u16) -> Flow {
    Flow::new(
        ([198, 51, 100, 9], port).into(),
        ([192, 0, 2, 1], 443).into(),
    )
}

const KEEPER: NodeId = NodeId(3);

/// Returns the roles of a host whose address has these candidates, port 443, and media ports
/// from 40000.
fn roles(candidates: &[NodeId]) -> AddressRoles {
    let roles = AddressRoles::default();
    roles.set_grants(grants(candidates));
    roles
}

fn grants(candidates: &[NodeId]) -> Grants {
    let media_ports = vec![PortRange::new(40_000, 40_099).unwrap()];
    let grant = AddressGrant {
        candidates: candidates.iter().copied().collect(),
        ports: vec![443],
        media_ports,
    };
    Grants([(flow(1).address, grant)].into())
}

/// Returns a binding request to a port, with this many bytes of attributes.
fn check(port: u16, attributes: u8) -> IceCheck {
    let mut request = vec![0, 1, 0, attributes, 0x21, 0x12, 0xa4, 0x42];
    request.resize(20 + usize::from(attributes), 0);
    IceCheck {
        flow: to_port(port),
        request,
    }
}

fn to_port(port: u16) -> Flow {
    Flow {
        tuple: ConnectionTuple {
            port,
            ..flow(7).tuple
        },
        ..flow(7)
    }
}

fn at(seconds: u64) -> BootTime {
    BootTime(Duration::from_secs(seconds))
}

#[derive(Default)]
pub(super) struct FakeKernel {
    diverted: Mutex<BTreeSet<Flow>>,
    diverted_packets: AtomicU64,
    sent: Mutex<Vec<Flow>>,
    reset: Mutex<Vec<ConnectionTuple>>,
    repeated: Mutex<Vec<IceCheck>>,
}

impl RelayKernel for FakeKernel {
    fn prepare(&self, _: IpAddr) -> io::Result<()> {
        Ok(())
    }

    fn release(&self) {
        self.diverted.lock().clear();
    }

    fn divert(&self, flows: &[Flow], is_diverted: bool) -> io::Result<()> {
        self.diverted.lock().retain(|flow| !flows.contains(flow));
        if is_diverted {
            self.diverted.lock().extend(flows);
        }
        Ok(())
    }

    fn deliver(&self, _: &[u8]) {}

    fn diverted_packets(&self) -> u64 {
        self.diverted_packets.load(Ordering::Relaxed)
    }

    fn transmit(&self, flow: Flow, _: &[u8]) -> bool {
        self.sent.lock().push(flow);
        true
    }

    fn reset(&self, _: IpAddr, clients: Vec<ConnectionTuple>, _: Box<dyn Fn() -> bool + Send>) {
        self.reset.lock().extend(clients);
    }

    fn repeat(&self, checks: Vec<IceCheck>) {
        self.repeated.lock().extend(checks);
    }
}

pub(super) struct FakeSocket(pub(super) AtomicBool);

impl KeptSocket for FakeSocket {
    fn flow(&self) -> Flow {
        flow(1)
    }

    fn is_open(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn bind(&self) -> io::Result<bool> {
        Ok(self.is_open())
    }

    fn probe(&self) -> bool {
        false
    }

    fn abort(&self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// A possible owner, and both ends of its link.
struct Host {
    kernel: Arc<FakeKernel>,
    roles: AddressRoles,
    forwarder: Forwarder,
    at_forwarder: (u64, Arc<Outbox>),
    at_keeper: (u64, Arc<Outbox>),
}

impl Host {
    fn holds(&self, holds: bool) {
        let role = if holds {
            Role::Routed {
                is_confirmed_here: true,
            }
        } else {
            Role::Leased(Weak::new())
        };
        self.roles.set(flow(1).address, role);
    }
}

/// One kept connection. The first host holds the address.
struct Fixture {
    keeper: Keeper,
    socket: Arc<FakeSocket>,
    hosts: [Host; 2],
}

impl Fixture {
    fn new() -> Self {
        let mut keeper = Keeper::default();
        let socket = Arc::new(FakeSocket(true.into()));
        let hosts = [1, 2].map(|id| {
            let kernel = Arc::new(FakeKernel::default());
            let roles = roles(&[KEEPER]);
            let mut forwarder = Forwarder::new(Arc::clone(&kernel) as _, roles.clone());
            let at_forwarder = forwarder.connect(KEEPER, Some(at(0)));
            let at_keeper = keeper.connect(Peer::Node(NodeId(id)), Some(at(0)));
            let host = Host {
                kernel,
                roles,
                forwarder,
                at_forwarder,
                at_keeper,
            };
            host.holds(id == 1);
            host
        });
        let version = keeper.list(flow(1).address, false, &[Arc::clone(&socket) as _], at(0));
        assert!(!keeper.is_confirmed(Peer::Node(NodeId(2)), version));

        let mut this = Self {
            keeper,
            socket,
            hosts,
        };
        this.exchange(0);
        assert!(this.keeper.is_confirmed(Peer::Node(NodeId(2)), version));
        this.keeper.bind(flow(1)).unwrap();
        this
    }

    /// Passes one message each way on both links. Returns the number of packets for the socket.
    fn exchange(&mut self, now: u64) -> usize {
        let exchange = |host: &mut Host| {
            host.forwarder
                .receive(host.at_forwarder.0, host.at_keeper.1.take(at(now)), at(now))
                .unwrap();
            host.forwarder.tick(at(now));
            self.keeper
                .receive(
                    host.at_keeper.0,
                    host.at_forwarder.1.take(at(now)),
                    at(now),
                    TIMEOUT,
                )
                .len()
        };
        let delivered = self.hosts.iter_mut().map(exchange).sum();
        self.keeper.expire(at(now), TIMEOUT);
        delivered
    }

    fn reply(&mut self, flags: u8, now: u64) {
        let packet = model_packet(flow(1), true, flags);
        assert!(
            self.keeper
                .send(&TcpHeader::parse(&packet).unwrap(), &packet, at(now))
        );
    }

    fn request(&mut self, flags: u8) {
        let packet = model_packet(flow(1), false, flags);
        self.hosts[0]
            .forwarder
            .forward(&TcpHeader::parse(&packet).unwrap(), &packet, at(0));
    }

    fn sent(&self) -> [usize; 2] {
        self.hosts
            .each_ref()
            .map(|host| host.kernel.sent.lock().len())
    }

    fn is_diverted(&self) -> [bool; 2] {
        self.hosts
            .each_ref()
            .map(|host| host.kernel.diverted.lock().contains(&flow(1)))
    }
}

#[test]
fn replies_wait_for_the_next_owner() {
    let mut fixture = Fixture::new();
    fixture.reply(ACK, 0);
    fixture.exchange(0);
    assert_eq!(fixture.sent(), [1, 0]);

    fixture.reply(ACK, 0);
    fixture.hosts[0].holds(false);
    fixture.exchange(0);
    assert_eq!(
        fixture.sent(),
        [1, 0],
        "a reply in transit is dropped without the lease"
    );

    fixture.reply(ACK, 1);
    fixture.hosts[1].holds(true);
    (1..=2).for_each(|now| assert_eq!(fixture.exchange(now), 0));
    assert_eq!(fixture.sent(), [1, 1]);
}

#[test]
fn a_forwarder_sends_and_diverts_only_listed_connections_of_its_addresses() {
    let Fixture {
        hosts: [mut host, _],
        ..
    } = Fixture::new();
    let foreign = Flow {
        address: [192, 0, 2, 99].into(),
        ..flow(1)
    };

    let packets = [flow(2), foreign]
        .map(|flow| model_packet(flow, true, ACK))
        .into();
    let message = RelayMessage {
        changes: vec![(foreign, FlowChange::Added)],
        packets,
        ..RelayMessage::default()
    };

    host.forwarder
        .receive(host.at_forwarder.0, message, at(0))
        .unwrap();
    assert_eq!(
        (
            host.kernel.sent.lock().len(),
            host.kernel.diverted.lock().clone()
        ),
        (0, [flow(1)].into())
    );
}

#[test]
fn a_link_has_no_effect_at_another_port_or_for_a_node_that_is_no_candidate() {
    for (node, flow, is_granted) in [
        (KEEPER, to_port(443), true),
        (KEEPER, to_port(22), false),
        (NodeId(9), to_port(443), false),
    ] {
        let Fixture {
            hosts: [mut host, _],
            ..
        } = Fixture::new();
        let (id, _) = host.forwarder.connect(node, Some(at(0)));
        let changes = vec![(flow, FlowChange::Added)];
        let packets = vec![model_packet(flow, true, ACK)];
        host.forwarder
            .receive(
                id,
                RelayMessage {
                    changes,
                    packets,
                    ..RelayMessage::default()
                },
                at(0),
            )
            .unwrap();

        let is_diverted = host.kernel.diverted.lock().contains(&flow);
        let changes = vec![(flow, FlowChange::Aborted)];
        host.forwarder
            .receive(
                id,
                RelayMessage {
                    changes,
                    ..RelayMessage::default()
                },
                at(0),
            )
            .unwrap();
        host.forwarder.tick(at(0));

        let effects = [
            is_diverted,
            host.kernel.sent.lock().contains(&flow),
            host.kernel.reset.lock().contains(&flow.tuple),
        ];
        assert_eq!(effects, [is_granted; 3], "{node} {flow:?}");
    }
}

#[test]
fn only_real_checks_to_media_ports_are_repeated() {
    let Fixture {
        hosts: [mut host, _],
        ..
    } = Fixture::new();
    let noise = IceCheck {
        request: vec![7; 100],
        ..check(40_002, 0)
    };

    let cut_off = IceCheck {
        request: check(40_003, 80).request[..60].to_vec(),
        ..check(40_003, 0)
    };
    let ice_checks = vec![
        check(40_000, 236),
        check(5_353, 80),
        check(40_001, 240),
        noise,
        cut_off,
    ];

    let (stranger, _) = host.forwarder.connect(NodeId(9), Some(at(0)));
    for (id, ice_checks) in [
        (host.at_forwarder.0, ice_checks),
        (stranger, vec![check(40_004, 80)]),
    ] {
        host.forwarder
            .receive(
                id,
                RelayMessage {
                    ice_checks,
                    ..RelayMessage::default()
                },
                at(0),
            )
            .unwrap();
    }
    host.forwarder.tick(at(0));
    assert_eq!(*host.kernel.repeated.lock(), [check(40_000, 236)]);
}

#[test]
fn an_open_link_loses_its_connections_with_its_grant() {
    let mut fixture = Fixture::new();
    fixture
        .hosts
        .iter()
        .for_each(|host| host.roles.set_grants(grants(&[NodeId(1)])));
    fixture.reply(ACK, 0);
    fixture.exchange(0);
    assert_eq!(
        (fixture.sent(), fixture.is_diverted()),
        ([0; 2], [false; 2])
    );
    assert_eq!(*fixture.hosts[0].kernel.reset.lock(), [flow(1).tuple]);
}

#[test]
fn a_forwarder_cannot_attract_the_replies_of_another_address() {
    let status = Some(ForwarderStatus {
        held: [flow(1).address].into(),
        ..ForwarderStatus::default()
    });
    let message = RelayMessage {
        status,
        packets: vec![model_packet(flow(1), false, ACK)],
        ..RelayMessage::default()
    };

    for (node, count) in [(NodeId(1), 1), (NodeId(2), 0)] {
        let mut message = message.clone();
        grants(&[NodeId(1)]).restrict_forwarder(node, &mut message);
        assert_eq!(
            (message.status.unwrap().held.len(), message.packets.len()),
            (count, count)
        );
    }
}

#[test]
fn a_renewal_at_either_end_asks_for_a_new_link() {
    let mut fixture = Fixture::new();
    let own = AddressRoles::default();
    let linked =
        |fixture: &Fixture| [1, 2].map(|id| fixture.keeper.is_linked(Peer::Node(NodeId(id)), &own));
    assert_eq!(linked(&fixture), [true; 2]);

    fixture.hosts[0].roles.set_renewed(at(1));
    fixture.exchange(1);
    assert_eq!(linked(&fixture), [false, true]);

    own.set_renewed(at(1));
    assert_eq!(
        (linked(&fixture), fixture.is_diverted()),
        ([false; 2], [true; 2])
    );
}

#[test]
fn without_an_owner_the_socket_is_aborted_and_the_next_owner_resets_its_client() {
    let mut fixture = Fixture::new();
    fixture.hosts[0].holds(false);
    fixture.exchange(3);
    fixture.exchange(15);
    assert!(fixture.socket.is_open());

    fixture.exchange(16);
    assert_eq!(
        (fixture.socket.is_open(), fixture.keeper.count()),
        (false, 0)
    );

    fixture.exchange(17);
    assert_eq!(fixture.is_diverted(), [false; 2]);
    fixture.hosts[1].holds(true);
    (18..21).for_each(|now| assert_eq!(fixture.exchange(now), 0));
    assert_eq!(
        fixture.hosts.map(|host| host.kernel.reset.lock().clone()),
        [vec![], vec![flow(1).tuple]]
    );
}

#[test]
fn only_the_owner_resets_the_clients_of_a_lost_keeper() {
    let mut fixture = Fixture::new();
    for host in &mut fixture.hosts {
        host.forwarder.disconnect(host.at_forwarder.0, at(1));
        host.forwarder.tick(at(1));
    }
    assert_eq!(fixture.is_diverted(), [false; 2]);
    assert_eq!(
        fixture
            .hosts
            .each_ref()
            .map(|host| host.kernel.reset.lock().len()),
        [1, 0]
    );

    fixture.hosts[1].forwarder.tick(at(121));
    assert!(
        fixture.hosts[1].forwarder.is_idle(),
        "a standby forgets them"
    );
}

#[test]
fn the_connections_of_a_reset_link_wait_for_the_next_one() {
    let mut fixture = Fixture::new();
    for host in &mut fixture.hosts {
        host.forwarder.disconnect(host.at_forwarder.0, at(2));
        fixture.keeper.disconnect(host.at_keeper.0);
        host.forwarder.tick(at(1));
        host.at_forwarder = host.forwarder.connect(KEEPER, Some(at(1)));
        host.at_keeper = fixture.keeper.connect(Peer::Node(NodeId(1)), Some(at(1)));
    }

    assert_eq!(fixture.is_diverted(), [true; 2]);
    fixture.reply(ACK, 1);
    (1..=3).for_each(|now| assert_eq!(fixture.exchange(now), 0));
    assert_eq!((fixture.sent(), fixture.is_diverted()), ([1, 0], [true; 2]));
    assert_eq!(*fixture.hosts[0].kernel.reset.lock(), []);
}

#[test]
fn a_silent_link_is_replaced_before_its_timeout() {
    let mut fixture = Fixture::new();
    let roles = AddressRoles::default();
    for (now, is_linked) in [(1, true), (2, false)] {
        fixture.keeper.watch(at(now), TIMEOUT);
        assert_eq!(
            fixture.keeper.is_linked(Peer::Node(NodeId(1)), &roles),
            is_linked
        );
    }
}

#[test]
fn an_owner_that_drops_diverted_packets_ends_its_connections() {
    for are_read in [true, false] {
        let mut fixture = Fixture::new();
        for now in 1..=5 {
            fixture.hosts[0]
                .kernel
                .diverted_packets
                .fetch_add(1, Ordering::Relaxed);
            if are_read {
                fixture.request(ACK);
            }
            assert_eq!(
                fixture.hosts[0].forwarder.review_blockage(at(now)),
                !are_read && now == 4
            );
            fixture.exchange(now);
        }

        assert_eq!(
            (
                fixture.socket.is_open(),
                fixture.hosts[0].kernel.reset.lock().is_empty()
            ),
            (are_read, are_read)
        );
    }
}

#[test]
fn a_frozen_keeper_does_not_trust_the_messages_that_waited() {
    let mut fixture = Fixture::new();
    fixture.request(ACK);
    assert_eq!((fixture.exchange(10), fixture.socket.is_open()), (0, false));
}

#[test]
fn a_closed_socket_counts_until_its_last_byte_is_sent() {
    let mut fixture = Fixture::new();
    fixture.socket.abort();
    (1..=60).for_each(|now| assert_eq!(fixture.exchange(now), 0));
    assert_eq!(
        (fixture.keeper.count(), fixture.is_diverted()),
        (1, [true; 2]),
        "the client does not read"
    );

    fixture.reply(FIN | ACK, 60);
    fixture.request(ACK);
    assert_eq!((fixture.exchange(61), fixture.keeper.count()), (1, 0));

    (62..=67).for_each(|now| assert_eq!(fixture.exchange(now), 0));
    assert_eq!(
        (fixture.is_diverted(), fixture.keeper.addresses().count()),
        ([false; 2], 0)
    );
    assert_eq!(*fixture.hosts[0].kernel.reset.lock(), []);
}

#[test]
fn a_syn_reaches_only_an_open_socket_and_frees_only_a_closed_connection() {
    let mut fixture = Fixture::new();
    for is_open in [true, false] {
        fixture.socket.0.store(is_open, Ordering::Relaxed);
        fixture.request(SYN);
        assert_eq!(
            fixture.exchange(1) + fixture.exchange(1),
            usize::from(is_open)
        );
        assert_eq!(fixture.is_diverted(), [is_open; 2]);
    }
}

#[test]
fn a_starting_node_confirms_only_what_it_diverts() {
    let kernel = Arc::new(FakeKernel::default());
    let roles = AddressRoles::default();
    let mut forwarder = Forwarder::new(Arc::clone(&kernel) as _, roles.clone());
    let (id, outbox) = forwarder.connect(KEEPER, Some(at(0)));
    let list = RelayMessage {
        changes: vec![(flow(1), FlowChange::Added)],
        version: Some(1),
        ..RelayMessage::default()
    };
    forwarder.receive(id, list, at(0)).unwrap();
    assert_eq!(outbox.take(at(1)).status, None);

    roles.set(flow(1).address, Role::Leased(Weak::new()));
    roles.set_grants(grants(&[KEEPER]));
    forwarder.tick(at(1));
    assert_eq!(
        (
            outbox.take(at(1)).status.map(|it| it.confirmed),
            kernel.diverted.lock().len()
        ),
        (Some(1), 1)
    );
}

/// An early check would direct the media to a host that may not send it.
#[test]
fn checks_are_repeated_once_and_only_when_their_address_has_arrived() {
    let mut fixture = Fixture::new();
    let repeated = |fixture: &Fixture| {
        fixture
            .hosts
            .each_ref()
            .map(|host| host.kernel.repeated.lock().len())
    };
    let checks = [check(40_000, 80)];
    fixture.hosts[0].roles.set(
        flow(1).address,
        Role::Routed {
            is_confirmed_here: false,
        },
    );
    fixture.keeper.send_ice_checks(&checks);
    fixture.exchange(0);
    assert_eq!(repeated(&fixture), [0, 0]);
    fixture.request(ACK);
    assert_eq!(
        repeated(&fixture),
        [1, 0],
        "a client's packet shows the route"
    );
    fixture.hosts[1].holds(true);
    fixture.exchange(1);
    fixture.exchange(2);
    assert_eq!(repeated(&fixture), [1, 1]);
    assert_eq!(
        fixture.hosts[1]
            .forwarder
            .own_checks
            .since(flow(1).address, &mut 0),
        checks
    );

    fixture.hosts[1].holds(false);
    fixture.keeper.send_ice_checks(&checks);
    fixture.exchange(3);
    fixture.hosts[1].holds(true);
    fixture.exchange(14);
    assert_eq!(
        repeated(&fixture),
        [1, 1],
        "the client may have changed its network since"
    );
}

/// A lost site takes owner and upstream together, so the proxy closes tunnels while no owner
/// relays.
#[test]
fn a_client_whose_close_was_lost_is_reset_by_the_next_owner() {
    for (flags, gap) in [(FIN | ACK, 4), (RST, 4), (RST, 1)] {
        let mut fixture = Fixture::new();
        fixture.socket.abort();
        fixture.reply(flags, 0);
        fixture.hosts[0].holds(false);
        fixture.hosts[1].holds(true);
        (gap..gap + 2).for_each(|now| assert_eq!(fixture.exchange(now), 0));
        assert_eq!(fixture.sent(), [0, 0]);
        assert_eq!(
            *fixture.hosts[1].kernel.reset.lock(),
            [flow(1).tuple],
            "flags {flags}, gap {gap}"
        );
    }
}

/// Returns a keeper whose only client was heard at second 0.
fn heard_once() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.request(ACK);
    fixture.exchange(0);
    fixture
}

/// Lets the keeper's own host hold the address during these seconds. No client is heard.
fn hold_in_silence(keeper: &mut Keeper, local: u64, seconds: RangeInclusive<u64>) {
    for second in seconds {
        let status = Some(ForwarderStatus {
            held: [flow(1).address].into(),
            ..ForwarderStatus::default()
        });
        let message = RelayMessage {
            status,
            ..RelayMessage::default()
        };
        keeper.receive(local, message, at(second), TIMEOUT);
        keeper.watch(at(second), TIMEOUT);
    }
}

/// Lists and binds a new connection, as a sweep does.
fn bind_new(keeper: &mut Keeper, second: u64) -> io::Result<Arc<FakeSocket>> {
    let socket = Arc::new(FakeSocket(true.into()));
    let sockets = [Arc::clone(&socket) as _];
    keeper.list(flow(1).address, false, &sockets, at(second));
    keeper.bind(flow(1))?;
    Ok(socket)
}

/// Returns whether a sweep can bind a new connection after a long silence.
fn binds_after_silence(end_connection: impl FnOnce(&mut Fixture)) -> bool {
    let mut fixture = heard_once();
    end_connection(&mut fixture);

    let keeper = &mut fixture.keeper;
    let (local, _outbox) = keeper.connect(Peer::Local, None);
    hold_in_silence(keeper, local, 1..=6);
    bind_new(keeper, 6).is_ok()
}

#[test]
fn the_silence_of_ended_connections_blames_no_host() {
    assert!(binds_after_silence(|fixture| fixture.reply(FIN, 0)));
    assert!(binds_after_silence(|fixture| fixture.socket.abort()));
    assert!(
        !binds_after_silence(|_| {}),
        "the silence of an open connection shows a fault"
    );
}

#[test]
fn the_connections_of_a_new_handover_have_their_own_time_to_answer() {
    let mut fixture = heard_once();
    fixture.socket.abort();
    let keeper = &mut fixture.keeper;
    let (local, _outbox) = keeper.connect(Peer::Local, None);
    hold_in_silence(keeper, local, 1..=5);

    keeper.forget_evidence(flow(1).address, at(5));
    let socket = bind_new(keeper, 5).unwrap();
    hold_in_silence(keeper, local, 6..=9);
    assert!(socket.is_open());

    hold_in_silence(keeper, local, 10..=10);
    assert!(!socket.is_open(), "their own silence still shows a fault");
}

#[test]
fn a_fault_stops_only_the_handover_that_showed_it() {
    let mut fixture = heard_once();
    let keeper = &mut fixture.keeper;
    let (local, _outbox) = keeper.connect(Peer::Local, None);
    hold_in_silence(keeper, local, 1..=6);
    assert!(bind_new(keeper, 6).is_err());

    keeper.forget_evidence(flow(1).address, at(7));
    assert!(bind_new(keeper, 7).is_ok());
}
