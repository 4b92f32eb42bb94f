//! A lock on a loopback address: an abstract Unix socket name, which only one process can bind.

use crate::provider::AddressProviderError;
use std::io;
use std::net::SocketAddr as TcpAddress;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The lock on an address. It is released on drop, or when the process exits for any reason.
#[derive(Debug)]
pub(super) struct AddressLock {
    _socket: UnixDatagram,
}

impl AddressLock {
    /// Acquires the lock.
    pub(super) fn take(address: TcpAddress) -> Result<Self, AddressProviderError> {
        match bind(address) {
            Ok(socket) => Ok(Self { _socket: socket }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                Err(AddressProviderError::Held(address))
            }
            Err(error) => Err(AddressProviderError::Refused {
                address,
                why: error.to_string(),
            }),
        }
    }
}

fn bind(address: TcpAddress) -> io::Result<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(name(address))?;
    UnixDatagram::bind_addr(&name)
}

fn name(address: TcpAddress) -> String {
    format!("twinsite/{address}")
}

/// Whether any process, including this one, holds the lock.
pub(super) fn is_taken(address: TcpAddress) -> bool {
    matches!(bind(address), Err(error) if error.kind() == io::ErrorKind::AddrInUse)
}

/// Whether the address is free: its lock can be acquired (and is released immediately), and the
/// kernel shows no listener.
///
/// An error means that the state is unknown, which is not the same as free.
pub fn address_is_free(address: TcpAddress) -> io::Result<bool> {
    match bind(address) {
        Ok(_given_back) => {}
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok(false),
        Err(error) => return Err(error),
    }
    Ok(!super::kernel::any_listener(address)?)
}
