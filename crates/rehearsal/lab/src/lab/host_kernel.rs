//! Reads the state of the floating address from each host's kernel.
//!
//! A file in `/proc/net` and a netlink socket stay bound to the namespace in which they were
//! opened. A thread therefore enters each host once to open them, and afterwards one reader queries
//! all hosts. It needs no process on the hosts, which may be dead, and never switches namespaces.

use super::commands::enter;
use super::error::LabError;
use super::names::LabHost;
use crate::layout::Layout;
use crate::listeners::listeners;
use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_netfilter::nftables::{NfTablesMessage, SetElementList, SetElementMessage};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr as NetlinkAddress};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use twinsite_drill::measure::holders::{FirewallState, HostAddressState};
use twinsite_model::{FloatingIpName, NodeName};

/// The nftables set in which the provider `netlink` keeps the address while it is unblocked.
const UNBLOCKED_SET: &str = "lit";
/// Size limit for reading a host's routes and addresses. A lab's host has few.
const ADDRESSES_BYTES_MAX: u64 = 256 * 1024;
/// Maximum number of attempts to read a list that changes during the read.
const READINGS_MAX: usize = 3;
/// Alignment of netlink messages, in bytes.
const ALIGNMENT: usize = 4;

/// Open handles for querying one host's kernel.
#[derive(Debug)]
pub struct HostKernel {
    address: SocketAddr,
    sockets: File,
    addresses: File,
    firewall: Firewall,
}

/// Opens the kernels of all hosts of a lab that may own the floating address.
pub fn of_owners(
    layout: &Layout,
    hosts: &[LabHost],
) -> Result<Vec<(NodeName, HostKernel)>, LabError> {
    let owners = layout.nodes.iter().filter(|node| node.kind.serves());
    let places = owners.filter_map(|node| {
        Some((
            &node.name,
            hosts.iter().find(|host| host.name == node.name.as_str())?,
        ))
    });
    let open = |(name, place): (&NodeName, _)| {
        Ok((
            name.clone(),
            HostKernel::open(place, &layout.floating_ip, layout.floating)?,
        ))
    };
    places.map(open).collect()
}

impl HostKernel {
    fn open(host: &LabHost, ip: &FloatingIpName, address: SocketAddr) -> Result<Self, LabError> {
        let namespace = host.namespace.clone();
        let table = format!("twinsite-{ip}");
        let visit = move || -> Result<io::Result<Self>, LabError> {
            enter(&namespace)?;
            // Use the thread's files, because those of the process show the main thread's
            // namespace.
            let open = |file: &str| File::open(format!("/proc/thread-self/net/{file}"));
            let opened = || -> io::Result<_> {
                let (sockets, addresses) = match address.ip() {
                    IpAddr::V4(_) => (open("tcp")?, open("fib_trie")?),
                    IpAddr::V6(_) => (open("tcp6")?, open("if_inet6")?),
                };
                Ok(Self {
                    address,
                    sockets,
                    addresses,
                    firewall: Firewall::open(&table)?,
                })
            };
            Ok(opened())
        };

        let failed = |source| LabError::Ask {
            host: host.name.clone(),
            source,
        };
        let visitor = std::thread::Builder::new()
            .name("lab-visit".to_owned())
            .spawn(visit)
            .map_err(failed)?;
        let opened = visitor.join().map_err(|_| {
            failed(io::Error::other(
                "the thread in the host's namespace panicked",
            ))
        })?;
        opened?.map_err(failed)
    }

    /// Returns the address's current state. Cheap enough to call every few milliseconds.
    pub fn address_state(&mut self) -> io::Result<HostAddressState> {
        let gate = self.firewall.gate()?;
        Ok(HostAddressState {
            present: self.is_present()?,
            gate,
            listening: None,
        })
    }

    /// Returns the address's state, including whether a socket listens. For that the kernel walks
    /// the socket table of all hosts, which takes longer than the rest of the query.
    pub fn address_state_with_listener(&mut self) -> io::Result<HostAddressState> {
        let seen = self.address_state()?;
        Ok(HostAddressState {
            listening: Some(self.is_listening()?),
            ..seen
        })
    }

    fn is_present(&mut self) -> io::Result<bool> {
        self.addresses.rewind()?;
        let mut addresses = String::new();
        (&self.addresses)
            .take(ADDRESSES_BYTES_MAX)
            .read_to_string(&mut addresses)?;
        Ok(match self.address.ip() {
            IpAddr::V4(ip) => is_local(&addresses, ip),
            IpAddr::V6(ip) => is_on_an_interface(&addresses, ip),
        })
    }

    fn is_listening(&mut self) -> io::Result<bool> {
        self.sockets.rewind()?;
        Ok(!listeners(&self.sockets, self.address)?.is_empty())
    }
}

/// Whether an address is local according to `/proc/net/fib_trie`. There, an address's line is
/// followed by one line per route.
fn is_local(routes: &str, address: Ipv4Addr) -> bool {
    let leaf = format!("|-- {address}");
    let mut lines = routes.lines().map(str::trim);
    while lines.by_ref().any(|line| line == leaf) {
        if lines
            .clone()
            .take_while(|line| line.starts_with('/'))
            .any(|line| line == "/32 host LOCAL")
        {
            return true;
        }
    }
    false
}

/// Whether an address is local according to `/proc/net/if_inet6`. There, each line starts with an
/// address as 32 hex digits.
fn is_on_an_interface(addresses: &str, address: Ipv6Addr) -> bool {
    let wanted = format!("{:032x}", address.to_bits());
    addresses
        .lines()
        .any(|line| line.split_whitespace().next() == Some(&wanted))
}

/// A netlink connection to one host's packet filter.
struct Firewall {
    socket: Socket,
    question: Vec<u8>,
}

impl std::fmt::Debug for Firewall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Firewall")
    }
}

impl Firewall {
    fn open(table: &str) -> io::Result<Self> {
        let mut socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        socket.connect(&NetlinkAddress::new(0, 0))?;

        // The kernel handles a request synchronously, so the response is either ready or never
        // comes.
        socket.set_non_blocking(true)?;
        let elements = SetElementMessage {
            attributes: vec![
                SetElementList::Table(table.to_owned()),
                SetElementList::Set(UNBLOCKED_SET.to_owned()),
            ],
        };

        let header = NetfilterHeader::new(NetfilterProtoFamily::Inet, 0, 0);
        let question = NetfilterMessage::new(header, NfTablesMessage::GetSetElement(elements));
        let mut message = NetlinkMessage::new(
            NetlinkHeader::default(),
            NetlinkPayload::InnerMessage(question),
        );
        message.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
        message.finalize();

        let mut question = vec![0; message.buffer_len()];
        message.serialize(&mut question);
        Ok(Self { socket, question })
    }

    fn gate(&self) -> io::Result<FirewallState> {
        for _ in 0..READINGS_MAX {
            while self.receive()?.is_some() {}
            self.socket.send(&self.question, 0)?;
            match self.answer() {
                Ok(Some(gate)) => return Ok(gate),
                Ok(None) => {}
                Err(error) if error.raw_os_error() == Some(Errno::NOENT.raw_os_error()) => {
                    return Ok(FirewallState::Missing);
                }
                Err(error) => return Err(error),
            }
        }

        // The set changed during every read, and no read contained the element.
        Ok(FirewallState::Blocked)
    }

    /// Reads the response. Returns `None` if the set changed during the read and the element was
    /// not seen. Expired elements are not listed.
    fn answer(&self) -> io::Result<Option<FirewallState>> {
        let mut is_unblocked = false;
        let mut is_whole = true;
        while let Some(datagram) = self.receive()? {
            let mut rest = &datagram[..];
            while !rest.is_empty() {
                let message =
                    NetlinkMessage::<NetfilterMessage>::deserialize(rest).map_err(invalid)?;
                let length = (message.header.length as usize).next_multiple_of(ALIGNMENT);
                rest = rest.get(length..).unwrap_or_default();
                is_whole &= message.header.flags & NLM_F_DUMP_INTR == 0;

                match message.payload {
                    NetlinkPayload::InnerMessage(inner) => is_unblocked |= has_element(inner),
                    NetlinkPayload::Done(done) if done.code < 0 => {
                        return Err(io::Error::from_raw_os_error(done.code.abs()));
                    }
                    NetlinkPayload::Error(error) => {
                        let code = error.code.map_or(0, std::num::NonZero::get);
                        return Err(io::Error::from_raw_os_error(code.abs()));
                    }
                    _ => {}
                }
            }
        }

        Ok(match (is_unblocked, is_whole) {
            (true, _) => Some(FirewallState::Unblocked),
            (false, true) => Some(FirewallState::Blocked),
            (false, false) => None,
        })
    }

    fn receive(&self) -> io::Result<Option<Vec<u8>>> {
        match self.socket.recv_from_full() {
            Ok((datagram, _)) => Ok(Some(datagram)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn has_element(message: NetfilterMessage) -> bool {
    let NetfilterMessageInner::NfTables(NfTablesMessage::NewSetElement(set)) = message.inner else {
        return false;
    };
    set.attributes.iter().any(
        |attribute| matches!(attribute, SetElementList::Elements(elements) if !elements.is_empty()),
    )
}

fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sample of `/proc/net/fib_trie`.
    const ROUTES: &str = "Main:
  +-- 0.0.0.0/0 3 0 5
     +-- 10.88.0.0/16 2 0 2
        +-- 10.88.0.0/18 2 0 2
           |-- 10.88.0.0
              /16 link UNICAST
           |-- 10.88.0.10
              /32 host LOCAL
        |-- 10.88.1.1
           /16 link UNICAST
           /32 host LOCAL
     |-- 10.88.255.255
        /32 link BROADCAST
";

    #[test]
    fn local_ipv4_addresses_are_recognised() {
        let is = |address: &str| is_local(ROUTES, address.parse().unwrap());
        assert_eq!([is("10.88.0.10"), is("10.88.1.1")], [true, true]);
        assert_eq!(
            [
                is("10.88.0.1"),
                is("10.88.0.0"),
                is("10.88.255.255"),
                is("10.88.2.1")
            ],
            [false; 4]
        );
        assert!(!is_local("", "10.88.0.10".parse().unwrap()));
    }

    #[test]
    fn local_ipv6_addresses_are_recognised() {
        let addresses = "fd88000000000000000000000001000a 02 40 00 80     eth0\n\
                         fe80000000000000001122fffe334455 02 40 20 80     eth0\n";
        let is = |address: &str| is_on_an_interface(addresses, address.parse().unwrap());
        assert_eq!(
            [is("fd88::1:a"), is("fe80::11:22ff:fe33:4455")],
            [true, true]
        );
        assert_eq!([is("fd88::a"), is("::"), is("fd88::1:1")], [false; 3]);
    }

    #[test]
    fn a_blocked_or_absent_address_does_not_answer() {
        let holding = |present, gate| HostAddressState {
            present,
            gate,
            listening: None,
        };
        assert!(
            holding(true, FirewallState::Unblocked).answers()
                && holding(true, FirewallState::Missing).answers()
        );
        assert!(
            !holding(true, FirewallState::Blocked).answers()
                && !holding(false, FirewallState::Unblocked).answers()
        );
    }
}
