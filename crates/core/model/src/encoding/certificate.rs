//! Withdrawn certificates.

use super::wire::log_proposal::Command as Wire;
use super::{DecodeError, wire};
use crate::certificates::{CertificateSerial, Withdrawal};
use crate::command::Command;
use crate::time::WallTime;

pub(super) fn write_command(serial: &CertificateSerial, reason: &str) -> Wire {
    Wire::WithdrawCertificate(wire::WithdrawCertificate {
        serial: serial.to_string(),
        reason: reason.to_owned(),
    })
}

pub(super) fn read_command(c: wire::WithdrawCertificate) -> Result<Command, DecodeError> {
    Ok(Command::WithdrawCertificate {
        serial: read_serial(&c.serial)?,
        reason: c.reason,
    })
}

pub(super) fn write(
    (serial, withdrawal): (&CertificateSerial, &Withdrawal),
) -> wire::SnapshotWithdrawnCertificate {
    wire::SnapshotWithdrawnCertificate {
        serial: serial.to_string(),
        since_ms: withdrawal.since.0,
        by: withdrawal.by.clone(),
        reason: withdrawal.reason.clone(),
    }
}

pub(super) fn read(
    record: wire::SnapshotWithdrawnCertificate,
) -> Result<(CertificateSerial, Withdrawal), DecodeError> {
    let withdrawal = Withdrawal {
        since: WallTime(record.since_ms),
        by: record.by,
        reason: record.reason,
    };
    Ok((read_serial(&record.serial)?, withdrawal))
}

/// Accepts only the canonical spelling, so that one certificate cannot have two keys.
fn read_serial(text: &str) -> Result<CertificateSerial, DecodeError> {
    let serial: CertificateSerial = text
        .parse()
        .map_err(|error| DecodeError::invalid("serial", error))?;
    if serial.as_str() == text {
        Ok(serial)
    } else {
        Err(DecodeError::invalid(
            "serial",
            "it is not in canonical form",
        ))
    }
}
