//! The sockets of an exiting node. The kernel closes them one by one, and then needs tens of
//! milliseconds for its devices.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use twinsite_floating_ip::{abort_listeners, open_connections};

/// Time in which an exit closes a client's and an upstream's socket.
const CLOSE_TIME: Duration = Duration::from_micros(20);

/// Closes the listeners. The exit closes them last, and until then they would accept clients that
/// never get a response.
pub(super) async fn refuse_clients(listeners: Arc<[SocketAddr]>) {
    if let Ok(Err(error)) = spawn_blocking(move || abort_listeners(&listeners)).await {
        tracing::debug!(%error, "closing the listeners of an exiting node failed");
    }
}

/// Waits until no connection of these listeners is open. Kept connections do not count, because
/// they use a relay.
pub(super) async fn connections_closed(listeners: Arc<[SocketAddr]>) -> io::Result<()> {
    loop {
        let addresses = listeners.iter().map(SocketAddr::ip).collect();
        let open = spawn_blocking(move || open_connections(&addresses)).await??;
        match open
            .iter()
            .filter(|it| listeners.contains(&it.local) && !it.is_bound)
            .count()
        {
            0 => return Ok(()),
            count => {
                tokio::time::sleep(CLOSE_TIME * u32::try_from(count).unwrap_or(u32::MAX)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Shutdown, TcpListener, TcpStream};
    use tokio::time::timeout;

    #[tokio::test]
    async fn only_an_open_connection_of_the_node_delays_the_release() {
        let [(own, _client), _other_program] = [(); 2].map(|()| {
            let listener = TcpListener::bind("127.44.6.4:0").unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (listener.accept().unwrap().0, client)
        });
        let mut closed = std::pin::pin!(connections_closed([own.local_addr().unwrap()].into()));
        assert!(
            timeout(Duration::from_millis(200), &mut closed)
                .await
                .is_err(),
            "its client still waits"
        );

        own.shutdown(Shutdown::Write).unwrap();
        timeout(Duration::from_mins(1), closed)
            .await
            .unwrap()
            .unwrap();
    }
}
