//! Announces an address's new location: gratuitous ARP (RFC 5227, section 3) and unsolicited
//! neighbour advertisements (RFC 4861, section 7.2.6). Also drives tickle ACKs (`tickle.rs`) and
//! conflict detection (`conflict.rs`).
//!
//! The frames are built here. The firewall rules drop them like any other traffic while the address
//! is blocked. For IPv4 that happens at the interface, since Linux 5.16; IPv6 frames pass through
//! the kernel.

use super::arp_replies::{ArpResponder, ignores_other_networks};
use super::arp_socket::ArpSubscription;
use super::conflict::ConflictDetector;
use super::tickle::{StaleConnections, TickleSender};
use crate::netlink::address::Interface;
use crate::pause::look_for_pause;
use parking_lot::Mutex;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use twinsite_model::HardwareAddress;

/// Times of the first announcements after a takeover. They repeat because a frame may be lost, and
/// switches that are still learning lose the first ones.
const BURST: [Duration; 5] = [
    Duration::ZERO,
    Duration::from_millis(50),
    Duration::from_millis(250),
    Duration::from_secs(1),
    Duration::from_secs(5),
];
/// Time of the first conflict probe after a takeover.
const FIRST_PROBE_DELAY: Duration = BURST[2];
/// Interval between later announcements.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// Shortest time from an announcement to a requested one. Two hosts that answer each other thus
/// cause no storm.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two rounds of work, while tickle ACKs or probes are pending.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The longest such interval at other times.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// The Override flag: the receiver replaces its cached entry.
const OVERRIDE: u8 = 0x20;
const TARGET_LINK_LAYER_ADDRESS: u8 = 2;
/// Hop limit. Receivers discard a lower one, because the packet has crossed a router (RFC 4861,
/// section 7.1.2).
const HOP_LIMIT: u32 = 255;

/// Checks in advance that this process may open the socket for announcements.
///
/// A success counts for all addresses of the IP version, because the kernel needs many milliseconds
/// to close a packet socket.
pub(crate) fn check_permission(address: IpAddr) -> io::Result<()> {
    static IS_PERMITTED: [AtomicBool; 2] = [const { AtomicBool::new(false) }; 2];

    let is_permitted = &IS_PERMITTED[usize::from(address.is_ipv6())];
    if is_permitted.load(Ordering::Relaxed) {
        return Ok(());
    }

    let socket = match address {
        // Without a protocol the socket receives no packets.
        IpAddr::V4(_) => Socket::new(Domain::PACKET, Type::RAW, None),
        IpAddr::V6(_) => Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6)),
    };
    is_permitted.store(socket.is_ok(), Ordering::Relaxed);
    socket.map(drop)
}

/// The announcer's view of the interface. Clones share the state.
///
/// Another thread notes the interface whenever that thread renews the address's assignment. The
/// node requests an announcement when its path to the clients returns, or when other nodes cannot
/// reach the address.
#[derive(Clone, Default)]
pub(crate) struct LinkWatch(Arc<Mutex<LinkState>>);

#[derive(Default)]
struct LinkState {
    /// `None` while the address is absent.
    interface: Option<Interface>,
    has_changed: bool,
    /// Whether neighbours may have lost the address although the interface is unchanged.
    is_requested: bool,
}

impl LinkWatch {
    pub(crate) fn note(&self, interface: Option<Interface>) {
        let mut state = self.0.lock();
        state.has_changed |= state.interface != interface;
        state.interface = interface;
    }

    pub(crate) fn request_announcement(&self) {
        self.0.lock().is_requested = true;
    }

    fn take_request(&self) -> bool {
        std::mem::take(&mut self.0.lock().is_requested)
    }

    /// Returns the interface once after each change, as soon as it has a carrier.
    fn take_change(&self) -> Option<Interface> {
        let mut state = self.0.lock();
        let changed = state
            .interface
            .clone()
            .filter(|interface| state.has_changed && interface.has_carrier)?;
        state.has_changed = false;
        Some(changed)
    }
}

/// The times of the announcements: those of [`BURST`], and then one in each [`REPEAT_INTERVAL`].
struct AnnouncementSchedule {
    start: Instant,
    /// Number of announcements that have been taken.
    taken: usize,
    /// Time of the next one, counted from `start`.
    next: Duration,
}

impl AnnouncementSchedule {
    const fn starting_at(start: Instant) -> Self {
        Self {
            start,
            taken: 0,
            next: BURST[0],
        }
    }

    /// Returns whether an announcement is due, and then advances to the following one.
    fn take_due(&mut self) -> bool {
        if self.start.elapsed() < self.next {
            return false;
        }

        self.taken += 1;
        self.next = BURST
            .get(self.taken)
            .copied()
            .unwrap_or(self.next + REPEAT_INTERVAL);
        true
    }

    fn until_next(&self) -> Duration {
        self.next.saturating_sub(self.start.elapsed())
    }
}

/// Whether an announcer may send now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendPermission {
    Granted,
    /// The address is blocked under a valid lease, during a repair of the rules or a doubt.
    Paused,
    /// The lease has ended, and the announcer stops.
    Ended,
}

/// Announces one address on one interface.
pub(crate) struct AddressAnnouncer {
    address: IpAddr,
    link: LinkWatch,
    /// The name of the interface.
    interface: String,
    index: u32,
    /// `None` on a link without Ethernet, which needs no announcements.
    hardware: Option<[u8; 6]>,
}

impl AddressAnnouncer {
    pub(crate) fn new(address: IpAddr, interface: &Interface, link: LinkWatch) -> Self {
        let Interface {
            index, hardware, ..
        } = link.take_change().unwrap_or_else(|| interface.clone());
        Self {
            address,
            link,
            interface: interface.name.clone(),
            index,
            hardware,
        }
    }

    /// Draws the address's traffic to this host for the duration of one lease, on its own thread.
    /// Each pass sends the announcement, tickle ACKs and conflict probe that are due, then sleeps.
    ///
    /// Announcements are frequent at first and then periodic. They start again when the link
    /// returns or changes, because switches and neighbours may have lost the address or know an old
    /// hardware address.
    ///
    /// `on_claim` receives each host that claims the address, before this host answers the claim.
    ///
    /// `report_conflict` receives the other host that answers for the address, or `None` if there
    /// is none. A conflict raises an alarm for the operator, and this host keeps the address.
    pub(crate) fn run(
        mut self,
        permission: impl Fn() -> SendPermission,
        orphans: StaleConnections,
        on_claim: impl Fn(HardwareAddress),
        report_conflict: impl Fn(Option<HardwareAddress>),
    ) {
        let taken_over_at = Instant::now();
        let mut schedule = AnnouncementSchedule::starting_at(taken_over_at);
        let mut announced_at = taken_over_at;
        let may_send = || permission() == SendPermission::Granted;
        let mut tickling = TickleSender::new(self.address, orphans);
        let mut detector = self
            .hardware
            .and_then(|hardware| self.open_detector(hardware));
        let mut responder = None;

        loop {
            // This comes first, because a successor's claim withdraws the permission.
            for claimant in detector.iter_mut().flat_map(|it| self.claimants(it)) {
                on_claim(claimant);
                // One frame is enough to lead the router to the other host.
                self.link.request_announcement();
            }

            let unblocked = match permission() {
                SendPermission::Granted => true,
                SendPermission::Paused => false,
                SendPermission::Ended => break,
            };

            if let Some(Interface {
                index, hardware, ..
            }) = self.link.take_change()
            {
                schedule = AnnouncementSchedule::starting_at(Instant::now());
                // The detector listens on one interface, and with one hardware address.
                if (self.index, self.hardware) != (index, hardware) {
                    self.index = index;
                    self.hardware = hardware;
                    detector = hardware.and_then(|hardware| self.open_detector(hardware));
                    responder = None;
                }
            }

            // An extra announcement is requested when neighbours may have lost the address. The
            // request waits until `REQUEST_INTERVAL` after the last one, unless a scheduled one
            // fulfils it.
            let is_scheduled = unblocked && schedule.take_due();
            let may_fulfil_request =
                is_scheduled || (unblocked && announced_at.elapsed() >= REQUEST_INTERVAL);
            let is_requested = may_fulfil_request && self.link.take_request();
            if is_scheduled || is_requested {
                announced_at = Instant::now();
                if let Some(hardware) = self.hardware
                    && let Err(error) = self.announce(hardware, &may_send)
                {
                    tracing::warn!(ip = %self.address, %error, "floating IP announcement failed");
                }
            }

            // The setting is read with each scheduled announcement, because it may change.
            if is_scheduled {
                responder = self.arp_responder(responder);
            }
            if let Some(responder) = &mut responder
                && let Err(error) = responder.answer(&may_send)
            {
                tracing::debug!(ip = %self.address, %error, "answering ARP failed");
            }

            // After the announcement, so that the clients' responses reach this host.
            if unblocked && let Err(error) = tickling.send_due(taken_over_at.elapsed(), &may_send) {
                tracing::warn!(ip = %self.address, %error, "sending tickle ACKs failed");
            }

            // A probe accompanies each scheduled announcement, except the first two, when the host
            // is busy with reconnecting clients. Probes can wait, because a takeover never depends
            // on their result.
            let is_probe_due = is_scheduled && schedule.start.elapsed() >= FIRST_PROBE_DELAY;
            if unblocked
                && let Some(detector) = &mut detector
                && (is_probe_due || detector.is_probe_due())
                && let Err(error) = detector.send_probe()
            {
                tracing::debug!(
                    ip = %self.address,
                    %error,
                    "conflict probe for a floating IP failed"
                );
            }

            report_conflict(
                detector
                    .as_ref()
                    .and_then(ConflictDetector::conflicting_host),
            );

            // The schedules below do not cover four cases, which need frequent polling. A blocked
            // address may be unblocked at any moment, and that does not wake this thread. A round
            // of tickle ACKs sends only one batch per pass. A suspected conflict needs a further
            // probe to confirm it. An ARP request that the kernel ignores waits for this thread.
            let is_busy = !unblocked
                || responder.is_some()
                || tickling.is_sending()
                || detector.as_ref().is_some_and(ConflictDetector::has_suspect);

            let until_tickles = tickling
                .next_round()
                .map(|round| round.saturating_sub(taken_over_at.elapsed()));
            let until_next_work = until_tickles
                .unwrap_or(Duration::MAX)
                .min(schedule.until_next());
            // The thread that ends the lease unparks this one, so that the loop stops at once.
            thread::park_timeout(if is_busy {
                BUSY_POLL_INTERVAL
            } else {
                until_next_work.min(IDLE_POLL_INTERVAL)
            });
        }
        report_conflict(None); // the next holder probes again
    }

    /// Returns the running responder or a new one, if the kernel needs that help.
    fn arp_responder(&self, running: Option<ArpResponder>) -> Option<ArpResponder> {
        let IpAddr::V4(address) = self.address else {
            return None;
        };
        if !ignores_other_networks(&self.interface) {
            return None;
        }

        running.or_else(|| {
            let opened = ArpResponder::open(address, self.index, self.hardware?);
            let warn = |error: &io::Error| {
                tracing::warn!(ip = %address, %error, "cannot answer ARP; set `arp_ignore` to 1");
            };
            opened.inspect_err(warn).ok()
        })
    }

    fn open_detector(&self, hardware: [u8; 6]) -> Option<ConflictDetector> {
        let detector = ConflictDetector::open(self.address, self.index, hardware);
        let failed = |error: &io::Error| {
            tracing::warn!(
                ip = %self.address,
                %error,
                "conflict detection is not available for a floating IP"
            );
        };
        detector.inspect_err(failed).ok()
    }

    fn claimants(&self, detector: &mut ConflictDetector) -> Vec<HardwareAddress> {
        detector.receive().unwrap_or_else(|error| {
            tracing::debug!(ip = %self.address, %error, "reading claims of a floating IP failed");
            Vec::new()
        })
    }

    /// Sends one announcement. Preparation may be slow, so `may_send` is checked immediately before
    /// each frame.
    fn announce(&self, hardware: [u8; 6], may_send: &dyn Fn() -> bool) -> io::Result<()> {
        // After a pause, this thread may run before the next refresh of the window.
        let may_send = || {
            look_for_pause();
            may_send()
        };
        match self.address {
            IpAddr::V4(address) => gratuitous_arp(address, self.index, hardware, &may_send),
            IpAddr::V6(address) => advertise(address, self.index, hardware, &may_send),
        }
    }
}

fn gratuitous_arp(
    address: Ipv4Addr,
    index: u32,
    hardware: [u8; 6],
    may_send: &dyn Fn() -> bool,
) -> io::Result<()> {
    let socket = ArpSubscription::new(address, index)?;
    // Both as a request and as a reply, because some systems accept only one of them.
    [1, 2].into_iter().try_for_each(|operation| {
        socket.broadcast(&arp_message(address, hardware, operation), may_send)
    })
}

fn arp_message(address: Ipv4Addr, hardware: [u8; 6], operation: u8) -> Vec<u8> {
    let target = if operation == 1 { [0; 6] } else { hardware };
    [
        &[0, 1, 0x08, 0x00, 6, 4, 0, operation][..], // Ethernet, IPv4, their address lengths
        &hardware,
        &address.octets(),
        &target,
        &address.octets(),
    ]
    .concat()
}

fn advertise(
    address: Ipv6Addr,
    index: u32,
    hardware: [u8; 6],
    may_send: &dyn Fn() -> bool,
) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.set_multicast_hops_v6(HOP_LIMIT)?;
    socket.set_multicast_if_v6(index)?;
    socket.set_multicast_loop_v6(false)?;
    socket.bind(&SockAddr::from(SocketAddr::new(IpAddr::V6(address), 0)))?;

    let to = SocketAddrV6::new(ALL_NODES, 0, 0, index);
    if !may_send() {
        return Ok(());
    }

    // The kernel fills in the checksum (RFC 3542, section 3.1).
    socket
        .send_to(&advertisement(address, hardware), &SockAddr::from(to))
        .map(drop)
}

fn advertisement(address: Ipv6Addr, hardware: [u8; 6]) -> Vec<u8> {
    [
        &[NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0][..],
        &address.octets(),
        &[TARGET_LINK_LAYER_ADDRESS, 1],
        &hardware,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HARDWARE: [u8; 6] = [2, 0, 0, 0, 0, 7];

    /// Byte for byte as in RFC 826 and RFC 5227.
    #[test]
    fn a_gratuitous_arp_has_the_address_twice() {
        let frame = arp_message(Ipv4Addr::new(192, 0, 2, 7), HARDWARE, 1);
        let expected = [
            &[0, 1, 8, 0, 6, 4, 0, 1][..],
            &HARDWARE,
            &[192, 0, 2, 7],
            &[0; 6],
            &[192, 0, 2, 7],
        ];
        assert_eq!(frame, expected.concat());
        assert_eq!(
            arp_message(Ipv4Addr::new(192, 0, 2, 7), HARDWARE, 2)[18..24],
            HARDWARE
        );
    }

    #[test]
    fn an_advertisement_names_target_and_hardware() {
        let address: Ipv6Addr = "2001:db8::7".parse().unwrap();
        let message = advertisement(address, HARDWARE);
        assert_eq!((message[0], message[4], message.len()), (136, 0x20, 32));
        assert_eq!(message[8..24], address.octets());
        assert_eq!(message[24..], [&[2, 1][..], &HARDWARE].concat());
    }
}
