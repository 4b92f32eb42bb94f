//! Static files.

use super::routes::{header, with_routes};
use crate::clients::tls::{Certificate, HOST};
use crate::fixture::{SOON, TestProxy, ask, get, read_until, upstream};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::atomic::Ordering;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Size of a file that no socket buffer holds.
const LARGE: u64 = 256 << 20;

/// Starts a proxy with these routes. `ROOT` in them stands for a link to the directory `site`,
/// beside which lies a secret.
pub(crate) async fn serving(routes: &str) -> (TestProxy, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let long = "text ".repeat(400);
    for (path, text) in [
        ("secret", "SECRET"),
        ("site/index.html", "home"),
        ("site/digits.txt", "0123456789"),
        ("site/long.txt", &long),
        ("site/app.js", "plain"),
        ("site/app.js.br", "brotli"),
        ("site/app.js.gz", "gzipped"),
        ("site/docs/index.html", "docs"),
        ("site/.git/config", "SECRET"),
        ("site/private/a.txt", "SECRET"),
    ] {
        let path = folder.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    for (link, target) in [
        ("current", "site"),
        ("site/out", "../secret"),
        ("site/up", ".."),
        ("site/long.txt.gz", "../secret"),
        ("site/in.txt", "digits.txt"),
    ] {
        symlink(target, folder.path().join(link)).unwrap();
    }

    fs::File::create(folder.path().join("site/large.bin"))
        .unwrap()
        .set_len(LARGE)
        .unwrap();

    let routes = routes.replace("ROOT", &format!("'{}/current'", folder.path().display()));
    (
        with_routes(&[("one", upstream("one").await)], &routes).await,
        folder,
    )
}

async fn plain() -> (TestProxy, TempDir) {
    serving(
        "{ name = 'files', files = { root = ROOT, precompressed = ['br', 'gzip'], hide = \
         ['.git', '/priv*'] } }",
    )
    .await
}

async fn with_header(proxy: &TestProxy, path: &str, lines: &str) -> String {
    ask(
        proxy.own,
        &get(path).replace("Connection", &format!("{lines}\r\nConnection")),
    )
    .await
}

fn status_and_body(answer: &str) -> (&str, &str) {
    (&answer[9..12], answer.split_once("\r\n\r\n").unwrap().1)
}

#[tokio::test]
async fn no_path_or_link_leaves_the_root() {
    let (proxy, folder) = plain().await;
    let pipe = folder.path().join("site/pipe");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &pipe,
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR,
        0,
    )
    .unwrap();

    let absolute = format!("/{}/secret", folder.path().display());
    for path in [
        "/../secret",
        "/%2e%2e/secret",
        "/docs/..%2f..%2fsecret",
        "/..\\secret",
        "/docs/../private/a.txt",
    ] {
        assert_eq!(
            status_and_body(&ask(proxy.own, &get(path)).await).0,
            "400",
            "{path}"
        );
    }

    for path in [
        &absolute,
        "/out",
        "/up/secret",
        "/pipe",
        "/.git/config",
        "/%2egit//config",
    ] {
        assert_eq!(
            status_and_body(&ask(proxy.own, &get(path)).await),
            ("404", ""),
            "{path}"
        );
    }

    assert_eq!(
        status_and_body(&ask(proxy.own, &get("/a%00")).await),
        ("400", "")
    );
    assert!(
        status_and_body(&with_header(&proxy, "/long.txt", "Accept-Encoding: gzip").await)
            .1
            .starts_with("text ")
    );
    assert_eq!(
        status_and_body(&ask(proxy.own, &get("/in.txt")).await),
        ("200", "0123456789")
    );
}

#[tokio::test]
async fn a_directory_redirects_to_its_own_host() {
    let (proxy, _folder) = plain().await;
    for path in ["/docs?a=b", "//docs?a=b", "/%2Fdocs?a=b"] {
        assert_eq!(
            header(&ask(proxy.own, &get(path)).await, "location"),
            ["/docs/?a=b"],
            "{path}"
        );
    }

    assert_eq!(
        status_and_body(&ask(proxy.own, &get("/docs/")).await),
        ("200", "docs")
    );
}

#[tokio::test]
async fn ranges_and_validators_follow_the_file() {
    let (proxy, folder) = plain().await;
    let whole = ask(proxy.own, &get("/digits.txt")).await;
    let etag = header(&whole, "etag")[0];

    let modified = header(&whole, "last-modified")[0];
    for (lines, expected) in [
        ("Range: bytes=2-4".to_owned(), ("206", "234")),
        ("Range: bytes=-2".to_owned(), ("206", "89")),
        ("Range: bytes=10-".to_owned(), ("416", "")),
        ("Range: lines=1-2".to_owned(), ("200", "0123456789")),
        (
            format!("Range: bytes=8-\r\nIf-Range: {etag}"),
            ("206", "89"),
        ),
        (
            "Range: bytes=8-\r\nIf-Range: \"old\"".to_owned(),
            ("200", "0123456789"),
        ),
        (format!("If-None-Match: {etag}"), ("304", "")),
        (format!("If-Modified-Since: {modified}"), ("304", "")),
    ] {
        assert_eq!(
            status_and_body(&with_header(&proxy, "/digits.txt", &lines).await),
            expected,
            "{lines}"
        );
    }

    let head = ask(proxy.own, &get("/digits.txt").replace("GET", "HEAD")).await;
    assert_eq!(
        (status_and_body(&head), header(&head, "content-length")),
        (("200", ""), vec!["10"])
    );
    assert_eq!(
        status_and_body(&ask(proxy.own, &get("/digits.txt").replace("GET", "PUT")).await).0,
        "405"
    );

    fs::write(folder.path().join("site/digits.txt"), "new").unwrap();
    assert_eq!(
        status_and_body(
            &with_header(&proxy, "/digits.txt", &format!("If-None-Match: {etag}")).await
        ),
        ("200", "new")
    );
}

#[tokio::test]
async fn a_precompressed_copy_keeps_the_type_of_its_file() {
    let (proxy, _folder) = plain().await;
    for (accepted, encoding, body) in [
        ("gzip, br", &["br"][..], "brotli"),
        ("gzip, br;q=0.5", &["gzip"], "gzipped"),
        ("zstd", &[], "plain"),
    ] {
        let answer = with_header(&proxy, "/app.js", &format!("Accept-Encoding: {accepted}")).await;
        assert_eq!(
            (
                header(&answer, "content-encoding").as_slice(),
                status_and_body(&answer).1
            ),
            (encoding, body)
        );
        assert_eq!(
            header(&answer, "content-type"),
            ["text/javascript; charset=utf-8"]
        );
        assert_eq!(header(&answer, "vary"), ["accept-encoding"]);
    }
}

#[tokio::test]
async fn an_application_gets_edits_compression_and_the_access_log() {
    let route = "{ name = 'app', compress = ['gzip'], response_headers.set.X-File = '{path}', \
                 files = { root = ROOT, try_files = ['{path}', '{path}/', '/index.html'] } }";
    let (proxy, _folder) = serving(route).await;
    let fallback = ask(proxy.own, &get("/rooms/a")).await;
    assert_eq!(
        (status_and_body(&fallback), header(&fallback, "x-file")),
        (("200", "home"), vec!["/index.html"])
    );

    let logged = &proxy.access_log(1).await[0];
    assert_eq!(
        (&logged["route"], &logged["status"], &logged["bytes_out"]),
        (&"app".into(), &200.into(), &4.into())
    );

    let compressed = with_header(&proxy, "/long.txt", "Accept-Encoding: gzip").await;
    assert_eq!(header(&compressed, "content-encoding"), ["gzip"]);
    let again = format!(
        "Accept-Encoding: gzip\r\nIf-None-Match: {}",
        header(&compressed, "etag")[0]
    );
    assert_eq!(
        status_and_body(&with_header(&proxy, "/long.txt", &again).await).0,
        "304"
    );
}

#[tokio::test]
async fn a_request_without_a_file_reaches_the_upstream_with_its_body() {
    let routes = "{ name = 'files', match.file = { root = ROOT, try_files = ['{path}'] }, \
         files.root = ROOT }, { name = 'rest' }";
    let (proxy, _folder) = serving(routes).await;
    assert_eq!(
        status_and_body(&ask(proxy.own, &get("/app.js")).await),
        ("200", "plain")
    );

    let answer = ask(
        proxy.own,
        "POST /out HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 2\r\n\r\nhi",
    )
    .await;
    assert!(
        answer.contains("one\nPOST /out ") && answer.ends_with("hi"),
        "{answer}"
    );
}

/// Begins the download of the large file, calls `meanwhile`, and returns the number of bytes that
/// arrive.
async fn download(proxy: &TestProxy, meanwhile: impl FnOnce()) -> u64 {
    let mut stream = TcpStream::connect(proxy.floating).await.unwrap();
    stream
        .write_all(get("/large.bin").as_bytes())
        .await
        .unwrap();
    read_until(&mut stream, b"\r\n\r\n").await;
    meanwhile();

    let mut buffer = vec![0; 1 << 16];
    let mut count = 0;
    while let Ok(read @ 1..) = tokio::time::timeout(SOON, stream.read(&mut buffer))
        .await
        .unwrap()
    {
        count += read as u64;
    }

    count
}

#[tokio::test]
async fn a_download_ends_with_the_lease_or_with_its_file() {
    let (proxy, folder) = plain().await;
    assert!(
        download(&proxy, || proxy
            .authority
            .holds
            .store(false, Ordering::Relaxed))
        .await
            < LARGE / 2
    );

    proxy.authority.holds.store(true, Ordering::Relaxed);
    assert!(
        download(&proxy, || fs::write(
            folder.path().join("site/large.bin"),
            ""
        )
        .unwrap())
        .await
            < LARGE / 2
    );

    let log = proxy.access_log(2).await;
    assert!(
        log.iter().any(|line| line["error"]
            .as_str()
            .is_some_and(|error| error.contains("shrank"))),
        "{log:?}"
    );
}

#[tokio::test]
async fn files_are_served_by_http_2() {
    let Some(mut curl) = crate::programs::curl() else {
        return;
    };

    let (mut proxy, _folder) = plain().await;
    let certificate = Certificate::new("meet", HOST);
    proxy.enable_tls(&[&certificate]).await;
    let url = format!("https://{}", proxy.floating);
    let output = curl
        .args([
            "--http2",
            "--write-out",
            " %{http_version}",
            &format!("{url}/digits.txt"),
        ])
        .output()
        .await
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "0123456789 2");
}

#[tokio::test]
async fn a_file_that_not_all_users_may_read_is_not_served() {
    let (proxy, folder) = plain().await;
    for (mode, status) in [(0o600, "403"), (0o640, "403"), (0o644, "200")] {
        fs::set_permissions(
            folder.path().join("site/digits.txt"),
            fs::Permissions::from_mode(mode),
        )
        .unwrap();
        for path in ["/digits.txt", "/in.txt"] {
            let response = ask(proxy.floating, &get(path)).await;
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status}")),
                "{mode:o} {path}: {response}"
            );
        }
    }
}

#[tokio::test]
async fn closed_directories_and_other_names_of_hidden_files_are_not_served() {
    let (proxy, folder) =
        serving("{ name = 'a', files = { root = ROOT, hide = ['*.js', '.git'] } }").await;
    let site = folder.path().join("site");
    fs::set_permissions(site.join("private"), fs::Permissions::from_mode(0o700)).unwrap();
    for (link, target) in [
        ("git", ".git"),
        ("loop", "loop"),
        ("a.txt", "private/a.txt"),
    ] {
        symlink(target, site.join(link)).unwrap();
    }

    for (path, status) in [
        ("/private/a.txt", "403"),
        ("/a.txt", "403"),
        ("/app.js.gz", "404"),
        ("/git/config", "404"),
        ("/loop", "404"),
    ] {
        assert_eq!(
            status_and_body(&ask(proxy.own, &get(path)).await).0,
            status,
            "{path}"
        );
    }
}

#[tokio::test]
async fn the_access_log_and_its_copies_are_never_served() {
    let (proxy, _folder) = serving(&format!(
        "{{ name = 'a', files.root = '{}' }}",
        std::env::temp_dir().display()
    ))
    .await;
    let copy = tempfile::NamedTempFile::with_prefix(format!(
        "{}.",
        proxy.log.path().file_name().unwrap().display()
    ))
    .unwrap();

    for (file, status) in [
        (&proxy.log, "403"),
        (&copy, "403"),
        (&tempfile::NamedTempFile::with_prefix("a").unwrap(), "200"),
    ] {
        fs::set_permissions(file, fs::Permissions::from_mode(0o644)).unwrap();
        let path = format!("/{}", file.path().file_name().unwrap().display());
        assert_eq!(
            status_and_body(&ask(proxy.own, &get(&path)).await).0,
            status
        );
    }
}

#[tokio::test]
async fn odd_times_and_ranges_get_the_whole_file() {
    let (proxy, folder) = plain().await;
    let site = folder.path().join("site");
    fs::write(site.join("empty"), "").unwrap();
    fs::File::open(site.join("app.js"))
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH - SOON)
        .unwrap();

    for (path, range, wanted) in [
        ("/app.js", "0-0", ("200", "plain")),
        ("/digits.txt", "-999", ("206", "0123456789")),
        ("/empty", "0-0", ("200", "")),
    ] {
        assert_eq!(
            status_and_body(&with_header(&proxy, path, &format!("Range: bytes={range}")).await),
            wanted
        );
    }
}

#[tokio::test]
async fn a_dot_file_is_hidden_however_a_request_reaches_it() {
    let (proxy, folder) = serving(
        "{ name = 'rewritten', path = '/r/*', rewrite = [{ regex = '^/r/(.*)', replace = '/.$1' \
         }], files.root = ROOT }, { name = 'files', files = { root = ROOT, precompressed = \
         ['gzip'], index = ['.env'], try_files = ['{path}', '{path}/config'] } }",
    )
    .await;

    let site = folder.path().join("site");
    fs::create_dir(site.join(".well-known")).unwrap();
    for name in [".env", "docs/.htpasswd", ".well-known/.key"] {
        fs::write(site.join(name), "SECRET").unwrap();
    }
    fs::write(site.join(".well-known/security.txt"), "public").unwrap();
    symlink(".git", site.join("git")).unwrap();
    symlink(".env", site.join("digits.txt.gz")).unwrap();

    for path in [
        "/.env",
        "/%2eenv",
        "//.git/config",
        "/docs/.htpasswd",
        "/.well-known/.key",
        "/r/env",
        "/git/config",
        "/git",
        "/",
    ] {
        let response = ask(proxy.own, &get(path)).await;
        assert_eq!(status_and_body(&response).0, "404", "{path}");
    }

    let copy = with_header(&proxy, "/digits.txt", "Accept-Encoding: gzip").await;
    assert!(copy.ends_with("0123456789"), "{copy}");
    let public = ask(proxy.own, &get("/.well-known/security.txt")).await;
    assert!(public.ends_with("public"), "{public}");
}
