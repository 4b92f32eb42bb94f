//! Pages for the proxy's own errors.

use super::routes::{header, with_routes};
use crate::fixture::{TestProxy, ask, get, reserved_address};

#[tokio::test]
async fn only_a_browser_gets_the_page_that_reloads_itself() {
    let proxy = TestProxy::new(&[("one", reserved_address())]).await;
    let view = get("/web/").replace("Host", "Accept: text/html,*/*\r\nHost");
    let page = ask(proxy.own, &view).await;
    assert!(
        page.starts_with("HTTP/1.1 502 ") && page.contains("http-equiv=\"refresh\""),
        "{page}"
    );

    for other in [get("/web/"), view.replace("GET", "POST")] {
        assert!(
            ask(proxy.own, &other)
                .await
                .ends_with("\r\n\r\nno upstream could be reached\n")
        );
    }
}

#[tokio::test]
async fn a_route_replaces_its_errors() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["404.html", "503.html"] {
        std::fs::write(folder.path().join(name), name).unwrap();
    }

    let routes = "{ name = 'a', path = '/text', error_pages = [{ on = ['404'] }, { status = \
         503, body = '{status} {reason}', headers.Retry-After = '10' }] }, { name = 'b', path = \
         '/maintenance', respond.status = 503, PAGES }, { name = 'c', path = '/missing', \
         files.root = 'ROOT', PAGES }, { name = 'd', PAGES }";

    let routes = routes
        .replace("PAGES", "error_pages = [{ file = 'ROOT/{status}.html' }]")
        .replace("ROOT", folder.path().to_str().unwrap());
    let proxy = with_routes(&[("one", reserved_address())], &routes).await;

    for (path, status, body, name, value) in [
        ("/text", "503", "502 Bad Gateway", "retry-after", "10"),
        (
            "/maintenance",
            "503",
            "503.html",
            "content-type",
            "text/html; charset=utf-8",
        ),
        ("/missing", "404", "404.html", "content-length", "8"),
        (
            "/without-a-file",
            "502",
            "no upstream could be reached\n",
            "retry-after",
            "1",
        ),
    ] {
        let response = ask(proxy.own, &get(path)).await;
        assert!(
            &response[9..12] == status
                && response.ends_with(body)
                && header(&response, name) == [value],
            "{response}"
        );
    }
}
