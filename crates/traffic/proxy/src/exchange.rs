//! The exchange with upstreams: chooses an upstream and a connection, retries, and handles the
//! response.
//!
//! The futures of the less common steps are boxed, so that they do not enlarge every request's
//! future.

pub(crate) mod address_text;
pub(crate) mod headers;
pub(crate) mod http1;
pub(crate) mod http2;
pub(crate) mod login;
pub(crate) mod pool;
pub(crate) mod retries;
mod sending;
pub(crate) mod streams;
pub(crate) mod upload;
pub(crate) mod upstream_headers;
mod waiting;

use crate::accept::fair_share::ClientKey;
use crate::balance::choose;
use crate::balance::placement::RoomLookup;
use crate::balance::sticky::Affinity;
use crate::observe::outcomes::{Outcome, OutcomeScope};
use crate::observe::request_stats::RequestSample;
use crate::respond::body::{ResponseBody, ResponseGuards, UpstreamBody};
use crate::respond::direct_response::RequestError;
use crate::respond::error_page;
use crate::respond::finish::ResponseFinalizer;
use crate::route::route_options::UpstreamChoice;
use crate::route::table::{Route, RoutingTable, Upstream};
use crate::runtime::context::Core;
use crate::tunnel::upgrade::UpgradeKind;
use crate::tunnel::{PendingTunnel, Tunnel};
use address_text::AddressText;
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, Version, header};
use http1::{ProtocolViolation, UpstreamError};
use pool::{Connection, Sender};
use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use twinsite_connector::{ClientEndpoints, LocalShortage, Purpose, transit};
use twinsite_model::spec::UpstreamProtocol;
use twinsite_model::{RoomKey, UpstreamName};
use upload::RequestBody;
use upstream_headers::UpstreamHeaders;
use waiting::AbandonGuard;

/// An upstream's request to serve another path instead, which only nginx follows.
static ACCEL_REDIRECT: HeaderName = HeaderName::from_static("x-accel-redirect");
/// Maximum number of upstreams that one request tries.
const ATTEMPTS_MAX: usize = 3;
/// Interval at which a waiting request looks whether the application site is confirmed.
const SITE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time that a request waits for its room to move if the room's upstream is unreachable. It covers
/// the verdict with default probes. After an error, a Socket.IO client would back off for up to
/// three seconds.
const VERDICT_WAIT: Duration = Duration::from_millis(1_500);

/// A request as it is sent to upstreams.
pub(crate) struct UpstreamRequest {
    pub(crate) method: Method,
    pub(crate) target: PathAndQuery,
    pub(crate) headers: UpstreamHeaders,
    /// `None` if there is no body, or if it is being sent.
    pub(crate) body: Option<Box<RequestBody>>,
    pub(crate) has_body: bool,
    /// Whether it has a step of a [`login`].
    pub(crate) has_login: bool,
    pub(crate) upgrade: Option<UpgradeKind>,
    pub(crate) room: Option<RoomKey>,
    pub(crate) affinity: Option<Box<Affinity>>,
    /// The route's own hash key for balancing, and the data for header edits that name the
    /// upstream.
    pub(crate) choice: Option<Box<UpstreamChoice>>,
    pub(crate) address: AddressText,
    pub(crate) client_ip: IpAddr,
}

/// The state of a proxied request. It is boxed once, so that it does not move while the request
/// waits.
pub(crate) struct Exchange {
    pub(crate) table: Arc<RoutingTable>,
    /// Index of the route in the table.
    pub(crate) route: usize,
    pub(crate) request: UpstreamRequest,
    pub(crate) began: Instant,
    /// The request's counters and its access log entry.
    pub(crate) guards: ResponseGuards,
    pub(crate) finish: ResponseFinalizer,
    /// Whether the current attempt has already counted as a failure of its upstream.
    pub(crate) has_failed: Cell<bool>,
}

/// An upstream's response, as received.
struct UpstreamResponse {
    response: Response<()>,
    from: UpstreamBody,
}

/// The outcome of handling an upstream's response.
enum UpstreamResult {
    /// The response goes to the client.
    Answered(UpstreamResponse),
    /// The upgrade reached an upstream that no longer hosts its room. The caller repeats the
    /// request at the room's new upstream.
    RoomMoved(RoomKey),
}

/// Reasons for which an attempt gets no response.
enum AttemptError {
    /// Another upstream can be tried, because the request was not sent or is repeatable.
    Unreached,
    /// The same, after the connect timeout. One lost packet can be the cause.
    Unconnected,
    /// This host lacks a port or a descriptor, which is no failure of the upstream.
    Shortage(LocalShortage),
    /// The upstream may have acted on the request.
    MaybeExecuted(RequestError),
    /// The upstream of the room was given up while the request waited.
    GivenUp,
    /// The client caused the failure.
    Client(RequestError),
}

impl AttemptError {
    /// Returns the error that ends the request; `None` if another upstream may be tried.
    fn into_final_error(self) -> Option<RequestError> {
        match self {
            // Even a shortage of local ports concerns only one upstream's address.
            Self::Unreached | Self::Unconnected | Self::Shortage(_) => None,
            Self::MaybeExecuted(problem) | Self::Client(problem) => Some(problem),
            Self::GivenUp => Some(RequestError::RoomUnavailable),
        }
    }
}

impl Exchange {
    /// Returns the tracing span of the request. It omits the target, which can name a room.
    pub(crate) fn span(&self) -> tracing::Span {
        tracing::debug_span!(
            "request",
            route = %self.table.routes[self.route].name,
            method = %self.request.method,
            client = %self.request.client_ip,
        )
    }

    /// Returns an upstream's response, or else the response for the error.
    pub(crate) async fn answer(mut self: Box<Self>) -> Response<Box<ResponseBody>> {
        let table = Arc::clone(&self.table);

        // A client that leaves drops this future. If the client had waited long, the guard may then
        // count the request as unanswered.
        let mut guard = AbandonGuard {
            exchange: &mut self,
            has_ended: false,
        };
        let mut answered = if table.awaits_application_site() {
            Box::pin(guard.exchange.try_confirmed_site()).await
        } else {
            guard.exchange.try_upstreams(&table).await
        };

        // If the upstream was given up meanwhile, the request gets one more round. That
        // needs the current table, because the request's own may not have the new verdict.
        if answered.is_err()
            && let Some(newer) = guard.exchange.table_for_retry()
        {
            answered = Box::pin(guard.exchange.try_upstreams(&newer)).await;
        }
        guard.has_ended = true;
        drop(guard);

        // The interim (1xx) responses in `outbox` must be written before hyper gets the final one.
        // The client's stream wakes this task once they are, so the poll needs no waker.
        poll_fn(|_| self.guards.timeouts.outbox.poll_flushed()).await;

        let is_page_view = answered.is_err() && is_page_view(&self.request);
        let Self {
            route,
            mut guards,
            mut finish,
            ..
        } = *self;

        let response = match answered {
            Ok(UpstreamResponse { response, from }) => {
                // After an upgrade, this task could no longer finish the write of a batch.
                let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                if finish.version != Version::HTTP_2 && !is_upgrade {
                    guards.timeouts.outbox.batch_next_write();
                }

                let idle_timeout = table.routes[route].body_idle_timeout;
                let mut response =
                    response.map(|()| ResponseBody::upstream(from, idle_timeout, guards));

                // gRPC and event streams time out only if the operator has changed the default.
                if idle_timeout == streams::DEFAULT_TIMEOUT
                    && !response.body().has_arrived()
                    && streams::may_be_quiet(response.headers())
                {
                    response.body_mut().allow_silence();
                }
                response
            }
            Err(problem) => {
                // The error tells better than its status who is at fault, and a client's fault does
                // not count at all. Taking the key keeps `finish` from counting the request again.
                if let Some(key) = finish.outcome_key.take()
                    && let Some(outcome) = Outcome::of_error(&problem)
                {
                    finish.core.outcomes.record(key, outcome);
                }
                problem.record(finish.context.client.ip());
                guards.log_error(&problem);

                // A browser gets an HTML page that reloads itself after a server's error. The
                // route's own error page, if there is one, replaces either form.
                let error = if is_page_view {
                    error_page::built_in(&problem)
                } else {
                    problem.answer()
                };
                Box::pin(error_page::respond(
                    &finish.core,
                    &table.routes[route],
                    error,
                    guards,
                ))
                .await
            }
        };

        finish.finish(&table, response)
    }

    /// Returns the current table if a failed request can leave a lost upstream. A request without a
    /// room leaves only a vanished host, because a request that crashes its upstream would crash
    /// the next one too.
    fn table_for_retry(&self) -> Option<Arc<RoutingTable>> {
        let load = &self.guards.upstream.as_ref()?.load;
        let follows_room = self.request.room.is_some() && *load.given_up.borrow();
        let may_leave = follows_room || load.ends_requests();
        if !may_leave || !self.is_repeatable() {
            return None;
        }

        self.current_table()
    }

    /// Returns the current table, unless a new specification has put another route at this index.
    fn current_table(&self) -> Option<Arc<RoutingTable>> {
        let table = self.finish.core.table();
        let is_same_route =
            table.routes.get(self.route)?.name == self.table.routes[self.route].name;
        is_same_route.then_some(table)
    }

    /// Waits until a starting node knows where the application runs, and then tries the upstreams.
    async fn try_confirmed_site(&mut self) -> Result<UpstreamResponse, RequestError> {
        while self.finish.core.table().awaits_application_site() {
            tokio::time::sleep(SITE_POLL_INTERVAL).await;
        }

        // The wait is no delay of the upstream.
        self.began = Instant::now();
        let table = self.current_table().ok_or(RequestError::NoUpstream)?;
        self.try_upstreams(&table).await
    }

    /// Tries up to `ATTEMPTS_MAX` upstreams in turn, until one responds or a retry is unsafe or
    /// exceeds the budget. A response with an error status is not retried. The last upstream gets
    /// a second attempt after a connect timeout.
    ///
    /// `table` is the request's own, or the newer one from `table_for_retry`.
    async fn try_upstreams(
        &mut self,
        table: &Arc<RoutingTable>,
    ) -> Result<UpstreamResponse, RequestError> {
        let route = &table.routes[self.route];
        let core = Rc::clone(&self.finish.core);

        // A room or the client's affinity takes precedence over load balancing.
        let mut pinned = match (self.request.room, &self.request.affinity) {
            (Some(room), _) => Some(Box::pin(self.upstream_of_room(table, route, room)).await?),
            (None, Some(affinity)) => Box::pin(affinity.upstream(&core, table, route)).await,
            (None, None) => self.upstream_of_login(table, route),
        };

        // Each request adds a fraction of a retry to the core's budget, and each retry withdraws a
        // whole one. So retries cannot multiply the load during an outage.
        core.retries.deposit(table.limits.retry_percent, self.began);

        let mut tried: Vec<UpstreamName> = Vec::new();
        // The response timeout and the upstream's latency count from `asked_at`. The lookup above
        // and the wait for a slot are not the upstream's delay, so each restarts that time.
        let mut asked_at = if pinned.is_some() {
            Instant::now()
        } else {
            self.began
        };

        let mut may_have_lost_packet = None;
        loop {
            let next = self.next_upstream(table, route, pinned.take(), &tried);
            let last = may_have_lost_packet.take();
            let upstream = next.or_else(|problem| last.ok_or(problem))?;
            self.begin_attempt(route, upstream);

            // Only an upstream with `connections_max` has slots.
            if upstream.slots.is_some() {
                Box::pin(self.wait_for_slot(route, upstream)).await?;
                asked_at = Instant::now();
            }

            let attempt = if self.request.room.is_some() {
                Box::pin(self.attempt_in_room(route, upstream, asked_at)).await
            } else {
                self.attempt(route, upstream, asked_at).await
            };

            match attempt {
                Ok(answered) => match self.handle_response(route, upstream, answered, asked_at)? {
                    UpstreamResult::Answered(mut answered) => {
                        self.bind_client_to(table, route, upstream, &mut answered.response);
                        return Ok(answered);
                    }
                    UpstreamResult::RoomMoved(room) => {
                        pinned = Some(Box::pin(self.upstream_of_room(table, route, room)).await?);
                    }
                },
                Err(error) => {
                    self.count_failed_attempt(&error, upstream);
                    let is_first_timeout = matches!(error, AttemptError::Unconnected)
                        && !tried.contains(&upstream.name);
                    if is_first_timeout && !upstream.load.is_lost() {
                        may_have_lost_packet = Some(upstream);
                    }

                    if let Some(problem) = error.into_final_error() {
                        return Err(problem);
                    }
                    withdraw_retry(&core)?;
                }
            }

            tried.push(upstream.name.clone());
            asked_at = Instant::now();
        }
    }

    /// Returns the `pinned` upstream, or else one that the request has not tried.
    #[inline]
    fn next_upstream<'t>(
        &self,
        table: &'t Arc<RoutingTable>,
        route: &'t Route,
        pinned: Option<&'t Upstream>,
        tried: &[UpstreamName],
    ) -> Result<&'t Upstream, RequestError> {
        match pinned {
            _ if tried.len() >= ATTEMPTS_MAX => Err(RequestError::Unreachable),
            Some(pinned) => Ok(pinned),
            // A room lives on one upstream. Trying another would split it.
            None if self.request.room.is_some() => Err(RequestError::RoomUnavailable),
            None => self.choose_upstream(table, route, tried),
        }
    }

    /// Makes the client's next request find this upstream, if the route has affinity. That takes a
    /// cookie, or the Socket.IO session id that the guards read from this response's body.
    #[inline]
    fn bind_client_to(
        &mut self,
        table: &RoutingTable,
        route: &Route,
        upstream: &Upstream,
        response: &mut Response<()>,
    ) {
        let Some(affinity) = &self.request.affinity else {
            return;
        };

        let core = &self.finish.core;
        self.finish.sets_affinity =
            affinity.set_cookie(core, (table, route), self.request.room, upstream, response);
        self.guards.sid = affinity.recorder(core, upstream);
    }

    /// Counts a failed attempt. Only the upstream's own failures count towards its ejection.
    fn count_failed_attempt(&self, error: &AttemptError, upstream: &Upstream) {
        match error {
            AttemptError::Unreached
            | AttemptError::Unconnected
            | AttemptError::MaybeExecuted(_) => {
                self.record_failure(upstream);
            }
            AttemptError::Shortage(LocalShortage::Ports) => {
                self.finish.core.monitor.count_port_shortage();
            }
            AttemptError::Shortage(LocalShortage::Descriptors | LocalShortage::Transit)
            | AttemptError::GivenUp
            | AttemptError::Client(_) => {}
        }
    }

    /// Chooses an upstream by load balancing, among those that the request has not tried.
    fn choose_upstream<'t>(
        &self,
        table: &'t Arc<RoutingTable>,
        route: &'t Route,
        tried: &[UpstreamName],
    ) -> Result<&'t Upstream, RequestError> {
        let ip = self.finish.context.group.floating_ip();
        let choice = self.request.choice.as_ref();
        let hash_key = choice.and_then(|choice| choice.hash_key.as_ref());
        let key = hash_key.map_or(self.request.address.as_bytes(), HeaderValue::as_bytes);
        let turns = &self.finish.core.turns;

        let cache = &self.finish.context.hash_cache;
        if hash_key.is_none()
            && tried.is_empty()
            && let Some(upstream) = cache.choose(table, self.route, ip, self.request.client_ip, key)
        {
            return Ok(upstream);
        }

        match choose(table, &route.selection, ip, key, tried, turns) {
            Some(upstream) => Ok(upstream),
            None if tried.is_empty() => Err(RequestError::NoUpstream),
            None => Err(RequestError::Unreachable),
        }
    }

    /// Attributes the request to this upstream: in its load, the outcomes and the access log.
    fn begin_attempt(&mut self, route: &Route, upstream: &Upstream) {
        self.guards.upstream = Some(upstream.load.open(false));
        self.has_failed.set(false);

        if let Some(key) = &mut self.finish.outcome_key {
            key.scope = OutcomeScope::Requests {
                route: route.id,
                upstream: Some(upstream.id),
            };
        }

        self.name_upstream(upstream);
        if let Some(record) = self.guards.log_record() {
            record.upstream = Some(upstream.name.clone());
        }
    }

    /// Waits for a place within the upstream's `connections_max`.
    async fn wait_for_slot(
        &mut self,
        route: &Route,
        upstream: &Upstream,
    ) -> Result<(), RequestError> {
        let (Some((_, slots)), Some(guard)) = (&upstream.slots, &mut self.guards.upstream) else {
            return Ok(());
        };

        let acquire = Arc::clone(slots).acquire_owned();
        let Ok(Ok(slot)) = tokio::time::timeout(route.response_timeout, acquire).await else {
            return Err(RequestError::UpstreamFull);
        };
        guard.slot = Some(slot);
        Ok(())
    }

    /// Returns the addresses for a PROXY header. Behind a trusted proxy, the port is that of the
    /// proxy.
    fn endpoints(&self) -> ClientEndpoints {
        let context = &self.finish.context;
        ClientEndpoints {
            source: SocketAddr::new(self.request.client_ip, context.client.port()),
            destination: SocketAddr::new(context.local_ip, context.port),
        }
    }

    /// Gives `{upstream}` in the header edits its value for the next attempt.
    fn name_upstream(&mut self, upstream: &Upstream) {
        let Some(choice) = &mut self.request.choice else {
            return;
        };

        let address = upstream.target.authority();
        choice.edit_headers(
            &self.table.routes[self.route],
            address,
            &mut self.request.headers,
        );
        if let Some((_, values)) = &mut self.finish.edits {
            values.set_upstream(address);
        }
    }

    /// Returns the room's upstream. Assigns one if the room is new or its upstream is no longer
    /// usable.
    async fn upstream_of_room<'a>(
        &self,
        table: &'a RoutingTable,
        route: &'a Route,
        room: RoomKey,
    ) -> Result<&'a Upstream, RequestError> {
        let lookup = RoomLookup {
            core: &self.finish.core,
            ip: self.finish.context.group.floating_ip(),
            table,
            route,
            room,
            client: ClientKey::of(self.request.client_ip),
        };
        lookup.upstream().await
    }

    /// An attempt that ends when the room's upstream is given up. The client would otherwise wait
    /// while its room is elsewhere.
    async fn attempt_in_room(
        &mut self,
        route: &Route,
        upstream: &Upstream,
        asked_at: Instant,
    ) -> Result<UpstreamResponse, AttemptError> {
        let attempt = async {
            let answered = self.attempt(route, upstream, asked_at).await;
            let is_unreachable = matches!(
                answered,
                Err(AttemptError::Unreached
                    | AttemptError::Unconnected
                    | AttemptError::MaybeExecuted(RequestError::Unreachable))
            );

            // Wait for the verdict, so that the request can follow its room instead of failing.
            if is_unreachable && self.is_repeatable() && !upstream.load.is_lost() {
                self.finish.core.suspect(upstream);
                sleep_until(asked_at + VERDICT_WAIT).await;
            }
            answered
        };

        let mut given_up = upstream.load.given_up.subscribe();
        let is_gone = |given_up: &bool| *given_up && upstream.load.is_lost_or_overdue();
        tokio::select! {
            biased;
            answered = attempt => answered,
            _ = given_up.wait_for(is_gone) => Err(AttemptError::GivenUp),
        }
    }

    /// Tries one upstream. Uses a pooled connection if there is one, and retries on a new
    /// connection if the pooled one was closed.
    ///
    /// On a pooled HTTP/1.1 connection, the response timeout counts from `asked_at`. The caller
    /// counts a returned error, and decides whether to try another upstream.
    async fn attempt(
        &mut self,
        route: &Route,
        upstream: &Upstream,
        asked_at: Instant,
    ) -> Result<UpstreamResponse, AttemptError> {
        let core = Rc::clone(&self.finish.core);
        let pool = &core.pool;

        // Two cases bypass the pool: a tunnel never returns its connection, and a PROXY header ties
        // a connection to one client. The loop repeats at most once, after a stale pooled
        // connection.
        let mut needs_new_connection =
            self.request.upgrade.is_some() || upstream.target.proxy_protocol.is_some();
        let mut is_repetition = false;
        let purpose = self.purpose(upstream);
        loop {
            let connection = if needs_new_connection {
                Box::pin(pool.fresh(
                    Some(self.endpoints()),
                    &upstream.target,
                    purpose,
                    route.connect_timeout,
                    self.table.limits.head_bytes_max,
                ))
                .await
            } else if let Some(own) = self.connection_of_login(upstream) {
                Ok(own)
            } else {
                // The pool takes `asked_at` as the present time, to discard connections that have
                // been idle for too long.
                pool.connection(
                    &upstream.target,
                    purpose,
                    route.connect_timeout,
                    self.table.limits.head_bytes_max,
                    asked_at,
                )
                .await
            };

            let Connection { sender, reused } = match connection {
                Ok(connection) => connection,
                Err(error) => {
                    tracing::debug!(
                        upstream = %upstream.name,
                        %error,
                        "upstream connection failed"
                    );
                    return Err(match error.shortage() {
                        Some(shortage) => AttemptError::Shortage(shortage),
                        None if error.is_timeout() => AttemptError::Unconnected,
                        None => AttemptError::Unreached,
                    });
                }
            };

            // Connecting has its own timeout, so the response timeout starts after it.
            let asked_at = if reused { asked_at } else { Instant::now() };
            let answered = match sender {
                Sender::Http1(connection) => {
                    self.send_http1(connection, route, upstream, asked_at).await
                }
                Sender::Http2(shared) => Box::pin(self.send_http2(shared, route, upstream)).await,
            };
            let error = match answered {
                Ok(answered) => return Ok(answered),
                Err(error) => error,
            };

            // With transit, a crash of the carrying node looks like a closed pooled connection. The
            // next connection waits for its restart, so that the client keeps its upstream.
            let may_be_stale =
                reused || (!is_repetition && transit::route_to(&upstream.target.address).is_some());

            match error {
                // Nothing was sent, so any request can be retried with its body. After a stale
                // connection, the same upstream gets another try.
                UpstreamError::Unsent(body) => {
                    self.request.body = body;
                    if !may_be_stale {
                        return Err(AttemptError::Unreached);
                    }
                }
                // The connection broke before the response. The upstream may have closed the pooled
                // connection at the same moment.
                UpstreamError::Lost(_) if may_be_stale && self.is_repeatable() => {}
                UpstreamError::Body(problem) => return Err(AttemptError::Client(problem)),
                UpstreamError::Vanished => {
                    return Err(AttemptError::MaybeExecuted(RequestError::Unreachable));
                }
                UpstreamError::Late(_) => {
                    return Err(AttemptError::MaybeExecuted(RequestError::Late));
                }
                UpstreamError::Malformed(violation) => {
                    // The upstream may no longer speak the HTTP version that the pool has cached
                    // for it.
                    pool.forget_protocol(&upstream.target);
                    return Err(AttemptError::MaybeExecuted(reject_response(
                        upstream, violation,
                    )));
                }
                UpstreamError::Lost(error) => {
                    tracing::debug!(upstream = %upstream.name, %error, "no answer from upstream");
                    pool.forget_protocol(&upstream.target);

                    return Err(self.classify_broken_connection(&error));
                }
            }

            // The connection was stale, which is no failure of the upstream.
            needs_new_connection = true;
            is_repetition = true;
        }
    }

    /// Returns the kind of connection that this request needs.
    #[inline]
    fn purpose(&self, upstream: &Upstream) -> Purpose {
        if self.request.upgrade.is_some() {
            return Purpose::Upgrade;
        }

        let is_h2c = upstream.target.protocol == UpstreamProtocol::H2c;
        if is_h2c && self.request.headers.need_http2() {
            return Purpose::Grpc;
        }
        Purpose::Requests
    }

    /// Decides whether a request may try another upstream after its connection broke without a
    /// response.
    fn classify_broken_connection(&self, error: &io::Error) -> AttemptError {
        // The kernel accepts connections for a dying process, and then resets them. An
        // orderly close is not retried, because a request that crashes its upstream
        // would crash the next one too. A room's request has no other upstream to try.
        let is_reset = matches!(
            error.kind(),
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
        );
        let may_retry = is_reset && self.is_repeatable() && self.request.room.is_none();
        if may_retry {
            AttemptError::Unreached
        } else {
            AttemptError::MaybeExecuted(RequestError::Unreachable)
        }
    }

    /// Whether the request is idempotent (RFC 9110 section 9.2.2) and has no body that an attempt
    /// could consume.
    fn is_repeatable(&self) -> bool {
        self.request.method.is_idempotent() && !self.request.has_body
    }

    /// Handles an upstream's response, and starts the tunnel if the response is an upgrade.
    ///
    /// The room may have moved during a slow handshake. The handshake is then repeated at the new
    /// upstream, so that the client is never apart from its room, even briefly.
    fn handle_response(
        &mut self,
        route: &Route,
        upstream: &Upstream,
        answered: UpstreamResponse,
        asked_at: Instant,
    ) -> Result<UpstreamResult, RequestError> {
        let core = &self.finish.core;
        let status = answered.response.status();
        self.count_response(route, upstream, status, asked_at);

        // Among the few headers of a response, a search is cheaper than the hash of this name.
        let mut names = answered.response.headers().keys();
        if names.any(|name| *name == ACCEL_REDIRECT) && !self.is_behind_proxy() {
            return Err(reject_response(upstream, ProtocolViolation::AccelRedirect));
        }
        if status != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(UpstreamResult::Answered(answered));
        }

        // The upstream may switch only to the protocol that the client requested.
        let UpstreamResponse { mut response, from } = answered;
        let agreed = response.headers().get(header::UPGRADE);
        let kind = self
            .request
            .upgrade
            .filter(|kind| agreed.is_some_and(|to| self.has_requested(*kind, to)));

        // A tunnel needs both connections for itself, which only HTTP/1.1 allows.
        let (UpstreamBody::Http1(Some((connection, _))), Some(kind)) = (from, kind) else {
            return Err(reject_response(upstream, ProtocolViolation::Upgrade));
        };
        let connection = connection
            .into_upgraded()
            .ok_or(RequestError::Unreachable)?;

        // `of_upgrade` registers the tunnel with its room, so that a later move asks the tunnel to
        // close. The check below finds an earlier move. In this order, no move is missed.
        let mut tunnel = Tunnel::of_upgrade(
            &self.finish,
            upstream,
            self.request.room,
            route.tunnel_idle_timeout,
            kind,
        );

        // `remembered` is this node's current record of the room's upstream. If it names another
        // one, the handshake is repeated there. A body rules that out, because this attempt has
        // consumed it.
        if let Some(room) = self.request.room
            && !self.request.has_body
            && core
                .rooms
                .remembered(room)
                .is_some_and(|place| place != upstream.name)
        {
            return Ok(UpstreamResult::RoomMoved(room));
        }

        // The tunnel takes the request's place within the upstream's `connections_max`. It starts
        // copying once hyper has sent the 101 response that is returned here.
        tunnel.inherit_slot(self.guards.upstream.as_mut());
        let pending = PendingTunnel::new(tunnel, connection);
        self.finish.context.pending_tunnel.set(Some(pending));

        // The body has no connection, because the tunnel has taken it.
        headers::confirm_upgrade(response.headers_mut());
        Ok(UpstreamResult::Answered(UpstreamResponse {
            response,
            from: UpstreamBody::Http1(None),
        }))
    }

    /// Whether the request came from a trusted proxy, which may be an nginx.
    fn is_behind_proxy(&self) -> bool {
        let peer = self.finish.context.client.ip().to_canonical();
        let mut trusted = self.table.limits.trusted_proxies.iter();
        trusted.any(|prefix| prefix.contains(peer))
    }

    /// Counts a response head in the upstream's statistics, and for or against its ejection.
    #[inline]
    fn count_response(
        &self,
        route: &Route,
        upstream: &Upstream,
        status: StatusCode,
        asked_at: Instant,
    ) {
        let core = &self.finish.core;
        let now = Instant::now();
        let duration = now.saturating_duration_since(asked_at);

        // The route's rule can make a status or a long wait a failure. Any other response resets
        // the count of failures in a row, unless this attempt was counted as a failure while it
        // waited.
        if let Some(rule) = &route.failure_rule
            && rule.matches(status, self.waited(asked_at, now))
        {
            self.record_failure(upstream);
        } else if !self.has_failed.get() {
            upstream.load.outlier_detector.record_success();
        }

        let sample = RequestSample {
            status: status.as_u16(),
            duration,
            bytes_in: 0,
            bytes_out: 0,
        };
        upstream.stats.count(core.number, sample);
    }

    /// Whether the request asked for an upgrade to this protocol.
    fn has_requested(&self, kind: UpgradeKind, protocol: &HeaderValue) -> bool {
        let is_protocol = |requested: &[u8]| protocol.as_bytes().eq_ignore_ascii_case(requested);
        match kind {
            UpgradeKind::WebSocket => is_protocol(b"websocket"),
            UpgradeKind::Opaque => self
                .request
                .headers
                .to_map()
                .get(header::UPGRADE)
                .is_some_and(|sent| is_protocol(sent.as_bytes())),
        }
    }
}

/// Logs why an upstream's response is rejected, and returns the error for the client.
fn reject_response(upstream: &Upstream, violation: ProtocolViolation) -> RequestError {
    if upstream.load.rejection_log.should_log() {
        tracing::warn!(
            upstream = %upstream.name,
            reason = %violation,
            "upstream response rejected; the client gets 502"
        );
    }
    RequestError::BadAnswer(violation)
}

/// Whether a browser will show the response, and can safely repeat the request.
pub(crate) fn is_page_view(request: &UpstreamRequest) -> bool {
    request.headers.accepts("text/html") && request.method == Method::GET
}

/// Takes one retry from the core's budget. Fails if the budget is used up.
fn withdraw_retry(core: &Core) -> Result<(), RequestError> {
    if !core.retries.withdraw(Instant::now()) {
        metrics::counter!("twinsite_proxy_retries_refused_total").increment(1);
        return Err(RequestError::Unreachable);
    }
    metrics::counter!("twinsite_proxy_retries_total").increment(1);
    Ok(())
}
