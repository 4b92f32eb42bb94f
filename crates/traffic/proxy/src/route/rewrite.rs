//! Rewrites the path and query of a request.
//!
//! Values from the request are percent-encoded where they are inserted, so they cannot end the
//! path, the query or the request line. A rewritten path never has a `..` segment, so it cannot
//! leave a prefix that the rewrite adds.

use super::match_input::MatchInput;
use super::path_readings::has_segment;
use http::Uri;
use http::uri::PathAndQuery;
use percent_encoding::{
    AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode,
};
use std::borrow::Cow;
use std::path::Path;
use twinsite_model::spec::{
    Part, RegexPattern, RewriteAction, RewriteSpec, RouteSpec, Template, Variable, clean_path,
    normalize_path,
};

/// Maximum length of a text after a replacement, in bytes. It is also the limit of a request
/// target.
const TEXT_BYTES_MAX: usize = 65_534;
/// Characters that a query cannot hold.
const NOT_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>');
/// Characters that a path cannot hold.
const NOT_IN_PATH: &AsciiSet = &NOT_IN_QUERY.add(b'?').add(b'`').add(b'{').add(b'}');
/// Characters that are encoded when plain text becomes a path.
const PATH_TEXT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// An encoded path and query.
pub(crate) struct Target {
    path: String,
    query: Option<String>,
}

/// Returns all rewrites of a route, in order.
pub(crate) fn of_route(spec: &RouteSpec) -> Vec<RewriteSpec> {
    let first = spec.strip_prefix.is_some().then(|| RewriteSpec {
        strip_prefix: spec.strip_prefix.clone(),
        ..RewriteSpec::default()
    });
    let last = spec
        .files
        .as_ref()
        .filter(|files| !files.try_files.is_empty())
        .map(|files| RewriteSpec {
            root: Some(files.root.clone()),
            try_files: files.try_files.clone(),
            ..RewriteSpec::default()
        });

    first
        .into_iter()
        .chain(spec.rewrite.iter().cloned())
        .chain(last)
        .collect()
}

/// Applies rewrites in order. If the result is no valid target, the request is marked as
/// unanswerable.
pub(crate) fn apply(rewrites: &[RewriteSpec], input: &MatchInput<'_>) -> Option<Uri> {
    let rewritten = rewrites.iter().try_fold(input.uri.clone(), |uri, rewrite| {
        step(rewrite, &input.with_uri(&uri))
    });
    if rewritten.is_none() {
        input.memo.has_invalid_target.set(true);
    }
    rewritten
}

/// Applies one rewrite to `input.uri`. Returns `None` if the rewrite does not have exactly one
/// action, is too costly, or gives no valid target.
///
/// Replacements work on the percent-encoded text. Fixed text is replaced in the path and the query,
/// up to `limit` times in each. A regular expression changes only the path.
pub(super) fn step(rewrite: &RewriteSpec, input: &MatchInput<'_>) -> Option<Uri> {
    let path = input.uri.path();
    let mut query = input.uri.query().map(str::to_owned);

    let replacements_max = rewrite.limit.map_or(usize::MAX, usize::from);
    let path = match rewrite.action()? {
        RewriteAction::To(to) => return Target::render(to, input).into_uri(),
        // If none of the files exists, the target stays unchanged. A file counts as absent until it
        // has been looked up. The router then has the file looked up, and repeats the rewrites.
        RewriteAction::TryFiles(root, paths) => {
            return first_file(root, paths, input)
                .map_or_else(|| Some(input.uri.clone()), Target::into_uri);
        }
        RewriteAction::StripPrefix(prefix) => strip_prefix(&clean_path(path), prefix).to_owned(),
        RewriteAction::StripSuffix(suffix) => strip_suffix(&clean_path(path), suffix).to_owned(),
        RewriteAction::Replace(find, with) => {
            if let Some(query) = &mut query {
                *query = replace_text(query, find, with, replacements_max)?;
            }
            // Cleaning merges repeated slashes, so a search for them needs the path as it is.
            let merged = if find.contains("//") {
                Cow::Borrowed(path)
            } else {
                clean_path(path)
            };
            replace_text(&merged, find, with, replacements_max)?
        }
        // A regular expression is too costly on a very long path, and `may_replace` then has the
        // request rejected. The cheap test for its fixed text comes first, and spares paths that
        // cannot match. That test expects lower case.
        RewriteAction::ReplaceRegex(regex, _) if !regex.may_match(&path.to_ascii_lowercase()) => {
            path.to_owned()
        }
        RewriteAction::ReplaceRegex(..) if !input.memo.may_replace(path) => return None,
        RewriteAction::ReplaceRegex(regex, with) => {
            replace_matches(path, regex, with, replacements_max)?
        }
    };
    Target { path, query }.into_uri()
}

/// Returns the first of these paths that exists below `root`. A path that ends with `/` must be a
/// directory.
pub(crate) fn first_file(
    root: &Path,
    paths: &[Template],
    input: &MatchInput<'_>,
) -> Option<Target> {
    paths.iter().find_map(|template| {
        let is_directory =
            matches!(template.parts().last(), Some(Part::Text(text)) if text.ends_with('/'));
        let Target { path, query } = Target::render(template, input);
        if has_segment(&path, &[".."]) {
            return None;
        }

        let path = normalize_path(&path);
        let path = path.trim_end_matches('/');
        let exists = input.memo.files.exists(root, path, is_directory);
        exists.then(|| Target {
            path: encode_path(path) + if is_directory { "/" } else { "" },
            query,
        })
    })
}

impl Target {
    /// Renders a template. One that begins with `?` keeps the request's path, and one without `?`
    /// keeps the request's query. A final `?`, as in `/a?`, drops that query.
    ///
    /// The result is unchecked, and may have dot segments. `into_uri` rejects those.
    fn render(template: &Template, input: &MatchInput<'_>) -> Self {
        let mut path = String::new();

        // This is `None` until the template's own `?`. A variable is encoded for the path before
        // that point, and for the query after it.
        let mut template_query = None::<String>;
        for part in template.parts() {
            match (part, &mut template_query) {
                (Part::Text(text), Some(query)) => *query += text,
                (Part::Text(text), None) => {
                    let (before, after) = split_query(text);
                    path += before;
                    template_query = after.map(str::to_owned);
                }
                (Part::Variable(variable), Some(query)) => {
                    *query += &in_query(variable, &input.value(variable));
                }
                (Part::Variable(variable), None) => {
                    path += &in_path(variable, &input.value(variable));
                }
            }
        }

        // `{uri}` brings a query with it. The template's own query wins, unless it is empty.
        let (path, variable_query) = split_query(&path);
        let query = match template_query {
            Some(own) => {
                // An empty variable leaves an empty pair, as in `a=1&{query}`.
                let pairs: Vec<_> = own.split('&').filter(|pair| !pair.is_empty()).collect();
                if pairs.is_empty() {
                    variable_query.map(str::to_owned)
                } else {
                    Some(pairs.join("&"))
                }
            }
            None => variable_query.or(input.uri.query()).map(str::to_owned),
        };

        let keeps_path =
            matches!(template.parts().first(), Some(Part::Text(text)) if text.starts_with('?'));
        Self {
            path: if keeps_path { input.uri.path() } else { path }.to_owned(),
            query,
        }
    }

    fn into_uri(self) -> Option<Uri> {
        // A template may begin with `./`.
        if has_segment(self.path.trim_start_matches("./"), &[".", ".."]) {
            return None;
        }
        let mut target = String::from(if self.path.starts_with('/') { "" } else { "/" });
        target.extend(utf8_percent_encode(&self.path, NOT_IN_PATH));
        if let Some(query) = &self.query {
            target.push('?');
            target.extend(utf8_percent_encode(query, NOT_IN_QUERY));
        }
        PathAndQuery::try_from(target).ok().map(Uri::from)
    }
}

fn split_query(target: &str) -> (&str, Option<&str>) {
    target
        .split_once('?')
        .map_or((target, None), |(path, query)| (path, Some(query)))
}

/// Returns a variable's value as a part of a path.
pub(crate) fn in_path(variable: &Variable, value: &str) -> String {
    match variable {
        Variable::Uri
        | Variable::OriginalUri
        | Variable::Path
        | Variable::OriginalPath
        | Variable::Capture(_) => value.to_owned(),
        _ => encode_path(value),
    }
}

/// Returns a variable's value as a part of a query.
pub(crate) fn in_query(variable: &Variable, value: &str) -> String {
    let plain: Cow<'_, [u8]> = match variable {
        Variable::Query | Variable::OriginalQuery => return value.to_owned(),
        Variable::Path | Variable::OriginalPath | Variable::Capture(_) => {
            percent_decode_str(value).into()
        }
        _ => value.as_bytes().into(),
    };
    form_urlencoded::byte_serialize(&plain).collect()
}

/// Percent-encodes plain text as a path.
pub(crate) fn encode_path(text: &str) -> String {
    utf8_percent_encode(text, PATH_TEXT).to_string()
}

/// Returns the decoded bytes of a path in lower case, each with its offset in the encoded text.
fn folded_bytes(path: &str) -> impl Iterator<Item = (usize, u8)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at;
        let rest = path.as_bytes().get(at..)?;
        let is_escape = match rest {
            [b'%', high, low, ..] => high.is_ascii_hexdigit() && low.is_ascii_hexdigit(),
            _ => false,
        };
        at += if is_escape { 3 } else { 1 };
        Some((
            start,
            percent_encoding::percent_decode(rest)
                .next()?
                .to_ascii_lowercase(),
        ))
    })
}

/// Removes a prefix in any spelling. A path without it stays unchanged.
pub(crate) fn strip_prefix<'p>(path: &'p str, prefix: &str) -> &'p str {
    let mut bytes = folded_bytes(path).peekable();
    let mut previous = 0;
    for (_, wanted) in folded_bytes(prefix) {
        // Routes take `/%2F` for one slash.
        while previous == b'/' && bytes.next_if(|(_, byte)| *byte == b'/').is_some() {}
        if bytes.next().is_none_or(|(_, byte)| byte != wanted) {
            return path;
        }
        previous = wanted;
    }

    bytes
        .next()
        .map_or("", |(at, _)| path.get(at..).unwrap_or(path))
}

fn strip_suffix<'p>(path: &'p str, suffix: &str) -> &'p str {
    let bytes: Vec<_> = folded_bytes(path).collect();
    let wanted: Vec<_> = folded_bytes(suffix).collect();
    let Some(from) = bytes.len().checked_sub(wanted.len()) else {
        return path;
    };

    let end = &bytes[from..];
    let has_suffix = end
        .iter()
        .zip(&wanted)
        .all(|((_, byte), (_, wanted))| byte == wanted);
    if has_suffix && let Some((offset, _)) = end.first() {
        return path.get(..*offset).unwrap_or(path);
    }
    path
}

fn replace_text(text: &str, find: &str, with: &str, limit: usize) -> Option<String> {
    let growth = text.matches(find).take(limit).count() * with.len().saturating_sub(find.len());
    (text.len() + growth <= TEXT_BYTES_MAX).then(|| text.replacen(find, with, limit))
}

/// Replaces up to `limit` matches. `$1` in `with` stands for a group. Returns `None` if the result
/// grows too long.
pub(crate) fn replace_matches(
    text: &str,
    regex: &RegexPattern,
    with: &str,
    limit: usize,
) -> Option<String> {
    let mut replaced = String::new();
    let mut end = 0;
    for groups in regex.compiled().captures_iter(text).take(limit) {
        let whole = groups.get(0)?;
        replaced += &text[end..whole.start()];
        groups.expand(with, &mut replaced);
        end = whole.end();
        if replaced.len() > TEXT_BYTES_MAX {
            return None;
        }
    }
    Some(replaced + &text[end..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::match_input::tests::with_input;

    fn rewritten(rewrite: &str, target: &str) -> Option<String> {
        let rewrite: RewriteSpec = toml::from_str(rewrite).unwrap();
        let mut result = None;
        with_input(&format!("GET {target} HTTP/1.1\r\nhost: x\r\n"), |input| {
            result = apply(&[rewrite], input).map(|uri| uri.to_string());
        });
        result
    }

    #[test]
    fn each_rewrite_gives_its_target() {
        for (rewrite, target, expected) in [
            (
                "strip_prefix = '/api'",
                "/api/a%2F%2Fb?c=d",
                "/a%2F%2Fb?c=d",
            ),
            ("strip_prefix = '/api'", "//%41PI//a", "/a"),
            ("strip_prefix = '/api'", "/%2fapi/a", "/a"),
            ("strip_prefix = '/api'", "/api?a", "/?a"),
            ("strip_prefix = '/api'", "/ap", "/ap"),
            ("strip_suffix = '.php'", "/a.P%48P?b.php", "/a?b.php"),
            (
                "find = 'a'\nreplace = 'b c'\nlimit = 1",
                "/aa?aa",
                "/b%20ca?b%20ca",
            ),
            (
                "regex = '^/r/(.*)'\nreplace = '/$1/x?'",
                "/r/a?b",
                "/a/x%3F?b",
            ),
            ("to = '/v2{uri}'", "/a?b", "/v2/a?b"),
            ("to = '/v2{path}'", "/a?b", "/v2/a?b"),
            ("to = '/a?'", "/b?c", "/a"),
            ("to = '?{query}&p={path}'", "/a%20&b", "/a%20&b?p=%2Fa+%26b"),
            (
                "to = '/{query.a}?b={query.a}'",
                "/?a=%0d%0a%20%3F%23%26%25",
                "/%0D%0A%20%3F%23&%25?b=%0D%0A+%3F%23%26%25",
            ),
        ] {
            assert_eq!(
                rewritten(rewrite, target).as_deref(),
                Some(expected),
                "{rewrite} {target}"
            );
        }
    }

    #[test]
    fn a_request_cannot_climb_or_inflate_the_path() {
        for target in [
            "/?a=.",
            "/?a=../secret",
            "/?a=..;/secret",
            "/?a=..%5Csecret",
        ] {
            assert_eq!(rewritten("to = '/public/{query.a}'", target), None);
        }

        assert_eq!(rewritten("find = 'x'\nreplace = ''", "/a/.x./b"), None);
        let long = format!("/{}", "a".repeat(30_000));
        assert_eq!(rewritten("find = 'a'\nreplace = 'aaa'", &long), None);
        assert_eq!(rewritten("regex = 'a'\nreplace = '$0$0$0'", &long), None);
    }

    proptest::proptest! {
        // Each case compiles a regular expression.
        #![proptest_config(proptest::test_runner::Config::default())]

        /// No target breaks the request line, or leaves the prefix that a rewrite adds.
        #[test]
        fn fuzz_rewrites(bytes in twinsite_fuzz::mutated(
            ["/api/a%2f..%2F%2e/b.php?a=%0d%0a../x", "//API/é%ff%?a=%23&a"].map(Vec::from).into()
        )) {
            let target = String::from_utf8_lossy(&bytes);
            if !target.starts_with('/')
                || Uri::try_from(&*target).is_err()
                || target.contains([' ', '\r', '\n'])
            {
                return Ok(());
            }
            for rewrite in [
                "to = '/p/{query.a}{uri}?a={path}'",
                "strip_prefix = '/api'",
                "strip_suffix = '.php'",
                "regex = 'a|%'\nreplace = '.'",
            ] {
                let Some(new) = rewritten(rewrite, &target) else {
                    continue;
                };
                proptest::prop_assert!(
                    new.bytes()
                        .all(|byte| byte.is_ascii_graphic() && byte != b'#'),
                    "{new}"
                );
                let path = normalize_path(split_query(&new).0);
                proptest::prop_assert!(
                    !rewrite.starts_with("to") || path.starts_with("/p/"),
                    "{new}"
                );
            }
        }
    }
}
