//! Tickle ACKs make the clients of a lost owner notice immediately that their connections are gone.
//!
//! A client that waits for data from a dead owner would wait indefinitely. The new owner knows the
//! connections, and sends each client an ACK from the address with numbers outside the window. The
//! client must respond with an ACK that carries the expected numbers (RFC 9293, section 3.10.7.4;
//! the challenge ACK of RFC 5961, section 5). This kernel does not know the connection, and
//! responds with a reset (RFC 9293, section 3.10.7.1; with a listener, section 3.10.7.2). The reset
//! has the expected number, so the client accepts it (RFC 5961, section 3.2).
//!
//! No sequence number has to be known, and the client alone decides. A client without such a
//! connection sends a harmless reset. A client that has reconnected to this host with the same
//! ports keeps its connection. CTDB has used this method for twenty years.
//!
//! Most clients are behind a NAT router, which tracks sequence numbers. It drops segments that are
//! ahead, and forwards those that are behind as late ones (`tcp_in_window` in Linux's
//! `net/netfilter/nf_conntrack_proto_tcp.c`). Of two numbers half the sequence space apart, one is
//! behind. So one of the four combinations of sequence and acknowledgement number always passes.
//!
//! The segments go through a raw socket with a supplied header. They thus use the kernel's routes
//! and neighbours, and the rules drop them while the address is blocked.
//!
//! The *orphans* are the connections of earlier owners, which this node learns from other nodes. A
//! *round* tickles the orphans once, in batches.

use crate::connection::{ConnectionTuple, Flow};
use crate::netlink::connection_tracking::ConnectionTracker;
use crate::netlink::inspect::open_connections::open_connections;
use crate::netlink::kernel::socket::is_errno;
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Returns the current list of the earlier owners' connections.
pub(crate) type StaleConnections = Arc<dyn Fn() -> Vec<ConnectionTuple> + Send + Sync>;

/// Start times of the rounds after the address is unblocked. They repeat because a segment or its
/// response may be lost. They are over half a second apart, because a kernel responds only that
/// often per connection (`tcp_invalid_ratelimit` in Linux).
const ROUNDS: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_millis(700),
    Duration::from_millis(2_500),
];
/// From this number of connections on, repetitions take processor time that the returning clients
/// need.
const DEFERRAL_CONNECTIONS_MIN: usize = 1_000;
/// Start time of the round for the connections whose repetition has been deferred.
const LATE_ROUND: Duration = Duration::from_secs(15);
/// Connections per batch. With the pauses between batches, that is about five thousand a second.
const BATCH_MAX: usize = 128;
/// Sequence and acknowledgement numbers of the segments for one connection.
const NUMBERS: [(u32, u32); 4] = [(0, 0), (0, HALF), (HALF, 0), (HALF, HALF)];
const HALF: u32 = 1 << 31;
/// `IPPROTO_RAW`: a send-only socket whose caller supplies the header.
const IPPROTO_RAW: i32 = 255;

const TCP: u8 = 6;
const TCP_LENGTH: u8 = 20;
const IPV4_LENGTH: u8 = 20;
const ACK: u8 = 0x10;
/// Arbitrary, because a segment outside the window does not update the window.
const WINDOW: u16 = 1_024;
/// The usual initial TTL (RFC 1700).
const HOP_LIMIT: u8 = 64;
/// The Don't Fragment flag.
const DO_NOT_FRAGMENT: [u8; 2] = [0x40, 0];

/// Sends the tickle ACKs for one address, starting when it is unblocked.
pub(crate) struct TickleSender {
    address: IpAddr,
    orphans: StaleConnections,
    rounds_started: usize,
    /// Connections remaining in the current round.
    left: Vec<ConnectionTuple>,
    /// Orphans that a round has left for `LATE_ROUND`, because their clients seem to be back.
    deferred: BTreeSet<ConnectionTuple>,
    socket: Option<Socket>,
    /// Adds each orphan to the kernel's connection tracking. Otherwise a tickle ACK looks like a
    /// new connection, which a firewall may masquerade or drop.
    tracker: ConnectionTracker,
}

impl TickleSender {
    pub(crate) fn new(address: IpAddr, orphans: StaleConnections) -> Self {
        Self {
            address,
            orphans,
            rounds_started: 0,
            left: Vec::new(),
            deferred: BTreeSet::new(),
            socket: None,
            tracker: ConnectionTracker::default(),
        }
    }

    /// Sends the next batch if one is due. `since` is the time since unblocking. `may_send` is
    /// checked immediately before each segment.
    ///
    /// The caller repeats the call while `is_sending` holds, and again at `next_round`. Only a
    /// failure to open the socket is returned. A full buffer or a false `may_send` leaves the rest
    /// of the batch for the next call.
    pub(crate) fn send_due(
        &mut self,
        since: Duration,
        may_send: &dyn Fn() -> bool,
    ) -> io::Result<()> {
        if !self.is_sending() {
            if self.next_round().is_none_or(|at| since < at) {
                return Ok(());
            }

            // With many orphans, a repeated round defers the clients that have reconnected to this
            // host. If the kernel does not list them, the round defers no client.
            let own = BTreeSet::from([self.address]);
            self.begin_round(|| {
                open_connections(&own)
                    .iter()
                    .flatten()
                    .map(|open| open.peer.ip())
                    .collect()
            });
            if self.left.is_empty() {
                return Ok(());
            }

            tracing::info!(
                ip = %self.address,
                round = self.rounds_started,
                connections = self.left.len(),
                "tickling clients"
            );
        }

        let socket = match self.socket.take() {
            Some(socket) => socket,
            None => open(self.address)?,
        };
        self.send(&socket, may_send);

        // Keep the socket until the round ends, because opening one is costly.
        self.socket = (!self.left.is_empty()).then_some(socket);
        Ok(())
    }

    /// Chooses the connections of the next round. `present` returns the client address of each open
    /// connection.
    fn begin_round(&mut self, present: impl FnOnce() -> Vec<IpAddr>) {
        self.rounds_started += 1;
        if self.rounds_started > ROUNDS.len() {
            return self.left.extend(std::mem::take(&mut self.deferred));
        }

        // Fetch the list for each round, because updates from other nodes may arrive late.
        self.left = (self.orphans)();
        self.left
            .retain(|connection| connection.client.is_ipv4() == self.address.is_ipv4());
        if self.rounds_started == 1 || self.left.len() < DEFERRAL_CONNECTIONS_MIN {
            return;
        }

        // An address with as many connections as before is probably back. Behind NAT, the new ones
        // may be other people's.
        let mut missing = BTreeMap::<IpAddr, i32>::new();
        let former = self.left.iter().map(|connection| (connection.client, 1));
        for (client, change) in former.chain(present().into_iter().map(|client| (client, -1))) {
            *missing.entry(client).or_default() += change;
        }
        self.deferred.extend(
            self.left
                .extract_if(.., |connection| missing[&connection.client] <= 0),
        );
    }

    /// Whether the current round has connections left.
    pub(crate) fn is_sending(&self) -> bool {
        !self.left.is_empty()
    }

    /// Returns the start of the next round, counted from the unblocking.
    pub(crate) fn next_round(&self) -> Option<Duration> {
        ROUNDS
            .get(self.rounds_started)
            .copied()
            .or_else(|| self.deferred.first().map(|_| LATE_ROUND))
    }

    fn send(&mut self, socket: &Socket, may_send: &dyn Fn() -> bool) {
        for _ in 0..BATCH_MAX {
            let Some(connection) = self.left.last() else {
                return;
            };

            self.tracker.track(Flow {
                address: self.address,
                tuple: *connection,
            });

            for numbers in NUMBERS {
                if !may_send() {
                    return;
                }

                let to = SockAddr::from(SocketAddr::new(connection.client, 0));
                match socket.send_to(&packet(self.address, *connection, numbers), &to) {
                    Err(error) if is_buffer_full(&error) => return,
                    // This client is unreachable, or a firewall rule forbids the packet.
                    Err(error) => {
                        tracing::debug!(client = %connection.client, %error, "tickle ACK failed");
                    }
                    Ok(_) => metrics::counter!("twinsite_tickle_acks_total").increment(1),
                }
            }
            self.left.pop();
        }
    }
}

/// Sends all rounds for an address that this host serves. It blocks for some seconds, and sends
/// only while `may_send` holds.
pub fn tickle_clients(
    address: IpAddr,
    earlier: impl Fn() -> Vec<ConnectionTuple> + Send + Sync + 'static,
    may_send: &dyn Fn() -> bool,
) -> io::Result<()> {
    const PAUSE: Duration = Duration::from_millis(25);
    /// Enough for a full list. It ends the work if the buffers never empty.
    const TIME_MAX: Duration = Duration::from_secs(90);

    let mut sender = TickleSender::new(address, Arc::new(earlier));
    let began = Instant::now();
    while (sender.is_sending() || sender.next_round().is_some())
        && began.elapsed() < TIME_MAX
        && may_send()
    {
        sender.send_due(began.elapsed(), may_send)?;
        std::thread::sleep(PAUSE);
    }

    Ok(())
}

fn is_buffer_full(error: &io::Error) -> bool {
    is_errno(error, Errno::AGAIN) || is_errno(error, Errno::NOBUFS)
}

/// Opens a socket that sends whole packets from the address.
pub(crate) fn open(address: IpAddr) -> io::Result<Socket> {
    let domain = Domain::for_address(SocketAddr::new(address, 0));
    let socket = Socket::new(domain, Type::RAW, Some(Protocol::from(IPPROTO_RAW)))?;
    socket.set_nonblocking(true)?;
    // Bind, so that the kernel routes the segments like other packets from the address.
    socket.bind(&SockAddr::from(SocketAddr::new(address, 0)))?;
    Ok(socket)
}

/// The segment with its IP header.
fn packet(address: IpAddr, connection: ConnectionTuple, numbers: (u32, u32)) -> Vec<u8> {
    let segment = segment(address, connection, numbers);
    let header = match (address, connection.client) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            // The kernel fills in the checksum and the packet ID (raw(7)).
            let fixed = [0x45, 0, 0, IPV4_LENGTH + TCP_LENGTH, 0, 0];
            [
                &fixed[..],
                &DO_NOT_FRAGMENT,
                &[HOP_LIMIT, TCP, 0, 0],
                &from.octets(),
                &to.octets(),
            ]
            .concat()
        }
        (from, to) => {
            let fixed = [0x60, 0, 0, 0, 0, TCP_LENGTH, TCP, HOP_LIMIT];
            [&fixed[..], &octets(from), &octets(to)].concat()
        }
    };
    [header, segment].concat()
}

/// The segment: RFC 9293, section 3.1.
fn segment(
    address: IpAddr,
    connection: ConnectionTuple,
    (own, acknowledged): (u32, u32),
) -> Vec<u8> {
    let mut segment = [
        &connection.port.to_be_bytes()[..],
        &connection.client_port.to_be_bytes(),
        &own.to_be_bytes(),
        &acknowledged.to_be_bytes(),
        &[(TCP_LENGTH / 4) << 4, ACK],
        &WINDOW.to_be_bytes(),
        &[0; 4], // checksum and urgent pointer
    ]
    .concat();

    let pseudo = [
        &octets(address)[..],
        &octets(connection.client),
        &[0, TCP, 0, TCP_LENGTH],
    ]
    .concat();
    let checksum = checksum(&pseudo, &segment);
    segment[16..18].copy_from_slice(&checksum.to_be_bytes());
    segment
}

pub(crate) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// RFC 1071, over two pieces of even length.
fn checksum(pseudo: &[u8], segment: &[u8]) -> u16 {
    let words = pseudo.chunks_exact(2).chain(segment.chunks_exact(2));
    let mut sum: u32 = words
        .map(|word| u32::from(word[0]) << 8 | u32::from(word[1]))
        .sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn a_rush_defers_only_the_repetitions_for_addresses_that_are_back() {
        let school = IpAddr::from([198, 51, 100, 1]);
        let home = IpAddr::from([198, 51, 100, 2]);
        let rounds = |pupils: u16| {
            let clients = (0..pupils)
                .map(|port| (school, port))
                .chain([(home, 1), (home, 2)]);
            let former: Vec<_> = clients
                .map(|client| ConnectionTuple::new(client.into(), 443))
                .collect();
            let mut sender =
                TickleSender::new([192, 0, 2, 1].into(), Arc::new(move || former.clone()));
            let next = || {
                sender.next_round()?;
                sender.begin_round(|| [vec![school; pupils.into()], vec![home]].concat());
                Some(std::mem::take(&mut sender.left).len())
            };
            std::iter::from_fn(next).collect::<Vec<_>>()
        };
        assert_eq!(rounds(100), [102; 3]);
        assert_eq!(
            rounds(1_000),
            [1_002, 2, 2, 1_000],
            "a pupil may still wait"
        );
    }

    fn connection(client: &str, port: u16) -> ConnectionTuple {
        ConnectionTuple::new(client.parse().unwrap(), port)
    }

    /// Byte for byte as in RFC 791, RFC 8200 and RFC 9293.
    #[test]
    fn a_segment_is_a_bare_ack() {
        let packet_v4 = packet(
            "192.0.2.7".parse().unwrap(),
            connection("198.51.100.9:50000", 443),
            (0, 1 << 31),
        );
        let expected: [&[u8]; 8] = [
            &[0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, 6, 0, 0],
            &[192, 0, 2, 7],
            &[198, 51, 100, 9],
            &[0x01, 0xbb, 0xc3, 0x50],
            &[0, 0, 0, 0, 0x80, 0, 0, 0],
            &[0x50, 0x10, 0x04, 0x00],
            &packet_v4[36..38],
            &[0, 0],
        ];
        assert_eq!(packet_v4, expected.concat());

        let packet_v6 = packet(
            "2001:db8::7".parse().unwrap(),
            connection("[2001:db8:1::9]:50000", 443),
            (1, 2),
        );
        assert_eq!(packet_v6[..8], [0x60, 0, 0, 0, 0, 20, 6, 64]);
        assert_eq!(packet_v6.len(), 60);
        assert_eq!(packet_v6[44..52], [0, 0, 0, 1, 0, 0, 0, 2]);
    }

    /// A receiver sums all words, including the checksum, and gets all ones.
    #[test]
    fn a_receiver_finds_the_checksum_right() {
        for (address, client) in [
            ("192.0.2.7", "198.51.100.9:50000"),
            ("2001:db8::7", "[2001:db8:1::9]:1"),
        ] {
            let address: IpAddr = address.parse().unwrap();
            let connection = connection(client, 8_443);
            let segment = segment(address, connection, (77, 78));
            assert_ne!(segment[16..18], [0, 0]);
            let pseudo = [
                &octets(address)[..],
                &octets(connection.client),
                &[0, 6, 0, 20],
            ]
            .concat();
            assert_eq!(checksum(&pseudo, &segment), 0);
        }
    }

    /// For any numbers that a router tracks, one segment is behind in both directions.
    #[test]
    fn one_segment_is_behind_any_sequence_numbers() {
        let is_behind = |number: u32, at: u32| at.wrapping_sub(number) < HALF;
        for seed in 0..100_000_u32 {
            let ours = seed.wrapping_mul(0x9e37_79b9);
            let theirs = seed.wrapping_mul(0x85eb_ca6b);
            let behind =
                |(own, acknowledged)| is_behind(own, ours) && is_behind(acknowledged, theirs);
            assert!(NUMBERS.into_iter().any(behind), "{ours} {theirs}");
        }
    }

    #[test]
    fn rounds_run_on_schedule_and_refetch_the_connections() {
        let fetches = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let count = Arc::clone(&fetches);
        let orphans = Arc::new(move || {
            count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            vec![connection("[2001:db8::9]:1", 443)] // other address family: no segment is sent
        });
        let mut tickling = TickleSender::new("192.0.2.7".parse().unwrap(), orphans);
        let send_checks = Cell::new(0);
        let may_send = || {
            send_checks.set(send_checks.get() + 1);
            false
        };

        for millis in [0, 25, 699, 700, 725, 2_500, 2_525, 60_000] {
            tickling
                .send_due(Duration::from_millis(millis), &may_send)
                .unwrap();
        }
        assert_eq!(
            fetches.load(std::sync::atomic::Ordering::Relaxed),
            ROUNDS.len()
        );
        assert_eq!(send_checks.get(), 0, "no packet was due");
    }
}
