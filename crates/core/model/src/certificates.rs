//! Certificates that were withdrawn before they expired.

pub(crate) mod exclusions;

use crate::time::WallTime;
use std::fmt;
use std::str::FromStr;

/// Maximum number of withdrawn certificates. It is bounded because every snapshot includes them.
pub const WITHDRAWN_MAX: usize = 1_024;
/// Maximum stored length of a reason, in characters.
pub const REASON_LENGTH_MAX: usize = 200;
/// Digits of the longest serial number: 20 bytes (RFC 5280, section 4.1.2.2).
const DIGITS_MAX: usize = 40;

/// Serial number of a certificate: hexadecimal, lower case, without leading zeros.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CertificateSerial(String);

/// Error for a text that is not a serial number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "not a serial number: write up to 40 hexadecimal digits, as `twinsite credentials list` \
     prints them"
)]
pub struct SerialParseError;

impl CertificateSerial {
    /// The digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Accepts the usual spellings: upper or lower case, colons and leading zeros.
impl FromStr for CertificateSerial {
    type Err = SerialParseError;
    fn from_str(text: &str) -> Result<Self, SerialParseError> {
        let digits = text.trim().replace(':', "").to_ascii_lowercase();
        let digits = digits.trim_start_matches('0');
        let fits = !digits.is_empty() && digits.len() <= DIGITS_MAX;
        if fits && digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            Ok(Self(digits.to_owned()))
        } else {
            Err(SerialParseError)
        }
    }
}

impl fmt::Display for CertificateSerial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Record of a withdrawal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Withdrawal {
    /// Time of the withdrawal.
    pub since: WallTime,
    /// The operator who withdrew the certificate.
    pub by: String,
    pub reason: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_number_is_read_in_every_usual_spelling() {
        let serial: CertificateSerial = "0A:3F:00:b1".parse().unwrap();
        assert_eq!(serial.as_str(), "a3f00b1");
        assert_eq!("0a3f00b1".parse(), Ok(serial.clone()));
        assert_eq!(serial.to_string().parse(), Ok(serial));

        let longest = "f".repeat(DIGITS_MAX);
        assert_eq!(
            longest.parse::<CertificateSerial>().unwrap().as_str(),
            longest
        );

        for wrong in [
            "",
            "0",
            "00:00",
            "0x1f",
            "g1",
            "1 2",
            &"f".repeat(DIGITS_MAX + 1),
        ] {
            assert_eq!(
                wrong.parse::<CertificateSerial>(),
                Err(SerialParseError),
                "{wrong}"
            );
        }
    }
}
