//! Tests whether a standby can exchange frames in the network of a floating IP.
//!
//! It asks for the address as a conflict probe does, which claims nothing, and the owner answers.
//! A router's answer would prove less, because a router may answer for its address in any VLAN.

use super::conflict::ConflictDetector;
use crate::netlink::address::{list_addresses, read_link};
use crate::netlink::kernel::interface_message::Link;
use crate::netlink::kernel::routing_message::family;
use crate::netlink::kernel::socket::NetlinkSocket;
use netlink_packet_route::link::LinkFlags;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use twinsite_model::InterfaceName;

const PROBE_INTERVAL: Duration = Duration::from_millis(1_900);
/// Number of probes in a row that must go unanswered.
const UNANSWERED_MIN: u32 = 3;

/// The index and the hardware address of an interface.
type Place = (u32, [u8; 6]);

/// Probes the network of one address on one interface.
pub struct SegmentProbe {
    address: IpAddr,
    /// Whether the address has a gateway of its own, and so a network apart from the host's.
    has_gateway: bool,
    interface: InterfaceName,
    detector: Option<(Place, ConflictDetector)>,
    probed_at: Option<Instant>,
    unanswered: u32,
    has_answered: bool,
    result: Option<bool>,
}

impl SegmentProbe {
    pub const fn new(address: IpAddr, has_gateway: bool, interface: InterfaceName) -> Self {
        Self {
            address,
            has_gateway,
            interface,
            detector: None,
            probed_at: None,
            unanswered: 0,
            has_answered: false,
            result: None,
        }
    }

    /// Returns whether frames pass; `None` if that is unknown. Call it about once a second. It
    /// waits for no packet.
    pub fn poll(&mut self) -> Option<bool> {
        if self
            .probed_at
            .is_none_or(|at| at.elapsed() >= PROBE_INTERVAL)
        {
            self.probed_at = Some(Instant::now());
            self.result = self.probe().unwrap_or_else(|error| {
                tracing::debug!(ip = %self.address, %error, "probing the address's network failed");
                None
            });
        }
        self.result
    }

    /// Judges the replies to the last probe, and sends the next.
    fn probe(&mut self) -> io::Result<Option<bool>> {
        let mut socket = NetlinkSocket::open_strict()?;
        let link = read_link(&mut socket, Link::named(self.interface.as_str()))?;
        let has_no_frames = LinkFlags::Loopback | LinkFlags::Noarp;
        let hardware = link.hardware;
        let Some(hardware) = hardware.filter(|_| !link.header.flags.intersects(has_no_frames))
        else {
            return Ok(None);
        };

        let index = link.header.index;
        let place = (index, hardware);
        let detector = match self.detector.take() {
            Some((known, detector)) if known == place => detector,
            _ => ConflictDetector::open(self.address, index, hardware)?,
        };
        let (_, detector) = self.detector.insert((place, detector));

        if !detector.receive()?.is_empty() {
            self.has_answered = true;
            self.unanswered = 0;
        }
        let is_silent = self.unanswered >= UNANSWERED_MIN;

        detector.send_probe()?;
        self.unanswered += 1;

        if !is_silent {
            return Ok(self.has_answered.then_some(true));
        }
        Ok(self
            .is_silence_a_fault(&mut socket, index)?
            .then_some(false))
    }

    /// A switch may isolate the hosts from each other. That is plausible only on an interface that
    /// this host uses itself, and whose gateway the check of the clients' path then watches.
    fn is_silence_a_fault(&self, socket: &mut NetlinkSocket, index: u32) -> io::Result<bool> {
        if self.has_answered || self.has_gateway {
            return Ok(true);
        }

        let is_link_local =
            |own: IpAddr| matches!(own, IpAddr::V6(own) if own.is_unicast_link_local());
        let mut addresses = list_addresses(socket, family(self.address))?.into_iter();
        Ok(!addresses.any(|own| own.interface == index && !is_link_local(own.address)))
    }
}
