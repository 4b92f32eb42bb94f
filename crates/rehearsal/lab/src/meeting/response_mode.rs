//! The response modes of an instance: healthy, or broken in a typical way. The mode is set through
//! a local file, so that no client can break an instance.

use super::routes::FullResponse;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;
use twinsite_drill::scenario::response_mode::{ResponseMode, WORDS};

/// The body of a response, complete or truncated.
pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Maximum size of the mode file, in bytes. Every mode's name is shorter.
const FILE_BYTES_MAX: u64 = 64;
/// Delay of slow responses: longer than any probe's timeout, but shorter than that of a drill's
/// clients.
const SLOW: Duration = Duration::from_millis(1_500);
/// How long a truncated response hangs before the connection breaks.
const LAST_BYTE: Duration = Duration::from_mins(1);

/// Reads the mode from the file. Returns `Well` if the file names no known mode.
pub(super) async fn read_from(file: &Path) -> ResponseMode {
    match tokio::fs::metadata(file).await {
        Ok(metadata) if metadata.len() <= FILE_BYTES_MAX => {}
        _ => return ResponseMode::Well,
    }
    let text = tokio::fs::read_to_string(file).await.unwrap_or_default();
    let known = WORDS.iter().find(|(_, word)| *word == text.trim());
    known.map_or(ResponseMode::Well, |(answers, _)| *answers)
}

/// Returns the response that replaces the normal one in this mode, if any. Delays in the slow mode.
pub(super) async fn override_response(mode: ResponseMode) -> Option<FullResponse> {
    match mode {
        ResponseMode::Well | ResponseMode::Truncated => None,
        ResponseMode::Slow => {
            sleep(SLOW).await;
            None
        }
        ResponseMode::Errors => Some(with_status(
            StatusCode::INTERNAL_SERVER_ERROR,
            "{\"error\":\"out of order\"}",
        )),
        ResponseMode::Wrong => Some(with_status(StatusCode::OK, "{\"status\":\"error\"}")),
    }
}

/// Converts a response for sending. Withholds the last byte in the truncated mode.
pub(super) async fn put_on_wire(mode: ResponseMode, answer: FullResponse) -> Response<Body> {
    let (mut head, body) = answer.into_parts();
    let Ok(whole) = body.collect().await;
    let whole = whole.to_bytes();
    let begun = match (mode, whole.len().checked_sub(1)) {
        (ResponseMode::Truncated, Some(last)) => whole.slice(..last),
        _ => {
            return Response::from_parts(
                head,
                Full::new(whole)
                    .map_err(|never| match never {})
                    .boxed_unsync(),
            );
        }
    };
    head.headers
        .insert(CONTENT_LENGTH, HeaderValue::from(whole.len()));

    let end = async {
        sleep(LAST_BYTE).await;
        Err(io::Error::from(io::ErrorKind::TimedOut))
    };
    let frames = stream::iter([Ok(Frame::data(begun))]).chain(stream::once(end));
    Response::from_parts(head, StreamBody::new(frames).boxed_unsync())
}

fn with_status(status: StatusCode, body: &'static str) -> FullResponse {
    let mut answer = Response::new(Full::new(Bytes::from_static(body.as_bytes())));
    *answer.status_mut() = status;
    answer
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}
