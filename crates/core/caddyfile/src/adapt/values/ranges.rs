//! Ranges of addresses. Unlike in cluster.toml, host bits may be set and the prefix length is
//! optional.

use crate::adapt::diagnostics::{Diagnostics, shown};
use crate::document::Word;
use std::net::IpAddr;
use twinsite_model::spec::Cidr;

/// Caddy's `private_ranges`.
const PRIVATE: [&str; 6] = [
    "192.168.0.0/16",
    "172.16.0.0/12",
    "10.0.0.0/8",
    "127.0.0.0/8",
    "fd00::/8",
    "::1/128",
];

/// Adds the ranges of these words to a list, without duplicates.
pub(crate) fn add(words: &[Word], list: &mut Vec<Cidr>, notes: &mut Diagnostics) {
    for word in words {
        let own = [word.text.as_str()];
        for text in if word.text == "private_ranges" {
            &PRIVATE[..]
        } else {
            &own
        } {
            match range(text) {
                Some(range) if list.contains(&range) => {}
                Some(range) => list.push(range),
                None => {
                    let what = format!("`{}` is not a range of addresses", shown(text));
                    notes.error::<()>(
                        &word.place,
                        what,
                        "write `192.0.2.0/24`, `192.0.2.1` or `private_ranges`",
                    );
                }
            }
        }
    }
}

fn range(text: &str) -> Option<Cidr> {
    let (address, length) = text
        .split_once('/')
        .map_or((text, None), |(address, length)| (address, Some(length)));
    let address: IpAddr = address.parse().ok()?;
    let width: u32 = if address.is_ipv4() { 32 } else { 128 };
    let length = length.map_or(Some(width), |length| length.parse().ok())?;
    let hosts = width.checked_sub(length)?;
    let base = match address {
        IpAddr::V4(v4) => {
            let mask = u32::MAX.checked_shl(hosts).unwrap_or(0);
            IpAddr::V4((v4.to_bits() & mask).into())
        }
        IpAddr::V6(v6) => {
            let mask = u128::MAX.checked_shl(hosts).unwrap_or(0);
            IpAddr::V6((v6.to_bits() & mask).into())
        }
    };
    format!("{base}/{length}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_may_have_host_bits_set() {
        let normalize = |text: &str| range(text).map(|range| range.to_string());
        assert_eq!(normalize("10.1.2.3/8"), Some("10.0.0.0/8".to_owned()));
        assert_eq!(normalize("10.1.2.3"), Some("10.1.2.3/32".to_owned()));
        assert_eq!(normalize("::1"), Some("::1/128".to_owned()));
        assert_eq!(normalize("0.0.0.0/0"), Some("0.0.0.0/0".to_owned()));
        assert!(
            normalize("10.0.0.0/33").is_none()
                && normalize("x").is_none()
                && normalize("10.0.0.0/").is_none()
        );
    }
}
