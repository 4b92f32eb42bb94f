//! Limits the open calls of a node, and the memory that their requests take.
//!
//! Each certificate has its own share, so that a stolen one cannot block the call that withdraws
//! it.

use crate::error::{ApiError, ErrorReason};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum open calls of one certificate. It is twice the limit of watchers.
const CALLS_MAX: usize = 4_000;
/// Maximum memory for the requests of one certificate, in bytes.
const CALLER_BYTES_MAX: usize = 32 << 20;
/// Maximum memory for all requests, in bytes.
const NODE_BYTES_MAX: usize = 128 << 20;
/// Memory that each call may take beyond these limits, so that large requests never block ordinary
/// ones.
const FREE_BYTES: usize = 4 << 10;

#[derive(Default)]
struct Usage {
    calls: usize,
    bytes: usize,
}

/// The usage of each certificate that has an open call.
#[derive(Clone, Default)]
pub(crate) struct CallLimiter(Arc<Mutex<HashMap<Vec<u8>, Usage>>>);

impl CallLimiter {
    fn usage(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Usage>> {
        self.0.lock()
    }

    pub(crate) fn admit(&self, certificate: &[u8]) -> Result<CallPermit, ApiError> {
        let mut usage = self.usage();
        let own = usage.entry(certificate.to_vec()).or_default();
        if own.calls >= CALLS_MAX {
            let problem = format!(
                "this certificate has {CALLS_MAX} open calls at this node: end some, and retry"
            );
            return Err(ApiError::new(ErrorReason::Busy, problem));
        }

        own.calls += 1;
        Ok(CallPermit {
            limiter: self.clone(),
            certificate: certificate.to_vec(),
            bytes: 0,
        })
    }
}

/// One open call and its memory, released on drop.
pub(crate) struct CallPermit {
    limiter: CallLimiter,
    certificate: Vec<u8>,
    bytes: usize,
}

impl CallPermit {
    /// Raises the memory of the call to this size.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), ApiError> {
        let more = bytes.saturating_sub(FREE_BYTES + self.bytes);
        if more == 0 {
            return Ok(());
        }

        let mut usage = self.limiter.usage();
        let all: usize = usage.values().map(|one| one.bytes).sum();
        let own = usage.entry(self.certificate.clone()).or_default();
        for (used, max, whose) in [
            (own.bytes, CALLER_BYTES_MAX, "this certificate"),
            (all, NODE_BYTES_MAX, "all callers"),
        ] {
            if used + more > max {
                let problem = format!(
                    "the open requests of {whose} exceed {} MiB at this node: retry when some \
                     have ended",
                    max >> 20
                );
                return Err(ApiError::new(ErrorReason::Busy, problem));
            }
        }

        own.bytes += more;
        self.bytes += more;
        Ok(())
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let mut usage = self.limiter.usage();
        let Some(own) = usage.get_mut(&self.certificate) else {
            return;
        };
        own.calls -= 1;
        own.bytes -= self.bytes;
        if own.calls == 0 {
            usage.remove(&self.certificate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_never_block_a_small_one() {
        let limiter = CallLimiter::default();
        let call = |caller: u8, bytes| {
            let mut permit = limiter.admit(&[caller]).ok()?;
            permit.grow_to(FREE_BYTES + bytes).ok().map(|()| permit)
        };
        let mut open = Vec::new();
        for caller in 0..4 {
            open.push(call(caller, CALLER_BYTES_MAX).unwrap());
            assert!(call(caller, 1).is_none());
        }
        assert!(call(4, 1).is_none() && call(4, 0).is_some());
        drop(open);
        assert!(limiter.usage().is_empty());
    }

    #[test]
    fn open_calls_are_limited_for_each_certificate() {
        let limiter = CallLimiter::default();
        let _open: Vec<_> = (0..CALLS_MAX)
            .map(|_| limiter.admit(b"a").unwrap())
            .collect();
        assert!(limiter.admit(b"a").is_err() && limiter.admit(b"b").is_ok());
    }
}
