//! Why a peer refuses a call, as a kind for programs and as a message for people.

use strum::{EnumString, IntoStaticStr};
use tonic::Status;

/// The metadata key of a gRPC status that has the kind.
const KIND: &str = "twinsite-refusal";

/// The refusals that have a remedy of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumString, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum RefusalKind {
    /// The peer knows the caller with another data directory.
    AnotherDisk,
    CertificateWithdrawn,
    NodeRemoved,
    NodeUnknown,
}

impl RefusalKind {
    /// Adds this kind to a status.
    pub fn mark(self, mut status: Status) -> Status {
        let name = tonic::metadata::MetadataValue::from_static(self.into());
        status.metadata_mut().insert(KIND, name);
        status
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PeerRefusal {
    pub kind: Option<RefusalKind>,
    pub message: String,
}

impl From<&Status> for PeerRefusal {
    fn from(status: &Status) -> Self {
        let name = status.metadata().get(KIND);
        Self {
            kind: name.and_then(|name| name.to_str().ok()?.parse().ok()),
            message: status.message().to_owned(),
        }
    }
}
