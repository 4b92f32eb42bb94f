//! Binds the node's own addresses, with one socket for each core.

use crate::error::ProxyError;
use socket2::{Domain, Protocol, Socket, Type};
use std::net::{SocketAddr, TcpListener};
use twinsite_model::spec::Scheme;

/// Connections that the kernel completes ahead of a core.
pub(crate) const BACKLOG: i32 = 1_024;

/// Listeners on the node's own addresses, a set for each core: the kernel spreads connections over them.
pub(crate) fn listeners(
    own: &[(Scheme, SocketAddr)],
    cores: usize,
) -> Result<Vec<Vec<(Scheme, TcpListener)>>, ProxyError> {
    // Alone first: with `SO_REUSEPORT` from the start, an address that another process of ours holds would be shared.
    for (_, address) in own {
        drop(listener(*address, false)?);
    }
    let of_core = |_| own.iter().map(|(scheme, address)| Ok((*scheme, listener(*address, true)?))).collect();
    (0..cores).map(of_core).collect()
}

pub(crate) fn listener(address: SocketAddr, shared: bool) -> Result<TcpListener, ProxyError> {
    let open = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(shared)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        Ok(socket.into())
    };
    open().map_err(|source| ProxyError::Bind { address, source })
}
