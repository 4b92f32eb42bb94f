//! The replicated state of automatic HTTPS: accounts, orders and certificates. Private keys are
//! never part of it.
//!
//! One serving node, the issuer, talks to the certificate authority. It commits each step of an
//! order before the next one, so that another node can continue the same order.

mod host_names;
mod schedule;

pub use host_names::HostNames;
pub use schedule::{OrderPlan, choose_issuer};

use crate::ids::{NodeId, Revision};
use crate::spec::ChallengeKind;
use crate::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// Maximum number of certificates. It is bounded because every snapshot includes their chains.
pub const CERTIFICATES_MAX: usize = 250;
/// Maximum number of host names in one certificate, as at Let's Encrypt.
pub const HOSTS_MAX: usize = 100;
/// Maximum size of a PEM chain, in bytes.
pub const CHAIN_BYTES_MAX: usize = 32 * 1024;
/// Maximum stored length of an error, in characters.
pub const ERROR_LENGTH_MAX: usize = 600;

/// Returns an error in the form in which the state keeps it: one line of limited length.
pub fn stored_error(error: &str) -> String {
    twinsite_diagnostics::one_line(error)
        .chars()
        .take(ERROR_LENGTH_MAX)
        .collect()
}

/// Identifier of a private key: the SHA-256 hash of its public key, in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct KeyId(String);

impl KeyId {
    /// Creates the identifier from a hash.
    pub fn new(hash: &[u8; 32]) -> Self {
        Self(data_encoding::HEXLOWER.encode(hash))
    }

    /// Returns the name of the key's file in a node's key directory.
    pub fn file_name(&self) -> String {
        format!("{}.pem", self.0)
    }
}

impl TryFrom<String> for KeyId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_hash = text.len() == 64
            && text
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if is_hash {
            Ok(Self(text))
        } else {
            Err("a key identifier has 64 hexadecimal digits")
        }
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The state of automatic HTTPS.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcmeState {
    /// The node that orders certificates.
    pub issuer: Option<NodeId>,
    /// The accounts, by the directory URL of their authority.
    pub accounts: BTreeMap<String, AcmeAccount>,
    /// The certificates. One that the specification no longer names stays until it expires.
    pub certificates: BTreeMap<HostNames, Arc<ManagedCertificate>>,
    /// The reason for which the last check of an authority and its account failed, by directory
    /// URL.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub authority_errors: BTreeMap<String, String>,
}

impl AcmeState {
    /// Returns the private keys that every serving node should have.
    pub fn keys(&self) -> BTreeSet<&KeyId> {
        let of_certificates = self.certificates.values().flat_map(|managed| {
            managed
                .issued()
                .map(|issued| &issued.key)
                .chain(managed.order.iter().map(|order| &order.key))
        });
        self.accounts
            .values()
            .map(|account| &account.key)
            .chain(of_certificates)
            .collect()
    }
}

/// An account at a certificate authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcmeAccount {
    pub url: String,
    /// The key that signs the account's requests.
    pub key: KeyId,
    /// Whether a removed or withdrawn node may know the key. The issuer then replaces it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_key_exposed: bool,
}

/// A set of host names with its certificates, its running order and its schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManagedCertificate {
    /// The revision of the last change. An update must name it, so that updates of a stale issuer
    /// are rejected.
    pub revision: Revision,
    /// The newest certificate.
    pub current: Option<IssuedCertificate>,
    /// The certificate before it, for a node that lacks the newest key.
    pub previous: Option<IssuedCertificate>,
    /// Whether no reachable node has the key of `current`.
    pub is_key_lost: bool,
    /// Whether an operator has requested a renewal.
    pub is_requested: bool,
    /// Planned time of the renewal.
    pub renew_at: WallTime,
    /// The authority's suggested renewal window (RFC 9773), in which `renew_at` lies.
    pub window: Option<[WallTime; 2]>,
    /// The running order.
    pub order: Option<AcmeOrder>,
    /// The failures since the last certificate.
    pub failure: Option<OrderFailure>,
    /// The end of each authority's `Retry-After`, by directory URL.
    pub rate_limits: BTreeMap<String, WallTime>,
    /// Times of the most recent issuances, the newest last.
    pub issuances: Vec<WallTime>,
}

impl ManagedCertificate {
    /// Returns the certificates, the newest first.
    pub fn issued(&self) -> impl Iterator<Item = &IssuedCertificate> {
        self.current.iter().chain(&self.previous)
    }

    /// Describes the next step in a few words.
    pub fn status(&self) -> String {
        match (&self.failure, &self.order) {
            (Some(failure), _) => format!("attempt {} failed", failure.count),
            (None, Some(order)) => match order.challenges.first() {
                Some(challenge) => format!("validating by {}", challenge.kind.as_str()),
                None => "ordering".to_owned(),
            },
            (None, None) if self.is_key_lost => "its key is lost; a new order is due".to_owned(),
            (None, None) if self.is_requested || self.current.is_none() => {
                "an order is due".to_owned()
            }
            (None, None) => format!("renewal at {}", self.renew_at),
        }
    }

    /// Whether every serving node should be able to present a valid certificate.
    pub fn is_available(&self, now: WallTime) -> bool {
        !self.is_key_lost
            && self
                .current
                .as_ref()
                .is_some_and(|current| now < current.expires)
    }
}

/// A certificate without its private key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IssuedCertificate {
    /// The PEM chain.
    pub chain: String,
    /// The private key.
    pub key: KeyId,
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// Start of validity.
    pub begins: WallTime,
    /// End of validity.
    pub expires: WallTime,
    /// Directory URL of the authority; `None` for an imported certificate.
    pub authority: Option<String>,
}

/// An order at a certificate authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcmeOrder {
    /// Directory URL of the authority.
    pub authority: String,
    /// The order's URL. While it is `None`, the request for the order may or may not have been
    /// sent.
    pub url: Option<String>,
    /// The key of the future certificate.
    pub key: KeyId,
    /// The responses to the authority's challenges.
    pub challenges: Vec<ChallengeResponse>,
}

/// The response to one challenge. It is public: it proves control only for the account that it
/// names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChallengeResponse {
    /// The challenge type.
    pub kind: ChallengeKind,
    /// The host name, without a wildcard label.
    pub host: String,
    pub token: String,
    /// The token with the account's thumbprint (RFC 8555 section 8.1).
    pub key_authorization: String,
}

/// Consecutive failures to get a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderFailure {
    pub count: u32,
    /// The last error, with its remedy.
    pub error: String,
    /// Time of the last failure.
    pub at: WallTime,
    /// Earliest time of the next attempt.
    pub retry_at: WallTime,
    /// The issuer, if the cause may be local to it, such as its network or its credentials.
    pub node: Option<NodeId>,
}

/// A change to [`AcmeState`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub enum AcmeCommand {
    /// Appoints the node that orders certificates.
    AppointIssuer { node: NodeId },
    /// Records or removes an account.
    SetAccount {
        /// The proposer, which must be the issuer.
        issuer: NodeId,
        /// Directory URL of the authority.
        authority: String,
        /// The account; `None` if the authority no longer accepts it.
        account: Option<AcmeAccount>,
    },
    /// Replaces the record of a certificate, if it is still at the revision that the new record
    /// names.
    Update {
        /// The proposer, which must be the issuer.
        issuer: NodeId,
        hosts: HostNames,
        record: Arc<ManagedCertificate>,
    },
    /// Requests a renewal now, regardless of the schedule.
    Renew { certificates: BTreeSet<HostNames> },
    /// Installs a certificate from another source. The cluster renews it like its own.
    Import {
        hosts: HostNames,
        certificate: Arc<IssuedCertificate>,
    },
    /// Records the result of a check of an authority and its account.
    SetAuthorityError {
        /// The proposer, which must be the issuer.
        issuer: NodeId,
        /// Directory URL of the authority.
        authority: String,
        /// The error, with its remedy; `None` if the check passed.
        error: Option<String>,
    },
}
