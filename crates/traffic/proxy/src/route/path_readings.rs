//! The ways in which servers read a path.
//!
//! Some take `\` for `/`, as URL parsers of Node.js do. Servlet containers drop the part of a
//! segment after `;`. Many ignore a final slash, and a file server has several paths for one file.
//!
//! The *normal* path is decoded, with slashes merged and dot segments resolved.

use super::match_input::MatchInput;
use super::rewrite::encode_path;
use crate::respond::files::without_encoding;
use http::Uri;
use http::uri::PathAndQuery;
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use twinsite_model::spec::{FilesSpec, Part, Variable, clean_path, normalize_path};

/// Whether any server finds one of these segments in an encoded path.
pub(crate) fn has_segment(path: &str, segments: &[&str]) -> bool {
    let decoded: Cow<'_, [u8]> = percent_decode_str(path).into();
    decoded
        .split(|byte| matches!(byte, b'/' | b'\\'))
        .filter_map(|segment| segment.split(|byte| *byte == b';').next())
        .any(|name| segments.iter().any(|segment| segment.as_bytes() == name))
}

/// Returns the other targets that a request may stand for. Most requests have none. Returns `None`
/// if one of them is too long for a target.
///
/// Routing tests them too, so that no spelling bypasses a route that denies access.
pub(crate) fn other_targets(input: &MatchInput<'_>) -> Option<Vec<Uri>> {
    let mut paths = spellings(input.uri.path(), input.normal_path());

    // An upstream's URL parser takes `x` in `//x/a` or `/\x/a` for a host, and serves `/a`.
    if let Some(path) = without_host(input.uri.path()) {
        // That path has its own readings of `\` and `;`. `clean_path` merges slashes and resolves
        // dot segments, and `normalize_path` also decodes the path.
        let path = clean_path(path).into_owned();
        paths.extend(spellings(&path, &normalize_path(&path)));
        paths.push(path);
    }

    paths.dedup();
    paths
        .into_iter()
        .map(|path| with_path(input.uri, path))
        .collect()
}

/// Returns a target with another path; `None` if that is too long.
pub(crate) fn with_path(target: &Uri, mut path: String) -> Option<Uri> {
    path.extend(target.query().into_iter().flat_map(|query| ["?", query]));
    PathAndQuery::try_from(path).ok().map(Uri::from)
}

/// The possible names of a decoded path: each stem with each ending. They may include the path
/// itself, and names of no existing file.
pub(crate) struct Aliases<'a> {
    pub(crate) stems: Vec<&'a str>,
    pub(crate) endings: Vec<Cow<'a, str>>,
}

impl<'a> Aliases<'a> {
    /// Returns the names with and without a final slash. Static files add the index, the original
    /// of a compressed copy, and the endings of `try_files`.
    ///
    /// A route that denies one name of a page must deny them all. For example, `/a`, `/a/`,
    /// `/a/index.html` and `/a/index.html.gz` can lead to the same content.
    pub(crate) fn of(path: &'a str, files: Option<&'a FilesSpec>) -> Self {
        let bare = path.trim_end_matches('/');
        let mut stems = vec![bare];

        let mut endings = vec![Cow::Borrowed(""), Cow::Borrowed("/")];
        if let Some(files) = files {
            let original = without_encoding(bare);
            stems.extend(original);
            let file = original.unwrap_or(bare);

            // An entry such as `{path}.html` makes `/a` another name of `/a.html`. Entries of other
            // forms, such as a fixed `/index.html`, add no name.
            let tried_endings =
                files
                    .try_files
                    .iter()
                    .filter_map(|template| match template.parts() {
                        [Part::Variable(Variable::Path), Part::Text(ending)] => {
                            Some(ending.as_str())
                        }
                        _ => None,
                    });

            // The directory `/a` is a stem of `/a/index.html`. If `.html` is tried, it is also one
            // of `/a/index`.
            for index in &files.index {
                let names = tried_endings
                    .clone()
                    .filter_map(|ending| index.strip_suffix(ending))
                    .chain([index.as_str()]);
                stems.extend(names.filter_map(|name| file.strip_suffix(name)?.strip_suffix('/')));
                endings.push(Cow::Owned(format!("/{index}")));
            }
            stems.extend(
                tried_endings
                    .clone()
                    .filter_map(|ending| file.strip_suffix(ending)),
            );
            endings.extend(tried_endings.map(Cow::Borrowed));
        }
        Self { stems, endings }
    }
}

/// Returns the readings of `\` and `;` in a path, given encoded and decoded.
fn spellings(path: &str, normal: &str) -> Vec<String> {
    if !normal.contains(['\\', ';']) {
        return Vec::new();
    }
    let with_slashes = encode_path(&normal.replace('\\', "/"));
    vec![
        without_parameters(path),
        without_parameters(&with_slashes),
        with_slashes,
    ]
}

/// Returns `a` for `//x/a` and `/\x/a`, because a URL parser takes `x` for a host.
fn without_host(path: &str) -> Option<&str> {
    const SLASHES: [char; 2] = ['/', '\\'];
    let from_host = path
        .strip_prefix('/')?
        .strip_prefix(SLASHES)?
        .trim_start_matches(SLASHES);
    Some(from_host.split_once(SLASHES).map_or("", |(_, path)| path))
}

/// Removes the part of each segment from its first `;` on.
fn without_parameters(path: &str) -> String {
    let mut plain = String::with_capacity(path.len());
    let mut rest = path;
    while let Some((before, after)) = rest.split_once(';') {
        plain.push_str(before);
        rest = after.find('/').map_or("", |slash| &after[slash..]);
    }
    plain + rest
}
