//! Encoding of log entries and snapshots.
//!
//! Every encoding has a four-byte header: two letters for the kind (`tp` for a proposal, `ts` for a
//! state), then the format as a big-endian number. A protobuf message follows
//! (`proto/twinsite/internal/v1/log.proto`). It embeds the specification as JSON, with a separate
//! version.
//!
//! Decoding is strict: an unknown format, command, field or enum value yields
//! [`DecodeError::Newer`]. The node must then stop, because skipping or guessing would make its
//! state diverge from the other nodes.

mod acme;
mod certificate;
mod command;
mod drill;
mod error;
mod fields;
mod long_lease;
mod operation;
mod provider_call;
mod records;
mod redis;
mod request;
mod sentences;
mod spec;
mod state;
mod wire;

pub use error::DecodeError;

use crate::command::{Command, Proposal};
use crate::format::Format;
use crate::ids::Revision;
use crate::state::State;
use crate::time::WallTime;
use prost::Message;

/// Maximum size of a decoded proposal, in bytes. Proposers stay well below it.
pub const PROPOSAL_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a decoded state, in bytes.
pub const STATE_BYTES_MAX: usize = 256 << 20;

/// The kind of an encoded value, given by the first two bytes of its header.
#[derive(Clone, Copy)]
enum Kind {
    Proposal,
    State,
}

impl Kind {
    const fn letters(self) -> [u8; 2] {
        match self {
            Self::Proposal => *b"tp",
            Self::State => *b"ts",
        }
    }

    const fn word(self) -> &'static str {
        match self {
            Self::Proposal => "a proposal",
            Self::State => "a state",
        }
    }

    const fn bytes_max(self) -> usize {
        match self {
            Self::Proposal => PROPOSAL_BYTES_MAX,
            Self::State => STATE_BYTES_MAX,
        }
    }
}

/// Encodes an entry of the log in the cluster's format, unless its command requires a newer one.
pub fn encode_proposal(proposal: &Proposal, agreed: Format) -> Vec<u8> {
    let mut message = wire::LogProposal {
        at_ms: proposal.at.0,
        by: proposal.by.clone(),
        request_id: proposal.request.as_ref().map(|id| id.as_str().to_owned()),
        expected_revision: proposal.expected_revision.map(|revision| revision.0),
        request_digest: request::write_digest(proposal.request.as_ref()),
        preconditions: proposal
            .preconditions
            .iter()
            .map(|it| request::write_revision((&it.object, &it.revision)))
            .collect(),
        command: Some(command::write(&proposal.command)),
    };

    let format = agreed.max(proposal.command.required_format());
    if !format.stores_kinds()
        && let Some(kind) = sentences::of_proposal(&mut message)
    {
        kind.write();
    }
    with_header(Kind::Proposal, format, &message)
}

/// Decodes an entry of the log, without its format.
pub fn decode_proposal(bytes: &[u8]) -> Result<Proposal, DecodeError> {
    decode_entry(bytes, Format::NEWEST).map(|(_, proposal)| proposal)
}

/// Decodes an entry of the log for [`State::apply_entry`], as a program would that supports formats
/// up to `newest`. Tests pass the previous format to stand in for the previous release.
pub fn decode_entry(bytes: &[u8], newest: Format) -> Result<(Format, Proposal), DecodeError> {
    let (format, mut message) = without_header(Kind::Proposal, bytes, newest)?;
    if !format.stores_kinds()
        && let Some(kind) = sentences::of_proposal(&mut message)
    {
        kind.read();
    }

    // A digest tells apart two calls with the same id, so it is never written without one.
    if message.request_id.is_none() && !message.request_digest.is_empty() {
        return Err(DecodeError::invalid(
            "request_digest",
            "there is no request id",
        ));
    }

    let proposal = Proposal {
        command: read_command(message.command)?,
        at: WallTime(message.at_ms),
        by: message.by,
        request: message
            .request_id
            .map(|id| request::read_id(id, &message.request_digest))
            .transpose()?,
        expected_revision: message.expected_revision.map(Revision),
        preconditions: message
            .preconditions
            .into_iter()
            .map(request::read_precondition)
            .collect::<Result<_, _>>()?,
    };
    Ok((format, proposal))
}

/// Encodes a state, in the format that the cluster uses.
pub fn encode_state(state: &State) -> Vec<u8> {
    let mut message = state::write(state);
    if !state.format.stores_kinds() {
        for kind in sentences::of_snapshot(&mut message) {
            kind.write();
        }
    }
    with_header(Kind::State, state.format, &message)
}

pub fn decode_state(bytes: &[u8]) -> Result<State, DecodeError> {
    decode_state_as(bytes, Format::NEWEST)
}

/// Decodes a state as a program would that supports formats up to `newest`.
pub fn decode_state_as(bytes: &[u8], newest: Format) -> Result<State, DecodeError> {
    let (format, mut message) = without_header(Kind::State, bytes, newest)?;
    if !format.stores_kinds() {
        for kind in sentences::of_snapshot(&mut message) {
            kind.read();
        }
    }

    let state = state::read(message, newest)?;
    if state.format == format {
        Ok(state)
    } else {
        Err(DecodeError::invalid(
            "format",
            "the header and the state name different formats",
        ))
    }
}

fn read_command(command: Option<wire::log_proposal::Command>) -> Result<Command, DecodeError> {
    command::read(fields::required(command, "command")?)
}

fn with_header(kind: Kind, format: Format, message: &impl Message) -> Vec<u8> {
    let [first, second] = kind.letters();
    // Formats are small numbers. On overflow, readers reject `u16::MAX` as a newer format.
    let [high, low] = u16::try_from(format.0).unwrap_or(u16::MAX).to_be_bytes();
    let mut bytes = Vec::with_capacity(4 + message.encoded_len());
    bytes.extend([first, second, high, low]);
    bytes.extend(message.encode_to_vec());
    bytes
}

/// Checks the size and the header, and returns the format with the decoded message. `newest` is the
/// newest format that the reader supports. A later format or an unknown field yields `Newer`. Bytes
/// without the header of `kind` yield `NotThis`.
fn without_header<M: Message + Default>(
    kind: Kind,
    bytes: &[u8],
    newest: Format,
) -> Result<(Format, M), DecodeError> {
    if bytes.len() > kind.bytes_max() {
        return Err(DecodeError::TooLarge {
            bytes: bytes.len(),
            max: kind.bytes_max(),
        });
    }
    let [first, second, high, low, body @ ..] = bytes else {
        return Err(DecodeError::NotThis {
            expected: kind.word(),
        });
    };

    if [*first, *second] != kind.letters() {
        return Err(DecodeError::NotThis {
            expected: kind.word(),
        });
    }

    let format = Format(u32::from(u16::from_be_bytes([*high, *low])));
    if format > newest {
        return Err(DecodeError::newer(format!("format {}", format.0)));
    }
    if format < Format::FIRST {
        return Err(DecodeError::invalid("format", "there is no format 0"));
    }

    let message = M::decode(body)?;
    // Protobuf skips unknown fields. `with_header` uses the same encoder, so known fields keep
    // their length. A different re-encoded length therefore reveals a skipped field.
    if message.encoded_len() == body.len() {
        Ok((format, message))
    } else {
        Err(DecodeError::newer(
            "a command or a field that this program does not know".to_owned(),
        ))
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;
