//! Signs a call: `$1$`, followed by the SHA-1 of the secrets, the request and the time.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use data_encoding::HEXLOWER;
use twinsite_floating_ip::boot_now;
use twinsite_model::BootTime;

/// OVH's time, tracked on this machine's boot clock, which cannot be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ServerClockOffset {
    seconds: u64,
    at: BootTime,
}

impl ServerClockOffset {
    /// Records the time that OVH just returned, in seconds since 1970.
    pub(super) fn new(seconds: u64) -> Self {
        Self {
            seconds,
            at: boot_now(),
        }
    }

    /// Returns OVH's current time, in seconds since 1970.
    pub(super) fn now(self) -> u64 {
        self.seconds + boot_now().since(self.at).as_secs()
    }
}

/// Returns the signature of a call. `url` and `body` must be exactly as sent.
pub(super) fn sign(
    secret: &str,
    consumer: &str,
    method: &str,
    url: &str,
    body: &str,
    timestamp: u64,
) -> String {
    let text = format!("{secret}+{consumer}+{method}+{url}+{body}+{timestamp}");
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes());
    format!("$1${}", HEXLOWER.encode(hash.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first two vectors come from OVH's Python client.
    #[test]
    fn calls_are_signed_as_the_api_asks() {
        let sign = |method, url, body| {
            let secret = "9ufkBmLaTQ9nz5yMUlg79taH0GNnzDjk";
            let consumer = "5mBuy6SUQcRw2ZUxg0cG68BoDKpED4KY";
            sign(secret, consumer, method, url, body, 1_457_018_875)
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
