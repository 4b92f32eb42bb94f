//! Peer identities in certificates.

use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use twinsite_model::{ClusterName, NodeId};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// A node of a cluster, as named in a certificate's subject alternative names:
/// `twinsite://CLUSTER/node/ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    pub cluster: ClusterName,
    pub node: NodeId,
}

/// Reason why a certificate identifies no node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PeerIdentityError {
    /// The peer presented no certificate.
    #[error("there is no certificate")]
    Missing,
    /// The certificate cannot be parsed.
    #[error("the certificate cannot be read")]
    Unreadable,
    /// The certificate names no node, or more than one.
    #[error("the certificate does not name exactly one node (`twinsite://CLUSTER/node/ID`)")]
    NotOneNode,
}

impl PeerIdentity {
    /// Extracts the identity from a certificate. The caller or TLS must verify that a trusted
    /// authority signed it.
    pub fn from_certificate(certificate: &[u8]) -> Result<Self, PeerIdentityError> {
        let (_, certificate) =
            X509Certificate::from_der(certificate).map_err(|_| PeerIdentityError::Unreadable)?;
        let names = certificate
            .subject_alternative_name()
            .map_err(|_| PeerIdentityError::Unreadable)?;
        let names = names
            .map(|names| names.value.general_names.as_slice())
            .unwrap_or_default();
        let mut nodes = names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) => uri.parse::<Self>().ok(),
            _ => None,
        });

        match (nodes.next(), nodes.next()) {
            (Some(identity), None) => Ok(identity),
            _ => Err(PeerIdentityError::NotOneNode),
        }
    }

    /// Extracts the identity of a TLS peer from the result of `tonic::Request::peer_certs`.
    pub fn from_peer_certs(
        certificates: Option<&[CertificateDer<'_>]>,
    ) -> Result<Self, PeerIdentityError> {
        let own = certificates
            .and_then(<[_]>::first)
            .ok_or(PeerIdentityError::Missing)?;
        Self::from_certificate(own)
    }
}

/// Cache of certificate identities. Parsing a certificate takes longer than handling a heartbeat.
#[derive(Debug, Default)]
pub struct PeerIdentityCache(Mutex<VecDeque<(Vec<u8>, PeerIdentity)>>);

/// Cache capacity, larger than any cluster. The oldest entry is evicted.
const KNOWN_MAX: usize = 32;

impl PeerIdentityCache {
    /// Creates an empty cache.
    pub fn new() -> Self {
        Self::default()
    }

    /// Like [`PeerIdentity::from_peer_certs`].
    pub fn identify(
        &self,
        certificates: Option<&[CertificateDer<'_>]>,
    ) -> Result<PeerIdentity, PeerIdentityError> {
        let own = certificates
            .and_then(<[_]>::first)
            .ok_or(PeerIdentityError::Missing)?;
        let mut known = self.0.lock();
        if let Some((_, identity)) = known.iter().find(|(certificate, _)| **certificate == **own) {
            return Ok(identity.clone());
        }

        let identity = PeerIdentity::from_certificate(own)?;
        known.push_back((own.to_vec(), identity.clone()));
        if known.len() > KNOWN_MAX {
            known.pop_front();
        }
        Ok(identity)
    }
}

impl fmt::Display for PeerIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "twinsite://{}/node/{}", self.cluster, self.node)
    }
}

impl FromStr for PeerIdentity {
    type Err = PeerIdentityError;
    fn from_str(uri: &str) -> Result<Self, PeerIdentityError> {
        let parts = uri
            .strip_prefix("twinsite://")
            .and_then(|rest| rest.split_once("/node/"));
        let (cluster, node) = parts.ok_or(PeerIdentityError::NotOneNode)?;
        let identity = Self {
            cluster: ClusterName::new(cluster).map_err(|_| PeerIdentityError::NotOneNode)?,
            node: NodeId(node.parse().map_err(|_| PeerIdentityError::NotOneNode)?),
        };

        // One spelling only: `+7` and `007` are not node 7.
        if identity.to_string() == uri {
            Ok(identity)
        } else {
            Err(PeerIdentityError::NotOneNode)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_has_one_spelling() {
        let identity: PeerIdentity = "twinsite://demo/node/3".parse().unwrap();
        assert_eq!(
            identity,
            PeerIdentity {
                cluster: ClusterName::new("demo").unwrap(),
                node: NodeId(3)
            }
        );
        assert_eq!(identity.to_string(), "twinsite://demo/node/3");

        for bad in [
            "twinsite://demo/node/+3",
            "twinsite://demo/node/03",
            "twinsite://demo/node/",
            "twinsite://Demo/node/3",
            "twinsite://demo/node/3/",
            "twinsite://demo/operator/eva",
            "http://demo/node/3",
        ] {
            assert!(bad.parse::<PeerIdentity>().is_err(), "{bad}");
        }

        assert_eq!(
            PeerIdentity::from_certificate(b"no"),
            Err(PeerIdentityError::Unreadable)
        );
        assert_eq!(
            PeerIdentity::from_peer_certs(None),
            Err(PeerIdentityError::Missing)
        );
    }

    #[test]
    fn only_valid_certificates_are_cached() {
        let named = |uri: &str| {
            let mut parameters = rcgen::CertificateParams::default();
            parameters.subject_alt_names = vec![rcgen::SanType::URI(uri.try_into().unwrap())];
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            parameters.self_signed(&key).unwrap().der().clone()
        };

        let known = PeerIdentityCache::new();
        let count = || known.0.lock().len();
        for node in 0..KNOWN_MAX + 3 {
            let certificate = [named(&format!("twinsite://demo/node/{node}"))];
            for _ in 0..2 {
                let identity = known.identify(Some(&certificate)).unwrap();
                assert_eq!(identity.node, NodeId(node as u64));
            }
            assert_eq!(count(), (node + 1).min(KNOWN_MAX));
        }

        assert_eq!(known.identify(None), Err(PeerIdentityError::Missing));
        assert_eq!(known.identify(Some(&[])), Err(PeerIdentityError::Missing));
        assert_eq!(
            known.identify(Some(&[b"no".as_slice().into()])),
            Err(PeerIdentityError::Unreadable)
        );
        assert_eq!(
            known.identify(Some(&[named("http://demo")])),
            Err(PeerIdentityError::NotOneNode)
        );
        assert_eq!(count(), KNOWN_MAX);
    }
}
