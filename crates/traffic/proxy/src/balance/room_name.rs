//! Finds the name of a room in a request. The name leaves this module only as a hash.

use http::Uri;
use std::borrow::Cow;
use twinsite_model::spec::RouteSpec;
use twinsite_model::{ClusterName, RoomKey};

/// The parts of a request that name its room.
#[derive(Debug)]
pub(crate) struct RoomSelector {
    parameter: Option<String>,
    /// The path segment after this prefix is the name.
    path_prefix: Option<String>,
}

impl RoomSelector {
    pub(crate) fn of(route: &RouteSpec) -> Self {
        Self {
            parameter: route.room_query.clone(),
            path_prefix: route.room_path_prefix().map(str::to_owned),
        }
    }

    /// The room of a request. The query has priority over the path.
    pub(crate) fn room(&self, cluster: &ClusterName, uri: &Uri) -> Option<RoomKey> {
        let in_query = self
            .parameter
            .as_deref()
            .and_then(|name| parameter(uri.query()?, name));
        let name = in_query.or_else(|| segment(uri.path(), self.path_prefix.as_deref()?))?;
        Some(RoomKey::of(cluster, &name))
    }
}

/// The first non-empty value of a query parameter, decoded.
pub(crate) fn parameter<'a>(query: &'a str, name: &str) -> Option<Cow<'a, str>> {
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    pairs
        .find(|(key, value)| key == name && !value.is_empty())
        .map(|(_, value)| value)
}

fn segment<'a>(path: &'a str, prefix: &str) -> Option<Cow<'a, str>> {
    let segment = path
        .strip_prefix(prefix)?
        .split('/')
        .next()
        .filter(|segment| !segment.is_empty())?;
    Some(percent_encoding::percent_decode_str(segment).decode_utf8_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_decoded() {
        assert_eq!(
            parameter("peerId=1&roomId=board%20room", "roomId").as_deref(),
            Some("board room")
        );
        assert_eq!(parameter("roomId=&x=1", "roomId"), None);
        assert_eq!(parameter("x=roomId", "roomId"), None);
        assert_eq!(
            segment("/doc/a%20b+c/history", "/doc/").as_deref(),
            Some("a b+c")
        );
        assert_eq!(
            [segment("/doc/", "/doc/"), segment("/docs/a", "/doc/")],
            [None, None]
        );
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// A name is never empty, and is found again in a query that encodes it.
        #[test]
        fn fuzz_room_names(
            bytes in twinsite_fuzz::mutated(
                [
                    "peerId=1&roomId=board%20room",
                    "roomId=&roomId=%e2%82%ac+x",
                    "room%49d=a;b",
                    "/doc/%ff%2f/x",
                ]
                .map(Vec::from)
                .into(),
            ),
        ) {
            let text = String::from_utf8_lossy(&bytes);
            if let Some(found) = parameter(&text, "roomId").or_else(|| segment(&text, "/doc/")) {
                let query = form_urlencoded::Serializer::new(String::new())
                    .append_pair("roomId", &found)
                    .finish();
                proptest::prop_assert!(!found.is_empty());
                proptest::prop_assert_eq!(parameter(&query, "roomId"), Some(found));
            }
        }
    }
}
