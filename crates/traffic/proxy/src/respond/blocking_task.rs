//! A request that waits for a blocking thread: for files, or for the check of its password.
//!
//! Routing (`forward::dispatch`) never waits. It returns the work that it needs, and runs again in
//! a new round when that is done. The request's *memo* carries the results from round to round.

use super::body::{ResponseBody, ResponseGuards, UpstreamBody};
use super::direct_response::RequestError;
use super::error_page;
use super::files::{self, FileBody, FileRequest};
use super::finish::{ResponseFinalizer, error_response};
use crate::accept::client_body::ClientBody;
use crate::accept::fair_share::ClientKey;
use crate::route::basic_auth::Login;
use crate::route::forward::{self, Dispatch};
use crate::route::match_input::RequestMemo;
use crate::route::table::RoutingTable;
use bytes::Bytes;
use http::{Request, Response};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::Instrument;

/// Timeout for the lookups before a route is known. It is the default of `response_timeout`.
const LOOKUP_TIMEOUT: Duration = Duration::from_mins(1);

/// The work for which a request needs a blocking thread.
pub(crate) enum BlockingWork {
    /// Tests whether the files exist that a condition or a rewrite names, then routes the request
    /// again. Each round learns at least one file, of the finitely many that the table can name for
    /// this request.
    Lookup(Box<(Request<ClientBody>, RequestMemo)>),
    /// Serves a file for the route at this index.
    Serve(usize, Box<FileRequest>),
    /// Checks a password of HTTP Basic authentication, then routes the request again. `ClientKey`
    /// is the client's address, whose recent failures lower the priority of the check.
    Password(Box<(Request<ClientBody>, RequestMemo, ClientKey, Login)>),
    /// Sends an error, or the page for it of the route at this index.
    ErrorPage(usize, Box<Response<Bytes>>),
}

/// The state of a request that waits for such work.
pub(crate) struct BlockingTask {
    pub(crate) work: BlockingWork,
    pub(crate) table: Arc<RoutingTable>,
    pub(crate) began: Instant,
    /// Count the request as running.
    pub(crate) guards: ResponseGuards,
    pub(crate) finish: ResponseFinalizer,
}

impl BlockingTask {
    pub(crate) async fn answer(mut self: Box<Self>) -> Response<Box<ResponseBody>> {
        loop {
            match self.advance().await {
                Dispatch::Response(response) => return response,
                Dispatch::Upstream(exchange) => {
                    let span = exchange.span();
                    return Box::pin(exchange.answer().instrument(span)).await;
                }
                Dispatch::Blocking(next) => self = next,
            }
        }
    }

    /// Does the blocking work, and returns the request's next step. A completed lookup or password
    /// check starts another round. All other cases give the finished response.
    async fn advance(self: Box<Self>) -> Dispatch {
        let Self {
            work,
            table,
            began,
            mut guards,
            finish,
        } = *self;

        let response = match work {
            BlockingWork::Lookup(pending) => {
                let (request, mut memo) = *pending;
                match within(LOOKUP_TIMEOUT, memo.files.resolve()).await {
                    Ok(()) => {
                        return forward::dispatch(request, memo, table, began, guards, finish);
                    }
                    Err(error) => {
                        // No route is known yet, so no route's error page applies.
                        failure(&error, &mut guards).map(|text| ResponseBody::own(text, guards))
                    }
                }
            }
            BlockingWork::Password(pending) => {
                let (request, mut memo, client, login) = *pending;
                if let Some(is_right) = finish.core.passwords.check(client, login).await {
                    // The next round finds a right password in the checker's cache. For a wrong
                    // one, this flag makes that round deny access instead of checking again.
                    memo.has_wrong_password = !is_right;

                    // Routing starts again, and must not see the `path_regex` groups of this round.
                    memo.captures.take();
                    return forward::dispatch(request, memo, table, began, guards, finish);
                }
                // No result means that the check has waited too long behind other checks.
                error_response(&RequestError::TooManyPasswords, &finish.context, guards)
            }
            BlockingWork::ErrorPage(route, error) => {
                error_page::respond(&finish.core, &table.routes[route], *error, guards).await
            }
            BlockingWork::Serve(route, request) => {
                let route = &table.routes[route];
                match within(route.response_timeout, request.answer()).await {
                    Ok(response) => {
                        response.map(|file| body(file, route.body_idle_timeout, guards))
                    }
                    Err(error) => {
                        error_page::respond(
                            &finish.core,
                            route,
                            failure(&error, &mut guards),
                            guards,
                        )
                        .await
                    }
                }
            }
        };
        Dispatch::Response(finish.finish(&table, response))
    }
}

async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(timeout, work).await?
}

fn body(
    file: Option<FileBody>,
    idle_timeout: Duration,
    guards: ResponseGuards,
) -> Box<ResponseBody> {
    match file {
        Some(file) => {
            ResponseBody::upstream(UpstreamBody::File(Box::new(file)), idle_timeout, guards)
        }
        None => ResponseBody::own(Bytes::new(), guards),
    }
}

/// Builds the response for an error. Only the access log gets the reason.
fn failure(error: &io::Error, guards: &mut ResponseGuards) -> Response<Bytes> {
    guards.log_error(error);
    let mut response = Response::default();
    *response.status_mut() = files::error_status(error);
    response
}
