//! The current exclusions of a process.

use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use tokio::sync::watch;
use twinsite_model::{Credential, Exclusion, Exclusions, NodeId};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// Checks certificates against the exclusions that this process knows. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct MembershipCheck(watch::Sender<Arc<Exclusions>>);

impl MembershipCheck {
    pub fn new(exclusions: Exclusions) -> Self {
        Self(watch::Sender::new(Arc::new(exclusions)))
    }

    pub fn exclusions(&self) -> Arc<Exclusions> {
        Arc::clone(&self.0.borrow())
    }

    pub fn subscribe(&self) -> watch::Receiver<Arc<Exclusions>> {
        self.0.subscribe()
    }

    /// Adds exclusions. When it returns, no connection to their holders passes another byte.
    pub fn exclude(&self, more: &Exclusions) {
        self.0.send_if_modified(|known| {
            let before = Arc::clone(known);
            Arc::make_mut(known).merge(more);
            *known != before
        });
    }

    pub fn check(&self, credential: &Credential) -> Result<(), Exclusion> {
        self.0.borrow().check(credential)
    }

    /// Checks the chain that a TLS peer has presented.
    pub fn check_chain(&self, chain: &[CertificateDer<'_>]) -> Result<(), Exclusion> {
        if self.0.borrow().is_empty() {
            return Ok(()); // parsing takes longer than handling a heartbeat
        }
        credential(chain).map_or(Ok(()), |credential| self.check(&credential))
    }

    /// Completes when a certificate is excluded.
    pub async fn until_excluded(self, credential: Credential) -> Exclusion {
        let mut changes = self.subscribe();
        loop {
            if let Err(exclusion) = self.check(&credential) {
                return exclusion;
            }
            // This check holds a sender, so the channel stays open.
            drop(changes.changed().await);
        }
    }
}

/// Reads the first certificate of a chain; `None` if it is unreadable, or has no valid serial
/// number.
pub fn credential(chain: &[CertificateDer<'_>]) -> Option<Credential> {
    let (_, certificate) = X509Certificate::from_der(chain.first()?).ok()?;
    let names = certificate.subject_alternative_name().ok().flatten();
    let node = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .find_map(|name| match name {
            GeneralName::URI(uri) => uri
                .strip_prefix("twinsite://")?
                .split_once("/node/")?
                .1
                .parse()
                .ok(),
            _ => None,
        });

    Some(Credential {
        serial: certificate.serial.to_str_radix(16).parse().ok()?,
        node: node.map(NodeId),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::pem::PemObject;
    use twinsite_model::{Role, WallTime, Withdrawal};
    use twinsite_pki::CertificateAuthority;

    #[test]
    fn a_renewed_certificate_passes_unless_its_node_is_removed() {
        let authority = CertificateAuthority::new(&"meet".parse().unwrap()).unwrap();
        let chain = |pem: String| [CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()];
        let [old, new] =
            [(); 2].map(|()| chain(authority.node(NodeId(3), &[]).unwrap().certificate));
        let person = chain(
            authority
                .person(Role::Admin, &"node".parse().unwrap())
                .unwrap()
                .certificate,
        );
        let passing =
            |check: &MembershipCheck| [&old, &new, &person].map(|it| check.check_chain(it).is_ok());

        let withdrawal = Withdrawal {
            since: WallTime(1),
            by: "admin bob".to_owned(),
            reason: String::new(),
        };
        let withdrawn = [(credential(&old).unwrap().serial, withdrawal)].into();
        let check = MembershipCheck::new(Exclusions {
            withdrawn,
            ..Exclusions::default()
        });
        assert_eq!(passing(&check), [false, true, true]);
        check.exclude(&Exclusions {
            removed: [(NodeId(3), None)].into(),
            ..Exclusions::default()
        });
        assert_eq!(passing(&check), [false, false, true]);
    }
}
