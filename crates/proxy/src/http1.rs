//! HTTP/1.1 with an upstream (RFC 9112), spoken by the task of the request itself.
//!
//! hyper's client has a task for each connection, to which requests, and from which answers, go through channels. For a small
//! request that is more work than all that is said on the wire. Here a connection is something that a request holds until its
//! answer has been read. It is hyper that reads what clients say; upstreams are read by `httparse`, as hyper does it.
//!
//! | module | what it does |
//! |---|---|
//! | `head` | reads the head of an answer |
//! | `framing` | finds the end of its body |
//! | `sending` | writes a request, as fast as its client and its upstream allow |

mod framing;
#[cfg(test)]
mod fuzz;
mod head;
mod sending;

pub(crate) use framing::Malformed;
pub(crate) use sending::Asked;

use crate::patience::Patience;
use crate::read_ahead::read_some;
use crate::upload::RequestBody;
use bytes::Bytes;
use framing::{Framing, Piece};
use http::Response;
use http_body::Frame;
use sending::Sending;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;
use twinsite_connector::Stream;

/// Answers that only say that the answer is to come (RFC 9110 section 15.2). Nobody needs many.
const INTERIM_MAX: u32 = 16;

/// A connection to an upstream.
pub(crate) struct Http1 {
    stream: Stream,
    /// What came, and was not looked at yet.
    read: Bytes,
    sending: Sending,
    framing: Framing,
    /// Whether another request may follow.
    keeps_alive: bool,
    /// For the head of an answer. Kept from one request to the next, so that it is seldom set.
    patience: Patience,
    /// How long it may be the upstream's turn.
    limit: Duration,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    /// Nothing was sent; here is the body.
    #[error("the connection is closed")]
    Unsent(Option<RequestBody>),
    /// The client's own body ended the request.
    #[error("{0}")]
    Body(#[from] crate::upload::BodyError),
    #[error("the rest of the body did not come")]
    Unfinished,
    #[error("nothing within {0:?}")]
    Late(Duration),
    #[error("{0}")]
    Lost(#[from] io::Error),
    #[error("{0}")]
    Malformed(#[from] Malformed),
}

impl Http1 {
    pub(crate) fn new(stream: Stream) -> Box<Self> {
        Box::new(Self {
            stream,
            read: Bytes::new(),
            sending: Sending::default(),
            framing: Framing::Ended,
            keeps_alive: true,
            patience: Patience::default(),
            limit: Duration::ZERO,
        })
    }

    /// Whether its upstream has not closed it meanwhile, nor said anything that nobody asked for. Asks the kernel only if something
    /// has come.
    pub(crate) fn is_open(&mut self) -> bool {
        let (mut byte, mut nobody) = ([0], Context::from_waker(Waker::noop()));
        Pin::new(&mut self.stream).poll_read(&mut nobody, &mut ReadBuf::new(&mut byte)).is_pending()
    }

    /// Sends a request, and waits for the head of its answer: from `begun` for `limit` at most, while it is the upstream's turn. An
    /// upload takes its time, as long as it moves.
    pub(crate) fn ask<'a>(
        &'a mut self,
        asked: &Asked<'_>,
        body: Option<RequestBody>,
        begun: Instant,
        limit: Duration,
    ) -> impl Future<Output = Result<Response<()>, Unanswered>> + use<'a> {
        self.sending.begin(asked, body);
        self.limit = limit;
        let asked_for_head = *asked.method == http::Method::HEAD;
        let mut interim = 0;
        poll_fn(move |cx| {
            loop {
                if let Some((length, head)) = self.read_head(asked_for_head)? {
                    drop(self.read.split_to(length));
                    let status = head.response.status();
                    if status.is_informational() && status != http::StatusCode::SWITCHING_PROTOCOLS {
                        interim += 1;
                        if interim > INTERIM_MAX {
                            return Poll::Ready(Err(Malformed::Head.into()));
                        }
                        continue;
                    }
                    (self.framing, self.keeps_alive) = (head.framing, head.keeps_alive);
                    return Poll::Ready(Ok(head.response));
                }
                // Whoever does not take all of a request may still have an answer.
                match self.sending.poll(cx, &mut self.stream) {
                    Poll::Ready(Err(sending::Fault::Body(error))) => return Poll::Ready(Err(error.into())),
                    Poll::Ready(Err(sending::Fault::Unsent)) => {
                        return Poll::Ready(Err(Unanswered::Unsent(self.sending.take_back())));
                    }
                    Poll::Ready(Ok(())) | Poll::Pending => {}
                }
                if self.poll_more(cx)?.is_ready() {
                    continue;
                }
                let over = self.sending.upstreams_turn_since(begun) + limit;
                ready!(self.patience.poll_until(cx, over));
                return Poll::Ready(Err(Unanswered::Late(limit)));
            }
        })
    }

    fn read_head(&self, asked_for_head: bool) -> Result<Option<(usize, head::Head)>, Malformed> {
        if self.read.is_empty() { Ok(None) } else { head::read(&self.read, asked_for_head) }
    }

    /// Reads more; at the end of the connection that is an error.
    fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let expected = self.framing.left();
        if ready!(read_some(cx, &mut self.stream, &mut self.read, expected))? == 0 {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Ready(Ok(()))
    }

    /// The next part of an answer's body; none at its end. What is left of the request goes on being sent meanwhile.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let malformed = |why| io::Error::new(io::ErrorKind::InvalidData, why);
        loop {
            match self.framing.next(&mut self.read).map_err(malformed)? {
                Piece::Data(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Piece::Trailers(trailers) => return Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
                Piece::End => return Poll::Ready(None),
                Piece::More => {}
            }
            // Its fate is the upstream's affair by now, which has answered.
            let _sent = self.sending.poll(cx, &mut self.stream);
            match ready!(self.poll_more(cx)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    self.framing.cut_off().map_err(malformed)?;
                }
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }
    }

    /// Whether all of the answer has come.
    pub(crate) fn has_ended(&mut self) -> bool {
        self.framing.is_over(&mut self.read)
    }

    /// How much of it is left, if that is known.
    pub(crate) const fn left(&self) -> Option<u64> {
        self.framing.left()
    }

    /// Whether another request can be sent.
    pub(crate) fn is_reusable(&self) -> bool {
        self.keeps_alive && self.framing == Framing::Ended && self.read.is_empty() && self.sending.is_done()
    }

    /// Sends the rest of a request that was answered before its end: some say early that all is well, and go on reading.
    pub(crate) async fn finish_sending(mut self: Box<Self>) {
        let begun = Instant::now();
        poll_fn(|cx| {
            if self.sending.poll(cx, &mut self.stream).is_ready() {
                return Poll::Ready(());
            }
            let over = self.sending.upstreams_turn_since(begun) + self.limit;
            self.patience.poll_until(cx, over)
        })
        .await;
    }

    /// Whether a part of the request is still to be sent.
    pub(crate) const fn is_sending(&self) -> bool {
        !self.sending.is_over()
    }

    /// What became of a connection that speaks something else from here on, and what was read ahead of it.
    pub(crate) fn into_parts(self: Box<Self>) -> (Stream, Bytes) {
        (self.stream, self.read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::tests::headers;
    use crate::passed::Passed;
    use http::Method;
    use http::uri::PathAndQuery;
    use http_body_util::BodyExt;
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::either::Either;

    const SOON: Duration = Duration::from_secs(10);

    /// A connection, and its other end.
    async fn connected() -> (Box<Http1>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at: SocketAddr = listener.local_addr().unwrap();
        let (here, there) = tokio::join!(TcpStream::connect(at), listener.accept());
        (Http1::new(Either::Left(here.unwrap())), there.unwrap().0)
    }

    async fn ask(
        connection: &mut Http1,
        method: Method,
        limit: Duration,
    ) -> Result<Response<()>, Unanswered> {
        let (target, passed) = (PathAndQuery::from_static("/x?y"), Passed::Edited(headers(&[("host", "a")])));
        let asked = Asked { method: &method, target: &target, headers: &passed };
        connection.ask(&asked, None, Instant::now(), limit).await
    }

    async fn body(connection: &mut Http1) -> Vec<u8> {
        let frames =
            http_body_util::StreamBody::new(futures_util::stream::poll_fn(|cx| connection.poll_frame(cx)));
        frames.collect().await.unwrap().to_bytes().to_vec()
    }

    #[tokio::test]
    async fn requests_follow_each_other_on_one_connection() {
        let (mut connection, mut there) = connected().await;
        for (method, wanted) in [
            (Method::GET, "GET /x?y HTTP/1.1\r\nhost: a\r\n\r\n"),
            (Method::POST, "POST /x?y HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n"),
        ] {
            let server = async {
                let mut asked = vec![0; wanted.len()];
                there.read_exact(&mut asked).await.unwrap();
                assert_eq!(String::from_utf8(asked).unwrap(), wanted);
                there
                    .write_all(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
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
        there.write_all(b"HTTP/1.1 408 Too slow\r\n\r\n").await.unwrap();
        tokio::time::timeout(SOON, async {
            while connection.is_open() {
                tokio::task::yield_now().await;
            }
        })
        .await
        .expect("what nobody asked for ends it");
    }

    #[tokio::test]
    async fn silence_and_nonsense_are_no_answer() {
        let limit = Duration::from_millis(30);
        let (mut connection, _there) = connected().await;
        let begun = Instant::now();
        assert!(matches!(ask(&mut connection, Method::GET, limit).await, Err(Unanswered::Late(_))));
        assert!(begun.elapsed() >= limit);
        for (said, is_malformed) in [
            (&b"HTTP/1.1 200 OK\r\n"[..], false),
            (b"", false),
            (b"SSH-2.0-OpenSSH\r\n", true),
            (&b"HTTP/1.1 100 Continue\r\n\r\n".repeat(INTERIM_MAX as usize + 1), true),
        ] {
            let (mut connection, mut there) = connected().await;
            there.write_all(said).await.unwrap();
            there.shutdown().await.unwrap();
            let answered = ask(&mut connection, Method::GET, SOON).await.unwrap_err();
            assert_eq!(matches!(answered, Unanswered::Malformed(_)), is_malformed, "{answered}");
        }
    }
}
