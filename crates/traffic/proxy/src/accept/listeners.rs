//! Binds the node's own addresses, with one socket for each core.

use crate::error::ProxyError;
use socket2::{Domain, Protocol, Socket, Type};
use std::net::{SocketAddr, TcpListener};
use twinsite_model::spec::Scheme;

/// Length of the accept queue of each listener.
pub(crate) const BACKLOG: i32 = 1_024;

/// Binds one set of listeners per core on the node's own addresses. The kernel spreads connections over them.
pub(crate) fn listeners(
    own: &[(Scheme, SocketAddr)],
    cores: usize,
) -> Result<Vec<Vec<(Scheme, TcpListener)>>, ProxyError> {
    // Bind exclusively first. With `SO_REUSEPORT` from the start, an address held by another twinsite process
    // would be shared.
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
