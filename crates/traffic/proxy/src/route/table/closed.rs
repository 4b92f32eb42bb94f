//! Finds the closed route that a request would bypass by another reading of its path.
//!
//! A route is closed if it responds with an error, or asks for a password. No other spelling of a
//! path may bypass such a route.
//!
//! A *reading* is a path as some server parses it, for example with `\` taken for `/`. An *alias*
//! is another name of the same page, built from a *stem* such as `/admin` and an *ending* such as
//! `/index.html`. The first match wins, so only earlier routes can be bypassed.

use super::{Route, RoutingTable};
use crate::route::match_input::MatchInput;
use crate::route::path_readings::{Aliases, has_segment, other_targets, with_path};
use crate::route::rewrite::encode_path;
use crate::route::rewrite_sources::{pages, sources};
use http::Uri;
use twinsite_model::spec::RewriteSpec;

impl RoutingTable {
    /// Whether the route at this index may forward a path with a dot segment. Servers differ in
    /// whether and when they resolve those, so no reading may leave the route's paths, or enter
    /// closed ones.
    #[cold]
    pub(crate) fn passes_dots(&self, route_index: usize, input: &MatchInput<'_>) -> bool {
        let own = &self.routes[route_index];
        let leads_up = has_segment(input.uri.path(), &[".."]);
        let mut of_host = self
            .routes
            .iter()
            .enumerate()
            .filter(|(_, route)| route.has_host(input.host.name()));

        let forwards_unchanged =
            own.files.is_none() && own.direct_response.is_none() && own.rewrites.is_empty();
        forwards_unchanged
            && !of_host.any(|(index, route)| {
                let may_be_bypassed = route.is_closed || (leads_up && index <= route_index);
                route.reads_path && may_be_bypassed
            })
    }

    /// Returns the index of an earlier closed route that matches another reading or an alias of the
    /// request's path. That route then takes the request instead of the one at `route_index`.
    pub(super) fn closed_before(
        &self,
        route_index: usize,
        input: &MatchInput<'_>,
    ) -> Option<usize> {
        let earlier = &self.routes[..route_index];
        let own = &self.routes[route_index];
        if !earlier.iter().any(|route| route.is_closed) {
            return None;
        }

        // The rewrites may need the groups of `path_regex`, which the tests below overwrite.
        let has_sources = !own.rewrites.is_empty() && earlier.iter().any(|it| it.closes_paths);
        let rewritten = has_sources.then(|| pages(&own.rewrites, input));
        let captures = input.memo.captures.take();

        let closed = closed_reading(earlier, own, input)
            // The readings lack the path as it was sent, which has aliases too.
            .or_else(|| closed_alias(earlier, own, input))
            .or_else(|| {
                let mut pages = rewritten?.into_iter();
                pages.find_map(|(chain, page)| closed_source(earlier, own, chain, &page, input))
            });

        // A closed route that takes the request keeps its own groups.
        if closed.is_none() {
            input.memo.captures.replace(captures);
        }
        closed
    }
}

/// Returns an earlier closed route that matches another reading of the request's path.
fn closed_reading(earlier: &[Route], own: &Route, input: &MatchInput<'_>) -> Option<usize> {
    let targets = testable(other_targets(input), input);

    // Each reading and its aliases are decoded anew, which costs as much as a search. Beyond the
    // request's budget, routing rejects the request.
    let mut lengths = targets.iter().map(|target| target.path().len());
    if !lengths.all(|length| input.memo.may_search(length)) {
        return None;
    }
    closed_target(earlier, own, &targets, input)
}

/// Returns an earlier closed route that matches another path of `own`, which these rewrites would
/// turn into `result`.
fn closed_source(
    earlier: &[Route],
    own: &Route,
    rewrites: &[RewriteSpec],
    result: &Uri,
    input: &MatchInput<'_>,
) -> Option<usize> {
    let closed_for = |result: &Uri| {
        let takes = |it: &MatchInput<'_>| own.is_for(it.host.name(), it.uri.path(), it, it);
        let targets = testable(sources(rewrites, &own.undos, result, input, takes), input);
        closed_target(earlier, own, &targets, input)
    };

    // A route may close all that a rewrite would strip, as `*.php` does for the suffix `.php`. It
    // then takes a source of any made-up page. It must not close the paths that need no rewrite.
    if result.path() == input.uri.path() && closed_for(&Uri::from_static("/-")).is_some() {
        return None;
    }
    closed_for(result)
}

/// A target that is too long cannot be tested, so a flag makes routing reject the request.
pub(super) fn testable(targets: Option<Vec<Uri>>, input: &MatchInput<'_>) -> Vec<Uri> {
    if targets.is_none() {
        input.memo.has_invalid_target.set(true);
    }
    targets.unwrap_or_default()
}

/// Returns an earlier closed route that takes one of these targets, or an alias of one.
pub(super) fn closed_target(
    earlier: &[Route],
    own: &Route,
    targets: &[Uri],
    input: &MatchInput<'_>,
) -> Option<usize> {
    targets.iter().find_map(|target| {
        // Unlike an alias, such a target replaces the path in all conditions. `is_for` therefore
        // gets it as both the request and its alias.
        let input = input.with_uri(target);
        let takes = |route: &Route| route.is_for(input.host.name(), target.path(), &input, &input);
        earlier
            .iter()
            .position(|route| route.is_closed && takes(route))
            .or_else(|| closed_alias(earlier, own, &input))
    })
}

/// Returns an earlier closed route that matches another name of the page that `own` would serve.
///
/// For example, a password for `/admin/` must also protect `/admin` and its index file.
fn closed_alias(earlier: &[Route], own: &Route, input: &MatchInput<'_>) -> Option<usize> {
    // A route that responds itself serves no closed page, and may redirect `/board` to `/board/`.
    // `OPTIONS *` has no path. And an alias matters only to a route that closes some paths but not
    // all.
    if own.direct_response.is_some()
        || !input.uri.path().starts_with('/')
        || !earlier.iter().any(|route| route.closes_paths)
    {
        return None;
    }

    // The aliases derive from the decoded and cleaned path. A route with static files adds names
    // such as that of the index file.
    let aliases = Aliases::of(
        input.normal_path(),
        own.files.as_ref().map(|files| &files.spec),
    );

    // An alias that is too long cannot be tested, so the flag makes routing reject the request.
    let target = |stem: &str, ending: &str| {
        let target = with_path(input.uri, encode_path(&[stem, ending].concat()));
        if target.is_none() {
            input.memo.has_invalid_target.set(true);
        }
        target
    };

    // The path conditions see the alias. The route's exceptions, under `match.not`, see `input`, so
    // that a path that they leave open stays open.
    let takes = |route: &Route, alias: &MatchInput<'_>| {
        route.is_for(input.host.name(), alias.uri.path(), input, alias)
    };
    let takes_path = |route: &Route, stem: &str, ending: &str| {
        target(stem, ending).is_some_and(|uri| takes(route, &input.with_uri(&uri)))
    };
    let mut names = aliases
        .stems
        .iter()
        .flat_map(|stem| aliases.endings.iter().map(move |ending| (*stem, &**ending)));

    names.find_map(|(stem, ending)| {
        // The request's own path is tested already. The root's stem is empty, and gives a path only
        // with an ending that begins with a slash.
        let is_requested_path = input.normal_path().strip_prefix(stem) == Some(ending);
        let is_path = stem.starts_with('/') || ending.starts_with('/');
        if is_requested_path || !is_path {
            return None;
        }

        // A route for `*/` or `*.html` closes an ending after any name. Every path has an alias
        // with that ending, so such a route would close them all, and is skipped.
        //
        // Two made-up paths recognise it. For the stem `/a`, it takes the unrelated `/a-.html`, but
        // not `/a/-`. A route for the prefix `/a*` takes both, and so still counts.
        let closes_ending = |route: &Route| {
            let sibling = if stem.is_empty() {
                "/-".to_owned()
            } else {
                format!("{stem}-")
            };
            !ending.is_empty()
                && takes_path(route, &sibling, ending)
                && !takes_path(route, stem, "/-")
        };
        let uri = target(stem, ending)?;
        let alias = input.with_uri(&uri);

        // `closes_ending` overwrites the groups of `path_regex`. The repeated test restores them.
        earlier.iter().position(|route| {
            route.closes_paths
                && takes(route, &alias)
                && !closes_ending(route)
                && takes(route, &alias)
        })
    })
}
