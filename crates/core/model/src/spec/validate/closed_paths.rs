//! Warns of rewrites through which a request may reach a closed page unnoticed.

use super::findings::{Findings, key};
use crate::spec::{
    ClusterSpec, RewriteAction, RewriteSpec, RouteSpec, STRIPS_UNDONE_MAX, Template,
};

pub(super) fn warn(spec: &ClusterSpec, findings: &mut Findings) {
    let mut closing: Vec<&RouteSpec> = Vec::new();
    for (index, route) in spec.routes.iter().enumerate() {
        if !can_be_undone(route)
            && let Some(closed) = closing.iter().find(|it| may_overlap(it, route))
        {
            findings.add(
                key("route", index, &route.name, "rewrite"),
                format!(
                    "twinsite cannot tell whether it leads to a page that the route `{}` closes",
                    closed.name
                ),
                "close every path that it turns into such a page, or use only `strip_prefix`, \
                 `strip_suffix` and `to = \"/prefix{path}\"`",
            );
        }

        if route.closes_paths() {
            closing.push(route);
        }
    }
}

/// Whether the proxy finds all paths that the route's rewrites turn into a given one.
fn can_be_undone(route: &RouteSpec) -> bool {
    let mut strips = usize::from(route.strip_prefix.is_some());
    for action in route.rewrite.iter().filter_map(RewriteSpec::action) {
        match action {
            RewriteAction::StripPrefix(_) | RewriteAction::StripSuffix(_) => strips += 1,
            RewriteAction::To(to) if to.has_fixed_path() || to.text_around_path().is_some() => {}
            RewriteAction::TryFiles(_, files) if files.iter().all(adds_no_name) => {}
            _ => return false,
        }
    }
    strips <= STRIPS_UNDONE_MAX
}

/// Whether an entry of `try_files` leads to a fixed page, or to the page of the request's own path.
fn adds_no_name(entry: &Template) -> bool {
    entry.has_fixed_path() || matches!(entry.text_around_path(), Some(("", "" | "/")))
}

/// Whether the two routes may have a host name in common.
fn may_overlap(one: &RouteSpec, other: &RouteSpec) -> bool {
    let has_many = |route: &RouteSpec| {
        route.hosts.is_empty() || route.hosts.iter().any(|host| host.starts_with('*'))
    };
    has_many(one) || has_many(other) || one.hosts.iter().any(|it| other.hosts.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(closed: &str, rewrite: &str) -> usize {
        let mut spec = crate::samples::spec();
        let routes = [
            format!("name = 'closed'\nrespond.status = 403\n{closed}"),
            format!("name = 'open'\nhosts = ['a.example.org']\nrewrite = [{rewrite}]"),
        ];
        spec.routes = routes.map(|it| toml::from_str(&it).unwrap()).into();

        let mut findings = Findings::default();
        warn(&spec, &mut findings);
        findings.0.len()
    }

    #[test]
    fn only_a_rewrite_that_cannot_be_undone_is_a_warning() {
        let closed = "path = '/admin/*'";
        for decidable in [
            "{ strip_suffix = '.html' }, { strip_prefix = '/app' }",
            "{ to = '/v2{path}.php?{query}' }",
            "{ to = '/index.php?page={path}' }",
            "{ to = '?a={host}' }",
            "{ root = '/srv', try_files = ['{path}', '{path}/', '/index.html'] }",
        ] {
            assert_eq!(warnings(closed, decidable), 0, "{decidable}");
        }

        let regex = "{ regex = '^/v[0-9]', replace = '' }";
        let many = ["{ strip_prefix = '/a' }"; STRIPS_UNDONE_MAX + 1].join(", ");
        let ending = "{ root = '/srv', try_files = ['{path}.html'] }";
        for undecidable in [regex, ending, "{ to = '/{query.page}' }", &many] {
            assert_eq!(warnings(closed, undecidable), 1, "{undecidable}");
        }

        assert_eq!(
            warnings("path = '/admin/*'\nhosts = ['b.example.org']", regex),
            0
        );
        assert_eq!(warnings("match.methods = ['PUT']", regex), 0);
    }
}
