//! Finds the other paths from which a route's rewrites would produce the same page.
//!
//! If a closed route takes such a *source*, that page is closed, however a request arrives at it.
//! The search undoes each rewrite, from the last to the first. `twinsite check` warns of rewrites
//! that it cannot undo.

use super::match_input::MatchInput;
use super::path_readings::{other_targets, with_path};
use super::rewrite::step;
use http::Uri;
use twinsite_model::spec::{RewriteAction, RewriteSpec, STRIPS_UNDONE_MAX, normalize_path};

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
fn page(rewrites: &[RewriteSpec], input: &MatchInput<'_>) -> Option<Uri> {
    let mut steps = rewrites.iter().filter(|it| it.try_files.is_empty());
    steps.try_fold(input.uri.clone(), |uri, rewrite| {
        step(rewrite, &input.with_uri(&uri))
    })
}

/// Returns the sources of each reading of `page`, among the targets that the route `takes`. Returns
/// `None` if a reading is too long for a target.
pub(super) fn sources(
    rewrites: &[RewriteSpec],
    page: &Uri,
    input: &MatchInput<'_>,
    takes: impl Fn(&MatchInput<'_>) -> bool,
) -> Option<Vec<Uri>> {
    let mut readings = other_targets(&input.with_uri(page))?;
    readings.push(page.clone());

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
        for path in undone(rewrites, reading.path()) {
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
fn undone(rewrites: &[RewriteSpec], path: &str) -> Vec<String> {
    let mut paths = vec![path.to_owned()];
    for action in rewrites.iter().rev().filter_map(RewriteSpec::action) {
        // A strip changes only the paths that have its text, so each path stays a source too.
        let may_double = paths.len() < 1 << STRIPS_UNDONE_MAX;
        match action {
            RewriteAction::StripPrefix(prefix) if may_double => {
                let prefix = prefix.trim_end_matches('/');
                paths.extend(paths.clone().iter().map(|it| format!("{prefix}{it}")));
            }
            RewriteAction::StripSuffix(suffix) if may_double => {
                paths.extend(paths.clone().iter().map(|it| format!("{it}{suffix}")));
            }
            RewriteAction::To(template) => match template.text_around_path() {
                Some((before, after)) => {
                    let inner = |it: &String| {
                        let inner = it.strip_prefix(before.trim_end_matches('/'))?;
                        let inner = inner.strip_suffix(after)?.trim_start_matches('/');
                        Some(format!("/{inner}"))
                    };
                    paths = paths.iter().filter_map(inner).collect();
                }
                // The operator publishes one page for all these requests on purpose.
                None if template.has_fixed_path() => paths.clear(),
                None => {}
            },
            _ => {}
        }
    }
    paths
}
