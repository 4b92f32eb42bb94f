//! One client connection, from its first byte to its end.

use crate::admission::Admission;
use crate::client_io::{ClientIo, Waiting};
use crate::context::{Context, Core, Place};
use crate::forward::answer;
use crate::goodbye::say_goodbye;
use crate::greeting::{Greeted, greet};
use crate::group::{Closing, Group, LAST_BYTES, Phase, cut_off, is_closed};
use crate::headers;
use crate::http2::{self, Guarded, PatientlyOnThisCore, answer_seated};
use crate::seldom::seldom;
use http::HeaderValue;
use hyper::server::conn::{http1, http2 as hyper_http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout};
use twinsite_model::spec::Scheme;

/// Idle timeout while the node is nearly full.
const IDLE_WHEN_CROWDED: Duration = Duration::from_secs(1);

/// Serves a connection until it ends or becomes a tunnel.
pub(crate) async fn serve(
    core: Rc<Core>,
    stream: TcpStream,
    scheme: Scheme,
    group: Arc<Group>,
    place: Place,
) {
    if place.seat.is_to_say_goodbye() {
        say_goodbye(stream, group).await;
        return;
    }
    let place = Rc::new(place);
    // The socket is closed when this returns, so that an open socket never counts as closed.
    converse(core, stream, scheme, group, &place).await;
    drop(place);
}

async fn converse(core: Rc<Core>, stream: TcpStream, scheme: Scheme, group: Arc<Group>, place: &Rc<Place>) {
    let (Ok(peer), Ok(local)) = (stream.peer_addr(), stream.local_addr()) else { return };
    drop(stream.set_nodelay(true)); // affects only latency
    let table = core.table();
    let (limits, stall_min) = (table.limits.clone(), table.silence_min);
    drop(table); // a connection must not keep an old table alive
    let (head_timeout, idle_timeout) = (limits.head_timeout.0, limits.keep_alive_timeout.0);
    let io = ClientIo::new(stream, Arc::clone(&group), head_timeout, idle_timeout, stall_min);
    let waiting = Arc::clone(&io.waiting);
    let mut phases = group.phases();
    phases.mark_changed(); // also see a phase that was set before subscribing
    let tls = (scheme == Scheme::Https).then_some(&*core.tls);
    // Boxed, so that the handshake state is not kept for the life of the connection.
    let greeting = Box::pin(greet(io, peer, &limits.proxy_protocol_from, tls));
    let greeted = tokio::select! {
        biased;
        greeted = timeout(head_timeout, greeting) => greeted,
        () = is_closed(&mut phases) => return,
    };
    let Greeted { edge, client, is_http2 } = match greeted {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(error)) => {
            tracing::debug!(%peer, %error, "connection closed before HTTP began");
            return;
        }
        Err(_too_late) => return,
    };
    phases.mark_changed();
    let token = group.authority.as_ref().map(|authority| authority.token().to_string());
    let context = Rc::new(Context {
        client,
        address: headers::address(client.ip().to_canonical()),
        port: local.port(),
        scheme,
        group: Arc::clone(&group),
        token_header: token.and_then(|token| HeaderValue::from_str(&token).ok()),
        waiting: Arc::clone(&waiting),
        place: Rc::clone(place),
    });
    let admission = Arc::clone(&core.admission);
    if is_http2 {
        // The request starts only in the task of its stream, which has its own timeout.
        let service =
            service_fn(move |request| answer_seated(Rc::clone(&core), Rc::clone(&context), request));
        waiting.set_framed();
        let connection = hyper_http2::Builder::new(PatientlyOnThisCore)
            .timer(TokioTimer::new())
            .max_concurrent_streams(http2::STREAMS_MAX)
            .max_pending_accept_reset_streams(http2::RESETS_MAX)
            .max_header_list_size(limits.head_bytes_max)
            .keep_alive_interval(http2::PING_EVERY)
            .keep_alive_timeout(http2::PONG_WITHIN)
            .serve_connection(TokioIo::new(Guarded::new(edge)), service);
        drive(
            connection,
            hyper_http2::Connection::graceful_shutdown,
            Leaves::WhenDraining,
            &waiting,
            &admission,
            &mut phases,
        )
        .await;
    } else {
        let service = service_fn(move |request| answer(&core, &context, request));
        let connection = http1::Builder::new()
            // The watchdog distinguishes a slow head from an idle connection, and needs no timer per request.
            .header_read_timeout(None)
            .max_buf_size((limits.head_bytes_max as usize).max(8 * 1024))
            .serve_connection(TokioIo::new(edge), service)
            .with_upgrades();
        drive(
            connection,
            http1::UpgradeableConnection::graceful_shutdown,
            Leaves::WhenClosed,
            &waiting,
            &admission,
            &mut phases,
        )
        .await;
    }
}

/// When a connection is shut down gracefully.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leaves {
    /// As soon as its group drains. HTTP/2's GOAWAY cannot race with a request (RFC 9113 section 6.8).
    WhenDraining,
    /// Only when its group closes. During a drain, each response asks the client to reconnect. An idle
    /// connection stays open, because closing it could race with a request in transit.
    WhenClosed,
}

/// An event other than traffic on the connection.
enum Event {
    Phase(Phase),
    /// The timeouts are due to be checked.
    Look,
}

/// Drives a connection until it ends, its group closes, or it times out. `leave` starts a graceful shutdown.
async fn drive<C: Future>(
    connection: C,
    leave: impl Fn(Pin<&mut C>),
    leaves: Leaves,
    waiting: &Waiting,
    admission: &Admission,
    phases: &mut watch::Receiver<Phase>,
) {
    tokio::pin!(connection);
    loop {
        let event = {
            let event = pin!(async {
                tokio::select! {
                    biased;
                    Ok(()) = phases.changed() => Event::Phase(*phases.borrow_and_update()),
                    () = sleep_until(waiting.look_at()) => Event::Look,
                }
            });
            tokio::select! {
                biased;
                _ = connection.as_mut() => break, // the client already knows of any error
                event = seldom(event) => event,
            }
        };
        match event {
            Event::Phase(Phase::Open) => {}
            Event::Phase(Phase::Draining(_)) => {
                if leaves == Leaves::WhenDraining {
                    leave(connection.as_mut());
                }
            }
            Event::Phase(Phase::Closed(Closing::Planned)) => {
                // Let a new connection send its first request. hyper would close it immediately.
                if leaves == Leaves::WhenDraining || waiting.is_idle() {
                    leave(connection.as_mut());
                }
                say_last_bytes(connection.as_mut(), phases).await;
                break;
            }
            Event::Phase(Phase::Closed(Closing::Involuntary)) => break,
            Event::Look => {
                // When the node is nearly full, close idle connections to make room for new clients.
                if waiting.is_over() || (admission.is_crowded() && waiting.is_idle_for(IDLE_WHEN_CROWDED)) {
                    if leaves == Leaves::WhenDraining {
                        leave(connection.as_mut());
                        say_last_bytes(connection.as_mut(), phases).await;
                    }
                    break;
                }
            }
        }
    }
}

/// Gives a connection a short time to end gracefully, unless it is cut off first.
async fn say_last_bytes<C: Future>(connection: Pin<&mut C>, phases: &mut watch::Receiver<Phase>) {
    tokio::select! {
        biased;
        _ = timeout(LAST_BYTES, connection) => {}
        () = cut_off(phases) => {}
    }
}
