//! One health check of an upstream, and the classification of its result.

use crate::cookies::CookieJar;
use crate::exchange::{Extent, ProbeError, ProbeRequest, ProbeResponse};
use http::{HeaderValue, header};
use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use twinsite_connector::{ConnectTarget, Connector, LocalShortage, Purpose};
use twinsite_model::spec::{HealthSpec, ProbeKind, ProbeSettings, UpstreamProtocol};

/// A Socket.IO handshake without a room: the server answers and forgets it.
const HANDSHAKE_PATH: &str = "/socket.io/?EIO=4&transport=polling";
/// Number of consecutive late checks after which a connect timeout means a full accept queue, not a
/// lost host.
const LATE_BEFORE_FULL_QUEUE: u32 = 2;

/// Kind of a failed check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The upstream cannot be reached.
    Gone,
    /// A new connection got no response, or was closed. That is also the sign of a full accept
    /// queue.
    Unconnected,
    /// It accepts a connection and does not respond in time.
    Late,
    /// Its response reports a failure, or is invalid.
    Sick,
    /// This host could not send the check, so the upstream's health is unknown.
    Unsent(LocalShortage),
}

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    /// The response's status, if that blames the probe's request rather than the upstream.
    pub(crate) rejection: Option<u16>,
    /// Whether a complete response reports the failure.
    pub(crate) is_denial: bool,
    /// Whether the upstream's host has not even refused the connection.
    pub(crate) is_host_silent: bool,
    detail: String,
}

impl Failure {
    fn sick(detail: String) -> Self {
        Self {
            kind: FailureKind::Sick,
            rejection: None,
            is_denial: false,
            is_host_silent: false,
            detail,
        }
    }

    pub(crate) const fn is_gone(&self) -> bool {
        matches!(self.kind, FailureKind::Gone | FailureKind::Unconnected)
    }

    /// Returns the failure of an upstream that accepts no connection, while its open ones work.
    pub(crate) fn busy() -> Self {
        Self {
            kind: FailureKind::Late,
            rejection: None,
            is_denial: false,
            is_host_silent: false,
            detail: "accepts no connection, but its open ones work".to_owned(),
        }
    }

    /// Returns the resource that this host lacked, if the check was not sent.
    pub(crate) const fn shortage(&self) -> Option<LocalShortage> {
        match self.kind {
            FailureKind::Unsent(shortage) => Some(shortage),
            FailureKind::Gone
            | FailureKind::Unconnected
            | FailureKind::Late
            | FailureKind::Sick => None,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            FailureKind::Gone | FailureKind::Unconnected => "gone",
            FailureKind::Late => "late",
            FailureKind::Sick => "sick",
            FailureKind::Unsent(_) => "not sent",
        };
        write!(f, "{kind}, {}", self.detail)
    }
}

/// Checks one upstream.
pub(crate) struct Checker {
    connector: Arc<Connector>,
    /// Address at which the upstream serves clients.
    service: String,
    /// Target of the checks; it may have another port.
    target: ConnectTarget,
    settings: ProbeSettings,
    timeout: Duration,
    handshake: bool,
    /// Purpose of a connection without a request.
    connect_purpose: Purpose,
    cookies: CookieJar,
    /// `ETag` of Socket.IO's script. It saves a transfer of 150 kB in each check.
    etag: Option<HeaderValue>,
    late_streak: u32,
}

impl Checker {
    pub(crate) fn new(
        connector: Arc<Connector>,
        mut target: ConnectTarget,
        settings: ProbeSettings,
        health: &HealthSpec,
    ) -> Self {
        let service = target.address.clone();
        if let (Some(port), Some((host, _))) = (settings.port, service.rsplit_once(':')) {
            target.address = format!("{host}:{port}");
        }

        let is_tcp = target.protocol == UpstreamProtocol::Tcp;
        // The health port of another protocol belongs to another server.
        if is_tcp && target.address != service {
            target.proxy_protocol = None;
        }
        target.protocol = settings.protocol.unwrap_or(target.protocol);

        // Only HTTP servers expect unused connections, which browsers open too.
        let connect_purpose = if is_tcp {
            Purpose::Probe
        } else {
            Purpose::Requests
        };

        let timeout = health.timeout.0;
        let handshake = health.socket_io && !is_tcp;
        let cookies = CookieJar::default();
        Self {
            connector,
            service,
            target,
            settings,
            timeout,
            handshake,
            connect_purpose,
            cookies,
            etag: None,
            late_streak: 0,
        }
    }

    /// Runs one check.
    pub(crate) async fn check(&mut self) -> Result<(), Failure> {
        let mut result = self.request().await;
        if let Err(failure) = &mut result
            && failure.is_gone()
            && self.target.address != self.service
            && self
                .connect(&self.service, self.timeout)
                .await
                .err()
                .is_none_or(|failure| failure.shortage().is_some())
        {
            *failure = Failure::sick(format!("health port: {}", failure.detail));
        }

        self.late_streak = match result.as_ref().map_err(|failure| failure.kind) {
            Err(FailureKind::Late) => self.late_streak.saturating_add(1),
            Err(FailureKind::Unsent(_)) => self.late_streak,
            _ => 0,
        };
        result
    }

    /// Returns the failure of a connection to the upstream's own port, if that gets no response
    /// within `timeout`.
    pub(crate) async fn silence_within(&self, timeout: Duration) -> Option<Failure> {
        let failure = self.connect(&self.service, timeout).await.err();
        failure.filter(|failure| failure.kind == FailureKind::Unconnected)
    }

    async fn request(&mut self) -> Result<(), Failure> {
        let start = Instant::now();
        let extent = match self.settings.kind {
            ProbeKind::Tcp => return self.connect(&self.target.address, self.timeout).await,
            ProbeKind::SocketIo => Extent::Head,
            ProbeKind::Http => Extent::Body,
        };
        let answer = self.get(self.settings.path(), extent, self.timeout).await?;
        self.cookies.store(&answer.headers);
        if answer.status.is_success() && self.settings.accepts(304) {
            self.etag = answer.headers.get(header::ETAG).cloned();
        }
        if let Err(detail) = judge_response(&self.settings, &answer) {
            let blames_request = answer.status.is_redirection() || answer.status.is_client_error();
            return Err(Failure {
                rejection: blames_request.then_some(answer.status.as_u16()),
                is_denial: true,
                ..Failure::sick(detail)
            });
        }

        if self.handshake {
            let answer = self
                .get(
                    HANDSHAKE_PATH,
                    Extent::Body,
                    self.timeout.saturating_sub(start.elapsed()),
                )
                .await;
            let answer = answer.map_err(|failure| match failure.kind {
                FailureKind::Unsent(_) => failure,
                _ => Failure::sick(format!("Socket.IO: {}", failure.detail)),
            })?;
            self.cookies.store(&answer.headers);
            judge_handshake(&answer).map_err(Failure::sick)?;
        }
        Ok(())
    }

    async fn connect(&self, address: &str, timeout: Duration) -> Result<(), Failure> {
        let connected = self
            .connector
            .connect(
                &ConnectTarget {
                    proxy_protocol: self.target.proxy_protocol,
                    ..ConnectTarget::cleartext(address)
                },
                self.connect_purpose,
                timeout,
            )
            .await;
        connected
            .map(drop)
            .map_err(|error| classify(&error.into(), self.late_streak))
    }

    async fn get(
        &self,
        path: &str,
        extent: Extent,
        timeout: Duration,
    ) -> Result<ProbeResponse, Failure> {
        let mut headers = self.cookies.headers();
        let etag = if extent == Extent::Head {
            self.etag.clone()
        } else {
            None
        };
        headers.extend(etag.map(|etag| (header::IF_NONE_MATCH, etag)));
        let host = self
            .settings
            .host
            .as_deref()
            .unwrap_or(self.target.authority());

        let request = ProbeRequest {
            host,
            path,
            headers: &headers,
            extent,
        };
        let answer = request.send(&self.connector, &self.target, timeout).await;
        answer.map_err(|error| classify(&error, self.late_streak))
    }
}

fn classify(error: &ProbeError, late_streak: u32) -> Failure {
    let kind = match error {
        ProbeError::ConnectTimeout(_) if late_streak >= LATE_BEFORE_FULL_QUEUE => FailureKind::Late,
        ProbeError::Shortage(shortage) => FailureKind::Unsent(*shortage),
        ProbeError::Late(_) => FailureKind::Late,
        ProbeError::Tls(_) | ProbeError::Broken(_) => FailureKind::Sick,
        // A port forwarder accepts and closes when its backend is dead.
        ProbeError::Closed(_) | ProbeError::ConnectTimeout(_) => FailureKind::Unconnected,
        ProbeError::Unresolved { .. } | ProbeError::Connect(_) => FailureKind::Gone,
    };

    let is_host_silent = match error {
        ProbeError::ConnectTimeout(_) => true,
        ProbeError::Connect(why) => [ErrorKind::HostUnreachable, ErrorKind::NetworkUnreachable]
            .iter()
            .any(|kind| *why == kind.to_string()),
        _ => false,
    };
    Failure {
        kind,
        rejection: None,
        is_denial: false,
        is_host_silent,
        detail: error.to_string(),
    }
}

/// Requires an accepted status code. A successful JSON response with a field `status` must not
/// report a failure there.
pub(crate) fn judge_response(
    settings: &ProbeSettings,
    answer: &ProbeResponse,
) -> Result<(), String> {
    if !settings.accepts(answer.status.as_u16()) {
        return Err(format!("answers {} at {}", answer.status, settings.path()));
    }

    if let Some(wanted) = &settings.contains
        && !String::from_utf8_lossy(&answer.body).contains(wanted)
    {
        let wanted = twinsite_diagnostics::one_line(wanted);
        return Err(format!("answers without `{wanted}` at {}", settings.path()));
    }

    let text = twinsite_diagnostics::without_byte_order_mark(&answer.body);
    let json: Option<serde_json::Value> = serde_json::from_slice(text).ok();
    match json.as_ref().and_then(|json| json.get("status")) {
        Some(status) if answer.status.is_success() && is_failure(status) => Err(format!(
            "reports the status {}",
            twinsite_diagnostics::one_line(&status.to_string())
        )),
        _ => Ok(()),
    }
}

/// An unknown value is no failure, because the status code has reported success.
fn is_failure(status: &serde_json::Value) -> bool {
    const BAD: [&str; 18] = [
        "down",
        "fail",
        "failed",
        "failing",
        "failure",
        "error",
        "unhealthy",
        "unavailable",
        "critical",
        "fatal",
        "dead",
        "red",
        "ko",
        "nok",
        "false",
        "notok",
        "notserving",
        "outofservice",
    ];

    let is_server_error = |code: u64| (500..600).contains(&code);
    match status {
        serde_json::Value::String(word) => {
            BAD.contains(&&*word.to_ascii_lowercase().replace([' ', '_', '-'], ""))
                || word.parse().is_ok_and(is_server_error)
        }
        serde_json::Value::Bool(is_good) => !is_good,
        serde_json::Value::Number(number) => number.as_u64().is_some_and(is_server_error),
        _ => false,
    }
}

pub(crate) fn judge_handshake(answer: &ProbeResponse) -> Result<(), String> {
    if !answer.status.is_success() {
        return Err(format!("Socket.IO answers {}", answer.status));
    }
    let text = String::from_utf8_lossy(&answer.body);
    if text.contains("\"sid\"") {
        Ok(())
    } else {
        Err("Socket.IO opens no session".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncBufReadExt, BufReader};
    use twinsite_model::spec::{ProbeOverrides, ProxyProtocol};

    fn checker(
        at: std::net::SocketAddr,
        probe: ProbeKind,
        proxy_protocol: Option<ProxyProtocol>,
    ) -> Checker {
        let target = ConnectTarget {
            protocol: UpstreamProtocol::Tcp,
            proxy_protocol,
            ..ConnectTarget::cleartext(at.to_string())
        };
        let mut health = HealthSpec {
            probe,
            ..HealthSpec::default()
        };
        health.timeout.0 = Duration::from_mins(1);
        let settings = health.probe_with(&ProbeOverrides::default());
        Checker::new(Arc::default(), target, settings, &health)
    }

    #[tokio::test]
    async fn a_tcp_server_accepts_no_connection_from_a_probe() {
        for proxy_protocol in [None, Some(ProxyProtocol::V1), Some(ProxyProtocol::V2)] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            listener.set_nonblocking(true).unwrap();
            let mut checker = checker(
                listener.local_addr().unwrap(),
                ProbeKind::Tcp,
                proxy_protocol,
            );

            // The kernel completes the handshake if this thread stalls.
            let mut stalls = 0;
            for _ in 0..50 {
                let began = Instant::now();
                assert_eq!(checker.check().await, Ok(()));
                stalls += usize::from(began.elapsed() > Duration::from_millis(20));
            }

            let accepted = listener.incoming().take_while(Result::is_ok).count();
            assert!(accepted <= stalls, "{accepted} with {proxy_protocol:?}");
        }
    }

    #[tokio::test]
    async fn a_probe_names_its_real_addresses_in_version_1() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let mut checker = checker(at, ProbeKind::Http, Some(ProxyProtocol::V1));
        tokio::spawn(async move { checker.check().await });

        let (stream, from) = listener.accept().await.unwrap();
        let header = BufReader::new(stream).lines().next_line().await.unwrap();
        let wanted = format!(
            "PROXY TCP4 127.0.0.1 127.0.0.1 {} {}",
            from.port(),
            at.port()
        );
        assert_eq!(header, Some(wanted));
    }

    #[test]
    fn only_a_known_bad_value_is_a_failure() {
        let is_bad = |text| is_failure(&serde_json::from_str(text).unwrap());
        assert_eq!(
            [
                r#""DOWN""#,
                r#""OUT_OF_SERVICE""#,
                r#""NOT_SERVING""#,
                "false",
                "503",
                r#""503""#
            ]
            .map(is_bad),
            [true; 6]
        );
        assert_eq!(
            [r#""ready""#, r#""yellow""#, "0", "null", r#"{"db":"ok"}"#].map(is_bad),
            [false; 5]
        );
    }

    #[test]
    fn the_full_accept_queue_of_a_stopped_process_is_late() {
        let timeout = ProbeError::ConnectTimeout(Duration::from_secs(1));
        assert_eq!(
            classify(&timeout, 1).kind,
            FailureKind::Unconnected,
            "a host that died during a check"
        );
        assert_eq!(classify(&timeout, 2).kind, FailureKind::Late);
        assert_eq!(
            classify(&ProbeError::Connect("refused".to_owned()), 9).kind,
            FailureKind::Gone
        );
    }
}
