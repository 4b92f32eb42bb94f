//! The `hosts` and the `path` of a route, prepared for matching.

use percent_encoding::percent_decode_str;
use twinsite_model::spec::PathGlob;

#[derive(Debug)]
pub(crate) enum HostPattern {
    Any,
    Exact(String),
    /// Any subdomain; stored with its leading dot.
    Below(String),
}

#[derive(Debug)]
pub(crate) enum PathPattern {
    Exact(String),
    Prefix(String),
    /// Matches every spelling.
    Normalized(PathGlob),
}

impl HostPattern {
    pub(crate) fn new(written: &str) -> Self {
        let written = written.to_ascii_lowercase();
        match written.strip_prefix('*') {
            Some("") => Self::Any,
            Some(below) => Self::Below(below.to_owned()),
            None => Self::Exact(written),
        }
    }

    pub(crate) fn matches(&self, host: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(name) => host.eq_ignore_ascii_case(name),
            Self::Below(suffix) => is_below(host, suffix),
        }
    }

    /// Matches a pattern as it is written, without an allocation.
    pub(crate) fn written_matches(written: &str, host: &str) -> bool {
        match written.strip_prefix('*') {
            Some(suffix) => is_below(host, suffix),
            None => host.eq_ignore_ascii_case(written),
        }
    }
}

fn is_below(host: &str, suffix: &str) -> bool {
    let cut = host.len().saturating_sub(suffix.len());
    cut > 0
        && host
            .get(cut..)
            .is_some_and(|end| end.eq_ignore_ascii_case(suffix))
}

impl PathPattern {
    pub(crate) fn new(written: &str, is_normalized: bool) -> Self {
        if is_normalized && let Ok(glob) = PathGlob::try_from(written.to_owned()) {
            return Self::Normalized(glob);
        }
        match written.strip_suffix('*') {
            Some(prefix) => Self::Prefix(prefix.to_owned()),
            None => Self::Exact(written.to_owned()),
        }
    }

    /// Returns the same pattern for decoded paths; `None` if it matches every spelling already.
    pub(crate) fn decoded(&self) -> Option<Self> {
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        match self {
            Self::Exact(exact) => Some(Self::Exact(decode(exact))),
            Self::Prefix(prefix) => Some(Self::Prefix(decode(prefix))),
            Self::Normalized(_) => None,
        }
    }

    pub(crate) fn matches(&self, path: &str, matches_glob: impl FnOnce(&PathGlob) -> bool) -> bool {
        match self {
            // `OPTIONS *` has no path.
            Self::Normalized(glob) => path.starts_with('/') && matches_glob(glob),
            Self::Exact(exact) => path == exact,
            Self::Prefix(prefix) => path.starts_with(prefix.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_paths_match_as_written() {
        let host = |pattern: &str, host: &str| HostPattern::new(pattern).matches(host);
        assert!(host("*", "anything"));
        assert!(host("Meet.example.org", "meet.EXAMPLE.org"));
        assert!(!host("meet.example.org", "x.meet.example.org"));
        assert!(host("*.example.org", "a.b.example.org"));
        assert!(!host("*.example.org", "example.org"));
        assert!(!host("*.example.org", ".example.org"));
        assert!(!host("*.example.org", "badexample.org"));

        let path =
            |pattern: &str, path: &str| PathPattern::new(pattern, false).matches(path, |_| false);
        assert!(path("/health", "/health") && !path("/health", "/health/"));
        assert!(path("/socket.io/*", "/socket.io/") && !path("/socket.io/*", "/socket.io"));
        assert!(path("/*", "/"));
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// For any pattern and host, matching agrees with a simple reference implementation.
        #[test]
        fn fuzz_host_patterns(
            bytes in twinsite_fuzz::mutated(
                [
                    "*.example.org/a.Example.org",
                    "Meet.example.org/meet.example.org",
                    "*/x",
                    "*é/aÉ",
                ]
                .map(Vec::from)
                .into(),
            ),
        ) {
            let text = String::from_utf8_lossy(&bytes);
            let Some((pattern, host)) = text.split_once('/') else {
                return Ok(());
            };
            let written = pattern.to_ascii_lowercase();
            let requested = host.to_ascii_lowercase();
            let expected = match written.strip_prefix('*') {
                Some("") => true,
                Some(below) => requested.ends_with(below) && requested != below,
                None => requested == written,
            };
            proptest::prop_assert_eq!(HostPattern::new(pattern).matches(host), expected);
        }
    }
}
