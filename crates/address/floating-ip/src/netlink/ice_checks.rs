//! Reads the connectivity checks of forwarded calls (RFC 8445), and repeats them at the next owner.
//!
//! After a move, forwarded media reaches its instance from the new owner's address. The instance
//! ignores it until a check has come the same way, and a browser sends one only every few seconds.
//! A check is signed, but its source address is not.

use super::kernel::socket::NetlinkSocket;
use crate::connection::Flow;
use netlink_packet_netfilter::nflog::{ConfigCmd, ConfigMode, PacketNla, Timeout, ULogMessage};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::protocols::NETLINK_NETFILTER;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The `nflog` group to which the forwarding rules copy the checks.
pub(super) const LOG_GROUP: u16 = 7_100;
/// Time for which the kernel collects checks for one datagram.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// Datagrams in one read, which bounds the cost of a flood. Each has about 16 checks.
const DATAGRAMS_MAX: usize = 64;
/// About twice the size of a browser's check.
const REQUEST_BYTES_MAX: usize = 256;
const UDP: u8 = 17;
/// The type of a binding request, and the magic cookie (RFC 8489 section 5).
const BINDING_REQUEST: [u8; 2] = [0, 1];
const COOKIE: [u8; 4] = [0x21, 0x12, 0xa4, 0x42];
const HEADER_BYTES: usize = 20;
/// Types of attributes (RFC 8489 section 18.3, RFC 8445 section 16.1).
const USERNAME: u16 = 0x0006;
const USE_CANDIDATE: u16 = 0x0025;

/// A STUN binding request from a client to a floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IceCheck {
    pub flow: Flow,
    pub request: Vec<u8>,
}

impl IceCheck {
    /// Returns `None` for an IP header with options or extensions.
    fn parse(packet: &[u8]) -> Option<Self> {
        let (client, server, datagram): (IpAddr, IpAddr, _) = if *packet.first()? == 0x45 {
            let (header, rest) = packet
                .split_first_chunk::<20>()
                .filter(|(header, _)| header[9] == UDP)?;
            (
                (*header[12..].first_chunk::<4>()?).into(),
                (*header.last_chunk::<4>()?).into(),
                rest,
            )
        } else {
            let is_udp = |header: &[u8]| header[0] >> 4 == 6 && header[6] == UDP;
            let (header, rest) = packet
                .split_first_chunk::<40>()
                .filter(|(header, _)| is_udp(*header))?;
            (
                (*header[8..].first_chunk::<16>()?).into(),
                (*header.last_chunk::<16>()?).into(),
                rest,
            )
        };

        let (udp, request) = datagram.split_first_chunk::<8>()?;
        let port = |at: usize| u16::from_be_bytes([udp[at], udp[at + 1]]);
        let flow = Flow::new((client, port(0)).into(), (server, port(2)).into());
        (request.len() <= REQUEST_BYTES_MAX).then(|| Self {
            flow,
            request: request.to_vec(),
        })
    }

    /// Whether this is one whole binding request within the size limit, between addresses of one
    /// family.
    pub fn is_valid(&self) -> bool {
        let Some((header, attributes)) = self.request.split_first_chunk::<HEADER_BYTES>() else {
            return false;
        };
        let length = usize::from(u16::from_be_bytes([header[2], header[3]]));
        (header[..2] == BINDING_REQUEST && header[4..8] == COOKIE && length == attributes.len())
            && self.request.len() <= REQUEST_BYTES_MAX
            && self.flow.address.is_ipv4() == self.flow.tuple.client.is_ipv4()
    }

    /// Whether the check makes the instance send its media to the check's source. Chromium's checks
    /// do, and Firefox's do not.
    pub fn nominates(&self) -> bool {
        self.attribute(USE_CANDIDATE).is_some()
    }

    /// Returns the name that the checks of one transport share, whichever of the client's addresses
    /// they come from.
    pub fn username(&self) -> &[u8] {
        self.attribute(USERNAME).unwrap_or_default()
    }

    fn attribute(&self, wanted: u16) -> Option<&[u8]> {
        let mut rest = self.request.get(HEADER_BYTES..)?;
        loop {
            let (header, after) = rest.split_first_chunk::<4>()?;
            let length = usize::from(u16::from_be_bytes([header[2], header[3]]));
            if header[..2] == wanted.to_be_bytes() {
                return after.get(..length);
            }
            rest = after.get(length.next_multiple_of(4)..)?;
        }
    }

    /// Sends the check through this host's forwarding rules, with the client's address. The client
    /// ignores the response.
    pub fn repeat(&self) -> io::Result<()> {
        let Flow { address, tuple } = self.flow;
        let client = SocketAddr::new(tuple.client, tuple.client_port);
        let socket = Socket::new(Domain::for_address(client), Type::DGRAM, None)?;
        if client.is_ipv4() {
            socket.set_ip_transparent_v4(true)?;
        } else {
            socket.set_ip_transparent_v6(true)?;
        }
        socket.bind(&client.into())?;
        socket
            .send_to(&self.request, &SocketAddr::new(address, tuple.port).into())
            .map(drop)
    }
}

/// Receives the checks that this host forwards. A host has at most one reader.
pub struct IceCheckReader(NetlinkSocket);

impl IceCheckReader {
    /// Needs `CAP_NET_ADMIN`, and the module `nfnetlink_log`.
    pub fn open() -> io::Result<Self> {
        let mut socket = NetlinkSocket::open(NETLINK_NETFILTER)?;
        let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, LOG_GROUP);
        let settings = vec![
            ConfigCmd::Bind.into(),
            ConfigMode::PACKET_MAX.into(),
            Timeout::from(BATCH_TIME).into(),
        ];
        socket.change(
            NetfilterMessage::new(header, ULogMessage::Config(settings)),
            0,
        )?;
        Ok(Self(socket))
    }

    /// Returns the checks that are waiting. The kernel drops those that exceed the socket's buffer.
    pub fn read(&self) -> Vec<IceCheck> {
        let messages = (0..DATAGRAMS_MAX)
            .map_while(|_| self.0.notifications().ok())
            .flatten();
        let attributes = messages.flat_map(|message: NetfilterMessage| match message.inner {
            NetfilterMessageInner::ULog(ULogMessage::Packet(attributes)) => attributes,
            _ => Vec::new(),
        });
        let checks = attributes.filter_map(|attribute| match attribute {
            PacketNla::Payload(packet) => IceCheck::parse(&packet),
            _ => None,
        });
        checks.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn attributes_are_found_after_padding_and_never_inside_a_value(name in vec(any::<u8>(), 0..40), end in 0..80_usize) {
            let ends = ([192, 0, 2, 1], 1).into();
            let mut request = [&[0; HEADER_BYTES][..], &[0, 6, 0, name.len() as u8], &name].concat();
            request.resize(request.len().next_multiple_of(4), 0);
            request.extend([0x80, 0x29, 0, 4, 0, 0x25, 0, 0]);
            let mut check = IceCheck { flow: Flow::new(ends, ends), request };
            prop_assert_eq!((check.username(), check.nominates()), (&name[..], false));
            check.request.extend([0, 0x25, 0, 0]);
            prop_assert!(check.nominates());
            check.request.truncate(end.min(check.request.len() - 1));
            prop_assert!(!check.nominates());
        }

        #[test]
        fn only_a_complete_and_small_datagram_is_a_check(is_ipv6: bool, mut packet in vec(any::<u8>(), 10..400)) {
            drop(IceCheck::parse(&packet));
            let (first, protocol_at, headers) = if is_ipv6 { (0x60, 6, 48) } else { (0x45, 9, 28) };
            packet[0] = first;
            packet[protocol_at] = UDP;
            let request = packet.get(headers..).filter(|it| it.len() <= REQUEST_BYTES_MAX).map(<[u8]>::to_vec);
            prop_assert_eq!(IceCheck::parse(&packet).map(|check| check.request), request);
        }
    }
}
