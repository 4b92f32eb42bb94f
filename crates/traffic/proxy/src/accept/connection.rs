//! One client connection, from its first byte to its end.

use super::admission::Admission;
use super::client_body::ClientBody;
use super::client_io::ClientIo;
use super::client_socket::FloatingSocket;
use super::fair_share::ClientKey;
use super::group::{CLOSE_GRACE_PERIOD, CloseMode, Group, Phase, cut_off, is_closed};
use super::handshake::{NegotiatedConnection, Protocol, handshake};
use super::http1_client_io::Http1ClientIo;
use super::http2::Http2Server;
use super::listeners::{Endpoints, watch_http2_client};
use super::port_role::PortRole;
use super::{rejections, short_keep_alive};
use crate::balance::hash_cache::HashCache;
use crate::exchange::address_text::AddressText;
use crate::observe::guards::Guard;
use crate::respond::overload_response::send_overload_response;
use crate::route::forward::answer;
use crate::runtime::context::{ConnectionGuard, Context, Core};
use crate::runtime::poll_on_wake::poll_on_wake;
use crate::tunnel::tcp;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout};

/// Idle timeout while the node is nearly full.
const NEARLY_FULL_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts the task of a connection.
pub(crate) fn spawn(
    core: Rc<Core>,
    stream: TcpStream,
    ends: Endpoints,
    role: PortRole,
    group: Arc<Group>,
    guard: ConnectionGuard,
) {
    // The future is large, and tokio would copy it several times.
    let served = Box::pin(serve(core, stream, ends, role, group, guard));
    tokio::task::spawn_local(served);
}

/// Serves a connection until it ends or becomes a tunnel.
async fn serve(
    core: Rc<Core>,
    stream: TcpStream,
    ends: Endpoints,
    role: PortRole,
    group: Arc<Group>,
    guard: ConnectionGuard,
) {
    if guard.permit.is_for_rejection() {
        send_overload_response(stream, group).await;
        return;
    }
    let guard = Rc::new(guard);
    // The socket is closed when this returns, so that an open socket never counts as closed.
    serve_admitted(core, stream, ends, role, group, &guard).await;
    drop(guard);
}

/// Runs the handshake, and then the protocol that it has chosen: HTTP/1.1, HTTP/2 or a TCP route.
///
/// The handshake covers a load balancer's PROXY header and TLS, and must end within `head_timeout`.
/// `guard` holds the permit. It is shared, because after an upgrade the connection outlives this
/// function as a tunnel.
async fn serve_admitted(
    core: Rc<Core>,
    stream: TcpStream,
    ends @ Endpoints {
        client: peer,
        server: local,
    }: Endpoints,
    role: PortRole,
    group: Arc<Group>,
    guard: &Rc<ConnectionGuard>,
) {
    let table = core.table();
    let limits = table.limits.clone();

    // A request's route sets the timeout for a client that stops reading. No route is known yet, so
    // the connection checks its timeouts often enough for the shortest one.
    let stall_min = table.body_idle_timeout_min;
    let lease = group.lease.as_ref();
    let is_short = lease.is_some_and(|lease| table.short_keep_alive.contains(lease.ip()));
    drop(table); // a connection must not keep an old table alive

    let head_timeout = limits.head_timeout.0;
    let idle_timeout = limits.keep_alive_timeout.0;
    let io = ClientIo::new(
        stream,
        Arc::clone(&group),
        head_timeout,
        idle_timeout,
        stall_min,
    );

    // A planned move of a floating IP keeps its connections alive through the next owner. For that,
    // the group must know each socket.
    if group.lease.is_some() {
        group.register(FloatingSocket {
            socket: io.socket.clone(),
            client: peer,
            server: local,
        });
    }

    let timeouts = Rc::clone(&io.timeouts);
    let socket = io.socket.clone();
    let mut phases = group.phases();
    let deadline = timeouts.first_deadline();

    let negotiation = handshake(&core, io, ends, role, &limits.proxy_protocol_from, deadline);
    let negotiated = tokio::select! {
        biased;
        negotiated = negotiation => negotiated,
        expired = timeouts.expiry() => return expired.record(Some(peer.ip())),
        () = is_closed(&mut phases) => return,
        () = guard.permit.share.revoked() => return Guard::Evicted.record(Some(peer.ip())),
    };

    let NegotiatedConnection {
        stream,
        client,
        protocol,
    } = match negotiated {
        Ok(negotiated) => negotiated,
        Err(error) => {
            tracing::debug!(%peer, %error, "connection closed before its protocol began");
            return;
        }
    };

    // `drive` must also see a phase that was set before now.
    if group.is_leaving() {
        phases.mark_changed();
    }

    // The limits on connections and on memory apply per client. The permit was taken for the peer,
    // so it changes hands if a load balancer's PROXY header has named another client.
    if client != peer {
        guard.permit.share.assign(ClientKey::of(client.ip()));
    }
    timeouts
        .memory
        .assign(&core.admission, ClientKey::of(client.ip()), &limits);

    let context = Rc::new(Context {
        client,
        address: AddressText::of(client.ip().to_canonical()),
        port: local.port(),
        local_ip: local.ip(),
        scheme: role.scheme(),
        group: Arc::clone(&group),
        timeouts: Rc::clone(&timeouts),
        guard: Rc::clone(guard),
        login: RefCell::default(),
        hash_cache: HashCache::default(),
        pending_tunnel: Cell::default(),
    });

    if let Protocol::Tcp(route) = protocol {
        return Box::pin(tcp::serve(core, &context, stream, &route)).await;
    }

    let admission = Arc::clone(&core.admission);
    if matches!(protocol, Protocol::Http2) {
        // With HTTP/2, incoming bytes need not begin a request, so they start no head timeout.
        timeouts.set_framed();
        socket.with_socket(|socket| watch_http2_client(socket));

        let mut server = Http2Server::new(core, Rc::clone(&context), stream, limits.head_bytes_max);
        drive(
            &mut server,
            Http2Server::graceful_shutdown,
            ShutdownPolicy::of_http2(is_short),
            &context,
            &admission,
            &mut phases,
        )
        .await;
    } else {
        let service = service_fn(|request: Request<Incoming>| {
            answer(&core, &context, request.map(ClientBody::Http1))
        });

        // The buffer bounds the request head. hyper accepts no size below 8 KiB.
        let buffer_bytes = (limits.head_bytes_max as usize).max(8 * 1024);
        let io = Http1ClientIo::new(stream, Rc::clone(&timeouts), buffer_bytes);
        let mut connection = http1::Builder::new()
            // `drive` enforces the head timeout instead of hyper. It tells a slow head from an idle
            // connection, and needs no timer per request.
            .header_read_timeout(None)
            .max_buf_size(buffer_bytes)
            .serve_connection(TokioIo::new(io), service);

        let ended = drive(
            &mut connection,
            http1::Connection::graceful_shutdown,
            ShutdownPolicy::WhenClosed,
            &context,
            &admission,
            &mut phases,
        )
        .await;

        match (ended, context.pending_tunnel.take()) {
            // hyper ends after a 101 response, and leaves the stream open.
            (Some(Ok(())), Some(tunnel)) => {
                let http1::Parts { io, read_buf, .. } = connection.into_parts();
                tunnel.start(io.into_inner().into_parts(read_buf));
            }
            // A request that hyper cannot parse never reaches `answer`, so it is counted and logged
            // here.
            (Some(Err(error)), _) => rejections::record_http1(&core, &context, &error),
            _ => {}
        }
    }
}

/// When a connection is shut down gracefully.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShutdownPolicy {
    /// As soon as its group drains. HTTP/2's GOAWAY cannot race with a request (RFC 9113 section
    /// 6.8).
    WhenDraining,
    /// When its group drains, or at the end of the [short keep-alive](short_keep_alive).
    AlsoWhenUnused,
    /// Only when its group closes. During a drain, each response asks the client to reconnect. An
    /// idle connection stays open, because closing it could race with a request in transit.
    WhenClosed,
}

impl ShutdownPolicy {
    const fn of_http2(has_short_keep_alive: bool) -> Self {
        if has_short_keep_alive {
            Self::AlsoWhenUnused
        } else {
            Self::WhenDraining
        }
    }
}

/// An event other than traffic on the connection.
enum Event {
    Phase(Phase),
    /// The timeouts are due to be checked.
    Timer,
    /// The short keep-alive has ended.
    Unused,
    /// The connection must give way to another client, or its client holds too much memory.
    Revoked,
}

/// Drives a connection until it ends, its group closes, or it times out. `shut_down` starts a
/// graceful shutdown. Returns the connection's result, or `None` if this node ended it.
///
/// `context.timeouts` follows the state of the connection: idle between requests, reading a head, or
/// serving a request. It expires if the client stays idle, sends its head too slowly, or stops
/// reading.
///
/// Only a change of `phases` has an effect, so the caller must mark any phase but `Open` as
/// changed.
async fn drive<C: Future + Unpin>(
    connection: &mut C,
    shut_down: impl Fn(Pin<&mut C>),
    policy: ShutdownPolicy,
    context: &Context,
    admission: &Admission,
    phases: &mut watch::Receiver<Phase>,
) -> Option<C::Output> {
    let mut connection = Pin::new(connection);
    let timeouts = &*context.timeouts;
    let permit = &context.guard.permit.share;

    // HTTP/2 announces a shutdown with GOAWAY, which loses no request and so is safe at any time.
    let sends_goaway = policy != ShutdownPolicy::WhenClosed;

    // Boxed, so that other connections do not reserve the memory of its timer.
    let mut unused = (policy == ShutdownPolicy::AlsoWhenUnused)
        .then(|| Box::pin(short_keep_alive::unused(timeouts)));

    loop {
        // Traffic wakes this task often. `poll_on_wake` polls the rare events only when one of them
        // has caused the wake-up.
        let event = {
            let event = pin!(async {
                tokio::select! {
                    biased;
                    Ok(()) = phases.changed() => Event::Phase(*phases.borrow_and_update()),
                    () = permit.revoked() => Event::Revoked,
                    () = timeouts.memory.exceeded() => Event::Revoked,
                    () = sleep_until(timeouts.next_check()) => Event::Timer,
                    Some(()) = if_present(unused.as_mut()) => Event::Unused,
                }
            });
            tokio::select! {
                biased;
                ended = connection.as_mut() => return Some(ended),
                event = poll_on_wake(event) => event,
            }
        };

        match event {
            Event::Phase(Phase::Open) => {}
            Event::Phase(Phase::Draining(_)) => {
                if sends_goaway {
                    shut_down(connection.as_mut());
                }
            }
            Event::Phase(Phase::Kept) => {
                // The connection outlives its address or its node, and must get no further request.
                // An HTTP/1.1 request that still awaits its response is left alone: that response
                // asks for the close itself, and hyper's shutdown would spoil an upgrade.
                // Once a response has begun, its head can no longer ask for the close.
                if sends_goaway || timeouts.is_idle() || timeouts.is_responding() {
                    shut_down(connection.as_mut());
                }
            }
            Event::Phase(Phase::Closed(CloseMode::Planned)) => {
                // HTTP/1.1 is shut down only between requests. A new connection does not count as
                // idle: its first request may be in transit, and hyper would close it immediately.
                if sends_goaway || timeouts.is_idle() {
                    shut_down(connection.as_mut());
                }
                return finish_gracefully(connection.as_mut(), phases).await;
            }
            // There is no grace period. A node that loses its lease may send no more bytes, and a
            // revoked connection must free its resources now.
            Event::Phase(Phase::Closed(CloseMode::Involuntary)) => break,
            Event::Revoked => {
                Guard::Evicted.record(Some(context.client.ip()));
                break;
            }
            Event::Unused => {
                unused = None;
                shut_down(connection.as_mut());
            }
            Event::Timer => {
                // When the node is nearly full, close idle connections to make room for new
                // clients.
                let must_make_room =
                    admission.is_nearly_full() && timeouts.is_idle_for(NEARLY_FULL_IDLE_TIMEOUT);
                let guard = timeouts.expired();
                if let Some(guard) = guard.or(must_make_room.then_some(Guard::Evicted)) {
                    guard.record(Some(context.client.ip()));
                    if sends_goaway {
                        shut_down(connection.as_mut());
                        finish_gracefully(connection.as_mut(), phases).await;
                    }
                    break;
                }
            }
        }
    }
    None
}

/// Awaits an optional future.
async fn if_present<F: Future>(future: Option<F>) -> Option<F::Output> {
    Some(future?.await)
}

/// Gives a connection a short time to end gracefully. An involuntary close ends the wait.
async fn finish_gracefully<C: Future>(
    connection: Pin<&mut C>,
    phases: &mut watch::Receiver<Phase>,
) -> Option<C::Output> {
    tokio::select! {
        biased;
        ended = timeout(CLOSE_GRACE_PERIOD, connection) => ended.ok(),
        () = cut_off(phases) => None,
    }
}
