//! The files and variables that a Caddyfile may refer to.

/// Access to the environment variables and files that a Caddyfile refers to.
pub trait SourceEnvironment {
    /// The value of an environment variable, if it is set.
    fn variable(&self, name: &str) -> Option<String>;

    /// Returns the display name and text of each file that a path or `*` pattern matches, sorted by
    /// name.
    ///
    /// The pattern is relative to the importing file `from`. The error is a short reason why the
    /// files cannot be read.
    fn files(&self, pattern: &str, from: &str) -> Result<Vec<(String, String)>, String>;
}
