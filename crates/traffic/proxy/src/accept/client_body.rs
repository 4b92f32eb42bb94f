//! A request body as it arrives from a client, by HTTP/1.1 or HTTP/2.

use super::http2::StreamBuffers;
use crate::http2::received::ReceivedBody;
use crate::respond::direct_response::RequestError;
use bytes::Bytes;
use h2::RecvStream;
use http::Request;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

#[derive(Debug)]
pub(crate) enum ClientBody {
    Http1(Incoming),
    Http2(ReceivedBody),
    /// An HTTP/2 request that ends with its head.
    Empty,
}

impl ClientBody {
    /// Wraps the body of an HTTP/2 request.
    pub(crate) fn wrap_http2(
        request: Request<RecvStream>,
        buffers: &StreamBuffers,
    ) -> Request<Self> {
        let (head, stream) = request.into_parts();
        let body = if stream.is_end_stream() {
            Self::Empty
        } else {
            Self::Http2(buffers.uploads.add(stream, &head.headers))
        };
        Request::from_parts(head, body)
    }
}

/// Separates invalid chunks from a connection that ended early.
fn classify(error: hyper::Error) -> BodyError {
    let cause = error
        .source()
        .and_then(|source| source.downcast_ref::<io::Error>());
    match cause.map(io::Error::kind) {
        Some(io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData) => BodyError::Malformed,
        _ => BodyError::Broken(Box::new(error)),
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.get_mut() {
            Self::Http1(body) => Pin::new(body).poll_frame(cx).map_err(classify),
            Self::Http2(body) => body
                .poll_frame(cx)
                .map_err(|error| BodyError::Broken(Box::new(error))),
            Self::Empty => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end_stream(),
            Self::Empty => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Http2(body) => body.size_hint(),
            Self::Empty => SizeHint::with_exact(0),
        }
    }
}

/// Reasons for which a body is aborted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the body is larger than {0} bytes")]
    TooLarge(u64),
    #[error("no data came for {0:?}")]
    Silent(Duration),
    #[error("the body comes too slowly")]
    Slow,
    #[error("a chunk is malformed")]
    Malformed,
    #[error(transparent)]
    Broken(Box<dyn Error + Send + Sync>),
}

impl From<&BodyError> for RequestError {
    fn from(error: &BodyError) -> Self {
        match error {
            BodyError::TooLarge(_) => Self::TooLarge,
            BodyError::Malformed => Self::MalformedBody,
            BodyError::Silent(_) | BodyError::Slow => Self::Unfinished,
            BodyError::Broken(_) => Self::Abandoned,
        }
    }
}
