//! Describes the errors of PEM files. The messages never quote the file, because it may be a private
//! key and errors are logged.

use rustls::pki_types::pem::Error;

/// Describes a PEM error without quoting the file.
pub fn pem_problem(error: &Error) -> String {
    match error {
        // These two errors quote the line, which is the whole key if the line endings are missing.
        Error::MissingSectionEnd { .. } => {
            "a PEM section has no end; are its line breaks missing?".to_owned()
        }
        Error::IllegalSectionStart { .. } => {
            "a PEM section begins with a malformed line".to_owned()
        }
        Error::Base64Decode(_) => "the text between BEGIN and END is not base64".to_owned(),
        other => other.to_string(),
    }
}

/// Describes why a file has no usable private key, without quoting it.
pub fn key_problem(pem: &[u8], error: &Error) -> String {
    // PKCS#8 has the word in its BEGIN line, and the older formats have it in a header.
    if String::from_utf8_lossy(pem)
        .lines()
        .any(|line| line.contains(" ENCRYPTED ") || line.contains(",ENCRYPTED"))
    {
        "the private key has a password; remove it with `openssl pkey -in FILE -out NEW-FILE`"
            .to_owned()
    } else if matches!(error, Error::NoItemsFound) {
        "there is no private key in this file; name a PEM file with a `PRIVATE KEY` section"
            .to_owned()
    } else {
        format!("the private key cannot be read: {}", pem_problem(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::KeyPair;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;

    #[test]
    fn errors_do_not_reveal_a_key_without_line_endings() {
        let pem = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem();
        let secret = pem.lines().nth(1).unwrap().to_owned();
        for damaged in [
            pem.replace('\n', ""),
            pem.replace('\n', "\\n"),
            pem.replace("-----END", "----END"),
        ] {
            let error = PrivateKeyDer::from_pem_slice(damaged.as_bytes()).unwrap_err();
            let problem = pem_problem(&error);
            assert!(!problem.contains(&secret), "{problem}");
            let bytes = secret
                .bytes()
                .take(8)
                .map(|byte| byte.to_string())
                .collect::<Vec<_>>()
                .join(", ");
            assert!(!problem.contains(&bytes), "{problem}");
        }
    }

    /// A fixed key, so that a failure is reproducible.
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\n\
        MC4CAQAwBQYDK2VwBCIEIJ1hsZ3v/VpguoRK9JLsLMREScVpezJpGXA7rAMcrn9g\n\
        -----END PRIVATE KEY-----\n";

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// For any damage to the file, the message contains no part of the key, as text or as
        /// numbers.
        #[test]
        fn fuzz_pem(bytes in twinsite_fuzz::mutated(vec![KEY.as_bytes().to_vec()])) {
            if let Err(error) = PrivateKeyDer::from_pem_slice(&bytes) {
                let problem = pem_problem(&error);
                let secret = KEY.lines().nth(1).unwrap().as_bytes();
                for part in secret.windows(6) {
                    let numbers = part.iter().map(u8::to_string).collect::<Vec<_>>().join(", ");
                    proptest::prop_assert!(!problem.contains(str::from_utf8(part).unwrap()), "{}", problem);
                    proptest::prop_assert!(!problem.contains(&numbers), "{}", problem);
                }
            }
        }
    }
}
