//! Samples of the results of moves, and of the other additions of their format.

use super::{spec, state_with_writer};
use crate::spec::{
    ClusterSpec, DnsProviderKind, Failback, ProviderKind, UpstreamProtocol, UpstreamSpec,
};
use crate::{
    Command, Format, Incarnation, MoveResult, NodeId, OperationKind, Reason, State, UpstreamName,
    WallTime,
};
use std::time::Duration;

const FAILURE: &str = "waited in vain for the provider to route the address to sbg-1";

pub(crate) fn state_with_move_results() -> State {
    let mut state = state_with_writer();
    state.format = Format(19);
    state.former_public_addresses = vec![[192, 0, 2, 9].into()];

    let passed = MoveResult {
        at: WallTime(1_000),
        took: Some(Duration::from_secs(41)),
        failure: None,
        passed_at: Some(WallTime(1_000)),
        is_outdated: true,
    };
    let failed = MoveResult {
        at: WallTime(2_000),
        took: None,
        failure: Some(FAILURE.to_owned()),
        passed_at: None,
        is_outdated: false,
    };
    let ip = &spec().floating_ips[0].name;
    state.floating_ips[ip].move_results = [(NodeId(1), passed), (NodeId(3), failed)].into();
    state
}

/// Returns a specification whose nodes have the public addresses 192.0.2.ID.
pub(crate) fn spec_with_name() -> ClusterSpec {
    let mut spec = spec();
    for node in &mut spec.nodes {
        node.public_addresses = vec![[192, 0, 2, node.id.0 as u8].into()];
    }

    let ip = &mut spec.floating_ips[0];
    ip.provider = ProviderKind::Cloudflare;
    ip.records = vec!["meet.example.org".to_owned()];
    ip.address = None;
    ip.interface = None;
    spec
}

fn name_at(provider: ProviderKind) -> Command {
    let mut spec = spec_with_name();
    spec.floating_ips[0].provider = provider;
    Command::ApplySpec { spec: spec.into() }
}

fn challenge_at(service: DnsProviderKind) -> Command {
    let mut spec = super::acme::spec_with_acme();
    spec.acme.as_mut().unwrap().dns = Some(service);
    Command::ApplySpec { spec: spec.into() }
}

pub(crate) fn commands_of_format_19() -> [(&'static str, Command); 14] {
    let record = |took, failure| Command::RecordMoveResult {
        ip: spec().floating_ips[0].name.clone(),
        node: NodeId(3),
        took,
        failure,
    };
    let passed = record(Some(Duration::from_secs(41)), None);
    let failed = record(None, Some(FAILURE.to_owned()));

    let mut with_spare = spec();
    let mut spare = with_spare.floating_ips[0].clone();
    spare.spare_of = Some(std::mem::replace(&mut spare.name, "spare".parse().unwrap()));
    spare.address = "198.51.100.11".parse().ok();
    spare.failback = Failback::default();
    with_spare.floating_ips.push(spare.clone());
    let begin = Command::BeginOperation {
        ip: spare.name.clone(),
        kind: OperationKind::Placement,
        reason: Reason::Rehearsal,
        evidence: vec!["the last rehearsal is a week old".to_owned()],
        from: None,
        target: NodeId(3),
        target_incarnation: Incarnation(1),
        overrides: Vec::new(),
        detection: Duration::ZERO,
        is_attempt: false,
    };

    let mut with_media = spec();
    let room_server = &mut with_media.upstreams[0];
    let name: UpstreamName = "media".parse().unwrap();
    room_server.media_nodes = vec![name.clone()];
    let mut node = UpstreamSpec::new(name, room_server.site.clone(), "10.1.0.1:3000".to_owned());
    node.protocol = UpstreamProtocol::Tcp;
    with_media.upstreams.push(node);

    let mut with_text = spec();
    with_text.upstreams[0].health.contains = Some("Healthy".to_owned());
    let mut with_patience = spec();
    with_patience.routes[0].connect_timeout.0 = Duration::from_secs(300);

    [
        ("apply-spec-with-name", name_at(ProviderKind::Cloudflare)),
        (
            "apply-spec-with-name-at-hetzner",
            name_at(ProviderKind::HetznerCloud),
        ),
        (
            "apply-spec-with-name-at-server",
            name_at(ProviderKind::Rfc2136),
        ),
        (
            "apply-spec-with-challenge-at-cloudflare",
            challenge_at(DnsProviderKind::Cloudflare),
        ),
        (
            "apply-spec-with-challenge-at-hetzner",
            challenge_at(DnsProviderKind::HetznerCloud),
        ),
        (
            "apply-spec-with-challenge-at-server",
            challenge_at(DnsProviderKind::Rfc2136),
        ),
        (
            "apply-spec-with-probe-text",
            Command::ApplySpec {
                spec: with_text.into(),
            },
        ),
        (
            "apply-spec-with-long-connect-timeout",
            Command::ApplySpec {
                spec: with_patience.into(),
            },
        ),
        (
            "apply-spec-with-media-nodes",
            Command::ApplySpec {
                spec: with_media.into(),
            },
        ),
        (
            "apply-spec-with-spare",
            Command::ApplySpec {
                spec: with_spare.into(),
            },
        ),
        ("begin-rehearsal", begin),
        (
            "request-rehearsal",
            Command::RequestRehearsal { spare: spare.name },
        ),
        ("record-passed-move", passed),
        ("record-failed-move", failed),
    ]
}
