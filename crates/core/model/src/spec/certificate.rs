//! Server certificates that the proxy presents to clients.

use crate::ids::CertificateName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// A certificate that each serving node keeps in local files. The cluster does not replicate their contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificateSpec {
    /// The certificate's name.
    pub name: CertificateName,
    /// Path of the PEM chain on every node: the certificate, followed by its intermediates.
    pub chain: PathBuf,
    /// Path of the PEM private key on every node.
    pub key: PathBuf,
}
