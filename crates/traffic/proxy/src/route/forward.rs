//! Routes one request and produces its response. An exchange (`exchange.rs`) then sends a proxied
//! request to an upstream.

use super::basic_auth::{BasicAuth, Login};
use super::client_address::Origin;
use super::edits::{Edits, Values};
use super::header_summary::HeaderSummary;
use super::host::Host;
use super::match_input::{MatchInput, PathSpellings, RequestMemo};
use super::misdirected::is_misdirected;
use super::path_readings::has_segment;
use super::request_checks;
use super::rewrite;
use super::route_options::UpstreamChoice;
use super::table::{DirectResponse, Route, RoutingTable};
use crate::accept::client_body::ClientBody;
use crate::accept::fair_share::ClientKey;
use crate::accept::group::CounterKind;
use crate::accept::http2::current_stream;
use crate::balance::sticky::Affinity;
use crate::closing::Work;
use crate::exchange::address_text::AddressText;
use crate::exchange::login;
use crate::exchange::upload::RequestBody;
use crate::exchange::upstream_headers::{ForwardedInfo, UpstreamHeaders};
use crate::exchange::{Exchange, UpstreamRequest};
use crate::observe::access_log::Record;
use crate::observe::outcomes::{OutcomeKey, OutcomeScope};
use crate::respond::blocking_task::{BlockingTask, BlockingWork};
use crate::respond::body::{RequestAccounting, ResponseBody, ResponseGuards};
use crate::respond::compress::EncodingPreference;
use crate::respond::direct_response::{self, IDENTITY_PATH, RequestError};
use crate::respond::finish::{ResponseFinalizer, error_response};
use crate::runtime::context::{Context, Core};
use crate::tunnel::upgrade::UpgradeKind;
use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, Version};
use hyper::body::Body;
use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::Instant;
use tracing::Instrument;

/// The lease has ended, so no response may be sent.
#[derive(Debug, thiserror::Error)]
#[error("the lease for this address has ended")]
pub(crate) struct LeaseExpired;

/// The result of the synchronous part of a request: a response, an exchange to run, or blocking
/// work.
pub(crate) enum Dispatch {
    Response(Response<Box<ResponseBody>>),
    Upstream(Box<Exchange>),
    Blocking(Box<BlockingTask>),
}

/// Handles one request. All synchronous work happens before the future is created, so that the
/// future that hyper moves stays small.
pub(crate) fn answer(
    core: &Rc<Core>,
    context: &Rc<Context>,
    request: Request<ClientBody>,
) -> impl Future<Output = Result<Response<Box<ResponseBody>>, LeaseExpired>> + use<> {
    let begun = if context.group.holds() {
        Ok(begin(core, context, request))
    } else {
        Err(LeaseExpired)
    };

    async move {
        match begun? {
            Dispatch::Response(response) => Ok(response),
            Dispatch::Upstream(exchange) => {
                let span = exchange.span();
                Ok(exchange.answer().instrument(span).await)
            }
            Dispatch::Blocking(task) => Ok(Box::pin(task.answer()).await),
        }
    }
}

/// Counts a new request as running, and routes it.
fn begin(core: &Rc<Core>, context: &Rc<Context>, request: Request<ClientBody>) -> Dispatch {
    let began = Instant::now();
    context.timeouts.busy();
    let table = core.table();

    let guards = ResponseGuards {
        _work: context.guard.permit.share.begin(Work::Request),
        accounting: None,
        request: Some(context.group.count(CounterKind::Request)),
        upstream: None,
        sid: None,
        timeouts: Rc::clone(&context.timeouts),
        stream: current_stream()
            .inspect(|stream| stream.set_stall_timeout(table.limits.keep_alive_timeout.0)),
    };

    let finish = ResponseFinalizer::new(core, context, request.version());
    dispatch(
        request,
        RequestMemo::default(),
        table,
        began,
        guards,
        finish,
    )
}

/// Runs one round of routing, and returns the request's next step. `memo` has the results of the
/// blocking work that earlier rounds asked for.
///
/// `began` is the time of the request's arrival.
#[inline]
pub(crate) fn dispatch(
    request: Request<ClientBody>,
    memo: RequestMemo,
    table: Arc<RoutingTable>,
    began: Instant,
    mut guards: ResponseGuards,
    mut finish: ResponseFinalizer,
) -> Dispatch {
    let summary = HeaderSummary::of(request.headers());
    finish.is_traced = summary.wants_trace && table.limits.trace_headers;

    // The router fills in the parts of the finalizer that depend on the route.
    let ResponseFinalizer {
        core,
        context,
        edits,
        encoding_preference,
        outcome_key,
        ..
    } = &mut finish;

    // The identity page tells probes which node answers at an address. That page and ACME
    // challenges come first, so that no route can hide them.
    let routed = if request.uri().path() == IDENTITY_PATH {
        let ip_and_token = context
            .group
            .lease
            .as_ref()
            .map(|lease| (lease.ip(), lease.token()));
        Ok(RoutingResult::Response(direct_response::identity_page(
            &core.options,
            ip_and_token,
            request.headers(),
        )))
    } else if let Some(response) = table.challenges.http_response(request.uri().path()) {
        Ok(RoutingResult::Response(response))
    } else {
        Router {
            core,
            context,
            table: &table,
            summary,
            began,
            guards: &mut guards,
            edits,
            encoding_preference,
            outcome_key,
        }
        .route(request, memo)
    };

    let response = match routed {
        Ok(RoutingResult::Upstream(route, request)) => {
            // The exchange sets this once an attempt has counted as a failure of its upstream.
            let has_failed = Cell::new(false);
            return Dispatch::Upstream(Box::new(Exchange {
                table,
                route,
                request,
                began,
                guards,
                finish,
                has_failed,
            }));
        }
        Ok(RoutingResult::Blocking(work)) => {
            return Dispatch::Blocking(Box::new(BlockingTask {
                work,
                table,
                began,
                guards,
                finish,
            }));
        }
        Ok(RoutingResult::Response(response)) => {
            response.map(|bytes| ResponseBody::own(bytes, guards))
        }
        Err(problem) => error_response(&problem, &finish.context, guards),
    };
    Dispatch::Response(finish.finish(&table, response))
}

/// The result of routing a request.
#[allow(
    clippy::large_enum_variant,
    reason = "it is destructured immediately, and a box would be one more for each request"
)]
enum RoutingResult {
    Response(Response<Bytes>),
    /// Forward the request to an upstream of the route at this index.
    Upstream(usize, UpstreamRequest),
    Blocking(BlockingWork),
}

impl RoutingResult {
    /// Returns an error response that an error page of the route at this index may replace.
    fn replaceable_error(route_index: usize, response: Response<Bytes>) -> Self {
        Self::Blocking(BlockingWork::ErrorPage(route_index, Box::new(response)))
    }

    /// Returns a route's own response. An error page may replace an error without a body.
    #[inline]
    fn direct(route_index: usize, route: &Route, response: Response<Bytes>) -> Self {
        let needs_page = !route.error_pages.is_empty()
            && response.status().as_u16() >= 400
            && response.body().is_empty();
        if needs_page {
            Self::replaceable_error(route_index, response)
        } else {
            Self::Response(response)
        }
    }
}

/// The result of one search for a request's route.
enum RouteMatch {
    /// The index of the route, and the new target if the route has rewrites.
    Found(usize, Option<http::Uri>),
    /// The route or its rewrites depend on files that have not been looked up yet.
    NeedsFiles,
}

/// The standing of a request at a route that asks for a password.
enum Access {
    Granted,
    /// The credentials are missing or wrong.
    Denied,
    /// The credentials need a slow check, which must run on another thread.
    Unchecked(Login),
}

/// The context for routing a request.
struct Router<'a> {
    core: &'a Core,
    context: &'a Context,
    table: &'a RoutingTable,
    summary: HeaderSummary,
    began: Instant,
    guards: &'a mut ResponseGuards,
    /// The fields of the [`ResponseFinalizer`] that depend on the route.
    edits: &'a mut Option<(usize, Values)>,
    encoding_preference: &'a mut Option<EncodingPreference>,
    outcome_key: &'a mut Option<OutcomeKey>,
}

/// The results of routing that a request to an upstream needs.
struct Prepared<'a> {
    /// The replacement for the `Host` header, if it needs one.
    host: Option<HeaderValue>,
    origin: Origin,
    rewritten: Option<http::Uri>,
    edits: Option<(&'a Edits, Values)>,
    choice: Option<Box<UpstreamChoice>>,
    body_bytes_max: u64,
}

impl Router<'_> {
    /// Checks a request, finds its route, and decides who responds to it.
    ///
    /// It never waits. If it needs a file lookup or a password check, it returns that work together
    /// with `memo`. The work stores its result there, and the request is routed again from the
    /// start.
    ///
    /// The caller sends an `Err` as plain text. An error that the route's error pages may replace
    /// is an `Ok`, because reading a page is blocking work.
    fn route(
        mut self,
        mut request: Request<ClientBody>,
        memo: RequestMemo,
    ) -> Result<RoutingResult, RequestError> {
        request_checks::complete_path(&mut request);

        // A failed check is reported further down, because its log entry needs the origin.
        let checked_host =
            request_checks::check(&request, self.summary, self.table.limits.head_bytes_max);
        let peer_ip = self.context.client.ip();
        let trusted = &self.table.limits.trusted_proxies;
        let Context { port, scheme, .. } = *self.context;
        let origin = Origin::of(peer_ip, port, scheme, request.headers(), trusted);

        if !self.admit(origin, request.version()) {
            return Err(self.log_unrouted(&request, origin, RequestError::NodeFull));
        }
        let host = checked_host.map_err(|problem| self.log_unrouted(&request, origin, problem))?;
        if is_misdirected(self.table, port, host.name()) {
            return Err(self.log_unrouted(&request, origin, RequestError::Misdirected));
        }

        let mut input = MatchInput {
            host: &host,
            method: request.method(),
            uri: request.uri(),
            original: request.uri(),
            headers: request.headers(),
            origin,
            connection: peer_ip,
            memo: &memo,
            spellings: PathSpellings::default(),
        };
        let (route_index, rewritten) = match self.match_route(&input) {
            Ok(RouteMatch::Found(route_index, rewritten)) => (route_index, rewritten),
            Ok(RouteMatch::NeedsFiles) => {
                let work = BlockingWork::Lookup(Box::new((request, memo)));
                return Ok(RoutingResult::Blocking(work));
            }
            Err(problem) => return Err(self.log_unrouted(&request, origin, problem)),
        };

        // All later steps see the rewritten target. `spellings` caches the decoded path and query
        // of the old target, so it is reset.
        if let Some(uri) = &rewritten {
            input.uri = uri;
            input.spellings = PathSpellings::default();
        }

        // From here on, the guards write the access log entry, so no error needs `log_unrouted`.
        let route = &self.table.routes[route_index];
        self.prepare_response(route_index, &input, request.version());

        if let Some(auth) = &route.basic_auth {
            match self.access(auth, &input) {
                Access::Granted => {}
                Access::Denied => {
                    return Ok(RoutingResult::replaceable_error(
                        route_index,
                        auth.challenge(),
                    ));
                }
                Access::Unchecked(login) => {
                    let client = ClientKey::of(origin.client);
                    let work = BlockingWork::Password(Box::new((request, memo, client, login)));
                    return Ok(RoutingResult::Blocking(work));
                }
            }
        }

        if let Some(configured) = &route.direct_response {
            // Values from the request can make the configured response invalid.
            let response = direct_response::from_route(configured, &input)
                .ok_or(RequestError::Unanswerable)?;
            return Ok(RoutingResult::direct(route_index, route, response));
        }

        self.set_stall_timeouts(route);
        if let Some(files) = &route.files {
            let file = files.request(&input, &self.core.options, &self.context.timeouts.memory);
            let work = BlockingWork::Serve(route_index, Box::new(file));
            return Ok(RoutingResult::Blocking(work));
        }

        // A limit of zero means none. A body of unknown length is checked while it is forwarded.
        let body_bytes_max = route
            .body_bytes_max
            .unwrap_or(self.table.limits.body_bytes_max);
        if body_bytes_max > 0 && request.body().size_hint().lower() > body_bytes_max {
            RequestError::TooLarge.record(origin.client);
            self.guards.log_error(&RequestError::TooLarge);
            let response = RequestError::TooLarge.answer();
            return Ok(RoutingResult::replaceable_error(route_index, response));
        }

        // Header edits with `{upstream}` must wait until an upstream is chosen. `choice` carries
        // them, and the key for balancing by hash.
        let edits = route
            .request_edits
            .as_ref()
            .filter(|edits| !edits.names_upstream);
        let edits = edits.map(|edits| (edits, edits.values(&input)));
        let choice = UpstreamChoice::of(route, &input);
        let prepared = Prepared {
            host: host.header_override(),
            origin,
            rewritten,
            edits,
            choice,
            body_bytes_max,
        };

        Ok(RoutingResult::Upstream(
            route_index,
            self.upstream_request(request, route, prepared),
        ))
    }

    /// Attributes the connection to the request's client. Returns whether the node has room for it.
    #[inline]
    fn admit(&self, origin: Origin, version: Version) -> bool {
        let permit = &self.context.guard.permit.share;

        // A trusted proxy's connection counts for the client of its current request. With HTTP/2 it
        // carries several clients at once, so it counts for none of them.
        if origin.is_trusted && version != Version::HTTP_2 {
            let client = ClientKey::of(origin.client);
            permit.assign(client);
            self.context
                .timeouts
                .memory
                .assign(&self.core.admission, client, &self.table.limits);
        }

        // At a full node, a newcomer's first request needs another connection to give way.
        self.core.admission.confirm(permit)
    }

    /// Finds the first route that matches a request, and applies its rewrites.
    ///
    /// Conditions and rewrites return no errors. They record in the cells of `input.memo` why their
    /// result cannot be trusted, and this function reads those cells afterwards.
    #[inline]
    fn match_route(&self, input: &MatchInput<'_>) -> Result<RouteMatch, RequestError> {
        // Conditions may search a limited number of bytes, which bounds the CPU time of one
        // request. Each round of routing starts at zero.
        let memo = input.memo;
        memo.searched_bytes.set(0);
        let route_index = self.table.route(input);

        // An upstream that resolves `.` or `..` could serve a path of another route. Such a path is
        // rejected, unless `passes_dots` finds that no route can be bypassed. The cheap test comes
        // first: most paths have neither a dot nor a `%`, which could encode one.
        let path = input.uri.path();
        let may_have_dot = path.bytes().any(|byte| matches!(byte, b'.' | b'%'));
        let has_dot_segment = may_have_dot && has_segment(path, &[".", ".."]);
        if has_dot_segment && !route_index.is_some_and(|index| self.table.passes_dots(index, input))
        {
            return Err(RequestError::DotSegment);
        }

        // A failed rewrite also gives `None`, but sets `has_invalid_target`.
        let rewritten = match route_index.map(|index| &self.table.routes[index].rewrites) {
            Some(rewrites) if !rewrites.is_empty() => rewrite::apply(rewrites, input),
            _ => None,
        };

        // A search beyond the limit was skipped, so the request may have missed its route.
        if memo.is_too_costly() {
            return Err(RequestError::TooCostly);
        }

        // A condition or rewrite took a file for absent, because it has not been looked up yet.
        // That guess may have caused an invalid target, so the next round must not inherit the
        // flag.
        if memo.files.has_guessed() {
            memo.has_invalid_target.set(false);
            return Ok(RouteMatch::NeedsFiles);
        }

        // A rewrite gave no valid target, or another spelling of the path was too long to test
        // against the routes that deny access.
        if memo.has_invalid_target.get() {
            return Err(RequestError::Unanswerable);
        }

        let route_index = route_index.ok_or(RequestError::NoRoute)?;
        Ok(RouteMatch::Found(route_index, rewritten))
    }

    /// Judges a request's credentials by the results of earlier checks.
    fn access(&self, auth: &BasicAuth, input: &MatchInput<'_>) -> Access {
        // The check after the previous round of routing sets this flag.
        if input.memo.has_wrong_password {
            return Access::Denied;
        }

        match auth.login(input.headers) {
            None => Access::Denied,
            Some(login) if self.core.passwords.is_accepted(&login) => Access::Granted,
            Some(login) => Access::Unchecked(login),
        }
    }

    /// Converts a routed request into a form that suits any upstream of the route. The exchange
    /// chooses the upstream later, and may retry at another one.
    #[inline]
    fn upstream_request(
        &mut self,
        request: Request<ClientBody>,
        route: &Route,
        prepared: Prepared<'_>,
    ) -> UpstreamRequest {
        let Prepared {
            host,
            origin,
            rewritten,
            edits,
            choice,
            body_bytes_max,
        } = prepared;

        let uri = request.uri();
        let headers = request.headers();
        let address = self.client_address(origin);
        let cluster = &self.core.options.cluster;

        // Room names and session ids are hashed with the cluster's name, so their keys differ
        // between clusters.
        let room = route.rooms.room(cluster, uri);
        let affinity = route
            .sticky
            .map(|mode| Box::new(Affinity::of(mode, cluster, origin.scheme, uri, headers)));

        let upgrade = UpgradeKind::of(&request, self.summary, &route.upgrades);

        let (head, body) = request.into_parts();
        let forwarded = ForwardedInfo {
            origin,
            address,
            host,
            connection: self.summary.connection,
            version: head.version,
            upgrade,
        };

        let body = (!body.is_end_stream()).then(|| {
            Box::new(RequestBody::new(
                body,
                body_bytes_max,
                route.body_idle_timeout,
            ))
        });

        // The statistics read the upload's size when the request ends.
        if let Some(accounting) = &mut self.guards.accounting {
            accounting.upload = body.as_deref().map(RequestBody::upload);
        }

        let target = rewritten.unwrap_or(head.uri).into_parts().path_and_query;
        let target = target.unwrap_or_else(|| PathAndQuery::from_static("/"));

        let has_login = self.summary.has_authorization && login::is_in(&head.headers);
        let headers = UpstreamHeaders::new(head.headers, forwarded, edits);
        // `body` also becomes `None` while it is being sent, so this needs a field of its own.
        let has_body = body.is_some();
        UpstreamRequest {
            method: head.method,
            target,
            headers,
            body,
            has_body,
            has_login,
            upgrade,
            room,
            affinity,
            choice,
            address,
            client_ip: origin.client,
        }
    }

    /// Writes the access log entry of a request that reaches no route, and returns its error.
    #[cold]
    fn log_unrouted(
        &self,
        request: &Request<ClientBody>,
        origin: Origin,
        problem: RequestError,
    ) -> RequestError {
        if let Some(log) = &self.core.access_log {
            let host = Host::of(request);
            let cluster = &self.core.options.cluster;
            let name = host.as_ref().map_or("", Host::name);
            let path = request.uri().path();
            let mut record = Record::new(
                origin,
                request.version(),
                request.method(),
                name,
                path,
                cluster,
                None,
            );
            record.status = problem.status().as_u16();
            record.error = Some(problem.to_string());

            // The entry is written before the response, so it takes the size that the error's body
            // will have.
            if request.method() != Method::HEAD {
                record.bytes_out = problem.answer().body().len() as u64;
            }
            log.write(&record);
        }
        problem
    }

    /// Prepares the counters, the access log entry, the header edits and the compression of the
    /// route at this index.
    ///
    /// After a password check, the next round replaces these values. The request still counts once,
    /// when its guards are dropped.
    fn prepare_response(&mut self, route_index: usize, input: &MatchInput<'_>, version: Version) {
        let route = &self.table.routes[route_index];
        let MatchInput {
            host,
            method,
            original,
            headers,
            origin,
            ..
        } = *input;

        self.guards.accounting = Some(RequestAccounting {
            stats: Arc::clone(&route.stats),
            core: self.core.number,
            began: self.began,
            // Zero stands for no response, until the finalizer sets the status.
            status: 0,
            upload: None,
            bytes_out: 0,
            logged: self.core.access_log.as_ref().map(|log| {
                let cluster = &self.core.options.cluster;
                let record = Record::new(
                    origin,
                    version,
                    method,
                    host.name(),
                    original.path(),
                    cluster,
                    Some(&route.name),
                );
                Box::new((record, log.clone()))
            }),
        });

        // Counted outcomes raise an alarm when clients fail, for example with a 5xx status. An
        // error that the operator has configured must raise none, so it gets no key. The key names
        // the client, because the alarm weighs all clients equally.
        let is_meant_to_fail = match &route.direct_response {
            Some(DirectResponse::Respond(respond)) => respond.status >= 500,
            _ => false,
        };
        let scope = OutcomeScope::Requests {
            route: route.id,
            // The exchange fills this in once it has chosen an upstream.
            upstream: None,
        };
        *self.outcome_key = (!is_meant_to_fail).then_some(OutcomeKey {
            scope,
            client: origin.client,
        });

        // The request is gone when the response arrives, so its values are taken now.
        *self.edits = route
            .response_edits
            .as_ref()
            .map(|edits| (route_index, edits.values(input)));
        *self.encoding_preference = (!route.compress.is_empty())
            .then(|| EncodingPreference::of(method, headers, &route.compress));
    }

    /// Sets the timeouts for a client that stops reading.
    fn set_stall_timeouts(&self, route: &Route) {
        self.context.timeouts.set_stall(route.body_idle_timeout);
        if let Some(stream) = &self.guards.stream {
            stream.set_stall_timeout(route.body_idle_timeout);
        }
    }

    fn client_address(&self, origin: Origin) -> AddressText {
        // The client is usually the connection's peer, whose address is already formatted.
        let is_connection = origin.client == self.context.client.ip().to_canonical();
        if is_connection {
            self.context.address
        } else {
            AddressText::of(origin.client)
        }
    }
}
