//! Samples of the settings for the traffic between hosts.

use super::spec;
use crate::Command;

pub(crate) fn commands() -> [(&'static str, Command); 2] {
    let mut encrypted = spec();
    encrypted.policy.encrypt_private = true;
    let mut accepted = spec();
    accepted.upstreams[0].clear_text = true;

    [
        ("apply-spec-with-encrypt-private", encrypted),
        ("apply-spec-with-clear-text", accepted),
    ]
    .map(|(name, spec)| (name, Command::ApplySpec { spec: spec.into() }))
}
