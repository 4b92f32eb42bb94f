//! The ways in which servers read a path.
//!
//! Some take `\` for `/`, as URL parsers of Node.js do. Servlet containers drop the part of a segment after `;`.

use super::match_input::MatchInput;
use super::rewrite::{encode_path, strip_prefix};
use http::Uri;
use http::uri::PathAndQuery;
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use twinsite_model::spec::RewriteSpec;

/// Whether any server finds one of these segments in an encoded path.
pub(crate) fn has_segment(path: &str, segments: &[&str]) -> bool {
    let decoded: Cow<'_, [u8]> = percent_decode_str(path).into();
    decoded
        .split(|byte| matches!(byte, b'/' | b'\\'))
        .filter_map(|segment| segment.split(|byte| *byte == b';').next())
        .any(|name| segments.iter().any(|segment| segment.as_bytes() == name))
}

/// Returns the other targets that a request may stand for on a route with these rewrites. Most requests have none.
/// Returns `None` if one of them is too long for a target.
pub(crate) fn other_targets(facts: &MatchInput<'_>, rewrites: &[RewriteSpec]) -> Option<Vec<Uri>> {
    let mut paths = Vec::new();
    if facts.normal_path().contains(['\\', ';']) {
        let with_slashes = encode_path(&facts.normal_path().replace('\\', "/"));
        paths = vec![without_parameters(facts.uri.path()), without_parameters(&with_slashes), with_slashes];
    }
    if let Some(prefix) = rewrites.first().and_then(|rewrite| rewrite.strip_prefix.as_deref()) {
        let all = paths.iter().map(String::as_str).chain([facts.uri.path()]);
        let split: Vec<_> = all.filter_map(|path| split_after(prefix, path)).collect();
        paths.extend(split);
    }
    let target = |mut path: String| {
        path.extend(facts.uri.query().into_iter().flat_map(|query| ["?", query]));
        PathAndQuery::try_from(path).ok().map(Uri::from)
    };
    paths.into_iter().map(target).collect()
}

fn without_parameters(path: &str) -> String {
    path.split('/').filter_map(|segment| segment.split(';').next()).collect::<Vec<_>>().join("/")
}

/// Returns `/app/admin` for `/appadmin`, because both become `/admin` when the prefix `/app` is stripped.
fn split_after(prefix: &str, path: &str) -> Option<String> {
    let rest = strip_prefix(path, prefix);
    (!rest.is_empty() && !rest.starts_with('/') && !prefix.ends_with('/')).then(|| format!("{prefix}/{rest}"))
}
