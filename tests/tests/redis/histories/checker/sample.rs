//! The checker's verdicts on small histories.

use super::Command::{BlockingPop, Delete, Get, Increment, Pop, Push, Set};
use super::{Call, Command, Duration, Loss, Outcome, check};
use std::ops::Range;

const LOSS: Loss = Loss {
    since: Duration::from_secs(10),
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
fn accepted(history: &[Call], losses: &[Loss], command: Command) -> Vec<Option<u64>> {
    let is_accepted = |reply: &Option<u64>| {
        let history = [history, &[call(30..31, command, *reply)]].concat();
        check(&history, losses).is_empty()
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
fn a_doubled_increment_is_rejected_even_across_a_loss() {
    assert_eq!(accepted(&[call(0..1, Increment, 1)], &[], Get), [Some(1)]);
    assert_eq!(
        accepted(&[unknown(15..25, Increment)], &[LOSS], Get),
        [None, Some(1)]
    );
    assert_eq!(check(&[call(15..25, Increment, 2)], &[LOSS]).len(), 1);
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
fn a_loss_outside_the_reported_interval_is_rejected() {
    let before_and_within = [call(8..9, Set(1), None), call(11..12, Set(2), None)];
    assert_eq!(
        accepted(&before_and_within, &[LOSS], Get),
        [Some(1), Some(2)]
    );

    let after = [call(21..22, Set(3), None)];
    assert_eq!(accepted(&after, &[LOSS], Get), [Some(3)]);
}

#[test]
fn a_loss_takes_effect_only_at_the_change_of_primary() {
    let early = [call(11..12, Set(1), None), call(13..14, Get, None)];
    assert_eq!(check(&early, &[LOSS]).len(), 1);

    let survived = [call(11..12, Set(1), None), call(21..22, Get, 1)];
    assert_eq!(accepted(&survived, &[LOSS], Get), [Some(1)]);
}

#[test]
fn a_blocked_consumer_loses_no_job_without_an_error() {
    let is_accepted = |pop, losses: &[Loss]| {
        let history = [
            call(0..1, Push(7), 1),
            call(2..3, Push(8), 2),
            call(4..5, Push(9), 3),
            pop,
        ];
        check(&history, losses).is_empty()
    };

    assert!(is_accepted(call(15..25, BlockingPop, 7), &[LOSS]));
    assert!(!is_accepted(call(15..25, BlockingPop, 8), &[LOSS]));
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
