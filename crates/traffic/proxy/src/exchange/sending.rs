//! Sends a request on a connection to an upstream, and waits for the response head.

use super::headers;
use super::http1::{self, HeadLimits, Http1Connection, ProtocolViolation, UpstreamError};
use super::http2::Http2Sender;
use super::streams::{DEFAULT_TIMEOUT, WATCH_AFTER, is_grpc};
use super::upload::RequestBody;
use super::{Exchange, UpstreamRequest, UpstreamResponse};
use crate::balance::loss::StreamWatcher;
use crate::respond::body::UpstreamBody;
use crate::route::table::{Route, Upstream};
use http::uri::{Authority, Parts, Scheme};
use http::{Request, Response, StatusCode, Uri, Version, header};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

impl Exchange {
    /// Sends the request over HTTP/1.1. The response's body keeps the connection, and returns it to
    /// the pool at its end.
    ///
    /// The time limits count from `asked_at`. The call takes the request's body, and only the error
    /// `Unsent` gives it back for a retry.
    pub(super) async fn send_http1(
        &mut self,
        mut connection: Box<Http1Connection>,
        route: &Route,
        upstream: &Upstream,
        asked_at: Instant,
    ) -> Result<UpstreamResponse, UpstreamError> {
        // A pooled connection still has the limits of its previous request.
        connection.idle_max = upstream.idle_max;
        connection.read_limit = self.guards.timeouts.memory.read_limit();
        if self.request.has_login {
            self.bind_login(&mut connection, upstream);
        }

        let body = self.request.body.take();
        let UpstreamRequest {
            method,
            target,
            headers,
            ..
        } = &self.request;
        let head = http1::RequestHead {
            method,
            target,
            headers,
        };

        let this = &*self;
        let on_interim = move |cx: &std::task::Context<'_>, response| {
            // HTTP/1.0 has no interim responses (RFC 9110 section 15.2).
            if this.finish.version != Version::HTTP_10 {
                this.guards.send_interim(cx, response);
            }
        };

        let limits = HeadLimits {
            begun: asked_at,
            overdue_after: route.overdue_after,
            timeout: route.response_timeout,
            upstream: &upstream.load,
            is_repeatable: self.is_repeatable(),
        };

        // An overdue request continues. It is counted now, because its response may never come.
        let on_overdue = move || this.record_overdue(route, upstream);
        let response = connection.send_request(
            &head,
            body,
            limits,
            self.table.limits.head_bytes_max,
            on_interim,
            on_overdue,
        );
        let response = response.await?;

        // The new protocol of an upgrade begins after the request's body.
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && self.request.upgrade.is_some()
            && connection.is_sending()
        {
            Box::pin(connection.finish_sending()).await;
        }

        let pooled_max = self.table.limits.idle_per_upstream_max;
        let mut pool_return = self
            .finish
            .core
            .pool
            .returning(Arc::clone(&upstream.target), pooled_max);
        if connection.login.is_some() {
            pool_return.reserve_for(&self.finish.context);
        }

        Ok(UpstreamResponse {
            response,
            from: UpstreamBody::Http1(Some((connection, pool_return))),
        })
    }

    /// Sends the request on a shared HTTP/2 connection. The kind of error tells the caller whose
    /// fault it is, and whether a retry is safe.
    pub(super) async fn send_http2(
        &mut self,
        shared: Http2Sender,
        route: &Route,
        upstream: &Upstream,
    ) -> Result<UpstreamResponse, UpstreamError> {
        let mut request = self.for_http2();
        let is_grpc = is_grpc(request.headers());
        if is_grpc {
            // A streaming call may pause between messages, so the minimum upload rate must not
            // apply.
            request.body_mut().mark_grpc_stream();
        }

        // This handle follows the body's progress. Its timeouts leave out the time spent waiting
        // for the client.
        let upload = request.body().upload();

        // Nothing was sent after this error, so a retry is safe.
        let sent = shared
            .send(request)
            .map_err(|body| UpstreamError::Unsent(self.request.has_body.then_some(body)))?;

        // Completes when the request has waited too long for the response head.
        let unanswered = async {
            let begun = Instant::now();

            // A gRPC server sends its head only with the first message, and a call has its own
            // deadline. So the request waits until its upstream is lost, unless the operator has
            // changed `response_timeout` from its default.
            if is_grpc && route.response_timeout == DEFAULT_TIMEOUT {
                // A long wait is normal here, so the call is overdue only if the route sets
                // `eject_latency`, which `rule.latency` holds.
                if let Some(rule) = &route.failure_rule
                    && rule.latency.is_some()
                {
                    upload.response_timeout(begun, route.overdue_after).await;
                    self.record_overdue(route, upstream);
                }

                loop {
                    tokio::time::sleep(super::streams::CHECK_AFTER).await;
                    if upstream.load.is_lost() {
                        return;
                    }
                }
            }

            if route.overdue_after < route.response_timeout {
                upload.response_timeout(begun, route.overdue_after).await;
                self.record_overdue(route, upstream);
            }
            upload.response_timeout(begun, route.response_timeout).await;
        };

        let vanished = async {
            tokio::time::sleep(WATCH_AFTER).await;
            let mut watcher = StreamWatcher::new(&upstream.load, self.is_repeatable());
            poll_fn(|cx| watcher.poll_vanished(cx, None)).await;
        };

        let response = tokio::select! {
            biased;
            response = sent.response() => response,
            () = unanswered => return Err(UpstreamError::Late(route.response_timeout)),
            () = vanished => return Err(UpstreamError::Vanished),
        };
        let error = match response {
            Ok(response) => {
                let (mut head, body) = response.into_parts();
                headers::prepare_response(&mut head.headers);
                return Ok(UpstreamResponse {
                    response: Response::from_parts(head, ()),
                    from: UpstreamBody::Http2(body),
                });
            }
            Err(error) => error,
        };

        // An error in the client's body surfaces as a stream reset.
        if let Some(problem) = upload.fault() {
            return Err(UpstreamError::Body(problem));
        }

        // A protocol error that h2 has found itself means that the response was malformed.
        if error.is_library() && error.reason() == Some(h2::Reason::PROTOCOL_ERROR) {
            return Err(ProtocolViolation::Http2.into());
        }

        Err(UpstreamError::Lost(io::Error::other(error)))
    }

    /// Builds the HTTP/2 request, with the host in `:authority` and no connection headers (RFC 9113
    /// sections 8.2.2 and 8.3.1).
    fn for_http2(&mut self) -> Request<RequestBody> {
        let body = self
            .request
            .body
            .take()
            .map_or_else(RequestBody::none, |body| *body);
        let mut request = Request::new(body);
        *request.method_mut() = self.request.method.clone();
        *request.version_mut() = Version::HTTP_2;
        let mut headers = self.request.headers.to_map();
        headers::strip_hop_by_hop(&mut headers);

        let host = headers.remove(header::HOST);
        let authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let mut parts = Parts::default();
        parts.scheme = Some(Scheme::HTTP);

        // HTTP/2 needs an authority, so a request without a host gets a placeholder.
        parts.authority = Some(authority.unwrap_or_else(|| Authority::from_static("localhost")));
        parts.path_and_query = Some(self.request.target.clone());
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
        *request.headers_mut() = headers;
        request
    }
}
