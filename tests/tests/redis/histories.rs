//! Records the calls of concurrent clients under faults, and checks that one Redis explains them.
//!
//! A seed fixes the faults and each client's commands, but not their timing.
#![allow(clippy::print_stdout, reason = "the tests print what they checked")]

mod call;
mod checker;
mod clients;
mod faults;
mod messages;

use super::fixture::RedisLab;
use call::{Call, now, time_of_day};
use checker::Failover;
use clients::Clients;
use fastrand::Rng;
use faults::{Fault, Kind};
use messages::{Channel, Session};
use serde_json::Value;
use std::ops::Range;
use std::time::{Duration, Instant};
use twinsite_tests::count;

/// Number of answers that each client must get between two faults.
const ANSWERS_BETWEEN_FAULTS: u64 = 30;
/// Minimum number of acknowledged writes, on average for each fault.
const BINDING_WRITES_MIN: usize = 100;
/// Maximum share of calls that get an error.
const ERRORS_MAX_PERCENT: usize = 5;

/// What happened to the cluster while the clients ran.
#[derive(Default)]
struct Journal {
    /// Each fault, with the time until the cluster had recovered.
    faults: Vec<(Kind, Range<Duration>)>,
    failovers: Vec<Failover>,
    violations: Vec<String>,
}

impl Journal {
    /// Injects the faults one after another.
    fn record(lab: &mut RedisLab, clients: &Clients, faults: impl Iterator<Item = Fault>) -> Self {
        let mut journal = Self::default();
        clients.wait_for_answers(ANSWERS_BETWEEN_FAULTS);
        let mut primary = lab.settle();
        let mut known = changes(lab);

        for fault in faults {
            let began = now();
            println!("{} primary {primary}, {fault:?}", time_of_day(began));
            let injected = fault.inject(lab, &primary);
            journal.violations.extend(injected.err());

            // The leader may notice a short fault only after its end.
            lab.settle();
            clients.wait_for_answers(ANSWERS_BETWEEN_FAULTS);
            primary = lab.settle();
            journal.faults.push((fault.kind, began..now()));

            // The cluster keeps only its latest changes, so they are read after each fault.
            let latest = changes(lab);
            for change in latest.iter().filter(|change| !known.contains(change)) {
                journal.note_change(fault.kind, change);
            }
            known = latest;
        }
        journal
    }

    fn note_change(&mut self, kind: Kind, change: &Value) {
        let time = |value: &Value| value.as_u64().map(Duration::from_millis);
        let revoked = time(&change["began_ms"]).unwrap();
        let appointed = time(&change["ended_ms"]).unwrap();
        let may_lack = &change["may_lack"];
        println!(
            "  {} to {}: primary {}, {}, may lack {may_lack}",
            time_of_day(revoked),
            time_of_day(appointed),
            change["to"],
            change["why"]
        );

        if !may_lack.is_null() {
            self.violations
                .push(format!("{kind:?} caused a possible loss: {change}"));
        }
        if kind.may_fail_over() {
            self.failovers.push(Failover { revoked, appointed });
        }
    }

    /// Prints the errors by kind of fault. Those of planned changes are violations.
    fn check_errors(&mut self, history: &[Call]) {
        for kind in Kind::ALL {
            let faults: Vec<_> = self
                .faults
                .iter()
                .filter(|(each, _)| *each == kind)
                .collect();
            let errors: Vec<_> = history
                .iter()
                .filter(|call| !call.is_answered())
                .filter(|call| {
                    faults
                        .iter()
                        .any(|(_, period)| period.contains(&call.ended))
                })
                .collect();
            println!("{kind:?}: {} times, {} errors", faults.len(), errors.len());

            let Some(first) = errors.first() else {
                continue;
            };
            println!("  such as {first}");
            if kind.is_planned() {
                self.violations
                    .push(format!("{kind:?} caused {} errors", errors.len()));
            }
        }
    }

    /// Prints the closed subscriptions by kind of fault. Only the loss of a server or a link may
    /// close one.
    fn check_closes(&mut self, sessions: &[Session]) {
        for kind in Kind::ALL {
            let periods = self.faults.iter().filter(|(each, _)| *each == kind);
            let closed_in = |(_, period): &(_, _)| {
                let closed = sessions.iter().filter(|it| it.was_closed_in(period));
                closed.count()
            };
            let closes: usize = periods.map(closed_in).sum();

            println!("{kind:?}: {closes} subscribers disconnected");
            if closes > 0 && !kind.may_fail_over() {
                self.violations
                    .push(format!("{kind:?} disconnected {closes} subscribers"));
            }
        }
    }

    /// Prints the counts. A history that proves too little is a violation.
    fn check_coverage(&mut self, history: &[Call]) {
        let errors = history.iter().filter(|call| !call.is_answered()).count();
        let unknown = history.iter().filter(|call| call.is_unknown()).count();
        let is_write = |call: &&Call| call.is_answered() && call.may_have_written();
        let writes = history.iter().filter(is_write).count();
        println!(
            "{} faults, {} failovers, {} calls, {} refused, {unknown} unknown; {writes} writes had \
             to last",
            self.faults.len(),
            self.failovers.len(),
            history.len(),
            errors - unknown,
        );

        let has_enough_writes = writes >= BINDING_WRITES_MIN * self.faults.len();
        let has_few_errors = errors * 100 <= history.len() * ERRORS_MAX_PERCENT;
        if self.faults.is_empty() || !has_enough_writes || !has_few_errors {
            self.violations
                .push("too little was checked; see the counts".to_owned());
        }
    }
}

/// Returns the latest changes of primary.
fn changes(lab: &RedisLab) -> Vec<Value> {
    let shown = lab.show_when("the changes of primary", |shown| {
        shown["changing"].is_null()
    });
    shown["moves"].as_array().unwrap().clone()
}

fn seeded() -> Rng {
    let seed = count("TWINSITE_HISTORY_SEED", 1);
    println!("TWINSITE_HISTORY_SEED={seed}");
    Rng::with_seed(seed as u64)
}

/// Records a history under these faults, checks it, and returns it.
fn checked_history(
    mut lab: RedisLab,
    random: &mut Rng,
    faults: impl Iterator<Item = Fault>,
) -> Vec<Call> {
    let clients = Clients::start(&lab, random);
    let channels = Channel::start_all(&lab);
    let mut journal = Journal::record(&mut lab, &clients, faults);
    let history = clients.finish();

    let mut sessions = Vec::new();
    for (ended, violations) in channels.into_iter().map(Channel::finish) {
        sessions.extend(ended);
        journal.violations.extend(violations);
    }
    journal.check_closes(&sessions);

    journal.check_errors(&history);
    journal.check_coverage(&history);

    let began = Instant::now();
    journal
        .violations
        .extend(checker::check(&history, &journal.failovers));
    println!("the search took {:.1?}", began.elapsed());
    assert!(
        journal.violations.is_empty(),
        "{}",
        journal.violations.join("\n\n")
    );
    history
}

#[test]
fn without_the_barrier_the_checker_finds_lost_writes() {
    let Some(mut lab) = RedisLab::start() else {
        return;
    };
    lab.test.apply_redis(|redis| redis.asynchronous = true);
    lab.show_when("the new mode", |shown| {
        shown["primary"]["synchronous"] == false
    });

    let clients = Clients::start(&lab, &mut seeded());
    let journal = Journal::record(&mut lab, &clients, [Fault::ISOLATION].into_iter());
    assert_ne!(
        checker::check(&clients.finish(), &journal.failovers),
        [""; 0]
    );
}

mod sample {
    use super::*;

    #[test]
    fn the_history_is_linearizable_under_every_fault() {
        let Some(lab) = RedisLab::start() else { return };
        let mut random = seeded();
        let duration = Duration::from_secs(count("TWINSITE_HISTORY_SECONDS", 0) as u64);
        let began = Instant::now();

        let faults = Fault::schedule(random.fork())
            .enumerate()
            .take_while(|(index, _)| *index < Kind::FIRST_ROUND || began.elapsed() < duration)
            .map(|(_, fault)| fault);
        checked_history(lab, &mut random, faults);
    }

    #[test]
    fn planned_switches_cause_no_error_and_lose_no_job() {
        let Some(lab) = RedisLab::start() else { return };
        let switches = std::iter::repeat_n(Fault::SWITCH, count("TWINSITE_ROUNDS", 4));

        let history = checked_history(lab, &mut seeded(), switches);
        if let Some(failed) = history.iter().find(|call| !call.is_answered()) {
            panic!("{failed}");
        }
    }
}
