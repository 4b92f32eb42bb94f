//! Pages for the proxy's own errors: those of a route, and the built-in one.

use super::body::{ResponseBody, ResponseGuards, UpstreamBody};
use super::direct_response::RequestError;
use super::files::{content_type, open_page};
use crate::route::table::Route;
use crate::runtime::context::Core;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use std::sync::Arc;
use std::time::Duration;

/// Maximum wait for the file of a page.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the response for a browser. After a server's error it reloads itself, at a random time
/// to spread the load.
pub(crate) fn built_in(problem: &RequestError) -> Response<Bytes> {
    let mut response = problem.answer();
    if response.status().is_server_error() {
        let page =
            include_str!("../error_page.html").replace("{status}", &response.status().to_string());
        *response.body_mut() = page
            .replace("{seconds}", &fastrand::u8(3..=7).to_string())
            .into();
        response.headers_mut().insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/html; charset=utf-8"),
        );
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    response
}

/// Marks an error page, whose status may be that of a success.
#[derive(Clone)]
pub(super) struct StandsForError;

/// Replaces an error with the route's first page for its status. Without a usable page the error
/// stays.
///
/// The page is a file or a text, and may override the status and add headers. `{status}` and
/// `{reason}` are replaced in the text or the file's path, but not in the file's content. `guards`
/// go into the body, so that the request counts as running until the page is sent.
pub(crate) async fn respond(
    core: &Core,
    route: &Route,
    error: Response<Bytes>,
    guards: ResponseGuards,
) -> Response<Box<ResponseBody>> {
    let (mut head, text) = error.into_parts();
    let status = head.status;
    let Some(page) = route
        .error_pages
        .iter()
        .find(|page| page.is_for(status.as_u16()))
    else {
        return Response::from_parts(head, ResponseBody::own(text, guards));
    };

    let fill = |text: &str| {
        text.replace("{status}", status.as_str())
            .replace("{reason}", status.canonical_reason().unwrap_or_default())
    };

    let body = if let Some(path) = page.file.as_deref().map(fill) {
        let opening = tokio::time::timeout(
            OPEN_TIMEOUT,
            open_page(path.clone().into(), Arc::clone(&core.options)),
        );

        match opening.await.unwrap_or_else(|late| Err(late.into())) {
            Ok(file) => {
                head.headers
                    .insert(header::CONTENT_TYPE, content_type(&path));
                // A file is streamed in the same way as an upstream's body.
                ResponseBody::upstream(
                    UpstreamBody::File(Box::new(file)),
                    route.body_idle_timeout,
                    guards,
                )
            }
            Err(error) => {
                if route.page_log.should_log() {
                    tracing::warn!(
                        ?path,
                        %error,
                        "error page unusable; copy it to this host, and let all users read it"
                    );
                }
                return Response::from_parts(head, ResponseBody::own(text, guards));
            }
        }
    } else {
        head.headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );
        ResponseBody::own(fill(&page.body).into(), guards)
    };

    head.status = page
        .status
        .and_then(|status| StatusCode::from_u16(status).ok())
        .unwrap_or(status);
    head.extensions.insert(StandsForError);

    // The configuration's validation has already rejected invalid names and values.
    for (name, value) in &page.headers {
        if let (Ok(name), Ok(value)) = (
            HeaderName::try_from(name.to_string()),
            HeaderValue::try_from(value),
        ) {
            head.headers.insert(name, value);
        }
    }

    Response::from_parts(head, body)
}
