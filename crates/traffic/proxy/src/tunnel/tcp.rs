//! The connections of TCP routes: connects an upstream, and starts the tunnel.
//!
//! There is no protocol for an error message, so a client that cannot be served gets a reset.

use super::copy::Relay;
use super::{EndReason, Tunnel};
use crate::accept::client_stream::{ClientStream, reset};
use crate::accept::group::is_closed;
use crate::balance::choose;
use crate::exchange::streams::{enable_keep_alive, reset_on_close};
use crate::observe::access_log::Record;
use crate::observe::guards::Guard;
use crate::observe::outcomes::{Outcome, OutcomeKey, OutcomeScope};
use crate::observe::request_stats::{RequestSample, RequestStats};
use crate::route::table::{RoutingTable, Session, TcpRoute, Upstream};
use crate::runtime::context::{Context, Core};
use bytes::Bytes;
use http::StatusCode;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::{Instant, timeout};
use twinsite_connector::{ClientEndpoints, ConnectError, HttpVersion, Purpose, Stream};
use twinsite_model::RouteName;

/// Number of upstreams that one client tries.
const ATTEMPTS_MAX: usize = 3;

/// Why a client gets no upstream.
#[derive(Debug, thiserror::Error)]
enum TcpError {
    #[error("no upstream is healthy")]
    NoUpstream,
    #[error("this node has no writer for the route")]
    NoWriter,
    #[error("the node is full")]
    NodeFull,
    #[error("the upstream stays at its connections_max")]
    UpstreamFull,
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

/// The statistics and the log line of one connection.
struct Accounting {
    core: Rc<Core>,
    route: Arc<RequestStats>,
    began: Instant,
    record: Option<Box<Record>>,
}

/// Passes a connection to an upstream of a route. Returns when the tunnel has started, or the
/// client has been reset.
pub(crate) async fn serve(
    core: Rc<Core>,
    context: &Context,
    client: ClientStream,
    route: &RouteName,
) {
    let table = core.table();

    // A new configuration may have removed the route since the caller chose it.
    let Some(route) = table
        .tcp_routes
        .iter()
        .find(|known| known.spec.name == *route)
    else {
        return reset(&client);
    };

    let began = Instant::now();
    let mut phases = context.group.phases();
    let record = core
        .access_log
        .is_some()
        .then(|| Box::new(Record::of_tcp(context.client.ip(), &route.spec.name)));

    let mut accounting = Accounting {
        core: Rc::clone(&core),
        route: Arc::clone(&route.stats),
        began,
        record,
    };

    // A stranger is no failure of the route, and must not evict a connection.
    if !route.spec.admits(context.client.ip()) {
        reset(&client);
        return accounting.finish([0, 0], Some("the client is not in client_ips".to_owned()));
    }

    // The attempts end if the node closes the connections of this address, for example because it
    // has moved.
    let connected = tokio::select! {
        biased;
        () = is_closed(&mut phases) => return reset(&client),
        connected = connect(&core, context, &table, route) => connected,
    };
    route
        .stats
        .count(core.number, sample(connected.is_ok(), began));

    match connected {
        Ok((server, tunnel, upstream)) => {
            if let Some(record) = &mut accounting.record {
                record.upstream = Some(server.name.clone());
            }
            let ip = context.group.floating_ip();
            let session = table.session(route, server, context.client.ip(), ip);

            let relay = Relay::new(&tunnel, (client, Bytes::new()), (upstream, Bytes::new()));
            // The tunnel moves to a small task of its own. The present task has memory reserved for
            // serving HTTP, which its end frees.
            let rarely_used = Box::new((session, accounting));
            tokio::task::spawn_local(run((relay, tunnel), rarely_used));
        }
        Err(error) => {
            match error {
                TcpError::NodeFull => Guard::NodeFull.record(Some(context.client.ip())),
                TcpError::UpstreamFull => Guard::UpstreamFull.record(Some(context.client.ip())),
                _ => {}
            }
            if route.failure_log.should_log() {
                tracing::warn!(
                    route = %route.spec.name,
                    %error,
                    "a TCP route resets its clients; see `twinsite upstream list`"
                );
            }
            reset(&client);
            accounting.finish([0, 0], Some(error.to_string()));
        }
    }
}

/// A connection counts like the request of a WebSocket.
fn sample(is_connected: bool, began: Instant) -> RequestSample {
    let status = if is_connected {
        StatusCode::SWITCHING_PROTOCOLS
    } else {
        StatusCode::BAD_GATEWAY
    };
    RequestSample {
        status: status.as_u16(),
        duration: began.elapsed(),
        bytes_in: 0,
        bytes_out: 0,
    }
}

/// Tries the upstreams in turn. That is safe, because none of the client's bytes was sent.
///
/// The last upstream gets a second attempt after a connect timeout, which one lost packet can cause.
/// If all attempts fail, the last one's error is returned.
async fn connect<'a>(
    core: &Core,
    context: &Context,
    table: &'a RoutingTable,
    route: &'a TcpRoute,
) -> Result<(&'a Upstream, Tunnel, Stream), TcpError> {
    if !core.admission.confirm(&context.guard.permit.share) {
        return Err(TcpError::NodeFull);
    }

    // The floating IP determines which site's upstreams are preferred.
    let ip = context.group.floating_ip();

    let writer = if route.spec.primary_only {
        Some(
            Box::pin(table.writer(route))
                .await
                .ok_or(TcpError::NoWriter)?,
        )
    } else {
        None
    };
    let hash_key = context.address.as_bytes();
    let next = |tried: &[_]| match writer {
        _ if tried.len() >= ATTEMPTS_MAX => None,
        Some(writer) => tried.is_empty().then_some(writer),
        None => choose(table, &route.selection, ip, hash_key, tried, &core.turns),
    };

    let mut tried = Vec::new();
    let mut full = None;
    let mut error = TcpError::NoUpstream;
    let mut may_have_lost_packet = None;
    while let Some(upstream) = next(&tried).or(may_have_lost_packet.take()) {
        let began = Instant::now();
        let result = attempt(core, context, route, upstream).await;
        upstream
            .stats
            .count(core.number, sample(result.is_ok(), began));

        // Outcomes show the routes whose clients fail.
        let scope = OutcomeScope::Requests {
            route: route.id,
            upstream: Some(upstream.id),
        };
        let client = context.client.ip().to_canonical();
        let key = OutcomeKey { scope, client };
        match &result {
            Ok(_) => core.outcomes.record(key, Outcome::Served),
            Err(TcpError::UpstreamFull) => full = Some(key),
            Err(_) => core.outcomes.record(key, Outcome::Unavailable),
        }

        match result {
            Ok((tunnel, stream)) => return Ok((upstream, tunnel, stream)),
            Err(failure) => error = failure,
        }

        let is_timeout = matches!(error, TcpError::Connect(ConnectError::Late(_)));
        if is_timeout && !tried.contains(&upstream.name) && !upstream.load.is_lost() {
            may_have_lost_packet = Some(upstream);
        }
        tried.push(upstream.name.clone());
    }

    // A full upstream is no fault while another one takes the client.
    if let Some(key) = full {
        core.outcomes.record(key, Outcome::Late);
    }
    Err(error)
}

/// Waits for a slot at one upstream, and connects to it.
///
/// The wait and the connection each get the whole `connect_timeout`. The returned tunnel holds the
/// slot, and copies no bytes yet.
async fn attempt(
    core: &Core,
    context: &Context,
    route: &TcpRoute,
    upstream: &Upstream,
) -> Result<(Tunnel, Stream), TcpError> {
    let connect_timeout = route.spec.connect_timeout.0;

    // The tunnel counts in the upstream's load before it connects, so that balancing by least
    // connections spreads a burst of clients.
    let mut tunnel = Tunnel::new(context, upstream, route.spec.idle_timeout.0);
    if let Some((_, slots)) = &upstream.slots {
        let Ok(Ok(slot)) = timeout(connect_timeout, Arc::clone(slots).acquire_owned()).await else {
            return Err(TcpError::UpstreamFull);
        };
        tunnel.opened.slot = Some(slot);
    }

    // The addresses are for a PROXY header, if the upstream wants one.
    let ends = ClientEndpoints {
        source: context.client,
        destination: SocketAddr::new(context.local_ip, context.port),
    };
    let connected = core
        .pool
        .connector
        .connect_for(
            Some(ends),
            &upstream.target,
            Purpose::Tunnel,
            connect_timeout,
        )
        .await;

    // A failure brings the upstream's next probe forward.
    let (stream, _) = connected.inspect_err(|_| core.suspect(upstream))?;

    // TCP keep-alives detect a vanished host. `Http1` only selects the slower timing, which
    // suffices because no other client shares this connection.
    enable_keep_alive(&stream, HttpVersion::Http1);
    Ok((tunnel, stream))
}

/// The relay comes first, so that both sockets close before they stop counting. The box keeps the
/// task within a smaller size class of the allocator.
#[allow(
    clippy::manual_async_fn,
    reason = "the future must not store its arguments twice"
)]
fn run(
    mut parts: (Relay, Tunnel),
    mut rarely_used: Box<(Session, Accounting)>,
) -> impl Future<Output = ()> {
    async move {
        let (relay, tunnel) = &mut parts;
        let (session, _) = &mut *rarely_used;
        let ended = tunnel.carry(relay, Some(session)).await;
        let (_, accounting) = *rarely_used;

        // An orderly close would pass a broken stream off as complete.
        if ended != EndReason::Closed {
            reset(&relay.client);
            reset_on_close(&relay.upstream);
        }
        ended.count();
        accounting.finish(
            relay.bytes(),
            (ended != EndReason::Closed).then(|| ended.as_str().to_owned()),
        );
    }
}

impl Accounting {
    fn finish(self, [bytes_in, bytes_out]: [u64; 2], error: Option<String>) {
        self.route
            .count_bytes(self.core.number, bytes_in, bytes_out);
        if let Some(log) = &self.core.access_log
            && let Some(mut record) = self.record
        {
            record.duration_us =
                u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX);
            record.bytes_in = bytes_in;
            record.bytes_out = bytes_out;
            record.error = error;
            log.write(&record);
        }
    }
}
