//! Path patterns that both Caddy and a route support: an exact path or a prefix.

use std::fmt;
use twinsite_model::spec::validate::path_pattern;

/// `/health`, or `/socket.io/*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Paths {
    begin: String,
    is_open: bool,
}

impl Default for Paths {
    fn default() -> Self {
        Self { begin: "/".to_owned(), is_open: true }
    }
}

impl Paths {
    /// Parses a Caddy path pattern. The error is a short reason why it is unsupported.
    pub(super) fn new(pattern: &str) -> Result<Self, &'static str> {
        if pattern == "*" {
            return Ok(Self::default());
        }
        path_pattern(pattern)?;
        let open = pattern.strip_suffix('*');
        Ok(Self { begin: open.unwrap_or(pattern).to_owned(), is_open: open.is_some() })
    }

    /// Whether the pattern matches every path.
    pub(super) fn is_any(&self) -> bool {
        self.is_open && self.begin == "/"
    }

    /// Whether the pattern starts with this prefix.
    pub(super) fn begins_with(&self, begin: &str) -> bool {
        self.begin.starts_with(begin)
    }

    /// Intersects two patterns; `None` if they are disjoint.
    pub(super) fn and(&self, other: &Self) -> Option<Self> {
        if self.covers(other) {
            Some(other.clone())
        } else if other.covers(self) {
            Some(self.clone())
        } else {
            None
        }
    }

    /// Whether this pattern matches every path that `other` matches.
    pub(super) fn covers(&self, other: &Self) -> bool {
        if self.is_open { other.begin.starts_with(&self.begin) } else { self == other }
    }
}

impl fmt::Display for Paths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.begin, if self.is_open { "*" } else { "" })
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
        assert_eq!(meet("/a/*", "/a"), None);
        assert_eq!(meet("/a", "/b"), None);
        assert!(paths("/*").is_any() && paths("*").is_any() && !paths("/").is_any());
        assert!(Paths::new("*.png").is_err() && Paths::new("/a/*/b").is_err() && Paths::new("/a?b").is_err());
    }
}
