//! The affinity cookie. Its value is a list of hashes, separated by dots: one for each group of
//! upstreams behind a host name.
//!
//! The cookie leads a client's later requests to the same upstream of each group.

use http::{HeaderMap, HeaderValue, header};
use std::fmt;
use twinsite_model::RoomKey;
use twinsite_model::spec::Scheme;

/// Maximum number of entries.
const ENTRIES_MAX: usize = 8;

/// One entry of the cookie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    /// A meeting room, on whichever upstream it is now: 32 hexadecimal digits.
    Room(RoomKey),
    /// An upstream: 16 hexadecimal digits.
    Upstream(u64),
}

impl Entry {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        match text.len() {
            16 => u64::from_str_radix(text, 16).ok().map(Self::Upstream),
            _ => text.parse().ok().map(Self::Room),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Room(room) => room.fmt(f),
            Self::Upstream(id) => write!(f, "{id:016x}"),
        }
    }
}

/// The cookie as a client sent it.
#[derive(Debug)]
pub(super) struct AffinityCookie {
    name: &'static str,
    scheme: Scheme,
    entries: Vec<Entry>,
}

impl AffinityCookie {
    /// Reads the cookie of a request. Invalid entries are ignored, and other cookies may contain
    /// any bytes.
    pub(super) fn read(name: &'static str, scheme: Scheme, headers: &HeaderMap) -> Self {
        let lines = headers.get_all(header::COOKIE).iter();
        let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let value = pairs.find_map(|pair| {
            pair.trim_ascii()
                .strip_prefix(name.as_bytes())?
                .strip_prefix(b"=")
        });
        let entries = value
            .unwrap_or_default()
            .split(|byte| *byte == b'.')
            .take(ENTRIES_MAX);

        Self {
            name,
            scheme,
            entries: entries.filter_map(Entry::parse).collect(),
        }
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> {
        self.entries.iter().copied()
    }

    /// Returns the `Set-Cookie` value that puts `new` in place of the route's entries. `None` if
    /// `new` is already the first of them.
    ///
    /// `is_of_route` tells whether an entry leads to an upstream of the request's route.
    pub(super) fn replacing(
        &self,
        new: Entry,
        is_of_route: impl Fn(Entry) -> bool,
    ) -> Option<HeaderValue> {
        // Only the route's first entry is ever used, so a later one does not suffice.
        if self.entries().find(|entry| is_of_route(*entry)) == Some(new) {
            return None;
        }

        // All routes of a host share the cookie, so their entries stay. The new entry comes first,
        // so that a full cookie loses its oldest.
        let others = self
            .entries()
            .filter(|entry| *entry != new && !is_of_route(*entry));
        let entries: Vec<_> = std::iter::once(new)
            .chain(others)
            .take(ENTRIES_MAX)
            .map(|entry| entry.to_string())
            .collect();

        // A login may return from its identity provider by a cross-site POST, which must reach the
        // same upstream. Only `SameSite=None` sends the cookie then, and browsers accept that only
        // with `Secure`.
        let scope = if self.scheme == Scheme::Https {
            "Secure; SameSite=None"
        } else {
            "SameSite=Lax"
        };
        HeaderValue::from_str(&format!(
            "{}={}; Path=/; HttpOnly; {scope}",
            self.name,
            entries.join(".")
        ))
        .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: HeaderValue) -> AffinityCookie {
        AffinityCookie::read(
            "c",
            Scheme::Https,
            &HeaderMap::from_iter([(header::COOKIE, line)]),
        )
    }

    #[test]
    fn a_new_entry_replaces_only_those_of_its_route() {
        let cookie = read(
            HeaderValue::from_bytes(b"cc=\xff; c=0000000000000001.junk.0000000000000009").unwrap(),
        );
        let is_of_route = |entry| matches!(entry, Entry::Upstream(1 | 2));
        assert_eq!(cookie.replacing(Entry::Upstream(1), is_of_route), None);
        assert_eq!(
            cookie.replacing(Entry::Upstream(2), is_of_route).unwrap(),
            "c=0000000000000002.0000000000000009; Path=/; HttpOnly; Secure; SameSite=None"
        );
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Any request cookie leads to a response cookie that reads back with the new entry first.
        #[test]
        fn fuzz_affinity_cookie(
            bytes in twinsite_fuzz::mutated(
                [
                    "a=b; c=00000000000000ff.000102030405060708090a0b0c0d0e0f",
                    "c=..;c=+000000000000001",
                ]
                .map(Vec::from)
                .into(),
            ),
        ) {
            let Ok(line) = HeaderValue::from_bytes(&bytes) else {
                return Ok(());
            };
            let new = Entry::Room(RoomKey([7; 16]));
            let returned = read(read(line).replacing(new, |_| false).unwrap());
            proptest::prop_assert_eq!(returned.entries().next(), Some(new));
        }
    }
}
