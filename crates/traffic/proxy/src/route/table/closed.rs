//! Finds the closed route that a request would bypass by another reading of its path.

use super::{Route, RoutingTable};
use crate::route::match_input::MatchInput;
use crate::route::path_readings::{Aliases, has_segment, other_targets, with_path};
use crate::route::rewrite::encode_path;

impl RoutingTable {
    /// Whether the route at this index may forward a path with a dot segment. Servers differ in
    /// whether and when they resolve those, so no reading may leave the route's paths, or enter
    /// closed ones.
    #[cold]
    pub(crate) fn passes_dots(&self, place: usize, facts: &MatchInput<'_>) -> bool {
        let own = &self.routes[place];
        let leads_up = has_segment(facts.uri.path(), &[".."]);
        let mut of_host = self
            .routes
            .iter()
            .enumerate()
            .filter(|(_, route)| route.has_host(facts.host.name()));
        own.files.is_none()
            && own.own_answer.is_none()
            && own.rewrites.is_empty()
            && !of_host.any(|(index, route)| {
                route.reads_path && (route.is_closed || (leads_up && index <= place))
            })
    }

    /// Returns an earlier closed route that matches another reading of the request's path.
    pub(super) fn closed_before(&self, place: usize, facts: &MatchInput<'_>) -> Option<usize> {
        let earlier = &self.routes[..place];
        let own = &self.routes[place];
        if !earlier.iter().any(|route| route.is_closed) {
            return None;
        }
        let Some(targets) = other_targets(facts, &own.rewrites) else {
            facts.memo.is_unanswerable.set(true);
            return None;
        };

        let captures = facts.memo.captures.take();
        let closed = targets.iter().find_map(|target| {
            let facts = facts.with_uri(target);
            let takes =
                |route: &Route| route.is_for(facts.host.name(), target.path(), &facts, &facts);
            earlier
                .iter()
                .position(|route| route.is_closed && takes(route))
                .or_else(|| closed_alias(earlier, own, &facts))
        });
        let closed = closed.or_else(|| closed_alias(earlier, own, facts));
        if closed.is_none() {
            facts.memo.captures.replace(captures);
        }
        closed
    }
}

/// Returns an earlier closed route that matches another name of the page that `own` would serve.
fn closed_alias(earlier: &[Route], own: &Route, facts: &MatchInput<'_>) -> Option<usize> {
    // A route that responds itself serves no closed page. It may redirect `/board` to `/board/`.
    if own.own_answer.is_some()
        || !facts.uri.path().starts_with('/')
        || !earlier.iter().any(|route| route.closes_paths)
    {
        return None;
    }

    let aliases = Aliases::of(
        facts.normal_path(),
        own.files.as_ref().map(|files| &files.spec),
    );
    let target = |stem: &str, ending: &str| {
        let target = with_path(facts.uri, encode_path(&[stem, ending].concat()));
        if target.is_none() {
            facts.memo.is_unanswerable.set(true);
        }
        target
    };

    let takes = |route: &Route, alias: &MatchInput<'_>| {
        route.is_for(facts.host.name(), alias.uri.path(), facts, alias)
    };
    let takes_path = |route: &Route, stem: &str, ending: &str| {
        target(stem, ending).is_some_and(|uri| takes(route, &facts.with_uri(&uri)))
    };
    let mut names = aliases
        .stems
        .iter()
        .flat_map(|stem| aliases.endings.iter().map(move |ending| (*stem, &**ending)));

    names.find_map(|(stem, ending)| {
        let is_own = facts.normal_path().strip_prefix(stem) == Some(ending);
        if is_own || !(stem.starts_with('/') || ending.starts_with('/')) {
            return None;
        }

        // `*/` and `*.html` close an ending after any name. With that ending added, they would
        // close every path.
        let closes_ending = |route: &Route| {
            let other = if stem.is_empty() {
                "/-".to_owned()
            } else {
                format!("{stem}-")
            };
            !ending.is_empty()
                && takes_path(route, &other, ending)
                && !takes_path(route, stem, "/-")
        };
        let uri = target(stem, ending)?;
        let alias = facts.with_uri(&uri);

        // The last test leaves the groups of `path_regex` for the route.
        earlier.iter().position(|route| {
            route.closes_paths
                && takes(route, &alias)
                && !closes_ending(route)
                && takes(route, &alias)
        })
    })
}
