//! Carries a relay's channel over TLS. It uses the peer port, but not gRPC, whose threads renew the
//! leases.

use super::pb;
use super::wire::{self, MalformedMessage};
use prost::Message;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use twinsite_cluster_tasks::{FlowChange, ForwarderStatus, RelayChannel, RelayEnd, RelayMessage};
use twinsite_floating_ip::{Flow, IceCheck};

/// The name of the protocol in the TLS handshake. An earlier version rejects it.
pub(crate) const RELAY_PROTOCOL: &[u8] = b"twinsite-relay/1";
/// Enough for the longest list and a full queue.
const FRAME_BYTES_MAX: usize = 32 << 20;

/// Returns a channel whose messages pass this stream, and spawns the task that copies them.
///
/// The stream closes with the channel. An I/O error or an invalid frame closes both.
pub(crate) fn channel(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> RelayChannel {
    // Each end receives what the other sends. The task uses `far_end` on behalf of the peer.
    let (own, far_end) = RelayChannel::pair();
    let RelayChannel {
        sender,
        mut receiver,
    } = far_end;

    let (mut reader, mut sink) = tokio::io::split(stream);
    tokio::spawn(async move {
        let read = async {
            while sender.send(read_frame(&mut reader).await?).await.is_ok() {}
            io::Result::Ok(())
        };

        let write = async {
            while let Some(message) = receiver.recv().await {
                sink.write_all(&encode(message)).await?;
                sink.flush().await?;
            }
            Ok(())
        };

        let ended = tokio::select! {
            ended = read => ended,
            ended = write => ended,
            () = sender.closed() => Ok(()),
        };
        tracing::debug!(?ended, "relay link closed");

        // After a TCP reset the other process may still run, so the relay waits briefly for a new
        // link before it gives connections up. A closed channel alone would not tell it of the
        // reset.
        if let Err(error) = ended
            && matches!(
                error.kind(),
                io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted
            )
        {
            let reset = RelayMessage {
                is_reset: true,
                ..RelayMessage::default()
            };
            drop(sender.send(reset).await);
        }
    });
    own
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<RelayMessage> {
    let length = reader.read_u32().await? as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::other("a message is too large"));
    }
    let mut frame = vec![0; length];
    reader.read_exact(&mut frame).await?;
    decode(&frame).map_err(io::Error::other)
}

/// Encodes a message as a frame: its length in four bytes, and then its protobuf. `is_reset` is not
/// sent, because only the receiving transport sets it.
fn encode(message: RelayMessage) -> Vec<u8> {
    let RelayMessage {
        changes,
        version,
        status,
        packets,
        ice_checks,
        received_bytes,
        delivers,
        is_reset: _,
    } = message;

    let changes = changes.into_iter().map(|(flow, change)| pb::RelayChange {
        address: wire::address_to_pb(flow.address),
        connection: Some(wire::connection_to_pb(flow.tuple)),
        removed: change != FlowChange::Added,
        aborted: change == FlowChange::Aborted,
    });
    let status = status.map(|status| pb::RelayStatus {
        confirmed: status.confirmed,
        held: status.held.into_iter().map(wire::address_to_pb).collect(),
        retiring: status.is_retiring,
    });

    let ice_checks = ice_checks
        .into_iter()
        .map(|IceCheck { flow, request }| pb::RelayIceCheck {
            address: wire::address_to_pb(flow.address),
            connection: Some(wire::connection_to_pb(flow.tuple)),
            request,
        });

    let frame = pb::RelayFrame {
        changes: changes.collect(),
        version,
        status,
        packets,
        ice_checks: ice_checks.collect(),
        received_bytes,
        keeper_delivers: delivers.get(&RelayEnd::Keeper).copied(),
        owner_delivers: delivers.get(&RelayEnd::Owner).copied(),
    };

    let length = frame.encoded_len();
    let mut bytes = Vec::with_capacity(4 + length);
    bytes.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    frame.encode_raw(&mut bytes);
    bytes
}

/// Reverses `encode`, for a frame without its length prefix. One invalid address or port rejects
/// the whole frame.
fn decode(frame: &[u8]) -> Result<RelayMessage, MalformedMessage> {
    let pb::RelayFrame {
        changes,
        version,
        status,
        packets,
        ice_checks,
        received_bytes,
        keeper_delivers,
        owner_delivers,
    } = pb::RelayFrame::decode(frame)
        .map_err(|_| MalformedMessage("not a message of the relay"))?;

    let changes = changes.into_iter().map(|m| {
        let flow = flow(&m.address, m.connection)?;
        // `aborted` counts only with `removed`. The keeper has then given the connection up, and
        // the owner must reset the client.
        let end = if m.aborted {
            FlowChange::Aborted
        } else {
            FlowChange::Closed
        };
        Ok((flow, if m.removed { end } else { FlowChange::Added }))
    });

    let status = status.map(|m| {
        let held = m
            .held
            .iter()
            .map(|address| wire::address(address))
            .collect::<Result<_, _>>()?;
        Ok(ForwarderStatus {
            confirmed: m.confirmed,
            held,
            is_retiring: m.retiring,
        })
    });

    let ice_checks = ice_checks.into_iter().map(|m| {
        Ok(IceCheck {
            flow: flow(&m.address, m.connection)?,
            request: m.request,
        })
    });
    let delivers = [
        (RelayEnd::Keeper, keeper_delivers),
        (RelayEnd::Owner, owner_delivers),
    ];

    Ok(RelayMessage {
        changes: changes.collect::<Result<_, _>>()?,
        version,
        status: status.transpose()?,
        packets,
        ice_checks: ice_checks.collect::<Result<_, _>>()?,
        received_bytes,
        is_reset: false,
        delivers: delivers
            .into_iter()
            .filter_map(|(end, delivers)| Some((end, delivers?)))
            .collect(),
    })
}

fn flow(address: &[u8], connection: Option<pb::RollConnection>) -> Result<Flow, MalformedMessage> {
    Ok(Flow {
        address: wire::address(address)?,
        tuple: wire::connection(connection.unwrap_or_default())?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sample() -> RelayMessage {
        let flow = Flow::new(
            "[2001:db8::9]:5000".parse().unwrap(),
            "[2001:db8::1]:443".parse().unwrap(),
        );

        RelayMessage {
            changes: [FlowChange::Added, FlowChange::Closed, FlowChange::Aborted]
                .map(|change| (flow, change))
                .into(),
            version: Some(0),
            status: Some(ForwarderStatus {
                confirmed: 7,
                held: [flow.address].into(),
                is_retiring: true,
            }),
            packets: vec![vec![1, 2], vec![]],
            ice_checks: vec![IceCheck {
                flow,
                request: vec![0, 1],
            }],
            received_bytes: Some(0),
            is_reset: false,
            delivers: [(RelayEnd::Keeper, false), (RelayEnd::Owner, true)].into(),
        }
    }

    #[tokio::test]
    async fn messages_pass_unchanged_until_one_is_too_large() {
        let (near, mut far) = tokio::io::duplex(4_096);
        let mut near = channel(near);
        for message in [sample(), RelayMessage::default()] {
            near.sender.send(message.clone()).await.unwrap();
            assert_eq!(read_frame(&mut far).await.unwrap(), message);
        }
        far.write_u32(u32::MAX).await.unwrap();
        assert_eq!(near.receiver.recv().await, None);
    }

    proptest! {
        #[test]
        fn a_damaged_frame_is_rejected_or_can_be_sent_again(at: prop::sample::Index, byte: u8) {
            let mut frame = encode(sample()).split_off(4);
            *at.get_mut(&mut frame) = byte;
            if let Ok(message) = decode(&frame) {
                prop_assert_eq!(decode(&encode(message.clone())[4..]), Ok(message));
            }
        }
    }
}
