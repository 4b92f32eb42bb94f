//! The messages of `NETLINK_ROUTE` about routes, routing rules and neighbours.
//!
//! Like `interface_message.rs`, it decodes only the attributes that this program uses.

use netlink_packet_core::{
    DecodeError, DefaultNla, Emitable, NetlinkDeserializable, NetlinkHeader, NetlinkSerializable,
    NlasIterator,
};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourHeader, NeighbourState};
use netlink_packet_route::route::{RouteFlags, RouteHeader, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleFlags, RuleHeader};
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

// Message types, from `include/uapi/linux/rtnetlink.h`.
pub(crate) const RTM_NEWROUTE: u16 = 24;
pub(crate) const RTM_DELROUTE: u16 = 25;
pub(crate) const RTM_GETROUTE: u16 = 26;
pub(crate) const RTM_NEWNEIGH: u16 = 28;
pub(crate) const RTM_GETNEIGH: u16 = 30;
pub(crate) const RTM_NEWRULE: u16 = 32;
pub(crate) const RTM_DELRULE: u16 = 33;
pub(crate) const RTM_GETRULE: u16 = 34;
// Attribute types, from the same file, `fib_rules.h` and `neighbour.h`.
pub(crate) const RTA_DST: u16 = 1;
pub(crate) const RTA_SRC: u16 = 2;
pub(crate) const RTA_OIF: u16 = 4;
pub(crate) const RTA_GATEWAY: u16 = 5;
const RTA_PRIORITY: u16 = 6;
pub(crate) const RTA_METRICS: u16 = 8;
const RTA_MULTIPATH: u16 = 9;
pub(crate) const RTA_TABLE: u16 = 15;
const RTA_VIA: u16 = 18;
const FRA_DST: u16 = 1;
pub(crate) const FRA_SRC: u16 = 2;
pub(crate) const FRA_IIFNAME: u16 = 3;
const FRA_GOTO: u16 = 4;
pub(crate) const FRA_PRIORITY: u16 = 6;
pub(crate) const FRA_FWMARK: u16 = 10;
const FRA_FLOW: u16 = 11;
const FRA_SUPPRESS_IFGROUP: u16 = 13;
const FRA_SUPPRESS_PREFIXLEN: u16 = 14;
pub(crate) const FRA_TABLE: u16 = 15;
pub(crate) const FRA_OIFNAME: u16 = 17;
const FRA_PAD: u16 = 18;
const FRA_PROTOCOL: u16 = 21;
const RTPROT_KERNEL: u8 = 2;
pub(crate) const NDA_DST: u16 = 1;
const NDA_CACHEINFO: u16 = 3;
const NDA_FLAGS_EXT: u16 = 15;

/// Length of `struct rtnexthop`.
const NEXT_HOP_BYTES: usize = 8;
/// The kernel's `USER_HZ`, in which it reports the age of a neighbour entry.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// A request or a response, with an encoded payload.
#[derive(Debug, Clone)]
pub(crate) struct RawMessage {
    kind: u16,
    pub(crate) payload: Vec<u8>,
}

impl RawMessage {
    pub(crate) fn new(kind: u16, header: &dyn Emitable) -> Self {
        Self {
            kind,
            payload: Vec::new(),
        }
        .append(header)
    }

    /// Begins the request to add or delete a routing rule. systemd-networkd deletes foreign rules,
    /// except the kernel's.
    pub(crate) fn own_rule(kind: u16, header: &RuleHeader) -> Self {
        Self::new(kind, header).with_bytes(FRA_PROTOCOL, vec![RTPROT_KERNEL])
    }

    pub(crate) fn with_number(self, attribute: u16, number: u32) -> Self {
        self.append(&DefaultNla::new(attribute, number.to_ne_bytes().to_vec()))
    }

    pub(crate) fn with_bytes(self, attribute: u16, bytes: Vec<u8>) -> Self {
        self.append(&DefaultNla::new(attribute, bytes))
    }

    pub(crate) fn with_address(self, attribute: u16, address: IpAddr) -> Self {
        let octets = match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        self.append(&DefaultNla::new(attribute, octets))
    }

    fn append(mut self, part: &dyn Emitable) -> Self {
        let start = self.payload.len();
        self.payload.resize(start + part.buffer_len(), 0);
        part.emit(&mut self.payload[start..]);
        self
    }
}

impl NetlinkSerializable for RawMessage {
    fn message_type(&self) -> u16 {
        self.kind
    }

    fn buffer_len(&self) -> usize {
        self.payload.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer[..self.payload.len()].copy_from_slice(&self.payload);
    }
}

impl NetlinkDeserializable for RawMessage {
    type Error = Infallible;
    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, Infallible> {
        Ok(Self {
            kind: header.message_type,
            payload: payload.to_vec(),
        })
    }
}

/// The addresses that a route or a rule selects. Without a base, it selects all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(crate) base: Option<IpAddr>,
    pub(crate) length: u8,
}

impl Selector {
    /// Returns the network of this length that contains the address.
    pub(crate) fn network(address: IpAddr, length: u8) -> Self {
        let base = match address {
            IpAddr::V4(it) => {
                IpAddr::V4((it.to_bits() & !u32::MAX.unbounded_shr(length.into())).into())
            }
            IpAddr::V6(it) => {
                IpAddr::V6((it.to_bits() & !u128::MAX.unbounded_shr(length.into())).into())
            }
        };
        Self {
            base: Some(base),
            length,
        }
    }

    pub(crate) fn contains(self, address: IpAddr) -> bool {
        let common_bits = match (self.base, address) {
            (None, _) => return true,
            (Some(IpAddr::V4(base)), IpAddr::V4(address)) => {
                (base.to_bits() ^ address.to_bits()).leading_zeros()
            }
            (Some(IpAddr::V6(base)), IpAddr::V6(address)) => {
                (base.to_bits() ^ address.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        common_bits >= u32::from(self.length)
    }
}

/// One way out of the host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct NextHop {
    /// Index of the interface.
    pub(crate) interface: u32,
    pub(crate) gateway: Option<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RouteEntry {
    pub(crate) kind: RouteType,
    pub(crate) table: u32,
    pub(crate) destination: Selector,
    pub(crate) metric: u32,
    /// The next hops that the kernel uses.
    pub(crate) hops: Vec<NextHop>,
}

impl RouteEntry {
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let header = RouteHeader::parse(payload)?;
        let mut route = Self {
            kind: header.kind,
            table: header.table.into(),
            destination: Selector {
                base: None,
                length: header.destination_prefix_length,
            },
            metric: 0,
            hops: Vec::new(),
        };

        let attributes = attributes(payload, header.buffer_len())?;
        for (kind, value) in &attributes {
            match *kind {
                RTA_DST => route.destination.base = address(value),
                RTA_PRIORITY => route.metric = number(value),
                RTA_TABLE => route.table = number(value),
                RTA_OIF if !header.flags.contains(RouteFlags::Dead) => {
                    route.hops.push(NextHop {
                        interface: number(value),
                        gateway: gateway(&attributes),
                    });
                }
                RTA_MULTIPATH => route.hops.extend(next_hops(value)?),
                _ => {}
            }
        }
        Ok(route)
    }
}

fn next_hops(mut bytes: &[u8]) -> Result<Vec<NextHop>, DecodeError> {
    let mut hops = Vec::new();
    while let Some(&[low, high, flags, _weight, ref interface @ ..]) =
        bytes.first_chunk::<NEXT_HOP_BYTES>()
    {
        let length = usize::from(u16::from_ne_bytes([low, high])).max(NEXT_HOP_BYTES);
        let (hop, rest) = bytes
            .split_at_checked(length)
            .ok_or("a next hop is truncated")?;
        if !RouteFlags::from_bits_retain(flags.into()).contains(RouteFlags::Dead) {
            let gateway = gateway(&attributes(hop, NEXT_HOP_BYTES)?);
            hops.push(NextHop {
                interface: number(interface),
                gateway,
            });
        }
        bytes = rest;
    }
    Ok(hops)
}

fn gateway(attributes: &[(u16, Vec<u8>)]) -> Option<IpAddr> {
    attributes.iter().find_map(|(kind, value)| match *kind {
        RTA_GATEWAY => address(value),
        // a gateway of the other family, after the number of that family
        RTA_VIA => address(value.get(2..)?),
        _ => None,
    })
}

/// A rule of policy routing, as `ip rule` lists it. This program reads the rules to find its own,
/// and to predict the route of replies from a floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RoutingRule {
    /// The kernel tries the rules in ascending order of this number.
    pub(crate) priority: u32,
    pub(crate) action: RuleAction,
    pub(crate) table: u32,
    /// Priority of the rule at which the action `goto` continues.
    pub(crate) target: u32,
    pub(crate) source: Selector,
    pub(crate) destination: Selector,
    /// The rule ignores routes whose prefix has at most this length.
    pub(crate) suppressed_length: Option<u8>,
    /// Whether the rule also selects by another property, such as a mark, a port, a user, an
    /// interface or the type of service (`tos`).
    has_other_selector: bool,
    /// Whether the rule applies to the packets that its selectors do not match (`ip rule add not`).
    is_inverted: bool,
}

impl RoutingRule {
    /// Decodes a rule from the kernel's list. An unknown attribute counts as a further selector,
    /// which an ordinary packet of this host does not meet.
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let header = RuleHeader::parse(payload)?;
        let mut rule = Self {
            priority: 0,
            action: header.action,
            table: header.table.into(),
            target: 0,
            source: Selector {
                base: None,
                length: header.src_len,
            },
            destination: Selector {
                base: None,
                length: header.dst_len,
            },
            suppressed_length: None,
            has_other_selector: header.tos != 0,
            is_inverted: header.flags.contains(RuleFlags::Invert),
        };

        for (kind, value) in attributes(payload, header.buffer_len())? {
            match kind {
                FRA_DST => rule.destination.base = address(&value),
                FRA_SRC => rule.source.base = address(&value),
                FRA_GOTO => rule.target = number(&value),
                FRA_PRIORITY => rule.priority = number(&value),
                // The header has only eight bits for the table, so the attribute overrides it.
                FRA_TABLE => rule.table = number(&value),
                // The kernel sends -1 for "not set", which fits no `u8` and so becomes `None`.
                FRA_SUPPRESS_PREFIXLEN => rule.suppressed_length = number(&value).try_into().ok(),
                FRA_IIFNAME if value == b"lo\0" => {} // selects the packets of this host
                // These attributes do not restrict the packets that the rule matches.
                FRA_FLOW | FRA_SUPPRESS_IFGROUP | FRA_PAD | FRA_PROTOCOL => {}
                _ => rule.has_other_selector = true,
            }
        }
        Ok(rule)
    }

    /// Whether the rule applies to an unmarked packet of this host.
    pub(crate) fn matches(&self, source: IpAddr, destination: IpAddr) -> bool {
        let has_addresses = self.source.contains(source) && self.destination.contains(destination);
        (has_addresses && !self.has_other_selector) != self.is_inverted
    }
}

/// An entry of the ARP or neighbour discovery table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct NeighbourEntry {
    pub(crate) state: NeighbourState,
    /// Time since a reply or a TCP acknowledgement showed that the neighbour is reachable.
    pub(crate) confirmation_age: Duration,
    /// Whether another program has set flags on the entry, which a change would clear.
    pub(crate) is_managed: bool,
}

impl NeighbourEntry {
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        let header = NeighbourHeader::parse(payload)?;
        let is_managed = header.flags.contains(NeighbourFlags::ExtLearned);
        let mut entry = Self {
            state: header.state,
            confirmation_age: Duration::MAX,
            is_managed,
        };
        for (kind, value) in attributes(payload, header.buffer_len())? {
            match kind {
                NDA_CACHEINFO => entry.confirmation_age = CLOCK_TICK * number(&value),
                NDA_FLAGS_EXT => entry.is_managed |= number(&value) != 0,
                _ => {}
            }
        }
        Ok(entry)
    }
}

pub(crate) const fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    }
}

/// Returns the prefix length of a single host.
pub(crate) const fn host_prefix(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn attributes(payload: &[u8], header_bytes: usize) -> Result<Vec<(u16, Vec<u8>)>, DecodeError> {
    NlasIterator::new(payload.get(header_bytes..).unwrap_or_default())
        .map(|attribute| attribute.map(|attribute| (attribute.kind(), attribute.value().to_vec())))
        .collect()
}

fn number(value: &[u8]) -> u32 {
    value.first_chunk().copied().map_or(0, u32::from_ne_bytes)
}

pub(crate) fn address(value: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use twinsite_fuzz::{config, mutated};

    const GATEWAY: [u8; 4] = [192, 0, 2, 1];

    /// A route with a live next hop on interface 7, and a dead one on interface 8.
    fn multipath() -> Vec<u8> {
        let hop = |flags: u8, interface: u32| {
            let gateway = [
                &8_u16.to_ne_bytes()[..],
                &RTA_GATEWAY.to_ne_bytes(),
                &GATEWAY,
            ]
            .concat();
            [
                &16_u16.to_ne_bytes()[..],
                &[flags, 0],
                &interface.to_ne_bytes(),
                &gateway,
            ]
            .concat()
        };
        let hops = DefaultNla::new(RTA_MULTIPATH, [hop(0, 7), hop(1, 8)].concat());
        RawMessage::new(0, &RouteHeader::default())
            .with_number(RTA_TABLE, 1_000)
            .append(&hops)
            .payload
    }

    fn source_rule() -> RawMessage {
        let header = RuleHeader {
            src_len: 24,
            ..RuleHeader::default()
        };
        RawMessage::new(0, &header).with_address(FRA_SRC, [192, 0, 2, 0].into())
    }

    #[test]
    fn a_route_has_only_its_live_next_hops() {
        let route = RouteEntry::decode(&multipath()).unwrap();
        assert_eq!(
            route.hops,
            [NextHop {
                interface: 7,
                gateway: Some(GATEWAY.into())
            }]
        );
        assert_eq!(route.table, 1_000);
    }

    #[test]
    fn a_rule_matches_by_its_source_unless_it_needs_a_mark() {
        let matches = |rule: RawMessage, source: [u8; 4]| {
            RoutingRule::decode(&rule.payload)
                .unwrap()
                .matches(source.into(), GATEWAY.into())
        };
        assert!(matches(source_rule(), [192, 0, 2, 255]));
        assert!(!matches(source_rule(), [192, 0, 3, 0]));
        assert!(!matches(source_rule().with_number(10, 1), [192, 0, 2, 255]));
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn fuzz_routing_messages(bytes in mutated(vec![multipath(), source_rule().payload])) {
            if let Ok(route) = RouteEntry::decode(&bytes) {
                prop_assert!(route.hops.len() <= bytes.len() / 4);
            }
            if let Ok(RoutingRule { source: Selector { base: Some(base), length }, .. }) = RoutingRule::decode(&bytes) {
                prop_assert_eq!(Selector { base: Some(base), length }.contains(base), length <= host_prefix(base));
            }
            drop(NeighbourEntry::decode(&bytes));
        }
    }
}
