//! Refuses PEM text of which the parser would silently skip a section. A chain without its
//! intermediate certificate is an outage that the operator's own browser may not show.

/// Returns the lines that seem to begin a section.
fn beginnings(pem: &str) -> impl Iterator<Item = &str> {
    let lines = pem.split(['\n', '\r']);
    lines.filter(|line| line.contains("-BEGIN ") && !line.starts_with('#'))
}

/// Fails if a section does not begin on a line of its own.
pub fn check_pem(pem: &str) -> Result<(), &'static str> {
    if beginnings(pem).all(|line| line.starts_with("-----BEGIN ")) {
        Ok(())
    } else {
        Err(
            "a line has something before `-----BEGIN`, such as a space, the end of another part \
             or an invisible mark; begin each part on a line of its own",
        )
    }
}

/// Like [`check_pem`], for a server's chain. It also fails for a `TRUSTED CERTIFICATE`.
pub fn check_chain(pem: &str) -> Result<(), &'static str> {
    check_pem(pem)?;

    let mut certificates = beginnings(pem).filter(|line| line.contains("CERTIFICATE-"));
    if certificates.all(|line| line.starts_with("-----BEGIN CERTIFICATE-----")) {
        Ok(())
    } else {
        Err(
            "a certificate does not begin with the line `-----BEGIN CERTIFICATE-----`; convert \
             each part with `openssl x509 -in PART`, and join the results",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";

    #[test]
    fn a_part_that_does_not_begin_its_line_is_refused() {
        for joint in ["\n", "\r\n", "\n# -----BEGIN OLD-----\n"] {
            assert_eq!(check_chain(&[PART, PART].join(joint)), Ok(()), "{joint:?}");
        }
        for joint in ["", "\r\n\u{feff}", "\n ", "\nissuer: "] {
            assert!(check_pem(&[PART, PART].join(joint)).is_err(), "{joint:?}");
        }
    }

    #[test]
    fn only_a_chain_refuses_a_trusted_certificate() {
        let pem = format!("{PART}\n{}", PART.replace("CERT", "TRUSTED CERT"));
        assert!(check_pem(&pem).is_ok() && check_chain(&pem).is_err());
    }
}
