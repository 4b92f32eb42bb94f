//! Checks that a history is linearizable, except for the losses that the cluster has reported.
//!
//! Keys are independent, so each is checked alone. The search passes through the history once. It
//! keeps every *configuration* that explains the replies so far: a content of the key, and the open
//! calls that have taken effect. Its time grows linearly with the history.
//!
//! A reported loss allows one rollback, at the moment of the change of primary, to a content from
//! the reported interval. The calls within that interval are still checked.
//!
//! The published checkers do not fit. Their models have one next state, while a rollback has many.
//! Also, `stateright` 0.31 recurses and copies the history for each call. `todc-utils` 0.1 needs
//! quadratic memory, and gives no counterexample. `porcupine-rs` 0.3 would add the benchmark
//! framework `criterion` to every build of the tests.

mod sample;

use super::call::{Call, Command, Content, Outcome, time_of_day};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of earlier calls in a counterexample.
const CONTEXT_CALLS: usize = 12;
/// Number of possible contents in a counterexample.
const CONTEXT_CONTENTS: usize = 8;

/// A change of primary that may have lost writes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Loss {
    /// The time of the oldest write that may be lost.
    pub since: Duration,
    /// The time at which the former primary was revoked.
    pub revoked: Duration,
    /// The time at which the next primary was appointed.
    pub appointed: Duration,
}

impl Loss {
    pub(super) fn covers(&self, time: Duration) -> bool {
        (self.since..=self.appointed).contains(&time)
    }

    /// Returns the attempt that the lost server may have executed before a call was repeated.
    fn first_attempt(&self, call: &Call) -> Option<Call> {
        let was_open = call.began <= self.appointed && call.ended >= self.revoked;
        (was_open && call.command.is_repeatable()).then(|| Call {
            outcome: Outcome::Unknown("a possible attempt at the lost server".to_owned()),
            ended: call.ended.min(self.appointed),
            ..call.clone()
        })
    }
}

/// Returns a counterexample for each key whose calls no single Redis explains.
pub(super) fn check(history: &[Call], losses: &[Loss]) -> Vec<String> {
    let mut by_key: BTreeMap<_, Vec<Call>> = BTreeMap::new();
    for call in history {
        let calls = by_key.entry(call.key).or_default();
        calls.extend(losses.iter().filter_map(|loss| loss.first_attempt(call)));
        calls.push(call.clone());
    }

    let results = by_key.values().map(|calls| {
        check_conflicts(calls)?;
        Search::new(calls, losses).run()
    });
    results.filter_map(Result::err).collect()
}

/// Requires a concurrent write for each conflict. No loss excuses a false conflict.
fn check_conflicts(calls: &[Call]) -> Result<(), String> {
    let writes: Vec<_> = calls.iter().filter(|it| it.may_have_written()).collect();
    for conflict in calls.iter().filter(|it| it.outcome == Outcome::Conflict) {
        let overlaps = |write: &&Call| write.began < conflict.ended && write.ended > conflict.began;
        if !writes.iter().any(overlaps) {
            return Err(format!("no write explains\n  {conflict}"));
        }
    }
    Ok(())
}

/// Each variant has the index of its call or loss. Simultaneous events happen in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Begin(usize),
    End(usize),
    Rollback(usize),
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    content: Content,
    /// The open calls that have taken effect.
    applied: BTreeSet<usize>,
}

struct Search<'h> {
    calls: &'h [Call],
    losses: &'h [Loss],
    open: BTreeSet<usize>,
    possible: BTreeSet<Configuration>,
    /// For each loss, the configurations that were possible during its interval.
    restorable: Vec<BTreeSet<Configuration>>,
}

impl<'h> Search<'h> {
    fn new(calls: &'h [Call], losses: &'h [Loss]) -> Self {
        Self {
            calls,
            losses,
            open: BTreeSet::new(),
            possible: [Configuration::default()].into(),
            restorable: vec![BTreeSet::new(); losses.len()],
        }
    }

    fn run(mut self) -> Result<(), String> {
        for (time, event) in self.events() {
            match event {
                Event::Begin(call) => {
                    self.open.insert(call);
                }
                Event::Rollback(loss) => {
                    self.advance(time);
                    self.roll_back(loss);
                }
                Event::End(call) => {
                    self.advance(time);
                    self.end(call)?;
                }
            }
        }
        Ok(())
    }

    fn events(&self) -> Vec<(Duration, Event)> {
        let mut events = Vec::new();
        for (index, call) in self.calls.iter().enumerate() {
            events.push((call.began, Event::Begin(index)));
            events.push((call.ended, Event::End(index)));
        }
        for (index, loss) in self.losses.iter().enumerate() {
            events.push((loss.appointed, Event::Rollback(index)));
        }
        events.sort();
        events
    }

    /// Lets the open calls take effect in every order that agrees with their replies.
    fn advance(&mut self, time: Duration) {
        let mut unexplored: Vec<_> = self.possible.iter().cloned().collect();
        while let Some(configuration) = unexplored.pop() {
            for &index in self.open.difference(&configuration.applied) {
                let call = &self.calls[index];
                let mut next = configuration.clone();
                next.applied.insert(index);
                let reply = call.command.apply(&mut next.content);

                let agrees = call.is_unknown() || call.outcome == Outcome::Reply(reply);
                if agrees && self.possible.insert(next.clone()) {
                    unexplored.push(next);
                }
            }
        }

        for (loss, restorable) in self.losses.iter().zip(&mut self.restorable) {
            if loss.covers(time) {
                restorable.extend(self.possible.iter().cloned());
            }
        }
    }

    fn roll_back(&mut self, loss: usize) {
        let progress: BTreeSet<_> = self
            .possible
            .iter()
            .map(|each| each.applied.clone())
            .collect();
        let targets: BTreeSet<_> = std::mem::take(&mut self.restorable[loss])
            .into_iter()
            .map(|earlier| (earlier.content, &earlier.applied & &self.open))
            .collect();

        for (content, surviving) in targets {
            // An open call whose effect survives must not take effect again.
            for applied in progress
                .iter()
                .filter(|applied| applied.is_superset(&surviving))
            {
                self.possible.insert(Configuration {
                    content: content.clone(),
                    applied: applied.clone(),
                });
            }
        }
    }

    /// Closes a call. An answered call must have taken effect by now.
    fn end(&mut self, index: usize) -> Result<(), String> {
        let call = &self.calls[index];
        let mut remaining = BTreeSet::new();
        for mut configuration in self.possible.iter().cloned() {
            let was_applied = configuration.applied.remove(&index);
            if was_applied || !matches!(call.outcome, Outcome::Reply(_)) {
                remaining.insert(configuration);
            }
        }
        if remaining.is_empty() {
            return Err(self.counterexample(call));
        }

        self.open.remove(&index);
        self.possible = remaining;
        Ok(())
    }

    fn counterexample(&self, wrong: &Call) -> String {
        let contents: BTreeSet<_> = self.possible.iter().map(|each| &each.content).collect();
        let shown: Vec<_> = contents.iter().take(CONTEXT_CONTENTS).collect();
        let mut lines = vec![
            format!("no order of the calls explains\n  {wrong}"),
            format!(
                "possible contents ({} of {}): {shown:?}",
                shown.len(),
                contents.len()
            ),
            "the source of its value, the last unknown call, and the latest calls:".to_owned(),
        ];

        let mut earlier: Vec<_> = self
            .calls
            .iter()
            .filter(|call| call.began <= wrong.ended)
            .collect();
        earlier.sort_by_key(|call| call.ended);
        let last_unknown = earlier.iter().rposition(|call| call.is_unknown());
        for (position, call) in earlier.iter().enumerate() {
            let is_source = match call.command {
                Command::Set(value) | Command::Push(value) | Command::Swap { value, .. } => {
                    wrong.outcome == Outcome::Reply(Some(value))
                }
                _ => false,
            };
            let is_recent = position + CONTEXT_CALLS >= earlier.len();
            if is_source || is_recent || Some(position) == last_unknown {
                lines.push(format!("  {call}"));
            }
        }

        if let Some(loss) = self.losses.iter().rfind(|loss| loss.since <= wrong.ended) {
            let [since, until] = [loss.since, loss.appointed].map(time_of_day);
            lines.push(format!("the last reported loss: {since} to {until}"));
        }
        lines.join("\n")
    }
}
