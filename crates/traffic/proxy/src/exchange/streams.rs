//! Streams that may be quiet for any time: gRPC and server-sent events. TCP keep-alive detects a
//! peer that has vanished.

use http::{HeaderMap, header};
use socket2::{SockRef, TcpKeepalive};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use twinsite_connector::{HttpVersion, Socket, Stream, ends_at_target_host, tcp_connection};

/// The default of `response_timeout` and `body_idle_timeout`. Only another value applies to a quiet
/// stream.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_mins(1);
/// Silence after which a stream ends if its upstream is lost, and after which the kernel probes an
/// upstream's host.
pub(crate) const CHECK_AFTER: Duration = Duration::from_secs(5);

/// Wait after which a request watches its upstream. Most requests end sooner, and save that work.
pub(crate) const WATCH_AFTER: Duration = Duration::from_millis(500);

/// Whether the content type begins with one of these texts.
fn has_type(headers: &HeaderMap, starts: &[&str]) -> bool {
    let Some(value) = headers.get(header::CONTENT_TYPE) else {
        return false;
    };
    starts.iter().any(|start| {
        let found = value.as_bytes().get(..start.len());
        found.is_some_and(|found| found.eq_ignore_ascii_case(start.as_bytes()))
    })
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    has_type(headers, &["application/grpc"])
}

/// Whether a request is gRPC proper. gRPC-Web works over HTTP/1.1 too.
pub(crate) fn needs_http2(headers: &HeaderMap) -> bool {
    is_grpc(headers) && !has_type(headers, &["application/grpc-web"])
}

/// Whether the body of a response with these headers may be quiet.
pub(crate) fn may_be_quiet(headers: &HeaderMap) -> bool {
    has_type(headers, &["application/grpc", "text/event-stream"])
}

fn socket_of(stream: &Stream) -> &Socket {
    match stream {
        Stream::Left(socket) => socket,
        Stream::Right(tls) => tls.get_ref().0,
    }
}

pub(crate) fn tcp_socket(stream: &Stream) -> Option<&TcpStream> {
    tcp_connection(socket_of(stream))
}

/// Makes the close of a connection a reset.
pub(crate) fn reset_on_close(stream: &Stream) {
    // fails only if the socket is already broken
    drop(tcp_socket(stream).map(TcpStream::set_zero_linger));
}

/// Makes the kernel send a keep-alive each second, or returns to its default. Returns the local and
/// the remote address.
pub(crate) fn watch_closely(stream: &Stream, is_close: bool) -> Option<(SocketAddr, SocketAddr)> {
    const SECOND: Duration = Duration::from_secs(1);

    // So many may fail that the kernel closes nothing before the probes have decided.
    let (time, interval, retries) = if is_close {
        (SECOND, SECOND, 120)
    } else {
        (DEFAULT_TIMEOUT, 75 * SECOND, 9)
    };
    let socket = tcp_socket(stream).filter(|_| ends_at_target_host(socket_of(stream)))?;
    let keepalive = TcpKeepalive::new()
        .with_time(time)
        .with_interval(interval)
        .with_retries(retries);
    SockRef::from(socket).set_tcp_keepalive(&keepalive).ok()?;
    socket.local_addr().ok().zip(socket.peer_addr().ok())
}

/// Makes the kernel end a connection to a host that has vanished. gRPC servers would close it after
/// a few pings.
pub(crate) fn enable_keep_alive(stream: &Stream, version: HttpVersion) {
    let Some(socket) = tcp_socket(stream) else {
        return;
    };

    let socket = SockRef::from(socket);
    // These calls fail only if the socket is already broken.
    if version == HttpVersion::Http2 {
        // New requests would keep choosing a dead connection, so it must end soon.
        drop(
            socket.set_tcp_keepalive(
                &TcpKeepalive::new()
                    .with_time(CHECK_AFTER)
                    .with_interval(CHECK_AFTER / 5),
            ),
        );
        drop(socket.set_tcp_user_timeout(Some(2 * CHECK_AFTER)));
    } else {
        drop(socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(DEFAULT_TIMEOUT)));
    }
}
