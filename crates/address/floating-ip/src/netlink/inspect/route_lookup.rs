//! Finds the route that a packet would take. A lookup sends no packet.

use crate::netlink::kernel::routing_message::{
    RTA_DST, RTA_SRC, RTA_TABLE, RTM_GETROUTE, RTM_GETRULE, RawMessage, RouteEntry, RoutingRule,
    family, host_prefix,
};
use crate::netlink::kernel::socket::{NetlinkSocket, invalid, is_errno};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteFlags, RouteHeader, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleHeader};
use rustix::io::Errno;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::IpAddr;

/// The table of the host's own addresses (`RT_TABLE_LOCAL`).
const LOCAL_TABLE: u32 = 255;
/// The kernel's errors for no route, and for the types `unreachable`, `blackhole` and `prohibit`.
const NO_ROUTE: [Errno; 4] = [
    Errno::NETUNREACH,
    Errno::HOSTUNREACH,
    Errno::INVAL,
    Errno::ACCESS,
];

/// Returns the kernel's route for a packet, with all its next hops.
pub(crate) fn kernel_route(
    socket: &mut NetlinkSocket,
    source: Option<IpAddr>,
    destination: IpAddr,
) -> io::Result<Option<RouteEntry>> {
    let with_table = if destination.is_ipv4() {
        RouteFlags::LookupTable
    } else {
        RouteFlags::empty()
    };
    let header = RouteHeader {
        address_family: family(destination),
        destination_prefix_length: host_prefix(destination),
        source_prefix_length: source.map_or(0, host_prefix),
        flags: RouteFlags::FibMatch | with_table,
        ..RouteHeader::default()
    };

    let mut request = RawMessage::new(RTM_GETROUTE, &header).with_address(RTA_DST, destination);
    if let Some(source) = source {
        request = request.with_address(RTA_SRC, source);
    }

    match socket.get(request) {
        Err(error) if NO_ROUTE.iter().any(|errno| is_errno(&error, *errno)) => Ok(None),
        found => found?
            .pop()
            .map(|route| RouteEntry::decode(&route.payload).map_err(invalid))
            .transpose(),
    }
}

/// Lists the routing rules of a family, in the order in which they apply.
pub(crate) fn list_rules(
    socket: &mut NetlinkSocket,
    family: AddressFamily,
) -> io::Result<Vec<RoutingRule>> {
    let request = RawMessage::new(
        RTM_GETRULE,
        &RuleHeader {
            family,
            ..RuleHeader::default()
        },
    );

    let found: Vec<RawMessage> = match socket.list(request) {
        // The kernel has no policy routing.
        Err(error)
            if is_errno(&error, Errno::OPNOTSUPP) || is_errno(&error, Errno::AFNOSUPPORT) =>
        {
            Vec::new()
        }
        found => found?,
    };

    found
        .iter()
        .map(|rule| RoutingRule::decode(&rule.payload).map_err(invalid))
        .collect()
}

pub(crate) fn list_routes(
    socket: &mut NetlinkSocket,
    address_family: AddressFamily,
    table: u32,
) -> io::Result<Vec<RouteEntry>> {
    let header = RouteHeader {
        address_family,
        ..RouteHeader::default()
    };
    let found: Vec<RawMessage> =
        match socket.list(RawMessage::new(RTM_GETROUTE, &header).with_number(RTA_TABLE, table)) {
            Err(error) if is_errno(&error, Errno::NOENT) => Vec::new(),
            found => found?,
        };
    let routes = found
        .iter()
        .map(|route| RouteEntry::decode(&route.payload).map_err(invalid));
    routes
        .filter(|route| !route.as_ref().is_ok_and(|route| route.table != table))
        .collect()
}

/// The IPv4 routes to one destination, for source addresses that the host does not have. With these
/// routes, a host checks that it could reply from a floating IP before taking the IP over.
///
/// The kernel rejects a lookup with such a source. So this type applies the rules itself, as
/// `fib_rules_lookup` does.
pub(crate) struct PolicyRoutes {
    destination: IpAddr,
    rules: Vec<RoutingRule>,
    /// The kernel's own result for a lookup of `destination` without a source address.
    without_source: Option<RouteEntry>,
    /// The best route of each table that has been read.
    tables: BTreeMap<u32, Option<RouteEntry>>,
}

impl PolicyRoutes {
    pub(crate) fn read(socket: &mut NetlinkSocket, destination: IpAddr) -> io::Result<Self> {
        let without_source = kernel_route(socket, None, destination)?;
        // This avoids listing the main table, which may hold all routes of the Internet.
        let known = without_source
            .iter()
            .map(|route| (route.table, Some(route.clone())));
        let tables = known.chain([(LOCAL_TABLE, None)]).collect();
        Ok(Self {
            destination,
            rules: list_rules(socket, family(destination))?,
            without_source,
            tables,
        })
    }

    /// Returns the route of a packet from `source`: the first usable one in the tables of the
    /// matching rules. Returns `None` if there is none, or if a rule rejects the packet. The packet
    /// is assumed to meet no selector by mark, port or user.
    ///
    /// The route itself may reject packets, as a `blackhole` route does. The caller must check the
    /// route's `kind`.
    pub(crate) fn route(
        &mut self,
        socket: &mut NetlinkSocket,
        source: IpAddr,
    ) -> io::Result<Option<RouteEntry>> {
        // If no rule selects by source, the kernel's own lookup without a source is right.
        if self.rules.iter().all(|rule| rule.source.length == 0) {
            return Ok(self.without_source.clone());
        }

        // A `goto` skips all rules before the priority that it names.
        let mut priority_min = 0;
        for rule in self
            .rules
            .iter()
            .filter(|rule| rule.matches(source, self.destination))
        {
            match rule.action {
                _ if rule.priority < priority_min => {}
                RuleAction::Nop => {}
                RuleAction::Goto => priority_min = rule.target,
                RuleAction::ToTable => {
                    let route = match self.tables.entry(rule.table) {
                        Entry::Occupied(known) => known.into_mut(),
                        Entry::Vacant(new) => {
                            new.insert(best_route(socket, rule.table, self.destination)?)
                        }
                    };

                    // `suppress_prefixlength` and a `throw` route both continue at the next rule. A
                    // rule without that option has `None`, which is less than every `Some`.
                    let is_suppressed = |route: &RouteEntry| {
                        route.kind == RouteType::Unicast
                            && Some(route.destination.length) <= rule.suppressed_length
                    };
                    if route.as_ref().is_some_and(|route| {
                        route.kind != RouteType::Throw && !is_suppressed(route)
                    }) {
                        return Ok(route.clone());
                    }
                }
                _ => return Ok(None),
            }
        }

        Ok(None)
    }
}

fn best_route(
    socket: &mut NetlinkSocket,
    table: u32,
    destination: IpAddr,
) -> io::Result<Option<RouteEntry>> {
    let routes = list_routes(socket, family(destination), table)?.into_iter();
    let is_live = |route: &RouteEntry| route.kind != RouteType::Unicast || !route.hops.is_empty();
    let matching = routes.filter(|route| route.destination.contains(destination) && is_live(route));
    Ok(matching.min_by_key(|route| (Reverse(route.destination.length), route.metric)))
}
