//! An HTTP/1.1 client for upstreams (RFC 9112) that runs in the request's own task.
//!
//! hyper's client runs a task per connection and passes requests and responses through channels.
//! For a small request, that costs more than the protocol itself. Here a request holds its
//! connection until the response has been read. hyper parses client requests. Upstream responses
//! are parsed with `httparse`, as in hyper.
//!
//! | module | purpose |
//! |---|---|
//! | `head` | parses the response head |
//! | `framing` | finds the end of the response body |
//! | `sending` | writes a request, as fast as its client and its upstream allow |

mod framing;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod head;
mod sending;

pub(crate) use framing::ProtocolViolation;
pub(crate) use sending::RequestHead;

use super::streams::WATCH_AFTER;
use super::upload::RequestBody;
use crate::accept::read_ahead::read_some;
use crate::balance::loss::StreamWatcher;
use crate::route::table::UpstreamLoad;
use crate::runtime::batching::write_in_batch;
use crate::runtime::direct_io::Direct;
use crate::runtime::timers::LazyTimer;
use bytes::Bytes;
use framing::{BodyItem, Framing};
use http::Response;
use http_body::Frame;
use sending::RequestSender;
use std::cell::{Ref, RefCell};
use std::future::{Future, poll_fn};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Instant;
use twinsite_connector::Stream;
use twinsite_connector::transit::Generation;

/// Maximum number of interim responses (RFC 9110 section 15.2). No legitimate upstream sends many.
const INTERIM_MAX: u8 = 16;
/// The default time for which an idle connection is reused. Most servers close after five seconds
/// (Node's default) or more, and a request that races with the close is lost.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(4);

/// A connection to an upstream.
pub(crate) struct Http1Connection {
    /// Shared with the [batch](crate::runtime::batching) that sends a request.
    link: Rc<RefCell<Link>>,
    /// Received bytes that have not been parsed yet.
    read: Bytes,
    framing: Framing,
    /// Whether another request may follow.
    keeps_alive: bool,
    /// How long the connection may be idle before the next request. A response can shorten it.
    pub(crate) idle_max: Duration,
    /// Maximum number of bytes per read, while the client is slowed down.
    pub(crate) read_limit: Option<usize>,
    /// The client whose [login](super::login) the connection has carried.
    pub(super) login: Option<std::net::IpAddr>,
    pub(super) generation: Generation,
    /// Timer for the response head. It is reused across requests, so that it is rarely reset.
    head_timer: LazyTimer,
    /// The current request's `HeadLimits::timeout`, kept for [`Self::finish_sending`].
    response_timeout: Duration,
}

/// A stream, and the request that is being sent on it.
struct Link {
    stream: Stream,
    sending: RequestSender,
}

impl Link {
    #[inline]
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), sending::SendError>> {
        if self.sending.is_over() {
            return Poll::Ready(Ok(()));
        }
        self.sending.poll(cx, &mut self.stream)
    }
}

/// The time limits for a response head. They count only while the request waits for the upstream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeadLimits<'a> {
    /// The start of the wait. Progress of an upload restarts the wait.
    pub(crate) begun: Instant,
    /// The wait after which the request is *overdue*. The request continues, but the caller can
    /// already count it as slow, because the response may never come.
    pub(crate) overdue_after: Duration,
    /// The wait after which the request fails.
    pub(crate) timeout: Duration,
    /// The request also fails when this upstream has vanished.
    pub(crate) upstream: &'a Arc<UpstreamLoad>,
    /// Whether another upstream can get the request then.
    pub(crate) is_repeatable: bool,
}

/// Reasons for which a request gets no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpstreamError {
    /// The request was not sent. Returns its body.
    #[error("the connection is closed")]
    Unsent(Option<Box<RequestBody>>),
    /// An error in the client's body ended the request.
    #[error("{0}")]
    Body(crate::respond::direct_response::RequestError),
    #[error("timed out after {0:?}")]
    Late(Duration),
    /// The upstream's host has vanished. The upstream may have acted on the request.
    #[error("the host does not respond")]
    Vanished,
    /// The connection or stream broke before the response head. The upstream may have acted on the
    /// request.
    #[error("{0}")]
    Lost(#[from] io::Error),
    #[error("{0}")]
    Malformed(#[from] ProtocolViolation),
}

impl Http1Connection {
    pub(crate) fn new(stream: Stream) -> Box<Self> {
        Box::new(Self {
            link: Rc::new(RefCell::new(Link {
                stream,
                sending: RequestSender::default(),
            })),
            read: Bytes::new(),
            framing: Framing::Ended,
            keeps_alive: true,
            idle_max: IDLE_MAX,
            read_limit: None,
            login: None,
            generation: Generation::now(),
            head_timer: LazyTimer::default(),
            response_timeout: Duration::ZERO,
        })
    }

    /// Whether the upstream has neither closed the connection nor sent unsolicited data. Makes a
    /// system call only if the socket is readable.
    pub(crate) fn is_open(&mut self) -> bool {
        Direct(&mut self.link.borrow_mut().stream).is_silent()
    }

    /// Sends a request and waits for the head of its final response. [`Self::poll_frame`] then
    /// reads the body.
    ///
    /// An upload may exceed the time limits as long as it makes progress. `on_interim` receives the
    /// interim (1xx) responses. `on_overdue` is called once `overdue_after` has passed, unless the
    /// timeout is no longer than that.
    ///
    /// `head_bytes_max` limits each response head. After an early response, a part of the request
    /// may still be unsent.
    pub(crate) fn send_request<'a, F: Fn(&Context<'_>, Response<()>), G: Fn()>(
        &'a mut self,
        request: &RequestHead<'_>,
        body: Option<Box<RequestBody>>,
        HeadLimits {
            begun,
            overdue_after,
            timeout,
            upstream,
            is_repeatable,
        }: HeadLimits<'a>,
        head_bytes_max: u32,
        on_interim: F,
        on_overdue: G,
    ) -> impl Future<Output = Result<Response<()>, UpstreamError>> + use<'a, F, G> {
        self.link.borrow_mut().sending.begin(request, body);
        self.response_timeout = timeout;

        let is_head_method = *request.method == http::Method::HEAD;
        let mut must_report_overdue = overdue_after < timeout;
        let mut interim_count = 0;
        let mut watcher = None;
        // The upstream may close a pooled connection before the batch, so only a repeatable request
        // waits for one.
        let mut may_batch = is_repeatable;

        poll_fn(move |cx| {
            loop {
                if let Some((length, head)) =
                    self.parse_response_head(is_head_method, head_bytes_max)?
                {
                    drop(self.read.split_to(length));

                    // No further response follows a switch of protocols.
                    let status = head.response.status();
                    let is_interim = status.is_informational()
                        && status != http::StatusCode::SWITCHING_PROTOCOLS;
                    if !is_interim {
                        return Poll::Ready(Ok(self.begin_response_body(head)));
                    }

                    interim_count += 1;
                    if interim_count > INTERIM_MAX {
                        return Poll::Ready(Err(ProtocolViolation::TooManyInterim.into()));
                    }
                    if let Some(response) = interim_for_client(head.response) {
                        on_interim(cx, response);
                    }
                    continue;
                }

                // Reading goes on while sending is pending, because an upstream may respond before
                // it has read the whole request.
                if std::mem::take(&mut may_batch) {
                    self.send_in_batch(cx);
                } else {
                    self.send_now(cx)?;
                }

                // New bytes may complete the head, so they are parsed before any timeout is
                // checked.
                if self.poll_receive(cx)?.is_ready() {
                    continue;
                }

                // The timer first runs until the request is overdue, and then until it fails. Each
                // part of an upload restarts the wait. While the upload waits for the client,
                // `awaits_upstream_since` returns the present time, which postpones the deadline.
                let wait_max = if must_report_overdue {
                    overdue_after
                } else {
                    timeout
                };
                let deadline = self.sender().awaits_upstream_since(begun) + wait_max;

                if watcher.is_none() {
                    ready!(
                        self.head_timer
                            .poll_until(cx, deadline.min(begun + WATCH_AFTER))
                    );
                }
                let watcher = watcher
                    .get_or_insert_with(|| Box::new(StreamWatcher::new(upstream, is_repeatable)));
                if watcher.poll_vanished(cx, Some(&self.stream())).is_ready() {
                    // The host may return, and must not get the request then.
                    super::streams::reset_on_close(&self.stream());
                    return Poll::Ready(Err(UpstreamError::Vanished));
                }

                ready!(self.head_timer.poll_until(cx, deadline));
                if !must_report_overdue {
                    return Poll::Ready(Err(UpstreamError::Late(timeout)));
                }

                on_overdue();
                must_report_overdue = false;
            }
        })
    }

    /// Sends as much of the request as both sides allow.
    fn send_now(&self, cx: &mut Context<'_>) -> Result<(), UpstreamError> {
        let mut link = self.link.borrow_mut();
        match link.poll_send(cx) {
            Poll::Ready(Err(sending::SendError::Body(error))) => {
                Err(UpstreamError::Body((&error).into()))
            }
            Poll::Ready(Err(sending::SendError::Unsent)) => {
                let body_for_retry = link.sending.take_back();
                Err(UpstreamError::Unsent(body_for_retry))
            }
            // A write error after the first byte also gives `Ok`. The next read then finds an early
            // response or the error.
            Poll::Ready(Ok(())) | Poll::Pending => Ok(()),
        }
    }

    /// Leaves a request without a body to the core's next batch. After a failure, the task is
    /// woken, and its own attempt fails in the same way.
    fn send_in_batch(&self, cx: &Context<'_>) {
        let link = Rc::downgrade(&self.link);
        write_in_batch(cx, move |cx| {
            let sent = link.upgrade().map(|link| link.borrow_mut().poll_send(cx));
            match sent {
                Some(Poll::Ready(Err(_))) => Poll::Ready(()),
                _ => Poll::Pending,
            }
        });
    }

    /// Stores how the body of a final response ends, and whether the connection can be reused.
    #[inline]
    fn begin_response_body(&mut self, head: head::Head) -> Response<()> {
        self.framing = head.framing;
        self.keeps_alive = head.keeps_alive;
        self.idle_max = self.idle_max.min(head.idle_max.unwrap_or(Duration::MAX));
        head.response
    }

    /// Returns the length and the content of the buffered response head; `None` if it is
    /// incomplete.
    fn parse_response_head(
        &self,
        is_head_method: bool,
        bytes_max: u32,
    ) -> Result<Option<(usize, head::Head)>, ProtocolViolation> {
        if self.read.is_empty() {
            Ok(None)
        } else {
            head::read(&self.read, is_head_method, bytes_max as usize)
        }
    }

    /// Reads more bytes. End of stream is an error.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let expected = self.framing.left();
        let count = ready!(read_some(
            cx,
            &mut Direct(&mut self.link.borrow_mut().stream),
            &mut self.read,
            expected,
            self.read_limit
        ))?;
        if count == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Ready(Ok(()))
    }

    /// Polls the next frame of the response body; `None` at its end. Keeps sending the rest of the
    /// request meanwhile.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let malformed = |why| io::Error::new(io::ErrorKind::InvalidData, why);
        loop {
            match self.framing.next(&mut self.read).map_err(malformed)? {
                BodyItem::Data(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                BodyItem::Trailers(trailers) => {
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                }
                BodyItem::End => return Poll::Ready(None),
                BodyItem::More => {}
            }

            // The upstream has already responded, so a send error no longer matters.
            let _sent = self.link.borrow_mut().poll_send(cx);
            match ready!(self.poll_receive(cx)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    self.framing.cut_off().map_err(malformed)?;
                }
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }
    }

    /// Whether the whole response has arrived.
    pub(crate) fn has_ended(&mut self) -> bool {
        self.framing.is_over(&mut self.read)
    }

    /// Returns the number of remaining body bytes, if known.
    pub(crate) const fn left(&self) -> Option<u64> {
        self.framing.left()
    }

    /// Returns the number of bytes that were received and not yet passed on.
    pub(crate) const fn buffered(&self) -> usize {
        self.read.len()
    }

    pub(crate) fn stream(&self) -> Ref<'_, Stream> {
        Ref::map(self.link.borrow(), |link| &link.stream)
    }

    fn sender(&self) -> Ref<'_, RequestSender> {
        Ref::map(self.link.borrow(), |link| &link.sending)
    }

    /// Whether another request can be sent.
    pub(crate) fn is_reusable(&self) -> bool {
        self.keeps_alive
            && self.framing == Framing::Ended
            && self.read.is_empty()
            && self.sender().is_done()
    }

    /// Sends the rest of a request after an early response. Some servers respond with success first
    /// and keep reading.
    pub(crate) async fn finish_sending(&mut self) {
        let begun = Instant::now();
        poll_fn(|cx| {
            if self.link.borrow_mut().poll_send(cx).is_ready() {
                return Poll::Ready(());
            }
            let deadline = self.sender().awaits_upstream_since(begun) + self.response_timeout;
            self.head_timer.poll_until(cx, deadline)
        })
        .await;
    }

    /// Whether a part of the request is still to be sent.
    pub(crate) fn is_sending(&self) -> bool {
        !self.sender().is_over()
    }

    /// Returns the stream of an upgraded connection, and the bytes already read from it. Returns
    /// `None` unless the whole request was sent, because the new protocol begins after it.
    pub(crate) fn into_upgraded(self) -> Option<(Stream, Bytes)> {
        let link = Rc::into_inner(self.link)?.into_inner();
        link.sending.is_done().then_some((link.stream, self.read))
    }
}

/// Returns an interim response as the client gets it; `None` if it is not forwarded.
fn interim_for_client(mut response: Response<()>) -> Option<Response<()>> {
    // The proxy answers `Expect` itself, so the client needs no second `100 Continue`.
    if response.status() == http::StatusCode::CONTINUE {
        return None;
    }

    // An interim response must state no length (RFC 9110 section 8.6).
    response.headers_mut().remove(http::header::CONTENT_LENGTH);
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::headers::tests::headers;
    use crate::exchange::upstream_headers::UpstreamHeaders;
    use http::Method;
    use http::uri::PathAndQuery;
    use http_body_util::BodyExt;
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::either::Either;

    const SOON: Duration = Duration::from_secs(10);

    /// A connection, and its other end.
    async fn connected() -> (Box<Http1Connection>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at: SocketAddr = listener.local_addr().unwrap();
        let (here, there) = tokio::join!(TcpStream::connect(at), listener.accept());
        (
            Http1Connection::new(Either::Left(Either::Left(here.unwrap()))),
            there.unwrap().0,
        )
    }

    async fn ask(
        connection: &mut Http1Connection,
        method: Method,
        limit: Duration,
    ) -> Result<Response<()>, UpstreamError> {
        let target = PathAndQuery::from_static("/x?y");
        let passed = UpstreamHeaders::Edited(headers(&[("host", "a")]));
        let request = RequestHead {
            method: &method,
            target: &target,
            headers: &passed,
        };
        let limits = HeadLimits {
            begun: Instant::now(),
            overdue_after: limit / 2,
            timeout: limit,
            upstream: &Arc::default(),
            is_repeatable: true,
        };
        connection
            .send_request(&request, None, limits, 1024, |_, _| (), || ())
            .await
    }

    async fn body(connection: &mut Http1Connection) -> Vec<u8> {
        let frames = http_body_util::StreamBody::new(futures_util::stream::poll_fn(|cx| {
            connection.poll_frame(cx)
        }));
        frames.collect().await.unwrap().to_bytes().to_vec()
    }

    #[tokio::test(flavor = "local")]
    async fn requests_follow_each_other_on_one_connection() {
        let (mut connection, mut there) = connected().await;
        for (method, wanted) in [
            (Method::GET, "GET /x?y HTTP/1.1\r\nhost: a\r\n\r\n"),
            (
                Method::POST,
                "POST /x?y HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n",
            ),
        ] {
            let server = async {
                let mut request = vec![0; wanted.len()];
                there.read_exact(&mut request).await.unwrap();
                assert_eq!(String::from_utf8(request).unwrap(), wanted);

                there
                    .write_all(
                        b"HTTP/1.1 100 Continue\r\n\
                         \r\n\
                         HTTP/1.1 200 OK\r\n\
                         Content-Length: 2\r\n\
                         \r\n",
                    )
                    .await
                    .unwrap();
                there.write_all(b"ok").await.unwrap();
            };
            let (answered, ()) = tokio::join!(ask(&mut connection, method, SOON), server);
            assert_eq!(answered.unwrap().status(), 200);
            assert!(!connection.is_reusable(), "its body comes first");
            assert_eq!(body(&mut connection).await, b"ok");
            assert!(connection.is_reusable() && connection.is_open());
        }

        there
            .write_all(b"HTTP/1.1 408 Too slow\r\n\r\n")
            .await
            .unwrap();
        tokio::time::timeout(SOON, async {
            while connection.is_open() {
                tokio::task::yield_now().await;
            }
        })
        .await
        .expect("unrequested data ends it");
    }

    #[tokio::test(flavor = "local")]
    async fn timeouts_and_malformed_heads_are_errors() {
        let limit = Duration::from_millis(30);
        let (mut connection, _there) = connected().await;
        let begun = Instant::now();
        assert!(matches!(
            ask(&mut connection, Method::GET, limit).await,
            Err(UpstreamError::Late(_))
        ));
        assert!(begun.elapsed() >= limit);

        for (response, is_malformed) in [
            (&b"HTTP/1.1 200 OK\r\n"[..], false),
            (b"", false),
            (b"SSH-2.0-OpenSSH\r\n", true),
            (
                &b"HTTP/1.1 100 Continue\r\n\r\n".repeat(usize::from(INTERIM_MAX) + 1),
                true,
            ),
        ] {
            let (mut connection, mut there) = connected().await;
            there.write_all(response).await.unwrap();
            there.shutdown().await.unwrap();
            let answered = ask(&mut connection, Method::GET, SOON).await.unwrap_err();
            assert_eq!(
                matches!(answered, UpstreamError::Malformed(_)),
                is_malformed,
                "{answered}"
            );
        }
    }
}
