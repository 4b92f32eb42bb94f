//! Fuzz tests: any message from a peer is either rejected as malformed or survives a round trip
//! unchanged.

use super::report_wire;
use super::{pb, wire};
use proptest::prelude::*;
use prost::Message;
use twinsite_fuzz::{config, mutated};
use twinsite_model::NodeId;

const fn token() -> pb::Token {
    pb::Token {
        generation: 1,
        epoch: 7,
    }
}

/// Returns a valid report with many fields set, as the seed that the fuzzer mutates.
///
/// The values need only parse, and describe no real situation. `stranger` needs six bytes, and the
/// key of a room 16.
fn report() -> Vec<u8> {
    let upstream = || "gra-meet-1".to_owned();
    let address = pb::ReportedAddress {
        ip: "public".to_owned(),
        held: Some(token()),
        outside_node: Some(2),
        outside_token: Some(token()),
        stranger: Some(vec![2; 6]),
        provider: Some("the key has ended".to_owned()),
        media: Some(pb::ReportedMedia {
            reached: 2,
            lost: vec![pb::LostMedia {
                upstream: upstream(),
                detail: "no answer".to_owned(),
            }],
        }),
        unable: Some("another program listens on port 80".to_owned()),
        last_clients: vec![pb::LastClient {
            port: 443,
            age_ms: 1_200,
        }],
        paths: Some(pb::ReportedPaths {
            own: "no-carrier".to_owned(),
            quality: "lossy".to_owned(),
            candidates: [(3, "good".to_owned())].into(),
            ..Default::default()
        }),
        ..Default::default()
    };

    let announced = pb::ReportedAnnouncement {
        upstream: upstream(),
        address: "192.0.2.1".to_owned(),
        token: Some(token()),
    };

    let report = pb::ReportRequest {
        node: 1,
        version: "1".to_owned(),
        peers_heard: vec![2, 3],
        links: vec![pb::ReportedLink {
            voter: 2,
            answered_age_ms: Some(300),
            unsteady: true,
            loses_large_packets: true,
            closed: true,
            lacks_calls: true,
        }],
        has_upstreams: true,
        upstreams: vec![pb::ReportedUpstream {
            reached: true,
            rejection: Some(400),
            detection_ms: 500,
            age_ms: 250,
            upstream: upstream(),
            healthy: true,
            detail: "answers".to_owned(),
        }],
        changed_upstreams: vec![pb::ReportedUpstream {
            upstream: upstream(),
            ..Default::default()
        }],
        withdrawn_upstreams: vec![upstream()],
        addresses: vec![address],
        announced: vec![announced],
        rooms_in_use: vec![vec![5; 16]],
        faults: [("disk".to_owned(), "it is full".to_owned())].into(),
        ..Default::default()
    };
    report.encode_to_vec()
}

/// Returns a seed for each kind of update of a connection list: changes, and a part of a snapshot.
///
/// The wire calls that list a roll. The first seed has an IPv4 client, and the second an IPv6
/// client. Parsing does not verify `from` or `sum`.
fn sync_messages() -> Vec<Vec<u8>> {
    use pb::call_roll_request::Piece;

    let connection = |client: &[u8]| pb::RollConnection {
        client: client.to_vec(),
        client_port: 4_711,
        port: 443,
    };
    let change = pb::RollChange {
        connection: Some(connection(&[192, 0, 2, 7])),
        open: true,
    };
    let changes = Piece::Changes(pb::RollChanges {
        from: 3,
        changes: vec![change],
        sum: 9,
    });

    let part = Piece::Part(pb::RollPart {
        connections: vec![connection(&[7; 16])],
        last: true,
        ..Default::default()
    });
    let connection_log = |piece| pb::CallRollRequest {
        ip: "public".to_owned(),
        token: Some(token()),
        piece: Some(piece),
    };
    vec![
        connection_log(changes).encode_to_vec(),
        connection_log(part).encode_to_vec(),
    ]
}

fn pins() -> Vec<u8> {
    let pin = pb::Pin {
        room: vec![1; 16],
        upstream: "gra-meet-1".to_owned(),
        token: Some(token()),
        version: 3,
    };
    pb::SpreadPinsRequest {
        pins: vec![pin],
        connections: Some(pb::ConnectionCounts::default()),
    }
    .encode_to_vec()
}

fn renewals() -> Vec<u8> {
    let more = vec![pb::FurtherRenewal {
        ip: "second".to_owned(),
        token: Some(token()),
        sequence: 4,
        holding: false,
    }];
    pb::RenewRequest {
        ip: "public".to_owned(),
        node: 1,
        incarnation: 2,
        token: Some(token()),
        sequence: 3,
        holding: true,
        more,
    }
    .encode_to_vec()
}

fn releases() -> Vec<u8> {
    let more = vec![pb::ReleasedToken {
        ip: "second".to_owned(),
        token: Some(token()),
    }];
    pb::ReleaseRequest {
        ip: "public".to_owned(),
        node: 1,
        incarnation: 2,
        token: Some(token()),
        by_guardian: true,
        reloads: false,
        more,
    }
    .encode_to_vec()
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn fuzz_report(bytes in mutated(vec![report()])) {
        let Some(report) = pb::ReportRequest::decode(&bytes[..])
            .ok()
            .and_then(|m| report_wire::report(m).ok())
        else {
            return Ok(());
        };
        let again = report_wire::report(report_wire::report_to_pb(report.clone()));
        prop_assert_eq!(again, Ok(report));
    }

    #[test]
    fn fuzz_sync_message(bytes in mutated(sync_messages())) {
        let Some(call) = pb::CallRollRequest::decode(&bytes[..])
            .ok()
            .and_then(|m| wire::sync_message(m).ok())
        else {
            return Ok(());
        };
        prop_assert_eq!(
            wire::sync_message(wire::sync_message_to_pb(call.clone())),
            Ok(call)
        );
    }

    #[test]
    fn fuzz_renewals(bytes in mutated(vec![renewals()])) {
        let Some(all) = pb::RenewRequest::decode(&bytes[..])
            .ok()
            .and_then(|m| wire::renewals(m).ok())
        else {
            return Ok(());
        };
        prop_assert_eq!(
            wire::renewals(wire::renewals_to_pb(&all[0], &all[1..])),
            Ok(all)
        );
    }

    #[test]
    fn fuzz_releases(bytes in mutated(vec![releases()])) {
        let Some(all) = pb::ReleaseRequest::decode(&bytes[..])
            .ok()
            .and_then(|m| wire::releases(m).ok())
        else {
            return Ok(());
        };
        prop_assert_eq!(
            wire::releases(wire::releases_to_pb(&all[0], &all[1..])),
            Ok(all)
        );
    }

    #[test]
    fn fuzz_pins(bytes in mutated(vec![pins()])) {
        let from = NodeId(2);
        let Some(gossip) = pb::SpreadPinsRequest::decode(&bytes[..])
            .ok()
            .and_then(|m| wire::gossip(from, m).ok())
        else {
            return Ok(());
        };
        prop_assert_eq!(wire::gossip(from, wire::gossip_to_pb(&gossip)), Ok(gossip));
    }
}
