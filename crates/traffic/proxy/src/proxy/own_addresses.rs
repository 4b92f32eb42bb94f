//! Opens and closes the listeners at the node's own addresses.

use super::Proxy;
use super::floating::CLOSE_TIMEOUT;
use crate::accept::listeners::listeners;
use crate::error::ProxyError;
use crate::runtime::worker::NewListener;
use socket2::SockRef;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use twinsite_model::spec::Scheme;

/// An interface index that does not exist, because the kernel counts up from one.
const NO_INTERFACE: Option<NonZeroU32> = NonZeroU32::new(i32::MAX.unsigned_abs());
/// Time for TCP handshakes in progress to complete. A more distant client fails to connect and
/// retries.
const HANDSHAKE_WAIT: Duration = Duration::from_millis(2);

/// The node's own addresses, which are all but the floating IPs.
pub(super) struct OwnAddresses {
    open: Vec<OwnAddress>,
    /// Passes a listener to each core. It is empty after the shutdown has begun.
    cores: Vec<mpsc::UnboundedSender<NewListener>>,
}

/// An address with one listener on each core.
struct OwnAddress {
    place: (Scheme, SocketAddr),
    /// Duplicates of the cores' listeners, to make all of them refuse new connections together.
    duplicates: Vec<TcpListener>,
    /// Cancelled to close the listeners. Accepted connections continue.
    stop: CancellationToken,
    /// The listeners that are still open.
    listeners: TaskTracker,
}

impl OwnAddresses {
    pub(super) const fn new(cores: Vec<mpsc::UnboundedSender<NewListener>>) -> Self {
        Self {
            open: Vec::new(),
            cores,
        }
    }

    /// Opens each address that is not open yet. Returns the first error, after it has tried all.
    pub(super) fn open_all(
        &mut self,
        http: &[SocketAddr],
        https: &[SocketAddr],
    ) -> Result<(), ProxyError> {
        let mut result = Ok(());
        for place in places(http, https) {
            let is_open = self.open.iter().any(|it| it.place == place);
            if !is_open && !self.cores.is_empty() {
                result = result.and(self.open_one(place));
            }
        }
        result
    }

    fn open_one(&mut self, place: (Scheme, SocketAddr)) -> Result<(), ProxyError> {
        let (scheme, address) = place;
        let sockets = listeners(address, self.cores.len())?;
        let duplicates = sockets.iter().map(TcpListener::try_clone);
        let own = OwnAddress {
            place,
            duplicates: duplicates.collect::<Result<_, _>>()?,
            stop: CancellationToken::new(),
            listeners: TaskTracker::new(),
        };

        for (core, socket) in self.cores.iter().zip(sockets) {
            // A core ends only with the process.
            let _ended = core.send(NewListener {
                scheme,
                socket,
                stop: own.stop.clone(),
                open: own.listeners.token(),
            });
        }
        self.open.push(own);
        Ok(())
    }
}

fn places(http: &[SocketAddr], https: &[SocketAddr]) -> Vec<(Scheme, SocketAddr)> {
    let http = http.iter().map(|at| (Scheme::Http, *at));
    let https = https.iter().map(|at| (Scheme::Https, *at));
    http.chain(https).collect()
}

impl Proxy {
    /// Listens at these own addresses, and at no others. Open connections stay. After an error,
    /// all other addresses are in force, and a further call tries again.
    pub async fn listen_at(
        &self,
        http: &[SocketAddr],
        https: &[SocketAddr],
    ) -> Result<(), ProxyError> {
        let wanted = places(http, https);
        let is_removed = |own: &mut OwnAddress| !wanted.contains(&own.place);
        let removed = {
            let mut addresses = self.inner.own_addresses.lock();
            addresses.open.extract_if(.., is_removed).collect()
        };

        // A new address may need the port of a removed one.
        close(removed).await;
        self.inner.own_addresses.lock().open_all(http, https)
    }

    /// Closes all own addresses for good.
    pub(super) async fn stop_accepting(&self) {
        let all = std::mem::replace(
            &mut *self.inner.own_addresses.lock(),
            OwnAddresses::new(Vec::new()),
        );
        close(all.open).await;
    }
}

/// Closes the listeners, and waits until they have accepted their queued connections.
async fn close(mut addresses: Vec<OwnAddress>) {
    if addresses.is_empty() {
        return;
    }

    for address in &mut addresses {
        address.duplicates.drain(..).for_each(refuse);
    }
    tokio::time::sleep(HANDSHAKE_WAIT).await;

    for address in &addresses {
        address.stop.cancel();
        address.listeners.close();
    }
    let all_closed = async {
        for address in &addresses {
            address.listeners.wait().await;
        }
    };
    let _slow = timeout(CLOSE_TIMEOUT, all_closed).await;
}

/// Makes the kernel refuse new connections at a listener. Queued connections can still be accepted,
/// whereas closing the listener would reset them.
///
/// The listener is bound to a non-existent interface, so a SYN matches none (`compute_score` in
/// `net/ipv4/inet_hashtables.c`). All cores' listeners must change together, because the kernel
/// picks one listener of an address before it checks the interface.
fn refuse(duplicate: TcpListener) {
    if let Err(error) = SockRef::from(&duplicate).bind_device_by_index_v4(NO_INTERFACE) {
        // Before Linux 5.7 this needs CAP_NET_RAW. Without it, only connections in the next
        // microseconds are reset.
        tracing::debug!(
            %error,
            "cannot make the listener refuse connections before it closes"
        );
    }
    drop(duplicate);
}
