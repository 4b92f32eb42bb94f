//! The checker's verdicts on small histories.

use super::Command::{BlockingPop, Delete, Get, Increment, Pop, Push, Set};
use super::{Call, Command, Duration, Failover, Outcome, check};
use std::ops::Range;

const FAILOVER: Failover = Failover {
    revoked: Duration::from_secs(18),
    appointed: Duration::from_secs(20),
};

fn call(seconds: Range<u64>, command: Command, reply: impl Into<Option<u64>>) -> Call {
    Call {
        client: "client".to_owned(),
        key: "key",
        command,
        outcome: Outcome::Reply(reply.into()),
        began: Duration::from_secs(seconds.start),
        ended: Duration::from_secs(seconds.end),
    }
}

fn unknown(seconds: Range<u64>, command: Command) -> Call {
    Call {
        outcome: Outcome::Unknown(String::new()),
        ..call(seconds, command, None)
    }
}

/// Returns the replies that the checker accepts for a command that follows a history.
fn accepted(history: &[Call], failovers: &[Failover], command: Command) -> Vec<Option<u64>> {
    let is_accepted = |reply: &Option<u64>| {
        let history = [history, &[call(30..31, command, *reply)]].concat();
        check(&history, failovers).is_empty()
    };
    [None]
        .into_iter()
        .chain((0..10).map(Some))
        .filter(is_accepted)
        .collect()
}

#[test]
fn only_concurrent_writes_take_effect_in_either_order() {
    let concurrent = [call(0..3, Set(1), None), call(1..2, Set(2), None)];
    assert_eq!(accepted(&concurrent, &[], Get), [Some(1), Some(2)]);

    let sequential = [call(0..1, Set(1), None), call(2..3, Set(2), None)];
    assert_eq!(accepted(&sequential, &[], Get), [Some(2)]);
}

#[test]
fn a_returned_write_is_rejected_with_its_source() {
    let mut history = vec![call(0..1, Set(7), None), call(2..3, Delete, 1)];
    history.extend((4..40).map(|second| call(second..second + 1, Get, None)));
    history.push(call(50..51, Get, 7));

    let text = check(&history, &[]).concat();
    assert!(
        text.contains("GET key -> 7") && text.contains("SET key 7 -> OK"),
        "{text}"
    );
}

#[test]
fn an_abandoned_write_must_not_take_effect_later() {
    let history = [unknown(0..1, Set(7)), call(2..3, Get, None)];
    assert_eq!(accepted(&history, &[], Get), [None]);
}

#[test]
fn a_doubled_increment_is_rejected_even_across_a_failover() {
    assert_eq!(accepted(&[call(0..1, Increment, 1)], &[], Get), [Some(1)]);
    assert_eq!(
        accepted(&[unknown(15..25, Increment)], &[FAILOVER], Get),
        [None, Some(1)]
    );
    assert_eq!(check(&[call(15..25, Increment, 2)], &[FAILOVER]).len(), 1);
}

#[test]
fn a_refused_command_must_have_no_effect() {
    let refused = Call {
        outcome: Outcome::Refused(String::new()),
        ..unknown(0..1, Increment)
    };
    assert_eq!(accepted(&[refused], &[], Get), [None]);
}

#[test]
fn a_lost_or_doubled_job_is_rejected() {
    let history = [
        call(0..1, Push(7), 1),
        call(2..3, Push(8), 2),
        call(4..5, BlockingPop, 7),
    ];
    assert_eq!(accepted(&history, &[], Pop), [Some(8)]);
}

#[test]
fn a_failover_undoes_no_acknowledged_write() {
    let history = [call(8..9, Set(1), None), call(16..17, Set(2), None)];
    assert_eq!(accepted(&history, &[FAILOVER], Get), [Some(2)]);
}

#[test]
fn only_a_read_at_the_lost_server_may_see_an_undone_write() {
    let seen_at = |second| [unknown(15..25, Increment), call(second..second + 1, Get, 1)];
    assert_eq!(accepted(&seen_at(16), &[FAILOVER], Get), [None, Some(1)]);
    assert_eq!(accepted(&seen_at(21), &[FAILOVER], Get), [Some(1)]);
    assert_eq!(accepted(&seen_at(16), &[], Get), [Some(1)]);
}

#[test]
fn a_blocked_consumer_loses_no_job_without_an_error() {
    let is_accepted = |pop, failovers: &[Failover]| {
        let history = [
            call(0..1, Push(7), 1),
            call(2..3, Push(8), 2),
            call(4..5, Push(9), 3),
            pop,
        ];
        check(&history, failovers).is_empty()
    };

    assert!(is_accepted(call(15..25, BlockingPop, 7), &[FAILOVER]));
    assert!(!is_accepted(call(15..25, BlockingPop, 8), &[FAILOVER]));
}

#[test]
fn a_conflict_needs_a_concurrent_write_and_a_swap_needs_its_value() {
    let swap = |read| Command::Swap { read, value: 2 };
    let conflict = |seconds| Call {
        outcome: Outcome::Conflict,
        ..call(seconds, swap(Some(1)), None)
    };
    let with_write = |other| check(&[call(0..2, Set(1), None), other], &[]).is_empty();

    assert!(with_write(conflict(1..3)));
    assert!(!with_write(conflict(3..4)));
    assert!(with_write(call(3..4, swap(Some(1)), 1)));
    assert!(!with_write(call(3..4, swap(None), 1)));
}
