//! What a request has to do with upstreams: which one is asked, on which connection, and what becomes of its answer.

use crate::balance::choose;
use crate::body::{AnswerBody, Attached, From};
use crate::finish::{Finish, refused};
use crate::headers;
use crate::http1::{self, Http1, Unanswered};
use crate::local::Problem;
use crate::passed::Passed;
use crate::placement::RoomLookup;
use crate::pool::{Connection, Sender, Shared};
use crate::sticky::Affinity;
use crate::table::{Route, RoutingTable, Upstream};
use crate::tally::Counts;
use crate::tunnel::Tunnel;
use crate::upload::{BodyError, RequestBody, Upload};
use http::uri::{Authority, Parts, PathAndQuery, Scheme};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use hyper::upgrade::OnUpgrade;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use twinsite_connector::Purpose;
use twinsite_model::{RoomKey, UpstreamName};

/// Upstreams that one request tries at most.
const ATTEMPTS_MAX: usize = 3;
/// Time that a request waits for its room to move when the room's upstream is unreachable. It covers the verdict with default
/// probes. After an error, a Socket.IO client would back off for up to three seconds.
const VERDICT_WAIT: Duration = Duration::from_millis(1_500);

/// A request, as upstreams are asked it.
pub(crate) struct Asked {
    pub(crate) method: Method,
    pub(crate) target: PathAndQuery,
    pub(crate) headers: Passed,
    /// None if it has none, or it is on its way.
    pub(crate) body: Option<RequestBody>,
    pub(crate) has_body: bool,
    /// Set if it wants to become a WebSocket.
    pub(crate) client: Option<OnUpgrade>,
    pub(crate) room: Option<RoomKey>,
    pub(crate) affinity: Option<Box<Affinity>>,
    /// The client's address, as headers have it.
    pub(crate) address: HeaderValue,
}

/// A request on its way to an upstream and back. In one place on the heap, where it stays while it waits.
pub(crate) struct Exchange {
    pub(crate) table: Arc<RoutingTable>,
    /// Its route's place in the table.
    pub(crate) route: usize,
    pub(crate) asked: Asked,
    pub(crate) began: Instant,
    pub(crate) attached: Attached,
    pub(crate) finish: Finish,
}

/// An upstream's answer, as it came.
struct Answered {
    response: Response<()>,
    from: From,
}

/// What became of an upstream's answer.
enum Taken {
    /// It is the client's.
    Answered(Answered),
    /// A tunnel to where its room is no more.
    RoomMoved(RoomKey),
}

/// Why an attempt brought no answer.
enum Failed {
    /// Another upstream can be tried: nothing was sent, or the request may be repeated.
    Unreached,
    /// It may have been acted upon.
    Lost(Problem),
    /// The upstream of the room was given up while the request waited.
    GivenUp,
    /// The client's own doing.
    Client(Problem),
}

impl Exchange {
    pub(crate) async fn answer(mut self: Box<Self>) -> Response<AnswerBody> {
        let table = Arc::clone(&self.table);
        let mut answered = self.exchange(&table).await;
        if answered.is_err()
            && let Some(newer) = self.table_for_retry()
        {
            answered = Box::pin(self.exchange(&newer)).await;
        }
        let Self { route, attached, finish, .. } = *self;
        let response = match answered {
            Ok(Answered { response, from }) => {
                let silence = table.routes[route].body_idle_timeout;
                response.map(|()| AnswerBody::upstream(from, silence, attached))
            }
            Err(problem) => refused(&problem, attached),
        };
        finish.finish(&table, response)
    }

    /// The table in force, if a failed request can follow its room away from a lost upstream.
    fn table_for_retry(&self) -> Option<Arc<RoutingTable>> {
        let is_given_up =
            self.attached.upstream.as_ref().is_some_and(|opened| *opened.load.given_up.borrow());
        let table = (is_given_up && self.asked.room.is_some() && self.is_repeatable())
            .then(|| self.finish.core.table())?;
        (table.routes.get(self.route)?.name == self.table.routes[self.route].name).then_some(table)
    }

    async fn exchange(&mut self, table: &RoutingTable) -> Result<Answered, Problem> {
        let route = &table.routes[self.route];
        let core = Rc::clone(&self.finish.core);
        let mut fixed = match (self.asked.room, &self.asked.affinity) {
            (Some(room), _) => Some(Box::pin(self.upstream_of_room(table, route, room)).await?),
            (None, Some(affinity)) => Box::pin(affinity.upstream(&core, table, route)).await,
            (None, None) => None,
        };
        core.retries.deposit(table.limits.retry_percent, self.began);
        let mut tried: Vec<UpstreamName> = Vec::new();
        // Finding the room's place is not the upstream's time.
        let mut asked_at = if fixed.is_some() { Instant::now() } else { self.began };
        while tried.len() < ATTEMPTS_MAX {
            let next = if let Some(fixed) = fixed.take() {
                fixed
            } else if self.asked.room.is_some() {
                // A room is in one place: another upstream would be another room.
                return Err(Problem::RoomUnavailable);
            } else {
                let none = if tried.is_empty() { Problem::NoUpstream } else { Problem::Unreachable };
                let ip = self.finish.context.group.authority.as_ref().map(|authority| authority.ip());
                choose(table, route, ip, &self.asked.address, &tried, &core.turns).ok_or(none)?
            };
            self.attached.upstream = Some(next.load.open(false));
            if let Some(logged) =
                self.attached.counting.as_mut().and_then(|counting| counting.logged.as_mut())
            {
                logged.0.upstream = Some(next.name.clone());
            }
            let attempt = if self.asked.room.is_some() {
                Box::pin(self.attempt_in_room(route, next, asked_at)).await
            } else {
                self.attempt(route, next, asked_at).await
            };
            match attempt {
                Ok(answered) => match self.take(route, next, answered, asked_at)? {
                    Taken::Answered(mut answered) => {
                        if let Some(affinity) = &self.asked.affinity {
                            affinity.set_cookie(
                                &core,
                                (table, route),
                                self.asked.room,
                                next,
                                &mut answered.response,
                            );
                            self.attached.sid = affinity.recorder(&core, next);
                        }
                        return Ok(answered);
                    }
                    Taken::RoomMoved(room) => {
                        fixed = Some(Box::pin(self.upstream_of_room(table, route, room)).await?);
                    }
                },
                Err(Failed::Unreached) => {
                    core.failed(next, &table.health);
                    if !core.retries.withdraw(Instant::now()) {
                        metrics::counter!("twinsite_proxy_retries_refused_total").increment(1);
                        return Err(Problem::Unreachable);
                    }
                    metrics::counter!("twinsite_proxy_retries_total").increment(1);
                }
                Err(Failed::Lost(problem)) => {
                    core.failed(next, &table.health);
                    return Err(problem);
                }
                Err(Failed::GivenUp) => return Err(Problem::RoomUnavailable),
                Err(Failed::Client(problem)) => return Err(problem),
            }
            tried.push(next.name.clone());
            asked_at = Instant::now();
        }
        Err(Problem::Unreachable)
    }

    /// Where the room lives; a new one, or one whose place is no use any more, is given a place.
    async fn upstream_of_room<'a>(
        &self,
        table: &'a RoutingTable,
        route: &'a Route,
        room: RoomKey,
    ) -> Result<&'a Upstream, Problem> {
        let ip = self.finish.context.group.authority.as_ref().map(|authority| authority.ip());
        RoomLookup { core: &self.finish.core, ip, table, route, room }.upstream().await
    }

    /// An attempt that ends when the room's upstream is given up. The client would otherwise wait while its room is elsewhere.
    async fn attempt_in_room(
        &mut self,
        route: &Route,
        upstream: &Upstream,
        asked_at: Instant,
    ) -> Result<Answered, Failed> {
        let attempt = async {
            let answered = self.attempt(route, upstream, asked_at).await;
            let is_unreachable =
                matches!(answered, Err(Failed::Unreached | Failed::Lost(Problem::Unreachable)));
            if is_unreachable && self.is_repeatable() && !upstream.load.is_lost() {
                self.finish.core.suspect(upstream);
                sleep_until(asked_at + VERDICT_WAIT).await;
            }
            answered
        };
        let mut given_up = upstream.load.given_up.subscribe();
        tokio::select! {
            biased;
            answered = attempt => answered,
            _ = given_up.wait_for(|given_up| *given_up && upstream.load.is_lost()) => Err(Failed::GivenUp),
        }
    }

    /// One upstream: on a kept connection if there is one, and once more on a new one if the kept one was closed.
    async fn attempt(
        &mut self,
        route: &Route,
        upstream: &Upstream,
        asked_at: Instant,
    ) -> Result<Answered, Failed> {
        let core = Rc::clone(&self.finish.core);
        let pool = &core.pool;
        let mut fresh = self.asked.client.is_some();
        loop {
            let connection = if fresh {
                let purpose = if self.asked.client.is_some() { Purpose::Upgrade } else { Purpose::Requests };
                Box::pin(pool.fresh(&upstream.target, purpose, route.connect_timeout)).await
            } else {
                pool.connection(&upstream.target, route.connect_timeout, asked_at).await
            };
            let Connection { sender, reused } = match connection {
                Ok(connection) => connection,
                Err(error) => {
                    tracing::debug!(upstream = %upstream.name, %error, "not connected");
                    return Err(Failed::Unreached);
                }
            };
            // Nor is a connection that had to be made.
            let asked_at = if reused { asked_at } else { Instant::now() };
            let answered = match sender {
                Sender::Http1(connection) => self.ask(connection, route, upstream, asked_at).await,
                Sender::Http2(shared) => Box::pin(self.ask_by_http2(shared, route)).await,
            };
            let error = match answered {
                Ok(answered) => return Ok(answered),
                Err(error) => error,
            };
            match error {
                Unanswered::Unsent(body) => {
                    self.asked.body = body;
                    if !reused {
                        return Err(Failed::Unreached);
                    }
                }
                // Its upstream may have closed a kept connection at the same moment.
                Unanswered::Lost(_) if reused && self.is_repeatable() => {}
                Unanswered::Body(error) => return Err(Failed::Client(fault_of_body(&error))),
                Unanswered::Unfinished => return Err(Failed::Client(Problem::Unfinished)),
                Unanswered::Late(_) => return Err(Failed::Lost(Problem::Late)),
                error @ (Unanswered::Lost(_) | Unanswered::Malformed(_)) => {
                    tracing::debug!(upstream = %upstream.name, %error, "no answer");
                    pool.failed(&upstream.target);
                    // The kernel accepts connections for a dying process, and then resets them. An orderly close is not
                    // retried, because a request that crashes its upstream would crash the next one too.
                    let is_reset = matches!(&error, Unanswered::Lost(error)
                        if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe));
                    let may_retry = is_reset && self.is_repeatable() && self.asked.room.is_none();
                    return Err(if may_retry {
                        Failed::Unreached
                    } else {
                        Failed::Lost(Problem::Unreachable)
                    });
                }
            }
            fresh = true;
        }
    }

    /// Whether doing it twice is doing it once (RFC 9110 section 9.2.2), and nothing of it was consumed.
    fn is_repeatable(&self) -> bool {
        self.asked.method.is_idempotent() && !self.asked.has_body
    }

    async fn ask(
        &mut self,
        mut connection: Box<Http1>,
        route: &Route,
        upstream: &Upstream,
        asked_at: Instant,
    ) -> Result<Answered, Unanswered> {
        let body = self.asked.body.take();
        let Asked { method, target, headers, .. } = &self.asked;
        let head = http1::Asked { method, target, headers };
        let response = connection.ask(&head, body, asked_at, route.response_timeout).await?;
        let max = self.table.limits.idle_per_upstream_max;
        let returning = self.finish.core.pool.returning(Arc::clone(&upstream.target), max);
        Ok(Answered { response, from: From::Http1(Some((connection, returning))) })
    }

    async fn ask_by_http2(&mut self, shared: Shared, route: &Route) -> Result<Answered, Unanswered> {
        let Shared { mut sender, stream } = shared;
        let request = self.for_http2();
        let upload = request.body().upload();
        let unanswered = Upload::unanswered(&upload, route.response_timeout);
        let sent = tokio::select! {
            biased;
            sent = sender.try_send_request(request) => sent,
            () = unanswered => return Err(Unanswered::Late(route.response_timeout)),
        };
        let mut error = match sent {
            Ok(response) => {
                let (mut head, body) = response.into_parts();
                headers::prepare_answer(&mut head.headers, false);
                return Ok(Answered {
                    response: Response::from_parts(head, ()),
                    from: From::Http2(body, stream),
                });
            }
            Err(error) => error,
        };
        if let Some(unsent) = error.take_message() {
            return Err(Unanswered::Unsent(self.asked.has_body.then(|| unsent.into_body())));
        }
        // A fault of the client's body comes back as a reset of the stream.
        if upload.is_at_fault() {
            return Err(Unanswered::Unfinished);
        }
        Err(Unanswered::Lost(io::Error::other(error.into_error())))
    }

    /// With its host in `:authority`, and nothing about a connection (RFC 9113 sections 8.2.2 and 8.3.1).
    fn for_http2(&mut self) -> Request<RequestBody> {
        let mut request = Request::new(self.asked.body.take().unwrap_or_else(RequestBody::none));
        *request.method_mut() = self.asked.method.clone();
        *request.version_mut() = Version::HTTP_2;
        let mut headers = self.asked.headers.to_map();
        headers::strip_hop_by_hop(&mut headers);
        let host = headers.remove(header::HOST);
        let authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let mut parts = Parts::default();
        parts.scheme = Some(Scheme::HTTP);
        // Nobody's host is nobody's upstream's: HTTP/2 cannot leave it out.
        parts.authority = Some(authority.unwrap_or_else(|| Authority::from_static("localhost")));
        parts.path_and_query = Some(self.asked.target.clone());
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
        *request.headers_mut() = headers;
        request
    }

    /// Takes an upstream's answer, and starts the tunnel if it is one.
    ///
    /// A handshake may take so long that its room has moved meanwhile: nobody shall be where the others are not, not
    /// even for the moment after which the tunnel would be ended, so the handshake is made anew where the room is.
    fn take(
        &mut self,
        route: &Route,
        upstream: &Upstream,
        answered: Answered,
        asked_at: Instant,
    ) -> Result<Taken, Problem> {
        let Finish { core, context, .. } = &self.finish;
        upstream.load.strikes.answered();
        let (status, duration) = (answered.response.status(), asked_at.elapsed());
        let counts = Counts { status: status.as_u16(), duration, bytes_in: 0, bytes_out: 0 };
        upstream.tally.count(core.number, counts);
        if status != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(Taken::Answered(answered));
        }
        let Answered { mut response, from } = answered;
        let agreed = response.headers().get(header::UPGRADE);
        let is_agreed = agreed.is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let (From::Http1(Some((connection, _))), true) = (from, is_agreed) else {
            return Err(Problem::BadAnswer);
        };
        let client = self.asked.client.take().ok_or(Problem::BadAnswer)?;
        // Noted before the look, so that no move falls between the two.
        let tunnel = Tunnel::new(core, context, upstream, self.asked.room, route.tunnel_idle_timeout);
        if let Some(room) = self.asked.room
            && !self.asked.has_body
            && core.rooms.remembered(room).is_some_and(|place| place != upstream.name)
        {
            self.asked.client = Some(client);
            return Ok(Taken::RoomMoved(room));
        }
        tokio::task::spawn_local(tunnel.run(client, connection.into_parts()));
        headers::prepare_answer(response.headers_mut(), true);
        Ok(Taken::Answered(Answered { response, from: From::Http1(None) }))
    }
}

/// Why the client's own body ended the request.
const fn fault_of_body(error: &BodyError) -> Problem {
    match error {
        BodyError::TooLarge(_) => Problem::TooLarge,
        BodyError::Silent(_) | BodyError::Broken(_) => Problem::Unfinished,
    }
}
