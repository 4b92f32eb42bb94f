//! The listener of the simulated API: HTTPS with HTTP/1.1, including transport-level faults.

use crate::call::{ApiRequest, ApiResponse, Reply};
use crate::shared::{SimulatorContext, State};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, RETRY_AFTER};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use twinsite_provider_faults::faults::{ApiFault, UnreachableMode};

/// Maximum number of concurrent connections. Further ones wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 512;
/// Timeout for the handshake, the request head and the body, each.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum body size, in bytes.
const BODY_MAX: usize = 64 * 1024;
/// Maximum time that an unanswered connection is kept open.
const HELD_MAX: Duration = Duration::from_mins(10);

/// Closes the connection without a response.
#[derive(Debug, thiserror::Error)]
#[error("no answer because of an injected fault")]
struct NoResponse;

/// Serves connections until the task is dropped.
pub(crate) async fn serve(listener: TcpListener, tls: TlsAcceptor, shared: Arc<SimulatorContext>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    // Connection tasks end with the simulator.
    let mut connections = JoinSet::new();

    loop {
        while connections.try_join_next().is_some() {}
        // The semaphore is never closed, so acquiring cannot fail.
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };

        match listener.accept().await {
            Ok((stream, from)) => {
                let tls = tls.clone();
                let shared = Arc::clone(&shared);
                connections.spawn(async move {
                    handle_connection(stream, from.ip().to_canonical(), &tls, &shared).await;
                    drop(place);
                });
            }
            Err(error) => {
                // Out of descriptors, or a connection that died in the queue: neither is a reason
                // to stop.
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn handle_connection(
    mut stream: TcpStream,
    from: IpAddr,
    tls: &TlsAcceptor,
    shared: &Arc<SimulatorContext>,
) {
    match shared.cuts_off(from) {
        Some(UnreachableMode::Refused) => {
            tracing::info!(client = %from, "connection refused by an injected fault");
            // Send a reset, as a closed port does.
            stream.set_zero_linger().ok();
            return;
        }
        Some(UnreachableMode::Silent) => {
            tracing::info!(client = %from, "connection ignored by an injected fault");
            let left = async { drop(copy(&mut stream, &mut sink()).await) };
            tokio::select! {
                () = left => {}
                () = stall_while(shared, |state, now| is_cut_off(state, now, from)) => {}
            }
            return;
        }
        None => {}
    }

    stream.set_nodelay(true).ok();
    let stream = match timeout(READ_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::warn!(
                client = %from,
                %error,
                "TLS handshake failed; does the client trust the simulator's CA?"
            );
            return;
        }
        Err(_) => return,
    };

    let service = service_fn(|request| handle_request(request, from, shared));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(READ_TIMEOUT)
        .max_buf_size(32 * 1024)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(client = %from, %error, "connection ended");
    }
}

fn is_cut_off(state: &State, now: crate::clock::ScaledInstant, from: IpAddr) -> bool {
    state
        .schedule
        .now(now)
        .any(|fault| fault.cuts_off(from).is_some())
}

/// Keeps the client waiting while the fault that suppresses responses is active.
async fn stall_while(
    shared: &SimulatorContext,
    is_so: impl Fn(&State, crate::clock::ScaledInstant) -> bool,
) {
    timeout(HELD_MAX, shared.wait_while(is_so)).await.ok();
}

async fn handle_request(
    request: Request<Incoming>,
    from: IpAddr,
    shared: &SimulatorContext,
) -> Result<Response<Full<Bytes>>, NoResponse> {
    let began = Instant::now();
    if shared.cuts_off(from).is_some() {
        stall_while(shared, |state, now| is_cut_off(state, now, from)).await;
        return Err(NoResponse);
    }
    let Some(call) = read_request(request, from).await else {
        return Err(NoResponse);
    };

    let injected_fault = shared.draw_call_fault(call.is_write());
    tokio::time::sleep(injected_fault.slowed).await;
    if injected_fault.is_ignored {
        tracing::info!(
            client = %from,
            method = %call.method,
            path = call.path,
            "call ignored by an injected fault"
        );
        let is_silence = |fault: &ApiFault| matches!(fault, ApiFault::Silence { .. });
        stall_while(shared, |state, now| state.schedule.now(now).any(is_silence)).await;
        return Err(NoResponse);
    }

    let answer = match injected_fault.answer {
        Some(answer) => answer,
        None => match shared.answer(&call) {
            Reply::Now(answer) => answer,
            Reply::After(task) => shared.answer_after(task).await,
        },
    };

    let query = query_id();
    log(
        &call,
        &answer,
        &query,
        injected_fault.is_lost,
        began.elapsed(),
    );
    if !answer.status.is_success() {
        shared.state().refused += 1;
    }

    if injected_fault.is_lost {
        Err(NoResponse)
    } else {
        Ok(response(answer, &query))
    }
}

/// Reads the whole request. Returns `None` if it is incomplete or too large.
async fn read_request(request: Request<Incoming>, from: IpAddr) -> Option<ApiRequest> {
    let (head, body) = request.into_parts();
    let body = timeout(READ_TIMEOUT, Limited::new(body, BODY_MAX).collect())
        .await
        .ok()?
        .ok()?
        .to_bytes();
    let host = head
        .headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let target = head
        .uri
        .path_and_query()
        .map_or("/", http::uri::PathAndQuery::as_str);

    let query = head.uri.query().unwrap_or_default();
    Some(ApiRequest {
        url: format!("https://{host}{target}"),
        path: head.uri.path().to_owned(),
        query: form_urlencoded::parse(query.as_bytes())
            .into_owned()
            .collect(),
        method: head.method,
        headers: head.headers,
        body,
        from,
    })
}

/// Logs one line per call. Omits the query string, because it may contain a key's validation token.
fn log(call: &ApiRequest, answer: &ApiResponse, query: &str, is_lost: bool, took: Duration) {
    let client = call.from;
    let method = &call.method;
    let path = call.path.as_str();
    let status = answer.status.as_u16();
    let milliseconds = took.as_millis();
    let lost = if is_lost {
        "; the response is dropped by an injected fault"
    } else {
        ""
    };

    match &answer.error {
        Some(error) => {
            tracing::warn!(
                %client,
                %method,
                path,
                status,
                error,
                query,
                milliseconds,
                "call refused{lost}"
            );
        }
        None => {
            tracing::info!(
                %client,
                %method,
                path,
                status,
                query,
                milliseconds,
                "call answered{lost}"
            );
        }
    }
}

fn response(answer: ApiResponse, query: &str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(answer.body)));
    *response.status_mut() = answer.status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(answer.media_type));
    if let Ok(query) = HeaderValue::from_str(query) {
        headers.insert("x-ovh-queryid", query);
    }
    if let Some(seconds) = answer.retry_after {
        headers.insert(RETRY_AFTER, seconds.into());
    }
    response
}

/// Returns a request ID like those that the provider's support uses to find a call.
fn query_id() -> String {
    static CALLS: AtomicU64 = AtomicU64::new(1);
    let number = CALLS.fetch_add(1, Ordering::Relaxed);
    let time = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    format!("SIM.ext-1.{time:x}.{}.{number:04x}", std::process::id())
}
