//! Translates an HTTP/JSON request to a gRPC call.

use super::JsonCall;
use crate::descriptors::{is_read, method};
use crate::error::{ApiError, ErrorReason};
use crate::raw::RawCall;
use crate::request_body;
use bytes::{BufMut, Bytes};
use http::header::{CONTENT_TYPE, TE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version};
use prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor};
use serde_json::{Map, Value};
use tonic::body::Body;

/// Maximum length of the part of an error message that repeats the request, in characters.
const QUOTE_MAX: usize = 300;

impl JsonCall {
    /// Reads a request: a `POST` with a JSON body, or a `GET` of a read-only method with fields in
    /// the query.
    pub async fn read(request: Request<Body>) -> Result<Self, ApiError> {
        let (head, mut body) = request.into_parts();
        let body = request_body::read(&head, &mut body, |_| Ok(())).await?;
        Self::parse(head, body)
    }

    pub(crate) fn parse(mut head: Parts, body: Bytes) -> Result<Self, ApiError> {
        let path = head.uri.path().to_owned();
        let method = method(&path).ok_or_else(|| {
            let problem =
                "there is no such method; a path has the form /twinsite.v1.ClusterService/GetState";
            ApiError::new(ErrorReason::UnknownMethod, problem)
        })?;
        let message = if head.method == Method::GET && is_read(&path) {
            from_query(&method.input(), head.uri.query().unwrap_or_default())?
        } else if head.method != Method::POST || !is_json(&head.headers) {
            // A page of another origin cannot send this content type, even from a browser with a
            // client certificate.
            return Err(invalid(
                "send a POST with `Content-Type: application/json`, as `curl --json` does",
            ));
        } else if head.uri.query().is_some() {
            return Err(invalid(
                "a POST has its fields in the body; remove the query",
            ));
        } else {
            from_body(&method.input(), &body)?
        };

        let mut frame = vec![0]; // not compressed
        frame.put_u32(u32::try_from(message.encoded_len()).map_err(invalid)?);
        frame.extend(message.encode_to_vec());
        head.method = Method::POST;
        head.version = Version::HTTP_2;
        head.uri = Uri::from(PathAndQuery::try_from(path).map_err(invalid)?);
        head.headers = [(CONTENT_TYPE, "application/grpc"), (TE, "trailers")]
            .into_iter()
            .map(|(name, value)| (name, HeaderValue::from_static(value)))
            .collect();
        Ok(Self {
            method,
            call: RawCall::new(head, frame.into()),
        })
    }
}

fn is_json(headers: &HeaderMap) -> bool {
    let media_type = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok()?.split(';').next());
    media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case("application/json"))
}

fn invalid(problem: impl std::fmt::Display) -> ApiError {
    let problem: String = problem.to_string().chars().take(QUOTE_MAX).collect();
    ApiError::new(
        ErrorReason::InvalidArgument,
        twinsite_diagnostics::one_line(&problem),
    )
}

/// Parses a body. An empty body is the empty message, and a byte order mark is ignored.
fn from_body(input: &MessageDescriptor, body: &[u8]) -> Result<DynamicMessage, ApiError> {
    let body = twinsite_diagnostics::without_byte_order_mark(body).trim_ascii_end();
    let mut json = serde_json::Deserializer::from_slice(if body.is_empty() { b"{}" } else { body });
    let message = DynamicMessage::deserialize(input.clone(), &mut json);
    let whole = message.and_then(|message| json.end().map(|()| message));
    whole.map_err(|error| invalid(format!("the request is no valid {}: {error}", input.name())))
}

/// Parses a query. A repeated field is given several times.
fn from_query(input: &MessageDescriptor, query: &str) -> Result<DynamicMessage, ApiError> {
    let mut fields = Map::new();
    for (name, text) in form_urlencoded::parse(query.as_bytes()) {
        let field = input
            .get_field_by_name(&name)
            .or_else(|| input.get_field_by_json_name(&name));
        let value = match (
            field.as_ref().map(prost_reflect::FieldDescriptor::kind),
            text.parse(),
        ) {
            (Some(Kind::Bool), Ok(flag)) => Value::Bool(flag),
            _ => Value::String(text.into_owned()),
        };

        let is_list = field.is_some_and(|field| field.is_list());
        match fields.entry(name).or_insert_with(|| {
            if is_list {
                Value::Array(Vec::new())
            } else {
                Value::Null
            }
        }) {
            Value::Array(values) => values.push(value),
            single => *single = value,
        }
    }
    from_body(input, Value::Object(fields).to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;
    use http_body_util::Full;

    const PAUSE: &str = "/twinsite.v1.MaintenanceService/Pause";
    const WATCH: &str = "/twinsite.v1.ClusterService/Watch";

    fn input(path: &str) -> MessageDescriptor {
        method(path).unwrap().input()
    }

    async fn error(method: Method, uri: &str, content_type: &str, body: &'static str) -> ApiError {
        let request = Request::builder()
            .method(method)
            .uri(uri)
            .header(CONTENT_TYPE, content_type);
        JsonCall::read(request.body(Body::new(Full::from(body))).unwrap())
            .await
            .err()
            .unwrap()
    }

    #[test]
    fn a_query_sets_numbers_enums_and_lists() {
        let query = "from_revision=7&kinds=paused&kinds=resumed&consistency=CONSISTENCY_LOCAL";
        let request: v1::WatchRequest = from_query(&input(WATCH), query)
            .unwrap()
            .transcode_to()
            .unwrap();
        assert_eq!(
            (request.from_revision, request.consistency()),
            (7, v1::Consistency::Local)
        );
        assert_eq!(request.kinds, ["paused", "resumed"]);
    }

    #[test]
    fn a_body_may_be_empty_or_saved_on_windows() {
        let read = |body: &str| {
            from_body(&input(PAUSE), body.as_bytes())
                .unwrap()
                .transcode_to::<v1::PauseRequest>()
        };
        assert_eq!(read("").unwrap(), v1::PauseRequest::default());
        assert_eq!(
            read("\u{feff}{\"durationMs\": \"5\"}\r\n")
                .unwrap()
                .duration_ms,
            Some(5)
        );
    }

    #[tokio::test]
    async fn a_change_needs_a_post_with_valid_json() {
        for (method, uri, content_type, body, wanted) in [
            (Method::GET, PAUSE, "application/json", "", "send a POST"),
            (Method::POST, PAUSE, "text/plain", "{}", "send a POST"),
            (
                Method::POST,
                &format!("{PAUSE}?dry_run=true"),
                "application/json",
                "{}",
                "remove the query",
            ),
            (
                Method::POST,
                PAUSE,
                "application/json",
                r#"{"dryrun": true}"#,
                "dryrun",
            ),
            (
                Method::POST,
                PAUSE,
                "application/json",
                "{} {}",
                "line 1 column 4",
            ),
            (
                Method::POST,
                "/grpc.health.v1.Health/Check",
                "application/json",
                "{}",
                "no such method",
            ),
        ] {
            let error = error(method, uri, content_type, body).await;
            assert!(error.message.contains(wanted), "{uri} {body}: {error}");
        }
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        #[test]
        fn fuzz_query_and_body(bytes in twinsite_fuzz::mutated(vec![
            b"from_revision=7&kinds=paused&kinds=a%20b".to_vec(),
            br#"{"mutation": {"request_id": "a", "expected_upstream_revisions": {"m": 1}}, "duration_ms": 5}"#.to_vec(),
        ])) {
            let query = from_query(&input(WATCH), &String::from_utf8_lossy(&bytes));
            for error in [query, from_body(&input(PAUSE), &bytes)].into_iter().filter_map(Result::err) {
                proptest::prop_assert!(!error.message.contains('\n'));
            }
        }
    }
}
