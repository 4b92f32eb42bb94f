use super::*;
use twinsite_controller::Alarm;
use twinsite_drill::report::{DrillVerdict, Origin};
use twinsite_model::{Fence, Format, Owner, Reason, Step, StepRecord, StepResult, Token};

const ID: OperationId = OperationId(40);
/// When the move began.
const BEGAN: WallTime = WallTime(1_800_000_000_000);

fn ip() -> FloatingIpName {
    "public".parse().unwrap()
}

fn owner(node: u64, token: Token) -> Owner {
    Owner {
        node: NodeId(node),
        incarnation: Incarnation(1),
        token,
        since: WallTime(1),
        revoked: false,
    }
}

fn operation(kind: OperationKind, outcome: Outcome) -> Operation {
    let record = |step, from: u64, to: u64, detail: &str| StepRecord {
        step,
        started: BEGAN.plus(Duration::from_millis(from)),
        finished: Some((BEGAN.plus(Duration::from_millis(to)), StepResult::Done)),
        detail: detail.to_owned(),
    };

    Operation {
        id: ID,
        ip: ip(),
        kind,
        reason: Reason::OwnerReleased,
        evidence: vec!["the guardian of gra-1 saw the holder of token 1.1 end".to_owned()],
        from: Some(owner(1, Token::new(1, 1))),
        target: NodeId(2),
        target_incarnation: Incarnation(1),
        by: "controller".to_owned(),
        detection: Duration::ZERO,
        is_attempt: false,
        overrides: Vec::new(),
        fence: Some(Fence::Released),
        token: (outcome != Outcome::Aborted).then(|| Token::new(1, 2)),
        steps: vec![
            record(Step::Fence, 1, 4, ""),
            record(Step::Observe, 5, 12, ""),
            record(Step::Verify, 12, 60, "sbg-1 saw it"),
        ],
        ended: Some((BEGAN.plus(Duration::from_millis(60)), outcome)),
    }
}

const ME: LocalIncarnation = LocalIncarnation {
    node: NodeId(3),
    incarnation: Incarnation(2),
};

fn recorded(incarnation: Incarnation) -> NodeIncarnation {
    NodeIncarnation {
        incarnation,
        format_max: Format::NEWEST,
        version: String::new(),
        since: BEGAN,
    }
}

struct RecorderFixture {
    incident_recorder: IncidentRecorder,
    state: State,
}

impl RecorderFixture {
    fn new() -> Self {
        let spec = twinsite_model::spec::from_toml(include_str!(
            "../../../../../../deploy/example/cluster.toml"
        ));
        let mut state = State {
            spec: Some(Arc::new(spec.unwrap())),
            ..State::default()
        };
        state.nodes.insert(ME.node, recorded(ME.incarnation));
        Self {
            incident_recorder: IncidentRecorder::new(ME, Arc::new(state.clone())),
            state,
        }
    }

    fn change(&mut self, after_ms: u64, event: Event) {
        self.state.wall = at(after_ms);
        let seen = IncidentObservation::Change {
            events: vec![event],
            state: Arc::new(self.state.clone()),
        };
        assert!(self.incident_recorder.observe(at(after_ms), seen).is_none());
    }

    fn outside(&mut self, after_ms: u64, answer: ExternalProbeResult) {
        let seen = IncidentObservation::Outside(Arc::new(BTreeMap::from([(ip(), answer)])));
        assert!(self.incident_recorder.observe(at(after_ms), seen).is_none());
    }

    /// Feeds in the events that start and end the move.
    fn moved(&mut self, kind: OperationKind, outcome: Outcome) {
        let began = Event::OperationBegan {
            ip: ip(),
            operation: ID,
            kind,
            reason: Reason::OwnerReleased,
            target: NodeId(2),
            evidence: Vec::new(),
        };

        self.change(5, began);
        self.state
            .history
            .push_back(Arc::new(operation(kind, outcome)));
        self.change(
            65,
            Event::OperationEnded {
                ip: ip(),
                operation: ID,
                outcome,
            },
        );
    }
}

fn at(after_ms: u64) -> WallTime {
    BEGAN.plus(Duration::from_millis(after_ms))
}

fn answered(node: u64, epoch: u64) -> ExternalProbeResult {
    ExternalProbeResult::Answered(Responder {
        cluster: "meeting".to_owned(),
        node: NodeId(node),
        token: Token::new(1, epoch),
        incarnation: Incarnation(1),
    })
}

#[test]
fn a_failover_is_reported_with_its_timeline() {
    let mut watched = RecorderFixture::new();
    watched.outside(0, answered(1, 1));
    watched.outside(
        3,
        ExternalProbeResult::Silent {
            port: None,
            detail: "refused".to_owned(),
        },
    );
    watched.moved(OperationKind::Failover, Outcome::Verified);
    watched.outside(70, answered(2, 2));
    assert!(
        watched.incident_recorder.take_due(at(1_000)).is_none(),
        "it is looked on for a while"
    );

    let report = watched.incident_recorder.take_due(at(3_000)).unwrap();
    assert!(
        watched.incident_recorder.take_due(at(9_000)).is_none(),
        "it is reported once"
    );
    assert_eq!(
        (report.origin, report.verdict),
        (Origin::Real, DrillVerdict::Pass)
    );
    assert_eq!(report.scenario, "failover");
    assert_eq!(
        report.description,
        "public: gra-1 -> gra-2 by controller, because owner-released"
    );
    assert_eq!(report.began_ms, at(5).0, "by this node's clock");

    let [run] = &report.runs[..] else {
        panic!("{:?}", report.runs)
    };

    assert_eq!(
        (
            run.phases_ms.fence,
            run.phases_ms.observe,
            run.phases_ms.verify
        ),
        (Some(3), Some(7), Some(48))
    );
    assert_eq!(run.gap_ms.http, Some(67));
    assert_eq!(run.owner_before.as_deref(), Some("gra-1 (1.1)"));
    assert_eq!(run.owner_after.as_deref(), Some("gra-2 (1.2)"));

    let times: Vec<_> = run.timeline.iter().map(|entry| entry.at_ms).collect();
    assert_eq!(times, [-5, -2, 0, 60, 65]);
    assert!(
        report
            .audit
            .evidence
            .iter()
            .any(|line| line.contains("saw the holder of token 1.1 end"))
    );

    assert!(
        report
            .audit
            .evidence
            .iter()
            .any(|line| line == "verify: sbg-1 saw it")
    );
}

#[test]
fn only_unsuccessful_switchovers_are_reported() {
    let planned = |outcome| {
        let mut watched = RecorderFixture::new();
        watched.moved(OperationKind::Switchover, outcome);
        watched.incident_recorder.take_due(at(10_000))
    };
    assert!(planned(Outcome::Verified).is_none());

    let aborted = planned(Outcome::Aborted).unwrap();
    assert_eq!(
        (aborted.verdict, &*aborted.broken),
        (DrillVerdict::Fail, &["the move was aborted".to_owned()][..])
    );
    assert_eq!(
        planned(Outcome::Unverified).unwrap().verdict,
        DrillVerdict::Fail
    );
}

/// A new node receives the whole log, including all past moves.
#[test]
fn moves_before_this_incarnation_are_not_reported() {
    let mut watched = RecorderFixture::new();
    watched
        .state
        .nodes
        .insert(ME.node, recorded(Incarnation(1)));
    watched.moved(OperationKind::Failover, Outcome::Verified);
    watched
        .state
        .nodes
        .insert(ME.node, recorded(ME.incarnation));

    watched.change(
        90,
        Event::NodeStarted {
            node: ME.node,
            incarnation: ME.incarnation,
        },
    );
    assert!(watched.incident_recorder.take_due(at(60_000)).is_none());
    assert_eq!(
        watched.incident_recorder.lines.len(),
        1,
        "nor are they in the timeline of the next one"
    );
    watched.moved(OperationKind::Failover, Outcome::Verified);
    assert!(watched.incident_recorder.take_due(at(60_000)).is_some());
}

/// A node that was cut off learns of old moves when it reconnects. Its clock may have any offset.
#[test]
fn moves_that_ended_long_ago_are_not_reported() {
    const HOUR: u64 = 3_600_000;

    for (ahead, learned_after, reported) in [
        (0, 0, true),
        (HOUR, 0, true),
        (0, HOUR, false),
        (HOUR, HOUR, false),
    ] {
        let mut watched = RecorderFixture::new();
        let mut see = |by_its_clock, state: &State, event| {
            let seen = IncidentObservation::Change {
                events: vec![event],
                state: Arc::new(state.clone()),
            };
            watched.incident_recorder.observe(at(by_its_clock), seen)
        };
        watched.state.wall = at(0);
        assert!(see(ahead, &watched.state, Event::TicketKeyRotated).is_none());

        watched.state.wall = at(60);
        watched.state.history.push_back(Arc::new(operation(
            OperationKind::Failover,
            Outcome::Verified,
        )));

        let ended = Event::OperationEnded {
            ip: ip(),
            operation: ID,
            outcome: Outcome::Verified,
        };
        assert!(see(ahead + 60 + learned_after, &watched.state, ended).is_none());

        let report = watched
            .incident_recorder
            .take_due(at(ahead + learned_after + 60_000));
        assert_eq!(
            report.is_some(),
            reported,
            "ahead by {ahead} ms, learned after {learned_after} ms"
        );
    }
}

#[test]
fn near_and_blocked_failovers_are_reported() {
    let mut watched = RecorderFixture::new();
    let near_failover = Notice::NearlyMoved {
        ip: ip(),
        owner: NodeId(1),
        token: Token::new(1, 1),
        silent_for: Duration::from_millis(2_100),
        lease: Duration::from_secs(3),
    };
    watched
        .incident_recorder
        .observe(at(0), IncidentObservation::Notice(near_failover));
    watched.incident_recorder.observe(
        at(10),
        IncidentObservation::Notice(Notice::AlarmRaised(Alarm::NoStandby { ip: ip() })),
    );

    let blocked = Notice::Blocked {
        ip: ip(),
        reason: Reason::OwnerSilent,
        rules: Vec::new(),
        unfit: vec!["gra-2 is not heard".to_owned()],
    };
    watched
        .incident_recorder
        .observe(at(20), IncidentObservation::Notice(blocked));

    let near_failover = watched.incident_recorder.take_due(at(5_000)).unwrap();
    assert_eq!(
        (near_failover.scenario.as_str(), near_failover.verdict),
        ("near-failover", DrillVerdict::Pass)
    );
    assert!(
        near_failover
            .description
            .contains("gra-1 was silent for 2100 ms"),
        "{}",
        near_failover.description
    );
    assert!(
        near_failover.runs[0]
            .timeline
            .iter()
            .any(|entry| entry.what == "no-standby began")
    );

    let blocked = watched.incident_recorder.take_due(at(5_000)).unwrap();
    assert_eq!(
        (blocked.scenario.as_str(), blocked.verdict),
        ("blocked-failover", DrillVerdict::Fail)
    );
    assert_eq!(blocked.broken, ["gra-2 is not heard"]);
}

#[test]
fn the_timeline_is_bounded_and_no_report_is_lost() {
    let mut watched = RecorderFixture::new();
    let answers = [
        answered(1, 1),
        ExternalProbeResult::Silent {
            port: None,
            detail: "refused".to_owned(),
        },
    ];
    for round in 0..2_000 {
        watched.outside(round, answers[usize::from(round % 2 == 0)].clone());
    }
    assert_eq!(watched.incident_recorder.lines.len(), LINES_MAX);

    let mut at_once = 0;
    for round in 0..40 {
        let unfit = vec!["gra-2 is not heard".to_owned()];
        let blocked = Notice::Blocked {
            ip: ip(),
            reason: Reason::OwnerSilent,
            rules: Vec::new(),
            unfit,
        };
        at_once += u32::from(
            watched
                .incident_recorder
                .observe(at(2_000 + round), IncidentObservation::Notice(blocked))
                .is_some(),
        );
    }

    let mut later = 0;
    while watched.incident_recorder.take_due(at(60_000)).is_some() {
        later += 1;
    }
    assert_eq!(at_once + later, 40);
    assert_eq!(later, DUE_MAX as u32);
}

#[test]
fn repeated_near_failovers_are_reported_once_a_minute() {
    let mut watched = RecorderFixture::new();
    let mut reported = 0;
    for second in 0..90 {
        let near_failover = Notice::NearlyMoved {
            ip: ip(),
            owner: NodeId(1),
            token: Token::new(1, 1),
            silent_for: Duration::from_millis(170),
            lease: Duration::from_millis(320),
        };
        watched.incident_recorder.observe(
            at(second * 1_000),
            IncidentObservation::Notice(near_failover),
        );

        reported += u32::from(
            watched
                .incident_recorder
                .take_due(at(second * 1_000))
                .is_some(),
        );
    }

    assert_eq!(reported, 2);
    let entries = watched
        .incident_recorder
        .lines
        .iter()
        .filter(|line| line.what.contains("was silent for 170 ms"));
    assert_eq!(entries.count(), 90, "every time is in the timeline");
}

#[test]
fn one_lost_owner_causes_a_limited_number_of_reports() {
    let mut watched = RecorderFixture::new();
    for number in 1..=100 {
        let id = OperationId(number);
        let ip: FloatingIpName = format!("ip-{number}").parse().unwrap();
        let moved = Operation {
            id,
            ip: ip.clone(),
            ..operation(OperationKind::Failover, Outcome::Verified)
        };

        watched.state.history.push_back(Arc::new(moved));
        watched.change(
            65,
            Event::OperationEnded {
                ip,
                operation: id,
                outcome: Outcome::Verified,
            },
        );
    }

    assert_eq!(
        std::iter::from_fn(|| watched.incident_recorder.take_due(at(60_000))).count(),
        REPORTS_PER_LOSS
    );
}
