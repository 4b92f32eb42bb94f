//! Adds and removes an address on an interface.

use super::kernel::interface_message::{InterfaceMessage, Link};
use super::kernel::routing_message::Selector;
use super::kernel::routing_message::{family, host_prefix};
use super::kernel::socket::{NetlinkSocket, is_errno};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeader, AddressHeaderFlags, AddressMessage,
    AddressScope, CacheInfo,
};
use netlink_packet_route::link::LinkFlags;
use netlink_packet_route::route::{RouteHeader, RouteType};
use netlink_sys::protocols::NETLINK_ROUTE;
use rustix::io::Errno;
use std::io;
use std::net::IpAddr;

/// A lifetime that never ends (`INFINITY_LIFE_TIME`).
const INFINITE_LIFETIME: u32 = u32::MAX;

/// Properties of an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) name: String,
    pub(super) index: u32,
    pub(super) hardware: Option<[u8; 6]>,
    pub(super) is_up: bool,
    pub(super) has_carrier: bool,
    /// Shows a loss of the carrier between two readings.
    pub(super) carrier_changes: u32,
}

/// An assignment of the address to an interface of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Assignment {
    interface: String,
    /// Length of the network prefix.
    prefix: u8,
}

/// One address on one interface.
pub(super) struct AddressHandle {
    socket: NetlinkSocket,
    ip: IpAddr,
    interface: String,
}

impl AddressHandle {
    pub(super) fn open(ip: IpAddr, interface: &str) -> io::Result<Self> {
        Ok(Self {
            socket: NetlinkSocket::open(NETLINK_ROUTE)?,
            ip,
            interface: interface.to_owned(),
        })
    }

    /// Reads the current state of the interface, which may have been recreated.
    pub(super) fn interface(&mut self) -> io::Result<Interface> {
        let link = read_link(&mut self.socket, Link::named(&self.interface))?;
        Ok(Interface {
            name: self.interface.clone(),
            index: link.header.index,
            hardware: link.hardware,
            is_up: link.header.flags.contains(LinkFlags::Up),
            has_carrier: link.has_carrier(),
            carrier_changes: link.carrier_changes,
        })
    }

    /// Adds or refreshes the address on the interface with this index. The kernel removes it after
    /// the lifetime, in seconds. `None` means an infinite lifetime.
    pub(super) fn put(&mut self, index: u32, seconds: Option<u32>) -> io::Result<()> {
        let mut message = self.message(index);
        // A host address: it adds no route, and is not chosen as the source of outgoing
        // connections.
        let mut flags = AddressFlags::Noprefixroute;
        if self.ip.is_ipv6() {
            // Duplicate address detection takes a second, and a conflict would disable the address
            // permanently.
            flags |= AddressFlags::Nodad;
        }
        message.header.scope = AddressScope::Universe;
        message.attributes.push(AddressAttribute::Flags(flags));

        let mut lifetime = CacheInfo::default();
        lifetime.ifa_valid = seconds.unwrap_or(INFINITE_LIFETIME);
        lifetime.ifa_preferred = 0;
        message
            .attributes
            .push(AddressAttribute::CacheInfo(lifetime));
        self.socket.change(
            InterfaceMessage::NewAddress(message),
            NLM_F_CREATE | NLM_F_REPLACE,
        )
    }

    /// Removes the address, if present.
    pub(super) fn remove(&mut self) -> io::Result<()> {
        let message = match self.interface() {
            // The address vanished with its interface.
            Err(error) if is_errno(&error, Errno::NODEV) => return Ok(()),
            interface => self.message(interface?.index),
        };
        match self.socket.change(InterfaceMessage::DelAddress(message), 0) {
            Err(error) if is_errno(&error, Errno::ADDRNOTAVAIL) => Ok(()),
            removed => removed,
        }
    }

    /// Removes the address and verifies that no interface of this host has it.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.remove()?;
        match self.assignments()?.first() {
            Some(left) => Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                self.configured(left),
            )),
            None => Ok(()),
        }
    }

    /// Returns the remedy if this host's network configuration has assigned the address.
    ///
    /// This program assigns it only with a host prefix. Any other assignment is foreign, and
    /// remains after this program removes its own.
    pub(super) fn foreign(&mut self) -> io::Result<Option<String>> {
        let whole = self.host_prefix();
        let own = self.interface.clone();
        let foreign = |assigned: &Assignment| assigned.prefix != whole || assigned.interface != own;
        Ok(self
            .assignments()?
            .iter()
            .find(|assigned| foreign(assigned))
            .map(|assigned| self.configured(assigned)))
    }

    fn configured(&self, Assignment { interface, prefix }: &Assignment) -> String {
        let place = if *interface == self.interface {
            format!("the network configuration of this host assigns it to `{interface}`")
        } else {
            "it is already on another interface of this host".to_owned()
        };
        let ip = self.ip;
        format!(
            "{place}: remove it there (`ip address del {ip}/{prefix} dev {interface}`), and \
             delete it from the network configuration"
        )
    }

    pub(super) fn interface_name(&self) -> &str {
        &self.interface
    }

    pub(super) fn ip(&self) -> IpAddr {
        self.ip
    }

    /// Whether any interface of this host has the address.
    pub(super) fn is_assigned(&mut self) -> io::Result<bool> {
        Ok(!self.found()?.is_empty())
    }

    /// Whether an interface has the address as a holder assigns it: with a host prefix and a
    /// lifetime.
    pub(super) fn is_leased(&mut self) -> io::Result<bool> {
        let mut headers = self.found()?.into_iter().map(|found| found.header);
        Ok(headers.any(|it| {
            it.prefix_len == self.host_prefix() && !it.flags.contains(AddressHeaderFlags::Permanent)
        }))
    }

    /// Returns the address's assignments on this host.
    fn assignments(&mut self) -> io::Result<Vec<Assignment>> {
        let found = self.found()?.into_iter();
        found
            .map(|found| {
                let interface = self.name_of(found.header.index)?;
                Ok(Assignment {
                    interface,
                    prefix: found.header.prefix_len,
                })
            })
            .collect()
    }

    fn found(&mut self) -> io::Result<Vec<AddressMessage>> {
        let mut request = AddressMessage::default();
        request.header.family = self.family();
        let responses = self.socket.list(InterfaceMessage::GetAddress(request))?;
        let is_it = |attribute: &AddressAttribute| match attribute {
            AddressAttribute::Address(address) | AddressAttribute::Local(address) => {
                *address == self.ip
            }
            _ => false,
        };

        let found = responses.into_iter().filter_map(|response| match response {
            InterfaceMessage::NewAddress(address) => Some(address),
            _ => None,
        });
        Ok(found
            .filter(|found| found.attributes.iter().any(is_it))
            .collect())
    }

    fn name_of(&mut self, index: u32) -> io::Result<String> {
        read_link(&mut self.socket, Link::numbered(index))?
            .name
            .ok_or_else(|| Errno::NODEV.into())
    }

    /// Whether packets to the address are delivered locally. An IPv6 address exists briefly before
    /// that, because the kernel adds its route later. It does so even without duplicate detection
    /// (`addrconf_dad_work` in `net/ipv6/addrconf.c`).
    pub(super) fn is_delivered_here(&mut self) -> io::Result<bool> {
        let header = RouteHeader {
            address_family: self.family(),
            destination_prefix_length: self.host_prefix(),
            ..RouteHeader::default()
        };
        let responses = match self.socket.get(InterfaceMessage::GetRoute(header, self.ip)) {
            Err(error)
                if is_errno(&error, Errno::NETUNREACH) || is_errno(&error, Errno::HOSTUNREACH) =>
            {
                return Ok(false);
            }
            responses => responses?,
        };
        let mut routes = responses.into_iter().filter_map(|response| match response {
            InterfaceMessage::NewRoute(route) => Some(route.kind),
            _ => None,
        });
        Ok(routes.any(|kind| kind == RouteType::Local))
    }

    fn message(&self, index: u32) -> AddressMessage {
        let mut message = AddressMessage::default();
        message.header = AddressHeader {
            family: self.family(),
            prefix_len: self.host_prefix(),
            index,
            ..AddressHeader::default()
        };
        message.attributes = vec![
            AddressAttribute::Local(self.ip),
            AddressAttribute::Address(self.ip),
        ];
        message
    }

    /// Prefix length of a single host.
    const fn host_prefix(&self) -> u8 {
        host_prefix(self.ip)
    }

    fn family(&self) -> AddressFamily {
        family(self.ip)
    }
}

/// Reads an interface by its name or its index.
pub(super) fn read_link(socket: &mut NetlinkSocket, query: Link) -> io::Result<Link> {
    match socket.get(InterfaceMessage::GetLink(query))?.pop() {
        Some(InterfaceMessage::NewLink(link)) => Ok(link),
        _ => Err(Errno::NODEV.into()),
    }
}

pub(super) struct HostAddress {
    pub(super) address: IpAddr,
    /// The addresses that it reaches without a router.
    pub(super) network: Selector,
    pub(super) interface: u32,
}

pub(super) fn list_addresses(
    socket: &mut NetlinkSocket,
    family: AddressFamily,
) -> io::Result<Vec<HostAddress>> {
    let mut request = AddressMessage::default();
    request.header.family = family;
    let own = |response| {
        let InterfaceMessage::NewAddress(message) = response else {
            return None;
        };

        // On a point-to-point link, only the attribute `Local` has this host's address.
        let addresses = message
            .attributes
            .iter()
            .filter_map(|attribute| match attribute {
                AddressAttribute::Local(address) => Some((true, *address)),
                AddressAttribute::Address(address) => Some((false, *address)),
                _ => None,
            });
        let network = Selector::network(addresses.clone().min()?.1, message.header.prefix_len);
        Some(HostAddress {
            address: addresses.max()?.1,
            network,
            interface: message.header.index,
        })
    };

    Ok(socket
        .list(InterfaceMessage::GetAddress(request))?
        .into_iter()
        .filter_map(own)
        .collect())
}
