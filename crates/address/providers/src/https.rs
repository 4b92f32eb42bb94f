//! HTTPS calls to a hosting provider's API: one request and its size-limited response per
//! connection.
//!
//! Knowing whether a failed call may have taken effect matters more than speed. The client
//! therefore records when the first byte of a request is written. A failure before that has had no
//! effect.

mod connect;

pub(super) use connect::DeadlineStream;
pub use connect::{ProviderEndpoint, ProviderEndpointError};

use super::RoutedError;
use super::budget::{Budget, Priority};
use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::Full;
use rustls::ClientConfig;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use twinsite_connector::{
    ConnectError, Connector, RequestError, TlsSetupError, client_config, fetch, start_tls,
};
use twinsite_floating_ip::boot_now;
use twinsite_model::BootTime;

/// Size limit of a response, in bytes. Lists of destinations are the longest.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// Why there is no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum HttpsError {
    /// The request was not sent.
    #[error("not reached: {0}")]
    NotSent(String),
    /// The request was at least partly sent, and may have taken effect.
    #[error("{0}")]
    Lost(String),
    /// The budget allows no request now.
    #[error("{0}")]
    Deferred(String),
}

impl From<HttpsError> for RoutedError {
    fn from(error: HttpsError) -> Self {
        match error {
            HttpsError::NotSent(_) => Self::Refused(error.to_string()),
            HttpsError::Lost(why) => Self::Unanswered(why),
            HttpsError::Deferred(why) => Self::Deferred(why),
        }
    }
}

/// Limits of one request.
#[derive(Debug, Clone)]
pub(super) struct SendOptions<'a> {
    /// Timeout of the whole exchange.
    pub(super) timeout: Duration,
    /// Deadline for sending, counted from the host's boot and checked before every write. The
    /// cluster may order another move after this time, and a late request could undo that move.
    pub(super) until: Option<BootTime>,
    /// The rate limit that counts the request.
    pub(super) budget: Option<(&'a Budget, Priority)>,
    /// Set when the first byte is written.
    pub(super) is_sent: Arc<AtomicBool>,
}

impl<'a> SendOptions<'a> {
    pub(super) fn within(timeout: Duration) -> Self {
        Self {
            timeout,
            until: None,
            budget: None,
            is_sent: Arc::default(),
        }
    }

    pub(super) fn counted(self, budget: &'a Budget, priority: Priority) -> Self {
        Self {
            budget: Some((budget, priority)),
            ..self
        }
    }
}

/// A complete response.
#[derive(Debug, Clone)]
pub(super) struct HttpResponse {
    pub(super) status: StatusCode,
    pub(super) headers: http::HeaderMap,
    pub(super) body: Bytes,
}

/// HTTPS client for one provider.
#[derive(Clone)]
pub(super) struct HttpsClient {
    endpoint: ProviderEndpoint,
    /// Resolves the host's name and connects. A persistent connector keeps the last known
    /// addresses, even if the resolver reports that the name does not exist.
    connector: Arc<Connector>,
    tls: Arc<ClientConfig>,
}

impl HttpsClient {
    /// Trusts the CA certificates in a file, or the system's.
    pub(super) fn new(
        endpoint: ProviderEndpoint,
        authorities: Option<&Path>,
    ) -> Result<Self, TlsSetupError> {
        let mut config = client_config(authorities)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self {
            endpoint,
            connector: Arc::new(Connector::persistent()),
            tls: Arc::new(config),
        })
    }

    /// Returns a client with the same trust settings for another endpoint.
    pub(super) fn at(&self, endpoint: ProviderEndpoint) -> Self {
        Self {
            endpoint,
            ..self.clone()
        }
    }

    pub(super) const fn endpoint(&self) -> &ProviderEndpoint {
        &self.endpoint
    }

    /// Sends a request and reads the response. `path` is appended to the endpoint's path. A
    /// complete response is `Ok` whatever its status. The request is never retried.
    pub(super) async fn send(
        &self,
        request: http::request::Builder,
        path: &str,
        body: impl Into<Bytes>,
        options: SendOptions<'_>,
    ) -> Result<HttpResponse, HttpsError> {
        if let Some((budget, priority)) = options.budget {
            budget.admit(priority).map_err(HttpsError::Deferred)?;
        }

        let host = self.endpoint.host_and_port();
        let request = request
            .uri(format!("{}{path}", self.endpoint.path()))
            .header(header::HOST, host)
            .header(header::CONNECTION, "close")
            .header(header::ACCEPT, "application/json")
            .header(
                header::USER_AGENT,
                concat!("twinsite/", env!("CARGO_PKG_VERSION")),
            )
            .body(Full::new(body.into()))
            .map_err(|error| HttpsError::NotSent(error.to_string()))?;

        let SendOptions {
            timeout, is_sent, ..
        } = &options;
        let answered = tokio::time::timeout(*timeout, self.exchange(request, &options)).await;
        let failed = match answered {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no whole answer within {} ms", timeout.as_millis()),
        };
        let kind = if is_sent.load(Ordering::Acquire) {
            HttpsError::Lost
        } else {
            HttpsError::NotSent
        };
        Err(kind(format!("{}: {failed}", self.endpoint.host())))
    }

    /// Opens a TLS connection, sends the request, and reads the whole response. The caller must
    /// limit the total time with `options.timeout`.
    async fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        options: &SendOptions<'_>,
    ) -> Result<HttpResponse, ExchangeError> {
        let host = self.endpoint.host();
        let SendOptions {
            timeout,
            until,
            budget,
            is_sent,
        } = options;
        let connect = async {
            let stream = self
                .connector
                .connect_tcp(host, self.endpoint.port(), *timeout)
                .await;
            let stream = stream?;
            Ok::<_, ExchangeError>(start_tls(Box::new(stream), host, Arc::clone(&self.tls)).await?)
        };

        // A connection is useless after `until`, because no data may be sent then. The response may
        // still arrive later.
        let connected = tokio::time::timeout(
            until.map_or(*timeout, |until| until.since(boot_now())),
            connect,
        )
        .await;
        let stream = connected.map_err(|_| ExchangeError::Late)??;

        // The request counts only now, because a failed connection does not reach the provider's
        // API.
        if let Some((budget, priority)) = budget {
            budget.spend(*priority);
        }

        // This stream refuses to write after `until`, and sets `is_sent` at its first write.
        let stream = Box::new(DeadlineStream::new(stream, *until, Arc::clone(is_sent)));
        let (head, body) = fetch(stream, request, ANSWER_BYTES_MAX).await?.into_parts();
        Ok(HttpResponse {
            status: head.status,
            headers: head.headers,
            body,
        })
    }
}

/// Why an exchange failed. The caller adds whether the request was sent.
#[derive(Debug, thiserror::Error)]
enum ExchangeError {
    #[error("cannot connect: {0}")]
    Connect(#[from] ConnectError),
    #[error("cannot connect: the deadline has passed")]
    Late,
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Builds a sensitive header value, which is never printed or stored in an HTTP/2 table.
pub(super) fn secret_header(value: &str) -> Result<HeaderValue, HttpsError> {
    let mut value = HeaderValue::from_str(value).map_err(|_| {
        HttpsError::NotSent(
            "a secret contains characters that are invalid in an HTTP header".to_owned(),
        )
    })?;
    value.set_sensitive(true);
    Ok(value)
}

/// Percent-encodes a path segment, except for letters, digits and `-._~:` (RFC 3986 section 3.3).
pub(super) fn segment(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len() + 8);
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~:".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

#[cfg(test)]
mod tests;
