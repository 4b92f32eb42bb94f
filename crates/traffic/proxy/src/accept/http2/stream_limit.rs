//! Limits HTTP/2 requests per node. One connection may carry many, and each may need an upstream
//! connection.

use crate::accept::fair_share::{ClientKey, SharePermit};
use crate::observe::guards::Guard;
use crate::route::client_address::Origin;
use crate::runtime::context::{Context, Core};
use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

/// Returns the permit for a request, or else sends the refusal.
///
/// The permit counts the request against the node's limit until it is dropped.
pub(super) fn admit(
    core: &Core,
    context: &Context,
    headers: &HeaderMap,
    reply: &mut SendResponse<Bytes>,
) -> Option<SharePermit> {
    // Permits are shared fairly among clients. Behind a trusted proxy, the client is the one that
    // the forwarding headers name.
    let permit = core.admission.stream(|| {
        let trusted = &core.table().limits.trusted_proxies;
        ClientKey::of(
            Origin::of(
                context.client.ip(),
                context.port,
                context.scheme,
                headers,
                trusted,
            )
            .client,
        )
    });

    // A node that has lost its lease on the floating IP must not send even a refusal.
    let must_send_refusal = permit.is_none() && context.group.holds();
    if must_send_refusal {
        Guard::NodeFull.record(Some(context.client.ip()));
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        response
            .headers_mut()
            .insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        core.count(response.status());
        drop(reply.send_response(response, true)); // fails only if the client has left
    }
    permit
}
