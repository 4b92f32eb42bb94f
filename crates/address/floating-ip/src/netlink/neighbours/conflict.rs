//! Detects another host that answers for an address held here.
//!
//! Leases stop two nodes from answering together. They cannot stop a host outside the cluster, such
//! as a clone or one configured by hand. The holder therefore sends ARP probes without a sender
//! address (RFC 5227, section 2.1.1). For IPv6 it sends neighbour solicitations from another local
//! address (RFC 4861, section 7.2.2). It also listens for packets that claim the address (RFC 5227,
//! section 2.4). Every other node is blocked, so any reply comes from a foreign host.
//!
//! A takeover never waits for the result, because that would delay it, and a foreign host could
//! prevent it. A conflict raises an alarm, and the holder announces the address again.

use super::arp_socket::ArpSubscription;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::thread;
use std::time::{Duration, Instant};
use twinsite_model::HardwareAddress;

const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const SOURCE_LINK_LAYER_ADDRESS: u8 = 1;
const TARGET_LINK_LAYER_ADDRESS: u8 = 2;
/// Hop limit. Receivers discard a lower one, because the packet has crossed a router (RFC 4861,
/// section 7.1.1).
const HOP_LIMIT: u32 = 255;
/// Maximum number of messages read per call, which bounds the cost of a flood.
const READ_MAX: usize = 64;
/// Bytes read of each message. The data after the addresses is not needed.
const MESSAGE_BYTES: usize = 256;
/// Number of probes that a host must answer to count as a conflict. A single frame may be a delayed
/// one from an earlier holder.
const PROBES_TO_CONFIRM: u32 = 2;
/// Delay before the next probe after a first reply.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(500);
/// Interval between the probes of a confirmed conflict, so that a repaired one ends soon.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Timeout for a reply: twice the delay between sites.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(150);
/// Number of unanswered probes after which a conflict is cleared.
const PROBES_TO_CLEAR: u32 = 2;

/// Probes one address on one interface, and receives the replies.
pub(crate) struct ConflictDetector {
    index: u32,
    hardware: HardwareAddress,
    socket: ReplySource,
    conflict_candidate: ConflictCandidate,
}

/// The address, and the source of the replies about it.
enum ReplySource {
    Arp(Ipv4Addr, ArpSubscription),
    NeighbourDiscovery(Ipv6Addr, Socket),
}

impl ConflictDetector {
    /// Opens the socket and starts to receive.
    pub(crate) fn open(address: IpAddr, index: u32, hardware: [u8; 6]) -> io::Result<Self> {
        let socket = match address {
            IpAddr::V4(address) => ReplySource::Arp(address, ArpSubscription::new(address, index)?),
            IpAddr::V6(address) => {
                let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
                socket.set_multicast_hops_v6(HOP_LIMIT)?;
                socket.set_multicast_if_v6(index)?;
                socket.set_multicast_loop_v6(false)?;
                socket.set_nonblocking(true)?;
                ReplySource::NeighbourDiscovery(address, socket)
            }
        };

        let hardware = HardwareAddress(hardware);
        Ok(Self {
            index,
            hardware,
            socket,
            conflict_candidate: ConflictCandidate::default(),
        })
    }

    pub(crate) fn send_probe(&mut self) -> io::Result<()> {
        self.conflict_candidate.probe_sent(Instant::now());
        match self.socket {
            ReplySource::Arp(address, ref socket) => {
                socket.broadcast(&probe(address, self.hardware), &|| true)
            }
            ReplySource::NeighbourDiscovery(address, ref socket) => {
                let to = SocketAddrV6::new(solicited_node_address(address), 0, 0, self.index);
                let question = solicitation(address, self.hardware);
                socket.send_to(&question, &SockAddr::from(to)).map(drop)
            }
        }
    }

    /// Whether a probe is due to confirm a suspected conflict, or to recheck a known one.
    pub(crate) fn is_probe_due(&self) -> bool {
        self.conflict_candidate.is_probe_due(Instant::now())
    }

    /// Whether a conflict is suspected, but not confirmed.
    pub(crate) fn has_suspect(&self) -> bool {
        self.conflict_candidate.suspect.is_some() && self.conflicting_host().is_none()
    }

    /// Processes the received messages. Returns the other hosts that have claimed the address.
    pub(crate) fn receive(&mut self) -> io::Result<Vec<HardwareAddress>> {
        let mut claimants = Vec::new();
        let senders = match &self.socket {
            ReplySource::Arp(address, messages) => messages
                .take()?
                .iter()
                .filter_map(|message| arp_sender(*address, message))
                .collect(),
            ReplySource::NeighbourDiscovery(address, socket) => advertisers(*address, socket)?,
        };

        for sender in senders {
            // Other interfaces of this host may be in the same network, and reply too.
            let is_ours = |sender: HardwareAddress| {
                sender == self.hardware
                    || pnet_datalink::interfaces()
                        .iter()
                        .any(|ours| ours.mac.is_some_and(|mac| mac.octets() == sender.0))
            };
            if !is_ours(sender) {
                self.conflict_candidate.reply_received(sender);
                claimants.push(sender);
            }
        }
        Ok(claimants)
    }

    /// The other host that answers for the address, if confirmed.
    pub(crate) fn conflicting_host(&self) -> Option<HardwareAddress> {
        self.conflict_candidate.conflicting_host()
    }
}

/// Reads the waiting messages, and returns the hosts that advertise the address.
fn advertisers(address: Ipv6Addr, mut socket: &Socket) -> io::Result<Vec<HardwareAddress>> {
    let mut message = [0; MESSAGE_BYTES];
    let mut found = Vec::new();
    for _ in 0..READ_MAX {
        match socket.read(&mut message) {
            Ok(length) => found.extend(advertiser(address, &message[..length])),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Returns the host, node or not, that answers for an address not held here. Blocks while it waits
/// for replies.
pub(crate) fn find_responder(
    address: IpAddr,
    index: u32,
    hardware: [u8; 6],
) -> io::Result<Option<HardwareAddress>> {
    let mut listening = ConflictDetector::open(address, index, hardware)?;
    for _ in 0..PROBES_TO_CONFIRM {
        listening.send_probe()?;
        thread::sleep(RESPONSE_TIMEOUT);
        listening.receive()?;
    }
    Ok(listening.conflicting_host())
}

/// Evidence of a possible conflict.
#[derive(Debug, Default)]
struct ConflictCandidate {
    probed_at: Option<Instant>,
    suspect: Option<HardwareAddress>,
    /// Number of probes that the suspect has answered.
    answered: u32,
    /// Number of probes since its last reply, including the latest.
    unanswered: u32,
    /// Whether it has replied since the latest probe.
    has_replied: bool,
}

impl ConflictCandidate {
    fn probe_sent(&mut self, now: Instant) {
        self.probed_at = Some(now);
        self.has_replied = false;
        if self.suspect.is_some() {
            self.unanswered += 1;
            if self.unanswered > PROBES_TO_CLEAR {
                *self = Self {
                    probed_at: self.probed_at,
                    ..Self::default()
                };
            }
        }
    }

    fn reply_received(&mut self, from: HardwareAddress) {
        if self.suspect != Some(from) && self.conflicting_host().is_none() {
            self.suspect = Some(from);
            self.answered = 0;
            self.has_replied = false;
        }
        if self.suspect == Some(from) {
            if !self.has_replied {
                self.answered += 1;
            }
            self.has_replied = true;
            self.unanswered = 0;
        }
    }

    fn is_probe_due(&self, now: Instant) -> bool {
        let interval = if self.conflicting_host().is_some() {
            RECHECK_INTERVAL
        } else {
            CONFIRMATION_DELAY
        };
        self.suspect.is_some()
            && self
                .probed_at
                .is_none_or(|at| now.saturating_duration_since(at) >= interval)
    }

    fn conflicting_host(&self) -> Option<HardwareAddress> {
        if self.answered < PROBES_TO_CONFIRM {
            return None;
        }
        self.suspect
    }
}

/// Builds an ARP probe, which has no sender address (RFC 5227, section 2.1.1).
fn probe(address: Ipv4Addr, hardware: HardwareAddress) -> Vec<u8> {
    [
        &[0, 1, 0x08, 0x00, 6, 4, 0, 1][..], // Ethernet, IPv4, their address lengths, request
        &hardware.0,
        &[0; 4],
        &[0; 6],
        &address.octets(),
    ]
    .concat()
}

/// Returns the sender of an ARP message that claims the address (RFC 826).
fn arp_sender(address: Ipv4Addr, message: &[u8]) -> Option<HardwareAddress> {
    let is_ethernet = message.get(..6)? == [0, 1, 0x08, 0x00, 6, 4];
    let names_address = message.get(14..18)? == address.octets();
    if !is_ethernet || !names_address {
        return None;
    }
    message.get(8..14)?.try_into().ok().map(HardwareAddress)
}

/// Returns the solicited-node multicast address (RFC 4291, section 2.7.1).
fn solicited_node_address(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high & 0xff, low)
}

/// Builds a neighbour solicitation (RFC 4861, section 4.3). The kernel fills in the checksum (RFC
/// 3542, section 3.1).
fn solicitation(address: Ipv6Addr, hardware: HardwareAddress) -> Vec<u8> {
    [
        &[NEIGHBOUR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..],
        &address.octets(),
        &[SOURCE_LINK_LAYER_ADDRESS, 1],
        &hardware.0,
    ]
    .concat()
}

/// Returns the host that advertises the address (RFC 4861, section 4.4). An advertisement without a
/// hardware address is ignored.
fn advertiser(address: Ipv6Addr, message: &[u8]) -> Option<HardwareAddress> {
    let names_address =
        *message.first()? == NEIGHBOUR_ADVERTISEMENT && message.get(8..24)? == address.octets();
    let option = message.get(24..32)?;
    if !names_address || option[..2] != [TARGET_LINK_LAYER_ADDRESS, 1] {
        return None;
    }
    option[2..].try_into().ok().map(HardwareAddress)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: HardwareAddress = HardwareAddress([2, 0, 0, 0, 0, 7]);
    const OTHER: HardwareAddress = HardwareAddress([2, 0, 0, 0, 0, 8]);

    /// Byte for byte as in RFC 826 and RFC 5227.
    #[test]
    fn a_probe_does_not_claim_the_address() {
        let address = Ipv4Addr::new(192, 0, 2, 7);
        let frame = probe(address, OURS);
        let head: &[u8] = &[0, 1, 8, 0, 6, 4, 0, 1];
        let body: [&[u8]; 4] = [&OURS.0, &[0; 4], &[0; 6], &[192, 0, 2, 7]];
        assert_eq!(frame, [head, &body.concat()].concat());
        assert_eq!(arp_sender(address, &frame), None, "a probe names no holder");
    }

    #[test]
    fn identifies_the_host_that_claims_the_address() {
        let address = Ipv4Addr::new(192, 0, 2, 7);
        let answer = [
            &[0, 1, 8, 0, 6, 4, 0, 2][..],
            &OTHER.0,
            &address.octets(),
            &OURS.0,
            &[0; 4],
        ]
        .concat();
        assert_eq!(arp_sender(address, &answer), Some(OTHER));
        assert_eq!(arp_sender(Ipv4Addr::new(192, 0, 2, 8), &answer), None);
        assert_eq!(arp_sender(address, &answer[..17]), None, "cut short");

        let address: Ipv6Addr = "2001:db8::a7:1234".parse().unwrap();
        assert_eq!(
            solicited_node_address(address),
            "ff02::1:ffa7:1234".parse::<Ipv6Addr>().unwrap()
        );
        let advertised = [
            &[136, 0, 0, 0, 0x60, 0, 0, 0][..],
            &address.octets(),
            &[2, 1],
            &OTHER.0,
        ]
        .concat();
        assert_eq!(advertiser(address, &advertised), Some(OTHER));
        assert_eq!(
            advertiser("2001:db8::8".parse().unwrap(), &advertised),
            None
        );
        assert_eq!(advertiser(address, &solicitation(address, OURS)), None);
        assert_eq!(advertiser(address, &advertised[..31]), None, "cut short");
    }

    #[test]
    fn repeated_replies_confirm_a_conflict_and_silence_clears_it() {
        let begin = Instant::now();
        let at = |millis| begin + Duration::from_millis(millis);
        let mut conflict_candidate = ConflictCandidate::default();
        conflict_candidate.probe_sent(at(0));
        conflict_candidate.reply_received(OTHER);
        conflict_candidate.reply_received(OTHER);
        assert_eq!(
            conflict_candidate.conflicting_host(),
            None,
            "an earlier holder's last words"
        );
        assert!(
            !conflict_candidate.is_probe_due(at(100)) && conflict_candidate.is_probe_due(at(600))
        );
        conflict_candidate.probe_sent(at(600));
        conflict_candidate.reply_received(OTHER);
        assert_eq!(conflict_candidate.conflicting_host(), Some(OTHER));
        assert!(!conflict_candidate.is_probe_due(at(2_000)), "known");
        conflict_candidate.reply_received(OURS);
        assert_eq!(
            conflict_candidate.conflicting_host(),
            Some(OTHER),
            "one after the other"
        );

        for millis in [3_600, 6_600] {
            assert!(conflict_candidate.is_probe_due(at(millis)));
            conflict_candidate.probe_sent(at(millis));
            assert_eq!(
                conflict_candidate.conflicting_host(),
                Some(OTHER),
                "one answer may be lost"
            );
        }
        conflict_candidate.probe_sent(at(9_600));
        assert!(!conflict_candidate.is_probe_due(at(20_000)), "over");
        assert_eq!(conflict_candidate.conflicting_host(), None);
    }
}
