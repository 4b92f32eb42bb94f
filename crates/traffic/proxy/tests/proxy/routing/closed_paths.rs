//! A closed path or host is closed in every spelling.

use super::files::serving;
use crate::fixture::{TestProxy, ask, get};

const ROUTES: &str = "{ name = 'a', hosts = ['intern.example.org'], respond.status = 403 }, { \
     name = 'b', match.headers.Host = 'staff.example.org', respond.status = 403 }, { name = 'c', \
     path = '/mgmt/admin/*', normalize_path = true, respond.status = 403 }, { name = 'd', path = \
     '/app/private/*', respond.status = 403 }, { name = 'e', match.paths = ['/admin/*'], \
     respond.status = 403 }, { name = 'f', match.path_regex = '^/a/metrics$', respond.status = \
     403 }, { name = 'g', path = '/caf%c3%a9', respond.status = 403 }, { name = 'management', \
     path = '/mgmt/*', strip_prefix = '/mgmt', rewrite = [{ to = '/v2{path}' }] }, { name = \
     'application', path = '/app*', strip_prefix = '/app', files.root = ROOT }, { name = \
     'static', path = '/docs/*', files.root = ROOT }, { name = 'rest' }";

async fn status(proxy: &TestProxy, path: &str) -> String {
    ask(proxy.own, &get(path)).await[9..12].to_owned()
}

#[tokio::test]
async fn a_dot_segment_is_rejected_in_every_spelling() {
    let (proxy, _folder) = serving(ROUTES).await;
    for path in [
        "/mgmt/../admin/users",
        "/mgmt/%2e%2e/admin/users",
        "/mgmt/..%2fadmin/users",
        "/mgmt/..;a/admin/users",
        "/mgmt/..\\admin/users",
        "/mgmt/a%5C.%2E%5cadmin/users",
        "/app/../private/a.txt",
        "/docs/../digits.txt",
        "/docs/%2e%2e/.env",
        "/docs/..%2f.git/config",
        "/admin/.",
        "/admin/../x",
        "/admin/logs/..%2f..%2fx",
        "http://a/admin/../x",
    ] {
        assert_eq!(status(&proxy, path).await, "400", "{path}");
    }
}

#[tokio::test]
async fn an_open_path_is_forwarded_as_it_came() {
    let (proxy, _folder) = serving(ROUTES).await;
    for path in [
        "/.well-known/a..b/...",
        "/a?b=/../c",
        "//a%2F%2Fb",
        "/a;b=./c\\d",
        "/%252e%252e/",
        "/admins;a/",
    ] {
        assert!(
            ask(proxy.own, &get(path))
                .await
                .contains(&format!("GET {path} HTTP/1.1")),
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_prefix_stripped_within_a_segment_opens_no_closed_path() {
    let (proxy, _folder) = serving(ROUTES).await;
    for (path, expected) in [
        ("/appprivate/a.txt", "403"),
        ("/app./private/a.txt", "403"),
        ("/appdigits.txt", "200"),
    ] {
        assert_eq!(status(&proxy, path).await, expected, "{path}");
    }
}

#[tokio::test]
async fn a_closed_host_is_closed_in_every_spelling() {
    let (proxy, _folder) = serving(ROUTES).await;
    for (target, host, expected) in [
        ("/", "intern.example.org.", "HTTP/1.1 403 "),
        ("/", "INTERN.example.org..:80", "HTTP/1.1 403 "),
        ("/", "staff.example.org.", "HTTP/1.1 403 "),
        ("http://intern.example.org./", "a", "HTTP/1.1 403 "),
        ("http://staff.example.org/", "a", "HTTP/1.1 403 "),
        ("/", "example.org.:81", "\r\nhost: example.org:81\r\n"),
    ] {
        let request = format!("GET {target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let response = ask(proxy.own, &request).await;
        assert!(response.contains(expected), "{target} {host}: {response}");
    }
}

/// Returns a path that some server reads as `clean`.
fn spelling(clean: &str, random: &mut fastrand::Rng) -> String {
    const SLASHES: [&str; 12] = [
        "//",
        "%2f",
        "/%2F",
        "\\",
        "%5c",
        ";a/",
        "/;/",
        "%3Ba/",
        "/./",
        "/x/../",
        "/x%2f.%2E/",
        "/x/..;/",
    ];

    let mut path = random
        .choice(["/", "/", "/", "//", "/docs/../", "/mgmt/%2e%2e/"])
        .unwrap()
        .to_owned();
    for byte in clean.bytes().skip(1) {
        match (byte, random.u8(..8)) {
            (b'/', ..4) => path += random.choice(SLASHES).unwrap(),
            (_, 4) => path += &format!("%{byte:02x}"),
            (_, 5) | (128.., _) => path += &format!("%{byte:02X}"),
            _ => path.push(byte.into()),
        }
    }

    path
}

#[tokio::test]
async fn no_spelling_reaches_what_its_clean_form_cannot() {
    let (proxy, _folder) = serving(ROUTES).await;
    let mut random = fastrand::Rng::new();
    for clean in [
        "/mgmt/admin/users",
        "/app/private/a.txt",
        "/admin/users",
        "/a/metrics",
        "/café",
    ] {
        for _ in 0..200 {
            let path = spelling(clean, &mut random);
            let status = status(&proxy, &path).await;
            assert!(status == "400" || status == "403", "{path}: {status}");
        }
    }
}

#[tokio::test]
async fn a_final_slash_or_a_leading_host_opens_no_closed_path() {
    let (proxy, _folder) = serving(ROUTES).await;
    for path in [
        "/admin",
        "/mgmt/admin",
        "/a/metrics/",
        "/a/metrics//?b",
        "/a/metrics\\",
        "/caf%C3%A9/",
        "//x/admin/users",
        "/\\x/admin/users",
        "///x\\admin",
        "//x/a/metrics/",
        "/mgmt/\\x/admin/users",
    ] {
        assert_eq!(status(&proxy, path).await, "403", "{path}");
    }

    for path in ["/admins", "/a/metrics/b", "/x/admin/users", "//x", "/"] {
        assert_eq!(status(&proxy, path).await, "200", "{path}");
    }
}

#[tokio::test]
async fn a_closed_file_is_closed_under_each_of_its_names() {
    for (closed, paths) in [
        ("/app.js", ["/app.js.gz", "/app.js.br"]),
        ("/docs/*", ["/docs", "//docs"]),
        ("/docs/index.html", ["/docs", "/docs/"]),
        ("/docs/", ["/docs", "/docs/index.html"]),
        ("/docs/", ["/docs/index", "/docs/index.html.gz"]),
        ("/digits.txt", ["/digits", "/digits.txt/"]),
        ("/digits", ["/digits.txt", "/digits.txt.gz"]),
    ] {
        let (proxy, _folder) = serving(&format!(
            "{{ name = 'closed', path = '{closed}', respond.status = 403 }}, {{ name = 'open', \
             files = {{ root = ROOT, try_files = ['{{path}}', '{{path}}.txt', '{{path}}.html', \
             '{{path}}/index.html'] }} }}"
        ))
        .await;
        for path in paths {
            assert_eq!(status(&proxy, path).await, "403", "{path} with {closed}");
        }
        assert_eq!(status(&proxy, "/long.txt").await, "200", "{closed}");
    }
}

#[tokio::test]
async fn exceptions_endings_and_redirects_stay_open() {
    let (proxy, _folder) = serving(
        "{ name = 'a', path = '/api/*', match.not = [{ paths = ['/api/health'] }], \
         respond.status = 403 }, { name = 'b', match.paths = ['*/', '*.html', '/board/*', \
         '/rooms/*/*'], respond.status = 403 }, { name = 'redirect', path = '/board', \
         redirect.to = '/board/' }, { name = 'static', path = '/digits.txt', files.root = ROOT \
         }, { name = 'rest' }",
    )
    .await;

    for (path, expected) in [
        ("/api/health", "200"),
        ("/api", "403"),
        ("/a", "200"),
        ("/digits.txt", "200"),
        ("/board", "308"),
        ("/rooms/1", "403"),
    ] {
        assert_eq!(status(&proxy, path).await, expected, "{path}");
    }
}

#[tokio::test]
async fn dots_pass_where_no_reading_leaves_the_route_or_reaches_a_closed_path() {
    let proxy = TestProxy::with(&[("one", crate::fixture::upstream("one").await)], |spec| {
        let routes = [
            "name = 'api'\nhosts = ['parts']\npath = '/api/*'",
            "name = 'closed'\n\
             hosts = ['closed']\n\
             match.not = [{ paths = ['/api/*'] }]\n\
             respond.status = 403",
            "name = 'all'",
        ];
        spec.routes = routes
            .iter()
            .map(|route| toml::from_str(route).unwrap())
            .collect();
    })
    .await;

    for (host, statuses) in [
        ("whole", ["200"; 3]),
        ("parts", ["200", "200", "400"]),
        ("closed", ["400"; 3]),
    ] {
        for (path, status) in ["/api/%5Eads%3F%5C.", "/api/./c.txt", "/api/..%2Fa"]
            .into_iter()
            .zip(statuses)
        {
            let request =
                format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
            assert_eq!(
                &ask(proxy.own, &request).await[9..12],
                status,
                "{host} {path}"
            );
        }
    }
}

#[tokio::test]
async fn wildcards_count_towards_the_limit_and_an_ordinary_cookie_passes() {
    let proxy = TestProxy::with(&[("one", crate::fixture::upstream("one").await)], |spec| {
        let conditions = [
            "paths = ['*/adminN/*']",
            "headers.Cookie = '*betaN=1*'",
            "header_regex.Cookie = '(?i)GammaN=\\d'",
        ];
        let routes =
            (0..200).flat_map(|number| conditions.map(|it| it.replace('N', &number.to_string())));
        let routes = routes
            .enumerate()
            .map(|(at, it)| format!("name = 'r{at}'\nmatch.{it}\nrespond.status = 403"));
        spec.routes = routes
            .chain(["name = 'all'".to_owned()])
            .map(|route| toml::from_str(&route).unwrap())
            .collect();
    })
    .await;

    let ordinary = "beta".repeat(1_000);
    let long = "beta".repeat(15_000);
    for (path, cookie, status) in [
        ("", &*ordinary, "200"),
        ("", "gAMMA99=1", "403"),
        ("", "a=b; BETA7=1", "403"),
        ("", &long, "414"),
        (&*long, "a", "414"),
    ] {
        let request =
            get(&format!("/{path}")).replace("Host:", &format!("Cookie: {cookie}\r\nHost:"));
        assert_eq!(
            &ask(proxy.own, &request).await[9..12],
            status,
            "{} {}",
            path.len(),
            cookie.len()
        );
    }
}

#[tokio::test]
async fn a_flag_file_counts_whoever_may_read_it() {
    use std::os::unix::fs::PermissionsExt;

    let folder = tempfile::tempdir().unwrap();
    let proxy = TestProxy::with(&[("one", crate::fixture::upstream("one").await)], |spec| {
        let flag = format!(
            "name = 'flag'\n\
             match.file = {{ root = {:?}, try_files = ['/on'] }}\n\
             respond.status = 503",
            folder.path().to_str().unwrap()
        );
        spec.routes = [&flag, "name = 'all'"]
            .map(|route| toml::from_str(route).unwrap())
            .into();
    })
    .await;
    assert_eq!(&ask(proxy.own, &get("/")).await[9..12], "200");

    std::fs::File::create(folder.path().join("on"))
        .unwrap()
        .set_permissions(PermissionsExt::from_mode(0o600))
        .unwrap();
    assert_eq!(&ask(proxy.own, &get("/")).await[9..12], "503");
}

#[tokio::test]
async fn only_a_long_path_with_many_readings_is_too_costly() {
    let (proxy, _folder) = serving(ROUTES).await;
    for (start, length, expected) in [
        ("/a;b/", 50_000, "200"),
        ("//host/\\;a/", 8_000, "200"),
        ("//host/\\;a/", 50_000, "414"),
    ] {
        let path = start.to_owned() + &"x".repeat(length);
        assert_eq!(status(&proxy, &path).await, expected, "{start} {length}");
    }
}
