//! Turns each branch that a request can take through a site's directives into a route.
//!
//! Routes are tried in order, and the first match wins. A directive with a matcher therefore produces its
//! routes, including all later directives, before the routes for other requests. Every branch ends in a
//! handler, so that its requests never fall through to those later routes.

use super::condition::{Condition, Intersection};
use super::diagnostics::Diagnostics;
use super::directive::{Change, DirectiveAction, Handler, Item};
use super::headers::HeaderChanges;
use super::matcher::MatcherScope;
use super::names::Names;
use super::route::{self, Route};
use super::site::{HostGroup, Site, Sites};
use super::upstream::Upstream;
use crate::adapt_options::AdaptOptions;
use crate::location::SourceLocation;
use twinsite_model::spec::validate::ROUTE_HOSTS_MAX;
use twinsite_model::spec::validate::ROUTES_MAX;
use twinsite_model::spec::{Compression, Scheme};

/// Limit on conditional edits per branch, because each doubles the routes after it.
const CONDITIONAL_MAX: usize = 3;
/// Limit on conditional blocks per branch, nested or in sequence.
const ENTERED_MAX: usize = 64;
/// Limit on the total number of steps, which bounds the time for any file.
const STEPS_MAX: usize = 50_000;

/// Returns the routes of all sites: HTTPS routes, HTTP routes, and the redirect from HTTP to HTTPS.
pub(super) fn routes(
    sites: &Sites<'_>,
    upstreams: &[Upstream],
    adapt_options: &AdaptOptions,
    notes: &mut Diagnostics,
) -> Vec<Route> {
    let mut targets: Vec<(&Site<'_>, &HostGroup)> =
        sites.list.iter().flat_map(|site| site.targets.iter().map(move |target| (site, target))).collect();
    targets.sort_by_key(|(_, target)| (target.scheme == Scheme::Http, target.rank));
    let mut walk = Walker {
        upstreams,
        adapt_options,
        notes,
        names: Names::default(),
        steps: 0,
        routes: Vec::new(),
        reached: Vec::new(),
    };
    let mut redirected = sites.redirected.as_ref();
    for (site, target) in targets {
        // As in Caddy: after the HTTP sites that name a host, and before those that do not.
        if target.scheme == Scheme::Http && target.is_any() {
            walk.redirect(redirected.take());
        }
        walk.site(site, target);
    }
    walk.redirect(redirected);
    for site in &sites.list {
        walk.warn_of_unreached(&site.items);
    }
    route::keep_polls_with_websockets(&mut walk.routes, walk.notes);
    walk.routes
}

/// The conditions and edits collected along one branch.
#[derive(Clone)]
pub(super) struct Branch<'a> {
    pub(super) condition: Condition,
    /// Name for the route if its path gives none.
    pub(super) name: &'a str,
    pub(super) answer: Vec<&'a HeaderChanges>,
    pub(super) request: Vec<&'a HeaderChanges>,
    pub(super) compress: &'a [Compression],
    conditional: usize,
    entered: usize,
}

/// An open block and its remaining directives.
#[derive(Clone, Copy)]
struct Block<'a> {
    items: &'a [Item<'a>],
    /// Whether one of its `handle` blocks was entered, which excludes the others.
    is_handled: bool,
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
    fn site(&mut self, site: &'a Site<'a>, target: &HostGroup) {
        let condition =
            Condition { hosts: target.hosts.clone(), scheme: Some(target.scheme), ..Condition::default() };
        let way = Branch {
            condition,
            name: "",
            answer: Vec::new(),
            request: Vec::new(),
            compress: &[],
            conditional: 0,
            entered: 0,
        };
        let mut done = Vec::new();
        self.blocks(site, vec![Block { items: &site.items, is_handled: false }], way, &mut done);
    }

    fn redirect(&mut self, redirected: Option<&(Vec<String>, SourceLocation)>) {
        if let Some((hosts, place)) = redirected {
            // No hosts match every host, and need a route too.
            for hosts in hosts.chunks(ROUTE_HOSTS_MAX).chain(hosts.is_empty().then_some(&[][..])) {
                self.routes.extend(route::to_https(hosts, place, &mut self.names));
            }
        }
    }

    /// Continues through the innermost block, then the enclosing ones. `done` holds the conditions of the
    /// site's earlier routes.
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
                return self.error(site.place, what, "use fewer matchers, or `handle` blocks that respond");
            }
            if done.iter().any(|earlier| earlier.covers(&way.condition)) {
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
            if matches!(item.what, DirectiveAction::Handle(_)) && block.is_handled {
                continue;
            }
            let Some(ways) = self.branches(item, &way) else { return };
            match ways {
                // The directive applies to every request on this branch.
                None => match &item.what {
                    DirectiveAction::Change(change) => way.apply(change),
                    DirectiveAction::Handle(items) => {
                        block.is_handled = true;
                        blocks.push(Block { items, is_handled: false });
                    }
                    DirectiveAction::Route(items) => blocks.push(Block { items, is_handled: false }),
                    DirectiveAction::Answer(answer) => return self.answer(item, answer, way, done),
                },
                Some(ways) => {
                    for mut other in ways {
                        let mut blocks = blocks.clone();
                        match &item.what {
                            DirectiveAction::Change(change) => {
                                other.conditional += 1;
                                if other.conditional > CONDITIONAL_MAX {
                                    let what = format!(
                                        "more than {CONDITIONAL_MAX} directives with matchers of their own change the same requests"
                                    );
                                    return self.error(item.place, &what, "put them into `handle` blocks");
                                }
                                other.apply(change);
                                self.blocks(site, blocks, other, done);
                            }
                            DirectiveAction::Handle(items) | DirectiveAction::Route(items) => {
                                other.entered += 1;
                                if other.entered > ENTERED_MAX {
                                    let what =
                                        "too many blocks with matchers follow each other without an answer";
                                    return self.error(
                                        item.place,
                                        what,
                                        "respond in each block, or use fewer blocks",
                                    );
                                }
                                if let Some(around) = blocks.last_mut() {
                                    around.is_handled |= matches!(item.what, DirectiveAction::Handle(_));
                                }
                                blocks.push(Block { items, is_handled: false });
                                self.blocks(site, blocks, other, done);
                            }
                            DirectiveAction::Answer(answer) => self.answer(item, answer, other, done),
                        }
                    }
                }
            }
        }
    }

    /// Returns the branches on which a directive applies.
    ///
    /// `Some(None)` means that it applies to the whole current branch. `None` means that a route cannot
    /// express the condition.
    #[allow(clippy::option_option)] // the outer `None` is an error, as in the other functions
    fn branches(&mut self, item: &'a Item<'a>, way: &Branch<'a>) -> Option<Option<Vec<Branch<'a>>>> {
        let MatcherScope::Some(matcher) = &item.to else { return Some(None) };
        if matcher.alternatives.iter().any(|wanted| wanted.covers(&way.condition)) {
            return Some(None);
        }
        let mut ways = Vec::new();
        for wanted in &matcher.alternatives {
            match way.condition.and(wanted) {
                Intersection::Never => {}
                Intersection::Is(condition) => {
                    let name = if matcher.name.is_empty() { way.name } else { matcher.name.as_str() };
                    ways.push(Branch { condition: *condition, name, ..way.clone() });
                }
                Intersection::Unsayable(name) => {
                    let what = format!(
                        "two matchers require different values of `{name}`, which one route cannot express"
                    );
                    return self.notes.error(item.place, what, "match it in only one of them");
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
        if done.iter().any(|earlier| earlier.covers(&way.condition)) {
            return;
        }
        let answering = route::RouteBuilder {
            upstreams: self.upstreams,
            adapt_options: self.adapt_options,
            place: item.place,
        };
        self.routes.extend(answering.route(answer, &way, &mut self.names, self.notes));
        done.push(way.condition);
        if !self.reached.iter().any(|reached| std::ptr::eq(*reached, item)) {
            self.reached.push(item);
        }
    }

    /// Warns about handlers that no request reaches, because they are dropped.
    fn warn_of_unreached(&mut self, items: &'a [Item<'a>]) {
        for item in items {
            match &item.what {
                DirectiveAction::Handle(items) | DirectiveAction::Route(items) => {
                    self.warn_of_unreached(items);
                }
                DirectiveAction::Answer(_)
                    if !self.reached.iter().any(|reached| std::ptr::eq(*reached, item)) =>
                {
                    let what = format!(
                        "no request reaches this `{}`, because an earlier directive answers first",
                        item.name
                    );
                    let remedy = "Caddy reorders directives (for example `respond` before `reverse_proxy`); \
                                  wrap them in `route {` to keep the written order";
                    self.notes.warn(item.place, what, remedy);
                }
                DirectiveAction::Answer(_) | DirectiveAction::Change(_) => {}
            }
        }
    }

    /// Ends a branch on which no directive responds.
    fn unhandled(&mut self, site: &'a Site<'a>, way: Branch<'a>, done: &mut Vec<Condition>) {
        let what = "requests that no directive of this site handles get an empty 200 response from Caddy, and from twinsite too";
        self.notes.warn(
            site.place,
            what,
            "write `respond 404`, or the intended response, at the end of the site",
        );
        self.routes.extend(route::empty_response(&way, site.place, &mut self.names, self.notes));
        done.push(way.condition);
    }

    fn error(&mut self, place: &SourceLocation, what: &str, remedy: &str) {
        self.notes.error::<()>(place, what, remedy);
    }
}

impl<'a> Branch<'a> {
    fn apply(&mut self, change: &'a Change) {
        match change {
            Change::Answer(changes) => self.answer.push(changes),
            Change::Request(changes) => self.request.push(changes),
            Change::Encode(ways) => self.compress = ways,
        }
    }
}
