//! Lets TCP handshakes finish before their address leaves, or their listener closes.
//!
//! A client with a SYN-ACK believes that it is connected, and the next owner would reset it. New
//! clients get no answer during the wait, but they retry by themselves.

use super::inspect::open_connections::handshake_ages;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

/// The longest round trip that is awaited. An older handshake may be a port scan, which never
/// finishes.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until an address has no recent handshake, for at most `limit`. The port 0 stands for all
/// ports. It reads the kernel's list on `runtime`.
pub(crate) async fn finish_handshakes(address: SocketAddr, limit: Duration, runtime: &Handle) {
    let finished = async {
        while let Ok(Ok(ages)) = runtime
            .spawn_blocking(move || handshake_ages(address))
            .await
            && ages.iter().any(|age| *age < ROUND_TRIP_MAX)
        {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _late = timeout(limit.min(ROUND_TRIP_MAX), finished).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use socket2::{Domain, SockFilter, Socket, Type};
    use std::net::TcpListener;
    use tokio::time::Instant;

    /// Only the waits advance the paused clock.
    #[tokio::test(start_paused = true)]
    #[ignore = "needs root"]
    async fn a_handshake_delays_only_its_own_address_and_only_briefly() {
        if !rustix::process::geteuid().is_root() {
            return twinsite_test_support::skip("some kernels let only root filter a TCP socket");
        }

        let delay = async |address, limit| {
            let began = Instant::now();
            finish_handshakes(address, limit, &Handle::current()).await;
            began.elapsed()
        };
        let listener = TcpListener::bind("127.44.6.4:0").unwrap();
        let server = listener.local_addr().unwrap();

        // A stall of the machine may age a handshake before it is read.
        let mut delays = Vec::new();
        for _ in 0..10 {
            let scanner = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None).unwrap();
            scanner
                .attach_filter(&[SockFilter::new(0x06, 0, 0, 0)])
                .unwrap(); // drops the SYN-ACK
            scanner.connect(&server.into()).unwrap_err();
            delays.push(delay(server, 2 * POLL_INTERVAL).await);
        }

        assert_eq!(delays.iter().max(), Some(&(2 * POLL_INTERVAL)));
        assert_eq!(
            delay(([127, 44, 6, 5], 0).into(), ROUND_TRIP_MAX).await,
            Duration::ZERO
        );
        std::thread::sleep(2 * ROUND_TRIP_MAX);
        assert_eq!(delay(server, ROUND_TRIP_MAX).await, Duration::ZERO);
    }
}
