//! The rare settings for the exchange with an upstream, and their state for one request.

use super::edits::Values;
use super::match_input::MatchInput;
use super::table::Route;
use crate::exchange::upstream_headers::UpstreamHeaders;
use http::{HeaderMap, HeaderValue};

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
    pub(crate) fn of(route: &Route, input: &MatchInput<'_>) -> Option<Box<Self>> {
        let [request, response] = [&route.request_edits, &route.response_edits]
            .map(|edits| edits.as_ref().filter(|edits| edits.names_upstream));
        if route.hash_key.is_none() && request.is_none() && response.is_none() {
            return None;
        }

        Some(Box::new(Self {
            hash_key: route
                .hash_key
                .as_ref()
                .and_then(|key| input.header_value(key)),
            values: request.map(|edits| edits.values(input)),
            unedited: None,
        }))
    }

    /// Applies the request's header edits for an attempt at this upstream, if they had to wait for
    /// it.
    pub(crate) fn edit_headers(
        &mut self,
        route: &Route,
        address: &str,
        headers: &mut UpstreamHeaders,
    ) {
        let (Some(edits), Some(values)) = (&route.request_edits, &mut self.values) else {
            return;
        };
        let mut edited = self
            .unedited
            .get_or_insert_with(|| headers.to_map())
            .clone();
        values.set_upstream(address);
        edits.apply(values.clone(), &mut edited);
        *headers = UpstreamHeaders::Edited(edited);
    }
}
