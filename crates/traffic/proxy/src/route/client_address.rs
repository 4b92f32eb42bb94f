//! Determines the client address of a request behind trusted proxies.

use crate::exchange::headers::{FORWARDED_FOR, FORWARDED_PROTO};
use http::header::{HeaderMap, HeaderValue};
use std::net::{IpAddr, SocketAddr};
use twinsite_model::spec::{Cidr, Scheme};

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) client: IpAddr,
    /// The local port of the connection.
    pub(crate) port: u16,
    /// Whether a trusted proxy sent the request. Its forwarded scheme, host and port are then
    /// trusted too.
    pub(crate) is_trusted: bool,
    /// The scheme that the client used, towards this node or towards the trusted proxy.
    pub(crate) scheme: Scheme,
}

impl Origin {
    /// Determines the origin of a request from its headers and its connection's peer address, port
    /// and scheme.
    pub(crate) fn of(
        connection: IpAddr,
        port: u16,
        scheme: Scheme,
        headers: &HeaderMap,
        trusted: &[Cidr],
    ) -> Self {
        let connection = connection.to_canonical();
        let is_trusted = trusted.iter().any(|prefix| prefix.contains(connection));
        let client = if is_trusted {
            client(connection, headers, trusted)
        } else {
            connection
        };
        let scheme = if is_trusted {
            forwarded_scheme(headers).unwrap_or(scheme)
        } else {
            scheme
        };

        Self {
            client,
            port,
            is_trusted,
            scheme,
        }
    }
}

/// Returns the scheme in `X-Forwarded-Proto`, if the header is single and valid.
fn forwarded_scheme(headers: &HeaderMap) -> Option<Scheme> {
    let mut values = headers.get_all(&FORWARDED_PROTO).iter();
    let first = values.next().map(HeaderValue::as_bytes)?;
    if values.next().is_some() {
        return None;
    }

    match first {
        b"https" => Some(Scheme::Https),
        b"http" => Some(Scheme::Http),
        _ => None,
    }
}

/// Returns the client address: the connection's peer, unless that is a trusted proxy.
///
/// Behind a trusted proxy, the client is the rightmost `X-Forwarded-For` entry that is not itself a
/// trusted proxy. Entries further left can be forged. An entry that is not an address ends the
/// search, because no entry beyond it can be verified.
fn client(connection: IpAddr, headers: &HeaderMap, trusted: &[Cidr]) -> IpAddr {
    let mut client = connection;
    let is_trusted = |address: IpAddr| trusted.iter().any(|prefix| prefix.contains(address));

    // Several lines are one list (RFC 9110 section 5.3).
    let lines = headers.get_all(&FORWARDED_FOR).iter();
    let words = lines
        .rev()
        .flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    for word in words {
        if !is_trusted(client) {
            return client;
        }
        let Some(named) = address(word) else {
            return client;
        };
        client = named;
    }

    client
}

/// Parses an address with an optional port: `192.0.2.1`, `192.0.2.1:4711`, `2001:db8::1`,
/// `[2001:db8::1]`, `[2001:db8::1]:4711`.
fn address(word: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(word).ok()?.trim_matches([' ', '\t']);
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(text);
    let parsed = bare
        .parse()
        .or_else(|_| text.parse().map(|with_port: SocketAddr| with_port.ip()));
    parsed.ok().map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn found(connection: &str, lines: &[&str], trusted: &[&str]) -> String {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(&FORWARDED_FOR, HeaderValue::from_str(line).unwrap());
        }

        let trusted: Vec<Cidr> = trusted
            .iter()
            .map(|prefix| prefix.parse().unwrap())
            .collect();
        Origin::of(
            connection.parse().unwrap(),
            443,
            Scheme::Http,
            &headers,
            &trusted,
        )
        .client
        .to_string()
    }

    const TRUSTED: [&str; 2] = ["10.0.0.0/8", "2001:db8:1::/48"];

    #[test]
    fn forwarded_for_is_ignored_from_untrusted_peers() {
        assert_eq!(found("192.0.2.1", &["198.51.100.1"], &TRUSTED), "192.0.2.1");
        assert_eq!(found("10.0.0.1", &["198.51.100.1"], &[]), "10.0.0.1");
        assert_eq!(found("::ffff:192.0.2.1", &[], &[]), "192.0.2.1");
    }

    #[test]
    fn the_rightmost_untrusted_address_is_the_client() {
        assert_eq!(
            found("10.0.0.1", &["198.51.100.1"], &TRUSTED),
            "198.51.100.1"
        );
        assert_eq!(
            found(
                "10.0.0.1",
                &["203.0.113.9, 198.51.100.1, 10.0.0.2"],
                &TRUSTED
            ),
            "198.51.100.1"
        );

        assert_eq!(
            found(
                "10.0.0.1",
                &["203.0.113.9", "198.51.100.1,10.0.0.2"],
                &TRUSTED
            ),
            "198.51.100.1"
        );

        assert_eq!(
            found("10.0.0.1", &["10.0.0.3, 10.0.0.2"], &TRUSTED),
            "10.0.0.3"
        );
        assert_eq!(
            found("::ffff:10.0.0.1", &["198.51.100.1"], &TRUSTED),
            "198.51.100.1"
        );
        assert_eq!(
            found("2001:db8:1::5", &["[2001:db8:2::7]:443"], &TRUSTED),
            "2001:db8:2::7"
        );
    }

    #[test]
    fn addresses_are_read_with_and_without_ports() {
        for word in [
            "192.0.2.1",
            " 192.0.2.1:80\t",
            "::ffff:192.0.2.1",
            "[::ffff:192.0.2.1]:80",
        ] {
            assert_eq!(
                address(word.as_bytes()),
                Some("192.0.2.1".parse().unwrap()),
                "{word}"
            );
        }

        assert_eq!(
            address(b"[2001:db8::1]"),
            Some("2001:db8::1".parse().unwrap())
        );

        for word in [
            "",
            "unknown",
            "_hidden",
            "192.0.2.1:",
            "192.0.2.300",
            "[192.0.2.1",
            "\u{e9}",
        ] {
            assert_eq!(address(word.as_bytes()), None, "{word}");
        }
    }

    #[test]
    fn an_invalid_entry_ends_the_search() {
        assert_eq!(
            found("10.0.0.1", &["198.51.100.1, unknown, 10.0.0.2"], &TRUSTED),
            "10.0.0.2"
        );
        assert_eq!(found("10.0.0.1", &["198.51.100.1, "], &TRUSTED), "10.0.0.1");
    }

    #[test]
    fn a_trusted_proxy_sets_the_scheme() {
        let scheme = |connection: &str, values: &[&str]| {
            let mut headers = HeaderMap::new();
            for one in values {
                headers.append(&FORWARDED_PROTO, HeaderValue::from_str(one).unwrap());
            }

            Origin::of(
                connection.parse().unwrap(),
                80,
                Scheme::Http,
                &headers,
                &["10.0.0.0/8".parse().unwrap()],
            )
            .scheme
        };
        assert_eq!(scheme("10.0.0.1", &["https"]), Scheme::Https);

        for not in [&["http"][..], &[], &["gopher"], &["https", "http"]] {
            assert_eq!(scheme("10.0.0.1", not), Scheme::Http, "{not:?}");
        }
        assert_eq!(scheme("192.0.2.1", &["https"]), Scheme::Http);
    }

    proptest! {
        /// The entry from the trusted proxy wins over any text that the client put before it.
        #[test]
        fn a_client_cannot_choose_its_address(written in "[ -~]{0,40}") {
            let line = format!("{written}, 198.51.100.1");
            prop_assert_eq!(found("10.0.0.1", &[&line], &TRUSTED), "198.51.100.1");
        }
    }

    proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// The chosen client was named by a trusted proxy: all entries to its right are trusted.
        #[test]
        fn fuzz_forwarded_for(
            line in twinsite_fuzz::mutated(
                [
                    "203.0.113.9, 198.51.100.1:80, 10.0.0.2",
                    "[2001:db8:2::7]:443,10.0.0.3",
                    "unknown, 10.0.0.2, 10.0.0.3",
                ]
                .map(|line| line.as_bytes().to_vec())
                .into(),
            ),
        ) {
            let Ok(value) = HeaderValue::from_bytes(&line) else {
                return Ok(());
            };
            let headers = HeaderMap::from_iter([(FORWARDED_FOR.clone(), value)]);
            let trusted: Vec<Cidr> = TRUSTED
                .iter()
                .map(|prefix| prefix.parse().unwrap())
                .collect();
            let is_trusted =
                |address: IpAddr| trusted.iter().any(|prefix| prefix.contains(address));
            let balancer = "10.0.0.1".parse().unwrap();
            let found = client(balancer, &headers, &trusted);
            let mut named = line.rsplit(|byte| *byte == b',').map(address);
            let after: Vec<_> = named
                .by_ref()
                .take_while(|named| *named != Some(found))
                .collect();
            if found != balancer {
                prop_assert!(
                    after.iter().all(|named| named.is_some_and(is_trusted)),
                    "{} {:?}",
                    found,
                    after
                );
            }
        }
    }
}
