//! A client's address as text, for the forwarding headers and for `ip_hash`.

use std::io::Write;
use std::net::IpAddr;

const LENGTH_MAX: usize = "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff".len();

/// An IP address in its usual notation. It needs no allocation.
#[derive(Clone, Copy)]
pub(crate) struct AddressText {
    bytes: [u8; LENGTH_MAX],
    length: u8,
}

impl AddressText {
    pub(crate) fn of(address: IpAddr) -> Self {
        let mut bytes = [0; LENGTH_MAX];
        let mut rest = &mut bytes[..];

        // The writes cannot fail, because every address fits.
        match address {
            // This avoids the formatting machinery for each connection.
            IpAddr::V4(address) => {
                for (separator, octet) in ["", ".", ".", "."].into_iter().zip(address.octets()) {
                    drop(rest.write(separator.as_bytes()));
                    drop(rest.write(itoa::Buffer::new().format(octet).as_bytes()));
                }
            }
            IpAddr::V6(address) => drop(write!(rest, "{address}")),
        }

        let length = (LENGTH_MAX - rest.len()) as u8;
        Self { bytes, length }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_written_as_usual() {
        for text in [
            "0.0.0.0",
            "10.99.100.255",
            "192.0.2.1",
            "2001:db8::1",
            "2001:1db8:ffff:ffff:ffff:ffff:ffff:ffff",
        ] {
            let written = AddressText::of(text.parse().unwrap());
            assert_eq!(written.as_bytes(), text.as_bytes());
        }
    }
}
