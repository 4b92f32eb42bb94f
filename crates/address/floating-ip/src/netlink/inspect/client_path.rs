//! This host's own evidence on the path between clients and a floating IP: carrier, route and
//! gateway.
//!
//! It works on a standby too, which does not have the address. The only packets are the kernel's
//! ARP requests or neighbour solicitations for the gateway.
//!
//! The node reports the result to the cluster, and a fault can lead to a move.

use super::gateway_check::{GatewayState, check_gateway};
use super::preflight::{down_message, lookup_failure_message};
use super::route_lookup::{PolicyRoutes, kernel_route};
use crate::netlink::address::read_link;
use crate::netlink::kernel::interface_message::Link;
use crate::netlink::kernel::routing_message::{NextHop, RouteEntry};
use crate::netlink::kernel::socket::{NetlinkSocket, is_errno};
use netlink_packet_route::link::LinkFlags;
use netlink_packet_route::route::RouteType;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The addresses that stand for a distant client in route lookups. No packet is sent to them. They
/// belong to the sink AS112 (RFC 7535), so a host has no special route for them, as it may have for
/// the documentation ranges.
const CLIENT_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 31, 196, 77));
const CLIENT_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 4, 0x112, 0, 0, 0, 0, 0x77));
pub(crate) const DISTANT_CLIENTS: [IpAddr; 2] = [CLIENT_V4, CLIENT_V6];

/// The state of the path between clients and a floating IP on this host.
///
/// A text is one line with cause and remedy. It stays the same while the fault lasts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientPath {
    /// The host has a carrier and a route, and the gateway answers.
    Good,
    /// The host has no evidence: the address is a loopback address, the gateway's reply is pending,
    /// or a lookup failed.
    Unknown,
    /// The interface of the address, or else of the route, is missing, is down, or has no carrier.
    NoCarrier(String),
    /// Clients beyond the local network cannot be answered.
    NoRoute(String),
    /// The gateway has not answered for several seconds.
    GatewaySilent(String),
}

/// Returns the state of the path for one address. See [`NetworkReading::client_path`].
pub fn client_path(address: IpAddr, interface: Option<&str>) -> ClientPath {
    NetworkReading::default().client_path(address, interface)
}

/// Whether this host reaches the address through a gateway; `None` if it has no route there.
pub fn is_beyond_router(address: IpAddr) -> Option<bool> {
    let route = kernel_route(
        &mut NetlinkSocket::open_strict().ok()?,
        None,
        address.to_canonical(),
    )
    .ok()??;
    Some(route.hops.iter().any(|hop| hop.gateway.is_some()))
}

/// One reading of the host's interfaces, routing rules and gateways, which many addresses can
/// share.
///
/// It reads each of them only once, so every round of checks needs a new reading.
#[derive(Default)]
pub struct NetworkReading {
    socket: Option<NetlinkSocket>,
    links: Vec<Link>,
    policy_routes: Option<PolicyRoutes>,
    /// By interface index and gateway.
    hops: BTreeMap<(u32, Option<IpAddr>), ClientPath>,
    /// Whether strict reverse path filtering is on, by interface index.
    filters: BTreeMap<u32, bool>,
}

impl NetworkReading {
    /// Returns the state of the path for an address on an interface. Without `interface`, only the
    /// route's interface is checked. That suits an address that a hosting provider routes to this
    /// host, because its interface carries no packets.
    ///
    /// The call blocks, but waits for no packet. Repeat it about once a second or more often,
    /// because a silent gateway shows only in a series of calls, after seven to eleven seconds.
    pub fn client_path(&mut self, address: IpAddr, interface: Option<&str>) -> ClientPath {
        if address.is_loopback() {
            return ClientPath::Unknown;
        }
        self.check_path(address, interface).unwrap_or_else(|error| {
            tracing::debug!(ip = %address, %error, "reading the path to clients failed");
            ClientPath::Unknown
        })
    }

    /// Whether replies from `address` to a peer leave this host as those to a distant client do.
    pub fn takes_client_route(&mut self, address: IpAddr, peer: IpAddr) -> io::Result<bool> {
        let socket = opened(&mut self.socket)?;
        let mut hops = |destination| {
            // The kernel rejects an IPv4 lookup from an address that this host does not have.
            let route = match kernel_route(socket, Some(address), destination)? {
                Some(route) => Some(route),
                None => kernel_route(socket, None, destination)?,
            };
            io::Result::Ok(route.map(|route| route.hops))
        };
        Ok(hops(peer)? == hops(distant_client(address))?)
    }

    /// Returns the first fault on the way to clients. It checks the interface's carrier, the route,
    /// the reverse path filter, and then the next hops.
    fn check_path(&mut self, address: IpAddr, interface: Option<&str>) -> io::Result<ClientPath> {
        let link = match interface.map(|name| (name, self.link(Link::named(name)))) {
            Some((name, Err(error))) if is_errno(&error, Errno::NODEV) => {
                return Ok(ClientPath::NoCarrier(lookup_failure_message(name, &error)));
            }
            Some((_, link)) => Some(link?),
            None => None,
        };
        if let Some(fault) = link.as_ref().and_then(carrier_fault) {
            return Ok(fault);
        }

        // A route of another type, such as `blackhole` or `local`, reaches no client.
        let Some(route) = self
            .route(address)?
            .filter(|route| route.kind == RouteType::Unicast)
        else {
            let option = if address.is_ipv4() { "" } else { " -6" };
            return Ok(ClientPath::NoRoute(format!(
                "this host has no route from {address} to clients beyond its network: add a \
                 default route (`ip{option} route`, `ip{option} rule`)"
            )));
        };

        // The kernel has `rp_filter` only for IPv4.
        if address.is_ipv4()
            && let Some(link) = &link
            && let Some(fault) = self.filter_fault(link, &route)
        {
            return Ok(fault);
        }

        // The best next hop decides: good, then unknown, then faulty. One working hop serves some
        // clients, and a move could make that worse.
        let paths = route
            .hops
            .iter()
            .map(|hop| self.hop(*hop))
            .collect::<io::Result<Vec<_>>>()?;
        let best = paths
            .into_iter()
            .min_by_key(|path| (*path != ClientPath::Good, *path != ClientPath::Unknown));
        Ok(match best {
            // The carrier is missing on the route's interface, since the address's own passed the
            // check above. Local clients may still be served, so only the route counts as faulty.
            Some(ClientPath::NoCarrier(why)) if interface.is_some() => ClientPath::NoRoute(why),
            best => best.unwrap_or(ClientPath::Unknown),
        })
    }

    fn route(&mut self, source: IpAddr) -> io::Result<Option<RouteEntry>> {
        let client = distant_client(source);
        let socket = opened(&mut self.socket)?;
        let route = kernel_route(socket, Some(source), client)?;
        if route.is_some() || source.is_ipv6() {
            return Ok(route);
        }

        // The kernel rejects an IPv4 lookup from an address that this host does not have.
        let routes = match self.policy_routes.take() {
            Some(routes) => routes,
            None => PolicyRoutes::read(socket, client)?,
        };
        self.policy_routes.insert(routes).route(socket, source)
    }

    /// Strict reverse path filtering drops a client's packets if the reply would leave by another
    /// interface.
    fn filter_fault(&mut self, link: &Link, route: &RouteEntry) -> Option<ClientPath> {
        let index = link.header.index;
        let name = link.name.as_deref()?;

        // No packet arrives on a loopback or dummy interface.
        let receives = !link
            .header
            .flags
            .intersects(LinkFlags::Loopback | LinkFlags::Noarp);
        let leaves_elsewhere =
            !route.hops.is_empty() && route.hops.iter().all(|hop| hop.interface != index);
        let is_dropped = receives
            && leaves_elsewhere
            && *self
                .filters
                .entry(index)
                .or_insert_with(|| has_strict_filter(name));

        is_dropped.then(|| {
            ClientPath::NoRoute(format!(
                "the route to clients does not leave by `{name}`, so `rp_filter` drops their \
                 packets there: set `gateway` in the [[floating_ip]]"
            ))
        })
    }

    fn hop(&mut self, hop: NextHop) -> io::Result<ClientPath> {
        if let Some(known) = self.hops.get(&(hop.interface, hop.gateway)) {
            return Ok(known.clone());
        }
        let link = self.link(Link::numbered(hop.interface))?;
        let path = match (carrier_fault(&link), hop.gateway) {
            (Some(fault), _) => fault,
            (None, None) => ClientPath::Good,
            (None, Some(gateway)) => self.gateway(&link, gateway)?,
        };
        self.hops.insert((hop.interface, hop.gateway), path.clone());
        Ok(path)
    }

    fn gateway(&mut self, link: &Link, gateway: IpAddr) -> io::Result<ClientPath> {
        if link
            .header
            .flags
            .intersects(LinkFlags::Noarp | LinkFlags::Pointopoint)
        {
            return Ok(ClientPath::Good);
        }

        let socket = opened(&mut self.socket)?;
        let index = link.header.index;
        match check_gateway(socket, index, gateway)? {
            GatewayState::Answering => return Ok(ClientPath::Good),
            GatewayState::Unknown => return Ok(ClientPath::Unknown),
            GatewayState::Silent => {}
        }

        let name = link.name.as_deref().unwrap_or_default();
        Ok(ClientPath::GatewaySilent(format!(
            "the gateway {gateway} does not answer on `{name}`: check the switch port, its VLAN \
             and the router (`ip neighbour show {gateway}`)"
        )))
    }

    fn link(&mut self, query: Link) -> io::Result<Link> {
        let is_it =
            |link: &&Link| link.name == query.name || link.header.index == query.header.index;
        if let Some(known) = self.links.iter().find(is_it) {
            return Ok(known.clone());
        }
        let link = read_link(opened(&mut self.socket)?, query)?;
        self.links.push(link.clone());
        Ok(link)
    }
}

const fn distant_client(address: IpAddr) -> IpAddr {
    if address.is_ipv4() {
        CLIENT_V4
    } else {
        CLIENT_V6
    }
}

fn opened(socket: &mut Option<NetlinkSocket>) -> io::Result<&mut NetlinkSocket> {
    let open = socket.take().map_or_else(NetlinkSocket::open_strict, Ok)?;
    Ok(socket.insert(open))
}

fn carrier_fault(link: &Link) -> Option<ClientPath> {
    let name = link.name.as_deref().unwrap_or_default();
    if !link.header.flags.contains(LinkFlags::Up) {
        return Some(ClientPath::NoCarrier(down_message(name)));
    }
    (!link.has_carrier()).then(|| {
        ClientPath::NoCarrier(format!(
            "the interface `{name}` has no carrier: check its cable and its switch port"
        ))
    })
}

/// The kernel applies the higher of the two settings, and 1 means strict.
fn has_strict_filter(interface: &str) -> bool {
    let setting = |name: &str| {
        std::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"))
            .ok()?
            .trim()
            .parse::<u8>()
            .ok()
    };
    setting("all").max(setting(interface)) == Some(1)
}
