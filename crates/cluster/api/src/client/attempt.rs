//! Records whether an attempt has sent a change. Only then can a missing response hide its effect.

use crate::descriptors::{is_read, method};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use prost_reflect::{DynamicMessage, Value};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;

/// Length of the prefix of a gRPC message.
const PREFIX_BYTES: usize = 5;

/// A channel for one attempt of one call.
#[derive(Clone)]
pub(super) struct AttemptChannel {
    channel: Channel,
    /// Time, path and message of the request. An established connection sets it when it takes the
    /// message.
    sent: Arc<OnceLock<(Instant, String, Bytes)>>,
}

/// A change that a node may have received.
pub(super) struct SentChange {
    pub(super) at: Instant,
    pub(super) request_id: Option<String>,
}

impl AttemptChannel {
    pub(super) fn new(channel: Channel) -> Self {
        Self {
            channel,
            sent: Arc::default(),
        }
    }

    /// Returns the change that was sent. Reads, plans and dry runs are no changes.
    pub(super) fn sent_change(&self) -> Option<SentChange> {
        let (at, path, frame) = self.sent.get()?;
        let request = method(path)
            .and_then(|method| {
                DynamicMessage::decode(method.input(), frame.get(PREFIX_BYTES..)?).ok()
            })
            .map(Value::Message);
        let field = |names: &[&str]| {
            let child = |value: Value, name: &&str| {
                Some(value.as_message()?.get_field_by_name(name)?.into_owned())
            };
            names.iter().try_fold(request.clone()?, child)
        };

        let previews: [&[&str]; 3] = [
            &["dry_run"],
            &["mutation", "dry_run"],
            &["move", "plan_only"],
        ];
        if previews
            .into_iter()
            .any(|names| field(names) == Some(Value::Bool(true)))
        {
            return None;
        }

        let request_id =
            field(&["mutation", "request_id"]).and_then(|id| Some(id.as_str()?.to_owned()));
        Some(SentChange {
            at: *at,
            request_id: request_id.filter(|id| !id.is_empty()),
        })
    }
}

impl Service<Request<Body>> for AttemptChannel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = <Channel as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if is_read(request.uri().path()) {
            return self.channel.call(request);
        }

        let sent = Arc::clone(&self.sent);
        let path = request.uri().path().to_owned();
        self.channel.call(request.map(|body| {
            Body::new(body.map_frame(move |frame| {
                sent.get_or_init(|| {
                    (
                        Instant::now(),
                        path.clone(),
                        frame.data_ref().cloned().unwrap_or_default(),
                    )
                });
                frame
            }))
        }))
    }
}
