//! Routes the packets from a floating IP through its own network, if that is not the host's.
//!
//! A rule selects a routing table by the source address. The host's other traffic is not affected.
//! Strict reverse path filtering looks up the same table, so it accepts the clients' packets.

use super::address::{list_addresses, read_link};
use super::inspect::client_path::DISTANT_CLIENTS;
use super::inspect::route_lookup::{kernel_route, list_routes, list_rules};
use super::kernel::interface_message::Link;
use super::kernel::routing_message::{
    FRA_PRIORITY, FRA_SRC, FRA_TABLE, NextHop, RTA_DST, RTA_GATEWAY, RTA_OIF, RTA_TABLE,
    RTM_DELROUTE, RTM_DELRULE, RTM_NEWROUTE, RTM_NEWRULE, RawMessage, RouteEntry, Selector, family,
    host_prefix,
};
use super::kernel::socket::NetlinkSocket;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteFlags, RouteHeader, RouteProtocol, RouteScope, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleHeader};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use twinsite_model::InterfaceName;
use twinsite_model::spec::Cidr;

/// Priority of the rules: ahead of the main table. A rule that is added later without a priority
/// comes first.
const RULE_PRIORITY: u32 = 30_000;
/// The numbers of the tables, far above those that people choose.
const FIRST_TABLE: u32 = 1 << 30;

/// The way to the clients from a floating IP that is configured with a `gateway`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplyRoute {
    pub address: IpAddr,
    /// The interface by which its packets leave.
    pub interface: InterfaceName,
    /// The addresses that are reached directly.
    pub prefix: Option<Cidr>,
    /// The router to all other addresses.
    pub gateway: IpAddr,
}

impl ReplyRoute {
    /// The number follows from the routes, so addresses of one network share a table, and every
    /// process finds it.
    fn table(&self) -> u32 {
        let prefix = self
            .prefix
            .map(|prefix| prefix.to_string())
            .unwrap_or_default();
        FIRST_TABLE
            + crc32c::crc32c(format!("{} {prefix} {}", self.interface, self.gateway).as_bytes())
                % FIRST_TABLE
    }
}

/// Adds the missing rules and routes of `wanted`, and removes all others of the addresses in
/// `managed`. The kernel's state is read each time, so outside changes are repaired.
///
/// `managed` has the floating IPs that this node may hold, and former ones that it has released.
/// Any other address keeps its rule: the address may still be in use, here or in another process.
///
/// If filling one table fails, the other tables and the rules are still written. Any other error
/// ends the call at once.
pub fn route_replies(wanted: &[ReplyRoute], managed: &BTreeSet<IpAddr>) -> io::Result<()> {
    let mut socket = NetlinkSocket::open_strict()?;
    let mut installed_rules = list_own_rules(&mut socket)?;

    let wanted_rules: Vec<_> = wanted
        .iter()
        .map(|route| (route.address, route.table()))
        .collect();
    // Addresses that share a table have the same routes, so one of them stands for all.
    let tables: BTreeMap<_, _> = wanted_rules
        .iter()
        .map(|(_, table)| *table)
        .zip(wanted)
        .collect();

    // A table gets its routes before a rule leads packets to it. An error there is returned last,
    // so that it does not hold up the other addresses.
    let fill_result = fill_tables(&mut socket, &tables);

    for &(address, table) in wanted_rules
        .iter()
        .filter(|rule| !installed_rules.contains(rule))
    {
        socket.change(rule(RTM_NEWRULE, address, table), NLM_F_CREATE | NLM_F_EXCL)?;
        tracing::info!(ip = %address, table, "routing rule of a floating IP added");
    }

    for (address, table) in installed_rules.clone() {
        if !managed.contains(&address) || wanted_rules.contains(&(address, table)) {
            continue;
        }
        installed_rules.remove(&(address, table));
        // An unused table is emptied before its last rule goes. After a failure, only that rule
        // lets the next call find the table.
        if !tables.contains_key(&table) && installed_rules.iter().all(|(_, used)| *used != table) {
            empty_table(&mut socket, family(address), table)?;
        }
        socket.change(rule(RTM_DELRULE, address, table), 0)?;
        tracing::info!(ip = %address, table, "routing rule of a floating IP removed");
    }

    fill_result
}

/// Writes the routes of all tables, even after an error. Returns the first error.
fn fill_tables(socket: &mut NetlinkSocket, tables: &BTreeMap<u32, &ReplyRoute>) -> io::Result<()> {
    let mut result = Ok(());
    for (table, route) in tables {
        let filled = fill_table(socket, *table, route).map_err(|error| {
            let ReplyRoute {
                interface, gateway, ..
            } = route;
            io::Error::new(
                error.kind(),
                format!("the route through {gateway} on `{interface}`: {error}"),
            )
        });
        result = result.and(filled);
    }
    result
}

/// Returns the source address and the table of each rule that has this module's priority and table
/// numbers. Other processes on this host may have added some of them.
fn list_own_rules(socket: &mut NetlinkSocket) -> io::Result<BTreeSet<(IpAddr, u32)>> {
    let mut installed_rules = BTreeSet::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let rules = list_rules(socket, family)?.into_iter();
        let own = rules.filter(|rule| rule.priority == RULE_PRIORITY && rule.table >= FIRST_TABLE);
        installed_rules.extend(own.filter_map(|rule| Some((rule.source.base?, rule.table))));
    }
    Ok(installed_rules)
}

/// Writes a table's missing routes: a direct route to the prefix, and a default route through the
/// gateway. Private networks behind this host, such as those of containers, are left to the main
/// table.
///
/// Another interface, prefix or gateway gives another table number. So the table has no routes of
/// an earlier configuration to remove.
fn fill_table(socket: &mut NetlinkSocket, table: u32, wanted: &ReplyRoute) -> io::Result<()> {
    let address_family = family(wanted.address);
    let interface = read_link(socket, Link::named(wanted.interface.as_str()))?
        .header
        .index;
    let installed_routes = list_routes(socket, address_family, table)?;
    let prefix_route = wanted.prefix.map(|prefix| {
        (
            Selector {
                base: Some(prefix.base()),
                length: prefix.length(),
            },
            None,
        )
    });

    for (destination, gateway) in prefix_route
        .into_iter()
        .chain([(Selector::default(), Some(wanted.gateway))])
    {
        if installed_routes.iter().any(|route| {
            route.destination == destination && route.hops == [NextHop { interface, gateway }]
        }) {
            continue;
        }

        // `Onlink` makes the kernel accept the gateway, even if the host has no address in the
        // gateway's network.
        let (scope, flags) = match gateway {
            Some(_) => (RouteScope::Universe, RouteFlags::Onlink),
            None => (RouteScope::Link, RouteFlags::empty()),
        };

        let header = RouteHeader {
            address_family,
            protocol: RouteProtocol::Static,
            scope,
            kind: RouteType::Unicast,
            flags,
            ..RouteHeader::default()
        };

        let mut request =
            route(RTM_NEWROUTE, header, table, destination).with_number(RTA_OIF, interface);
        if let Some(gateway) = gateway {
            request = request.with_address(RTA_GATEWAY, gateway);
        }
        socket.change(request, NLM_F_CREATE | NLM_F_REPLACE)?;
    }

    exempt_inner_networks(socket, table, wanted, interface, &installed_routes)
}

/// Keeps one route of the type `throw` for each inner network, and removes the others. Such a route
/// leaves the network to the main table, because replies to this host's containers and VPNs must
/// not leave through the gateway.
fn exempt_inner_networks(
    socket: &mut NetlinkSocket,
    table: u32,
    wanted: &ReplyRoute,
    interface: u32,
    installed_routes: &[RouteEntry],
) -> io::Result<()> {
    let protocol = RouteProtocol::Static;
    let kind = RouteType::Throw;
    let header = RouteHeader {
        address_family: family(wanted.address),
        protocol,
        kind,
        ..RouteHeader::default()
    };

    let thrown: Vec<_> = installed_routes
        .iter()
        .filter(|route| route.kind == kind)
        .map(|route| route.destination)
        .collect();
    let inner = inner_networks(socket, wanted, interface)?;
    for network in inner.iter().filter(|network| !thrown.contains(network)) {
        socket.change(
            route(RTM_NEWROUTE, header.clone(), table, *network),
            NLM_F_CREATE | NLM_F_REPLACE,
        )?;
    }

    for network in thrown.iter().filter(|network| !inner.contains(network)) {
        socket.change(route(RTM_DELROUTE, header.clone(), table, *network), 0)?;
    }
    Ok(())
}

/// Returns the private networks behind this host, such as those of containers and VPNs. The network
/// of the host's default route is none of them, because its other hosts reach the floating IP
/// through the gateway.
fn inner_networks(
    socket: &mut NetlinkSocket,
    wanted: &ReplyRoute,
    interface: u32,
) -> io::Result<Vec<Selector>> {
    let default = kernel_route(
        socket,
        None,
        DISTANT_CLIENTS[usize::from(wanted.address.is_ipv6())],
    )?;
    let outer: Vec<_> = default
        .iter()
        .flat_map(|it| &it.hops)
        .map(|hop| hop.interface)
        .chain([interface])
        .collect();

    let mut own = list_addresses(socket, family(wanted.address))?;
    own.retain(|own| {
        let is_private = match own.address {
            IpAddr::V4(address) => address.is_private(),
            IpAddr::V6(address) => address.is_unique_local(),
        };
        let is_alone = own.network == Selector::network(own.address, host_prefix(own.address));
        let overlaps = own.network.contains(wanted.gateway)
            || wanted.prefix.is_some_and(|it| it.contains(own.address));
        is_private && !is_alone && !overlaps && !outer.contains(&own.interface)
    });
    Ok(own.into_iter().map(|own| own.network).collect())
}

fn empty_table(
    socket: &mut NetlinkSocket,
    address_family: AddressFamily,
    table: u32,
) -> io::Result<()> {
    let header = RouteHeader {
        address_family,
        scope: RouteScope::NoWhere,
        ..RouteHeader::default()
    };
    let found = list_routes(socket, address_family, table)?;
    found.iter().try_for_each(|found| {
        socket.change(
            route(RTM_DELROUTE, header.clone(), table, found.destination),
            0,
        )
    })
}

pub(super) fn route(
    kind: u16,
    header: RouteHeader,
    table: u32,
    destination: Selector,
) -> RawMessage {
    let header = RouteHeader {
        destination_prefix_length: destination.length,
        ..header
    };
    let message = RawMessage::new(kind, &header).with_number(RTA_TABLE, table);
    match destination.base {
        Some(base) => message.with_address(RTA_DST, base),
        None => message,
    }
}

fn rule(kind: u16, source: IpAddr, table: u32) -> RawMessage {
    let src_len = host_prefix(source);
    let action = RuleAction::ToTable;
    RawMessage::own_rule(
        kind,
        &RuleHeader {
            family: family(source),
            src_len,
            action,
            ..RuleHeader::default()
        },
    )
    .with_address(FRA_SRC, source)
    .with_number(FRA_PRIORITY, RULE_PRIORITY)
    .with_number(FRA_TABLE, table)
}
