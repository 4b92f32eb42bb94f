//! Counts the requests that wait too long for a response head, and those that their clients
//! abandon.

use super::{Exchange, UpstreamRequest};
use crate::balance::room_name::parameter;
use crate::observe::outcomes::{ABANDONED_AFTER, Outcome};
use crate::route::table::{Route, Upstream, stretched};
use std::time::Duration;
use tokio::time::Instant;

/// Counts its request as abandoned if it is dropped before the exchange has ended.
pub(super) struct AbandonGuard<'a> {
    pub(super) exchange: &'a mut Exchange,
    pub(super) has_ended: bool,
}

impl Drop for AbandonGuard<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.exchange.record_abandoned();
        }
    }
}

impl Exchange {
    /// Returns how long the request has been waiting for the upstream. A slow upload does not
    /// count.
    pub(super) fn waited(&self, since: Instant, now: Instant) -> Duration {
        let upload = self
            .guards
            .accounting
            .as_ref()
            .and_then(|accounting| accounting.upload.as_ref());
        now.saturating_duration_since(
            upload.map_or(since, |upload| upload.awaits_upstream_since(since)),
        )
    }

    /// Counts the request when its limit passes, because the response may never come. The request
    /// continues.
    #[cold]
    pub(super) fn record_overdue(&self, route: &Route, upstream: &Upstream) {
        if let Some(rule) = &route.failure_rule
            && rule.latency.is_some()
        {
            self.record_failure(upstream);
            self.finish.record(Outcome::Late);
        } else if !self.request.is_long_poll() {
            self.finish.record(Outcome::Unanswered);
        }
    }

    /// Counts a failure towards the ejection of the upstream, once for each attempt.
    pub(super) fn record_failure(&self, upstream: &Upstream) {
        if !self.has_failed.replace(true) {
            self.finish.core.failed(upstream, &self.table.health);
        }
    }

    #[cold]
    fn record_abandoned(&self) {
        let group = &self.finish.context.group;
        let is_closed_here = group.is_leaving() || !group.holds();
        let limit = stretched(
            ABANDONED_AFTER,
            self.table.routes[self.route].response_timeout,
        );
        if !is_closed_here
            && self.waited(self.began, Instant::now()) >= limit
            && !self.request.is_long_poll()
        {
            self.finish.record(Outcome::Unanswered);
        }
    }
}

impl UpstreamRequest {
    /// Whether the request asks the upstream to wait for an event: Socket.IO's polls, event
    /// streams, and common parameters.
    fn is_long_poll(&self) -> bool {
        let has = |name| parameter(self.target.query().unwrap_or_default(), name).is_some();
        let wants_events = self.headers.accepts("text/event-stream");
        let is_socket_io = has("EIO") && has("sid") && !self.has_body && self.upgrade.is_none();
        is_socket_io || wants_events || ["timeout", "wait", "watch"].into_iter().any(has)
    }
}
