//! The routes of a relay's device. Rules select them by that device or its mark, so no other
//! traffic of the host is affected.
//!
//! On the new owner, an nftables rule diverts the clients' packets into the device. On the former
//! owner, the connection's socket is bound to the device. The relay there writes the clients'
//! packets to the device, and reads the socket's replies from the device.

use crate::netlink::fence::rules::RELAY_PREFIX;
use crate::netlink::kernel::interface_message::InterfaceMessage;
use crate::netlink::kernel::routing_message::{
    FRA_FWMARK, FRA_IIFNAME, FRA_OIFNAME, FRA_PRIORITY, FRA_TABLE, RTA_METRICS, RTA_OIF,
    RTM_DELRULE, RTM_NEWROUTE, RTM_NEWRULE, RawMessage, Selector, family, host_prefix,
};
use crate::netlink::kernel::socket::{NetlinkSocket, is_errno};
use crate::netlink::reply_routes::route;
use netlink_packet_core::{DefaultNla, Emitable, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::address::{AddressAttribute, AddressMessage, AddressScope};
use netlink_packet_route::link::{LinkFlags, LinkHeader};
use netlink_packet_route::route::{RouteHeader, RouteProtocol, RouteScope, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleHeader};
use netlink_sys::protocols::NETLINK_ROUTE;
use rustix::io::Errno;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Ahead of the rules that select by the source address.
const RULE_PRIORITY: u32 = 10;
/// Each device has two tables from here on, below those of `reply_routes.rs`.
const FIRST_TABLE: u32 = 0x3f00_0000;
/// Replies are at most this large, which fits every IPv6 path. IPv4 routers may fragment them, so
/// ICMP needs no relay.
const REPLY_MTU: u32 = 1_280;
/// A diverted packet may have any size.
const DEVICE_MTU: u32 = 65_535;
/// Packets that wait for the process. Thousands of sockets may send together.
const QUEUE_PACKETS: u32 = 16_384;
/// The dummy address of RFC 7600. Loose reverse path filtering passes only packets on a device with
/// an address.
const DEVICE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

// From `rtnetlink.h`, `if_link.h` and `ip.h` in `include/uapi/linux`.
const RTM_SETLINK: u16 = 19;
const IFLA_MTU: u16 = 4;
const IFLA_TXQLEN: u16 = 13;
const IFLA_AF_SPEC: u16 = 26;
const AF_INET: u16 = 2;
const IFLA_INET_CONF: u16 = 1;
const IPV4_DEVCONF_RP_FILTER: u16 = 8;
const LOOSE: u32 = 2;
const RTAX_LOCK: u16 = 1;
const RTAX_MTU: u16 = 2;

/// Returns the next hop of diverted packets. It only selects their route.
pub(super) const fn gateway(is_ipv6: bool) -> IpAddr {
    if is_ipv6 {
        IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1))
    } else {
        IpAddr::V4(Ipv4Addr::new(169, 254, 0, 1))
    }
}

/// Configures the device, and adds the missing routes and rules of one family. The table `outgoing`
/// sends packets into the device, where the relay reads them. The table `incoming` delivers the
/// packets that the relay writes to local sockets.
///
/// The name must be `RELAY_PREFIX` followed by a number, which selects the tables.
pub(super) fn add(name: &str, index: u32, is_ipv6: bool) -> io::Result<()> {
    let mut socket = NetlinkSocket::open(NETLINK_ROUTE)?;
    socket.change(link_settings(index), 0)?;

    // IPv4's reverse path filter drops packets that arrive on a device without an address.
    if !is_ipv6 {
        unless_present(socket.change(device_address(index), NLM_F_CREATE | NLM_F_EXCL))?;
    }

    let gateway = gateway(is_ipv6);
    let [outgoing, incoming] = tables(name);
    let through_device = |table, kind, scope, destination| {
        let address_family = family(gateway);
        let protocol = RouteProtocol::Static;
        let header = RouteHeader {
            address_family,
            protocol,
            scope,
            kind,
            ..RouteHeader::default()
        };
        route(RTM_NEWROUTE, header, table, destination).with_number(RTA_OIF, index)
    };
    let all = Selector::default();
    let next_hop = Selector::network(gateway, host_prefix(gateway));

    // A locked MTU clears the flag "don't fragment".
    let metrics = [(RTAX_MTU, REPLY_MTU), (RTAX_LOCK, 1 << RTAX_MTU)];
    let metrics = metrics
        .map(|(kind, value)| attribute(kind, value.to_ne_bytes().to_vec()))
        .concat();
    let routes = [
        through_device(outgoing, RouteType::Unicast, RouteScope::Link, all)
            .with_bytes(RTA_METRICS, metrics),
        // The clients' packets are diverted to this next hop. Their route lacks the replies' MTU,
        // because they may have any size.
        through_device(outgoing, RouteType::Unicast, RouteScope::Link, next_hop),
        // Every destination counts as local, because the floating IP is on no interface of a former
        // owner.
        through_device(incoming, RouteType::Local, RouteScope::Host, all),
    ];

    let mut changes = routes.into_iter().chain(rules(RTM_NEWRULE, name, is_ipv6));
    changes.try_for_each(|change| unless_present(socket.change(change, NLM_F_CREATE | NLM_F_EXCL)))
}

/// Removes the rules of one family. The routes end with the device.
pub(super) fn remove(name: &str, is_ipv6: bool) {
    let Ok(mut socket) = NetlinkSocket::open(NETLINK_ROUTE) else {
        return;
    };
    for rule in rules(RTM_DELRULE, name, is_ipv6) {
        drop(socket.change(rule, 0)); // a rule without its device selects no packet
    }
}

/// The numbers follow from the name, so that a later device with this name reuses the rules of a
/// crashed process.
fn tables(name: &str) -> [u32; 2] {
    let number = name
        .trim_start_matches(RELAY_PREFIX)
        .parse::<u16>()
        .map_or(0, u32::from);
    [0, 1].map(|table| FIRST_TABLE + 2 * number + table)
}

/// Returns the mark of the packets that arrive on a device. With it, a firewall's reverse path
/// lookup finds that device.
pub(super) fn mark(name: &str) -> u32 {
    tables(name)[0]
}

fn rules(kind: u16, name: &str, is_ipv6: bool) -> [RawMessage; 3] {
    let header = RuleHeader {
        family: family(gateway(is_ipv6)),
        action: RuleAction::ToTable,
        ..RuleHeader::default()
    };
    let [outgoing, incoming] = tables(name);
    let rule = |selector, device, table| {
        RawMessage::own_rule(kind, &header)
            .with_bytes(selector, format!("{device}\0").into_bytes())
            .with_number(FRA_PRIORITY, RULE_PRIORITY)
            .with_number(FRA_TABLE, table)
    };

    [
        rule(FRA_OIFNAME, name, outgoing),
        rule(FRA_IIFNAME, name, incoming),
        // A reverse path lookup counts as a packet of this host.
        rule(FRA_IIFNAME, "lo", outgoing).with_number(FRA_FWMARK, mark(name)),
    ]
}

fn link_settings(index: u32) -> RawMessage {
    let header = LinkHeader {
        index,
        flags: LinkFlags::Up,
        change_mask: LinkFlags::Up,
        ..LinkHeader::default()
    };

    // The kernel takes the higher of the host's and the device's value. A strict filter would drop
    // the clients' packets.
    let filter = attribute(IPV4_DEVCONF_RP_FILTER, LOOSE.to_ne_bytes().to_vec());
    RawMessage::new(RTM_SETLINK, &header)
        .with_number(IFLA_MTU, DEVICE_MTU)
        .with_number(IFLA_TXQLEN, QUEUE_PACKETS)
        .with_bytes(
            IFLA_AF_SPEC,
            attribute(AF_INET, attribute(IFLA_INET_CONF, filter)),
        )
}

fn device_address(index: u32) -> InterfaceMessage {
    let address = IpAddr::V4(DEVICE_ADDRESS);
    let mut message = AddressMessage::default();
    message.header.family = family(address);
    message.header.prefix_len = host_prefix(address);
    message.header.scope = AddressScope::Host;
    message.header.index = index;
    message.attributes.push(AddressAttribute::Local(address));
    InterfaceMessage::NewAddress(message)
}

fn attribute(kind: u16, value: Vec<u8>) -> Vec<u8> {
    let attribute = DefaultNla::new(kind, value);
    let mut bytes = vec![0; attribute.buffer_len()];
    attribute.emit(&mut bytes);
    bytes
}

fn unless_present(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_errno(&error, Errno::EXIST) => Ok(()),
        other => other,
    }
}
