//! The commands and the state of automatic HTTPS. They are embedded as JSON, like the
//! specification.

use super::DecodeError;
use crate::acme::{AcmeCommand, AcmeState};
use crate::spec::to_json;

pub(super) fn write_command(command: &AcmeCommand) -> Vec<u8> {
    to_json(command)
}

pub(super) fn read_command(json: &[u8]) -> Result<AcmeCommand, DecodeError> {
    serde_json::from_slice(json).map_err(|error| DecodeError::invalid("acme", error))
}

/// Returns no bytes for the empty state, so that earlier formats keep their encoding.
pub(super) fn write(state: &AcmeState) -> Vec<u8> {
    if *state == AcmeState::default() {
        Vec::new()
    } else {
        to_json(state)
    }
}

pub(super) fn read(json: &[u8]) -> Result<AcmeState, DecodeError> {
    if json.is_empty() {
        return Ok(AcmeState::default());
    }
    serde_json::from_slice(json).map_err(|error| DecodeError::invalid("acme", error))
}
