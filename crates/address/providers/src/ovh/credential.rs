//! Checks a consumer key's permissions and expiry. By default a key expires after a day. The
//! cluster then cannot move a floating IP.
//!
//! A *consumer key* is the credential by which an OVH customer lets an application call the API.
//! Its *rules* list the allowed methods and paths.

use serde::Deserialize;
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A key is reported this long before it expires.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_hours(14 * 24);

/// The details of a consumer key, from `/auth/currentCredential`. OVH calls this type
/// `api.Credential`.
#[derive(Debug, Deserialize)]
pub(super) struct Credential {
    status: Option<String>,
    /// Expiry time, such as `2026-01-01T00:00:00+01:00`; `None` for never.
    expiration: Option<String>,
    #[serde(default)]
    rules: Vec<Rule>,
}

#[derive(Debug, Deserialize)]
struct Rule {
    method: String,
    path: String,
}

/// A call that the key must be allowed to make.
#[derive(Debug, Clone, Copy)]
pub(super) struct NeededRight<'a> {
    pub(super) method: &'a str,
    pub(super) path: &'a str,
    /// The path of a rule that would allow it.
    pub(super) rule: &'a str,
}

/// Returns a message for each problem that keeps the key from moving an address, now or soon. `now`
/// is in seconds since 1970. An expiry time that cannot be parsed is not reported.
pub(super) fn findings(
    credential: &Credential,
    needed: &[NeededRight<'_>],
    now: u64,
) -> Vec<String> {
    let mut findings = Vec::new();
    if let Some(status) = credential
        .status
        .as_deref()
        .filter(|status| *status != "validated")
    {
        findings.push(format!(
            "the OVH consumer key is `{status}`: confirm it, or create a new one"
        ));
    }

    if let Some(text) = &credential.expiration {
        match seconds(text) {
            Some(end) if end <= now => {
                findings.push(format!(
                    "the OVH consumer key has expired ({text}): create one with unlimited validity"
                ));
            }
            Some(end) if end - now < EXPIRY_WARNING_PERIOD.as_secs() => findings.push(format!(
                "the OVH consumer key expires in {} hours ({text}): create one with unlimited \
                 validity",
                (end - now) / 3_600
            )),
            Some(_) | None => {}
        }
    }

    for NeededRight { method, path, rule } in needed {
        // A rule may spell the slash before the prefix length in either way.
        let plain = path.replace("%2F", "/");
        let allows =
            |it: &Rule| it.method == *method && (fits(&it.path, path) || fits(&it.path, &plain));

        // The list is also empty if the response omits it, so an empty list proves no missing
        // permission.
        if !credential.rules.is_empty() && !credential.rules.iter().any(allows) {
            findings.push(format!(
                "the OVH consumer key may not {method} {plain}: create one that may {method} {rule}"
            ));
        }
    }

    findings
}

/// Whether a path matches a rule, in which `*` is a wildcard.
fn fits(rule: &str, path: &str) -> bool {
    let mut parts = rule.split('*');
    let Some(mut rest) = parts.next().and_then(|first| path.strip_prefix(first)) else {
        return false;
    };

    let mut parts = parts.peekable();
    if parts.peek().is_none() {
        return rest.is_empty();
    }

    while let Some(part) = parts.next() {
        if parts.peek().is_none() {
            return rest.ends_with(part);
        }
        let Some(at) = rest.find(part) else {
            return false;
        };
        rest = &rest[at + part.len()..];
    }

    true
}

/// Parses a time such as `2026-01-01T00:00:00+01:00` into seconds since 1970.
pub(super) fn seconds(text: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    time.unix_timestamp().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_read_with_their_zones() {
        assert_eq!(seconds("1970-01-02T01:00:00+01:00"), Some(86_400));
        assert_eq!(seconds("1970-01-01T23:30:00-00:30"), Some(86_400));
        assert_eq!(seconds("1970-01-02T00:00:00.123Z"), Some(86_400));

        for bad in [
            "",
            "tomorrow",
            "1970-01-02T00:00:00",
            "1970-01-02T00:00:00+1",
            "1970-01-01T00:00:00+01:00",
            "1970-13-01T00:00:00Z",
        ] {
            assert_eq!(seconds(bad), None, "{bad}");
        }
    }

    #[test]
    fn rules_match_wildcards() {
        let path = "/ip/198.51.100.7%2F32/move";
        for rule in ["/*", "/ip/*", "/ip/*/move", "*", path, "/ip/*%2F*/move"] {
            assert!(fits(rule, path), "{rule}");
        }

        for rule in [
            "",
            "/ip",
            "/ip/*/task",
            "/dedicated/*",
            "/ip/*/move/x",
            "/ip/*/move*y",
        ] {
            assert!(!fits(rule, path), "{rule}");
        }
    }

    #[test]
    fn an_expiring_or_unauthorised_key_is_reported() {
        let check = |json: serde_json::Value| {
            let credential = serde_json::from_value(json).unwrap();
            let right = NeededRight {
                method: "POST",
                path: "/ip/198.51.100.7%2F32/move",
                rule: "/ip/*/move",
            };
            findings(&credential, &[right], 86_400)
        };
        let rules = serde_json::json!([
            { "method": "GET", "path": "/ip/*" },
            { "method": "POST", "path": "/ip/*/move" },
        ]);
        assert_eq!(
            check(serde_json::json!({ "status": "validated", "expiration": null, "rules": rules })),
            [""; 0]
        );

        let soon = check(serde_json::json!({
            "status": "validated",
            "expiration": "1970-01-03T00:00:00Z",
            "rules": rules,
        }));
        assert!(
            soon[0].contains("expires in 24 hours") && soon.len() == 1,
            "{soon:?}"
        );

        let over = check(serde_json::json!({
            "status": "expired",
            "expiration": "1970-01-01T12:00:00Z",
            "rules": rules,
        }));
        assert!(
            over[0].contains("`expired`") && over[1].contains("has expired"),
            "{over:?}"
        );

        let reads = check(serde_json::json!({ "rules": [{ "method": "GET", "path": "/*" }] }));
        assert!(
            reads[0].contains("may not POST /ip/198.51.100.7/32/move"),
            "{reads:?}"
        );
    }
}
