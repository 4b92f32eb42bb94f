//! Test values: a typical specification, one command of every kind, and a state with every field
//! set.
//!
//! The golden files are generated from these values, so add new ones and never change existing
//! ones.

mod acme;
mod first_start;
pub(crate) mod kinds;
pub(crate) mod long_leases;
mod move_results;
mod one_site;
pub(crate) mod redis_barrier;
mod requests;
mod states;
pub(crate) mod transit;
mod web;

pub(crate) use acme::*;
pub(crate) use first_start::*;
pub(crate) use move_results::*;
pub(crate) use one_site::*;
pub(crate) use requests::*;
pub(crate) use states::*;
pub(crate) use web::{spec_with_passwords, spec_with_rewrites};

use crate::command::{Command, NewVerdict, Proposal};
use crate::drill::DrillOutcome;
use crate::format::Format;
use crate::ids::{
    DrillId, Generation, Incarnation, InterfaceName, NodeId, OperationId, ProviderCallId, Revision,
    RoomKey, Token, UpstreamName,
};
use crate::operation::{Fence, OperationKind, Outcome, Reason, SafetyRule, Step, StepResult};
use crate::redis::{RedisCommand, RedisIncarnation, RedisLoss, RedisMode};
use crate::request::RequestId;
use crate::spec::{
    ClusterSpec, HumanDuration, OnQuorumUnknown, ProviderKind, RedisServerSpec, ServerName,
    from_toml,
};
use crate::state::Verdict;
use crate::state::provider_call::ProviderCallOutcome;
use crate::state::ticket_keys::TicketSecret;
use crate::time::WallTime;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Two sites with two proxies and two upstreams each, a witness, two floating IPs.
pub(crate) const SPEC: &str = r#"
version = 1
cluster = "meet"
profile = "lan"

[[site]]
name = "gra"
announced_ip = "192.0.2.10"

[[site]]
name = "sbg"
announced_ip = "198.51.100.10"
announce = "floating"

[[site]]
name = "wit"
witness = true

[[node]]
id = 1
name = "gra-1"
site = "gra"
peer = "10.1.0.1:7100"
api = "10.1.0.1:7101"
http = ["10.1.0.1:8080"]

[[node]]
id = 2
name = "gra-2"
site = "gra"
peer = "10.1.0.2:7100"
api = "10.1.0.2:7101"

[[node]]
id = 3
name = "sbg-1"
site = "sbg"
peer = "10.2.0.1:7100"
api = "10.2.0.1:7101"

[[node]]
id = 4
name = "sbg-2"
site = "sbg"
peer = "[2001:db8::4]:7100"
api = "[2001:db8::4]:7101"

[[node]]
id = 5
name = "wit-1"
site = "wit"
kind = "witness"
peer = "10.3.0.1:7100"
api = "10.3.0.1:7101"

[[upstream]]
name = "gra-meet-1"
site = "gra"
address = "10.1.0.11:3443"

[[upstream]]
name = "gra-meet-2"
site = "gra"
address = "10.1.0.12:3443"

[[upstream]]
name = "sbg-meet-1"
site = "sbg"
address = "10.2.0.11:3443"

[[upstream]]
name = "sbg-meet-2"
site = "sbg"
address = "10.2.0.12:3443"

[[floating_ip]]
name = "public"
address = "127.0.0.10"
ports = [8080]
provider = "loopback"
sites = ["gra", "sbg"]

[[floating_ip]]
name = "second"
address = "127.0.0.11"
ports = [8080, 8081]
provider = "loopback"
failback = { after = "10m" }
on_quorum_unknown = "serve-frozen"

[[route]]
name = "signalling"
hosts = ["meet.example.org", "*.meet.example.org"]
path = "/socket.io/*"
room_query = "roomId"

[[route]]
name = "static"
path = "/static/*"
upstreams = ["gra-meet-1", "sbg-meet-1"]
balance = "round_robin"

[[route]]
name = "all"
path = "/*"
"#;

/// Parses the sample without validation. Its second floating IP dates from when any
/// `on_quorum_unknown` was allowed.
pub(crate) fn spec() -> ClusterSpec {
    toml::from_str(SPEC).unwrap()
}

/// The sample specification with blocked windows for drills.
pub(crate) fn spec_with_windows() -> ClusterSpec {
    let windows =
        "[drills]\nblocked = [{ days = [\"mon\", \"tue\"], from = \"08:00\", to = \"18:00\" }]\n";
    toml::from_str(&format!("{SPEC}\n{windows}")).unwrap()
}

/// The sample specification with a trusted proxy, and routes that redirect, respond and edit
/// headers.
pub(crate) fn spec_with_routes() -> ClusterSpec {
    let more = r#"
[[route]]
name = "to-tls"
match = { methods = ["GET", "HEAD"], scheme = "http", headers = { Host = "meet.*" }, query = { a = "*b" } }
redirect = { to = "https://{host}{uri}", status = 301 }

[[route]]
name = "robots"
path = "/robots.txt"
respond = { status = 200, body = "{{{path}}}" }
response_headers = { remove = ["server"], set = { cache-control = "no-store" }, add = { x-id = "{request_id}" } }

[[route]]
name = "edited"
compress = ["zstd", "gzip"]
request_headers = { set = { x-client = "{client_ip} {remote_ip} {header.User-Agent} {query.a}" } }

[proxy]
trusted_proxies = ["10.9.0.0/24", "2001:db8::/32"]
"#;
    toml::from_str(&format!("{SPEC}\n{more}")).unwrap()
}

/// The sample specification with TLS to clients and upstreams, the PROXY protocol, and the settings
/// for weights, retries, ejection and slow start.
///
/// It is named after format 6, which introduced these settings.
pub(crate) fn spec_with_edge() -> ClusterSpec {
    let more = r#"
[[certificate]]
name = "meet"
chain = "/etc/twinsite/tls/meet.pem"
key = "/etc/twinsite/tls/meet.key"

[proxy]
proxy_protocol_from = ["10.8.0.0/24"]
retry_percent = 10

[[upstream]]
name = "gra-tls"
site = "gra"
address = "meet-9.internal:8443"
protocol = "https"
tls = { name = "meet.internal", authorities = "/etc/twinsite/tls/upstreams.pem" }
weight = 3

[[upstream]]
name = "sbg-h2c"
site = "sbg"
address = "meet-8.internal:3443"
protocol = "h2c"
"#;

    let mut spec: ClusterSpec = toml::from_str(&format!("{SPEC}\n{more}")).unwrap();
    spec.nodes[0].https = vec!["10.1.0.11:8443".parse().unwrap()];
    spec.floating_ips[0].ports.push(443);
    spec.floating_ips[0].tls_ports.push(443);
    spec.health.eject_after = 5;
    spec.health.slow_start = HumanDuration(Duration::from_secs(30));
    spec
}

/// The sample specification with a provider-routed address in a block.
pub(crate) fn spec_with_routed() -> ClusterSpec {
    let mut spec = spec();
    for (number, node) in spec.nodes.iter_mut().enumerate().take(4) {
        node.provider_server =
            Some(ServerName::new(format!("ns300000{number}.ip-203-0-113.eu")).unwrap());
    }

    let ip = &mut spec.floating_ips[0];
    ip.address = "203.0.113.9".parse().ok();
    ip.block = Some("203.0.113.8/29".parse().unwrap());
    ip.provider = ProviderKind::HetznerRobot;
    ip.interface = Some(InterfaceName::new("lo").unwrap());
    ip.on_quorum_unknown = Some(OnQuorumUnknown::Drain);
    spec.floating_ips[1].provider = ProviderKind::Exec;
    spec.floating_ips[1].address = "2001:db8::9".parse().ok();
    spec
}

/// The sample specification with an address that has its own gateway.
fn spec_with_gateway() -> ClusterSpec {
    let mut spec = spec();
    let ip = &mut spec.floating_ips[0];
    ip.address = "203.0.113.9".parse().ok();
    ip.provider = ProviderKind::Netlink;
    ip.interface = Some(InterfaceName::new("eth1").unwrap());
    ip.gateway = Some("203.0.113.14".parse().unwrap());
    ip.prefix = Some("203.0.113.8/29".parse().unwrap());
    spec
}

/// The sample specification with media ports and an announced name.
pub(crate) fn spec_with_media() -> ClusterSpec {
    let media = "[media]\nports = \"42000-45999\"\nports_each = 800\nforward = true\n";
    let mut spec: ClusterSpec = toml::from_str(&format!("{SPEC}\n{media}")).unwrap();
    spec.sites[0].announced_name = Some("media.gra.example.org".to_owned());
    spec.upstreams[1].media_ports = Some("50000-50999".parse().unwrap());
    spec
}

/// The example with a Redis at each site.
pub(crate) fn spec_with_redis() -> ClusterSpec {
    let mut spec = spec();
    let server = |node: usize| RedisServerSpec {
        node: spec.nodes[node].name.clone(),
        address: SocketAddr::new(spec.nodes[node].peer.ip(), 6_380),
    };
    spec.redis.servers = vec![server(0), server(2)];
    spec.redis.timeout = HumanDuration(Duration::from_secs(5));
    spec
}

/// The example with probe settings, a sticky route and rooms by path.
fn spec_with_meetings() -> ClusterSpec {
    use crate::spec::{ProbeKind, ProbeOverrides, Sticky};

    let mut spec = spec();
    spec.health.probe = ProbeKind::SocketIo;
    spec.upstreams[0].health = ProbeOverrides {
        probe: Some(ProbeKind::Http),
        path: Some("/up?full=1".to_owned()),
        host: Some("meet.example.org".to_owned()),
        port: Some(8_081),
        status: vec![200, 401],
        ..ProbeOverrides::default()
    };
    spec.routes[0].sticky = Some(Sticky::Websocket);
    spec.routes[0].room_path = Some("/socket.io/{room}".to_owned());
    spec
}

/// The sample specification without the setting that is no longer allowed.
pub(crate) fn sound_spec() -> ClusterSpec {
    from_toml(&sound_text()).unwrap()
}

/// The text of [`sound_spec`].
pub(crate) fn sound_text() -> String {
    SPEC.replace("on_quorum_unknown = \"serve-frozen\"\n", "")
}

pub(crate) fn upstream(name: &str) -> UpstreamName {
    UpstreamName::new(name).unwrap()
}

/// Returns sample log entries, each with the name of its golden file. A command appears again for
/// values that need a later version of the stored form. The entries are independent, and do not
/// form a valid log.
pub(crate) fn proposals() -> Vec<(&'static str, Proposal)> {
    let ip = || "public".parse().unwrap();
    let operation = OperationId(40);
    let room = RoomKey([7; 16]);

    let token = Token::new(1, 7);
    let commands = vec![
        (
            "apply-spec",
            Command::ApplySpec {
                spec: Arc::new(spec()),
            },
        ),
        (
            "put-node",
            Command::PutNode {
                node: spec().nodes[3].clone(),
            },
        ),
        ("retire-node", Command::RetireNode { node: NodeId(4) }),
        ("raise-format", Command::RaiseFormat { format: Format(2) }),
        (
            "record-life",
            Command::RecordIncarnation {
                node: NodeId(1),
                incarnation: Incarnation(0xdead_beef_0000_0001),
                format_max: Format(1),
                version: "0.1.0".to_owned(),
            },
        ),
        (
            "set-verdicts",
            Command::SetVerdicts {
                verdicts: vec![
                    NewVerdict {
                        upstream: upstream("gra-meet-1"),
                        health: Verdict::Unhealthy,
                        evidence: vec!["gra-1: refused".to_owned(), "sbg-1: timed out".to_owned()],
                    },
                    NewVerdict {
                        upstream: upstream("sbg-meet-1"),
                        health: Verdict::Healthy,
                        evidence: Vec::new(),
                    },
                    NewVerdict {
                        upstream: upstream("sbg-meet-2"),
                        health: Verdict::Unknown,
                        evidence: Vec::new(),
                    },
                ],
            },
        ),
        (
            "set-drain",
            Command::SetDrain {
                upstream: upstream("gra-meet-2"),
                draining: true,
                deadline: Some(WallTime(1_800_000_600_000)),
            },
        ),
        (
            "begin-operation",
            Command::BeginOperation {
                ip: ip(),
                kind: OperationKind::Failover,
                reason: Reason::OwnerSilent,
                evidence: vec!["no renewal for 3.1 s".to_owned()],
                from: Some(Token::new(1, 6)),
                target: NodeId(3),
                target_incarnation: Incarnation(33),
                detection: Duration::ZERO,
                is_attempt: false,
                overrides: vec![
                    SafetyRule::TargetHealthy,
                    SafetyRule::TargetReachesStore,
                    SafetyRule::TargetReady,
                    SafetyRule::NotPaused,
                    SafetyRule::BreakerClosed,
                ],
            },
        ),
        (
            "begin-operation-unreachable",
            Command::BeginOperation {
                ip: ip(),
                kind: OperationKind::Switchover,
                reason: Reason::Unreachable,
                evidence: vec!["port 443 was silent for 9 s: sbg-1, sbg-2, wit-1".to_owned()],
                from: Some(Token::new(1, 6)),
                target: NodeId(3),
                target_incarnation: Incarnation(33),
                detection: Duration::ZERO,
                is_attempt: false,
                overrides: Vec::new(),
            },
        ),
        (
            "begin-operation-provider",
            Command::BeginOperation {
                ip: ip(),
                kind: OperationKind::Switchover,
                reason: Reason::Operator,
                evidence: vec!["asked by anna".to_owned()],
                from: Some(Token::new(1, 6)),
                target: NodeId(3),
                target_incarnation: Incarnation(33),
                detection: Duration::ZERO,
                is_attempt: false,
                overrides: vec![SafetyRule::ProviderReady],
            },
        ),
        (
            "start-step",
            Command::StartStep {
                ip: ip(),
                operation,
                step: Step::Announce,
            },
        ),
        (
            "finish-step",
            Command::FinishStep {
                ip: ip(),
                operation,
                step: Step::Observe,
                result: StepResult::TimedOut,
                detail: "not seen in 5 s".to_owned(),
            },
        ),
        (
            "complete-fence",
            Command::CompleteFence {
                ip: ip(),
                operation,
                fence: Fence::LeaseEnded,
                detail: "W = 3.106 s".to_owned(),
            },
        ),
        (
            "assign",
            Command::Assign {
                ip: ip(),
                operation,
            },
        ),
        (
            "retarget",
            Command::Retarget {
                ip: ip(),
                operation,
                target: NodeId(4),
                target_incarnation: Incarnation(44),
                detail: "sbg-1 died".to_owned(),
            },
        ),
        (
            "close-operation",
            Command::CloseOperation {
                ip: ip(),
                operation,
                outcome: Outcome::Unverified,
            },
        ),
        (
            "abort-operation",
            Command::AbortOperation {
                ip: ip(),
                operation,
                detail: "asked to".to_owned(),
            },
        ),
        (
            "pause",
            Command::Pause {
                until: WallTime(1_800_000_000_001),
                reason: "kernel update".to_owned(),
            },
        ),
        ("resume", Command::Resume { expired: true }),
        ("reset-breaker", Command::ResetBreaker),
        (
            "raise-generation",
            Command::RaiseGeneration {
                generation: Generation(2),
                statement: "gra is off: gra-1 gra-2".to_owned(),
            },
        ),
        (
            "record-announced",
            Command::RecordAnnounced {
                by: NodeId(1),
                announced: vec![
                    (upstream("gra-meet-1"), "192.0.2.10".parse().unwrap(), token),
                    (
                        upstream("gra-meet-2"),
                        "2001:db8::10".parse().unwrap(),
                        token,
                    ),
                ],
            },
        ),
        (
            "pin-room",
            Command::PinRoom {
                room,
                upstream: upstream("gra-meet-1"),
                replace: Some(upstream("gra-meet-2")),
                token,
            },
        ),
        (
            "touch-rooms",
            Command::TouchRooms {
                rooms: vec![room, RoomKey([8; 16])],
                token,
            },
        ),
        (
            "expire-rooms",
            Command::ExpireRooms {
                before: WallTime(1_799_999_999_999),
            },
        ),
        (
            "send-errand",
            Command::SendProviderCall {
                ip: "public".parse().unwrap(),
                by: NodeId(2),
                incarnation: Incarnation(22),
                token,
                to: NodeId(1),
                timeout: Duration::from_secs(10),
            },
        ),
        (
            "recall-errand",
            Command::RecallProviderCall {
                ip: "public".parse().unwrap(),
                call: ProviderCallId(3),
            },
        ),
        (
            "end-errand",
            Command::EndProviderCall {
                ip: "public".parse().unwrap(),
                call: ProviderCallId(3),
                end: ProviderCallOutcome::WaitedOut,
            },
        ),
        (
            "begin-drill",
            Command::BeginDrill {
                name: "switchover-and-back".to_owned(),
                by: "operator anna".to_owned(),
                runner: NodeId(3),
                incarnation: Incarnation(33),
                until: WallTime(1_800_000_060_000),
            },
        ),
        (
            "stop-drill",
            Command::StopDrill {
                drill: DrillId(50),
                reason: "a big meeting begins".to_owned(),
            },
        ),
        (
            "end-drill",
            Command::EndDrill {
                drill: DrillId(50),
                outcome: DrillOutcome::Failed,
                summary: "{\"version\":1}".to_owned(),
            },
        ),
        (
            "apply-spec-drills",
            Command::ApplySpec {
                spec: Arc::new(spec_with_windows()),
            },
        ),
        (
            "apply-spec-routes",
            Command::ApplySpec {
                spec: Arc::new(spec_with_routes()),
            },
        ),
        (
            "apply-spec-edge",
            Command::ApplySpec {
                spec: Arc::new(spec_with_edge()),
            },
        ),
        (
            "apply-spec-media",
            Command::ApplySpec {
                spec: Arc::new(spec_with_media()),
            },
        ),
        (
            "put-node-https",
            Command::PutNode {
                node: spec_with_edge().nodes[0].clone(),
            },
        ),
        (
            "apply-spec-routed",
            Command::ApplySpec {
                spec: Arc::new(spec_with_routed()),
            },
        ),
        (
            "apply-spec-gateway",
            Command::ApplySpec {
                spec: Arc::new(spec_with_gateway()),
            },
        ),
        (
            "apply-spec-passwords",
            Command::ApplySpec {
                spec: Arc::new(spec_with_passwords()),
            },
        ),
        (
            "put-node-server",
            Command::PutNode {
                node: spec_with_routed().nodes[0].clone(),
            },
        ),
        (
            "rotate-ticket-key",
            Command::RotateTicketKey {
                secret: TicketSecret::new([9; 32]),
            },
        ),
        (
            "apply-spec-redis",
            Command::ApplySpec {
                spec: Arc::new(spec_with_redis()),
            },
        ),
        (
            "begin-redis-switch",
            Command::Redis(RedisCommand::Begin {
                from: Some(token),
                to: Some(NodeId(3)),
                kind: crate::RedisSwitchKind::Ordinary,
                why: "asked by anna".to_owned(),
            }),
        ),
        (
            "apply-spec-meetings",
            Command::ApplySpec {
                spec: Arc::new(spec_with_meetings()),
            },
        ),
        ("fence-redis", Command::Redis(RedisCommand::Fence { token })),
        (
            "appoint-redis",
            Command::Redis(RedisCommand::Appoint {
                after: Some(token),
                node: NodeId(3),
                incarnation: RedisIncarnation(77),
                mode: RedisMode::Solo,
                permit: Duration::from_millis(1_600),
                loss: Some(RedisLoss {
                    last: Some(Duration::from_millis(140)),
                    bytes: 1_200,
                }),
                barrier: None,
            }),
        ),
        (
            "withdraw-certificate",
            Command::WithdrawCertificate {
                serial: "a3f00b1".parse().unwrap(),
                reason: "a stolen laptop".to_owned(),
            },
        ),
        (
            "raise-format-17",
            Command::RaiseFormat { format: Format(17) },
        ),
        (
            "correct-clock",
            Command::CorrectClock {
                after: 1,
                to: WallTime(1_700_000_000_000),
            },
        ),
        (
            "set-redis-mode",
            Command::Redis(RedisCommand::SetMode {
                token,
                mode: RedisMode::Paired,
            }),
        ),
    ];

    let proposal = |(name, command)| {
        let proposal = Proposal {
            at: WallTime(1_800_000_000_000),
            by: "anna".to_owned(),
            request: RequestId::new("4d1c"),
            expected_revision: Some(Revision(39)),
            preconditions: Vec::new(),
            command,
        };
        (name, proposal)
    };

    // The last group brings its own metadata, because it covers `preconditions`.
    commands
        .into_iter()
        .chain(acme_commands())
        .chain(commands_of_format_16())
        .chain(commands_of_format_17())
        .chain([("begin-with-close", switchover_with_close())])
        .chain(commands_of_format_18())
        .chain(commands_of_format_19())
        .chain(commands_of_format_20())
        .chain([command_with_meeting_server()])
        .chain(kinds::commands())
        .chain(long_leases::commands())
        .chain(transit::commands())
        .chain(redis_barrier::commands())
        .map(proposal)
        .chain([("resume-if-unchanged", conditional_proposal())])
        .collect()
}
