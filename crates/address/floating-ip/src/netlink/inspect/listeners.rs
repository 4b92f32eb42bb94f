//! Programs that listen on this host, as the kernel knows them. The lookup binds no port.

use crate::netlink::kernel::socket::NetlinkSocket;
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags,
};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

/// All TCP listeners in the network namespace of this process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostListeners(Vec<HostListener>);

/// One TCP listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostListener {
    /// Its address; an unspecified one stands for every address of the host.
    pub address: SocketAddr,
    /// Whether an unspecified IPv6 address excludes IPv4.
    only_v6: bool,
    inode: u32,
}

/// A running program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// Its process id.
    pub id: u32,
    /// Its name, as `ps` shows it.
    pub name: String,
}

impl HostListeners {
    /// Reads the listeners. The cost is independent of the number of connections.
    pub fn read() -> io::Result<Self> {
        let mut netlink = NetlinkSocket::open(NETLINK_SOCK_DIAG)?;
        let mut found = Vec::new();
        for (family, socket_id) in [
            (AF_INET, SocketId::new_v4()),
            (AF_INET6, SocketId::new_v6()),
        ] {
            let request = InetRequest {
                family,
                protocol: IPPROTO_TCP,
                extensions: ExtensionFlags::empty(),
                states: StateFlags::LISTEN,
                socket_id,
            };
            let responses = netlink.list(SockDiagMessage::InetRequest(request))?;
            found.extend(responses.into_iter().filter_map(|response| match response {
                SockDiagMessage::InetResponse(found) => Some(listener(&found)),
                _ => None,
            }));
        }
        Ok(Self(found))
    }

    /// Returns the listeners that prevent binding this address.
    pub fn in_the_way(&self, address: SocketAddr) -> impl Iterator<Item = &HostListener> {
        self.0
            .iter()
            .filter(move |listener| listener.takes(address))
    }
}

fn listener(found: &InetResponse) -> HostListener {
    let socket = &found.header.socket_id;
    HostListener {
        address: SocketAddr::new(socket.source_address.to_canonical(), socket.source_port),
        only_v6: found
            .nlas
            .iter()
            .any(|attribute| matches!(attribute, Nla::SkV6Only(true))),
        inode: found.header.inode,
    }
}

impl HostListener {
    fn takes(&self, address: SocketAddr) -> bool {
        let covers = match self.address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.is_ipv4(),
            IpAddr::V6(ip) if ip.is_unspecified() => address.is_ipv6() || !self.only_v6,
            ip => ip == address.ip(),
        };
        covers && self.address.port() == address.port()
    }

    /// Inode of the socket, which is stable while the socket is open.
    pub const fn socket(&self) -> u32 {
        self.inode
    }

    /// Whether the socket has closed since it was listed.
    pub fn has_closed(&self) -> bool {
        HostListeners::read().is_ok_and(|listeners| !listeners.0.contains(self))
    }

    /// Returns the program that listens; `None` if this process may not inspect it.
    pub fn program(&self) -> Option<Program> {
        // Try this process first, because it may always inspect itself.
        let own = std::process::id();
        let others = fs::read_dir("/proc").ok()?.flatten();
        let others = others.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let id = std::iter::once(own)
            .chain(others)
            .find(|id| self.is_open_in(*id))?;
        let name = fs::read_to_string(format!("/proc/{id}/comm")).ok()?;
        Some(Program {
            id,
            name: name.trim_end().to_owned(),
        })
    }

    fn is_open_in(&self, process: u32) -> bool {
        let wanted = format!("socket:[{}]", self.inode);
        let Ok(descriptors) = fs::read_dir(format!("/proc/{process}/fd")) else {
            return false;
        };
        let mut targets = descriptors
            .flatten()
            .filter_map(|entry| fs::read_link(entry.path()).ok());
        targets.any(|target| target == Path::new(&wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use socket2::{Domain, Socket, Type};
    use std::net::TcpListener;
    use twinsite_test_support::passed_in_own_process;
    use twinsite_test_support::skip;

    fn in_the_way(address: &str) -> Vec<SocketAddr> {
        let listeners = HostListeners::read().unwrap();
        listeners
            .in_the_way(address.parse().unwrap())
            .map(|listener| listener.address)
            .collect()
    }

    #[test]
    fn finds_a_listener_and_its_program_until_closed() {
        if passed_in_own_process() {
            return;
        }

        let listener = TcpListener::bind("127.44.7.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let found = HostListeners::read().unwrap();
        let one = found.in_the_way(address).next().unwrap();
        assert_eq!(one.address, address);
        assert_eq!(
            one.program().map(|program| program.id),
            Some(std::process::id())
        );

        let elsewhere = SocketAddr::new("127.44.7.2".parse().unwrap(), address.port());
        assert_eq!(
            found.in_the_way(elsewhere).count(),
            0,
            "another address is free"
        );
        drop(listener);
        assert_eq!(in_the_way(&address.to_string()), []);
    }

    #[test]
    fn wildcard_listeners_conflict_as_in_the_kernel() {
        let v4 = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = v4.local_addr().unwrap().port();
        assert_eq!(in_the_way(&format!("127.44.7.3:{port}")).len(), 1);
        assert_eq!(in_the_way(&format!("[::1]:{port}")), []);

        for only_v6 in [false, true] {
            let Ok(socket) = Socket::new(Domain::IPV6, Type::STREAM, None) else {
                return skip("this machine has no IPv6");
            };

            socket.set_only_v6(only_v6).unwrap();
            let any: SocketAddr = "[::]:0".parse().unwrap();
            if socket.bind(&any.into()).is_err() {
                return skip("this machine has no IPv6");
            }

            socket.listen(1).unwrap();
            let port = socket.local_addr().unwrap().as_socket().unwrap().port();
            let v4: SocketAddr = format!("127.44.7.3:{port}").parse().unwrap();
            let is_free = in_the_way(&v4.to_string()).is_empty();
            assert_eq!(
                is_free,
                TcpListener::bind(v4).is_ok(),
                "only IPv6: {only_v6}"
            );
            assert_eq!(in_the_way(&format!("[::1]:{port}")).len(), 1);
        }
    }
}
