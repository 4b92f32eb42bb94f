//! The certificates of a node, chosen by the name that a client asks for (SNI, RFC 6066 section 3).

use super::challenges::{ACME_TLS, Challenges};
use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};
use twinsite_connector::{key_problem, pem_problem};
use twinsite_model::spec::CertificateSpec;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{}: {problem}", path.display())]
    Content { path: PathBuf, problem: String },
    #[error(
        "{} is not the key of {}: name the chain and key of the same certificate",
        key.display(),
        chain.display()
    )]
    Mismatch { chain: PathBuf, key: PathBuf },
}

/// One certificate with its key, as read.
#[derive(Debug, Clone)]
pub(super) struct LoadedCertificate {
    certified: Arc<CertifiedKey>,
    /// The host names of the certificate, in lower case.
    pub(super) hosts: Vec<String>,
    /// Start and end of the validity period, in seconds since 1970.
    pub(super) begins: i64,
    pub(super) expires: i64,
}

impl LoadedCertificate {
    pub(super) fn read(
        spec: &CertificateSpec,
        provider: &CryptoProvider,
    ) -> Result<Self, CertificateError> {
        Self::with_chain(&read(&spec.chain)?, &spec.chain, &spec.key, provider)
    }

    /// Loads a certificate from its PEM chain and its key file, and checks that they belong
    /// together. `chain_path` names the chain in errors. `pem_problem` and `key_problem` describe
    /// an error without quoting the file, which may contain a private key.
    ///
    /// Neither the issuer nor the validity period is checked, so an expired certificate loads too.
    pub(super) fn with_chain(
        chain: &[u8],
        chain_path: &Path,
        key_path: &Path,
        provider: &CryptoProvider,
    ) -> Result<Self, CertificateError> {
        let content_error = |path: &Path, problem: String| CertificateError::Content {
            path: path.to_owned(),
            problem,
        };
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let chain = chain.map_err(|error| {
            content_error(chain_path, format!("not PEM: {}", pem_problem(&error)))
        })?;

        // TLS requires the server's own certificate first, so that one has the names and the key.
        let Some(leaf) = chain.first() else {
            return Err(content_error(
                chain_path,
                "there is no certificate in it; write the whole chain as PEM".to_owned(),
            ));
        };

        let (hosts, [begins, expires]) =
            names_and_times(leaf).map_err(|problem| content_error(chain_path, problem))?;

        let pem = twinsite_diagnostics::read_pem(key_path)
            .map(String::into_bytes)
            .map_err(|source| CertificateError::Read {
                path: key_path.to_owned(),
                source,
            })?;
        let key = PrivateKeyDer::from_pem_slice(&pem)
            .map_err(|error| content_error(key_path, key_problem(&pem, &error)))?;

        // If the key fits a later certificate of the chain, only the order is wrong.
        let has_key = |one: &CertificateDer<'static>| {
            CertifiedKey::from_der(vec![one.clone()], key.clone_key(), provider).is_ok()
        };
        let certified =
            CertifiedKey::from_der(chain.clone(), key.clone_key(), provider).map_err(|error| {
                match error {
                    rustls::Error::InconsistentKeys(_) if chain.iter().any(has_key) => {
                        content_error(
                            chain_path,
                            "the certificates are in the wrong order; put the server's own first"
                                .to_owned(),
                        )
                    }
                    rustls::Error::InconsistentKeys(_) => CertificateError::Mismatch {
                        chain: chain_path.to_owned(),
                        key: key_path.to_owned(),
                    },
                    other => content_error(key_path, format!("the key cannot be used: {other}")),
                }
            })?;

        Ok(Self {
            certified: Arc::new(certified),
            hosts,
            begins,
            expires,
        })
    }

    /// Whether the certificate is valid at a time, in seconds since 1970.
    pub(super) fn is_valid(&self, now: i64) -> bool {
        (self.begins..self.expires).contains(&now)
    }
}

fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    let chain = twinsite_diagnostics::read_pem(path).and_then(|pem| {
        twinsite_diagnostics::check_chain(&pem).map_err(io::Error::other)?;
        Ok(pem.into_bytes())
    });
    chain.map_err(|source| CertificateError::Read {
        path: path.to_owned(),
        source,
    })
}

/// Returns the host names and the validity period of a certificate.
fn names_and_times(certificate: &CertificateDer<'_>) -> Result<(Vec<String>, [i64; 2]), String> {
    let (_, parsed) = X509Certificate::from_der(certificate)
        .map_err(|error| format!("no certificate: {error}"))?;
    let names = parsed
        .subject_alternative_name()
        .map_err(|error| format!("its subject alternative names are malformed: {error}"))?;

    // Browsers have ignored the subject's common name for years (RFC 9525 section 2).
    let hosts = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
    let times = parsed.validity();
    Ok((
        hosts.collect(),
        [times.not_before.timestamp(), times.not_after.timestamp()],
    ))
}

/// Certificates of the same precedence, by name.
pub(super) struct Certificates {
    exact: HashMap<String, Arc<CertifiedKey>>,
    /// Wildcard certificates, by the name after `*.`.
    below: HashMap<String, Arc<CertifiedKey>>,
    /// The default for clients that send no name or an unknown one.
    first: Option<Arc<CertifiedKey>>,
}

impl Certificates {
    /// Indexes certificates by name. The first certificate with a name wins.
    pub(super) fn new<'a>(all: impl Iterator<Item = &'a LoadedCertificate>) -> Self {
        let mut by_name = Self {
            exact: HashMap::new(),
            below: HashMap::new(),
            first: None,
        };

        for loaded in all {
            for name in &loaded.hosts {
                let (names, name) = match name.strip_prefix("*.") {
                    Some(below) => (&mut by_name.below, below),
                    None => (&mut by_name.exact, name.as_str()),
                };
                names
                    .entry(name.to_owned())
                    .or_insert_with(|| Arc::clone(&loaded.certified));
            }

            by_name
                .first
                .get_or_insert_with(|| Arc::clone(&loaded.certified));
        }
        by_name
    }

    /// Returns the certificate for a lower-case name. A `*` matches one label (RFC 9525 section
    /// 6.3).
    fn of(&self, name: &str) -> Option<&Arc<CertifiedKey>> {
        self.exact
            .get(name)
            .or_else(|| self.below.get(name.split_once('.')?.1))
    }
}

/// Returns the certificate for a name from the first set that has one, or else the first
/// certificate.
fn select(sets: &[Certificates], name: Option<&str>) -> Option<Arc<CertifiedKey>> {
    let name = name.map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    let named = name.and_then(|name| sets.iter().find_map(|set| set.of(&name)));
    named
        .or_else(|| sets.iter().find_map(|set| set.first.as_ref()))
        .cloned()
}

/// The active certificates. They are replaced as a whole, so a handshake sees either the old or the
/// new ones.
#[derive(Default)]
pub(super) struct Resolver {
    sets: ArcSwapOption<Vec<Certificates>>,
    challenges: ArcSwap<ChallengeCertificates>,
}

/// The certificates of `tls-alpn-01`, with the challenges from which they were generated.
#[derive(Default)]
struct ChallengeCertificates {
    challenges: Challenges,
    by_host: Vec<(String, Arc<CertifiedKey>)>,
}

impl Resolver {
    /// Activates sets of certificates, in order of precedence.
    pub(super) fn set(&self, sets: Vec<Certificates>) {
        self.sets.store(Some(Arc::new(sets)));
    }

    /// Activates the certificates of these challenges.
    pub(super) fn set_challenges(&self, challenges: &Challenges, provider: &CryptoProvider) {
        if self.challenges.load().challenges != *challenges {
            let by_host = challenges.certificates(provider);
            self.challenges.store(Arc::new(ChallengeCertificates {
                challenges: challenges.clone(),
                by_host,
            }));
        }
    }

    /// Returns the certificate that a client gets for a name.
    pub(super) fn certificate(&self, name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        select(self.sets.load().as_ref()?, name)
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello
            .alpn()
            .is_some_and(|protocols| protocols.eq([ACME_TLS]))
        {
            let name = hello.server_name()?;
            let challenges = self.challenges.load();
            let found = challenges
                .by_host
                .iter()
                .find(|(host, _)| host.eq_ignore_ascii_case(name));
            return found.map(|(_, certificate)| Arc::clone(certificate));
        }
        self.certificate(hello.server_name())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use rcgen::{CertifiedKey as Generated, generate_simple_self_signed};
    use std::fs;

    /// Writes a certificate for these names and its key into a folder.
    pub(crate) fn written(
        folder: &tempfile::TempDir,
        name: &str,
        hosts: &[&str],
    ) -> CertificateSpec {
        let hosts: Vec<String> = hosts.iter().map(|name| (*name).to_owned()).collect();
        let Generated { cert, signing_key } = generate_simple_self_signed(hosts).unwrap();
        let path = |ending: &str| folder.path().join(format!("{name}.{ending}"));
        let spec = CertificateSpec {
            name: name.parse().unwrap(),
            chain: path("pem"),
            key: path("key"),
        };
        fs::write(&spec.chain, cert.pem()).unwrap();
        fs::write(&spec.key, signing_key.serialize_pem()).unwrap();
        spec
    }

    fn loaded(spec: &CertificateSpec) -> Result<LoadedCertificate, CertificateError> {
        LoadedCertificate::read(spec, &twinsite_connector::crypto_provider())
    }

    #[test]
    fn each_name_gets_its_certificate_and_any_other_the_first() {
        let folder = tempfile::tempdir().unwrap();
        let all = [
            loaded(&written(
                &folder,
                "one",
                &["meet.example.org", "also.example.org"],
            ))
            .unwrap(),
            loaded(&written(&folder, "two", &["*.example.net", "Example.NET"])).unwrap(),
        ];

        let certificates = [Certificates::new(all.iter())];
        for (name, expected) in [
            (Some("meet.example.org"), 0),
            (Some("ALSO.example.org."), 0),
            (Some("a.example.net"), 1),
            (Some("example.net"), 1),
            // A wildcard covers only one label, so this name gets the default.
            (Some("a.b.example.net"), 0),
            (Some("unknown.example.com"), 0),
            (None, 0),
        ] {
            assert!(
                Arc::ptr_eq(
                    &select(&certificates, name).unwrap(),
                    &all[expected].certified
                ),
                "{name:?}"
            );
        }
        assert!(select(&[Certificates::new([].iter())], Some("meet.example.org")).is_none());
    }

    #[test]
    fn files_may_start_with_a_byte_order_mark() {
        let folder = tempfile::tempdir().unwrap();
        let spec = written(&folder, "one", &["a.example"]);
        for path in [&spec.chain, &spec.key] {
            fs::write(
                path,
                format!("\u{feff}{}", fs::read_to_string(path).unwrap()),
            )
            .unwrap();
        }
        assert_eq!(loaded(&spec).unwrap().hosts, ["a.example"]);
    }

    #[test]
    fn a_joined_chain_keeps_its_intermediate_or_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let own = written(&folder, "own", &["a.example"]);
        let issuer = written(&folder, "issuer", &["b.example"]);
        let [first, second] =
            [&own.chain, &issuer.chain].map(|path| fs::read_to_string(path).unwrap());
        let joined_with = |joint| {
            fs::write(&own.chain, [first.trim_end(), &second].join(joint)).unwrap();
            loaded(&own)
        };
        assert_eq!(joined_with("\r\n").unwrap().certified.cert.len(), 2);
        for joint in ["", "\n\u{feff}", "\n "] {
            let error = joined_with(joint).unwrap_err().to_string();
            assert!(error.contains("a line of its own"), "{error}");
        }

        fs::write(
            &own.chain,
            first + &second.replace(" CERTIFICATE", " TRUSTED CERTIFICATE"),
        )
        .unwrap();
        assert!(
            loaded(&own)
                .unwrap_err()
                .to_string()
                .contains("openssl x509")
        );
    }

    #[test]
    fn a_reversed_chain_and_an_encrypted_key_are_named() {
        let folder = tempfile::tempdir().unwrap();
        let own = written(&folder, "own", &["a.example"]);
        let issuer = written(&folder, "issuer", &["b.example"]);
        let read = |path| fs::read_to_string(path).unwrap();
        let error = || loaded(&own).unwrap_err().to_string();
        fs::write(&own.chain, read(&issuer.chain) + &read(&own.chain)).unwrap();
        assert!(
            error().contains("own.pem: the certificates are in the wrong order"),
            "{}",
            error()
        );

        let key = read(&own.key);
        for encrypted in [
            key.replace(" PRIVATE", " ENCRYPTED PRIVATE"),
            key.replacen("KEY-----\n", "KEY-----\nProc-Type: 4,ENCRYPTED\n\n", 1),
        ] {
            fs::write(&own.key, encrypted).unwrap();
            assert!(
                error().contains("own.key: the private key has a password"),
                "{}",
                error()
            );
        }
    }

    #[test]
    fn errors_name_the_unusable_file() {
        let folder = tempfile::tempdir().unwrap();
        let one = written(&folder, "one", &["a.example"]);
        let two = written(&folder, "two", &["b.example"]);
        let error = |spec: CertificateSpec| loaded(&spec).unwrap_err().to_string();
        let wrong = CertificateSpec {
            key: two.key.clone(),
            ..one.clone()
        };
        assert!(error(wrong).contains("two.key is not the key of "));

        let missing = CertificateSpec {
            chain: folder.path().join("none.pem"),
            ..one.clone()
        };
        assert!(error(missing).contains("none.pem: No such file"));

        let swapped = CertificateSpec {
            chain: one.key.clone(),
            key: one.chain.clone(),
            ..one.clone()
        };
        assert!(error(swapped).contains("one.key: there is no certificate in it"));

        fs::write(
            &one.chain,
            "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        )
        .unwrap();
        assert!(error(one).contains("one.pem: no certificate: "));
    }
}
