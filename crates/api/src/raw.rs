//! A gRPC call in its encoded form. Forwarding and HTTP/JSON handle all methods through this one type.

use crate::error::{ApiError, ErrorReason};
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use std::error::Error;
use std::future::poll_fn;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

/// Metadata with an id that all attempts of one call share. It stands in for a missing request id.
pub(crate) const CALL_ID: &str = "twinsite-call-id";
/// Maximum size of a request without a specification, in bytes.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// Returns a random id for a request.
pub(crate) fn random_id() -> String {
    format!("{:032x}", fastrand::u128(..))
}

/// A call with one request message. It can be sent repeatedly.
#[derive(Clone)]
pub struct RawCall {
    pub(crate) head: Parts,
    frame: Bytes,
}

impl RawCall {
    /// Creates a call from the head of an HTTP/2 request and its length-prefixed message.
    pub(crate) fn new(mut head: Parts, frame: Bytes) -> Self {
        if let Ok(id) = HeaderValue::try_from(random_id()) {
            head.headers.entry(CALL_ID).or_insert(id);
        }
        Self { head, frame }
    }

    pub(crate) fn path(&self) -> &str {
        self.head.uri.path()
    }

    /// Sends the call. An error status in place of the first message becomes an error.
    pub(crate) async fn send<S>(&self, mut to: S) -> Result<Response<Body>, Status>
    where
        S: Service<Request<Body>, Response = Response<Body>>,
        S::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let failed = |error: S::Error| Status::from_error(error.into());
        poll_fn(|context| to.poll_ready(context)).await.map_err(failed)?;
        let request = Request::from_parts(self.head.clone(), Body::new(Full::new(self.frame.clone())));
        let response = to.call(request).await.map_err(failed)?;
        match Status::from_header_map(response.headers()) {
            Some(status) if status.code() != Code::Ok => Err(status),
            _ => Ok(response),
        }
    }
}

/// Maximum size of a request with a specification, in bytes. JSON inside JSON needs escapes.
const SPEC_REQUEST_BYTES_MAX: usize = 2 * twinsite_model::spec::SPEC_TEXT_BYTES_MAX;

/// Reads the body of a request to this path.
pub(crate) async fn read_body(path: &str, body: Body) -> Result<Bytes, ApiError> {
    let limit = if path.ends_with("Spec") { SPEC_REQUEST_BYTES_MAX } else { REQUEST_BYTES_MAX };
    match Limited::new(body, limit).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(ApiError::new(
            ErrorReason::InvalidArgument,
            format!("the request has more than {limit} bytes"),
        )),
        Err(error) => {
            Err(ApiError::new(ErrorReason::Unavailable, format!("cannot read the request: {error}")))
        }
    }
}
