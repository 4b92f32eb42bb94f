//! HTTP endpoint from which a local meeting instance gets the address to announce. The instance can
//! also wait for a change and report its current address.
//!
//! `GET /v1/announced-ip?upstream=NAME` responds immediately. With `after=REVISION&wait=30s` it
//! responds when the address differs from that revision, or when the wait ends. `announces=ADDRESS`
//! reports the address that the instance announces.

mod query;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use query::AnnounceQuery;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use twinsite_connector::http_server::{self, Limits};
use twinsite_model::UpstreamName;

pub use query::WAIT_MAX;

/// The path of the endpoint.
pub const ANNOUNCED_PATH: &str = "/v1/announced-ip";
/// Maximum number of concurrent connections; further ones are closed.
pub const CONNECTIONS_MAX: usize = 64;
/// Timeout for a request head, and between requests.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// How long an instance's report stays valid after its next request was due.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The wanted and the reported address of each instance.
#[derive(Debug, Clone)]
pub struct AnnounceEndpoint {
    published: watch::Sender<BTreeMap<UpstreamName, Option<String>>>,
    reports: watch::Sender<BTreeMap<UpstreamName, InstanceReport>>,
    forwarded: watch::Sender<bool>,
}

/// The address that an instance reported it announces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceReport {
    announces: String,
    until: Instant,
}

impl InstanceReport {
    /// The address or host name, empty if the instance announces none. `None` once the report has
    /// expired.
    pub fn announces(&self) -> Option<&str> {
        (self.until > Instant::now()).then_some(&self.announces)
    }
}

impl AnnounceEndpoint {
    /// Creates an endpoint for these instances, with no address published yet.
    pub fn new(instances: impl IntoIterator<Item = UpstreamName>) -> Self {
        let published = instances
            .into_iter()
            .map(|upstream| (upstream, None))
            .collect();
        Self {
            published: watch::Sender::new(published),
            reports: watch::Sender::default(),
            forwarded: watch::Sender::default(),
        }
    }

    /// Replaces the instances. Those that stay keep their address and their report.
    pub fn set_instances(&self, instances: impl IntoIterator<Item = UpstreamName>) {
        let instances: BTreeSet<_> = instances.into_iter().collect();
        self.reports
            .send_modify(|all| all.retain(|name, _| instances.contains(name)));
        self.published.send_modify(|all| {
            all.retain(|name, _| instances.contains(name));
            for name in instances {
                all.entry(name).or_default();
            }
        });
    }

    /// Sets the address or host name that an instance should announce.
    pub fn publish(&self, upstream: &UpstreamName, announced: &str) {
        self.published.send_if_modified(|all| {
            let Some(known) = all.get_mut(upstream) else {
                return false;
            };
            let changes = known.as_deref() != Some(announced);
            if changes {
                *known = Some(announced.to_owned());
            }
            changes
        });
    }

    /// Sets whether the owner of a floating IP forwards media. A change ends all waits.
    pub fn set_forwarded(&self, forwarded: bool) {
        self.forwarded
            .send_if_modified(|known| std::mem::replace(known, forwarded) != forwarded);
    }

    /// Returns the address that an instance should announce, if known.
    pub fn published(&self, upstream: &UpstreamName) -> Option<String> {
        self.published.borrow().get(upstream).cloned().flatten()
    }

    pub fn reports(&self) -> watch::Receiver<BTreeMap<UpstreamName, InstanceReport>> {
        self.reports.subscribe()
    }

    /// Records the address that an instance announces. The report expires after `timeout`.
    pub fn record_report(&self, upstream: &UpstreamName, announces: String, timeout: Duration) {
        let report = InstanceReport {
            announces,
            until: Instant::now() + timeout,
        };
        self.reports.send_if_modified(|all| {
            let is_news = |before: &InstanceReport| before.announces() != Some(&*report.announces);
            let news = all.get(upstream).is_none_or(is_news);
            all.insert(upstream.clone(), report.clone());
            news
        });
    }

    /// Serves requests until cancelled.
    pub fn serve(self, listener: TcpListener, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let limits = Limits {
            connections: CONNECTIONS_MAX,
            idle: IDLE_MAX,
            head_bytes: 16 * 1024,
        };
        let server = http_server::serve(listener, limits, move |request| {
            self.clone().answer(read(&request))
        });
        Box::pin(async move {
            stop.run_until_cancelled(server).await;
        })
    }

    async fn answer(
        self,
        parsed: Result<(AnnounceQuery, bool), (StatusCode, String)>,
    ) -> Response<Full<Bytes>> {
        let (question, as_text) = match parsed {
            Ok(parsed) => parsed,
            Err((status, why)) => return refuse(status, why),
        };
        let upstream = &question.upstream;
        if !self.published.borrow().contains_key(upstream) {
            let why = format!(
                "`{upstream}` is no instance of this node; add an [[instance]] to its node.toml"
            );
            return refuse(StatusCode::NOT_FOUND, why);
        }

        if let Some(announces) = question.announces.clone() {
            self.record_report(upstream, announces, question.wait + SILENCE_MAX);
        }

        if let Some(announced) = self.newer(&question).await {
            return found(upstream, &announced, *self.forwarded.borrow(), as_text);
        }

        let why = "the location of the floating IP is not known yet; try again".to_owned();
        let mut answer = refuse(StatusCode::SERVICE_UNAVAILABLE, why);
        answer
            .headers_mut()
            .insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        answer
    }

    /// Waits for an address newer than the client's revision. Returns the current one when the wait
    /// ends.
    async fn newer(&self, question: &AnnounceQuery) -> Option<String> {
        let mut published = self.published.subscribe();
        let is_newer = |all: &BTreeMap<_, Option<String>>| {
            all.get(&question.upstream)
                .is_some_and(|now| now.is_some() && *now != question.after)
        };
        let mut forwarded = self.forwarded.subscribe();
        tokio::select! {
            _ = timeout(question.wait, published.wait_for(is_newer)) => {}
            _ = forwarded.changed() => {}
        }
        self.published(&question.upstream)
    }
}

/// Returns the query and whether the client wants plain text, or an error status and message.
fn read<B>(request: &Request<B>) -> Result<(AnnounceQuery, bool), (StatusCode, String)> {
    if request.uri().path() != ANNOUNCED_PATH {
        return Err((
            StatusCode::NOT_FOUND,
            format!("try {ANNOUNCED_PATH}?upstream=NAME"),
        ));
    }
    if request.method() != Method::GET {
        return Err((
            StatusCode::METHOD_NOT_ALLOWED,
            "use the GET method".to_owned(),
        ));
    }

    let question = AnnounceQuery::parse(request.uri().query().unwrap_or_default());
    let question = question.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let accept = request
        .headers()
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok());
    Ok((
        question,
        accept.is_some_and(|accept| accept.contains("text/plain")),
    ))
}

fn found(
    upstream: &UpstreamName,
    announced: &str,
    forwarded: bool,
    as_text: bool,
) -> Response<Full<Bytes>> {
    if as_text {
        return response(StatusCode::OK, "text/plain", format!("{announced}\n"));
    }
    // The address itself serves as the revision.
    let answer = json!({
        "upstream": upstream,
        "announcedIp": announced,
        "revision": announced,
        "forwarded": forwarded,
    });
    response(StatusCode::OK, "application/json", answer.to_string())
}

fn refuse(status: StatusCode, why: String) -> Response<Full<Bytes>> {
    response(status, "text/plain", why + "\n")
}

fn response(status: StatusCode, kind: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests;
