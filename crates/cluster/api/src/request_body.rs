//! Reads the body of a request within its limits.

use crate::descriptors::method;
use crate::error::{ApiError, ErrorReason};
use crate::request_size::{JsonSize, protobuf_values};
use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http_body::Body as _;
use http_body_util::BodyExt;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::body::Body;

/// Maximum size of a request without a specification, in bytes.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a request with a specification, in bytes. JSON inside JSON needs escapes.
const SPEC_REQUEST_BYTES_MAX: usize = 2 * twinsite_model::spec::SPEC_TEXT_BYTES_MAX;
/// Maximum number of values in a request. The expected revisions of 10,000 upstreams take 30,000.
const VALUES_MAX: usize = 100_000;
/// Estimated memory of one parsed value, in bytes.
const VALUE_BYTES: usize = 64;
/// Length of the flag and the size before a gRPC message.
const GRPC_PREFIX_BYTES: usize = 5;
/// Time allowed for a whole body.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a rejected client may continue to send.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads a body. `reserve` gets the memory that the request needs so far, and may reject it.
pub(crate) async fn read(
    head: &Parts,
    body: &mut Body,
    mut reserve: impl FnMut(usize) -> Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    let limit = if head.uri.path().ends_with("Spec") {
        SPEC_REQUEST_BYTES_MAX
    } else {
        REQUEST_BYTES_MAX
    };
    let mut allow = |bytes| {
        if bytes > limit {
            Err(too_large(limit, "bytes"))
        } else {
            reserve(bytes)
        }
    };
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    allow(announced)?;

    let mut bytes = Vec::with_capacity(announced);
    let deadline = Instant::now() + READ_TIMEOUT;
    let late = |_| unreadable(&format!("it is incomplete after {READ_TIMEOUT:?}"));
    while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(late)? {
        if let Some(data) = frame
            .map_err(|error| unreadable(error.message()))?
            .data_ref()
        {
            allow(bytes.len() + data.len())?;
            bytes.extend_from_slice(data);
        }
    }

    let values = count_values(head, &bytes);
    if values > VALUES_MAX {
        return Err(too_large(VALUES_MAX, "values"));
    }
    reserve(bytes.len() + values * VALUE_BYTES)?;
    Ok(bytes.into())
}

fn count_values(head: &Parts, body: &[u8]) -> usize {
    if !is_grpc(&head.headers) {
        return JsonSize::of(body).values;
    }
    let Some(method) = method(head.uri.path()) else {
        return 0;
    };

    // The service also decodes the messages after the first.
    let mut rest = body;
    let mut values = 0;
    while let Some(([_, length @ ..], after)) = rest.split_first_chunk::<GRPC_PREFIX_BYTES>()
        && let Some((message, next)) = after.split_at_checked(u32::from_be_bytes(*length) as usize)
        && values <= VALUES_MAX
    {
        values += 1 + protobuf_values(&method.input(), message, VALUES_MAX);
        rest = next;
    }

    values
}

fn too_large(limit: usize, unit: &str) -> ApiError {
    ApiError::new(
        ErrorReason::InvalidArgument,
        format!("the request has more than {limit} {unit}: send a smaller one"),
    )
}

fn unreadable(why: &str) -> ApiError {
    ApiError::new(
        ErrorReason::Unavailable,
        format!("cannot read the request: {why}; send it again"),
    )
}

/// Drops the rest of a rejected body as it arrives. Many HTTP clients lose the response if they
/// cannot finish sending.
pub(crate) fn discard(mut body: Body) {
    if !body.is_end_stream() {
        tokio::spawn(timeout(DISCARD_TIMEOUT, async move {
            while let Some(Ok(_)) = body.frame().await {}
        }));
    }
}

/// Whether a request is a gRPC call. Any other request reaches only the services of `twinsite.v1`.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;
    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::{Full, StreamBody};
    use prost::Message;

    async fn read_as(kind: &str, mut body: Body) -> Result<Bytes, ApiError> {
        let request = http::Request::post("/twinsite.v1.MaintenanceService/Pause")
            .header("content-type", kind);
        read(&request.body(()).unwrap().into_parts().0, &mut body, |_| {
            Ok(())
        })
        .await
    }

    #[tokio::test]
    async fn an_endless_body_is_rejected() {
        let frames = stream::repeat_with(|| {
            Ok::<_, tonic::Status>(Frame::data(Bytes::from_static(&[0; 999])))
        });
        let read = read_as("application/json", Body::new(StreamBody::new(frames))).await;
        assert_eq!(read, Err(too_large(REQUEST_BYTES_MAX, "bytes")));
    }

    #[tokio::test]
    async fn nested_values_count_towards_the_limit() {
        for (upstreams, expected) in [
            (20_000, None),
            (40_000, Some(too_large(VALUES_MAX, "values"))),
        ] {
            let expected_upstream_revisions = (0..upstreams)
                .map(|number| (format!("u{number}"), 1))
                .collect();
            let mutation = Some(v1::Mutation {
                expected_upstream_revisions,
                ..v1::Mutation::default()
            });

            let message = v1::PauseRequest {
                mutation,
                ..v1::PauseRequest::default()
            }
            .encode_to_vec();
            let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
            assert_eq!(
                read_as("application/grpc", Body::new(Full::<Bytes>::from(frame)))
                    .await
                    .err(),
                expected
            );
        }
    }
}
