//! A gRPC call in its encoded form. Forwarding and HTTP/JSON handle all methods through this one
//! type.

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use http_body_util::Full;
use std::error::Error;
use std::future::poll_fn;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

/// Metadata with an id that all attempts of one call share. It stands in for a missing request id.
pub(crate) const CALL_ID: &str = "twinsite-call-id";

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
        poll_fn(|context| to.poll_ready(context))
            .await
            .map_err(failed)?;
        let request =
            Request::from_parts(self.head.clone(), Body::new(Full::new(self.frame.clone())));
        let response = to.call(request).await.map_err(failed)?;
        match Status::from_header_map(response.headers()) {
            Some(status) if status.code() != Code::Ok => Err(status),
            _ => Ok(response),
        }
    }
}
