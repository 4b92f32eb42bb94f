//! The request body that is sent to an upstream, with a size limit, an idle timeout and a minimum
//! rate.

use super::streams::DEFAULT_TIMEOUT;
use crate::accept::client_body::{BodyError, ClientBody};
use crate::respond::direct_response::RequestError;
use crate::runtime::timers::IdleTimeout;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use std::cell::{Cell, OnceCell};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The side that a request in flight is waiting for.
#[derive(Debug, Clone, Copy)]
enum UploadState {
    /// Waiting for more of the body from the client.
    AwaitingClient,
    /// Waiting for the upstream, which has had all available data since this time.
    AwaitingUpstream(Instant),
    /// The body was too large, timed out or failed.
    Fault,
}

/// Shared progress of a request body, for the response timeout and the statistics.
#[derive(Debug, Clone)]
pub(crate) struct Upload(Rc<Progress>);

#[derive(Debug)]
struct Progress {
    state: Cell<UploadState>,
    bytes: Cell<u64>,
    fault: OnceCell<RequestError>,
}

impl Upload {
    /// Returns the error if the request failed because of its own body.
    pub(crate) fn fault(&self) -> Option<RequestError> {
        self.0.fault.get().cloned()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.bytes.get()
    }

    /// Returns the time since which the request has been waiting for the upstream. While it waits
    /// for the client, returns the current time.
    pub(crate) fn awaits_upstream_since(&self, begun: Instant) -> Instant {
        match self.0.state.get() {
            // The upstream's wait cannot start before now. A failed body ends the request anyway.
            UploadState::AwaitingClient | UploadState::Fault => Instant::now(),
            UploadState::AwaitingUpstream(since) => since.max(begun),
        }
    }

    /// Completes once the request has waited `limit` for the upstream. An upload may take longer as
    /// long as it makes progress.
    pub(crate) async fn response_timeout(&self, begun: Instant, limit: Duration) {
        loop {
            let since = self.awaits_upstream_since(begun);
            if since + limit <= Instant::now() {
                return;
            }
            sleep_until(since + limit).await;
        }
    }
}

/// Requires some progress in each period. Only the time spent waiting for the client counts.
#[derive(Debug, Default)]
struct MinimumRate {
    bytes: u32,
    waited_ms: u32,
}

impl MinimumRate {
    const BYTES_MIN: u32 = 1_024;

    fn is_met(&mut self, bytes: u64, waited: Duration, period: Duration) -> bool {
        self.bytes = self
            .bytes
            .saturating_add(bytes.try_into().unwrap_or(u32::MAX));
        self.waited_ms = self
            .waited_ms
            .saturating_add(waited.as_millis().try_into().unwrap_or(u32::MAX));
        if self.bytes >= Self::BYTES_MIN {
            *self = Self::default();
        }
        u128::from(self.waited_ms) < period.as_millis()
    }
}

/// A client's body as it is forwarded to an upstream.
#[derive(Debug)]
pub(crate) struct RequestBody {
    /// `None` after the end of the body.
    client_body: Option<ClientBody>,
    /// Data that was read but not sent.
    unsent: Bytes,
    /// Number of bytes that the size limit `max` still allows.
    left: u64,
    max: u64,
    /// Limits the client's silence, which lasts from the first `poll_expired` until `reset`.
    idle_timeout: IdleTimeout,
    /// `None` for a gRPC stream, which has no minimum rate.
    rate: Option<MinimumRate>,
    upload: Upload,
}

impl RequestBody {
    /// A `max` of zero means no limit.
    pub(crate) fn new(client_body: ClientBody, max: u64, idle_timeout: Duration) -> Self {
        let left = if max == 0 { u64::MAX } else { max };
        Self {
            client_body: Some(client_body),
            left,
            max,
            idle_timeout: IdleTimeout::new(idle_timeout),
            ..Self::none()
        }
    }

    /// Creates an empty body.
    pub(crate) fn none() -> Self {
        let progress = Progress {
            state: Cell::new(UploadState::AwaitingUpstream(Instant::now())),
            bytes: Cell::new(0),
            fault: OnceCell::new(),
        };
        let idle_timeout = IdleTimeout::new(Duration::ZERO);
        Self {
            client_body: None,
            unsent: Bytes::new(),
            left: 0,
            max: 0,
            idle_timeout,
            rate: Some(MinimumRate::default()),
            upload: Upload(Rc::new(progress)),
        }
    }

    /// Lifts the minimum rate, and the default of the idle timeout.
    pub(crate) const fn mark_grpc_stream(&mut self) {
        self.rate = None;
    }

    /// Puts the last data back, so that a retry can send it.
    pub(crate) fn put_back(&mut self, data: Bytes) {
        self.unsent = data;
    }

    pub(crate) fn upload(&self) -> Upload {
        self.upload.clone()
    }

    /// Records which side the request waits for. The response timeout runs only for the upstream.
    fn set_state(&self, state: UploadState) {
        self.upload.0.state.set(state);
    }

    /// Whether the client may pause for any time. A gRPC stream times out only if the operator has
    /// changed the default of the idle timeout.
    fn may_be_quiet(&self) -> bool {
        let is_grpc_stream = self.rate.is_none();
        is_grpc_stream && self.idle_timeout.limit() == DEFAULT_TIMEOUT
    }

    /// Counts a part of `size` bytes that arrived after a wait. Fails if the body is now too slow
    /// or too large.
    #[inline]
    fn count_within_limits(&mut self, size: u64, waited: Duration) -> Result<(), BodyError> {
        self.upload.0.bytes.set(self.upload.bytes() + size);

        // Without a minimum rate, a trickle of bytes could hold an upstream's connection for ever.
        // A long idle timeout lowers that rate, but a short one does not raise it.
        let period = self.idle_timeout.limit().max(DEFAULT_TIMEOUT);
        if !self.is_end_stream()
            && let Some(rate) = &mut self.rate
            && !rate.is_met(size, waited, period)
        {
            return Err(BodyError::Slow);
        }

        let Some(left) = self.left.checked_sub(size) else {
            return Err(BodyError::TooLarge(self.max));
        };
        self.left = left;
        Ok(())
    }

    /// Returns the error, and records it so that `Upload::fault` can blame the client's body.
    fn fail(&self, error: BodyError) -> BodyError {
        self.set_state(UploadState::Fault);
        self.upload.0.fault.get_or_init(|| (&error).into());
        error
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    /// Passes on the client's next frame. Fails if the client is silent or slow, or its body is too
    /// large.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;

        // A failed attempt has put this data back. It was counted when it first arrived.
        if !this.unsent.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut this.unsent)))));
        }
        let Some(client_body) = &mut this.client_body else {
            return Poll::Ready(None);
        };

        // Only the side that causes a wait may time out. Without a frame, the client's idle timeout
        // runs. With one, the upstream's response timeout starts again.
        let Poll::Ready(frame) = Pin::new(client_body).poll_frame(cx) else {
            this.set_state(UploadState::AwaitingClient);
            if this.may_be_quiet() {
                return Poll::Pending;
            }
            ready!(this.idle_timeout.poll_expired(cx));
            return Poll::Ready(Some(Err(
                this.fail(BodyError::Silent(this.idle_timeout.limit()))
            )));
        };

        this.set_state(UploadState::AwaitingUpstream(Instant::now()));

        // The client's silence has ended, and its length counts against the minimum rate.
        let waited = this.idle_timeout.elapsed();
        this.idle_timeout.reset();
        let frame = frame.transpose().map_err(|error| this.fail(error))?;
        let Some(frame) = frame else {
            this.client_body = None;
            return Poll::Ready(None);
        };

        let size = frame.data_ref().map_or(0, |data| data.len() as u64);
        this.count_within_limits(size, waited)
            .map_err(|error| this.fail(error))?;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty()
            && self
                .client_body
                .as_ref()
                .is_none_or(ClientBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let hint = self
            .client_body
            .as_ref()
            .map_or_else(|| SizeHint::with_exact(0), ClientBody::size_hint);
        let exact = hint
            .exact()
            .map(|left| SizeHint::with_exact(left + self.unsent.len() as u64));
        exact.unwrap_or(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trickle_ends_and_a_slow_link_does_not() {
        let parts_passed = |bytes, seconds| {
            let mut rate = MinimumRate::default();
            (0..1_000)
                .take_while(|_| rate.is_met(bytes, Duration::from_secs(seconds), DEFAULT_TIMEOUT))
                .count()
        };
        assert_eq!((parts_passed(1, 30), parts_passed(1, 1)), (1, 59));
        assert_eq!(
            (parts_passed(20, 1), parts_passed(1_400, 59)),
            (1_000, 1_000)
        );
    }
}
