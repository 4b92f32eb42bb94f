//! A cluster's own certificate authority (CA). Nodes, operators and their programs authenticate
//! each other only by its certificates. The CA key can issue any identity, so it must not be stored
//! on a cluster host.
//!
//! Every certificate names its subject in a URI (`twinsite_model::Principal`). It also has the DNS
//! name under which every node of the cluster is verified, regardless of its address.

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
    SerialNumber,
};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};
use time::OffsetDateTime;
use twinsite_model::{ClusterName, NodeId, PersonName, Principal, Role};

/// Validity of the CA certificate, chosen to outlast the cluster.
const AUTHORITY_DAYS: u32 = 3_650;
/// Validity of issued certificates: two and a quarter years, so that a renewal every two years is
/// never late.
const HOLDER_DAYS: u32 = 825;
const DAY: Duration = Duration::from_hours(24);

/// Error in creating a certificate.
#[derive(Debug, thiserror::Error)]
#[error("cannot create a certificate: {0}")]
pub struct IssuanceError(#[from] rcgen::Error);

pub struct CertificateAuthority {
    cluster: ClusterName,
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its key, in PEM.
pub struct IssuedCertificate {
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// A private key that stays on its host, and the signing request for it.
pub struct KeyRequest {
    /// The private key, in PEM.
    pub key: String,
    /// The request (RFC 2986), in PEM.
    pub request: String,
}

impl KeyRequest {
    /// Generates a key and its signing request.
    pub fn new() -> Result<Self, IssuanceError> {
        let key = new_key()?;
        let request = CertificateParams::default()
            .serialize_request(&key)?
            .pem()?;
        Ok(Self {
            key: key.serialize_pem(),
            request,
        })
    }
}

impl CertificateAuthority {
    /// Creates a CA with a new P-384 key. That key lasts as long as the cluster, so it is stronger
    /// than the others.
    pub fn new(cluster: &ClusterName) -> Result<Self, IssuanceError> {
        Self::self_signed(
            cluster,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?,
        )
    }

    fn self_signed(cluster: &ClusterName, key: KeyPair) -> Result<Self, IssuanceError> {
        let mut params = params_valid_for(AUTHORITY_DAYS);
        params.serial_number = Some(new_serial()?);
        params
            .distinguished_name
            .push(DnType::CommonName, format!("twinsite {cluster}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let pem = params.self_signed(&key)?.pem();
        Ok(Self {
            cluster: cluster.clone(),
            pem,
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads a CA from its certificate and key, in PEM.
    pub fn from_pem(
        cluster: &ClusterName,
        certificate: &str,
        key: &str,
    ) -> Result<Self, IssuanceError> {
        let issuer = Issuer::from_ca_cert_pem(certificate, KeyPair::from_pem(key)?)?;
        Ok(Self {
            cluster: cluster.clone(),
            pem: certificate.to_owned(),
            issuer,
        })
    }

    /// Returns this CA with a new certificate. Name and key stay the same, so that each accepts the
    /// certificates that the other signed.
    pub fn renewed(&self) -> Result<Self, IssuanceError> {
        let key = KeyPair::from_pem(&self.key_pem())?;
        Self::self_signed(&self.cluster, key)
    }

    /// Returns the CA certificate, in PEM.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the CA's private key, in PEM.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate and key for a node with these addresses.
    pub fn node(
        &self,
        node: NodeId,
        addresses: &[IpAddr],
    ) -> Result<IssuedCertificate, IssuanceError> {
        self.identity(&Principal::Node(node), addresses)
    }

    /// Issues a certificate and key for a person or a person's program.
    pub fn person(
        &self,
        role: Role,
        name: &PersonName,
    ) -> Result<IssuedCertificate, IssuanceError> {
        self.identity(&Principal::Person(role, name.clone()), &[])
    }

    fn identity(
        &self,
        holder: &Principal,
        addresses: &[IpAddr],
    ) -> Result<IssuedCertificate, IssuanceError> {
        let key = new_key()?;
        Ok(IssuedCertificate {
            certificate: self.certify(&key, holder, addresses)?,
            key: key.serialize_pem(),
        })
    }

    /// Issues a certificate from a signing request. Uses only the request's public key; the request
    /// proves possession of the private key.
    pub fn sign(
        &self,
        request: &str,
        holder: &Principal,
        addresses: &[IpAddr],
    ) -> Result<String, IssuanceError> {
        let request = CertificateSigningRequestParams::from_pem(request)?;
        self.certify(&request.public_key, holder, addresses)
    }

    fn certify(
        &self,
        key: &impl PublicKeyData,
        holder: &Principal,
        addresses: &[IpAddr],
    ) -> Result<String, IssuanceError> {
        let mut params = params_valid_for(HOLDER_DAYS);
        // Two certificates of one key must differ, so that one of them can be withdrawn.
        params.serial_number = Some(new_serial()?);
        params
            .distinguished_name
            .push(DnType::CommonName, format!("{} {holder}", self.cluster));
        params.subject_alt_names = vec![
            SanType::URI(holder.uri(&self.cluster).try_into()?),
            SanType::DnsName(format!("{}.twinsite.internal", self.cluster).try_into()?),
        ];

        params
            .subject_alt_names
            .extend(addresses.iter().copied().map(SanType::IpAddress));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match holder {
            Principal::Node(_) => {
                vec![
                    ExtendedKeyUsagePurpose::ServerAuth,
                    ExtendedKeyUsagePurpose::ClientAuth,
                ]
            }
            Principal::Person(..) => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }

    /// Issues a server certificate and key for a host name, for drills.
    pub fn server(&self, host: &str) -> Result<IssuedCertificate, IssuanceError> {
        let key = new_key()?;
        let mut params = CertificateParams::new([host.to_owned()])?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(IssuedCertificate {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        })
    }
}

/// Returns a random 16-byte serial number (RFC 5280). It is positive and never begins with a zero,
/// so its length is fixed.
fn new_serial() -> Result<SerialNumber, IssuanceError> {
    let mut bytes = [0; 16];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| rcgen::Error::RingUnspecified)?;
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

/// Returns parameters valid for `days` days. Validity starts yesterday to tolerate clock skew.
fn params_valid_for(days: u32) -> CertificateParams {
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    params.not_before = OffsetDateTime::from(now - DAY);
    params.not_after = OffsetDateTime::from(now + DAY * days);
    params
}

/// Generates a P-256 key for a node, a person or a server. rcgen's default, P-384, makes each
/// handshake several times as expensive.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::RootCertStore;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier;
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
    use std::sync::Arc;

    /// Whether a client of the cluster accepts the certificate as a node's server certificate.
    fn is_verified(authority: &CertificateAuthority, certificate: &str, name: &str) -> bool {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap())
            .unwrap();

        let provider = Arc::new(twinsite_connector::crypto_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .unwrap();
        let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
        let name = ServerName::try_from(name.to_owned()).unwrap();
        verifier
            .verify_server_cert(&certificate, &[], &name, &[], UnixTime::now())
            .is_ok()
    }

    #[test]
    fn a_new_authority_has_a_p384_key_and_nodes_have_p256_keys() {
        let authority = CertificateAuthority::new(&"meet".parse().unwrap()).unwrap();
        let algorithm = |pem: &str| KeyPair::from_pem(pem).unwrap().algorithm();
        assert_eq!(
            algorithm(&authority.key_pem()),
            &rcgen::PKCS_ECDSA_P384_SHA384
        );
        assert_eq!(
            algorithm(&authority.node(NodeId(1), &[]).unwrap().key),
            &rcgen::PKCS_ECDSA_P256_SHA256
        );
    }

    #[test]
    fn a_stored_p256_authority_still_issues_signs_and_renews() {
        let meet = ClusterName::new("meet").unwrap();
        let former = CertificateAuthority::self_signed(&meet, new_key().unwrap()).unwrap();
        let loaded =
            CertificateAuthority::from_pem(&meet, former.pem(), &former.key_pem()).unwrap();
        let renewed = loaded.renewed().unwrap();
        assert_eq!(renewed.key_pem(), former.key_pem());

        for signing in [&loaded, &renewed] {
            let request = KeyRequest::new().unwrap().request;
            let joined = signing
                .sign(&request, &Principal::Node(NodeId(4)), &[])
                .unwrap();
            for certificate in [joined, signing.node(NodeId(2), &[]).unwrap().certificate] {
                for accepting in [&former, &renewed] {
                    assert!(is_verified(
                        accepting,
                        &certificate,
                        "meet.twinsite.internal"
                    ));
                }
            }
        }
    }

    #[test]
    fn a_reloaded_authority_issues_valid_certificates() {
        let meet = ClusterName::new("meet").unwrap();
        let first = CertificateAuthority::new(&meet).unwrap();
        let kept = CertificateAuthority::from_pem(&meet, first.pem(), &first.key_pem()).unwrap();
        let at = ["10.1.0.2".parse().unwrap()];
        for authority in [&first, &kept] {
            let identity = authority.node(NodeId(2), &at).unwrap();
            for name in ["meet.twinsite.internal", "10.1.0.2"] {
                assert!(is_verified(&first, &identity.certificate, name), "{name}");
            }
            assert!(!is_verified(
                &first,
                &identity.certificate,
                "other.twinsite.internal"
            ));
        }

        let other = CertificateAuthority::new(&meet)
            .unwrap()
            .node(NodeId(2), &at)
            .unwrap();
        assert!(!is_verified(
            &first,
            &other.certificate,
            "meet.twinsite.internal"
        ));

        let ada = first
            .person(Role::Admin, &PersonName::new("ada").unwrap())
            .unwrap();
        assert!(
            !is_verified(&first, &ada.certificate, "meet.twinsite.internal"),
            "a person is no server"
        );
    }

    #[test]
    fn a_renewed_authority_and_the_former_one_accept_the_same_certificates() {
        let meet = ClusterName::new("meet").unwrap();
        let former = CertificateAuthority::new(&meet).unwrap();
        let renewed = former.renewed().unwrap();
        assert_ne!(former.pem(), renewed.pem());

        for signing in [&former, &renewed] {
            let node = signing.node(NodeId(2), &[]).unwrap();
            for accepting in [&former, &renewed] {
                assert!(is_verified(
                    accepting,
                    &node.certificate,
                    "meet.twinsite.internal"
                ));
            }
        }
    }

    #[test]
    fn a_key_is_certified_without_leaving_its_host() {
        let meet = ClusterName::new("meet").unwrap();
        let authority = CertificateAuthority::new(&meet).unwrap();
        let made = KeyRequest::new().unwrap();
        assert!(!made.request.contains("PRIVATE"));

        let certificate = authority
            .sign(&made.request, &Principal::Node(NodeId(2)), &[])
            .unwrap();
        assert!(is_verified(
            &authority,
            &certificate,
            "meet.twinsite.internal"
        ));

        let key = KeyPair::from_pem(&made.key).unwrap();
        let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
        assert!(
            certificate
                .windows(32)
                .any(|part| key.subject_public_key_info().ends_with(part))
        );
        assert!(
            authority
                .sign("nonsense", &Principal::Node(NodeId(2)), &[])
                .is_err()
        );
    }
}
