//! One HTTP/2 stream: handles its request, and sends interim responses, head and body.

use super::StreamBuffers;
use super::stall_timeout::current_stream;
use crate::accept::client_body::ClientBody;
use crate::http2::sending::send_body;
use crate::respond::body::ResponseBody;
use crate::route::forward::answer;
use crate::runtime::context::{Context, Core};
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http_body::Body;
use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::oneshot;

/// Time between the refusal of an upload and the reset of its stream. Some clients discard a
/// response that comes with a reset.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// A request body up to this size is sent before any response can arrive.
const SMALL_BODY_BYTES: u64 = 16 * 1024;

/// Serves one stream: gets the response of the request's route, and sends it. A failure resets the
/// stream. The future must run inside `with_stall_timeout`.
#[allow(
    clippy::manual_async_fn,
    reason = "the future must not store its arguments twice"
)]
pub(super) fn respond(
    core: Rc<Core>,
    context: Rc<Context>,
    buffers: Rc<StreamBuffers>,
    request: Request<ClientBody>,
    mut reply: SendResponse<Bytes>,
) -> impl Future<Output = Option<()>> {
    async move {
        // `with_stall_timeout` provides this state. The future returns an `Option` only to allow
        // `?`, and the caller ignores it.
        let state = current_stream()?;
        crate::accept::short_keep_alive::note_client(&context.timeouts, request.headers());
        let is_head = request.method() == Method::HEAD;
        let _head_charge = buffers.charge_request_head(&request);
        let is_large_upload = !request.body().is_end_stream()
            && request
                .body()
                .size_hint()
                .exact()
                .is_none_or(|length| length > SMALL_BODY_BYTES);

        let (mut body, mut stream, is_refused) = {
            let mut answer = pin!(answer(&core, &context, request));
            let answered = poll_fn(|cx| {
                let polled = answer.as_mut().poll(cx);
                // During that poll, `answer` may have queued interim (1xx) responses of the
                // upstream.
                for mut interim in state.take_interim() {
                    remove_connection_headers(interim.headers_mut());

                    // An error is ignored, because sending the final response finds a broken stream
                    // too.
                    drop(reply.send_informational(interim));
                }

                // A reset from the client cancels the request.
                match polled {
                    Poll::Ready(answered) => Poll::Ready(answered.ok()),
                    Poll::Pending => reply.poll_reset(cx).map(|_| None),
                }
            });

            let response = answered.await;
            // A redirect refuses an upload just as an error does.
            let is_refused = response
                .as_ref()
                .is_some_and(|response| response.status().as_u16() >= 300);

            // There is no response if the client has reset the stream, or if the node has lost its
            // lease, the right to answer for the address.
            let Some((body, stream)) =
                response.and_then(|response| send_head(&mut reply, &buffers, response, is_head))
            else {
                reply.send_reset(Reason::INTERNAL_ERROR);
                return None;
            };
            (body, stream, is_refused)
        };

        // The body starts the stall timeout with each frame, which bounds the wait for the window.
        let charge = |data| buffers.charge_response_data(data);
        if let Some(body) = &mut body
            && send_body(body, &mut stream, charge).await.is_err()
        {
            // The body is incomplete. The client gets the data so far, and then a reset that shows
            // the failure. The stall timeout bounds the wait for a client that does not read.
            state.start_stall_timeout();
            Box::pin(reset_after_data(&mut stream)).await;
        } else if is_large_upload && is_refused {
            // The body's guards count the request as in flight, so the body is dropped first.
            drop(body);
            // The client may still be uploading. It gets time to read the refusal before the end of
            // this task resets the stream.
            let reset = poll_fn(|cx| stream.poll_reset(cx));
            drop(Box::pin(tokio::time::timeout(LINGER_TIMEOUT, reset)).await);
        }
        Some(())
    }
}

/// Sends the head. Returns the body, if one follows, and the stream for it.
fn send_head(
    reply: &mut SendResponse<Bytes>,
    buffers: &StreamBuffers,
    response: Response<Box<ResponseBody>>,
    is_head: bool,
) -> Option<(Option<Box<ResponseBody>>, SendStream<Bytes>)> {
    let (mut head, body) = response.into_parts();
    remove_connection_headers(&mut head.headers);
    head.headers.entry(header::DATE).or_insert_with(date);
    let is_empty = body.is_end_stream();
    if !is_empty && let Some(length) = body.size_hint().exact() {
        head.headers
            .entry(header::CONTENT_LENGTH)
            .or_insert_with(|| length.into());
    }
    buffers.response_head(&head.headers);

    let ends = is_empty || is_head;
    let stream = reply
        .send_response(Response::from_parts(head, ()), ends)
        .ok()?;
    Some(((!ends).then_some(body), stream))
}

/// Removes the headers that HTTP/2 forbids (RFC 9113 section 8.2.2). A route's edits can add them.
fn remove_connection_headers(headers: &mut HeaderMap) {
    const FORBIDDEN: [&str; 6] = [
        "connection",
        "keep-alive",
        "proxy-connection",
        "te",
        "transfer-encoding",
        "upgrade",
    ];

    if headers
        .keys()
        .any(|name| FORBIDDEN.contains(&name.as_str()))
    {
        for name in FORBIDDEN {
            headers.remove(name);
        }
    }
}

/// Returns the current time as a `Date` value. It is formatted once a second.
fn date() -> HeaderValue {
    thread_local! {
        static CACHED: RefCell<(u64, HeaderValue)> =
            const { RefCell::new((u64::MAX, HeaderValue::from_static(""))) };
    }

    let now = SystemTime::now();
    let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    CACHED.with_borrow_mut(|cached| {
        if cached.0 != second
            && let Ok(value) = HeaderValue::try_from(httpdate::fmt_http_date(now))
        {
            *cached = (second, value);
        }
        cached.1.clone()
    })
}

/// An empty payload that closes its channel when h2 has written it.
struct EndMarker {
    _written: oneshot::Sender<()>,
}

impl AsRef<[u8]> for EndMarker {
    fn as_ref(&self) -> &[u8] {
        &[]
    }
}

/// Resets the stream once its queued frames are written, because a reset discards them.
async fn reset_after_data(stream: &mut SendStream<Bytes>) {
    let (sender, written) = oneshot::channel();
    if stream
        .send_data(Bytes::from_owner(EndMarker { _written: sender }), false)
        .is_ok()
    {
        tokio::select! {
            _ = written => {}
            _ = poll_fn(|cx| stream.poll_reset(cx)) => {}
        }
    }
    stream.send_reset(Reason::INTERNAL_ERROR);
}
