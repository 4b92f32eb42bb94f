//! Test values for the request digests and object revisions of format 12.

use super::{spec, state_with_acme};
use crate::command::{Command, Proposal};
use crate::format::Format;
use crate::ids::{Incarnation, NodeId, Revision, Token};
use crate::operation::{OperationKind, Reason};
use crate::request::{CallDigest, Precondition, RequestId, StateObject};
use crate::spec::AnnounceMode;
use crate::state::State;
use crate::state::closure::Closure;
use crate::state::outage::{Outage, OutageLog, RouteId};
use crate::state::trial::{Trial, TrialOutcome};
use crate::state::writer::Writer;
use crate::time::WallTime;
use std::sync::Arc;
use std::time::Duration;

fn request() -> RequestId {
    RequestId::new("4d1e")
        .unwrap()
        .with_digest(Some(CallDigest::of("admin anna", "Resume", b"")))
}

fn objects() -> [(StateObject, Revision); 2] {
    [
        (
            StateObject::FloatingIp(spec().floating_ips[0].name.clone()),
            Revision(31),
        ),
        (
            StateObject::Upstream(spec().upstreams[0].name.clone()),
            Revision(32),
        ),
    ]
}

pub(crate) fn conditional_proposal() -> Proposal {
    let objects = objects()
        .into_iter()
        .chain([(StateObject::Spec, Revision(1))]);
    Proposal {
        request: Some(request()),
        preconditions: objects
            .map(|(object, revision)| Precondition { object, revision })
            .collect(),
        ..Proposal::by_controller(
            WallTime(1_800_000_000_000),
            Command::Resume { expired: false },
        )
    }
}

pub(crate) fn state_with_object_revisions() -> State {
    let mut state = State {
        format: Format(12),
        object_revisions: objects().into_iter().collect(),
        ..state_with_acme()
    };
    Arc::make_mut(&mut state.requests).push_back((request(), Revision(41)));
    state
}

pub(crate) fn state_of_format_13() -> State {
    State {
        format: Format(13),
        ..state_with_object_revisions()
    }
}

/// A state whose time was corrected twice.
pub(crate) fn state_with_corrected_clock() -> State {
    State {
        format: Format(14),
        clock_corrections: 2,
        ..state_of_format_13()
    }
}

/// A state with the name of a removed node, and a move whose detection took time.
pub(crate) fn state_with_records() -> State {
    let mut state = State {
        format: Format(16),
        ..state_with_corrected_clock()
    };
    state
        .retired_names
        .insert(NodeId(9), "gra-9".parse().unwrap());
    Arc::make_mut(&mut state.history[0]).detection = Duration::from_millis(3_104);
    state
}

/// A state after a withdrawal in format 17.
pub(crate) fn state_with_exposed_account() -> State {
    let mut state = State {
        format: Format(17),
        ..state_with_records()
    };
    assert!(!state.acme.accounts.is_empty());
    state
        .acme
        .accounts
        .values_mut()
        .for_each(|account| account.is_key_exposed = true);
    state
}

/// The commands that format 16 added.
pub(crate) fn commands_of_format_16() -> [(&'static str, Command); 2] {
    let mut spec = spec();
    spec.media.enabled = false;
    spec.sites
        .iter_mut()
        .for_each(|site| (site.announced_ip, site.announce) = (None, AnnounceMode::Site));

    let begin = Command::BeginOperation {
        ip: "public".parse().unwrap(),
        kind: OperationKind::Failover,
        reason: Reason::OwnerSilent,
        evidence: Vec::new(),
        from: Some(Token::new(1, 1)),
        target: NodeId(3),
        target_incarnation: Incarnation(30),
        overrides: Vec::new(),
        detection: Duration::from_millis(3_104),
        is_attempt: false,
    };

    [
        (
            "apply-spec-without-media",
            Command::ApplySpec {
                spec: Arc::new(spec),
            },
        ),
        ("begin-after-detection", begin),
    ]
}

pub(crate) fn switchover_with_close() -> Command {
    Command::BeginOperation {
        ip: "public".parse().unwrap(),
        kind: OperationKind::Switchover,
        reason: Reason::OperatorClose,
        evidence: Vec::new(),
        from: Some(Token::new(1, 1)),
        target: NodeId(3),
        target_incarnation: Incarnation(30),
        overrides: Vec::new(),
        detection: Duration::ZERO,
        is_attempt: false,
    }
}

fn outages() -> Vec<Outage> {
    let outage = |began, ended: Option<u64>| Outage {
        ip: "public".parse().unwrap(),
        route: None,
        began: WallTime(began),
        ended: ended.map(WallTime),
        is_lower_bound: ended.is_some(),
        cause: "there was no quorum".to_owned(),
    };
    vec![outage(1_000, Some(9_000)), outage(20_000, None)]
}

/// A state with outages, and a trial that was undone.
pub(crate) fn state_with_outages() -> State {
    let trial = Trial {
        revision: Revision(40),
        by: "admin anna".to_owned(),
        until: WallTime(60_000),
        needs_confirmation: false,
        outcome: Some(TrialOutcome::Undone),
        failure: "no upstream is healthy".to_owned(),
    };

    let outages = OutageLog {
        since: WallTime(500),
        entries: Arc::new(outages().into()),
    };
    let mut state = State {
        outages,
        trial: Some(trial),
        ..state_with_exposed_account()
    };

    let why = "sbg-1 reaches no instance at gra".to_owned();
    let closure = Closure {
        since: WallTime(700),
        ended: Some(WallTime(900)),
        why,
        is_manual: true,
        keeps_connections: false,
        repeats: 2,
    };
    state.floating_ips[&spec().floating_ips[0].name].closure = Some(closure);
    state
}

fn spec_with_entrance() -> crate::ClusterSpec {
    let mut spec = spec();
    let first = spec.floating_ips[0].name.clone();
    let node = spec.nodes[0].name.clone();
    let second = &mut spec.floating_ips[1];
    second.joins = Some(first);
    second.node = Some(node);
    second.provider = crate::spec::ProviderKind::Fixed;
    spec
}

fn spec_with_tcp_route() -> crate::ClusterSpec {
    let mut text = crate::spec::to_toml(&spec()).unwrap();
    let variants = [
        ("ip_hash", "http", "pass"),
        ("round_robin", "h2c", "pass"),
        ("least_conn", "https", "terminate"),
        ("first", "tcp", "terminate"),
    ];

    for (balance, protocol, tls) in variants {
        text += &format!(
            "[[upstream]]\n\
             name = '{protocol}'\n\
             site = 'gra'\n\
             address = 'db:5432'\n\
             protocol = 'tcp'\n\
             health.protocol = '{protocol}'\n\
             [[tcp_route]]\n\
             name = '{protocol}'\n\
             port = 443\n\
             server_names = ['db.test']\n\
             alpn = ['{protocol}']\n\
             tls = '{tls}'\n\
             upstreams = ['{protocol}']\n\
             balance = '{balance}'\n\
             primary_only = true\n"
        );
    }
    crate::spec::stored_from_toml(&text).unwrap()
}

/// The commands for outages, trials, second entrances, TCP routes and the profile `region`.
pub(crate) fn commands_of_format_17() -> [(&'static str, Command); 9] {
    let failure = Some("no upstream is healthy".to_owned());
    let region = crate::ClusterSpec {
        profile: crate::Profile::Region,
        ..spec()
    };

    let ip = spec().floating_ips[0].name.clone();
    let why = "maintenance".to_owned();

    [
        (
            "record-outages",
            Command::RecordOutages { outages: outages() },
        ),
        (
            "try-spec",
            Command::TrySpec {
                spec: Arc::new(spec()),
                duration: Duration::from_mins(2),
                needs_confirmation: false,
            },
        ),
        (
            "close-entrance",
            Command::CloseEntrance {
                ip: ip.clone(),
                why: why.clone(),
                is_manual: true,
                keeps_connections: false,
            },
        ),
        (
            "apply-entrance",
            Command::ApplySpec {
                spec: Arc::new(spec_with_entrance()),
            },
        ),
        (
            "apply-tcp-route",
            Command::ApplySpec {
                spec: Arc::new(spec_with_tcp_route()),
            },
        ),
        (
            "apply-region",
            Command::ApplySpec {
                spec: Arc::new(region),
            },
        ),
        (
            "forget-longer-leases",
            Command::ForgetLongerLeases {
                spec_changed: Revision(40),
            },
        ),
        ("open-entrance", Command::OpenEntrance { ip, why }),
        (
            "end-trial",
            Command::EndTrial {
                trial: Revision(40),
                failure,
            },
        ),
    ]
}

fn route_outages() -> Vec<Outage> {
    let routes = [
        RouteId::Http("api".parse().unwrap()),
        RouteId::Tcp("db".parse().unwrap()),
        RouteId::Program,
    ];
    let outage = |route| Outage {
        route: Some(route),
        ..outages().remove(0)
    };
    routes.map(outage).into()
}

/// A state with outages of routes, and a trial that awaits its confirmation.
pub(crate) fn state_with_route_outages() -> State {
    let mut state = state_with_outages();
    state.format = Format(18);
    state.outages.entries = Arc::new(route_outages().into());
    state.spec_before_trial = Some(Arc::new(spec()));

    let trial = state.trial.as_mut().unwrap();
    trial.needs_confirmation = true;
    trial.outcome = None;
    trial.failure.clear();
    state
}

/// A specification with a database on two servers, and the keys of format 18.
pub(crate) fn spec_with_database() -> crate::ClusterSpec {
    let mut spec = spec();
    spec.routes[0].all_sites = true;
    spec.floating_ips.with_spares_mut().truncate(1);
    spec.floating_ips[0].ports.push(5432);

    for (name, site) in [("one", "gra"), ("two", "wit")] {
        let text = format!(
            "name = '{name}'\n\
             site = '{site}'\n\
             address = '{name}:5432'\n\
             protocol = 'tcp'\n\
             health = {{ interval = '3s', timeout = '2s', rise = 1, fall = 5 }}"
        );
        spec.upstreams.push(toml::from_str(&text).unwrap());
    }

    let route = "name = 'db'\n\
                 port = 5432\n\
                 upstreams = ['one', 'two']\n\
                 primary_only = true\n\
                 all_sites = true\n\
                 client_ips = ['10.0.0.0/8']";
    spec.tcp_routes.push(toml::from_str(route).unwrap());
    spec
}

pub(crate) fn state_with_writer() -> State {
    let writer = Writer {
        upstream: "one".parse().unwrap(),
        chosen: Revision(41),
        is_active: true,
    };
    let mut state = state_with_route_outages();
    state.writers.insert("db".parse().unwrap(), writer);
    state
}

/// The commands for outages of routes, for confirmations and for writers.
pub(crate) fn commands_of_format_18() -> [(&'static str, Command); 7] {
    let database = Arc::new(spec_with_database());
    let choose = Command::ChooseWriter {
        route: "db".parse().unwrap(),
        upstream: "one".parse().unwrap(),
    };
    let activate = Command::ActivateWriter {
        route: "db".parse().unwrap(),
        chosen: Revision(41),
    };

    let outages = route_outages();
    let trial = Revision(40);
    let try_spec = Command::TrySpec {
        spec: Arc::new(spec()),
        duration: Duration::from_mins(2),
        needs_confirmation: true,
    };
    let close = Command::CloseEntrance {
        ip: spec().floating_ips[1].name.clone(),
        why: "maintenance".to_owned(),
        is_manual: true,
        keeps_connections: true,
    };
    [
        ("record-route-outages", Command::RecordOutages { outages }),
        ("try-spec-until-confirmed", try_spec),
        ("confirm-trial", Command::ConfirmTrial { trial }),
        ("close-entrance-to-new-clients", close),
        ("apply-database", Command::ApplySpec { spec: database }),
        ("choose-writer", choose),
        ("activate-writer", activate),
    ]
}
