//! Certificate chains from an authority or an operator.

use crate::key::{PrivateKey, key_id};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use twinsite_connector::pem_problem;
use twinsite_model::WallTime;
use twinsite_model::acme::{CHAIN_BYTES_MAX, HostNames, IssuedCertificate};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
use x509_parser::time::ASN1Time;

/// Checks a PEM chain against its key and the time, and returns its host names and its record. The
/// record has only the certificates, because the text may contain the key as well.
pub fn read_chain(
    pem: &str,
    key: &PrivateKey,
    now: WallTime,
) -> Result<(HostNames, IssuedCertificate), String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let chain = chain.map_err(|error| format!("the chain is not PEM: {}", pem_problem(&error)))?;
    let parsed: Result<Vec<_>, _> = chain
        .iter()
        .map(|der| X509Certificate::from_der(der).map(|it| it.1))
        .collect();

    let parsed = parsed.map_err(|error| format!("the chain has a damaged certificate: {error}"))?;
    let own = parsed
        .first()
        .ok_or("the chain has no certificate: write the whole chain as PEM")?;
    match parsed
        .iter()
        .position(|certificate| key_id(certificate.public_key().raw) == *key.id())
    {
        Some(0) => {}
        Some(_) => {
            return Err(
                "the certificates are in the wrong order: put the server's own first".to_owned(),
            );
        }
        None => {
            return Err(
                "the key belongs to another certificate: use the chain and key of the same one"
                    .to_owned(),
            );
        }
    }

    let time = |time: ASN1Time| {
        WallTime(
            u64::try_from(time.timestamp())
                .unwrap_or(0)
                .saturating_mul(1_000),
        )
    };
    let begins = time(own.validity().not_before);
    let expires = time(own.validity().not_after);
    if expires <= now {
        return Err(format!(
            "the certificate expired at {expires}: use a valid one, or check this host's clock"
        ));
    }

    let names = own.subject_alternative_name().ok().flatten();
    let hosts = names
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) if !name.contains(',') => Some(name),
            _ => None,
        });
    let hosts = HostNames::new(hosts);
    let chain = chain.iter().map(to_pem).collect::<String>();
    if hosts.iter().next().is_none() {
        return Err(
            "the certificate has no DNS name among its subject alternative names".to_owned(),
        );
    }

    if chain.len() > CHAIN_BYTES_MAX {
        return Err(format!(
            "the chain has more than {CHAIN_BYTES_MAX} bytes: keep only its intermediates"
        ));
    }

    let serial = own.serial.to_str_radix(16);
    Ok((
        hosts,
        IssuedCertificate {
            chain,
            key: key.id().clone(),
            serial,
            begins,
            expires,
            authority: None,
        },
    ))
}

fn to_pem(certificate: &CertificateDer<'_>) -> String {
    let lines: String = certificate
        .chunks(48)
        .map(|chunk| BASE64_STANDARD.encode(chunk) + "\n")
        .collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};
    use twinsite_model::spec::KeyType;

    const NOW: WallTime = WallTime(1_800_000_000_000);

    fn certificate(kind: KeyType) -> (String, PrivateKey) {
        let key = PrivateKey::generate(kind).unwrap();
        let params = CertificateParams::new(["Meet.example.org".to_owned()]).unwrap();
        (
            params
                .self_signed(&KeyPair::from_pem(key.expose()).unwrap())
                .unwrap()
                .pem(),
            key,
        )
    }

    #[test]
    fn a_key_in_the_chain_file_stays_out_of_the_record() {
        for kind in [KeyType::P256, KeyType::P384, KeyType::Rsa2048] {
            let (chain, key) = certificate(kind);
            let combined = format!("subject=meet\n{}{chain}", key.expose()).replace('\n', "\r\n");
            let (hosts, record) = read_chain(
                &combined,
                &PrivateKey::from_pem(combined.clone()).unwrap(),
                NOW,
            )
            .unwrap();
            assert_eq!(
                (hosts.to_string().as_str(), &record.chain, &record.key),
                ("meet.example.org", &chain, key.id())
            );
        }
    }

    #[test]
    fn an_unusable_chain_names_its_cause() {
        let (chain, key) = certificate(KeyType::P256);
        let (other, _) = certificate(KeyType::P256);
        for (pem, now, cause) in [
            (key.expose(), NOW, "has no certificate"),
            (&other, NOW, "another certificate"),
            (&format!("{other}{chain}"), NOW, "wrong order"),
            (&chain, WallTime(u64::MAX), "expired"),
            (&chain.repeat(100), NOW, "more than"),
            (
                "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
                NOW,
                "damaged",
            ),
        ] {
            let error = read_chain(pem, &key, now).unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
