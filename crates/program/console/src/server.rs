//! The console's HTTP server on loopback. It calls the cluster with the certificate of its client.

use crate::guard::{has_secret, is_own_origin, random_secret};
use crate::monitor::ClusterMonitor;
use bytes::Bytes;
use futures_util::stream::unfold;
use http::header::{CONTENT_SECURITY_POLICY, REFERRER_POLICY};
use http::{HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use serde_json::json;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::body::Body;
use twinsite_api::json::{JsonCall, error_response, with_headers};
use twinsite_api::{ApiError, Client, ErrorReason};
use twinsite_connector::http_server::{self, Limits};
use twinsite_model::{DrillId, Principal};

/// Maximum number of connections. A browser tab uses up to six.
const CONNECTIONS_MAX: usize = 128;
/// Maximum wait for a request, and between requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

const PAGE: &str = include_str!("../page/index.html");
const STYLE: &str = include_str!("../page/style.css");
const SCRIPT: &str = concat!(
    include_str!("../page/dom.js"),
    include_str!("../page/api.js"),
    include_str!("../page/views.js"),
    include_str!("../page/actions.js"),
    include_str!("../page/main.js"),
);

/// A console that has its port and its secret.
#[derive(Debug)]
pub struct ConsoleServer {
    listener: std::net::TcpListener,
    address: SocketAddr,
    secret: String,
}

struct Session {
    secret: String,
    client: Client,
    user: Principal,
    /// Starts with the first page, so that an unused console makes no calls.
    monitor: OnceLock<ClusterMonitor>,
}

impl ConsoleServer {
    /// Listens on loopback; port 0 selects a free one. The port stays in the calling thread's
    /// network namespace.
    pub fn bind(port: u16) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        listener.set_nonblocking(true)?;
        Ok(Self {
            address: listener.local_addr()?,
            listener,
            secret: random_secret()?,
        })
    }

    /// Returns the page's URL. The secret is its fragment, which a browser sends to no server.
    pub fn url(&self) -> String {
        format!("http://{}/#{}", self.address, self.secret)
    }

    /// Serves requests until it is dropped. `user` is the holder of the client's certificate.
    pub async fn serve(self, client: Client, user: Principal) -> io::Result<Infallible> {
        let listener = TcpListener::from_std(self.listener)?;
        let session = Arc::new(Session {
            secret: self.secret,
            client,
            user,
            monitor: OnceLock::new(),
        });
        let respond = move |request: Request<_>| {
            let session = Arc::clone(&session);
            async move {
                let response = session.respond(request.map(Body::new)).await;
                response.unwrap_or_else(|error| error_response(&error))
            }
        };

        Ok(http_server::serve(
            listener,
            Limits::new(CONNECTIONS_MAX, IDLE_TIMEOUT),
            respond,
        )
        .await)
    }
}

impl Session {
    async fn respond(&self, request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let denied = |problem| Err(ApiError::new(ErrorReason::PermissionDenied, problem));
        if !is_own_origin(request.headers()) {
            return denied("the console accepts only its own page, at 127.0.0.1 or localhost");
        }

        let path = request.uri().path();
        if path == "/" {
            return page()
                .map_err(|error| ApiError::new(ErrorReason::Unavailable, error.to_string()));
        }
        if !has_secret(request.headers(), &self.secret) {
            return denied(
                "the secret is missing or outdated: open the whole address that the command \
                 printed",
            );
        }

        if path == "/overview" {
            return Ok(self.overviews());
        }
        if let Some(id) = path.strip_prefix("/report/").and_then(|id| id.parse().ok()) {
            return self.report(DrillId(id)).await;
        }

        let call = JsonCall::read(request).await?;
        let response = self.client.send(call.grpc()).await?;
        call.respond(response).await
    }

    /// Streams one line for each new overview.
    fn overviews(&self) -> Response<Body> {
        let monitor = self
            .monitor
            .get_or_init(|| ClusterMonitor::start(&self.client))
            .clone();
        let user = json!({ "name": self.user.to_string(), "role": self.user.role().as_str() });
        let lines = unfold((monitor, user), |(mut monitor, user)| async move {
            let overview = monitor.next().await;
            let line = format!("{}\n", json!({ "user": user, "overview": overview }));
            Some((
                Ok::<_, Infallible>(Frame::data(Bytes::from(line))),
                (monitor, user),
            ))
        });
        with_headers("application/x-ndjson", Body::new(StreamBody::new(lines)))
    }

    /// Returns the HTML of a drill's report, as text. The page shows it in a sandbox.
    async fn report(&self, id: DrillId) -> Result<Response<Body>, ApiError> {
        let drill = self.client.drill(Some(id)).await?;
        let report = serde_json::from_str(&drill.report_json).map_err(|_| {
            ApiError::new(
                ErrorReason::UnknownDrill,
                format!("drill {id} has no report that this program can read"),
            )
        })?;
        Ok(with_headers(
            "text/plain; charset=utf-8",
            Body::new(Full::from(twinsite_drill::archive::page(&report))),
        ))
    }
}

/// Returns the page, which contains no data of the cluster. Only its own script may run, and it may
/// call only this server.
fn page() -> io::Result<Response<Body>> {
    let nonce = random_secret()?;
    let html = PAGE
        .replace("{nonce}", &nonce)
        .replace("{style}", STYLE)
        .replace("{script}", SCRIPT);
    let policy = format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'unsafe-inline'; img-src data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );

    let mut response = with_headers("text/html; charset=utf-8", Body::new(Full::from(html)));
    response.headers_mut().insert(
        CONTENT_SECURITY_POLICY,
        policy.try_into().map_err(io::Error::other)?,
    );
    response
        .headers_mut()
        .insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    Ok(response)
}
