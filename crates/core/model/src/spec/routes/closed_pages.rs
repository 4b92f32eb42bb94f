//! Whether the proxy can tell that a rewrite leads to a closed page.
//!
//! A route may turn a closed path and an open one into the same page. To notice that, the proxy
//! undoes the route's rewrites. A rewrite that it cannot undo is *opaque*.

use super::conditions::MatchSpec;
use super::path::{PathGlob, fold_case, normalize_path};
use super::regex::RegexPattern;
use super::rewrite::{RewriteAction, RewriteSpec};
use super::route::RouteSpec;
use super::template::Template;
use crate::spec::ClusterSpec;

/// Number of a route's [`TextSwap`]s that the proxy undoes. Each multiplies the work.
pub const SWAPS_UNDONE_MAX: usize = 5;

/// A rewrite that exchanges fixed text at the ends of some paths, and keeps the text in between.
/// Each pair has the text at the beginning, and the text at the end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TextSwap {
    pub removed: (String, String),
    pub added: (String, String),
}

impl RewriteSpec {
    /// Returns the rewrite as an exchange of text, if it is one.
    pub fn text_swap(&self) -> Option<TextSwap> {
        let removed = match self.action()? {
            RewriteAction::StripPrefix(prefix) => (prefix.to_owned(), String::new()),
            RewriteAction::StripSuffix(suffix) => (String::new(), suffix.to_owned()),
            RewriteAction::ReplaceRegex(regex, with) => return swap_of_regex(regex, with),
            RewriteAction::To(_) | RewriteAction::Replace(..) | RewriteAction::TryFiles(..) => {
                return None;
            }
        };
        Some(TextSwap {
            removed,
            ..TextSwap::default()
        })
    }
}

fn swap_of_regex(regex: &RegexPattern, with: &str) -> Option<TextSwap> {
    let outline = regex.outline().filter(|outline| outline.is_complete)?;
    let (before, after) = if outline.has_group {
        text_around_group(with)?
    } else {
        (with, "")
    };

    // Without `$`, the unmatched rest of the path follows the replacement.
    let is_rest_in_place = outline.has_end || (outline.after.is_empty() && after.is_empty());
    let is_fixed_text = !before.contains('$') && !after.contains('$');
    (is_rest_in_place && is_fixed_text).then(|| TextSwap {
        removed: (outline.before, outline.after),
        added: (before.to_owned(), after.to_owned()),
    })
}

/// Splits a replacement at its reference to the first group.
fn text_around_group(with: &str) -> Option<(&str, &str)> {
    // `$1a` refers to a group named `1a`.
    let continues_name = |it: char| it.is_ascii_alphanumeric() || it == '_';
    let bare = with.split_once("$1");
    let bare = bare.filter(|(_, after)| !after.starts_with(continues_name));
    with.split_once("${1}").or(bare)
}

impl ClusterSpec {
    /// Returns the index of an earlier route whose closed pages the route at `index` may reach by
    /// an opaque rewrite.
    pub fn route_at_risk_from(&self, index: usize) -> Option<usize> {
        let route = self.routes.get(index)?;
        if route.redirect.is_some() || route.respond.is_some() {
            return None;
        }

        let opaque = opaque_rewrites(route);
        if opaque.is_empty() {
            return None;
        }

        self.routes[..index].iter().position(|closing| {
            closing.closes_paths()
                && may_share_host(closing, route)
                && opaque.iter().any(|it| may_open(it, route, closing))
        })
    }
}

fn opaque_rewrites(route: &RouteSpec) -> Vec<&RewriteSpec> {
    let mut swaps = usize::from(route.strip_prefix.is_some());
    let is_opaque = |rewrite: &&RewriteSpec| {
        if rewrite.text_swap().is_some() {
            swaps += 1;
            return swaps > SWAPS_UNDONE_MAX;
        }
        match rewrite.action() {
            Some(RewriteAction::To(to)) => !to.has_fixed_path() && to.text_around_path().is_none(),
            Some(RewriteAction::TryFiles(_, files)) => !files.iter().all(adds_no_name),
            _ => true,
        }
    };
    route.rewrite.iter().filter(is_opaque).collect()
}

/// Whether an entry of `try_files` leads to a fixed page, or to the page of the request's own path.
fn adds_no_name(entry: &Template) -> bool {
    entry.has_fixed_path() || matches!(entry.text_around_path(), Some(("", "" | "/")))
}

/// Whether an opaque rewrite of `route` may lead to a page that `closing` closes.
///
/// The proxy always tests a rewrite's result against the closed paths. So a rewrite is harmless if
/// it changes no closed path.
fn may_open(rewrite: &RewriteSpec, route: &RouteSpec, closing: &RouteSpec) -> bool {
    // Such a route names final pages, and no other name of them exists that could stay open. A
    // converted Caddyfile has one for each chain of rewrites.
    let judges_final_path = |table: &MatchSpec| !table.after_rewrite.is_empty();
    if closing
        .matches
        .required_tables()
        .into_iter()
        .any(judges_final_path)
    {
        return false;
    }

    // The result of `try_files` depends on the disk, so it is not tested.
    if !rewrite.try_files.is_empty() {
        return true;
    }

    let closed_starts = path_starts(closing);
    let may_be_closed = |start: &String| {
        let mut closed = closed_starts.iter();
        closed.any(|it| it.starts_with(start) || start.starts_with(it))
    };

    let sees_requested_path =
        route.strip_prefix.is_none() && route.rewrite.first() == Some(rewrite);
    let outline = rewrite.regex.as_ref().and_then(RegexPattern::outline);
    let outline = outline.filter(|_| sees_requested_path);

    path_starts(route).iter().any(may_be_closed)
        && outline.is_none_or(|it| may_be_closed(&folded(&it.before)))
}

/// Returns texts of which every path of a route begins with one.
fn path_starts(route: &RouteSpec) -> Vec<String> {
    let globs = &route.matches.paths;
    if route.path == "/*" && !globs.is_empty() && route.matches.after_rewrite.is_empty() {
        let starts = globs.iter().map(PathGlob::fixed_start);
        return starts.map(str::to_owned).collect();
    }
    vec![folded(route.path.split('*').next().unwrap_or_default())]
}

fn folded(path: &str) -> String {
    fold_case(&normalize_path(path)).into_owned()
}

fn may_share_host(one: &RouteSpec, other: &RouteSpec) -> bool {
    let has_many = |route: &RouteSpec| {
        route.hosts.is_empty() || route.hosts.iter().any(|host| host.starts_with('*'))
    };
    let is_shared = |host: &String| other.hosts.iter().any(|it| it.eq_ignore_ascii_case(host));
    has_many(one) || has_many(other) || one.hosts.iter().any(is_shared)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{from_json, to_json};

    const CLOSED: &str = "path = '/admin/*'";

    fn is_refused(closed: &str, open: &str, rewrite: &str) -> bool {
        let mut spec = crate::samples::sound_spec();
        let routes = [
            format!("name = 'closed'\nrespond.status = 403\n{closed}"),
            format!("name = 'open'\nhosts = ['a.example.org']\n{open}\nrewrite = [{rewrite}]"),
        ];
        spec.routes = routes.map(|it| toml::from_str(&it).unwrap()).into();

        let error = from_json(&to_json(&spec)).err().map(|it| it.to_string());
        assert!(
            error
                .as_ref()
                .is_none_or(|it| it.contains("route `closed`")),
            "{error:?}"
        );
        error.is_some()
    }

    #[test]
    fn a_rewrite_that_can_be_undone_is_accepted() {
        for rewrite in [
            "{ strip_suffix = '.html' }, { strip_prefix = '/app' }",
            "{ to = '/v2{path}.php?{query}' }",
            "{ to = '/index.php?page={path}' }",
            "{ to = '?a={host}' }",
            "{ root = '/srv', try_files = ['{path}', '{path}/', '/index.html'] }",
            "{ regex = '^/a(.*)', replace = '$1' }",
            "{ regex = '^/a', replace = '/b' }",
            r"{ regex = '^/([a-z/]+)\.html$', replace = '/pages/${1}.php' }",
        ] {
            assert!(!is_refused(CLOSED, "", rewrite), "{rewrite}");
        }
    }

    #[test]
    fn an_opaque_rewrite_of_closed_paths_is_refused() {
        let many = ["{ strip_prefix = '/a' }"; SWAPS_UNDONE_MAX + 1].join(", ");
        for rewrite in [
            "{ regex = '^/[a-z]+/', replace = '/' }",
            "{ regex = '^/(.*)/(.*)$', replace = '/$2/$1' }",
            "{ regex = '^/admin/(.*)$', replace = '/$1/$1' }",
            "{ regex = '^/admin/(a)', replace = '/$1.html' }",
            "{ regex = '^/b|/admin', replace = '' }",
            "{ strip_prefix = '/admin' }, { regex = '^/v[0-9]', replace = '' }",
            "{ find = 'a', replace = 'b' }",
            "{ root = '/srv', try_files = ['{path}.html'] }",
            "{ to = '/{query.page}' }",
            &many,
        ] {
            assert!(is_refused(CLOSED, "", rewrite), "{rewrite}");
        }
    }

    #[test]
    fn an_opaque_rewrite_of_other_paths_is_accepted() {
        let find = "{ find = 'a', replace = 'b' }";
        let on_result = format!("match = {{ paths = ['/bdmin/*'], after_rewrite = [{find}] }}");
        for (closed, open, rewrite) in [
            (CLOSED, "", "{ regex = '^/v[0-9]', replace = '' }"),
            (CLOSED, "path = '/app/*'", find),
            ("match.paths = ['/admin/*']", "path = '/app/*'", find),
            ("path = '/admin/*'\nhosts = ['b.example.org']", "", find),
            ("match.methods = ['PUT']", "", find),
            (&on_result, "", find),
        ] {
            assert!(!is_refused(closed, open, rewrite), "{closed} {open}");
        }
    }
}
