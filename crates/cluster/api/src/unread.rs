//! Limits the memory of responses that their callers have not read.

use crate::error::{ApiError, ErrorReason};
use crate::request_body::is_grpc;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Response;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tonic::Status;
use tonic::body::Body;

/// Unread bytes of one certificate at which it gets no further large response.
const CALLER_BYTES_MAX: usize = 64 << 20;
/// The same limit for all certificates.
const NODE_BYTES_MAX: usize = 256 << 20;
/// Messages up to this size always pass.
const FREE_BYTES: usize = 4 << 10;

/// The unread bytes of each certificate.
#[derive(Clone, Default)]
pub(crate) struct UnreadBytes(Arc<Mutex<HashMap<Arc<[u8]>, usize>>>);

/// Data that counts until the connection has written or discarded it.
struct CountedData {
    data: Bytes,
    all: UnreadBytes,
    certificate: Arc<[u8]>,
}

impl UnreadBytes {
    /// Counts a response. Beyond the limit, a single response becomes an error, and a stream breaks
    /// off.
    pub(crate) async fn limit(
        self,
        certificate: Arc<[u8]>,
        response: Response<Body>,
        is_stream: bool,
    ) -> Result<Response<Body>, Status> {
        let (head, body) = response.into_parts();
        if body.is_end_stream() {
            return Ok(Response::from_parts(head, body));
        }
        if body.size_hint().exact().is_some() && !is_grpc(&head.headers) {
            let data = self.count(&certificate, body.collect().await?.to_bytes())?;
            return Ok(Response::from_parts(head, Body::new(Full::new(data))));
        }

        let frames = BodyStream::new(body).map(move |frame| match frame?.into_data() {
            Ok(data) => Ok::<_, Status>(Frame::data(self.count(&certificate, data)?)),
            Err(trailers) => Ok(trailers),
        });
        let body = if is_stream {
            Body::new(StreamBody::new(frames))
        } else {
            let all: Vec<_> = frames.try_collect().await?;
            Body::new(StreamBody::new(stream::iter(all).map(Ok::<_, Status>)))
        };
        Ok(Response::from_parts(head, body))
    }

    fn count(&self, certificate: &Arc<[u8]>, data: Bytes) -> Result<Bytes, ApiError> {
        if data.len() <= FREE_BYTES {
            return Ok(data);
        }

        let mut all = self.0.lock();
        if all
            .get(certificate)
            .is_some_and(|own| *own >= CALLER_BYTES_MAX)
            || all.values().sum::<usize>() >= NODE_BYTES_MAX
        {
            let problem = "too many responses are unread at this node: read or cancel your open \
                 calls, and retry";
            return Err(ApiError::new(ErrorReason::Busy, problem));
        }

        *all.entry(Arc::clone(certificate)).or_default() += data.len();
        Ok(Bytes::from_owner(CountedData {
            data,
            all: self.clone(),
            certificate: Arc::clone(certificate),
        }))
    }
}

impl AsRef<[u8]> for CountedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for CountedData {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        let Some(own) = all.get_mut(&self.certificate) else {
            return;
        };
        *own -= self.data.len();
        if *own == 0 {
            all.remove(&self.certificate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unread_responses_block_only_the_large_responses_of_their_caller() {
        let unread = UnreadBytes::default();
        let respond = |caller: u8, bytes| {
            let body = Body::new(Full::new(Bytes::from(vec![0; bytes])));
            unread
                .clone()
                .limit([caller].into(), Response::new(body), false)
        };
        let held = respond(1, CALLER_BYTES_MAX).await.unwrap();
        assert_eq!(
            ApiError::from(respond(1, FREE_BYTES + 1).await.unwrap_err()).reason,
            ErrorReason::Busy
        );
        assert!(respond(1, FREE_BYTES).await.is_ok() && respond(2, FREE_BYTES + 1).await.is_ok());
        drop(held);
        assert!(unread.0.lock().is_empty());
    }
}
