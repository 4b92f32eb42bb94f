//! Completes a response: headers, compression, counters and the access log.
//!
//! A response is counted three times: by `set_status` for its route's statistics, by `Core::count`
//! for the node's metrics, and by `record` for the alarm about failing clients.

use super::body::{ResponseBody, ResponseGuards};
use super::caching;
use super::compress::EncodingPreference;
use super::direct_response::RequestError;
use super::error_page::StandsForError;
use crate::exchange::headers;
use crate::observe::outcomes::{Outcome, OutcomeKey};
use crate::route::edits::Values;
use crate::route::table::{DirectResponse, Route, RoutingTable};
use crate::runtime::context::{Context, Core};
use http::{HeaderMap, HeaderValue, Response, StatusCode, Version, header};
use http_body::Body;
use std::rc::Rc;

/// Builds the plain-text response for an error.
pub(crate) fn error_response(
    problem: &RequestError,
    context: &Context,
    mut guards: ResponseGuards,
) -> Response<Box<ResponseBody>> {
    problem.record(context.client.ip());
    guards.log_error(problem);
    problem
        .answer()
        .map(|bytes| ResponseBody::own(bytes, guards))
}

/// The final processing of every response before it is sent.
pub(crate) struct ResponseFinalizer {
    pub(crate) core: Rc<Core>,
    pub(crate) context: Rc<Context>,
    pub(crate) version: Version,
    /// Whether the client requested the trace headers.
    pub(crate) is_traced: bool,
    /// Whether the proxy has added the affinity cookie.
    pub(crate) sets_affinity: bool,
    /// The index of the route, and the evaluated values for its response header edits.
    pub(crate) edits: Option<(usize, Values)>,
    /// Set by the router if the route compresses its responses.
    pub(crate) encoding_preference: Option<EncodingPreference>,
    /// `None` if the outcome of the request does not count.
    pub(crate) outcome_key: Option<OutcomeKey>,
}

impl ResponseFinalizer {
    pub(crate) fn new(core: &Rc<Core>, context: &Rc<Context>, version: Version) -> Self {
        let core = Rc::clone(core);
        let context = Rc::clone(context);
        Self {
            core,
            context,
            version,
            is_traced: false,
            sets_affinity: false,
            edits: None,
            encoding_preference: None,
            outcome_key: None,
        }
    }

    /// Counts an outcome of this request.
    pub(crate) fn record(&self, outcome: Outcome) {
        if let Some(key) = self.outcome_key {
            self.core.outcomes.record(key, outcome);
        }
    }

    /// Counts a response, applies the route's edits and compression, and adds this node's headers.
    ///
    /// `table` must be the table that routed the request, because `edits` has an index into it.
    pub(crate) fn finish(
        self,
        table: &RoutingTable,
        mut response: Response<Box<ResponseBody>>,
    ) -> Response<Box<ResponseBody>> {
        let status = response.status();
        response.body_mut().set_status(status);
        if !response.body().has_arrived() && is_event_stream(response.headers()) {
            // An event stream may never end, so a drain does not wait for it.
            response.body_mut().mark_event_stream();
        }
        self.record(Outcome::of_status(status));

        // An upgrade has no body, and its connection lives on as a tunnel. It gets no edits, no
        // compression and no `Connection: close`.
        let is_upgrade = status == StatusCode::SWITCHING_PROTOCOLS;
        if !is_upgrade {
            // After this head, the response can no longer ask the client to reconnect. The
            // connection's task must know that, to shut the connection down itself after a move.
            self.context.timeouts.begin_response();
            let route = self
                .edits
                .map(|(index, values)| (&table.routes[index], values));
            let is_error_page = response.extensions().get::<StandsForError>().is_some();
            if status.as_u16() >= 400 || is_error_page {
                edit_error(route, &mut response);
            } else {
                edit(route, response.headers_mut());
            }

            // A shared cache would give the affinity cookie to all its clients. So a response with
            // `public` or `s-maxage` in `Cache-Control` loses that cookie. The edits come first,
            // because they may change that header.
            if self.sets_affinity {
                crate::balance::sticky::withhold_if_public(response.headers_mut());
            }

            if let Some(preference) = self.encoding_preference {
                // An encoder needs large buffers, so a client near its memory limit gets none.
                let preference = if self.context.timeouts.memory.has_room() {
                    preference
                } else {
                    preference.declined()
                };
                response = compressed(response, preference);
            }
        }

        self.core.count(status);

        set_connection_header(
            &self.core,
            &self.context,
            self.version,
            is_upgrade,
            &mut response,
        );

        // The trace headers show which node has answered. At a floating IP they add the lease's
        // token, which changes with each change of owner.
        if self.is_traced {
            response
                .headers_mut()
                .insert(headers::NODE, self.core.name_header.clone());
            if let Some(lease) = &self.context.group.lease
                && let Ok(token) = HeaderValue::try_from(lease.token().to_string())
            {
                response.headers_mut().insert(headers::TOKEN, token);
            }
        }

        response
    }
}

fn is_event_stream(headers: &HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

#[inline]
fn edit(route: Option<(&Route, Values)>, headers: &mut HeaderMap) {
    if let Some((route, values)) = route
        && let Some(edits) = &route.response_edits
    {
        edits.apply(values, headers);
    }
}

/// Applies a route's edits to an error. Only its author may give it a lifetime: an upstream, or a
/// route that responds with this status.
#[cold]
fn edit_error(route: Option<(&Route, Values)>, response: &mut Response<Box<ResponseBody>>) {
    let direct = route
        .as_ref()
        .and_then(|(it, _)| it.direct_response.as_ref());
    let is_content =
        matches!(direct, Some(DirectResponse::Respond(it)) if response.status() == it.status);
    let is_from_upstream = response.body().is_from_upstream();

    let headers = response.headers_mut();
    let before = caching::lifetime(headers);
    edit(route, headers);

    let has_own_lifetime = is_from_upstream && caching::lifetime(headers) == before;
    if !is_content && !has_own_lifetime {
        caching::forbid(headers);
    }
}

fn compressed(
    response: Response<Box<ResponseBody>>,
    preference: EncodingPreference,
) -> Response<Box<ResponseBody>> {
    let (mut head, body) = response.into_parts();
    let body = match preference.apply(&mut head, body.size_hint().exact()) {
        Ok(Some(encoder)) => body.with_encoder(encoder),
        Ok(None) => body,
        Err(error) => {
            tracing::warn!(%error, "cannot compress an answer; sending it uncompressed");
            body
        }
    };
    Response::from_parts(head, body)
}

/// Asks an HTTP/1 client to reconnect if its group is leaving, or the node is nearly full.
#[inline]
fn set_connection_header(
    core: &Core,
    context: &Context,
    version: Version,
    is_upgrade: bool,
    response: &mut Response<Box<ResponseBody>>,
) {
    if version == Version::HTTP_2 {
        // HTTP/2 signals closing at the connection level.
        response.headers_mut().remove(header::CONNECTION);
        return;
    }

    // The close moves the client to the address's next owner, or makes room for another client.
    let must_close = context.group.is_leaving() || core.admission.is_nearly_full();
    if must_close && !is_upgrade {
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
}
