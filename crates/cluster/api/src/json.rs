//! The API as HTTP/JSON. The descriptors of the `.proto` files drive the translation, so no method
//! is written twice.
//!
//! A method has its gRPC path. A stream is one JSON object per line.

mod request;

use crate::MESSAGE_BYTES_MAX;
use crate::descriptors::{event, event_kinds, kind_number};
use crate::error::ApiError;
use crate::raw::RawCall;
use crate::v1;
use bytes::Bytes;
use futures_util::StreamExt;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Response, StatusCode};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

/// An HTTP/JSON request, translated to a gRPC call.
pub struct JsonCall {
    method: MethodDescriptor,
    call: RawCall,
}

impl JsonCall {
    /// Returns the gRPC call.
    pub const fn grpc(&self) -> &RawCall {
        &self.call
    }

    /// Translates the response of the gRPC call. An error within a stream becomes its last line.
    pub async fn respond(self, response: Response<Body>) -> Result<Response<Body>, ApiError> {
        let decoder = JsonDecoder(self.method.output());
        let status = response.status();
        let mut lines = Streaming::new_response(
            decoder,
            response.into_body(),
            status,
            None,
            Some(MESSAGE_BYTES_MAX),
        );
        if !self.method.is_server_streaming() {
            let line = lines
                .message()
                .await?
                .ok_or_else(|| Status::internal("the response has no message"))?;
            return Ok(with_headers("application/json", Body::new(Full::new(line))));
        }

        let frames = lines.map(|line| {
            Ok::<_, Status>(Frame::data(
                line.unwrap_or_else(|end| error_line(&end.into())),
            ))
        });
        Ok(with_headers(
            "application/x-ndjson",
            Body::new(StreamBody::new(frames)),
        ))
    }
}

/// Decodes each message of a response to one line of JSON.
struct JsonDecoder(MessageDescriptor);

impl Decoder for JsonDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let message = bytes::Buf::copy_to_bytes(message, bytes::Buf::remaining(message));
        let mut line = to_json(self.0.clone(), &message).map_err(Status::internal)?;
        line.push(b'\n');
        Ok(Some(line.into()))
    }
}

/// Fields keep their names and their defaults, and integers are numbers, because shells handle that
/// form best.
fn to_json(descriptor: MessageDescriptor, encoded: &[u8]) -> Result<Vec<u8>, String> {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(false)
        .stringify_64_bit_integers(false);
    let message = DynamicMessage::decode(descriptor, encoded).map_err(|error| error.to_string())?;
    let mut json = serde_json::Serializer::new(Vec::new());
    message
        .serialize_with_options(&mut json, &options)
        .map_err(|error| error.to_string())?;
    Ok(json.into_inner())
}

/// Returns the kind of an event and its fields, as the HTTP/JSON API shows them.
pub fn event_fields(wire: &v1::Event) -> Option<(String, Value)> {
    let number = kind_number(wire);
    let kind = event_kinds()
        .into_iter()
        .find(|kind| kind.number() == number)?
        .name()
        .to_owned();
    let mut whole: Value =
        serde_json::from_slice(&to_json(event()?, &wire.encode_to_vec()).ok()?).ok()?;
    let fields = whole.get_mut(&kind)?.take();
    Some((kind, fields))
}

pub fn error_json(error: &ApiError) -> Value {
    json!({
        "code": code(error.reason.code()).0,
        "reason": error.reason.as_str(),
        "message": error.message,
        "retry_after_ms": error.retry_after.map(|delay| delay.as_millis()),
        "metadata": error.all_metadata(),
    })
}

fn error_line(error: &ApiError) -> Bytes {
    format!("{}\n", json!({ "error": error_json(error) })).into()
}

pub fn error_response(error: &ApiError) -> Response<Body> {
    let mut response = with_headers("application/json", Body::new(Full::new(error_line(error))));
    *response.status_mut() = code(error.reason.code()).1;
    if let Some(seconds) = error
        .retry_after
        .map(|delay| delay.as_secs())
        .filter(|seconds| *seconds > 0)
    {
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    response
}

/// Returns the name and the HTTP status of a gRPC code, as `google.rpc.Code` defines them.
const fn code(code: Code) -> (&'static str, StatusCode) {
    match code {
        Code::InvalidArgument => ("INVALID_ARGUMENT", StatusCode::BAD_REQUEST),
        Code::FailedPrecondition => ("FAILED_PRECONDITION", StatusCode::BAD_REQUEST),
        Code::OutOfRange => ("OUT_OF_RANGE", StatusCode::BAD_REQUEST),
        Code::PermissionDenied => ("PERMISSION_DENIED", StatusCode::FORBIDDEN),
        Code::NotFound => ("NOT_FOUND", StatusCode::NOT_FOUND),
        Code::Aborted => ("ABORTED", StatusCode::CONFLICT),
        Code::AlreadyExists => ("ALREADY_EXISTS", StatusCode::CONFLICT),
        Code::ResourceExhausted => ("RESOURCE_EXHAUSTED", StatusCode::TOO_MANY_REQUESTS),
        Code::Unavailable => ("UNAVAILABLE", StatusCode::SERVICE_UNAVAILABLE),
        Code::DeadlineExceeded => ("DEADLINE_EXCEEDED", StatusCode::GATEWAY_TIMEOUT),
        _ => ("INTERNAL", StatusCode::INTERNAL_SERVER_ERROR),
    }
}

/// Returns a response that browsers neither cache nor interpret as another type.
pub fn with_headers(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    for (name, value) in [
        (CONTENT_TYPE, content_type),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorReason;

    #[test]
    fn every_reason_has_an_http_status() {
        for reason in ErrorReason::ALL {
            assert_ne!(
                error_response(&ApiError::new(*reason, "why")).status(),
                500,
                "{reason:?}"
            );
        }
    }

    #[test]
    fn an_event_shows_its_fields_with_defaults() {
        let resumed = v1::event::Event::Resumed(v1::Resumed {
            expired: false,
            by: "<ada>".to_owned(),
        });
        let fields = event_fields(&v1::Event {
            event: Some(resumed),
            text: String::new(),
        });
        assert_eq!(
            fields,
            Some((
                "resumed".to_owned(),
                json!({ "expired": false, "by": "<ada>" })
            ))
        );
    }
}
