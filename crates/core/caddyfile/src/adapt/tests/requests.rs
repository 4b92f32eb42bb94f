//! Model test: the routes give each request the same response as running the directives in order,
//! as Caddy does.

use super::{adapt_options, document, site};
use crate::adapt::adapt;
use crate::adapt::condition::Condition;
use crate::adapt::diagnostics::Diagnostics;
use crate::adapt::directive::{self, Change, DirectiveAction, Handler, Item, Level};
use crate::adapt::directives::headers::{self, HeaderChanges};
use crate::adapt::matcher::{MatcherScope, NamedMatchers};
use crate::adapt::proxy::Backends;
use proptest::prelude::*;
use twinsite_model::spec::{
    HeaderEdits, MatchSpec, RewriteAction, RewriteSpec, RouteSpec, clean_path,
};

/// The properties of a request that these tests match on.
#[derive(Debug, Clone)]
struct Request {
    path: String,
    method: &'static str,
    has_header: bool,
}

impl Request {
    fn rewrite(&mut self, rewrite: &RewriteSpec) {
        self.path = match rewrite.action().unwrap() {
            RewriteAction::To(to) => to.render(|_, text| *text += &self.path),
            RewriteAction::StripPrefix(prefix) => {
                clean_path(self.path.strip_prefix(prefix).unwrap_or(&self.path)).into()
            }
            other => panic!("{other:?}"),
        };
    }

    fn fits(&self, path: &str, matches: &MatchSpec) -> bool {
        path.strip_suffix('*')
            .map_or(path == self.path, |begin| self.path.starts_with(begin))
            && self.meets(matches)
    }

    fn meets(&self, matches: &MatchSpec) -> bool {
        let mut request = self.clone();
        matches
            .after_rewrite
            .iter()
            .for_each(|rewrite| request.rewrite(rewrite));
        (matches.methods.is_empty() || matches.methods.iter().any(|method| method == self.method))
            && (matches.headers.is_empty() || self.has_header)
            && (matches.paths.is_empty()
                || matches.paths.iter().any(|glob| glob.matches(&request.path)))
            && matches.all.iter().all(|table| request.meets(table))
            && !matches.not.iter().any(|table| request.meets(table))
    }

    fn is_like(&self, condition: &Condition) -> bool {
        self.fits(&condition.paths.to_string(), &condition.matches())
    }
}

/// The response and its header edits.
type Outcome = (String, HeaderEdits);

/// Runs a block and returns the handler that responds, if any.
fn run_block<'a>(
    items: &'a [Item<'a>],
    request: &mut Request,
    changes: &mut Vec<&'a HeaderChanges>,
) -> Option<&'a Handler> {
    let mut applied = Vec::new();
    for item in items {
        let is_for_it = match &item.to {
            MatcherScope::All => true,
            MatcherScope::Some(matcher) => matcher
                .alternatives
                .iter()
                .any(|wanted| request.is_like(wanted)),
        };
        if !is_for_it || (item.is_exclusive() && applied.contains(&item.name)) {
            continue;
        }

        applied.push(item.name);
        let answer = match &item.what {
            DirectiveAction::Change(Change::Answer(change)) => {
                changes.push(change);
                None
            }
            DirectiveAction::Change(Change::Rewrite(rewrite)) => {
                request.rewrite(rewrite);
                None
            }
            DirectiveAction::Change(_) => None,
            DirectiveAction::Block(inner) => run_block(inner, request, changes),
            DirectiveAction::Answer(answer) => Some(answer),
        };
        if answer.is_some() {
            return answer;
        }
    }
    None
}

fn by_directives(items: &[Item<'_>], request: &Request) -> Outcome {
    let mut changes = Vec::new();
    let mut request = request.clone();
    let what = match run_block(items, &mut request, &mut changes) {
        None => "200 ".to_owned(),
        Some(Handler::Redirect(redirect)) => format!("{} {}", redirect.status, redirect.to),
        Some(Handler::Respond(respond) | Handler::Error(respond)) => {
            format!("{} {}", respond.status, respond.body)
        }
        Some(Handler::Proxy(_) | Handler::Files(_)) => request.path,
    };
    let edits = headers::combine(
        headers::in_response_order(changes.into_iter()),
        &mut Diagnostics::default(),
    );
    (what, edits.unwrap())
}

fn by_routes(routes: &[RouteSpec], request: &Request) -> Outcome {
    let route = routes
        .iter()
        .find(|route| request.fits(&route.path, &route.matches))
        .unwrap();
    let what = match (&route.redirect, &route.respond) {
        (Some(redirect), _) => format!("{} {}", redirect.status, redirect.to),
        (None, Some(respond)) => format!("{} {}", respond.status, respond.body),
        (None, None) => {
            let mut request = request.clone();
            if route.strip_prefix.is_some() {
                request.rewrite(&RewriteSpec {
                    strip_prefix: route.strip_prefix.clone(),
                    ..RewriteSpec::default()
                });
            }

            route
                .rewrite
                .iter()
                .for_each(|rewrite| request.rewrite(rewrite));
            request.path
        }
    };
    (what, route.response_headers.clone())
}

fn directives() -> impl Strategy<Value = String> {
    let matchers = vec![
        "", "", "/a/* ", "/a/b/* ", "/b ", "@post ", "@two ", "@header ", "@not ", "@end ",
    ];
    let matcher = || prop::sample::select(matchers.clone());
    let leaf = prop_oneof![
        (matcher(), 0..3_u8, any::<u8>())
            .prop_map(|(to, name, value)| format!("header {to}X-{name} {value}")),
        (matcher(), 0..3_u8, any::<u8>())
            .prop_map(|(to, name, value)| format!("header {to}>X-{name} {value}")),
        (matcher(), 0..3_u8).prop_map(|(to, name)| format!("header {to}-X-{name}")),
        (matcher(), any::<u8>()).prop_map(|(to, body)| format!("respond {to}b{body}")),
        (matcher(), any::<u8>()).prop_map(|(to, body)| format!("redir {to}b{body}")),
        matcher().prop_map(|to| format!("uri {to}strip_prefix /a")),
        (matcher(), prop::sample::select(vec!["/b", "/a{path}"]))
            .prop_map(|(to, path)| format!("rewrite {to}{path}")),
        matcher().prop_map(|to| format!("reverse_proxy {to}a:1")),
    ];
    let tree = leaf.prop_recursive(3, 24, 5, move |inner| {
        let kind = prop::sample::select(vec!["handle", "route"]);
        let to = prop::sample::select(matchers.clone());
        (kind, to, prop::collection::vec(inner, 0..5))
            .prop_map(|(kind, to, inner)| format!("{kind} {to}{{\n{}\n}}", inner.join("\n")))
    });
    prop::collection::vec(tree, 1..6).prop_map(|all| all.join("\n"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if twinsite_test_support::is_strict() { 2_000 } else { 400 }))]

    #[test]
    fn routes_do_what_directives_do(directives in directives()) {
        let named = "@post method POST\n\
             @two path /a/* /b\n\
             @header header X-H 1\n\
             @not not path /a/b/* /b\n\
             @end path */b /a/b/*\n";
        let document = document(&site(&format!("{named}{directives}")));
        let Ok(adapted) = adapt(&document, &adapt_options()) else { return Ok(()) };
        let (mut backends, mut notes) = (Backends::default(), Diagnostics::default());
        let items =
            directive::block(&document.sites[0].directives, &NamedMatchers::new(), Level::Site, &mut backends, &mut notes);
        for path in ["/a/b/c", "/a/x", "/a/b", "/a/a/b", "/ab", "/b", "/c"] {
            for method in ["GET", "POST"] {
                for has_header in [false, true] {
                    let request = Request { path: path.to_owned(), method, has_header };
                    prop_assert_eq!(
                        by_routes(&adapted.routes, &request),
                        by_directives(&items, &request),
                        "{:?}",
                        request
                    );
                }
            }
        }
    }
}
