//! The entry of a node's API port. It checks the caller, reads the request, and sends it to the
//! gRPC services.

use crate::admission::{CallLimiter, CallPermit};
use crate::backend::ApiBackend;
use crate::caller::CallerCheck;
use crate::descriptors::{PATH_PREFIX, is_read, method};
use crate::error::ApiError;
use crate::forward::Forwarder;
use crate::hub::WatchHub;
use crate::json::{JsonCall, error_response};
use crate::raw::RawCall;
use crate::request_body::{self, is_grpc};
use crate::revocation::CallerAccess;
use crate::services::services;
use crate::unread::UnreadBytes;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, StdError};
use tonic::service::Routes;

/// Returns the routes of the API port. `others` are further gRPC services, such as reflection.
pub fn routes(
    backend: Arc<dyn ApiBackend>,
    hub: WatchHub,
    caller: CallerCheck,
    others: Routes,
) -> Routes {
    let services = services(Arc::clone(&backend), hub, Arc::clone(&caller)).prepare();
    let entry = Entry {
        forwarder: Arc::new(Forwarder::new(backend, services)),
        others: others.prepare(),
        caller,
        limiter: CallLimiter::default(),
        unread: UnreadBytes::default(),
    };
    Routes::default()
        .into_axum_router()
        .fallback_service(entry)
        .into()
}

#[derive(Clone)]
struct Entry {
    forwarder: Arc<Forwarder>,
    others: Routes,
    caller: CallerCheck,
    limiter: CallLimiter,
    unread: UnreadBytes,
}

impl Entry {
    async fn respond(self, request: Request<Body>) -> Result<Response<Body>, Infallible> {
        let (head, body) = request.into_parts();
        let access = CallerAccess::of(
            &self.caller,
            &tonic::Request::from_http(Request::from_parts(head.clone(), ())),
        );

        Ok(if !is_grpc(&head.headers) {
            self.json(head, body, access)
                .await
                .unwrap_or_else(|error| error_response(&error))
        } else if head.uri.path().starts_with(PATH_PREFIX) {
            self.grpc(head, body, access)
                .await
                .unwrap_or_else(Status::into_http)
        } else {
            self.other(Request::from_parts(head, body), access)
                .await
                .unwrap_or_else(Status::into_http)
        })
    }

    async fn grpc(
        &self,
        head: Parts,
        mut body: Body,
        access: CallerAccess,
    ) -> Result<Response<Body>, Status> {
        let (frame, permit) = self.read(&head, &mut body, &access).await?;
        let call = RawCall::new(head, frame);
        let certificate = access.certificate().into();
        let response = self.execute(&call, access, permit).await?;
        self.limit_unread(call.path(), certificate, response).await
    }

    async fn json(
        &self,
        head: Parts,
        mut body: Body,
        access: CallerAccess,
    ) -> Result<Response<Body>, ApiError> {
        let (text, permit) = self
            .read(&head, &mut body, &access)
            .await
            .inspect_err(|_| request_body::discard(body))?;
        let call = JsonCall::parse(head, text)?;
        let path = call.grpc().path().to_owned();
        let certificate = access.certificate().into();
        let response = self.execute(call.grpc(), access, permit).await?;
        let response = call.respond(response).await?;
        Ok(self.limit_unread(&path, certificate, response).await?)
    }

    /// Limits only reads, because a change always reports its result.
    async fn limit_unread(
        &self,
        path: &str,
        certificate: Arc<[u8]>,
        response: Response<Body>,
    ) -> Result<Response<Body>, Status> {
        if !is_read(path) {
            return Ok(response);
        }
        let is_stream = method(path).is_some_and(|method| method.is_server_streaming());
        self.unread
            .clone()
            .limit(certificate, response, is_stream)
            .await
    }

    async fn other(
        mut self,
        request: Request<Body>,
        access: CallerAccess,
    ) -> Result<Response<Body>, Status> {
        let permit = self.limiter.admit(access.certificate())?;
        let Ok(response) = access.during(self.others.call(request)).await?;
        Ok(response.map(|body| access.guard(body, permit)))
    }

    /// Checks the caller, and then reads the body. The services check the role, because a dry run
    /// needs a lower one.
    async fn read(
        &self,
        head: &Parts,
        body: &mut Body,
        access: &CallerAccess,
    ) -> Result<(Bytes, CallPermit), ApiError> {
        access.holder.clone()?;
        let mut permit = self.limiter.admit(access.certificate())?;
        let bytes = access
            .during(request_body::read(head, body, |bytes| {
                permit.grow_to(bytes)
            }))
            .await??;
        Ok((bytes, permit))
    }

    async fn execute(
        &self,
        call: &RawCall,
        access: CallerAccess,
        permit: CallPermit,
    ) -> Result<Response<Body>, Status> {
        let executing = Box::pin(self.forwarder.call(call));
        // A change always reports its result. It may be the withdrawal of the caller's own
        // certificate.
        let response = if is_read(call.path()) {
            access.during(executing).await?
        } else {
            executing.await
        }?;
        let is_stream = method(call.path()).is_some_and(|method| method.is_server_streaming());
        Ok(if is_stream {
            response.map(|body| access.guard(body, permit))
        } else {
            response
        })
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
