//! Passwords of a route.

use super::findings::Findings;
use crate::spec::BasicAuthSpec;
use std::ops::RangeInclusive;

const USERS_MAX: usize = 1_000;
/// The allowed costs of a hash. Each step doubles the time of a check, and 16 takes seconds.
const COSTS: RangeInclusive<u8> = 4..=16;

/// Checks that the realm and the user names fit into HTTP Basic authentication, and that each
/// password is a bcrypt hash.
pub(super) fn check(key: &str, auth: &BasicAuthSpec, findings: &mut Findings) {
    // The realm is sent between quotes in `WWW-Authenticate`.
    let is_plain = |byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
    if auth
        .realm
        .as_ref()
        .is_some_and(|realm| !realm.bytes().all(is_plain))
    {
        let remedy = "write ASCII text without quotes and backslashes";
        findings.add(format!("{key}.realm"), "a header cannot hold it", remedy);
    }

    let key = format!("{key}.users");
    findings.count(&key, auth.users.len(), 1..=USERS_MAX);
    for (user, hash) in &auth.users {
        let shown = user.escape_debug();

        // A client sends `user:password`, so a colon would end the name.
        if user.is_empty() || user.contains(|c: char| c == ':' || c.is_control()) {
            findings.add(
                &key,
                format!("`{shown}` is not the name of a user"),
                "write a name without `:`",
            );
        }

        // The value is not shown, because it may be the password itself.
        if !cost(hash).is_some_and(|cost| COSTS.contains(&cost)) {
            let problem = format!("`{shown}` has no bcrypt hash with a cost from 4 to 16");
            findings.add(
                &key,
                problem,
                "write the hash from `htpasswd -nB USER`, which begins with `$2`",
            );
        }
    }
}

/// Returns the cost of a well-formed hash.
fn cost(hash: &str) -> Option<u8> {
    let rest = ["$2a$", "$2b$", "$2y$"]
        .into_iter()
        .find_map(|version| hash.strip_prefix(version))?;
    let (cost, digest) = rest.split_once('$')?;
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/');
    let is_well_formed = cost.len() == 2 && digest.len() == 53 && digest.bytes().all(is_digit);
    if !is_well_formed {
        return None;
    }
    cost.parse().ok()
}
