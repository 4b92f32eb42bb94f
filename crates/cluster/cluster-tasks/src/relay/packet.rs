//! Reads the header of a TCP packet, so that the relay can find the packet's connection.

use std::net::{IpAddr, SocketAddr};
use twinsite_floating_ip::Flow;

const TCP: u8 = 6;
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
/// The flag "more fragments" and the fragment offset of IPv4.
const FRAGMENT_BITS: u16 = 0x3fff;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TcpHeader {
    source: SocketAddr,
    destination: SocketAddr,
    flags: u8,
    pub(super) sequence: u32,
    pub(super) acknowledged: u32,
    pub(super) window: u16,
    pub(super) data_bytes: usize,
}

impl TcpHeader {
    /// Reads the IP and TCP headers, at the offsets of RFC 791, RFC 8200 and RFC 9293. Returns
    /// `None` for other protocols, for fragments, and for IPv6 with extension headers. A packet too
    /// short for the fixed headers also gives `None`. Checksums and the IP packet's stated length
    /// are not checked.
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let ip_version = packet.first()? >> 4;
        let (source, destination, segment): (IpAddr, IpAddr, _) = match ip_version {
            4 => {
                let header = packet.first_chunk::<20>()?;
                // The header's length counts in 32-bit words. Byte 9 is the protocol.
                let header_bytes = usize::from(packet[0] & 0x0f) * 4;
                let is_fragment = u16::from_be_bytes([header[6], header[7]]) & FRAGMENT_BITS != 0;
                if header[9] != TCP || is_fragment || header_bytes < 20 {
                    return None;
                }

                let source = *header[12..].first_chunk::<4>()?;
                let destination = *header.last_chunk::<4>()?;
                (
                    source.into(),
                    destination.into(),
                    packet.get(header_bytes..)?,
                )
            }
            6 => {
                let (header, segment) = packet.split_first_chunk::<40>()?;
                // Byte 6 is the type of the next header.
                if header[6] != TCP {
                    return None;
                }

                let source = *header[8..].first_chunk::<16>()?;
                let destination = *header.last_chunk::<16>()?;
                (source.into(), destination.into(), segment)
            }
            _ => return None,
        };

        let tcp = segment.first_chunk::<20>()?;
        Some(Self {
            source: SocketAddr::new(source, u16::from_be_bytes([tcp[0], tcp[1]])),
            destination: SocketAddr::new(destination, u16::from_be_bytes([tcp[2], tcp[3]])),
            flags: tcp[13],
            sequence: u32::from_be_bytes([tcp[4], tcp[5], tcp[6], tcp[7]]),
            acknowledged: u32::from_be_bytes([tcp[8], tcp[9], tcp[10], tcp[11]]),
            window: u16::from_be_bytes([tcp[14], tcp[15]]),
            // The upper half of byte 12 is the TCP header's length, in 32-bit words.
            data_bytes: segment.len().saturating_sub(usize::from(tcp[12] >> 4) * 4),
        })
    }

    /// Returns the connection, if a client has sent this packet.
    pub const fn as_request(&self) -> Flow {
        Flow::new(self.source, self.destination)
    }

    /// Returns the connection, if a server has sent this packet.
    pub const fn as_reply(&self) -> Flow {
        Flow::new(self.destination, self.source)
    }

    pub(super) const fn is_syn(&self) -> bool {
        self.flags & SYN != 0
    }

    pub(super) const fn is_fin(&self) -> bool {
        self.flags & FIN != 0
    }

    pub(super) const fn is_reset(&self) -> bool {
        self.flags & RST != 0
    }
}

/// Returns a packet that has only the fields which [`TcpHeader::parse`] reads. It is for models of
/// a network.
pub fn model_packet(flow: Flow, is_reply: bool, flags: u8) -> Vec<u8> {
    let mut ends = [
        (flow.tuple.client, flow.tuple.client_port),
        (flow.address, flow.tuple.port),
    ];
    if is_reply {
        ends.reverse();
    }

    let mut packet = if flow.address.is_ipv4() {
        vec![0x45, 0, 0, 0, 0, 0, 0, 0, 0, TCP, 0, 0]
    } else {
        vec![0x60, 0, 0, 0, 0, 0, TCP, 0]
    };
    for (address, _) in ends {
        match address {
            IpAddr::V4(address) => packet.extend(address.octets()),
            IpAddr::V6(address) => packet.extend(address.octets()),
        }
    }

    packet.extend(ends.into_iter().flat_map(|(_, port)| port.to_be_bytes()));
    packet.extend([0, 0, 0, 0, 0, 0, 0, 0, 0x50, flags, 0, 0, 0, 0, 0, 0]);
    packet
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn damaged_packets_never_panic(
            is_ipv6: bool,
            edits in vec((0..60_usize, any::<u8>()), 0..6),
            length in 0..70_usize,
        ) {
            let address = if is_ipv6 { "[2001:db8::1]:443" } else { "192.0.2.1:443" }.parse().unwrap();
            let mut packet = model_packet(Flow::new(address, address), false, 0);
            packet.resize(70, 0);
            for (at, byte) in edits {
                packet[at] = byte;
            }
            prop_assert!(TcpHeader::parse(&packet[..length]).is_none() || length >= 40);
        }

        #[test]
        fn both_directions_name_the_same_connection(ips: [IpAddr; 2], ports: [u16; 2], flags: u8) {
            prop_assume!(ips[0].is_ipv4() == ips[1].is_ipv4());
            let flow = Flow::new((ips[0], ports[0]).into(), (ips[1], ports[1]).into());
            let [request, reply] = [false, true].map(|it| TcpHeader::parse(&model_packet(flow, it, flags)).unwrap());
            prop_assert_eq!((request.as_request(), reply.as_reply(), reply.flags), (flow, flow, flags));
        }
    }

    #[test]
    fn options_are_skipped_and_fragments_are_rejected() {
        let flow = Flow::new(
            "198.51.100.9:5000".parse().unwrap(),
            "192.0.2.1:443".parse().unwrap(),
        );
        let mut packet = model_packet(flow, false, SYN);
        packet.splice(20..20, [1; 4]);
        packet[0] = 0x46;
        assert_eq!(
            TcpHeader::parse(&packet).map(|header| header.as_request()),
            Some(flow)
        );
        packet[7] = 1;
        assert_eq!(TcpHeader::parse(&packet), None);
    }
}
