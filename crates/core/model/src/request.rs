//! Safeguards of a change that a caller requests: its idempotency key, and the revisions that it
//! expects.

pub(crate) mod move_request;

use crate::ids::{FloatingIpName, Revision, UpstreamName};
use std::fmt;
use std::sync::Arc;

/// The caller's idempotency key for a change, so that a retry is recognised. See
/// `docs/reference/api.md`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    key: Arc<str>,
    /// Digest of the call that used the key. Formats before 12
    /// have none.
    pub digest: Option<CallDigest>,
}

impl RequestId {
    /// The longest accepted id, in bytes.
    pub const LENGTH_MAX: usize = 64;

    /// Wraps an id of 1 to 64 bytes; `None` if it is empty or too long.
    pub fn new(id: impl Into<String>) -> Option<Self> {
        let id = id.into();
        (!id.is_empty() && id.len() <= Self::LENGTH_MAX).then(|| Self {
            key: id.into(),
            digest: None,
        })
    }

    /// Binds the id to one call.
    #[must_use]
    pub fn with_digest(self, digest: Option<CallDigest>) -> Self {
        Self { digest, ..self }
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.key
    }
}

/// Hash of a call's caller, method and content. It distinguishes a retry from another call with the
/// same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallDigest(pub [u8; 16]);

impl CallDigest {
    /// Hashes a call.
    pub fn of(caller: &str, method: &str, content: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for part in [caller.as_bytes(), method.as_bytes(), content] {
            hasher
                .update(&(part.len() as u64).to_be_bytes())
                .update(part);
        }
        let mut digest = [0; 16];
        hasher.finalize_xof().fill(&mut digest);
        Self(digest)
    }
}

/// A part of the state that has its own revision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StateObject {
    Spec,
    /// A floating IP: its settings, its owner and its moves.
    FloatingIp(FloatingIpName),
    /// An upstream: its settings, its verdict, its drain and its announced address.
    Upstream(UpstreamName),
}

impl fmt::Display for StateObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spec => f.write_str("the specification"),
            Self::FloatingIp(name) => write!(f, "floating IP `{name}`"),
            Self::Upstream(name) => write!(f, "upstream `{name}`"),
        }
    }
}

/// A condition of a change: an object is still at the revision that the caller read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Precondition {
    pub object: StateObject,
    /// Its expected revision.
    pub revision: Revision,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_separates_its_parts() {
        assert_eq!(
            CallDigest::of("ada", "Pause", b"x"),
            CallDigest::of("ada", "Pause", b"x")
        );
        assert_ne!(
            CallDigest::of("ada", "Pause", b"x"),
            CallDigest::of("adaP", "ause", b"x")
        );
    }
}
