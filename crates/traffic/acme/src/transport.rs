//! HTTPS for the ACME library. It keeps the last response, because the library drops `Retry-After`
//! and the account's list of orders.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use parking_lot::Mutex;
use rustls::ClientConfig;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use twinsite_connector::{Connector, client_config, fetch, start_tls};
use twinsite_model::WallTime;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response body, in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Upper limit for `Retry-After`. Let's Encrypt's longest limits last a week.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(8 * 24);

/// A complete response.
#[derive(Debug, Clone, Default)]
pub(crate) struct RawResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl RawResponse {
    pub(crate) fn header(&self, name: header::HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the delay of `Retry-After`, which is a number of seconds or a date (RFC 9110 section
    /// 10.2.3).
    pub(crate) fn retry_after(&self, now: WallTime) -> Option<Duration> {
        let value = self.header(header::RETRY_AFTER)?.trim();
        let delay = match value.parse() {
            Ok(seconds) => Duration::from_secs(seconds),
            Err(_) => {
                let date = httpdate::parse_http_date(value)
                    .ok()?
                    .duration_since(UNIX_EPOCH)
                    .ok()?;
                WallTime(0).plus(date).since(now)
            }
        };
        Some(delay.min(RETRY_AFTER_MAX))
    }
}

/// HTTPS client with one connection per request. Clones share the last response.
#[derive(Clone)]
pub(crate) struct Transport {
    connector: Arc<Connector>,
    tls: Arc<ClientConfig>,
    last: Arc<Mutex<Option<RawResponse>>>,
}

impl Transport {
    /// Trusts the CA certificates in a file, or the host's.
    pub(crate) fn new(ca_file: Option<&Path>) -> Result<Self, String> {
        let mut tls = client_config(ca_file).map_err(|error| format!("acme.ca_file: {error}"))?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self {
            connector: Arc::new(Connector::persistent()),
            tls: Arc::new(tls),
            last: Arc::default(),
        })
    }

    /// Returns the response to the last request; `None` if it got none.
    pub(crate) fn last_response(&self) -> Option<RawResponse> {
        self.last.lock().clone()
    }

    async fn exchange(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Result<RawResponse, Box<dyn Error + Send + Sync>> {
        let (mut head, body) = request.into_parts();
        let url = std::mem::take(&mut head.uri);
        let authority = if url.scheme_str() == Some("https") {
            url.authority()
        } else {
            None
        };
        let authority = authority.ok_or_else(|| format!("`{url}` is not an HTTPS URL"))?;
        head.uri = url
            .path_and_query()
            .cloned()
            .map(Uri::from)
            .unwrap_or_default();
        head.headers.insert(
            header::HOST,
            authority.as_str().parse().map_err(|_| "invalid host")?,
        );
        let agent = concat!("twinsite/", env!("CARGO_PKG_VERSION"), " instant-acme");
        head.headers
            .insert(header::USER_AGENT, HeaderValue::from_static(agent));
        let Ok(body) = body.collect().await;

        let host = authority.host().trim_matches(['[', ']']);
        let stream = self
            .connector
            .connect_tcp(host, authority.port_u16().unwrap_or(443), REQUEST_TIMEOUT)
            .await;
        let stream = start_tls(Box::new(stream?), host, Arc::clone(&self.tls)).await?;
        let request = Request::from_parts(head, Full::new(body.to_bytes()));
        let (head, body) = fetch(stream, request, BODY_BYTES_MAX).await?.into_parts();
        Ok(RawResponse {
            status: head.status,
            headers: head.headers,
            body,
        })
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let transport = self.clone();
        Box::pin(async move {
            let result = tokio::time::timeout(REQUEST_TIMEOUT, transport.exchange(request)).await;
            let result = result.unwrap_or_else(|_| {
                Err(format!("no response within {} s", REQUEST_TIMEOUT.as_secs()).into())
            });
            *transport.last.lock() = result.as_ref().ok().cloned();

            let raw = result.map_err(instant_acme::Error::Other)?;
            let (mut parts, ()) = Response::new(()).into_parts();
            parts.status = raw.status;
            parts.headers = raw.headers;
            Ok(BytesResponse {
                parts,
                body: Box::new(raw.body),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_is_limited() {
        let delay = |value: &str| {
            let headers = HeaderMap::from_iter([(header::RETRY_AFTER, value.parse().unwrap())]);
            RawResponse {
                headers,
                ..RawResponse::default()
            }
            .retry_after(WallTime(60_000))
        };
        assert_eq!(delay("120"), Some(Duration::from_secs(120)));
        assert_eq!(
            delay("Thu, 01 Jan 1970 00:01:30 GMT"),
            Some(Duration::from_secs(30))
        );
        assert_eq!(delay("18446744073709551615"), Some(RETRY_AFTER_MAX));
        assert_eq!(delay("soon"), None);
    }
}
