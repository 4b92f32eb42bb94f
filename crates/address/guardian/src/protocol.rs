//! The protocol between node and guardian: length-prefixed protobuf messages.
//!
//! The guardian ignores a frame whose token is older than the one that the process holds.
//!
//! All kinds of frame share one message, in which the unused fields keep their defaults.

use super::HeldAddress;
use std::net::SocketAddr;
use std::time::Duration;
use twinsite_model::{BootTime, FloatingIpName, Incarnation, InterfaceName, Token};

/// The largest frame, in bytes. Frames hold a name, a few addresses and numbers.
pub(super) const FRAME_BYTES_MAX: usize = 16 * 1024;

/// The guardian's only message, sent once per connection: the process is watched, and recorded for
/// the next guardian.
pub(super) const WATCHED: u8 = 1;

/// A frame sent by the node.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Frame {
    /// Identifies the process. The first frame on every connection, with the socket of the process's
    /// second gates attached.
    Hello { incarnation: Incarnation },
    Holding {
        holding: HeldAddress,
        until: BootTime,
        /// Time before `until` from which the guardian kills a silent node.
        slack: Duration,
    },
    /// The node has released an address.
    Released { ip: FloatingIpName, token: Token },
    /// Heartbeat.
    Alive,
    /// The node has reported all its addresses on this connection. The guardian forgets any others
    /// from an earlier connection.
    Complete,
}

/// An invalid frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid frame")]
pub struct BadFrame;

/// The body of a frame. `kind` is one of the constants below, and selects the variant of `Frame`.
#[derive(Clone, PartialEq, prost::Message)]
struct Wire {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(fixed64, tag = "2")]
    incarnation: u64,
    #[prost(string, tag = "3")]
    ip: String,
    /// Socket addresses of the floating IP, one for each port. They must be free after a release.
    #[prost(string, repeated, tag = "4")]
    addresses: Vec<String>,
    #[prost(uint64, tag = "5")]
    generation: u64,
    #[prost(uint64, tag = "6")]
    epoch: u64,
    /// End of the lease, counted from the host's boot.
    #[prost(uint64, tag = "7")]
    until_nanos: u64,
    #[prost(uint64, tag = "8")]
    slack_nanos: u64,
    /// Network interface from which the address must be removed when the node exits. Empty if the
    /// address is on no interface.
    #[prost(string, tag = "9")]
    interface: String,
}

const HELLO: u32 = 1;
const HOLDING: u32 = 2;
const RELEASED: u32 = 3;
const ALIVE: u32 = 4;
const COMPLETE: u32 = 5;

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Encodes a frame: the body's length in four little-endian bytes, and then the body. Only `decode`
/// enforces `FRAME_BYTES_MAX`.
pub(super) fn encode(frame: &Frame) -> Vec<u8> {
    use prost::Message;

    let wire = match frame {
        Frame::Hello { incarnation } => Wire {
            kind: HELLO,
            incarnation: incarnation.0,
            ..Wire::default()
        },
        Frame::Holding {
            holding,
            until,
            slack,
        } => Wire {
            kind: HOLDING,
            ip: holding.ip.to_string(),
            addresses: holding.addresses.iter().map(ToString::to_string).collect(),
            generation: holding.token.generation.0,
            epoch: holding.token.epoch.0,
            until_nanos: nanos(until.0),
            slack_nanos: nanos(*slack),
            interface: holding
                .interface
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            ..Wire::default()
        },
        Frame::Released { ip, token } => Wire {
            kind: RELEASED,
            ip: ip.to_string(),
            generation: token.generation.0,
            epoch: token.epoch.0,
            ..Wire::default()
        },
        Frame::Alive => Wire {
            kind: ALIVE,
            ..Wire::default()
        },
        Frame::Complete => Wire {
            kind: COMPLETE,
            ..Wire::default()
        },
    };

    let body = wire.encode_to_vec();
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let mut bytes = length.to_le_bytes().to_vec();
    bytes.extend_from_slice(&body);
    bytes
}

/// Removes one frame from the front of `buffer`; `None` if it is incomplete.
pub(super) fn decode(buffer: &mut Vec<u8>) -> Result<Option<Frame>, BadFrame> {
    let Some((head, rest)) = buffer.split_first_chunk::<4>() else {
        return Ok(None);
    };

    let length = u32::from_le_bytes(*head) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(BadFrame);
    }
    let Some(body) = rest.get(..length) else {
        return Ok(None);
    };

    let frame = frame(body)?;
    buffer.drain(..4 + length);
    Ok(Some(frame))
}

/// Decodes the body of one frame, without its length prefix.
///
/// An unknown kind, or an invalid name or address, makes the frame invalid. Fields that the kind
/// does not use are ignored.
fn frame(body: &[u8]) -> Result<Frame, BadFrame> {
    use prost::Message;

    let wire = Wire::decode(body).map_err(|_| BadFrame)?;
    let token = Token::new(wire.generation, wire.epoch);

    Ok(match wire.kind {
        HELLO => Frame::Hello {
            incarnation: Incarnation(wire.incarnation),
        },
        HOLDING => {
            let addresses = wire
                .addresses
                .iter()
                .map(|address| address.parse::<SocketAddr>());
            let addresses = addresses.collect::<Result<_, _>>().map_err(|_| BadFrame)?;
            let ip = FloatingIpName::new(wire.ip).map_err(|_| BadFrame)?;
            let interface = Some(wire.interface).filter(|interface| !interface.is_empty());
            let interface = interface
                .map(InterfaceName::new)
                .transpose()
                .map_err(|_| BadFrame)?;

            Frame::Holding {
                holding: HeldAddress {
                    ip,
                    addresses,
                    interface,
                    token,
                },
                until: BootTime(Duration::from_nanos(wire.until_nanos)),
                slack: Duration::from_nanos(wire.slack_nanos),
            }
        }
        RELEASED => Frame::Released {
            ip: FloatingIpName::new(wire.ip).map_err(|_| BadFrame)?,
            token,
        },
        ALIVE => Frame::Alive,
        COMPLETE => Frame::Complete,
        _ => return Err(BadFrame),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_in_pieces() {
        let holding = HeldAddress {
            ip: FloatingIpName::new("public").unwrap(),
            addresses: vec![
                "127.0.0.10:8080".parse().unwrap(),
                "[::1]:80".parse().unwrap(),
            ],
            interface: None,
            token: Token::new(1, 7),
        };

        let frames = [
            Frame::Hello {
                incarnation: Incarnation(9),
            },
            Frame::Holding {
                holding,
                until: BootTime(Duration::from_nanos(123_456_789)),
                slack: Duration::from_millis(20),
            },
            Frame::Released {
                ip: FloatingIpName::new("public").unwrap(),
                token: Token::new(1, 7),
            },
            Frame::Alive,
            Frame::Complete,
        ];

        let bytes: Vec<u8> = frames.iter().flat_map(encode).collect();
        let mut buffer = Vec::new();
        let mut read = Vec::new();
        for byte in bytes {
            buffer.push(byte);
            while let Some(frame) = decode(&mut buffer).unwrap() {
                read.push(frame);
            }
        }

        assert_eq!(read, frames);
        assert!(buffer.is_empty());
        assert_eq!(decode(&mut vec![0xff; 8]), Err(BadFrame));
    }

    fn every_kind() -> Vec<Vec<u8>> {
        let ip = FloatingIpName::new("public").unwrap();
        let addresses = vec![
            "127.0.0.10:80".parse().unwrap(),
            "[::1]:443".parse().unwrap(),
        ];
        let token = Token::new(3, 7);
        let interface = Some(InterfaceName::new("eth0").unwrap());
        let holding = HeldAddress {
            ip: ip.clone(),
            addresses,
            interface,
            token,
        };

        let until = BootTime(Duration::from_secs(1_000));
        let slack = Duration::from_millis(20);
        let frames = [
            Frame::Hello {
                incarnation: Incarnation(9),
            },
            Frame::Holding {
                holding,
                until,
                slack,
            },
            Frame::Released { ip, token },
            Frame::Alive,
            Frame::Complete,
        ];
        frames.iter().map(encode).collect()
    }

    proptest::proptest! {
        #![proptest_config(twinsite_fuzz::config())]

        /// Any input yields an error or frames that round-trip, and no byte is read twice.
        #[test]
        fn fuzz_guardian_frames(bytes in twinsite_fuzz::mutated(every_kind())) {
            let mut left = bytes;
            loop {
                let before = left.len();
                let Ok(Some(frame)) = decode(&mut left) else { break };
                proptest::prop_assert!(left.len() < before);
                proptest::prop_assert_eq!(decode(&mut encode(&frame)), Ok(Some(frame)));
            }
        }
    }
}
