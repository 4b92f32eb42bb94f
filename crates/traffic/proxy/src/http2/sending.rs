//! Sends a body on a stream.

use bytes::Bytes;
use h2::SendStream;
use http_body::Body;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};

/// The body failed, or the peer reset the stream.
pub(crate) struct StreamBroken;

impl From<h2::Error> for StreamBroken {
    fn from(_: h2::Error) -> Self {
        Self
    }
}

/// Sends the body as fast as the peer's window allows, and ends the stream. After an error, the
/// caller must reset the stream.
///
/// `hold` wraps each piece of data, which lives until h2 has written or discarded it.
pub(crate) fn send_body(
    body: &mut (impl Body<Data = Bytes> + Unpin),
    stream: &mut SendStream<Bytes>,
    hold: impl Fn(Bytes) -> Bytes,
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
                    unsent = Some(hold(data));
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
