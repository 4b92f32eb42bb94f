//! Patterns of traffic, and the faults that they show.

use super::*;
use crate::observe::outcomes::Outcome::{ErrorStatus, Late, Served, Unanswered};
use crate::observe::outcomes::OutcomeKey;
use OutcomeScope::{Handshakes, Tunnels};

const WEB: OutcomeScope = OutcomeScope::Requests {
    route: 1,
    upstream: Some(1),
};
const WEB_ELSEWHERE: OutcomeScope = OutcomeScope::Requests {
    route: 1,
    upstream: Some(2),
};
const EVENTS: OutcomeScope = OutcomeScope::Requests {
    route: 2,
    upstream: Some(1),
};

/// A scope, the number of a client, and how many of an outcome it has in a second.
type Traffic = (OutcomeScope, u8, Outcome, u32);

fn entry(
    scope: OutcomeScope,
    client: IpAddr,
    outcome: Outcome,
    count: u32,
) -> (OutcomeKey, OutcomeCounts) {
    let mut counts = OutcomeCounts::default();
    counts[outcome] = count;
    (OutcomeKey { scope, client }, counts)
}

/// Returns the result after each of these seconds.
fn run(judge: &mut OutcomeJudge, seconds: usize, traffic: &[Traffic]) -> Vec<Option<FailingScope>> {
    let of = |&(scope, client, outcome, count): &Traffic| {
        entry(scope, [192, 0, 2, client].into(), outcome, count)
    };
    (0..seconds)
        .map(|_| judge.advance(traffic.iter().map(of).collect()))
        .collect()
}

/// Returns the number of seconds until a fault begins. It must then last unchanged.
fn begins(judge: &mut OutcomeJudge, traffic: &[Traffic]) -> Option<(usize, OutcomeScope, Outcome)> {
    let results = run(judge, 60, traffic);
    let first = results.iter().position(Option::is_some)?;
    assert!(
        results[first..]
            .iter()
            .all(|result| *result == results[first]),
        "{results:?}"
    );
    results[first].map(|fault| (first + 1, fault.scope, fault.cause))
}

/// Returns the number of seconds until a fault ends. It must not begin again.
fn ends(judge: &mut OutcomeJudge, traffic: &[Traffic]) -> Option<usize> {
    let results = run(judge, 60, traffic);
    let first = results.iter().position(Option::is_none)?;
    assert!(results[first..].iter().all(Option::is_none), "{results:?}");
    Some(first + 1)
}

#[test]
fn a_lone_client_shows_errors_and_a_hang_until_the_repair() {
    for (outcome, seconds, recovery) in [(ErrorStatus, 11, 5), (Late, 11, 5), (Unanswered, 12, 4)] {
        let mut judge = OutcomeJudge::default();
        assert_eq!(begins(&mut judge, &[(WEB, 1, Served, 5)]), None);
        assert_eq!(
            begins(&mut judge, &[(WEB, 1, outcome, 5)]),
            Some((seconds, WEB, outcome))
        );
        assert_eq!(
            ends(&mut judge, &[(WEB, 1, Served, 5)]),
            Some(recovery),
            "{outcome:?}"
        );
    }
}

#[test]
fn two_clients_show_a_failing_upstream_beside_a_working_one() {
    let mut judge = OutcomeJudge::default();
    let mut traffic = vec![(WEB, 1, ErrorStatus, 1), (WEB, 2, ErrorStatus, 1)];
    traffic.extend((3..50).map(|client| (WEB_ELSEWHERE, client, Served, 100)));
    assert_eq!(begins(&mut judge, &traffic), Some((11, WEB, ErrorStatus)));
    assert_eq!(
        ends(&mut judge, &[]),
        Some(WINDOW_SECONDS),
        "without requests, the evidence expires"
    );
}

#[test]
fn one_client_among_served_others_shows_nothing() {
    for outcome in Outcome::FAILURES {
        for scope in [WEB, WEB_ELSEWHERE, EVENTS, Tunnels] {
            let traffic = [(WEB, 1, outcome, 1_000), (scope, 2, Served, 1)];
            assert_eq!(
                begins(&mut OutcomeJudge::default(), &traffic),
                None,
                "{outcome:?} {scope:?}"
            );
        }
    }
}

#[test]
fn a_single_failure_of_a_second_client_adds_no_evidence() {
    let mut judge = OutcomeJudge::default();
    let steady = [(WEB, 1, ErrorStatus, 100), (WEB, 2, Served, 1)];
    run(&mut judge, 20, &steady);
    assert_eq!(
        run(
            &mut judge,
            1,
            &[steady[0], steady[1], (WEB, 3, ErrorStatus, 9)]
        ),
        [None]
    );
    assert_eq!(begins(&mut judge, &steady), None);
}

#[test]
fn one_client_cannot_prolong_a_fault() {
    let mut judge = OutcomeJudge::default();
    assert!(
        begins(
            &mut judge,
            &[(WEB, 1, ErrorStatus, 100), (WEB, 2, ErrorStatus, 1)]
        )
        .is_some()
    );
    assert_eq!(
        ends(
            &mut judge,
            &[(WEB, 1, ErrorStatus, 100), (WEB, 2, Served, 1)]
        ),
        Some(RECENT_SECONDS)
    );
}

#[test]
fn the_addresses_of_one_ipv6_network_are_one_client() {
    for (network, is_fault) in [(1, false), (2, true)] {
        let mut judge = OutcomeJudge::default();
        let client = |network, host| IpAddr::from([0x2001, 0xdb8, 0, network, 0, 0, 0, host]);
        let sample = [
            (client(1, 1), Late),
            (client(network, 2), Late),
            (client(3, 1), Served),
        ]
        .map(|(client, outcome)| entry(WEB, client, outcome, 1));
        assert_eq!(
            (0..20).any(|_| judge.advance(sample.to_vec()).is_some()),
            is_fault
        );
    }
}

#[test]
fn small_shares_and_short_outages_show_nothing() {
    let scanner = [(WEB, 1, ErrorStatus, 2), (WEB, 1, Served, 20)];
    assert_eq!(begins(&mut OutcomeJudge::default(), &scanner), None);
    let few: Vec<_> = (0..20)
        .map(|client| (WEB, client, if client < 5 { Late } else { Served }, 1))
        .collect();
    assert_eq!(begins(&mut OutcomeJudge::default(), &few), None);

    let mut judge = OutcomeJudge::default();
    assert_eq!(
        run(
            &mut judge,
            10,
            &[(WEB, 1, Late, 1_000), (WEB, 2, Late, 1_000)]
        ),
        [None; 10]
    );
    assert_eq!(begins(&mut judge, &[]), None);
}

#[test]
fn long_polls_at_a_responding_upstream_show_nothing() {
    for scope in [WEB, EVENTS] {
        let traffic = [
            (scope, 1, Unanswered, 2),
            (scope, 2, Unanswered, 2),
            (WEB, 1, Served, 2),
        ];
        assert_eq!(
            begins(&mut OutcomeJudge::default(), &traffic),
            None,
            "{scope:?}"
        );
    }
}

#[test]
fn long_polls_with_an_upstream_of_their_own_show_only_timeouts() {
    let mut judge = OutcomeJudge::default();
    for _ in 0..3 {
        assert_eq!(
            run(
                &mut judge,
                14,
                &[(EVENTS, 1, Unanswered, 2), (EVENTS, 2, Unanswered, 2)]
            ),
            [None; 14]
        );

        assert_eq!(run(&mut judge, 26, &[]), [None; 26]);
        assert_eq!(
            run(
                &mut judge,
                14,
                &[(EVENTS, 1, Served, 2), (EVENTS, 2, Served, 2)]
            ),
            [None; 14]
        );
    }
    assert!(begins(&mut judge, &[(EVENTS, 1, Late, 2), (EVENTS, 2, Late, 2)]).is_some());
}

#[test]
fn a_route_that_used_to_respond_can_hang_alone() {
    let mut judge = OutcomeJudge::default();
    run(&mut judge, 5, &[(EVENTS, 1, Served, 2)]);
    let traffic = [
        (EVENTS, 1, Unanswered, 2),
        (EVENTS, 2, Unanswered, 2),
        (WEB, 1, Served, 20),
    ];
    assert_eq!(begins(&mut judge, &traffic), Some((11, EVENTS, Unanswered)));
}

#[test]
fn stalled_handshakes_count_unless_most_clients_are_served() {
    let stalled = [(Handshakes, 1, Late, 1), (Handshakes, 2, Late, 1)];
    assert_eq!(
        begins(&mut OutcomeJudge::default(), &stalled),
        Some((11, Handshakes, Late))
    );
    let traffic: Vec<_> = (3..10)
        .map(|client| (WEB, client, Served, 1))
        .chain(stalled)
        .collect();
    assert_eq!(begins(&mut OutcomeJudge::default(), &traffic), None);
}

#[test]
fn a_fault_ends_with_its_route() {
    let mut judge = OutcomeJudge::default();
    assert!(begins(&mut judge, &[(WEB, 1, Late, 1)]).is_some());
    judge.retain(|scope| scope != WEB);
    assert_eq!(ends(&mut judge, &[]), Some(1));
}
