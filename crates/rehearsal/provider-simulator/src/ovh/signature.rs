//! Signatures of the OVH API: `$1$` followed by the SHA-1 of the application secret, the consumer
//! key and the request.

use crate::secret::SimulatorSecret;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use data_encoding::HEXLOWER;

/// Computes the expected signature of a call.
pub(crate) fn signature(
    application_secret: &SimulatorSecret,
    consumer_key: &SimulatorSecret,
    method: &str,
    url: &str,
    body: &[u8],
    timestamp: i64,
) -> String {
    let application_secret = application_secret.reveal();
    let consumer_key = consumer_key.reveal();
    let mut signed = format!("{application_secret}+{consumer_key}+{method}+{url}+").into_bytes();
    signed.extend_from_slice(body);
    signed.extend_from_slice(format!("+{timestamp}").as_bytes());
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &signed);
    format!("$1${}", HEXLOWER.encode(hash.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys that OVH has published and revoked, with signatures from the tests of its own clients.
    #[test]
    fn signatures_match_the_published_examples() {
        let sign = |method, url: &str, body: &str| {
            let application = SimulatorSecret::new("9ufkBmLaTQ9nz5yMUlg79taH0GNnzDjk");
            let consumer = SimulatorSecret::new("5mBuy6SUQcRw2ZUxg0cG68BoDKpED4KY");
            signature(
                &application,
                &consumer,
                method,
                url,
                body.as_bytes(),
                1_457_018_875,
            )
        };

        let auth = "https://eu.api.ovh.com/1.0/auth";
        assert_eq!(
            sign("GET", auth, ""),
            "$1$e9556054b6309771395efa467c22e627407461ad"
        );

        let body = r#"{"a":"b","c":"d"}"#;
        assert_eq!(
            sign("POST", auth, body),
            "$1$ec2fb5c7a81f64723c77d2e5b609ae6f58a84fc1"
        );

        let url = "https://eu.api.ovh.com/1.0/ip/198.51.100.7%2F32/move";
        let body = r#"{"to":"ns3000001.ip-203-0-113.eu"}"#;
        assert_eq!(
            sign("POST", url, body),
            "$1$283fa302c5b856ae3bf991af9b8cf734acc53a02"
        );
    }
}
