//! Limits HTTP/2 requests per node. One connection may carry many, and each may need an upstream connection.

use crate::admission::AdmissionGuard;
use crate::body::ResponseBody;
use crate::client_body::ClientBody;
use crate::context::{Context, Core};
use crate::forward::{LeaseExpired, answer};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use std::error::Error;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll};

/// A response body that holds its request's permit until the last byte is sent.
pub(crate) struct AdmittedBody {
    /// `None` for the empty 503 response when no permit was available.
    body: Option<ResponseBody>,
    _taken: Option<AdmissionGuard>,
}

/// Handles one request if a permit is available, and otherwise responds with 503.
/// The request is consumed at once, so that the stream's task does not store it a second time.
pub(crate) fn answer_if_admitted(
    core: &Rc<Core>,
    context: &Rc<Context>,
    request: Request<ClientBody>,
) -> impl Future<Output = Result<Response<AdmittedBody>, LeaseExpired>> {
    let admitted = core.admission.stream().map(|permit| (permit, answer(core, context, request)));
    async move {
        let Some((permit, answer)) = admitted else { return refusal(core, context) };
        Ok(answer.await?.map(|body| AdmittedBody { body: Some(body), _taken: Some(permit) }))
    }
}

fn refusal(core: &Core, context: &Context) -> Result<Response<AdmittedBody>, LeaseExpired> {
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
