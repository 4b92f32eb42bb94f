//! The `[acme]` section: certificates that the cluster orders and renews itself (RFC 8555).

use super::{ClusterSpec, HumanDuration, Scheme};
use crate::acme::HostNames;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Directory URL of the default certificate authority.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Domains for which no public authority issues certificates (RFC 6761, RFC 6762, RFC 8375).
const PRIVATE_DOMAINS: [&str; 4] = [".localhost", ".local", ".internal", ".home.arpa"];

/// Automatic HTTPS: the cluster orders certificates from an ACME certificate authority, and renews them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AcmeSpec {
    /// Directory URL of the certificate authority; Let's Encrypt by default.
    pub directory: String,
    /// Whether you accept the terms of service of the authority, and of its fallback. It must be true.
    pub accept_terms: bool,
    /// Email addresses at which the authority can contact you. They are sent when the account is created. Let's Encrypt sends no expiry mail.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub contact: Vec<String>,
    /// Type of the private keys. A change applies from the next renewal on.
    pub key_type: KeyType,
    /// The authority's certificate profile, such as `shortlived` for certificates of six days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// Challenge types, tried in turn. Default: `dns-01` if `dns` is set, or else `http-01` and `tls-alpn-01`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub challenges: Vec<ChallengeKind>,
    /// The DNS provider for `dns-01`. Its credentials or its program are in `node.toml`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsProviderKind>,
    /// Minimum wait after a new DNS record. The issuer then waits up to five more minutes while a name server of the zone lacks the record.
    pub dns_delay: HumanDuration,
    /// Delay after the first failed order. It doubles with each further failure, up to 64 times this value.
    pub retry_delay: HumanDuration,
    /// Path of a PEM file with the CA certificates of the authorities' HTTPS, on every node. Default: the host's trust store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// External account binding, if the authority requires it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_account: Option<ExternalAccountSpec>,
    /// A second authority. The two take turns after two failed orders each.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<AuthoritySpec>,
    /// The certificates. Default: one for each public host name of the routes.
    #[serde(rename = "certificate", skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<AcmeCertificateSpec>,
}

/// An ACME certificate authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthoritySpec {
    /// Directory URL of the authority.
    pub directory: String,
    /// The authority's certificate profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// External account binding, if the authority requires it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_account: Option<ExternalAccountSpec>,
}

/// Credentials that bind the ACME account to a customer account at the authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalAccountSpec {
    /// The key identifier from the authority.
    #[schemars(extend("x-secret" = "value"))]
    pub key_id: String,
    /// Path of a file with the HMAC key in base64url, on every serving node.
    pub key_file: PathBuf,
}

/// A certificate that the cluster orders.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcmeCertificateSpec {
    /// Host names of the certificate. A wildcard (`*.example.org`) needs `dns`.
    pub hosts: Vec<String>,
}

/// Type of a certificate's private key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum KeyType {
    /// ECDSA with the curve P-256.
    #[default]
    P256,
    /// ECDSA with the curve P-384.
    P384,
    /// RSA with 2048 bits.
    Rsa2048,
    /// RSA with 4096 bits.
    Rsa4096,
}

/// The way in which the cluster proves its control of a host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ChallengeKind {
    /// An HTTP request to port 80.
    #[serde(rename = "http-01")]
    Http,
    /// A TLS handshake at port 443.
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn,
    /// A TXT record.
    #[serde(rename = "dns-01")]
    Dns,
}

impl ChallengeKind {
    /// Returns the name in the ACME protocol.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http-01",
            Self::TlsAlpn => "tls-alpn-01",
            Self::Dns => "dns-01",
        }
    }
}

/// The service that publishes the TXT records of `dns-01`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DnsProviderKind {
    /// OVH's DNS API, with the credentials of `[provider.ovh]`.
    Ovh,
    /// The program of `[provider.dns]`.
    Exec,
    /// Cloudflare's API, with the token of `[provider.cloudflare]`.
    Cloudflare,
    /// Hetzner's Cloud API, with the token of `[provider.hetzner-cloud]`.
    HetznerCloud,
    /// Signed updates to the name server of `[provider.rfc2136]`.
    Rfc2136,
}

impl DnsProviderKind {
    /// Returns the table below `[provider]` in `node.toml` that has its credentials.
    pub const fn table(self) -> &'static str {
        match self {
            Self::Ovh => "ovh",
            Self::Exec => "dns",
            Self::Cloudflare => "cloudflare",
            Self::HetznerCloud => "hetzner-cloud",
            Self::Rfc2136 => "rfc2136",
        }
    }
}

impl Default for AcmeSpec {
    fn default() -> Self {
        Self {
            directory: LETS_ENCRYPT.to_owned(),
            accept_terms: false,
            contact: Vec::new(),
            key_type: KeyType::default(),
            profile: None,
            challenges: Vec::new(),
            dns: None,
            dns_delay: HumanDuration(Duration::from_mins(1)),
            // Five orders fit into the first hour. Let's Encrypt allows five failed validations an
            // hour.
            retry_delay: HumanDuration(Duration::from_mins(2)),
            ca_file: None,
            external_account: None,
            fallback: None,
            certificates: Vec::new(),
        }
    }
}

impl AcmeSpec {
    /// Returns the authorities, the preferred one first.
    pub fn authorities(&self) -> Vec<AuthoritySpec> {
        let preferred = AuthoritySpec {
            directory: self.directory.clone(),
            profile: self.profile.clone(),
            external_account: self.external_account.clone(),
        };
        std::iter::once(preferred)
            .chain(self.fallback.clone())
            .collect()
    }

    /// Returns the challenge types for a certificate. The list is never empty.
    pub fn challenges_for(&self, hosts: &HostNames) -> &[ChallengeKind] {
        if hosts.has_wildcard() || (self.challenges.is_empty() && self.dns.is_some()) {
            &[ChallengeKind::Dns]
        } else if self.challenges.is_empty() {
            &[ChallengeKind::Http, ChallengeKind::TlsAlpn]
        } else {
            &self.challenges
        }
    }
}

/// Whether a public authority can issue a certificate for this host name or wildcard.
pub fn is_public_host(host: &str) -> bool {
    let name = host.strip_prefix("*.").unwrap_or(host).to_ascii_lowercase();
    name.contains('.')
        && super::validate::is_host_name(&name)
        && !name.contains('_')
        && name.parse::<IpAddr>().is_err()
        && !PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
}

impl ClusterSpec {
    /// Returns the certificates that the cluster orders. By default each host name has its own, so
    /// that a wrong DNS record affects no other name.
    pub fn acme_certificates(&self) -> BTreeSet<HostNames> {
        let Some(acme) = &self.acme else {
            return BTreeSet::new();
        };
        if !acme.certificates.is_empty() {
            return acme
                .certificates
                .iter()
                .map(|certificate| HostNames::new(&certificate.hosts))
                .collect();
        }

        let can_order =
            |host: &&String| is_public_host(host) && (acme.dns.is_some() || !host.starts_with('*'));
        self.https_hosts()
            .filter(can_order)
            .map(|host| HostNames::new([host]))
            .collect()
    }

    /// Returns the host names of all routes for which the nodes need a certificate.
    pub fn https_hosts(&self) -> impl Iterator<Item = &String> {
        let routes = self
            .routes
            .iter()
            .filter(|route| route.matches.scheme != Some(Scheme::Http));
        let terminated = self
            .tcp_routes
            .iter()
            .filter(|route| route.tls == Some(super::TlsMode::Terminate));
        routes
            .flat_map(|route| &route.hosts)
            .chain(terminated.flat_map(|route| &route.server_names))
    }
}
