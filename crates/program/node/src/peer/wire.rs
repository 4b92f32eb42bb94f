//! Converts between domain types and protobuf. Incoming values are checked and bounded.

use super::pb;
use std::net::IpAddr;
use std::time::Duration;
use twinsite_cluster_tasks::{PIECE_MAX, PermitGrant, SyncChunk, SyncMessage};
use twinsite_controller::report::UNABLE_LENGTH_MAX;
use twinsite_controller::{Release, ReleaseSource, Renewal, RenewalAnswer, RenewalRefusal};
use twinsite_floating_ip::ConnectionTuple;
use twinsite_model::{
    ApplyResult, Command, Effect, Event, FloatingIpName, Incarnation, NodeId, Refusal, Revision,
    RoomKey, Token, UpstreamName, WallTime,
};
use twinsite_rooms::{Gossip, NodeConnections, PIN_BATCH_MAX, PinUpdate, RoomPin};

/// Maximum number of entries in one list of a message.
pub(super) const LIST_MAX: usize = 20_000;

/// A message that does not follow the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub struct MalformedMessage(pub(super) &'static str);

impl From<MalformedMessage> for tonic::Status {
    fn from(malformed: MalformedMessage) -> Self {
        Self::invalid_argument(malformed.to_string())
    }
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

pub(super) fn bounded(line: &str) -> String {
    line.chars().take(UNABLE_LENGTH_MAX).collect()
}

pub(super) fn token_to_pb(token: Token) -> pb::Token {
    pb::Token {
        generation: token.generation.0,
        epoch: token.epoch.0,
    }
}

pub(super) fn token(token: pb::Token) -> Token {
    Token::new(token.generation, token.epoch)
}

pub(super) fn required_token(field: Option<pb::Token>) -> Result<Token, MalformedMessage> {
    field
        .map(token)
        .ok_or(MalformedMessage("a token is missing"))
}

pub(super) fn ip_name(name: String) -> Result<FloatingIpName, MalformedMessage> {
    FloatingIpName::new(name).map_err(|_| MalformedMessage("not the name of a floating IP"))
}

pub(super) fn upstream_name(name: String) -> Result<UpstreamName, MalformedMessage> {
    UpstreamName::new(name).map_err(|_| MalformedMessage("not the name of an upstream"))
}

pub(super) fn room(bytes: &[u8]) -> Result<RoomKey, MalformedMessage> {
    bytes
        .try_into()
        .map(RoomKey)
        .map_err(|_| MalformedMessage("a room key has 16 bytes"))
}

pub(super) fn permit_to_pb(grant: PermitGrant) -> pb::GetRedisPermitResponse {
    pb::GetRedisPermitResponse {
        token: Some(token_to_pb(grant.token)),
        server: grant.server.to_string(),
        duration_nanos: nanos(grant.duration),
        barrier: grant.barrier.map(|terms| pb::PermitBarrier {
            version: terms.version,
            replicas: terms.replicas.iter().map(ToString::to_string).collect(),
            has_all_writes: terms.has_all_writes,
        }),
    }
}

pub(super) fn permit(
    message: &pb::GetRedisPermitResponse,
) -> Result<Option<PermitGrant>, MalformedMessage> {
    let Some(token) = message.token.map(token) else {
        return Ok(None);
    };

    let address = |text: &String| {
        text.parse()
            .map_err(|_| MalformedMessage("not the address of a server"))
    };
    let terms = |terms: &pb::PermitBarrier| {
        Ok(twinsite_model::BarrierTerms {
            version: terms.version,
            replicas: terms
                .replicas
                .iter()
                .map(address)
                .collect::<Result<_, _>>()?,
            has_all_writes: terms.has_all_writes,
        })
    };

    Ok(Some(PermitGrant {
        server: address(&message.server)?,
        token,
        duration: Duration::from_nanos(message.duration_nanos),
        barrier: message.barrier.as_ref().map(terms).transpose()?,
    }))
}

/// Converts a renewal, and `more` of the same node and incarnation.
pub(super) fn renewals_to_pb(first: &Renewal, more: &[Renewal]) -> pb::RenewRequest {
    let further = |renewal: &Renewal| pb::FurtherRenewal {
        ip: renewal.ip.to_string(),
        token: Some(token_to_pb(renewal.token)),
        sequence: renewal.seq,
        holding: renewal.holding,
    };

    pb::RenewRequest {
        ip: first.ip.to_string(),
        node: first.node.0,
        incarnation: first.incarnation.0,
        token: Some(token_to_pb(first.token)),
        sequence: first.seq,
        holding: first.holding,
        more: more.iter().map(further).collect(),
    }
}

/// Returns at least one renewal.
pub(super) fn renewals(message: pb::RenewRequest) -> Result<Vec<Renewal>, MalformedMessage> {
    if message.more.len() > LIST_MAX {
        return Err(MalformedMessage("a list is too long"));
    }

    let first = pb::FurtherRenewal {
        ip: message.ip,
        token: message.token,
        sequence: message.sequence,
        holding: message.holding,
    };
    let convert = |renewal: pb::FurtherRenewal| {
        Ok(Renewal {
            ip: ip_name(renewal.ip)?,
            node: NodeId(message.node),
            incarnation: Incarnation(message.incarnation),
            token: required_token(renewal.token)?,
            seq: renewal.sequence,
            holding: renewal.holding,
        })
    };
    std::iter::once(first)
        .chain(message.more)
        .map(convert)
        .collect()
}

pub(super) fn answer_to_pb(answer: RenewalAnswer) -> pb::RenewResponse {
    match answer {
        RenewalAnswer::Granted { seq, lease } => pb::RenewResponse {
            sequence: seq,
            lease_nanos: Some(nanos(lease)),
            refusal: pb::RenewRefusal::Unspecified.into(),
            more: Vec::new(),
        },
        RenewalAnswer::Refused { seq, why } => {
            let refusal = match why {
                RenewalRefusal::NotLeader => pb::RenewRefusal::NotLeader,
                RenewalRefusal::NoQuorum => pb::RenewRefusal::NoQuorum,
                RenewalRefusal::MoveProposed => pb::RenewRefusal::MoveProposed,
                RenewalRefusal::Busy => pb::RenewRefusal::Busy,
                RenewalRefusal::NotOwner => pb::RenewRefusal::NotOwner,
                RenewalRefusal::Revoked => pb::RenewRefusal::Revoked,
                RenewalRefusal::Released => pb::RenewRefusal::Released,
            };
            pb::RenewResponse {
                sequence: seq,
                lease_nanos: None,
                refusal: refusal.into(),
                more: Vec::new(),
            }
        }
    }
}

pub(super) fn answer(message: &pb::RenewResponse) -> Result<RenewalAnswer, MalformedMessage> {
    if let Some(nanos) = message.lease_nanos {
        return Ok(RenewalAnswer::Granted {
            seq: message.sequence,
            lease: Duration::from_nanos(nanos),
        });
    }

    let why = match message.refusal() {
        pb::RenewRefusal::NotLeader => RenewalRefusal::NotLeader,
        pb::RenewRefusal::NoQuorum => RenewalRefusal::NoQuorum,
        pb::RenewRefusal::MoveProposed => RenewalRefusal::MoveProposed,
        pb::RenewRefusal::Busy => RenewalRefusal::Busy,
        pb::RenewRefusal::NotOwner => RenewalRefusal::NotOwner,
        pb::RenewRefusal::Revoked => RenewalRefusal::Revoked,
        pb::RenewRefusal::Released => RenewalRefusal::Released,
        pb::RenewRefusal::Unspecified => {
            return Err(MalformedMessage("neither granted nor refused"));
        }
    };

    Ok(RenewalAnswer::Refused {
        seq: message.sequence,
        why,
    })
}

/// Converts a release, and `more` of the same node, incarnation and source.
pub(super) fn releases_to_pb(first: &Release, more: &[Release]) -> pb::ReleaseRequest {
    let token = |release: &Release| Some(token_to_pb(release.token));
    pb::ReleaseRequest {
        ip: first.ip.to_string(),
        node: first.node.0,
        incarnation: first.incarnation.0,
        token: token(first),
        by_guardian: first.by != ReleaseSource::Holder,
        reloads: first.by == ReleaseSource::ReloadingHolder,
        more: more
            .iter()
            .map(|next| pb::ReleasedToken {
                ip: next.ip.to_string(),
                token: token(next),
            })
            .collect(),
    }
}

/// Returns at least one release.
pub(super) fn releases(message: pb::ReleaseRequest) -> Result<Vec<Release>, MalformedMessage> {
    if message.more.len() > LIST_MAX {
        return Err(MalformedMessage("a list is too long"));
    }

    let node = NodeId(message.node);
    let incarnation = Incarnation(message.incarnation);
    let by = match (message.reloads, message.by_guardian) {
        (true, _) => ReleaseSource::ReloadingHolder,
        (false, true) => ReleaseSource::Guardian,
        (false, false) => ReleaseSource::Holder,
    };
    let all = std::iter::once(pb::ReleasedToken {
        ip: message.ip,
        token: message.token,
    })
    .chain(message.more);

    all.map(|it| {
        Ok(Release {
            ip: ip_name(it.ip)?,
            node,
            incarnation,
            token: required_token(it.token)?,
            by,
        })
    })
    .collect()
}

pub(super) fn pin_to_pb(room: RoomKey, pin: &RoomPin) -> pb::Pin {
    pb::Pin {
        room: room.0.to_vec(),
        upstream: pin.upstream.to_string(),
        token: Some(token_to_pb(pin.token)),
        version: pin.version,
    }
}

pub(super) fn pin(message: pb::Pin) -> Result<PinUpdate, MalformedMessage> {
    let pin = RoomPin {
        upstream: upstream_name(message.upstream)?,
        token: required_token(message.token)?,
        version: message.version,
    };
    Ok(PinUpdate {
        room: room(&message.room)?,
        pin,
    })
}

pub(super) fn gossip_to_pb(gossip: &Gossip) -> pb::SpreadPinsRequest {
    let connections = gossip
        .connections
        .as_ref()
        .map(|counts| pb::ConnectionCounts {
            rooms: counts
                .rooms
                .iter()
                .map(|(room, count)| pb::RoomConnections {
                    room: room.0.to_vec(),
                    count: *count,
                })
                .collect(),
            upstreams: counts
                .upstreams
                .iter()
                .map(|(upstream, count)| pb::UpstreamConnections {
                    upstream: upstream.to_string(),
                    count: *count,
                })
                .collect(),
        });

    let pins = gossip
        .pins
        .iter()
        .map(|update| pin_to_pb(update.room, &update.pin))
        .collect();
    pb::SpreadPinsRequest { pins, connections }
}

pub(super) fn gossip(
    from: NodeId,
    message: pb::SpreadPinsRequest,
) -> Result<Gossip, MalformedMessage> {
    let counts = |counts: pb::ConnectionCounts| -> Result<_, MalformedMessage> {
        let rooms = counts.rooms.into_iter().take(LIST_MAX);
        let upstreams = counts.upstreams.into_iter().take(LIST_MAX);
        Ok(NodeConnections {
            rooms: rooms
                .map(|entry| Ok((room(&entry.room)?, entry.count)))
                .collect::<Result<_, _>>()?,
            upstreams: upstreams
                .map(|entry| Ok((upstream_name(entry.upstream)?, entry.count)))
                .collect::<Result<_, _>>()?,
        })
    };

    let pins = message
        .pins
        .into_iter()
        .take(PIN_BATCH_MAX)
        .map(pin)
        .collect::<Result<_, _>>()?;
    Ok(Gossip {
        from,
        pins,
        connections: message.connections.map(counts).transpose()?,
    })
}

/// Converts an update of the list of client connections at a floating IP, which the wire calls a
/// roll.
///
/// The owner replicates the list so that the next owner can reset these connections after a crash.
pub(super) fn sync_message_to_pb(call: SyncMessage) -> pb::CallRollRequest {
    use pb::call_roll_request::Piece as Pb;

    let piece = match call.piece {
        SyncChunk::Changes { from, changes, sum } => {
            let changes = changes
                .into_iter()
                .map(|(connection, open)| pb::RollChange {
                    connection: Some(connection_to_pb(connection)),
                    open,
                });
            Pb::Changes(pb::RollChanges {
                from,
                changes: changes.collect(),
                sum,
            })
        }
        SyncChunk::Part {
            at,
            number,
            connections,
            until,
            last,
        } => {
            let connections = connections.into_iter().map(connection_to_pb).collect();
            Pb::Part(pb::RollPart {
                at,
                number,
                connections,
                until,
                last,
            })
        }
    };

    pb::CallRollRequest {
        ip: call.ip.to_string(),
        token: Some(token_to_pb(call.token)),
        piece: Some(piece),
    }
}

/// Reverses [`sync_message_to_pb`]. Checks the form and the length, but not the checksum or the
/// numbering: those depend on the receiver's copy of the list.
pub(super) fn sync_message(message: pb::CallRollRequest) -> Result<SyncMessage, MalformedMessage> {
    use pb::call_roll_request::Piece as Pb;

    let too_long = |length: usize| length > PIECE_MAX;
    let piece = match message
        .piece
        .ok_or(MalformedMessage("the connection update is missing"))?
    {
        Pb::Changes(message) if too_long(message.changes.len()) => {
            return Err(MalformedMessage("a list is too long"));
        }
        Pb::Part(message) if too_long(message.connections.len()) => {
            return Err(MalformedMessage("a list is too long"));
        }
        Pb::Changes(message) => {
            let change = |change: pb::RollChange| {
                let missing = MalformedMessage("a connection is missing");
                Ok((connection(change.connection.ok_or(missing)?)?, change.open))
            };
            let changes = message
                .changes
                .into_iter()
                .map(change)
                .collect::<Result<_, MalformedMessage>>()?;
            SyncChunk::Changes {
                from: message.from,
                changes,
                sum: message.sum,
            }
        }
        Pb::Part(message) => {
            let connections = message
                .connections
                .into_iter()
                .map(connection)
                .collect::<Result<_, _>>()?;
            SyncChunk::Part {
                at: message.at,
                number: message.number,
                connections,
                until: message.until,
                last: message.last,
            }
        }
    };

    Ok(SyncMessage {
        ip: ip_name(message.ip)?,
        token: required_token(message.token)?,
        piece,
    })
}

pub(super) fn address_to_pb(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

pub(super) fn address(bytes: &[u8]) -> Result<IpAddr, MalformedMessage> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .map_err(|_| MalformedMessage("not an IP address"))
}

pub(super) fn connection_to_pb(connection: ConnectionTuple) -> pb::RollConnection {
    let client = address_to_pb(connection.client);
    pb::RollConnection {
        client,
        client_port: connection.client_port.into(),
        port: connection.port.into(),
    }
}

pub(super) fn connection(message: pb::RollConnection) -> Result<ConnectionTuple, MalformedMessage> {
    let port = |port: u32| u16::try_from(port).map_err(|_| MalformedMessage("not a port"));
    Ok(ConnectionTuple {
        client: address(&message.client)?,
        client_port: port(message.client_port)?,
        port: port(message.port)?,
    })
}

/// Converts the result of a session command for the requesting node.
pub(super) fn applied_to_pb(applied: ApplyResult) -> pb::ProposeSessionResponse {
    use pb::propose_session_response::Result as Pb;

    let revision = applied.revision.0;
    let result = match applied.result {
        Ok(Effect::Placed(place)) => Pb::Placed(pb::Pin {
            room: Vec::new(), // the caller knows the room
            upstream: place.upstream.to_string(),
            token: Some(token_to_pb(place.token)),
            version: place.placed.map_or(revision, |placed| placed.0),
        }),
        Ok(_) => Pb::Done(true),
        Err(Refusal::StaleToken { seen, .. }) => Pb::Stale(token_to_pb(seen)),
        Err(Refusal::SessionsFull) => Pb::Full(true),
        Err(refusal) => Pb::Refused(refusal.to_string()),
    };

    pb::ProposeSessionResponse {
        result: Some(result),
        revision,
        changed: !applied.events.is_empty(),
    }
}

/// Parses the result of a session command that another node proposed for this one.
///
/// The response omits what the caller knows, so the room and the rejected token come from
/// `command`.
pub(super) fn applied(
    command: &Command,
    message: pb::ProposeSessionResponse,
) -> Result<ApplyResult, MalformedMessage> {
    use pb::propose_session_response::Result as Pb;

    let given = match command {
        Command::PinRoom { token, .. } | Command::TouchRooms { token, .. } => *token,
        // `ExpireRooms`, the remaining session command, carries no token.
        _ => Token::default(),
    };

    let mut events = Vec::new();
    let result = match message.result.ok_or(MalformedMessage("no result"))? {
        Pb::Placed(pin) => {
            let upstream = upstream_name(pin.upstream)?;
            let token = required_token(pin.token)?;
            // The session store recognises a new pin by its event. The response carries no events,
            // so the event is rebuilt here.
            if message.changed
                && let Command::PinRoom { room, .. } = command
            {
                events.push(Event::RoomPinned {
                    room: *room,
                    upstream: upstream.clone(),
                    token,
                });
            }

            let placed = Some(Revision(pin.version));
            Ok(Effect::Placed(twinsite_model::Pin {
                upstream,
                token,
                // The response omits the time of last use. The session store reads that time only
                // from the committed state.
                touched: WallTime(0),
                placed,
            }))
        }
        Pb::Done(_) => Ok(Effect::Done),
        Pb::Stale(seen) => Err(Refusal::StaleToken {
            seen: token(seen),
            given,
        }),
        Pb::Full(_) => Err(Refusal::SessionsFull),
        // Any other refusal arrives only as text. The session store treats them all alike, so
        // `NoSpec` (the cluster has no configuration yet) stands for them.
        Pb::Refused(_) => Err(Refusal::NoSpec),
    };

    Ok(ApplyResult {
        revision: Revision(message.revision),
        events,
        result,
    })
}
