//! The patterns of a route's `path`: an exact path or a prefix.

use std::fmt;
use twinsite_model::spec::validate::path_pattern;
use twinsite_model::spec::{PathGlob, fold_case, normalize_path};

/// `/health`, or `/socket.io/*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Paths {
    written: String,
    /// The text without `*`, in the spelling that is compared.
    begin: String,
    is_open: bool,
}

impl Default for Paths {
    fn default() -> Self {
        Self {
            written: "/*".to_owned(),
            begin: "/".to_owned(),
            is_open: true,
        }
    }
}

impl Paths {
    /// Parses a Caddy path pattern. The error is a short reason why it is unsupported.
    pub(crate) fn new(pattern: &str) -> Result<Self, &'static str> {
        if pattern == "*" {
            return Ok(Self::default());
        }

        path_pattern(pattern)?;
        let is_open = pattern.ends_with('*');
        let mut paths = Self {
            written: pattern.to_owned(),
            begin: pattern.to_owned(),
            is_open,
        };
        if paths.glob().is_some() {
            paths.begin = fold_case(&normalize_path(pattern)).into_owned();
        }
        if is_open {
            paths.begin.pop();
        }
        Ok(paths)
    }

    /// Returns the pattern for all spellings; `None` if it asks for one spelling, as `/a//b` does.
    pub(crate) fn glob(&self) -> Option<PathGlob> {
        PathGlob::try_from(self.written.clone()).ok()
    }

    /// Whether the pattern matches every path.
    pub(crate) fn is_any(&self) -> bool {
        self.is_open && self.begin == "/"
    }

    /// Returns the only path that matches, normalised and in lower case.
    pub(crate) fn exact(&self) -> Option<&str> {
        (!self.is_open).then_some(&self.begin)
    }

    /// Intersects two patterns; `None` if they are disjoint.
    pub(crate) fn and(&self, other: &Self) -> Option<Self> {
        if self.covers(other) {
            Some(other.clone())
        } else if other.covers(self) {
            Some(self.clone())
        } else {
            None
        }
    }

    /// Whether this pattern matches every path that `other` matches.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        if self.is_open {
            other.begin.starts_with(&self.begin)
        } else {
            self.exact() == other.exact()
        }
    }
}

impl fmt::Display for Paths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(pattern: &str) -> Paths {
        Paths::new(pattern).unwrap()
    }

    #[test]
    fn paths_intersect_if_one_covers_the_other() {
        let meet = |a: &str, b: &str| paths(a).and(&paths(b)).map(|both| both.to_string());
        assert_eq!(meet("/a/*", "/a/b"), Some("/a/b".to_owned()));
        assert_eq!(meet("/a/b/*", "/a/*"), Some("/a/b/*".to_owned()));
        assert_eq!(meet("*", "/a"), Some("/a".to_owned()));
        assert_eq!(meet("/a", "/a"), Some("/a".to_owned()));
        assert_eq!(meet("/A/*", "/%61/b"), Some("/%61/b".to_owned()));
        assert_eq!(meet("/a/*", "/a"), None);
        assert_eq!(meet("/a", "/b"), None);
        assert!(paths("/*").is_any() && paths("*").is_any() && !paths("/").is_any());
        assert!(
            Paths::new("*.png").is_err()
                && Paths::new("/a/*/b").is_err()
                && Paths::new("/a?b").is_err()
        );
    }
}
