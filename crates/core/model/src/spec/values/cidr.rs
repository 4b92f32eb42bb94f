use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// An address prefix, `ADDRESS/LENGTH`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cidr(IpNet);

/// Why a string is not a prefix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not an address prefix: write ADDRESS/LENGTH without host bits, as in `10.1.0.0/16`"
)]
pub struct CidrError(String);

impl Cidr {
    /// The first address of the prefix.
    pub fn base(&self) -> IpAddr {
        self.0.addr()
    }

    /// The length of the prefix, in bits.
    pub fn length(&self) -> u8 {
        self.0.prefix_len()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    /// Whether the prefix covers its whole address family.
    pub fn is_everything(&self) -> bool {
        self.length() == 0
    }

    /// Replaces the prefix `from` with this one and keeps the host part, as a 1:1 NAT does. `None`
    /// if the address lies outside `from`, or the prefixes differ in family or length.
    pub fn translate(&self, from: &Self, to: SocketAddr) -> Option<SocketAddr> {
        if self.length() != from.length() || !from.contains(to.ip()) {
            return None;
        }

        let ip = match (self.0, to.ip()) {
            (IpNet::V4(own), IpAddr::V4(ip)) => IpAddr::V4(own.addr() | (ip & own.hostmask())),
            (IpNet::V6(own), IpAddr::V6(ip)) => IpAddr::V6(own.addr() | (ip & own.hostmask())),
            _ => return None,
        };
        Some(SocketAddr::new(ip, to.port()))
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for Cidr {
    type Err = CidrError;
    fn from_str(s: &str) -> Result<Self, CidrError> {
        let bad = || CidrError(s.chars().take(60).collect());
        let (base, length) = s.split_once('/').ok_or_else(bad)?;
        let base: IpAddr = base.parse().map_err(|_| bad())?;
        let length: u8 = length.parse().map_err(|_| bad())?;

        let prefix = IpNet::new(base, length).map_err(|_| bad())?;
        let has_host_bits = prefix.network() != base;
        if has_host_bits {
            return Err(bad());
        }
        Ok(Self(prefix))
    }
}

impl TryFrom<String> for Cidr {
    type Error = CidrError;
    fn try_from(s: String) -> Result<Self, CidrError> {
        s.parse()
    }
}

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> String {
        cidr.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(s: &str) -> Cidr {
        s.parse().unwrap()
    }

    #[test]
    fn contains_and_translates() {
        let near = cidr("127.7.2.0/24");
        let far = cidr("127.7.12.0/24");
        assert!(near.contains("127.7.2.9".parse().unwrap()));
        assert!(!near.contains("127.7.3.9".parse().unwrap()));

        let to = "127.7.2.9:80".parse().unwrap();
        assert_eq!(
            far.translate(&near, to),
            Some("127.7.12.9:80".parse().unwrap())
        );
        assert_eq!(near.translate(&far, to), None);
        assert!(cidr("::/0").contains("2001:db8::1".parse().unwrap()));

        for bad in ["10.0.0.1/8", "10.0.0.0/33", "x/8", "10.0.0.0"] {
            assert!(bad.parse::<Cidr>().is_err(), "{bad}");
        }
    }
}
