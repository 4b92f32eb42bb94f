//! A node's HTTP endpoints: `/metrics` for Prometheus, and `/live` and `/ready` for process
//! monitors.

use super::gauges;
use super::metric_help::with_help;
use super::readiness::{Readiness, ReadinessState};
use crate::tasks::api::headline;
use crate::tasks::shared::NodeShared;
use bytes::Bytes;
use futures_util::future::join;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::record_task_progress;
use twinsite_connector::http_server::{self, Limits};
use twinsite_proxy::MetricsPage;

/// Maximum number of concurrent connections. Further ones are accepted and closed.
const CONNECTIONS_MAX: usize = 16;
/// Maximum wait for a request, and between requests.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// Interval at which old histogram samples are aggregated when no scrapes arrive.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Histogram buckets for all durations, in seconds: from a loopback round trip to a slow provider.
const BUCKETS: [f64; 14] = [
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0,
];

/// Installs the global metrics recorder. Succeeds only once per process.
pub(crate) fn install() -> Option<PrometheusHandle> {
    let recorder = PrometheusBuilder::new()
        .set_buckets(&BUCKETS)
        .ok()?
        .build_recorder();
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
) {
    let recorder = handle.clone();
    let upkeep = async {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            recorder.run_upkeep();
            record_task_progress();
        }
    };

    let limits = Limits::new(CONNECTIONS_MAX, IDLE_MAX);
    let server = http_server::serve(listener, limits, move |request| {
        let handle = handle.clone();
        let shared = Arc::clone(&shared);
        let readiness = readiness.clone();
        let path = request.uri().path().to_owned();
        async move { respond(&path, &handle, &shared, &readiness).await }
    });
    stop.run_until_cancelled(join(server, upkeep)).await;
}

/// Returns the page at a path.
///
/// `/metrics` joins the recorder's metrics with those that are read now, and adds the `HELP` lines.
/// `/live` shows only that the process responds. `/ready` succeeds if the node takes part in the
/// cluster and could serve.
async fn respond(
    path: &str,
    handle: &PrometheusHandle,
    shared: &NodeShared,
    readiness: &Readiness,
) -> Response<Full<Bytes>> {
    let (status, body) = match path {
        "/metrics" => {
            let headline = headline::of_leader(shared).await;
            let mut page = MetricsPage::default();
            if let Some(proxy) = &shared.proxy {
                proxy.write_metrics(&mut page);
            }
            gauges::write(&mut page, shared, headline.as_ref());
            (StatusCode::OK, with_help(&(handle.render() + page.text())))
        }
        "/live" => (StatusCode::OK, "live\n".to_owned()),
        "/ready" => match readiness.get() {
            ReadinessState::Ready => (StatusCode::OK, "ready\n".to_owned()),
            ReadinessState::StartingOrStopping => {
                (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned())
            }
            ReadinessState::NotReady(why) => (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("not ready: {why}\n"),
            ),
        },
        _ => (
            StatusCode::NOT_FOUND,
            "try /metrics, /live or /ready\n".to_owned(),
        ),
    };

    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;

    // Prometheus 3 rejects a scrape without the type of its text format.
    let content_type = match path {
        "/metrics" => "text/plain; version=0.0.4; charset=utf-8",
        _ => "text/plain; charset=utf-8",
    };
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
