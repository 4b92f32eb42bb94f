//! Samples of the settings for the traffic between hosts.

use super::{spec, state_with_redis};
use crate::{Command, Format, State};

pub(crate) fn state() -> State {
    State {
        format: Format(20),
        stranded: ["192.0.2.77:80".to_owned()].into(),
        ..state_with_redis()
    }
}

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
