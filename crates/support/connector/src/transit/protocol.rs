//! The beginning of a transit connection.
//!
//! | sender | bytes |
//! |---|---|
//! | caller | [`FIRST_BYTE`], and then a TLS handshake for [`TLS_PROTOCOL`] |
//! | caller | the purpose, the length of the address in two bytes, and the target's `host:port` |
//! | node | one byte with the result of its connection to the target |

use crate::connector::{ConnectError, Purpose};
use crate::shortage::transit_is_unavailable;
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};

/// No TLS record begins like this. The node can thus keep the handshake away from the threads that
/// renew its lease.
pub const FIRST_BYTE: u8 = b'T';
pub const TLS_PROTOCOL: &[u8] = b"twinsite-transit/1";

/// A host name has up to 253 characters.
const ADDRESS_BYTES_MAX: usize = 260;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) purpose: Purpose,
    pub(super) address: String,
}

impl Request {
    pub(super) fn encode(&self) -> Vec<u8> {
        let purpose = match self.purpose {
            Purpose::Requests | Purpose::Upgrade | Purpose::Grpc => 0,
            Purpose::Probe => 1,
            Purpose::Tunnel => 2,
        };
        let length = u16::try_from(self.address.len()).unwrap_or(u16::MAX);
        [
            &[purpose][..],
            &length.to_be_bytes(),
            self.address.as_bytes(),
        ]
        .concat()
    }

    /// Reads no byte beyond the request.
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let purpose = match from.read_u8().await? {
            0 => Purpose::Requests,
            1 => Purpose::Probe,
            2 => Purpose::Tunnel,
            _ => return Err(ErrorKind::InvalidData.into()),
        };

        let length = usize::from(from.read_u16().await?);
        if length > ADDRESS_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }

        let mut address = vec![0; length];
        from.read_exact(&mut address).await?;
        let address = String::from_utf8(address).map_err(|_| ErrorKind::InvalidData)?;
        Ok(Self { purpose, address })
    }
}

/// The result of the node's connection to the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    Connected = 0,
    Refused = 1,
    Unreachable = 2,
    Late = 3,
    Unresolved = 4,
    /// The node's specification does not have that target at its site.
    Denied = 5,
    /// The node lacks a port or a descriptor.
    Shortage = 6,
}

impl Reply {
    /// An unknown failure counts as a refusal.
    pub(super) const fn decode(byte: u8) -> Self {
        match byte {
            0 => Self::Connected,
            2 => Self::Unreachable,
            3 => Self::Late,
            4 => Self::Unresolved,
            5 => Self::Denied,
            6 => Self::Shortage,
            _ => Self::Refused,
        }
    }

    pub(super) fn of_failure(error: &ConnectError) -> Self {
        match error {
            _ if error.shortage().is_some() => Self::Shortage,
            ConnectError::Unresolved { .. } => Self::Unresolved,
            ConnectError::Late(_) | ConnectError::HandshakeTimeout(_) => Self::Late,
            ConnectError::Refused(error) if error.kind() != ErrorKind::ConnectionRefused => {
                Self::Unreachable
            }
            ConnectError::Refused(_) | ConnectError::Tls(_) => Self::Refused,
        }
    }

    /// Returns the result that a direct connection would have had.
    pub(super) fn result(self, address: &str, timeout: Duration) -> Result<(), ConnectError> {
        let error = match self {
            Self::Connected => return Ok(()),
            Self::Refused => io::Error::from(ErrorKind::ConnectionRefused).into(),
            Self::Unreachable => io::Error::from(ErrorKind::HostUnreachable).into(),
            Self::Late => ConnectError::Late(timeout),
            Self::Unresolved => ConnectError::Unresolved {
                host: address.to_owned(),
                why: "the node at its site finds no address".to_owned(),
            },
            Self::Denied => io::Error::from(ErrorKind::PermissionDenied).into(),
            Self::Shortage => transit_is_unavailable(),
        };
        Err(error)
    }
}
