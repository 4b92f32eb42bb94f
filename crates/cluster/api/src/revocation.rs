//! Ends the calls of a caller whose certificate is withdrawn, or whose node is removed.

use crate::admission::CallPermit;
use crate::caller::{CallerCheck, ForwardedCaller};
use crate::error::ApiError;
use futures_util::StreamExt;
use futures_util::stream::unfold;
use http::HeaderMap;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use rustls_pki_types::CertificateDer;
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;
use tonic::{Request, Status};
use twinsite_model::Principal;

/// Interval of the checks while a call is idle. A watch sends more often, so it needs none of them.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The certificate behind a call, for checks while the call lasts.
pub struct CallerAccess {
    check: CallerCheck,
    certificates: Arc<Vec<CertificateDer<'static>>>,
    /// The result of the check at the start of the call.
    pub(crate) holder: Result<Principal, ApiError>,
}

impl CallerAccess {
    /// Identifies the sender of a request, or the original caller of a forwarded one.
    pub(crate) fn of<T>(check: &CallerCheck, request: &Request<T>) -> Self {
        let mut certificates = request.peer_certs().unwrap_or_default();
        let mut holder = check(&certificates);
        if matches!(holder, Ok(Principal::Node(_)))
            && let Some(forwarded) = ForwardedCaller::read(request.metadata())
        {
            certificates = Arc::new(vec![forwarded.certificate]);
            holder = check(&certificates);
        }

        Self {
            check: Arc::clone(check),
            certificates,
            holder,
        }
    }

    pub(crate) fn certificate(&self) -> &[u8] {
        self.certificates
            .first()
            .map_or(&[][..], |certificate| certificate)
    }

    /// Fails if the caller has lost its access since the call began.
    pub fn verify(&self) -> Result<(), ApiError> {
        match (self.check)(&self.certificates) {
            // Health and reflection accept a certificate without a role, so only a new error
            // counts.
            Err(error) if self.holder.as_ref().err() != Some(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the result of `work`, unless the caller loses its access first.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = T>) -> Result<T, ApiError> {
        let mut work = std::pin::pin!(work);
        loop {
            let result = tokio::time::timeout(IDLE_CHECK_INTERVAL, &mut work).await;
            self.verify()?;
            if let Ok(result) = result {
                return Ok(result);
            }
        }
    }

    /// Returns a gRPC stream that ends with an error when the caller loses its access. It holds the
    /// call's permit.
    pub(crate) fn guard(self, body: Body, permit: CallPermit) -> Body {
        if body.is_end_stream() {
            return body;
        }

        Body::new(StreamBody::new(
            unfold(Some((self, body, permit)), |open| async move {
                let (access, mut body, permit) = open?;
                match access.during(body.frame()).await {
                    Ok(frame) => Some((frame?, Some((access, body, permit)))),
                    Err(error) => {
                        let mut trailers = HeaderMap::new();
                        let written = Status::from(error).add_header(&mut trailers);
                        Some((written.map(|()| Frame::trailers(trailers)), None))
                    }
                }
            })
            .fuse(),
        ))
    }
}
