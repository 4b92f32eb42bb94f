//! Repairs PEM files as people join them. The parser silently skips a section whose first line is
//! not exact.

/// Returns the text with each boundary at the start of its own line. Fails if a certificate would
/// still be skipped.
pub fn tidy_pem(pem: &str) -> Result<String, &'static str> {
    let mut tidy = String::new();
    for line in pem
        .replace('\u{feff}', "")
        .lines()
        .flat_map(|line| line.split('\r'))
    {
        let line = line.trim();
        let separate = if line.starts_with("-----END ") {
            &line.replace("-----BEGIN ", "\n-----BEGIN ")
        } else {
            line
        };
        tidy.extend([separate, "\n"]);
    }

    let begins_certificate = |line: &&str| {
        line.contains("-BEGIN ") && line.contains("CERTIFICATE-") && !line.starts_with('#')
    };
    if tidy
        .lines()
        .filter(begins_certificate)
        .any(|line| !line.starts_with("-----BEGIN CERTIFICATE-----"))
    {
        return Err(
            "a certificate does not begin with the line `-----BEGIN CERTIFICATE-----`; \
             convert each part with `openssl x509 -in PART`, and join the results",
        );
    }

    Ok(tidy)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";

    #[test]
    fn joined_files_are_read_whole_or_refused() {
        for joint in ["", "\n", "\r\n\u{feff}", "\u{feff}", "\n ", "\n\t"] {
            assert_eq!(
                tidy_pem(&[PART, PART].join(joint)),
                Ok(format!("{PART}\n{PART}\n")),
                "{joint:?}"
            );
        }

        for second in [
            PART.replace("CERT", "TRUSTED CERT"),
            format!("issuer: {PART}"),
            PART[1..].to_owned(),
        ] {
            assert!(tidy_pem(&format!("{PART}\n{second}")).is_err(), "{second}");
        }
        assert!(tidy_pem(&format!("{PART}\n# {}", PART.replace('\n', "\n# "))).is_ok());
    }

    proptest::proptest! {
        #[test]
        fn only_white_space_changes(pem in "(-----(BEGIN|END) CERTIFICATE-----|[ \r\n#Aé-]){0,12}") {
            if let Ok(tidy) = tidy_pem(&pem) {
                assert_eq!(tidy.replace(char::is_whitespace, ""), pem.replace(char::is_whitespace, ""));
            }
        }
    }
}
