//! Connection attempts that fail for lack of a resource on this host. They are no evidence against
//! the target.

use crate::ConnectError;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Linux's error numbers for too many open files, in the system and in the process. They have no
/// stable [`ErrorKind`].
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// A resource that a connection needs, and that this host lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LocalShortage {
    /// Ephemeral ports, towards one address.
    #[error("this host has no free port")]
    Ports,
    /// File descriptors.
    #[error("this node has no free file descriptor")]
    Descriptors,
    /// The node through which the target is reached. It may be restarting.
    #[error("the node at its site takes no connection")]
    Transit,
}

/// Returns the error that stands for [`LocalShortage::Transit`].
pub(crate) fn transit_is_unavailable() -> ConnectError {
    io::Error::new(ErrorKind::ResourceBusy, LocalShortage::Transit).into()
}

impl ConnectError {
    /// Returns the resource whose lack made the attempt fail, if no packet was sent.
    pub fn shortage(&self) -> Option<LocalShortage> {
        let Self::Refused(error) = self else {
            return None;
        };
        match (error.kind(), error.raw_os_error()) {
            (ErrorKind::AddrNotAvailable, _) => Some(LocalShortage::Ports),
            (ErrorKind::ResourceBusy, None) => Some(LocalShortage::Transit),
            (_, Some(ENFILE | EMFILE)) => Some(LocalShortage::Descriptors),
            _ => None,
        }
    }
}

/// Corrects the error of a TCP connection, so that `AddrNotAvailable` always means that the ports
/// are used up.
///
/// Linux also returns that error if the host has no source address for the target, as without IPv6.
pub(crate) fn disambiguate(error: io::Error, target: SocketAddr) -> io::Error {
    match error.kind() {
        ErrorKind::AddrNotAvailable if lacks_source_address(target) => {
            ErrorKind::NetworkUnreachable.into()
        }
        _ => error,
    }
}

/// Connecting a UDP socket selects a source address, needs no TCP port, and sends no packet.
fn lacks_source_address(target: SocketAddr) -> bool {
    let any: IpAddr = if target.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    UdpSocket::bind((any, 0)).is_ok_and(|socket| socket.connect(target).is_err())
}
