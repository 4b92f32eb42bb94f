//! The PROXY protocol header, which names the client of a connection to an upstream.

use crate::stream::{Socket, tcp_connection};
use ppp::{v1, v2};
use std::io;
use std::net::{IpAddr, SocketAddr};
use twinsite_model::spec::ProxyProtocol;

/// The two ends of a client's connection.
#[derive(Debug, Clone, Copy)]
pub struct ClientEndpoints {
    /// The client.
    pub source: SocketAddr,
    /// The address that the client connected to.
    pub destination: SocketAddr,
}

impl ClientEndpoints {
    /// Returns the ends of a TCP connection whose client is this node.
    pub(crate) fn of_own(socket: &Socket) -> Option<Self> {
        let stream = tcp_connection(socket)?;
        Some(Self {
            source: stream.local_addr().ok()?,
            destination: stream.peer_addr().ok()?,
        })
    }

    /// Returns both ends in one address family, as the header requires.
    fn in_one_family(self) -> (SocketAddr, SocketAddr) {
        let is_mixed = self.source.ip().to_canonical().is_ipv4()
            != self.destination.ip().to_canonical().is_ipv4();
        let convert = |end: SocketAddr| match end.ip().to_canonical() {
            IpAddr::V4(ip) if is_mixed => SocketAddr::new(ip.to_ipv6_mapped().into(), end.port()),
            ip => SocketAddr::new(ip, end.port()),
        };
        (convert(self.source), convert(self.destination))
    }
}

/// Encodes the header. A connection without a client is the node's own, such as a probe.
pub(crate) fn encode(
    version: ProxyProtocol,
    client: Option<ClientEndpoints>,
) -> io::Result<Vec<u8>> {
    match (version, client.map(ClientEndpoints::in_one_family)) {
        (ProxyProtocol::V1, ends) => Ok(ends
            .map_or(v1::Addresses::Unknown, Into::into)
            .to_string()
            .into_bytes()),
        (ProxyProtocol::V2, Some(ends)) => v2::Builder::with_addresses(
            v2::Version::Two | v2::Command::Proxy,
            v2::Protocol::Stream,
            ends,
        )
        .build(),
        (ProxyProtocol::V2, None) => {
            v2::Builder::new(v2::Version::Two | v2::Command::Local, 0).build()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_have_the_bytes_of_the_specification() {
        let ends = |source: &str| {
            Some(ClientEndpoints {
                source: source.parse().unwrap(),
                destination: "10.0.0.2:2".parse().unwrap(),
            })
        };

        for (version, client, wanted) in [
            (ProxyProtocol::V1, None, &b"PROXY UNKNOWN\r\n"[..]),
            (
                ProxyProtocol::V1,
                ends("[fd00::1]:1"),
                b"PROXY TCP6 fd00::1 ::ffff:10.0.0.2 1 2\r\n",
            ),
            (ProxyProtocol::V2, None, b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"),
            (
                ProxyProtocol::V2,
                ends("10.0.0.1:1"),
                b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\n\0\0\x01\n\0\0\x02\0\x01\0\x02",
            ),
        ] {
            assert_eq!(encode(version, client).unwrap(), wanted);
        }
    }
}
