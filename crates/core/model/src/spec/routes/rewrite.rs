//! Changes to the path and query of a request.

use super::regex::RegexPattern;
use super::template::Template;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// One change to a request's path or query. It has one of `to`, `strip_prefix`, `strip_suffix`, `find`, `regex` and `try_files`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RewriteSpec {
    /// The new path, as in `/v2{path}`. The query is kept, unless the text has a `?`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-secret" = "query"))]
    pub to: Option<Template>,
    /// Text to remove from the beginning of the path, in any spelling.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strip_prefix: Option<String>,
    /// Text to remove from the end of the path, in any spelling.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strip_suffix: Option<String>,
    /// Text to replace in the encoded path and query.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-secret" = "value"))]
    pub find: Option<String>,
    /// Regular expression to replace in the encoded path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub regex: Option<RegexPattern>,
    /// The replacement for `find` or `regex`. With `regex`, `$1` stands for its first group.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-secret" = "value"))]
    pub replace: Option<String>,
    /// Maximum number of replacements. Default: no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u16>,
    /// Paths below `root`. The first that exists becomes the path. One that ends with `/` must be a directory.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub try_files: Vec<Template>,
    /// The directory for `try_files`, on every serving node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<PathBuf>,
}

/// The action of a [`RewriteSpec`].
#[derive(Debug, Clone, Copy)]
pub enum RewriteAction<'a> {
    /// Sets the path, the query, or both.
    To(&'a Template),
    /// Removes a prefix.
    StripPrefix(&'a str),
    /// Removes a suffix.
    StripSuffix(&'a str),
    /// Replaces the first text by the second.
    Replace(&'a str, &'a str),
    /// Replaces the matches of an expression.
    ReplaceRegex(&'a RegexPattern, &'a str),
    /// Takes the first of these paths that exists below the directory.
    TryFiles(&'a Path, &'a [Template]),
}

impl RewriteSpec {
    /// Returns the action; `None` unless the keys describe exactly one.
    pub fn action(&self) -> Option<RewriteAction<'_>> {
        let replace = self.replace.as_deref();
        let actions = [
            self.to.as_ref().map(|to| Some(RewriteAction::To(to))),
            self.strip_prefix
                .as_deref()
                .map(|prefix| Some(RewriteAction::StripPrefix(prefix))),
            self.strip_suffix
                .as_deref()
                .map(|suffix| Some(RewriteAction::StripSuffix(suffix))),
            self.find
                .as_deref()
                .map(|find| Some(RewriteAction::Replace(find, replace?))),
            self.regex
                .as_ref()
                .map(|regex| Some(RewriteAction::ReplaceRegex(regex, replace?))),
            (!self.try_files.is_empty()).then(|| {
                Some(RewriteAction::TryFiles(
                    self.root.as_deref()?,
                    &self.try_files,
                ))
            }),
        ];

        let mut actions = actions.into_iter().flatten();
        let action = actions.next()??;
        let replaces = self.find.is_some() || self.regex.is_some();
        let has_stray_key = (!replaces && (replace.is_some() || self.limit.is_some()))
            || (self.root.is_some() && self.try_files.is_empty());
        (actions.next().is_none() && !has_stray_key).then_some(action)
    }

    pub fn templates(&self) -> impl Iterator<Item = &Template> {
        self.to.iter().chain(&self.try_files)
    }
}
