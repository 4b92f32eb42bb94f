//! Finds the other paths from which a route's rewrites would produce the same page.
//!
//! If a closed route takes such a *source*, that page is closed, however a request arrives at it.
//! The search undoes each rewrite, from the last to the first. A specification is refused if it has
//! a rewrite of closed paths that the search cannot undo.

use super::match_input::MatchInput;
use super::path_readings::{other_targets, with_path};
use super::rewrite::{encode_path, step};
use http::Uri;
use twinsite_model::spec::{
    RewriteAction, RewriteSpec, SWAPS_UNDONE_MAX, TextSwap, Variable, clean_path, normalize_path,
};

/// Stands for any part of a path that the client chooses.
const MADE_UP_PATH: &str = "/-";

/// The way to undo one rewrite. A route prepares it once.
#[derive(Debug)]
pub(crate) enum Undo {
    /// The rewrite changes only the paths that have its text.
    Optional(TextSwap),
    /// The rewrite adds this text to every path.
    Always(TextSwap),
    /// The operator publishes one page for all requests on purpose.
    FixedPage,
    /// The rewrite is opaque, or the aliases of a path cover its result.
    Nothing,
}

impl Undo {
    /// Returns one entry for each rewrite.
    pub(crate) fn of_all(rewrites: &[RewriteSpec]) -> Vec<Self> {
        let mut swaps = 0;
        let undo = |rewrite: &RewriteSpec| {
            if let Some(swap) = rewrite.text_swap().filter(|_| swaps < SWAPS_UNDONE_MAX) {
                swaps += 1;
                return Self::Optional(swap);
            }

            let Some(to) = &rewrite.to else {
                return Self::Nothing;
            };
            match to.text_around_path() {
                Some((before, after)) => Self::Always(TextSwap {
                    added: (before.to_owned(), after.to_owned()),
                    ..TextSwap::default()
                }),
                None if to.has_fixed_path() => Self::FixedPage,
                None => Self::Nothing,
            }
        };
        rewrites.iter().map(undo).collect()
    }
}

/// Returns each page that a server may see, with the rewrites that produce it.
///
/// A server may undo a `to` that passes the path on, for example as `/v2{path}` or `/?p={path}`. It
/// then sees the page from before that rewrite.
pub(super) fn pages<'a>(
    rewrites: &'a [RewriteSpec],
    input: &MatchInput<'_>,
) -> Vec<(&'a [RewriteSpec], Uri)> {
    let may_be_undone = |it: &RewriteSpec| {
        it.to
            .as_ref()
            .is_some_and(|to| to.variables().next().is_some())
    };
    let is_seen = |length: &usize| rewrites.get(*length).is_none_or(may_be_undone);

    let chains = (1..=rewrites.len())
        .filter(is_seen)
        .map(|length| &rewrites[..length]);
    chains
        .filter_map(|chain| Some((chain, page(chain, input)?)))
        .collect()
}

/// Returns the target after all rewrites; `None` if there is none. `try_files` changes nothing
/// here, because the aliases of a path cover its files.
pub(super) fn page(rewrites: &[RewriteSpec], input: &MatchInput<'_>) -> Option<Uri> {
    let mut steps = rewrites.iter().filter(|it| it.try_files.is_empty());
    steps.try_fold(input.uri.clone(), |uri, rewrite| {
        step(rewrite, &input.with_uri(&uri))
    })
}

/// Returns the page of a request like this one, with a made-up text wherever the client has a
/// choice. If that page is closed, the operator has written the closed name into the rewrites.
pub(super) fn made_up_page(rewrites: &[RewriteSpec], input: &MatchInput<'_>) -> Option<Uri> {
    let mut real = input.uri.clone();
    let mut made_up = MADE_UP_PATH.to_owned();

    for rewrite in rewrites.iter().filter(|it| it.try_files.is_empty()) {
        let before = real.clone();
        real = step(rewrite, &input.with_uri(&before))?;
        if real.path() == before.path() {
            continue;
        }

        made_up = match rewrite.action()? {
            RewriteAction::To(to) => to.render(|variable, text| match variable {
                Variable::Path | Variable::Uri => *text += &made_up,
                _ => *text += MADE_UP_PATH,
            }),
            RewriteAction::Replace(_, with) => with.to_owned(),
            RewriteAction::ReplaceRegex(_, with) => with_made_up_groups(with),
            _ => continue,
        };
    }

    let path = made_up.split('?').next().unwrap_or_default();
    let path = encode_path(&normalize_path(&format!("/{path}")));
    with_path(input.uri, path)
}

/// Puts the made-up text in the place of each `$1` or `${name}`.
fn with_made_up_groups(replacement: &str) -> String {
    let is_of_name = |it: char| it.is_ascii_alphanumeric() || it == '_';
    let mut parts = replacement.split('$');

    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let braced = part.strip_prefix('{').and_then(|it| it.split_once('}'));
        text += MADE_UP_PATH;
        text += braced.map_or_else(|| part.trim_start_matches(is_of_name), |(_, rest)| rest);
    }
    text
}

/// Returns the sources of each reading of `page`, among the targets that the route `takes`. Returns
/// `None` if a reading is too long for a target. `undos` may go on after the end of `rewrites`.
pub(super) fn sources(
    rewrites: &[RewriteSpec],
    undos: &[Undo],
    page: &Uri,
    input: &MatchInput<'_>,
    takes: impl Fn(&MatchInput<'_>) -> bool,
) -> Option<Vec<Uri>> {
    let mut readings = other_targets(&input.with_uri(page))?;
    readings.push(page.clone());

    // A client may encode the text that a rewrite adds to other paths.
    let plain = encode_path(&normalize_path(page.path()));
    if plain != page.path() && undos.iter().any(|it| matches!(it, Undo::Optional(_))) {
        readings.push(with_path(page, plain)?);
    }

    // Many servers ignore a final slash, and it would hide a stripped suffix.
    for index in 0..readings.len() {
        let path = readings[index].path();
        if let Some(bare) = path.strip_suffix('/').filter(|bare| !bare.is_empty()) {
            readings.push(with_path(page, bare.to_owned())?);
        }
    }

    let mut found = Vec::new();
    for reading in readings {
        let wanted = normalize_path(reading.path());
        for path in undone(&undos[..rewrites.len()], reading.path()) {
            let source = with_path(input.uri, path)?;
            if source.path() == input.uri.path() || !input.memo.may_search(source.path().len()) {
                continue;
            }

            let candidate = input.with_uri(&source);
            let gives_page = |result: Uri| normalize_path(result.path()) == wanted;
            if takes(&candidate) && self::page(rewrites, &candidate).is_some_and(gives_page) {
                found.push(source);
            }
        }
    }
    Some(found)
}

/// Returns the paths that the rewrites may have turned into `path`.
fn undone(undos: &[Undo], path: &str) -> Vec<String> {
    let mut paths = vec![path.to_owned()];
    for undo in undos.iter().rev() {
        let swapped_back = |swap| paths.iter().flat_map(move |it| swap_back(swap, it));
        paths = match undo {
            Undo::Optional(swap) => swapped_back(swap).chain(paths.iter().cloned()).collect(),
            Undo::Always(swap) => swapped_back(swap).collect(),
            Undo::FixedPage => Vec::new(),
            Undo::Nothing => continue,
        };
    }
    paths
}

/// Returns the paths that a swap turns into `path`.
///
/// Servers merge slashes, and a target always begins with one. So the kept text may or may not have
/// begun with a slash.
fn swap_back(swap: &TextSwap, path: &str) -> Vec<String> {
    let (removed_start, removed_end) = &swap.removed;
    let (added_start, added_end) = &swap.added;

    let added_start = added_start.trim_matches('/');
    let kept = path.trim_start_matches('/').strip_prefix(added_start);
    let Some(kept) = kept.and_then(|it| it.strip_suffix(added_end.as_str())) else {
        return Vec::new();
    };

    let kept = kept.trim_start_matches('/');
    let source = |separator: &str| {
        let path = format!("/{removed_start}{separator}{kept}{removed_end}");
        clean_path(&path).into_owned()
    };
    let mut sources = vec![source("/"), source("")];
    sources.dedup();
    sources
}
