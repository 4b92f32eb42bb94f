//! The listener of one socket address: a task that passes every connection to a handler.

use crate::netlink::handshakes::finish_handshakes;
use crate::provider::{AddressProviderError, ConnectionAcceptor};
use rustix::net::{SocketFlags, acceptfrom_with};
use socket2::{Domain, SockFilter, SockRef, Socket, Type};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroU32;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Length of the accept queue, which `net.core.somaxconn` limits. After a failover all clients come
/// together.
const BACKLOG: u32 = 16_384;
/// Connections that are accepted before other tasks get their turn. On a busy thread, a turn comes
/// only every few milliseconds.
const ACCEPT_BATCH_MAX: u32 = 256;
/// An interface index that is never in use, because the kernel counts up from one.
const NO_INTERFACE: Option<NonZeroU32> = NonZeroU32::new(i32::MAX.unsigned_abs());
/// Time for the kernel to finish a packet that has already found the listener.
const PACKET_TIMEOUT: Duration = Duration::from_millis(2);
/// Longest wait for the handshakes of a closing listener. It stays far below the shortest lease,
/// because the caller may also hold the address.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(50);
/// Socket filter that drops the first packet of a connection, so that handshakes in progress still
/// finish. It reads the TCP flags; a filter's data begins at the TCP header (`tcp_filter` in
/// `net/ipv4/tcp_ipv4.c`).
const NO_NEW_CONNECTIONS: [SockFilter; 5] = {
    const FLAGS_AT: u32 = 13;
    const SYN: u32 = 0x02;
    const ACK: u32 = 0x10;
    [
        SockFilter::new(0x30, 0, 0, FLAGS_AT),  // ldb [13]
        SockFilter::new(0x54, 0, 0, SYN | ACK), // and #(SYN|ACK)
        SockFilter::new(0x15, 0, 1, SYN),       // jeq #SYN, next, skip one
        SockFilter::new(0x06, 0, 0, 0),         // ret #0: dropped
        SockFilter::new(0x06, 0, 0, u32::MAX),  // ret: accept the whole packet
    ]
};
/// Pause after `accept` fails for lack of descriptors or memory.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(20);
/// Minimum interval between warnings about that failure.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A listening socket, and the handler of its connections.
struct Listener {
    socket: AsyncFd<TcpListener>,
    /// The local address of the socket and of all its connections.
    local: SocketAddr,
    acceptor: Arc<dyn ConnectionAcceptor>,
}

/// A listener and its task.
pub(crate) struct ActiveListener {
    address: SocketAddr,
    listener: Arc<Listener>,
    runtime: Handle,
    task: JoinHandle<Option<()>>,
    stop: DropGuard,
}

impl ActiveListener {
    /// Listens, and passes connections to `acceptor`. Accepts on its runtime or else on `runtime`,
    /// to keep load off the caller's runtime, which holds the address.
    pub(crate) fn start(
        address: SocketAddr,
        acceptor: Arc<dyn ConnectionAcceptor>,
        runtime: &Handle,
    ) -> Result<Self, AddressProviderError> {
        let runtime = acceptor.runtime().unwrap_or_else(|| runtime.clone());
        let _entered = runtime.enter();
        let listener =
            Listener::bind(address, acceptor).map_err(|error| AddressProviderError::Refused {
                address,
                why: error.to_string(),
            })?;
        let stop = CancellationToken::new();
        let listener = Arc::new(listener);
        let task = runtime.spawn(
            stop.clone()
                .run_until_cancelled_owned(Arc::clone(&listener).accept()),
        );

        Ok(Self {
            address,
            listener,
            runtime: runtime.clone(),
            task,
            stop: stop.drop_guard(),
        })
    }

    /// The address that was requested for the listener.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether the socket is listening and the accept task is running.
    pub(crate) fn is_listening(&self) -> bool {
        !self.task.is_finished()
            && SockRef::from(&self.listener.socket)
                .is_listener()
                .unwrap_or(false)
    }

    /// Closes the listener without resetting queued connections.
    ///
    /// Closing a listener resets the connections in its queue, so new ones are refused first. The
    /// socket is bound to a nonexistent interface, so the kernel finds no listener for a SYN
    /// (`compute_score` in `net/ipv4/inet_hashtables.c`). Running handshakes can still finish.
    /// Then the queue is drained with direct `accept` calls, because the runtime may not know of
    /// those connections yet.
    pub(crate) async fn stop(self) {
        if let Err(error) =
            SockRef::from(&self.listener.socket).bind_device_by_index_v4(NO_INTERFACE)
        {
            // Needs CAP_NET_RAW before Linux 5.7. Only clients that connect in the next
            // microseconds are reset.
            tracing::debug!(%error, "listener cannot refuse new connections before closing");
        }

        tokio::time::sleep(PACKET_TIMEOUT).await;
        finish_handshakes(self.listener.local, HANDSHAKE_TIMEOUT, &self.runtime).await;
        drop(self.drain_queue().await);
    }

    /// Drops new SYNs instead of refusing them, like a blocked host. The client's kernel retries a
    /// second later, and reaches the new owner.
    pub(crate) fn ignore_new_clients(&self) {
        if let Err(error) = SockRef::from(&self.listener.socket).attach_filter(&NO_NEW_CONNECTIONS)
        {
            tracing::debug!(%error, "listener cannot drop new connections");
        }
    }

    /// Stops accepting. Call [`Self::ignore_new_clients`] first.
    pub(crate) async fn deactivate(self) -> InactiveListener {
        tokio::time::sleep(PACKET_TIMEOUT).await;
        InactiveListener(self.drain_queue().await)
    }

    async fn drain_queue(self) -> Arc<Listener> {
        drop(self.stop);
        drop(self.task.await); // the task never panics and is never aborted
        drop(self.listener.accept_queued(BACKLOG)); // it ends with an empty queue
        self.listener
    }
}

/// A listener that ignores new connections until it is dropped.
pub(crate) struct InactiveListener(
    #[expect(dead_code, reason = "only keeps the socket open")] Arc<Listener>,
);

impl Listener {
    fn bind(address: SocketAddr, acceptor: Arc<dyn ConnectionAcceptor>) -> io::Result<Self> {
        let socket = Socket::new(
            Domain::for_address(address),
            Type::STREAM.nonblocking(),
            None,
        )?;

        // An earlier holder's connections in TIME_WAIT must not prevent the bind.
        socket.set_reuse_address(true)?;
        acceptor.configure(socket.as_fd())?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG.cast_signed())?;

        #[allow(
            deprecated,
            reason = "it is sound for a socket that owns its descriptor, \
                      and its successor is unsafe"
        )]
        let socket = AsyncFd::with_interest(TcpListener::from(socket), Interest::READABLE)?;
        Ok(Self {
            local: socket.get_ref().local_addr()?,
            socket,
            acceptor,
        })
    }

    /// Accepts until the runtime ends.
    async fn accept(self: Arc<Self>) {
        let mut warned: Option<Instant> = None;
        while let Ok(mut ready) = self.socket.readable().await {
            match self.accept_queued(ACCEPT_BATCH_MAX) {
                Ok(()) => tokio::task::yield_now().await,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                // Running out of descriptors must not make this loop spin.
                Err(error) => {
                    metrics::counter!("twinsite_accept_failures_total", "at" => "floating_ip")
                        .increment(1);
                    if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                        warned = Some(Instant::now());
                        tracing::warn!(
                            %error,
                            "cannot accept on a floating IP; if too many files are open, raise \
                             LimitNOFILE of the node's unit"
                        );
                    }
                    tokio::time::sleep(EXHAUSTED_PAUSE).await;
                }
            }
        }
    }

    /// Accepts up to `limit` connections. tokio's listener would register each socket, only to
    /// remove it again.
    fn accept_queued(&self, limit: u32) -> io::Result<()> {
        for _ in 0..limit {
            match acceptfrom_with(&self.socket, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC) {
                Ok((stream, client)) => {
                    if let Some(client) = client.and_then(|client| client.try_into().ok()) {
                        self.acceptor.accept(stream.into(), client, self.local);
                    }
                }
                // A client that left the queue is harmless.
                Err(error) if is_client_error(&error.into()) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

fn is_client_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;
    use tokio::sync::mpsc;
    use tokio::time::timeout;
    use twinsite_test_support::passed_in_own_process;

    struct ChannelAcceptor(mpsc::UnboundedSender<TcpStream>);

    impl ConnectionAcceptor for ChannelAcceptor {
        fn accept(&self, stream: TcpStream, _: SocketAddr, _: SocketAddr) {
            self.0.send(stream).unwrap();
        }
    }

    fn start(address: SocketAddr) -> (ActiveListener, mpsc::UnboundedReceiver<TcpStream>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (
            ActiveListener::start(
                address,
                Arc::new(ChannelAcceptor(sender)),
                &Handle::current(),
            )
            .unwrap(),
            receiver,
        )
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_client_between_two_holders_reaches_the_next_one() {
        if !rustix::process::geteuid().is_root() {
            return twinsite_test_support::skip("some kernels let only root filter a TCP socket");
        }
        if passed_in_own_process() {
            return;
        }
        let (first, mut served) = start("127.44.6.1:0".parse().unwrap());
        let address = first.listener.local;
        tokio::net::TcpStream::connect(address).await.unwrap();
        first.ignore_new_clients();
        let deaf = first.deactivate().await;
        assert!(served.recv().await.is_some(), "earlier clients are served");

        let mut late = tokio::spawn(tokio::net::TcpStream::connect(address));
        let early = timeout(Duration::from_millis(200), &mut late).await;
        assert!(early.is_err(), "it gets no response: {early:?}");
        drop(deaf);
        let (_next, mut served) = start(address);
        late.await.unwrap().unwrap();
        assert!(served.recv().await.is_some());
    }

    #[test]
    #[ignore = "needs root"]
    fn aborting_a_listener_resets_its_queue_and_spares_other_ports() {
        if !rustix::process::geteuid().is_root() {
            return twinsite_test_support::skip("only root can destroy sockets");
        }

        let listeners = [(); 2].map(|()| TcpListener::bind("127.44.6.3:0").unwrap());
        let [dead, other] = listeners
            .each_ref()
            .map(|listener| listener.local_addr().unwrap());
        let queued = TcpStream::connect(dead).unwrap();
        queued
            .set_read_timeout(Some(Duration::from_secs(30)))
            .unwrap();

        assert_eq!(crate::abort_listeners(&[dead]).unwrap(), 1);
        assert_eq!(
            queued.peek(&mut [0]).unwrap_err().kind(),
            io::ErrorKind::ConnectionReset
        );
        assert_eq!(
            [dead, other].map(|address| TcpStream::connect(address).is_ok()),
            [false, true]
        );
    }

    /// Only the waits advance the paused clock.
    #[tokio::test(start_paused = true)]
    async fn a_handshake_that_finishes_during_the_stop_is_served() {
        if passed_in_own_process() {
            return;
        }
        let (only, mut served) = start("127.44.6.6:0".parse().unwrap());

        // Without quick acknowledgements, the handshake's last packet waits for the first data.
        let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        client.set_tcp_quickack(false).unwrap();
        client.connect(&only.listener.local.into()).unwrap();
        let late_request = async {
            tokio::time::sleep(HANDSHAKE_TIMEOUT / 2).await;
            client.send(b"request").unwrap();
        };

        tokio::join!(only.stop(), late_request);
        assert!(served.try_recv().is_ok());
    }

    #[tokio::test]
    async fn a_client_is_refused_after_stop() {
        if passed_in_own_process() {
            return;
        }
        let (only, _served) = start("127.44.6.2:0".parse().unwrap());
        let address = only.listener.local;
        only.stop().await;
        let error = tokio::net::TcpStream::connect(address).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
