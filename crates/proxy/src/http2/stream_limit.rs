//! Limits HTTP/2 requests per node. One connection may carry many, and each may need an upstream connection.

use crate::admission::AdmissionGuard;
use crate::body::ResponseBody;
use crate::context::{Context, Core};
use crate::forward::LeaseExpired;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use std::error::Error;
use std::pin::Pin;
use std::task::{self, Poll};

/// A response body that holds its request's permit until the last byte is sent.
pub(crate) struct AdmittedBody {
    /// `None` for the empty 503 response when no permit was available.
    body: Option<ResponseBody>,
    _taken: Option<AdmissionGuard>,
}

impl AdmittedBody {
    pub(super) fn new(body: ResponseBody, permit: Option<AdmissionGuard>) -> Self {
        Self { body: Some(body), _taken: permit }
    }
}

/// Returns the response to a request that got no permit.
pub(super) fn refusal(core: &Core, context: &Context) -> Result<Response<AdmittedBody>, LeaseExpired> {
    if !context.group.holds() {
        return Err(LeaseExpired);
    }
    let mut response = Response::new(AdmittedBody { body: None, _taken: None });
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    core.count(response.status());
    Ok(response)
}

impl Body for AdmittedBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(ResponseBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), ResponseBody::size_hint)
    }
}
