//! Requests of HTTP/2 in their number: a connection may have many at once, and each may need one to an upstream.

use crate::admission::Taken;
use crate::body::AnswerBody;
use crate::context::{Context, Core};
use crate::forward::{Silenced, answer};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use std::error::Error;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll};

/// An answer, and the place of its request until its last byte is taken.
pub(crate) struct Seated {
    /// None if there was no place, and nothing is said but that.
    body: Option<AnswerBody>,
    _taken: Option<Taken>,
}

/// Answers one request, if there is a place for it.
pub(crate) async fn answer_seated(
    core: Rc<Core>,
    context: Rc<Context>,
    request: Request<Incoming>,
) -> Result<Response<Seated>, Silenced> {
    let taken = core.admission.stream();
    if taken.is_some() {
        let response = answer(&core, &context, request).await?;
        return Ok(response.map(|body| Seated { body: Some(body), _taken: taken }));
    }
    if !context.group.holds() {
        return Err(Silenced);
    }
    let mut response = Response::new(Seated { body: None, _taken: None });
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    core.count(response.status());
    Ok(response)
}

impl Body for Seated {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(AnswerBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), AnswerBody::size_hint)
    }
}
