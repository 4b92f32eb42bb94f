//! A provider's endpoint, and the connection to it.

use serde::Deserialize;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use twinsite_floating_ip::boot_now;
use twinsite_model::BootTime;

/// The address of an API: `https://HOST[:PORT][/PATH]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ProviderEndpoint {
    host: String,
    port: u16,
    path: String,
}

/// Why a string is not the address of an API.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not an API URL: write `https://HOST[:PORT][/PATH]`, for example \
     `https://eu.api.ovh.com/1.0`"
)]
pub struct ProviderEndpointError(String);

impl ProviderEndpoint {
    /// The host, an IPv6 address without brackets.
    pub(super) fn host(&self) -> &str {
        &self.host
    }

    pub(super) const fn port(&self) -> u16 {
        self.port
    }

    /// The base path of all requests, without a trailing slash.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// The value of the `Host` header.
    pub(super) fn host_and_port(&self) -> String {
        let host = if self.host.contains(':') {
            format!("[{}]", self.host)
        } else {
            self.host.clone()
        };
        if self.port == 443 {
            host
        } else {
            format!("{host}:{}", self.port)
        }
    }
}

impl fmt::Display for ProviderEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}{}", self.host_and_port(), self.path)
    }
}

impl TryFrom<String> for ProviderEndpoint {
    type Error = ProviderEndpointError;
    fn try_from(text: String) -> Result<Self, ProviderEndpointError> {
        text.parse()
    }
}

impl FromStr for ProviderEndpoint {
    type Err = ProviderEndpointError;
    fn from_str(text: &str) -> Result<Self, ProviderEndpointError> {
        let bad = || ProviderEndpointError(text.chars().take(120).collect());
        let uri: http::Uri = text.parse().map_err(|_| bad())?;
        let authority = uri.authority().ok_or_else(bad)?;
        let is_plain = uri.scheme_str() == Some("https") && uri.query().is_none();
        if !is_plain || authority.as_str().contains('@') || authority.host().is_empty() {
            return Err(bad());
        }

        let host = authority
            .host()
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let path = uri.path().trim_end_matches('/').to_owned();
        Ok(Self {
            host,
            port: authority.port_u16().unwrap_or(443),
            path,
        })
    }
}

/// A stream that rejects writes after a deadline, and records whether a write was attempted.
pub(crate) struct DeadlineStream<S> {
    stream: S,
    until: Option<BootTime>,
    is_sent: Arc<AtomicBool>,
}

impl<S> DeadlineStream<S> {
    pub(crate) const fn new(stream: S, until: Option<BootTime>, is_sent: Arc<AtomicBool>) -> Self {
        Self {
            stream,
            until,
            is_sent,
        }
    }

    /// Runs before every write, so that a process that stalled past the deadline cannot send the
    /// call.
    fn begin(&self) -> io::Result<()> {
        if self.until.is_some_and(|until| boot_now() >= until) {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the deadline has passed: not sent",
            ));
        }
        // Set before the write, because a failed write may have sent part of the data.
        self.is_sent.store(true, Ordering::Release);
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DeadlineStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for DeadlineStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.begin()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_must_be_a_plain_https_url() {
        let ovh: ProviderEndpoint = "https://eu.api.ovh.com/1.0/".parse().unwrap();
        assert_eq!(
            (ovh.host(), ovh.port, ovh.path()),
            ("eu.api.ovh.com", 443, "/1.0")
        );
        assert_eq!(ovh.to_string(), "https://eu.api.ovh.com/1.0");

        let local: ProviderEndpoint = "https://[::1]:8443".parse().unwrap();
        assert_eq!(
            (local.host(), local.host_and_port().as_str(), local.path()),
            ("::1", "[::1]:8443", "")
        );

        for bad in [
            "http://eu.api.ovh.com",
            "eu.api.ovh.com",
            "https://",
            "https://a@b/",
            "https://a/?b=c",
            "",
        ] {
            assert!(bad.parse::<ProviderEndpoint>().is_err(), "{bad}");
        }
    }
}
