//! Sample states, each with the additions of one format.
//!
//! The golden files are generated from these values, so add new ones and never change existing
//! ones. The values only fill the fields, and need not be consistent with each other.

use super::{spec, spec_with_edge, spec_with_media, spec_with_redis, spec_with_windows, upstream};
use crate::certificates::Withdrawal;
use crate::drill::{DrillOutcome, DrillRecord, DrillStop, RunningDrill};
use crate::format::Format;
use crate::ids::FloatingIpName;
use crate::ids::{
    DrillId, Epoch, Generation, Incarnation, NodeId, OperationId, ProviderCallId, Revision,
    RoomKey, Token,
};
use crate::operation::{
    Fence, Operation, OperationKind, Outcome, Reason, SafetyRule, Step, StepRecord, StepResult,
};
use crate::redis::{
    RedisIncarnation, RedisLoss, RedisMode, RedisMove, RedisPrimary, RedisState, RedisSwitch,
};
use crate::request::RequestId;
use crate::spec::ProviderKind;
use crate::state::failures::{FailedOwners, LostIncarnation};
use crate::state::owner::Owner;
use crate::state::provider_call::ProviderCall;
use crate::state::shared_map::{SharedMap, change_all};
use crate::state::ticket_keys::{TicketKey, TicketSecret};
use crate::state::{
    AnnouncedRecord, Drain, EarlierSpec, EmbeddedSessions, FloatingIpState, NodeIncarnation, Pause,
    Pin, State, Verdict, VerdictRecord,
};
use crate::time::WallTime;
use crate::timing::LeaseBound;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

fn owner(node: u64, epoch: u64) -> Owner {
    Owner {
        node: NodeId(node),
        incarnation: Incarnation(node * 11),
        token: Token::new(2, epoch),
        since: WallTime(1_800_000_000_500),
        // The sample operation replaces the owner of epoch 6, and has revoked its lease renewals.
        revoked: epoch == 6,
    }
}

/// An operator's switchover from node 1 to node 3. With `ended`, the old owner has released the
/// address and the target has its token, whatever the outcome. The steps always stop at an
/// unfinished drain.
fn operation(id: u64, ended: Option<Outcome>) -> Operation {
    let at = |ms: u64| WallTime(1_800_000_000_000 + ms);
    Operation {
        id: OperationId(id),
        ip: "public".parse().unwrap(),
        kind: OperationKind::Switchover,
        reason: Reason::Operator,
        evidence: vec!["asked by anna".to_owned()],
        from: Some(owner(1, 6)),
        target: NodeId(3),
        target_incarnation: Incarnation(33),
        by: "anna".to_owned(),
        detection: Duration::ZERO,
        is_attempt: false,
        overrides: vec![SafetyRule::BreakerClosed],
        fence: ended.map(|_| Fence::Released),
        token: ended.map(|_| Token::new(2, 7)),
        steps: vec![
            StepRecord {
                step: Step::Decide,
                started: at(1),
                finished: Some((at(1), StepResult::Done)),
                detail: "operator".to_owned(),
            },
            StepRecord {
                step: Step::Drain,
                started: at(2),
                finished: None,
                detail: String::new(),
            },
        ],
        ended: ended.map(|outcome| (at(900), outcome)),
    }
}

/// A state of the first format, on which the other samples build. The fields that were added later
/// stay empty.
pub(crate) fn rich_state() -> State {
    let incarnation = NodeIncarnation {
        incarnation: Incarnation(11),
        format_max: Format(1),
        version: "0.1.0".to_owned(),
        since: WallTime(1_800_000_000_000),
    };

    let verdict = VerdictRecord {
        health: Verdict::Healthy,
        since: WallTime(1_800_000_000_000),
        evidence: vec!["gra-1: 200 in 2 ms".to_owned()],
    };
    let drain = Drain {
        since: WallTime(1_800_000_000_100),
        by: "anna".to_owned(),
        deadline: Some(WallTime(9)),
    };

    let moving = FloatingIpState {
        epoch: Epoch(6),
        owner: Some(owner(1, 6)),
        operation: Some(operation(41, None)),
        ..Default::default()
    };

    let announced = AnnouncedRecord {
        address: "192.0.2.10".parse().unwrap(),
        token: Token::new(2, 6),
        since: WallTime(1_800_000_000_600),
        by: NodeId(1),
    };
    let pin = Pin {
        upstream: upstream("gra-meet-1"),
        token: Token::new(2, 12),
        touched: WallTime(1_800_000_000_700),
        placed: None,
    };

    State {
        revision: Revision(42),
        format: Format(1),
        generation: Generation(2),
        wall: WallTime(1_800_000_000_999),
        clock_corrections: 0,
        spec: Some(Arc::new(spec())),
        spec_revision: Revision(3),
        pending_spec: None,
        spec_settled: Revision(0),
        longest_lease: LeaseBound::default(),
        long_leases: BTreeMap::new(),
        stranded: BTreeSet::new(),
        nodes: BTreeMap::from([(NodeId(1), incarnation)]),
        retired_nodes: BTreeSet::from([NodeId(9), NodeId(10)]),
        retired_names: BTreeMap::new(),
        former_public_addresses: Vec::new(),
        unstarted: BTreeSet::new(),
        application_site: None,
        application_moves: [].into(),
        verdicts: SharedMap::from_iter([(upstream("gra-meet-1"), verdict)]),
        drains: SharedMap::from_iter([(upstream("gra-meet-2"), drain)]),
        floating_ips: SharedMap::from_iter([
            ("public".parse::<FloatingIpName>().unwrap(), moving),
            ("second".parse().unwrap(), FloatingIpState::default()),
        ]),
        moves: Epoch(12),
        pause: Some(Pause {
            until: WallTime(1_800_003_600_000),
            since: WallTime(1_800_000_000_000),
            by: "anna".to_owned(),
            reason: "kernel update".to_owned(),
        }),
        automatic_failovers: VecDeque::from([
            WallTime(1_799_999_000_000),
            WallTime(1_799_999_500_000),
        ]),
        lost_incarnations: BTreeMap::new(),
        history: VecDeque::from([
            Arc::new(operation(30, Some(Outcome::Aborted))),
            Arc::new(operation(35, Some(Outcome::Verified))),
        ]),
        announced: SharedMap::from_iter([(upstream("gra-meet-1"), announced)]),
        sessions: EmbeddedSessions {
            token: Token::new(2, 12),
            pins: SharedMap::from_iter([(RoomKey([1; 16]), pin.clone()), (RoomKey([2; 16]), pin)]),
        },
        requests: Arc::new(VecDeque::from([(
            RequestId::new("4d1c").unwrap(),
            Revision(40),
        )])),
        drill: None,
        drills: VecDeque::new(),
        ticket_keys: VecDeque::new(),
        earlier_specs: VecDeque::new(),
        redis: RedisState::default(),
        ..State::default()
    }
}

/// A state with a managed Redis, in the first format that has it. The primary switches from node 1
/// to node 3. The old primary is fenced, and the next is not yet appointed.
pub(crate) fn state_with_redis() -> State {
    let at = |ms: u64| WallTime(1_800_000_000_000 + ms);
    let primary = RedisPrimary {
        node: NodeId(1),
        incarnation: RedisIncarnation(77),
        token: Token::new(2, 4),
        since: at(100),
        mode: RedisMode::Paired,
        permit: Duration::from_millis(1_600),
        barrier: None,
    };

    let switch = RedisSwitch {
        to: Some(NodeId(3)),
        kind: crate::RedisSwitchKind::Ordinary,
        why: "asked by anna".to_owned(),
        by: "operator anna".to_owned(),
        since: at(900),
        fenced: true,
    };

    let earlier = RedisMove {
        token: Token::new(2, 4),
        from: Some(NodeId(3)),
        to: NodeId(1),
        kind: crate::RedisSwitchKind::Ordinary,
        why: "sbg-1 is silent".to_owned(),
        by: "controller".to_owned(),
        began: at(50),
        ended: at(100),
        loss: Some(RedisLoss {
            last: Some(Duration::from_millis(140)),
            bytes: 1_200,
        }),
    };

    State {
        spec: Some(Arc::new(spec_with_redis())),
        redis: RedisState {
            epoch: Epoch(4),
            primary: Some(primary),
            switch: Some(switch),
            moves: VecDeque::from([earlier]),
        },
        ..State {
            format: Format(8),
            ..state_with_edge()
        }
    }
}

/// A state with a pending specification, a failed owner and a lost incarnation, in the first format
/// that has them.
pub(crate) fn state_with_pending_spec() -> State {
    let mut state = State {
        format: Format(9),
        ..state_with_redis()
    };
    let mut wanted = spec_with_redis();
    wanted.floating_ips.with_spares_mut().remove(0);
    state.pending_spec = Some(Arc::new(wanted));
    state.spec_settled = Revision(40);

    let at = WallTime(1_800_000_000_700);
    state.lost_incarnations.insert(
        NodeId(1),
        LostIncarnation {
            incarnation: Incarnation(11),
            at,
        },
    );

    change_all(&mut state.floating_ips, |ip| {
        let incarnations = BTreeMap::from([(NodeId(1), Incarnation(11))]);
        ip.failed_owners = FailedOwners {
            incarnations,
            rounds: 1,
            last: at,
        };
    });
    state
}

/// A state with a withdrawn certificate, in the first format that has them.
pub(crate) fn state_with_withdrawn_certificate() -> State {
    let withdrawal = Withdrawal {
        since: WallTime(1_800_000_000_950),
        by: "admin anna".to_owned(),
        reason: "a stolen laptop".to_owned(),
    };
    State {
        withdrawn_certificates: BTreeMap::from([("a3f00b1".parse().unwrap(), withdrawal)]),
        ..State {
            format: Format(9),
            ..state_with_redis()
        }
    }
}

/// A state with TLS session ticket keys and an earlier specification, in the first format that has
/// them.
pub(crate) fn state_with_edge() -> State {
    let mut state = State {
        format: Format(6),
        ..rich_state()
    };
    state.spec = Some(Arc::new(spec_with_edge()));

    let key = |byte, since| TicketKey {
        secret: TicketSecret::new([byte; 32]),
        since: WallTime(since),
    };
    state.ticket_keys = VecDeque::from([key(1, 1_799_950_000_000), key(2, 1_800_000_000_000)]);
    state.earlier_specs.push_back(EarlierSpec::new(
        Revision(17),
        WallTime(1_800_000_000_100),
        "operator anna".to_owned(),
        Arc::new(spec()),
    ));
    state
}

/// A state with media ports, in the first format that has them.
pub(crate) fn state_with_media() -> State {
    State {
        spec: Some(Arc::new(spec_with_media())),
        ..State {
            format: Format(7),
            ..state_with_edge()
        }
    }
}

/// A state whose rooms record their placement revision, in the first format that has it.
pub(crate) fn state_with_places() -> State {
    let mut state = State {
        format: Format(4),
        ..rich_state()
    };
    change_all(&mut state.sessions.pins, |pin| {
        pin.placed = Some(Revision(41));
    });
    state
}

/// A state with a running and a finished drill, in the first format that has them. The running one
/// has been asked to stop, and the specification has a time window that blocks drills.
pub(crate) fn state_with_drill() -> State {
    let mut state = State {
        format: Format(3),
        ..rich_state()
    };
    state.spec = Some(Arc::new(spec_with_windows()));
    state.drill = Some(RunningDrill {
        id: DrillId(50),
        name: "switchover-and-back".to_owned(),
        by: "operator anna".to_owned(),
        runner: NodeId(3),
        incarnation: Incarnation(33),
        since: WallTime(1_800_000_000_900),
        until: WallTime(1_800_000_060_900),
        stop: Some(DrillStop {
            by: "operator bob".to_owned(),
            reason: "a big meeting begins".to_owned(),
        }),
    });

    state.drills.push_back(DrillRecord {
        id: DrillId(20),
        name: "leader-handover".to_owned(),
        by: "operator anna".to_owned(),
        runner: NodeId(1),
        since: WallTime(1_799_000_000_000),
        ended: WallTime(1_799_000_010_000),
        outcome: DrillOutcome::Passed,
        summary: "{\"version\":1}".to_owned(),
    });
    state
}

/// A state with a provider call in progress, in the first format that has them.
pub(crate) fn state_with_provider_call() -> State {
    let mut state = State {
        format: Format(2),
        ..rich_state()
    };
    let mut spec = spec();
    spec.floating_ips[0].provider = ProviderKind::Ovh;
    state.spec = Some(Arc::new(spec));

    if let Some(ip) = state
        .floating_ips
        .get_mut(&"public".parse::<FloatingIpName>().unwrap())
    {
        ip.last_call = ProviderCallId(3);
        ip.call = Some(ProviderCall {
            id: ProviderCallId(3),
            by: NodeId(2),
            incarnation: Incarnation(22),
            token: Token::new(2, 6),
            to: NodeId(1),
            timeout: Duration::from_secs(10),
            since: WallTime(1_800_000_000_800),
            recalled: true,
        });
    }
    state
}

/// A state that once had a longer lease than now, with a move after a graceful stop.
pub(crate) fn state_with_longer_lease() -> State {
    let mut state = rich_state();
    state.longest_lease = LeaseBound {
        lease: Duration::from_secs(3),
        wait: Duration::from_millis(3_107),
    };
    if let Some(last) = state.history.back_mut() {
        Arc::make_mut(last).reason = Reason::OwnerStopped;
    }
    state
}
