//! Normalised paths, and patterns that match every spelling of a path.

use memchr::memmem;
use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;

/// Decodes a request's path, merges its slashes, and resolves `.` and `..`. A trailing slash is
/// kept.
pub fn normalize_path(path: &str) -> Cow<'_, str> {
    // This search is much faster than the decoder's own.
    if !path.contains('%') {
        return clean_path(path);
    }

    match percent_decode_str(path).decode_utf8_lossy() {
        Cow::Borrowed(plain) => clean_path(plain),
        Cow::Owned(decoded) => Cow::Owned(clean_path(&decoded).into_owned()),
    }
}

/// Merges the slashes of a path, and resolves `.` and `..`. The result begins with `/`, and never
/// rises above it.
pub fn clean_path(path: &str) -> Cow<'_, str> {
    if path.starts_with('/') && !contains_text(path, "//") && !contains_text(path, "/.") {
        return Cow::Borrowed(path);
    }

    let mut clean = String::with_capacity(path.len() + 1);
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => clean.truncate(clean.rfind('/').unwrap_or(0)),
            _ => clean.extend(["/", segment]),
        }
    }

    if clean.is_empty() || path.ends_with('/') {
        clean.push('/');
    }
    Cow::Owned(clean)
}

/// Returns a text in lower case, and copies it only if necessary.
pub fn fold_case(text: &str) -> Cow<'_, str> {
    if text
        .bytes()
        .all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase())
    {
        return Cow::Borrowed(text);
    }

    if text.is_ascii() {
        return Cow::Owned(text.to_ascii_lowercase());
    }

    // The first character is the simple mapping, which turns `İ` into `i`.
    Cow::Owned(
        text.chars()
            .filter_map(|character| character.to_lowercase().next())
            .collect(),
    )
}

/// Like `str::contains`, but stays fast on a text that consists of near matches.
pub fn contains_text(text: &str, part: &str) -> bool {
    memmem::find(text.as_bytes(), part.as_bytes()).is_some()
}

/// Whether a name matches a pattern in which each `*` stands for any text.
pub fn matches_wildcards(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = parts.next().and_then(|begin| name.strip_prefix(begin)) else {
        return false;
    };
    let Some(end) = parts.next_back() else {
        return rest.is_empty();
    };

    for part in parts {
        // `str::find` is many times slower on a name that consists of near matches.
        let Some(at) = memmem::find(rest.as_bytes(), part.as_bytes()) else {
            return false;
        };
        rest = &rest[at + part.len()..];
    }

    rest.ends_with(end)
}

/// A pattern for normalised paths: `/health`, `/api/*`, `*.js`, `*/admin/*` or `/rooms/*/files`.
///
/// If a pattern has a `*` in its middle, each `*` stays within one segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PathGlob {
    written: String,
    /// The decoded pattern in lower case.
    folded: String,
    is_by_segment: bool,
}

/// Error for an invalid path pattern.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PathGlobError(&'static str);

impl PathGlob {
    /// Returns the text with which every matching path begins, decoded and in lower case.
    pub(super) fn fixed_start(&self) -> &str {
        self.folded.split('*').next().unwrap_or_default()
    }

    /// Whether a match takes longer for a longer path.
    pub fn searches(&self) -> bool {
        self.is_by_segment || (self.folded.starts_with('*') && self.folded[1..].ends_with('*'))
    }

    /// Whether a path matches. It must have passed [`normalize_path`] and [`fold_case`].
    pub fn matches(&self, path: &str) -> bool {
        if !self.is_by_segment {
            return matches_wildcards(&self.folded, path);
        }
        let mut segments = path.split('/');
        self.folded.split('/').all(|part| {
            segments
                .next()
                .is_some_and(|name| matches_wildcards(part, name))
        }) && segments.next().is_none()
    }
}

impl TryFrom<String> for PathGlob {
    type Error = PathGlobError;

    fn try_from(written: String) -> Result<Self, PathGlobError> {
        let folded = fold_case(&percent_decode_str(&written).decode_utf8_lossy()).into_owned();
        let problem = if !written.starts_with(['/', '*']) {
            "a path pattern begins with `/` or `*`"
        } else if written.len() > 1_024 {
            "it is longer than 1024 bytes"
        } else if written.contains(['?', '#']) {
            "a path has no query and no fragment"
        } else if written.contains("%*")
            || folded.matches('*').count() != written.matches('*').count()
        {
            "an encoded `*` cannot be matched"
        } else if ["//", "/./", "/../"]
            .iter()
            .any(|part| folded.contains(part))
        {
            "a normalised path has no `//`, `/./` or `/../`"
        } else {
            let inner = written.strip_prefix('*').unwrap_or(&written);
            let is_by_segment = inner.strip_suffix('*').unwrap_or(inner).contains('*');
            return Ok(Self {
                written,
                folded,
                is_by_segment,
            });
        };
        Err(PathGlobError(problem))
    }
}

impl From<PathGlob> for String {
    fn from(glob: PathGlob) -> Self {
        glob.written
    }
}

impl fmt::Display for PathGlob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, path: &str) -> bool {
        PathGlob::try_from(pattern.to_owned())
            .unwrap()
            .matches(&fold_case(&normalize_path(path)))
    }

    #[test]
    fn a_pattern_matches_every_spelling() {
        for path in [
            "/METRICS",
            "/%6Detrics",
            "//metrics",
            "/./metrics",
            "/x/%2e%2e/metrics",
            "/../metrics/.",
        ] {
            assert!(matches("/metrics", path), "{path}");
        }
        assert!(!matches("/metrics", "/metrics/") && !matches("/metrics", "/%256Detrics"));
        assert!(matches("/A%20b", "/a%20B") && matches("/k", "/%E2%84%AA"));
    }

    #[test]
    fn a_star_in_the_middle_stays_within_its_segment() {
        assert!(matches("*.js", "/a/b.JS") && !matches("*.js", "/a.json"));
        assert!(matches("/a/*", "/a/b/c") && matches("*/b/*", "/x/a/b/c/d"));
        assert!(matches("/a/*/c", "/a/b/c") && !matches("/a/*/c", "/a/b/b/c"));
        assert!(matches("/a/*/c/*", "/a/b/c/d") && !matches("/a/*/c/*", "/a/b/c/d/e"));
        assert!(!matches_wildcards("aa*aa", "aaa") && matches_wildcards("a*b*c", "abbc"));
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// A normalised path is absolute and has no empty or dot segment, so that it stays below
        /// any root.
        #[test]
        fn fuzz_paths(bytes in twinsite_fuzz::mutated(
            ["/a/../%2e%2E//b%2f../c/", "*.js", "/a/*/b%ff", "../.a/./"].map(Vec::from).into()
        )) {
            let text = String::from_utf8_lossy(&bytes);
            let path = normalize_path(&text);
            proptest::prop_assert!(path.starts_with('/') && !path.contains("//"));
            proptest::prop_assert!(path.split('/').all(|segment| segment != "." && segment != ".."));
            proptest::prop_assert_eq!(clean_path(&path), &*path);
            if let Ok(glob) = PathGlob::try_from(text.to_string()) {
                glob.matches(&path);
            }
        }
    }
}
