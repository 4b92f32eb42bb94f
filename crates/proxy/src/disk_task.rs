//! A request that waits for the disk: for the files that its routing depends on, or for the file that answers it.

use crate::body::{ResponseBody, ResponseGuards, UpstreamBody};
use crate::client_body::ClientBody;
use crate::files::{self, FileBody, FileRequest};
use crate::finish::ResponseFinalizer;
use crate::forward::{self, Dispatch};
use crate::match_input::RequestMemo;
use crate::table::RoutingTable;
use bytes::Bytes;
use http::{Request, Response};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tracing::Instrument;

/// Timeout for the lookups before a route is known. It is the default of `response_timeout`.
const LOOKUP_TIMEOUT: Duration = Duration::from_mins(1);

/// The work for which a request needs the disk.
pub(crate) enum DiskWork {
    /// Looks up files, then routes the request again. Each round learns at least one file, of the finitely many that
    /// the table can name for this request.
    Lookup(Box<(Request<ClientBody>, RequestMemo)>),
    /// Serves a file for the route at this index.
    Serve(usize, Box<FileRequest>),
}

/// The state of a request that waits for the disk.
pub(crate) struct DiskTask {
    pub(crate) work: DiskWork,
    pub(crate) table: Arc<RoutingTable>,
    pub(crate) began: Instant,
    pub(crate) attached: ResponseGuards,
    pub(crate) finish: ResponseFinalizer,
}

impl DiskTask {
    pub(crate) async fn answer(mut self: Box<Self>) -> Response<ResponseBody> {
        loop {
            match self.advance().await {
                Dispatch::Answered(response) => return *response,
                Dispatch::Asks(exchange) => {
                    let span = exchange.span();
                    return Box::pin(exchange.answer().instrument(span)).await;
                }
                Dispatch::Reads(next) => self = next,
            }
        }
    }

    async fn advance(self: Box<Self>) -> Dispatch {
        let Self { work, table, began, attached, finish } = *self;
        let response = match work {
            DiskWork::Lookup(waiting) => {
                let (request, mut memo) = *waiting;
                match within(LOOKUP_TIMEOUT, memo.files.resolve()).await {
                    Ok(()) => return forward::dispatch(request, memo, table, began, attached, finish),
                    Err(error) => failure(&error, attached),
                }
            }
            DiskWork::Serve(route, request) => {
                let route = &table.routes[route];
                match within(route.response_timeout, request.answer()).await {
                    Ok(response) => response.map(|file| body(file, route.body_idle_timeout, attached)),
                    Err(error) => failure(&error, attached),
                }
            }
        };
        Dispatch::Answered(Box::new(finish.finish(&table, response)))
    }
}

async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(timeout, work).await?
}

fn body(file: Option<FileBody>, idle_timeout: Duration, attached: ResponseGuards) -> ResponseBody {
    match file {
        Some(file) => ResponseBody::upstream(UpstreamBody::File(Box::new(file)), idle_timeout, attached),
        None => ResponseBody::own(Bytes::new(), attached),
    }
}

/// Builds the response for an error. Only the access log gets the reason.
fn failure(error: &io::Error, mut attached: ResponseGuards) -> Response<ResponseBody> {
    attached.log_error(error);
    let mut response = Response::new(ResponseBody::own(Bytes::new(), attached));
    *response.status_mut() = files::error_status(error);
    response
}
