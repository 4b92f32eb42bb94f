//! Access to the console. Other users of the host, and pages of other origins, can reach its port
//! too.

use http::HeaderMap;
use http::header::{AUTHORIZATION, HOST, ORIGIN};
use http::uri::Authority;
use std::io;

/// Returns 128 random bits as text.
pub(crate) fn random_secret() -> io::Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// Whether a request comes from the console's own origin, or from no page. Any port counts, because
/// a tunnel may change it. Any other host name is rejected, because its owner can point it at
/// loopback.
pub(crate) fn is_own_origin(headers: &HeaderMap) -> bool {
    let Some(host) = headers
        .get(HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok())
    else {
        return false;
    };
    ["127.0.0.1", "localhost", "[::1]"].contains(&host.host())
        && headers
            .get(ORIGIN)
            .is_none_or(|origin| *origin == format!("http://{host}"))
}

/// Whether a request carries the secret. Hashes compare in constant time.
pub(crate) fn has_secret(headers: &HeaderMap, secret: &str) -> bool {
    let given = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    given.is_some_and(|given| blake3::hash(given) == blake3::hash(secret.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn only_the_own_origin_on_loopback_is_accepted() {
        for (host, origin, expected) in [
            ("127.0.0.1:80", None, true),
            ("localhost:8000", Some("http://localhost:8000"), true),
            ("127.0.0.1:80", Some("http://127.0.0.1:81"), false),
            ("127.0.0.1:80", Some("null"), false),
            (
                "127.0.0.1.example.org:80",
                Some("http://127.0.0.1.example.org:80"),
                false,
            ),
            ("", None, false),
        ] {
            let pairs: Vec<_> = [("host", host)]
                .into_iter()
                .chain(origin.map(|it| ("origin", it)))
                .collect();
            assert_eq!(
                is_own_origin(&headers(&pairs)),
                expected,
                "{host} {origin:?}"
            );
        }
    }

    #[test]
    fn only_the_whole_secret_is_accepted() {
        let with = |value| has_secret(&headers(&[("authorization", value)]), "abcd");
        assert_eq!(
            [
                with("Bearer abcd"),
                with("Bearer abc"),
                with("Bearer "),
                with("abcd")
            ],
            [true, false, false, false]
        );
        assert!(!has_secret(&HeaderMap::new(), "abcd"));
    }
}
