//! No chain of rewrites leads to a closed page, however a request spells its path.

use super::routes::with_routes;
use crate::fixture::{ask, get, upstream};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use twinsite_model::spec::normalize_path;

const REWRITES: [&str; 9] = [
    "{ strip_prefix = '/app' }",
    "{ strip_prefix = '/v1' }",
    "{ strip_suffix = '.html' }",
    "{ to = '/site{path}' }",
    "{ to = '{path}.php' }",
    "{ to = '?a=1' }",
    "{ regex = '^/app(.*)', replace = '$1' }",
    "{ regex = '^/v1/(.*)$', replace = '/site/$1' }",
    r"{ regex = '^/(.+)\.html$', replace = '/${1}.php' }",
];
const CLOSED: [&str; 4] = [
    "/app/admin",
    "/admin",
    "/v1/app/admin",
    "/app/v1/admin.html",
];
const OPEN: &str = "/app/users";

fn spelling() -> impl Strategy<Value = String> {
    let prefix = || select(&["", "/app", "/v1", "/%61pp", "/APP"][..]);
    let separator = select(&["/", "", "//", "/\\x/", "\\", "%2f", "//x/"][..]);
    let name = select(&["admin", "%61dmin", "admin;x"][..]);
    let ending = select(&["", "/", ".html", ".html/", ".html.html"][..]);
    (prefix(), prefix(), separator, name, ending).prop_map(|(a, b, separator, name, ending)| {
        let path = [a, b, separator, name, ending].concat();
        format!("/{}", path.strip_prefix('/').unwrap_or(&path))
    })
}

/// Returns the page that a careless server finds at a target.
fn page(target: &str) -> String {
    let path = target.split('?').next().unwrap().replace('\\', "/");
    let path = match path.strip_prefix("//") {
        Some(rest) => {
            rest.trim_start_matches('/')
                .split_once('/')
                .unwrap_or_default()
                .1
        }
        None => &path,
    };
    let path = normalize_path(&format!("/{path}")).into_owned();
    let segments = path.split('/').map(|it| it.split(';').next().unwrap());
    segments
        .collect::<Vec<_>>()
        .join("/")
        .trim_end_matches('/')
        .to_owned()
}

async fn check(rewrites: &[&str], closed: &str, requests: &[String]) {
    let upstreams = [("one", upstream("one").await)];
    let open = format!("{{ name = 'open', rewrite = [{}] }}", rewrites.join(", "));
    let closing = format!("{{ name = 'closed', path = '{closed}', respond.status = 403 }}");
    let unguarded = with_routes(&upstreams, &open).await;
    let guarded = with_routes(&upstreams, &format!("{closing}, {open}")).await;

    // The upstream repeats the request that it got.
    let reached = async |address, path: &str| {
        let response = ask(address, &get(path)).await;
        Some(page(response.split_once("\nGET ")?.1.split(' ').next()?))
    };
    let secret = reached(unguarded.own, closed).await;
    assert!(secret.is_some() && reached(guarded.own, OPEN).await.is_some());
    for path in requests {
        assert_ne!(reached(guarded.own, path).await, secret, "{path}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases.div_ceil(4)))]

    #[test]
    fn no_request_reaches_the_page_of_a_closed_path(
        rewrites in subsequence(&REWRITES[..], 0..=4).prop_shuffle(),
        closed in select(&CLOSED[..]),
        requests in prop::collection::vec(spelling(), 40),
    ) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(check(&rewrites, closed, &requests));
    }
}

#[tokio::test]
async fn a_closed_path_stays_closed_as_a_parameter() {
    let routes = "{ name = 'closed', path = '/app/admin/*', respond.status = 403 }, \
                  { name = 'open', strip_prefix = '/app', rewrite = [{ to = '/index.php?p={path}' }] }";
    let proxy = with_routes(&[("one", upstream("one").await)], routes).await;

    for (path, status) in [("/appadmin/a", "403"), ("/app/users", "200")] {
        assert_eq!(&ask(proxy.own, &get(path)).await[9..12], status, "{path}");
    }
}

#[tokio::test]
async fn a_closed_route_takes_no_path_that_only_resembles_its_own() {
    let upstreams = [("one", upstream("one").await)];
    for (closed, open, path) in [
        // The closed page belongs to another application.
        (
            "/admin/*",
            "path = '/app/*', strip_prefix = '/app'",
            "/app/admin/a",
        ),
        ("/app/*", "strip_prefix = '/app'", "/a"),
        ("/index.html", "rewrite = [{ to = '/index.html' }]", "/a"),
    ] {
        let routes = format!(
            "{{ name = 'closed', path = '{closed}', respond.status = 403 }}, \
             {{ name = 'open', {open} }}"
        );
        let proxy = with_routes(&upstreams, &routes).await;
        let response = ask(proxy.own, &get(path)).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{routes}: {response}");
    }
}

#[tokio::test]
async fn a_rewrite_opens_no_page_that_is_closed_at_another_route() {
    let upstreams = [
        ("one", upstream("one").await),
        ("two", upstream("two").await),
    ];
    let closed = "{ name = 'closed', path = '/admin/*', respond.status = 403 }";
    let rest = "{ name = 'rest', upstreams = ['one'] }";

    for (open, path, status) in [
        ("strip_prefix = '/old'", "/old/admin/a", "403"),
        ("strip_prefix = '/old'", "/old/%61dmin", "403"),
        ("strip_prefix = '/old'", "/old/users", "200"),
        (
            "rewrite = [{ regex = '^/old/[0-9]+', replace = '' }]",
            "/old/7/admin/a",
            "403",
        ),
        (
            "rewrite = [{ to = '/{query.page}' }]",
            "/old/?page=admin/a",
            "403",
        ),
        // The page belongs to another application.
        (
            "strip_prefix = '/old', upstreams = ['two']",
            "/old/admin/a",
            "200",
        ),
        // The operator has written the closed name, and so publishes these pages.
        ("rewrite = [{ to = '/admin{path}' }]", "/old/a", "200"),
        (
            "rewrite = [{ regex = '^/old(.*)', replace = '/admin$1' }]",
            "/old/a",
            "200",
        ),
    ] {
        let open = format!("{{ name = 'open', path = '/old/*', {open} }}");
        for routes in [[closed, &open, rest], [&open, closed, rest]] {
            let proxy = with_routes(&upstreams, &routes.join(", ")).await;
            let response = ask(proxy.own, &get(path)).await;
            assert_eq!(&response[9..12], status, "{routes:?} {path}");
        }
    }
}

#[tokio::test]
async fn a_prefix_that_ends_within_a_name_opens_no_closed_path() {
    let routes = "{ name = 'closed', path = '/app-admin/*', respond.status = 403 }, \
                  { name = 'open', rewrite = [{ strip_prefix = '/app-' }] }";
    let proxy = with_routes(&[("one", upstream("one").await)], routes).await;

    for (path, status) in [("/app-/admin/a", "403"), ("/app-users", "200")] {
        assert_eq!(&ask(proxy.own, &get(path)).await[9..12], status, "{path}");
    }
}

#[tokio::test]
async fn a_stored_opaque_rewrite_closes_the_paths_that_it_changes() {
    let routes = "{ name = 'closed', path = '/team/admin/*', respond.status = 403 }, \
                  { name = 'open', rewrite = [{ regex = '^/t[a-z]*m', replace = '' }] }";
    let proxy = with_routes(&[("one", upstream("one").await)], routes).await;

    for (path, status) in [("/tom/admin/a", "403"), ("/users", "200")] {
        assert_eq!(&ask(proxy.own, &get(path)).await[9..12], status, "{path}");
    }
}
