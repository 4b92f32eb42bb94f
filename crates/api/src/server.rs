//! The entry of a node's API port. It sends each request to the gRPC services or to their HTTP/JSON form.

use crate::backend::ApiBackend;
use crate::descriptors::PATH_PREFIX;
use crate::error::ApiError;
use crate::forward::Forwarder;
use crate::hub::WatchHub;
use crate::json::{JsonCall, error_response};
use crate::raw::{RawCall, read_body};
use crate::services::{CallerCheck, services};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, StdError};
use tonic::service::Routes;

/// Returns the routes of the API port. `others` are further gRPC services, such as reflection.
pub fn routes(backend: Arc<dyn ApiBackend>, hub: WatchHub, caller: CallerCheck, others: Routes) -> Routes {
    let services = services(Arc::clone(&backend), hub, caller).prepare();
    let entry = Entry { forwarder: Arc::new(Forwarder::new(backend, services)), others: others.prepare() };
    Routes::default().into_axum_router().fallback_service(entry).into()
}

/// Whether a request is a gRPC call. Any other request reaches only the services of `twinsite.v1`.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

#[derive(Clone)]
struct Entry {
    forwarder: Arc<Forwarder>,
    others: Routes,
}

impl Entry {
    async fn respond(mut self, request: Request<Body>) -> Result<Response<Body>, Infallible> {
        if !is_grpc(request.headers()) {
            return Ok(self.json(request).await.unwrap_or_else(|error| error_response(&error)));
        }
        if !request.uri().path().starts_with(PATH_PREFIX) {
            return self.others.call(request).await;
        }
        Ok(self.grpc(request).await.unwrap_or_else(Status::into_http))
    }

    async fn grpc(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let frame = read_body(head.uri.path(), body).await?;
        self.forwarder.call(&RawCall::new(head, frame)).await
    }

    async fn json(&self, request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let call = JsonCall::read(request).await?;
        let response = self.forwarder.call(call.grpc()).await?;
        call.respond(response).await
    }
}

impl<B> Service<Request<B>> for Entry
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        Box::pin(self.clone().respond(request.map(Body::new)))
    }
}
