//! The unit of routing: one address, or a block of addresses that moves as a whole.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use twinsite_model::spec::Cidr;

/// A block of addresses. Text without a prefix length denotes a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressBlock {
    base: IpAddr,
    length: u8,
}

/// The text is not a valid address or block.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not an address or a block: write 198.51.100.7, or 198.51.100.0/29 without host bits"
)]
pub struct AddressBlockError(String);

impl AddressBlock {
    /// Returns the first address of the block.
    pub const fn base(&self) -> IpAddr {
        self.base
    }

    /// Returns the netmask in Robot's notation.
    pub fn netmask(&self) -> IpAddr {
        let length = u32::from(self.length);
        match self.base {
            IpAddr::V4(_) => IpAddr::V4(u32::MAX.checked_shl(32 - length).unwrap_or(0).into()),
            IpAddr::V6(_) => IpAddr::V6(u128::MAX.checked_shl(128 - length).unwrap_or(0).into()),
        }
    }
}

impl fmt::Display for AddressBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.length)
    }
}

impl FromStr for AddressBlock {
    type Err = AddressBlockError;
    fn from_str(text: &str) -> Result<Self, AddressBlockError> {
        let bad = || AddressBlockError(text.chars().take(60).collect());
        let Some((base, length)) = text.split_once('/') else {
            let base: IpAddr = text.parse().map_err(|_| bad())?;
            return Ok(Self {
                base,
                length: if base.is_ipv4() { 32 } else { 128 },
            });
        };

        // `Cidr` validates the prefix.
        text.parse::<Cidr>().map_err(|_| bad())?;
        Ok(Self {
            base: base.parse().map_err(|_| bad())?,
            length: length.parse().map_err(|_| bad())?,
        })
    }
}

impl TryFrom<String> for AddressBlock {
    type Error = AddressBlockError;
    fn try_from(text: String) -> Result<Self, AddressBlockError> {
        text.parse()
    }
}

impl From<AddressBlock> for String {
    fn from(block: AddressBlock) -> Self {
        block.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_address_parses_as_a_host_prefix() {
        let block = |text: &str| text.parse::<AddressBlock>().unwrap();
        assert_eq!(block("198.51.100.7"), block("198.51.100.7/32"));
        assert_eq!(block("2001:db8::7").to_string(), "2001:db8::7/128");
        assert_ne!(block("198.51.100.8"), block("198.51.100.8/30"));

        for wrong in [
            "",
            "198.51.100.9/30",
            "198.51.100.7/33",
            "198.51.100",
            "here",
        ] {
            assert!(wrong.parse::<AddressBlock>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn netmasks_are_written_as_robot_does() {
        let mask = |text: &str| text.parse::<AddressBlock>().unwrap().netmask().to_string();
        assert_eq!(mask("198.51.100.7"), "255.255.255.255");
        assert_eq!(mask("198.51.100.8/29"), "255.255.255.248");
        assert_eq!(mask("2001:db8:1::/64"), "ffff:ffff:ffff:ffff::");
        assert_eq!(mask("0.0.0.0/0"), "0.0.0.0");
    }
}
