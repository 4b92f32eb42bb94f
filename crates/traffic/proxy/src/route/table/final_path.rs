//! Judges the path that a request has after its route's rewrites.
//!
//! Another route may lead to the same page of the same upstreams or files. If that way is closed,
//! the rewrite must not open it.

use super::closed::{closed_target, testable};
use super::{Route, RoutingTable};
use crate::route::match_input::MatchInput;
use crate::route::rewrite_sources::{made_up_page, page, sources};
use http::Uri;
use std::slice;

impl RoutingTable {
    /// Returns the index of a closed route for the page to which the route at `route_index`
    /// rewrites a request.
    pub(super) fn closed_at_final_path(
        &self,
        route_index: usize,
        input: &MatchInput<'_>,
    ) -> Option<usize> {
        let own = &self.routes[route_index];
        let is_closing = |route: &Route| route.closes_paths && route.has_host(input.host.name());
        if own.rewrites.is_empty() || !self.routes.iter().any(is_closing) {
            return None;
        }

        let page = page(&own.rewrites, input).filter(|page| page.path() != input.uri.path())?;

        // Only a specification that an older version has accepted has such a rewrite.
        if own.closing_at_risk.is_some() {
            return own.closing_at_risk;
        }

        // The rewrites may need the groups of `path_regex`, which the tests below overwrite.
        let made_up = made_up_page(&own.rewrites, input);
        let captures = input.memo.captures.take();

        let others = (0..self.routes.len()).filter(|other| *other != route_index);
        let closed = others
            .filter(|other| self.routes[*other].has_host(input.host.name()))
            .filter(|other| self.have_same_pages(own, &self.routes[*other]))
            .find_map(|other| self.closed_way(other, &page, made_up.as_ref(), input))
            .filter(|closed| *closed != route_index);

        // A closed route that takes the request keeps its own groups.
        if closed.is_none() {
            input.memo.captures.replace(captures);
        }
        closed
    }

    /// Whether two routes serve the same directory, or have an upstream in common.
    fn have_same_pages(&self, one: &Route, other: &Route) -> bool {
        if one.direct_response.is_some() || other.direct_response.is_some() {
            return false;
        }

        match (&one.files, &other.files) {
            (Some(one), Some(other)) => one.spec.root == other.spec.root,
            (None, None) => {
                let mut upstreams = self.sets[one.selection.set].members();
                upstreams.any(|index| self.sets[other.selection.set].contains(index))
            }
            _ => false,
        }
    }

    /// Returns a closed route for a path that the route at `route_index` would serve as `page`.
    ///
    /// A route that closes the `made_up` page too does not count. The operator then publishes its
    /// pages on purpose, as with `to = "/internal{path}"`.
    fn closed_way(
        &self,
        route_index: usize,
        page: &Uri,
        made_up: Option<&Uri>,
        input: &MatchInput<'_>,
    ) -> Option<usize> {
        let route = &self.routes[route_index];
        let is_served_here = |candidate: &MatchInput<'_>| {
            let (host, path) = (candidate.host.name(), candidate.uri.path());
            let takes = |it: &Route| it.is_for(host, path, candidate, candidate);
            let mut earlier = self.routes[..route_index].iter();

            // This order leaves the route's own groups of `path_regex` for its rewrites.
            takes(route) && !earlier.any(|it| !it.is_closed && takes(it)) && takes(route)
        };
        let sources_of = |page: &Uri| {
            let found = sources(&route.rewrites, &route.undos, page, input, is_served_here);
            testable(found, input)
        };

        let paths = sources_of(page);
        if paths.is_empty() {
            return None;
        }

        self.routes[..=route_index].iter().position(|closing| {
            let closes = |paths: &[Uri]| {
                closed_target(slice::from_ref(closing), route, paths, input).is_some()
            };
            let is_published = || made_up.is_some_and(|page| closes(&sources_of(page)));

            // The last test restores the closing route's groups.
            closing.closes_paths && closes(&paths) && !is_published() && closes(&paths)
        })
    }
}
