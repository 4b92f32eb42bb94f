//! Addresses of sites.

use super::host;
use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::document::Word;
use twinsite_model::spec::Scheme;

/// A site address: scheme, host and port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) scheme: Scheme,
    /// `None` matches any host.
    pub(crate) host: Option<String>,
    /// `None` for 80 and 443, which stand for the ordinary ports of the cluster.
    pub(crate) port: Option<u16>,
}

/// Parses a site address such as `example.com`, `http://example.com`, `*.example.com` or `:80`.
/// `has_tls` is true if the site has the directive `tls`.
pub(crate) fn read(word: &Word, has_tls: bool, notes: &mut Diagnostics) -> Option<Address> {
    let wrong = |what: &str, remedy: &str, notes: &mut Diagnostics| {
        notes.error(
            &word.place,
            format!("`{}`: {what}", shown(&word.text)),
            remedy,
        )
    };

    let (scheme, rest) = match word.text.split_once("://") {
        None => (None, word.text.as_str()),
        Some(("http", rest)) => (Some(Scheme::Http), rest),
        Some(("https", rest)) => (Some(Scheme::Https), rest),
        Some(_) => {
            return wrong(
                "the scheme is not supported",
                "write `http://` or `https://`",
                notes,
            );
        }
    };
    if rest.contains('/') {
        return wrong(
            "a site address must have no path",
            "write only the host, and `handle /path/* {` in the site",
            notes,
        );
    }

    let (host, port) = match rest.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (rest, None),
    };

    let is_any = host.is_empty() || host == "*";
    let (scheme, port) = match (scheme, port.map(str::parse::<u16>)) {
        (Some(scheme), None) => (scheme, None),
        (None | Some(Scheme::Http), Some(Ok(80))) => (Scheme::Http, None),
        (None | Some(Scheme::Https), Some(Ok(443))) | (None, None) => (Scheme::Https, None),
        (Some(_), Some(Ok(80 | 443))) => {
            return wrong("scheme and port conflict", "write one of them", notes);
        }
        (_, Some(Ok(0) | Err(_))) => {
            return wrong(
                "the port is not a number from 1 to 65535",
                "write one port, as in `:8080`",
                notes,
            );
        }
        (None, Some(Ok(port))) if is_any && !has_tls => (Scheme::Http, Some(port)),
        (scheme, Some(Ok(port))) => (scheme.unwrap_or(Scheme::Https), Some(port)),
    };

    if is_any {
        return Some(Address {
            scheme,
            host: None,
            port,
        });
    }

    match host::read(host) {
        Some(host) => Some(Address {
            scheme,
            host: Some(host),
            port,
        }),
        None => {
            let remedy =
                "write `example.com`, `*.example.com` for all subdomains, or `[2001:db8::1]`";
            wrong("this is not a host", remedy, notes)
        }
    }
}
