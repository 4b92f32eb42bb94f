//! A node's HTTP endpoints: `/metrics` for Prometheus, and `/live` and `/ready` for process monitors.

use super::gauges;
use super::metric_help::with_help;
use super::readiness::Readiness;
use crate::tasks::api::headline;
use crate::tasks::shared::NodeShared;
use bytes::Bytes;
use futures_util::FutureExt;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use twinsite_proxy::{Descriptors, Proxy};

/// Maximum number of concurrent connections. Further ones are accepted and closed.
const CONNECTIONS_MAX: usize = 16;
/// Maximum wait for a request, and between requests.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// Interval at which old histogram samples are aggregated when no scrapes arrive.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Histogram buckets for all durations, in seconds: from a loopback round trip to a slow provider.
const BUCKETS: [f64; 14] =
    [0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];

/// Installs the global metrics recorder. Succeeds only once per process.
pub(crate) fn install() -> Option<PrometheusHandle> {
    let recorder = PrometheusBuilder::new().set_buckets(&BUCKETS).ok()?.build_recorder();
    let handle = recorder.handle();
    metrics::set_global_recorder(recorder).ok()?;
    Some(handle)
}

/// Serves requests until cancelled.
pub(crate) async fn serve(
    listener: TcpListener,
    handle: PrometheusHandle,
    shared: Arc<NodeShared>,
    readiness: Readiness,
    stop: CancellationToken,
) -> io::Result<()> {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut upkeep = tokio::time::interval(UPKEEP_INTERVAL);
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            _ = upkeep.tick() => {
                handle.run_upkeep();
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, _)) = accepted else {
            // Out of descriptors. The connection stays in the kernel's queue, and an immediate retry would only waste CPU.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let Ok(place) = Arc::clone(&room).try_acquire_owned() else { continue };
        let (handle, shared, readiness) = (handle.clone(), Arc::clone(&shared), readiness.clone());
        tokio::spawn(
            async move {
                serve_connection(stream, handle, shared, readiness).await;
                drop(place);
            }
            .boxed(),
        );
    }
}

async fn serve_connection(
    stream: TcpStream,
    handle: PrometheusHandle,
    shared: Arc<NodeShared>,
    readiness: Readiness,
) {
    let service = service_fn(move |request: Request<Incoming>| {
        let (handle, shared, readiness) = (handle.clone(), Arc::clone(&shared), readiness.clone());
        let path = request.uri().path().to_owned();
        async move { Ok::<_, Infallible>(respond(&path, &handle, &shared, &readiness).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_MAX)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::debug!(%error, "metrics connection ended early");
    }
}

/// Renders this process's descriptor metrics under their standard Prometheus names. Before Linux 6.2 the
/// kernel does not report the open count, and counting here would be too slow.
fn descriptors() -> String {
    let max = Descriptors::now().max();
    let open = std::fs::metadata("/proc/self/fd").map_or(0, |folder| folder.len());
    let mut text = format!("# TYPE process_max_fds gauge\nprocess_max_fds {max}\n");
    if open > 0 {
        text += &format!("# TYPE process_open_fds gauge\nprocess_open_fds {open}\n");
    }
    text
}

async fn respond(
    path: &str,
    handle: &PrometheusHandle,
    shared: &NodeShared,
    readiness: &Readiness,
) -> Response<Full<Bytes>> {
    let (status, body) = match path {
        "/metrics" => {
            let headline = headline::of_leader(shared).await;
            let of_proxy = shared.proxy.as_ref().map(Proxy::metrics).unwrap_or_default();
            (
                StatusCode::OK,
                with_help(
                    &(handle.render()
                        + &of_proxy
                        + &gauges::text(shared, headline.as_ref())
                        + &descriptors()),
                ),
            )
        }
        "/live" => (StatusCode::OK, "live\n".to_owned()),
        "/ready" => match readiness.get() {
            Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
            Err(why) if why.is_empty() => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned()),
            Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
        },
        _ => (StatusCode::NOT_FOUND, "try /metrics, /live or /ready\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    // Prometheus 3 rejects a scrape without the type of its text format.
    let content_type = match path {
        "/metrics" => "text/plain; version=0.0.4; charset=utf-8",
        _ => "text/plain; charset=utf-8",
    };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
