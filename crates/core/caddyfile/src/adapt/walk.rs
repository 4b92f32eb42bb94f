//! Turns each branch that a request can take through a site's directives into a route.
//!
//! Routes are tried in order, and the first match wins. A directive with a matcher therefore
//! produces its routes, including all later directives, before the routes for other requests. Every
//! branch ends in a handler, so that its requests never fall through to those later routes.

use super::branch::Branch;
use super::condition::{Condition, Intersection};
use super::diagnostics::Diagnostics;
use super::directive::{DirectiveAction, Handler, Item};
use super::matcher::MatcherScope;
use super::names::Names;
use super::proxy::upstream::Upstream;
use super::route::{self, Route};
use super::site::{HostGroup, Redirects, Site, Sites};
use crate::adapt_options::AdaptOptions;
use crate::location::SourceLocation;
use twinsite_model::spec::Scheme;
use twinsite_model::spec::validate::ROUTE_HOSTS_MAX;
use twinsite_model::spec::validate::ROUTES_MAX;

/// Limit on conditional edits per branch, because each doubles the routes after it.
const CONDITIONAL_MAX: usize = 6;
/// Limit on conditional blocks per branch, nested or in sequence.
const ENTERED_MAX: usize = 64;
/// Limit on the total number of steps, which bounds the time for any file.
const STEPS_MAX: usize = 50_000;

/// Returns the routes of all sites: those of other ports, HTTPS routes, HTTP routes, and the
/// redirect from HTTP to HTTPS.
pub(super) fn routes(
    sites: &Sites<'_>,
    upstreams: &[Upstream],
    adapt_options: &AdaptOptions,
    notes: &mut Diagnostics,
) -> Vec<Route> {
    let mut targets: Vec<(&Site<'_>, &HostGroup)> = sites
        .list
        .iter()
        .flat_map(|site| site.targets.iter().map(move |target| (site, target)))
        .collect();
    targets.sort_by_key(|(_, target)| {
        (
            target.port.is_none(),
            target.port,
            target.scheme == Scheme::Http,
            target.rank,
        )
    });

    let mut walk = Walker {
        upstreams,
        adapt_options,
        notes,
        names: Names::default(),
        steps: 0,
        routes: Vec::new(),
        reached: Vec::new(),
    };

    let mut redirected = Some(&sites.redirected);
    for at_port in targets.chunk_by(|(_, one), (_, other)| one.port == other.port) {
        for (site, target) in at_port {
            // As in Caddy: after the HTTP sites that name a host, and before those that do not.
            if target.scheme == Scheme::Http && target.is_any() && target.port.is_none() {
                walk.redirect(redirected.take());
            }
            walk.site(site, target, sites.is_behind_proxy);
        }

        // The sites of 80 and 443 match any port, and must not be reached through this one.
        if let Some((site, last)) = at_port.last().filter(|(_, last)| !last.is_any()) {
            walk.routes.extend(
                last.port
                    .and_then(|port| route::other_hosts(port, site.place, &mut walk.names)),
            );
        }
    }

    walk.redirect(redirected);
    for site in &sites.list {
        walk.warn_of_unreached(&site.items);
    }
    walk.routes
}

/// An open block and its remaining directives.
#[derive(Clone)]
struct Block<'a> {
    items: &'a [Item<'a>],
    /// The names of its exclusive directives that have applied.
    applied: Vec<&'a str>,
}

impl<'a> Block<'a> {
    const fn new(items: &'a [Item<'a>]) -> Self {
        Self {
            items,
            applied: Vec::new(),
        }
    }
}

struct Walker<'a, 'n> {
    upstreams: &'a [Upstream],
    adapt_options: &'a AdaptOptions,
    notes: &'n mut Diagnostics,
    names: Names,
    steps: usize,
    routes: Vec<Route>,
    /// Handler directives that some request reaches.
    reached: Vec<&'a Item<'a>>,
}

impl<'a> Walker<'a, '_> {
    fn site(&mut self, site: &'a Site<'a>, target: &HostGroup, is_behind_proxy: bool) {
        // A proxy in front may report HTTPS for a request that Caddy gives to an HTTP site.
        let is_sure = !is_behind_proxy || (target.port.is_none() && target.scheme == Scheme::Https);
        let scheme = is_sure.then_some(target.scheme);
        let condition = Condition {
            hosts: target.hosts.clone(),
            scheme,
            port: target.port,
            ..Condition::default()
        };
        let way = Branch {
            condition,
            ..Branch::default()
        };
        self.blocks(site, vec![Block::new(&site.items)], way, &mut Vec::new());
    }

    fn redirect(&mut self, redirected: Option<&Redirects>) {
        for (port, (hosts, place)) in redirected.into_iter().flatten() {
            for hosts in hosts.chunks(ROUTE_HOSTS_MAX) {
                self.routes
                    .extend(route::to_https(hosts, *port, place, &mut self.names));
            }
        }
    }

    /// Continues through the innermost block, then the enclosing ones. `done` holds the conditions
    /// of the site's earlier routes.
    fn blocks(
        &mut self,
        site: &'a Site<'a>,
        mut blocks: Vec<Block<'a>>,
        mut way: Branch<'a>,
        done: &mut Vec<Condition>,
    ) {
        loop {
            self.steps += 1;
            if self.steps > STEPS_MAX || self.routes.len() > ROUTES_MAX {
                let what = "these directives expand to more routes or branches than are allowed";
                return self.error(
                    site.place,
                    what,
                    "use fewer matchers, or `handle` blocks that respond",
                );
            }

            if way.condition.is_covered_by(done) {
                return;
            }
            let Some(block) = blocks.last_mut() else {
                return self.unhandled(site, way, done);
            };
            let Some((item, rest)) = block.items.split_first() else {
                blocks.pop();
                continue;
            };

            block.items = rest;
            if block.applied.contains(&item.name) {
                continue;
            }
            let Some(ways) = self.branches(item, &way) else {
                return;
            };
            let Some(ways) = ways else {
                if self.enter(item, &mut blocks, &mut way, done) {
                    continue;
                }
                return;
            };

            for mut other in ways {
                other.conditional += usize::from(matches!(item.what, DirectiveAction::Change(_)));
                other.entered += usize::from(matches!(item.what, DirectiveAction::Block(_)));
                if other.conditional > CONDITIONAL_MAX {
                    let what = format!(
                        "more than {CONDITIONAL_MAX} directives with matchers of their own \
                         change the same requests"
                    );
                    return self.error(item.place, &what, "put them into `handle` blocks");
                }

                if other.entered > ENTERED_MAX {
                    let what = "too many blocks with matchers follow each other without an answer";
                    return self.error(
                        item.place,
                        what,
                        "respond in each block, or use fewer blocks",
                    );
                }

                let mut blocks = blocks.clone();
                if self.enter(item, &mut blocks, &mut other, done) {
                    self.blocks(site, blocks, other, done);
                }
            }
        }
    }

    /// Applies a directive to every request of a branch. Returns whether the branch goes on.
    fn enter(
        &mut self,
        item: &'a Item<'a>,
        blocks: &mut Vec<Block<'a>>,
        way: &mut Branch<'a>,
        done: &mut Vec<Condition>,
    ) -> bool {
        if item.is_exclusive()
            && let Some(around) = blocks.last_mut()
        {
            around.applied.push(item.name);
        }

        match &item.what {
            DirectiveAction::Change(change) => way.apply(change, item.place, self.notes),
            DirectiveAction::Block(items) => blocks.push(Block::new(items)),
            DirectiveAction::Answer(answer) => {
                self.answer(item, answer, std::mem::take(way), done);
                return false;
            }
        }

        true
    }

    /// Returns the branches on which a directive applies.
    ///
    /// `Some(None)` means that it applies to the whole current branch. `None` means that a route
    /// cannot express the condition.
    #[allow(clippy::option_option)] // the outer `None` is an error, as in the other functions
    fn branches(
        &mut self,
        item: &'a Item<'a>,
        way: &Branch<'a>,
    ) -> Option<Option<Vec<Branch<'a>>>> {
        let MatcherScope::Some(matcher) = &item.to else {
            return Some(None);
        };

        let name = if matcher.name.is_empty() {
            way.name
        } else {
            matcher.name.as_str()
        };

        let mut ways = Vec::new();
        for wanted in &matcher.alternatives {
            match way.meet(wanted, item.place, self.notes)? {
                Intersection::Never => {}
                Intersection::Is(condition) if *condition == way.condition => return Some(None),
                Intersection::Is(condition) => {
                    ways.push(Branch {
                        condition: *condition,
                        name,
                        ..way.clone()
                    });
                }
            }
        }

        Some(Some(ways))
    }

    fn answer(
        &mut self,
        item: &'a Item<'a>,
        answer: &'a Handler,
        way: Branch<'a>,
        done: &mut Vec<Condition>,
    ) {
        if way.condition.is_covered_by(done) {
            return;
        }

        let answering = route::RouteBuilder {
            upstreams: self.upstreams,
            adapt_options: self.adapt_options,
            place: item.place,
        };
        self.routes
            .extend(answering.route(answer, &way, &mut self.names, self.notes));
        done.push(way.condition);
        if !self
            .reached
            .iter()
            .any(|reached| std::ptr::eq(*reached, item))
        {
            self.reached.push(item);
        }
    }

    /// Warns about handlers that no request reaches, because they are dropped.
    fn warn_of_unreached(&mut self, items: &'a [Item<'a>]) {
        for item in items {
            match &item.what {
                DirectiveAction::Block(items) => self.warn_of_unreached(items),
                DirectiveAction::Answer(_)
                    if !self
                        .reached
                        .iter()
                        .any(|reached| std::ptr::eq(*reached, item)) =>
                {
                    let what = format!(
                        "no request reaches this `{}`, because an earlier directive answers first",
                        item.name
                    );
                    let remedy = "Caddy reorders directives (for example `respond` before \
                         `reverse_proxy`); wrap them in `route {` to keep the written order";
                    self.notes.warn(item.place, what, remedy);
                }
                DirectiveAction::Answer(_) | DirectiveAction::Change(_) => {}
            }
        }
    }

    /// Ends a branch on which no directive responds.
    fn unhandled(&mut self, site: &'a Site<'a>, way: Branch<'a>, done: &mut Vec<Condition>) {
        let what = "requests that no directive of this site handles get an empty 200 response from \
             Caddy, and from twinsite too";
        self.notes.note(
            site.place,
            what,
            "write `respond 404`, or the intended response, at the end of the site",
        );
        self.routes.extend(route::empty_response(
            &way,
            site.place,
            &mut self.names,
            self.notes,
        ));
        done.push(way.condition);
    }

    fn error(&mut self, place: &SourceLocation, what: &str, remedy: &str) {
        self.notes.error::<()>(place, what, remedy);
    }
}
