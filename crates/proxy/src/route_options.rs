//! The rare settings for the exchange with an upstream, and their state for one request.

use crate::edits::Values;
use crate::match_input::MatchInput;
use crate::table::Route;
use crate::upstream_headers::UpstreamHeaders;
use http::{HeaderMap, HeaderValue, StatusCode};
use std::time::Duration;
use twinsite_model::spec::{RouteSpec, StatusPattern};

/// The responses that count as failures of their upstream.
#[derive(Debug)]
pub(crate) struct FailureRule {
    statuses: Vec<StatusPattern>,
    pub(crate) latency: Option<Duration>,
}

impl FailureRule {
    pub(crate) fn of(spec: &RouteSpec) -> Option<Self> {
        let (statuses, latency) = (spec.eject_status.clone(), spec.eject_latency.map(|latency| latency.0));
        (!statuses.is_empty() || latency.is_some()).then_some(Self { statuses, latency })
    }

    pub(crate) fn matches(&self, status: StatusCode, waited: Duration) -> bool {
        self.statuses.iter().any(|pattern| pattern.matches(status.as_u16()))
            || self.latency.is_some_and(|max| waited > max)
    }
}

/// The parts of a request that the choice of an upstream needs or changes.
pub(crate) struct UpstreamChoice {
    /// The text to hash in place of the client's address.
    pub(crate) hash_key: Option<HeaderValue>,
    /// The values of the request's header edits, if one of them names the upstream.
    values: Option<Values>,
    /// The headers before those edits, from the first attempt on.
    unedited: Option<HeaderMap>,
}

impl UpstreamChoice {
    /// Returns `None` for a route that uses neither `hash_key` nor `{upstream}`.
    pub(crate) fn of(route: &Route, facts: &MatchInput<'_>) -> Option<Box<Self>> {
        let [request, response] = [&route.request_edits, &route.response_edits]
            .map(|edits| edits.as_ref().filter(|edits| edits.names_upstream));
        (route.hash_key.is_some() || request.is_some() || response.is_some()).then(|| {
            let hash_key = route.hash_key.as_ref().and_then(|key| facts.header_value(key));
            Box::new(Self { hash_key, values: request.map(|edits| edits.values(facts)), unedited: None })
        })
    }

    /// Applies the request's header edits for an attempt at this upstream, if they had to wait for it.
    pub(crate) fn edit_headers(&mut self, route: &Route, address: &str, headers: &mut UpstreamHeaders) {
        let (Some(edits), Some(values)) = (&route.request_edits, &mut self.values) else { return };
        let mut edited = self.unedited.get_or_insert_with(|| headers.to_map()).clone();
        values.set_upstream(address);
        edits.apply(values.clone(), &mut edited);
        *headers = UpstreamHeaders::Edited(edited);
    }
}
