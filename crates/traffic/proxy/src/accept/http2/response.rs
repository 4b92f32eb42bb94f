//! One HTTP/2 stream: handles its request, and sends interim responses, head and body.

use super::StreamBuffers;
use super::stall_timeout::current_stream;
use crate::accept::client_body::ClientBody;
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
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Poll, ready};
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

        if let Some(body) = &mut body
            && send_body(body, &mut stream, &buffers).await.is_err()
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
    response: Response<ResponseBody>,
    is_head: bool,
) -> Option<(Option<ResponseBody>, SendStream<Bytes>)> {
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

/// The response body failed, or the client reset the stream.
struct StreamBroken;

impl From<h2::Error> for StreamBroken {
    fn from(_: h2::Error) -> Self {
        Self
    }
}

/// Sends the body as fast as the client's window allows, and ends the stream. After an error, the
/// caller must reset the stream.
///
/// The body starts the stall timeout with each frame, which bounds the wait for the window.
fn send_body(
    body: &mut ResponseBody,
    stream: &mut SendStream<Bytes>,
    buffers: &StreamBuffers,
) -> impl Future<Output = Result<(), StreamBroken>> {
    // Each data frame waits here until the window has room. Only then is the next one read.
    let mut unsent: Option<Bytes> = None;
    poll_fn(move |cx| {
        loop {
            if stream.poll_reset(cx).is_ready() {
                return Poll::Ready(Err(StreamBroken));
            }

            while unsent.as_ref().is_some_and(|data| !data.is_empty()) && stream.capacity() == 0 {
                // `None` means that the stream can send no more data.
                ready!(stream.poll_capacity(cx)).ok_or(StreamBroken)??;
            }

            if let Some(data) = unsent.take() {
                let ends = body.is_end_stream();
                stream.send_data(data, ends)?;
                if ends {
                    return Poll::Ready(Ok(()));
                }
            }

            // If the body's end was not known at its last data, an empty frame ends the stream.
            let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(cx)) else {
                return Poll::Ready(Ok(stream.send_data(Bytes::new(), true)?));
            };

            match frame.map_err(|_| StreamBroken)?.into_data() {
                Ok(data) => {
                    // One byte of window is enough to queue the frame. A larger claim, or one
                    // without data, would take the connection's window from other streams.
                    stream.reserve_capacity(usize::from(!data.is_empty()));
                    // The charge lasts until h2 has written or discarded the data.
                    unsent = Some(buffers.charge_response_data(data));
                }
                // This is no failure: a frame without data has the trailers, which end the stream.
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    return Poll::Ready(Ok(stream.send_trailers(trailers)?));
                }
            }
        }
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
