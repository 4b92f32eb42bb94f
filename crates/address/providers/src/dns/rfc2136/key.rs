//! Reads a TSIG key as the tools of BIND and Knot write it.

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine};
use std::str::FromStr;
use twinsite_model::spec::validate::is_host_name;

const FORMATS: &str = "save the output of `tsig-keygen NAME` or `keymgr -t NAME`, or write one line \
     ALGORITHM:NAME:SECRET";

/// A shared secret that signs DNS messages (RFC 8945).
pub struct TsigKey {
    /// The key's name, in lower case.
    pub(super) name: String,
    /// The algorithm's name, in lower case.
    pub(super) algorithm: String,
    pub(super) secret: hmac::Key,
}

impl FromStr for TsigKey {
    /// The problem and its remedy. It never quotes the text, which is secret.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words = words(text);
        let secrets = words.iter().filter(|word| SECRET_KEYWORDS.contains(word));
        if secrets.count() > 1 {
            return Err(
                "the file has several TSIG keys; keep only the one for this zone".to_owned(),
            );
        }

        let [algorithm, name, secret] = from_statements(&words)
            .or_else(|| from_one_line(text))
            .ok_or_else(|| format!("the file has no TSIG key; {FORMATS}"))?;

        let normal = |name: &str| name.trim_end_matches('.').to_ascii_lowercase();
        let algorithm = normal(algorithm);
        let hash = match algorithm.as_str() {
            "hmac-sha1" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            "hmac-sha224" => hmac::HMAC_SHA224,
            "hmac-sha256" => hmac::HMAC_SHA256,
            "hmac-sha384" => hmac::HMAC_SHA384,
            "hmac-sha512" => hmac::HMAC_SHA512,
            _ => return Err("the key's algorithm is not supported; use hmac-sha256".to_owned()),
        };

        let name = normal(name);
        if !is_host_name(&name) {
            return Err(format!("the key's name is no domain name; {FORMATS}"));
        }

        let secret = BASE64_STANDARD
            .decode(secret)
            .ok()
            .filter(|it| !it.is_empty());
        let secret = secret.ok_or_else(|| format!("the key's secret is not Base64; {FORMATS}"))?;
        Ok(Self {
            name,
            algorithm,
            secret: hmac::Key::new(hash, &secret),
        })
    }
}

/// The word before a key's secret, in BIND's and in Knot's configuration.
const SECRET_KEYWORDS: [&str; 2] = ["secret", "secret:"];

/// Returns the words of BIND's or Knot's configuration, without its comments.
fn words(text: &str) -> Vec<&str> {
    let is_separator = |c: char| c.is_whitespace() || "\"';{}".contains(c);
    let lines = text.lines().map(str::trim_start);
    lines
        .filter(|line| !line.starts_with('#') && !line.starts_with("//"))
        .flat_map(|line| line.split(is_separator))
        .filter(|word| !word.is_empty())
        .collect()
}

/// Returns algorithm, name and secret of the key in such a configuration.
fn from_statements<'a>(words: &[&'a str]) -> Option<[&'a str; 3]> {
    let value_after = |keywords: [&str; 2]| {
        let mut pairs = words.windows(2);
        pairs
            .find(|pair| keywords.contains(&pair[0]))
            .map(|pair| pair[1])
    };
    Some([
        value_after(["algorithm", "algorithm:"])?,
        value_after(["key", "id:"])?,
        value_after(SECRET_KEYWORDS)?,
    ])
}

/// Returns the parts of `ALGORITHM:NAME:SECRET`, the form that `nsupdate -y` takes.
fn from_one_line(text: &str) -> Option<[&str; 3]> {
    let parts: Vec<_> = text.trim().trim_matches(['"', '\'']).split(':').collect();
    parts.try_into().ok()
}
