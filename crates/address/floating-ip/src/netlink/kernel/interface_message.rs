//! The messages of `NETLINK_ROUTE` about interfaces, their addresses, and local delivery.
//!
//! The library's own message type decodes every attribute of every kind of link. That code has
//! 400 kB, and an attribute that a newer kernel has changed would fail the whole response.

use super::routing_message;
use netlink_packet_core::{
    DecodeError, DefaultNla, Emitable, NetlinkDeserializable, NetlinkHeader, NetlinkSerializable,
    NlasIterator,
};
use netlink_packet_route::address::{AddressAttribute, AddressHeader, AddressMessage};
use netlink_packet_route::link::{LinkFlags, LinkHeader};
use netlink_packet_route::route::RouteHeader;
use std::net::IpAddr;

// Message types, from `include/uapi/linux/rtnetlink.h`.
const RTM_NEWLINK: u16 = 16;
const RTM_GETLINK: u16 = 18;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
const RTM_NEWROUTE: u16 = 24;
const RTM_GETROUTE: u16 = 26;
// Attribute types, from the same file, `if_addr.h` and `if_link.h`.
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_CARRIER_CHANGES: u16 = 35;
const RTA_DST: u16 = 1;

/// A network interface.
#[derive(Debug, Clone, Default)]
pub(crate) struct Link {
    pub(crate) header: LinkHeader,
    pub(crate) name: Option<String>,
    pub(crate) hardware: Option<[u8; 6]>,
    /// Number of times that the carrier has come or gone.
    pub(crate) carrier_changes: u32,
}

impl Link {
    /// Returns the query for the interface with this name.
    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: Some(name.to_owned()),
            ..Self::default()
        }
    }

    /// Returns the query for the interface with this index.
    pub(crate) fn numbered(index: u32) -> Self {
        Self {
            header: LinkHeader {
                index,
                ..LinkHeader::default()
            },
            ..Self::default()
        }
    }

    /// Whether the link can carry packets. `IFF_RUNNING` would show that up to a second later.
    pub(crate) fn has_carrier(&self) -> bool {
        self.header.flags.contains(LinkFlags::LowerUp)
            && !self.header.flags.contains(LinkFlags::Dormant)
    }
}

/// A request or a response.
#[derive(Debug, Clone)]
pub(crate) enum InterfaceMessage {
    /// Asks for an interface by its name, or else by its index.
    GetLink(Link),
    /// The response to `GetLink`. This program never sends the message.
    NewLink(Link),
    GetAddress(AddressMessage),
    /// Assigns an address. As a response to `GetAddress`, describes one assignment.
    NewAddress(AddressMessage),
    DelAddress(AddressMessage),
    GetRoute(RouteHeader, IpAddr),
    /// The response to `GetRoute`, with the route's type. This program never sends the variant.
    NewRoute(RouteHeader),
}

impl InterfaceMessage {
    /// Returns the payload for the kernel. A link's only encoded attribute is its name.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut append = |part: &dyn Emitable| {
            let start = bytes.len();
            bytes.resize(start + part.buffer_len(), 0);
            part.emit(&mut bytes[start..]);
        };

        match self {
            Self::GetLink(link) | Self::NewLink(link) => {
                append(&link.header);
                if let Some(name) = &link.name {
                    append(&DefaultNla::new(
                        IFLA_IFNAME,
                        format!("{name}\0").into_bytes(),
                    ));
                }
            }
            Self::GetAddress(address) | Self::NewAddress(address) | Self::DelAddress(address) => {
                append(address);
            }
            Self::GetRoute(header, destination) => {
                let octets = match destination {
                    IpAddr::V4(address) => address.octets().to_vec(),
                    IpAddr::V6(address) => address.octets().to_vec(),
                };
                append(header);
                append(&DefaultNla::new(RTA_DST, octets));
            }
            Self::NewRoute(header) => append(header),
        }
        bytes
    }
}

impl NetlinkSerializable for InterfaceMessage {
    fn message_type(&self) -> u16 {
        match self {
            Self::GetLink(_) => RTM_GETLINK,
            Self::NewLink(_) => RTM_NEWLINK,
            Self::GetAddress(_) => RTM_GETADDR,
            Self::NewAddress(_) => RTM_NEWADDR,
            Self::DelAddress(_) => RTM_DELADDR,
            Self::GetRoute(..) => RTM_GETROUTE,
            Self::NewRoute(_) => RTM_NEWROUTE,
        }
    }

    fn buffer_len(&self) -> usize {
        self.encode().len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        let bytes = self.encode();
        buffer[..bytes.len()].copy_from_slice(&bytes);
    }
}

impl NetlinkDeserializable for InterfaceMessage {
    type Error = DecodeError;
    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        match header.message_type {
            RTM_NEWLINK => link(payload).map(Self::NewLink),
            RTM_NEWADDR => address(payload).map(Self::NewAddress),
            RTM_NEWROUTE => RouteHeader::parse(payload).map(Self::NewRoute),
            other => Err(format!("unexpected message type {other}").into()),
        }
    }
}

/// Reads only the addresses, because every release and takeover lists all addresses of the host.
fn address(payload: &[u8]) -> Result<AddressMessage, DecodeError> {
    let mut message = AddressMessage::default();
    message.header = AddressHeader::parse(payload)?;
    for attribute in NlasIterator::new(
        payload
            .get(message.header.buffer_len()..)
            .unwrap_or_default(),
    ) {
        let attribute = attribute?;
        match (
            attribute.kind(),
            routing_message::address(attribute.value()),
        ) {
            (IFA_ADDRESS, Some(ip)) => message.attributes.push(AddressAttribute::Address(ip)),
            (IFA_LOCAL, Some(ip)) => message.attributes.push(AddressAttribute::Local(ip)),
            _ => {}
        }
    }
    Ok(message)
}

fn link(payload: &[u8]) -> Result<Link, DecodeError> {
    let mut link = Link {
        header: LinkHeader::parse(payload)?,
        ..Link::default()
    };

    for attribute in NlasIterator::new(payload.get(link.header.buffer_len()..).unwrap_or_default())
    {
        let attribute = attribute?;
        match attribute.kind() {
            IFLA_ADDRESS => link.hardware = attribute.value().try_into().ok(),
            IFLA_CARRIER_CHANGES => {
                link.carrier_changes = attribute.value().try_into().map_or(0, u32::from_ne_bytes);
            }
            IFLA_IFNAME => {
                link.name = Some(
                    String::from_utf8_lossy(attribute.value())
                        .trim_end_matches('\0')
                        .to_owned(),
                );
            }
            _ => {}
        }
    }
    Ok(link)
}

#[cfg(test)]
mod tests {
    use super::*;
    use netlink_packet_route::link::{LinkAttribute, LinkMessage};
    use proptest::prelude::*;
    use twinsite_fuzz::{config, mutated};

    fn sample() -> Vec<u8> {
        let mut message = LinkMessage::default();
        message.header.index = 7;
        message.attributes = vec![
            LinkAttribute::Mtu(1_500),
            LinkAttribute::IfName("eth0".to_owned()),
            LinkAttribute::Address(vec![2; 6]),
        ];
        let mut bytes = vec![0; message.buffer_len()];
        message.emit(&mut bytes);
        bytes
    }

    #[test]
    fn a_link_has_its_index_name_and_hardware_address() {
        let link = link(&sample()).unwrap();
        assert_eq!(
            (link.header.index, link.name.as_deref(), link.hardware),
            (7, Some("eth0"), Some([2; 6]))
        );
    }

    fn assignment(ip: &str) -> AddressMessage {
        let mut message = AddressMessage::default();
        let ip = ip.parse().unwrap();
        message.header.index = 7;
        message.header.prefix_len = 24;
        message.attributes = vec![AddressAttribute::Address(ip), AddressAttribute::Local(ip)];
        message
    }

    #[test]
    fn an_assignment_keeps_its_header_and_addresses() {
        for expected in ["192.0.2.7", "2001:db8::7"].map(assignment) {
            let mut labelled = expected.clone();
            labelled
                .attributes
                // four bytes, like an address
                .insert(1, AddressAttribute::Label("eth".to_owned()));
            assert_eq!(
                address(&InterfaceMessage::NewAddress(labelled).encode()).unwrap(),
                expected
            );
        }
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn fuzz_addresses(bytes in mutated(vec![InterfaceMessage::NewAddress(assignment("192.0.2.7")).encode()])) {
            if let Ok(message) = address(&bytes) {
                prop_assert_eq!(address(&InterfaceMessage::NewAddress(message.clone()).encode()).ok(), Some(message));
            }
        }

        #[test]
        fn fuzz_links(bytes in mutated(vec![sample()])) {
            if let Ok(Link { name: Some(name), .. }) = link(&bytes) {
                prop_assert!(!name.ends_with('\0'));
            }
        }
    }
}
