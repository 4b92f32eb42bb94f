//! Checks that a history is linearizable. No failover excuses the loss of an acknowledged write.
//!
//! Keys are independent, so each is checked alone. The search passes through the history once. It
//! keeps every *configuration* that explains the replies so far: a content of the key, and the open
//! calls that have taken effect. Its time grows linearly with the history.
//!
//! A failover may undo a write that was not acknowledged yet. So a read that may have seen such a
//! write is left out, and an idempotent write may have run twice.
//!
//! The published checkers do not fit. `stateright` 0.31 recurses and copies the history for each call.
//! `todc-utils` 0.1 needs quadratic memory, and gives no counterexample. `porcupine-rs` 0.3 would add
//! the benchmark framework `criterion` to every build of the tests.

mod sample;

use super::call::{Call, Command, Content, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of earlier calls in a counterexample.
const CONTEXT_CALLS: usize = 12;
/// Number of possible contents in a counterexample.
const CONTEXT_CONTENTS: usize = 8;

/// An unplanned change of the primary.
#[derive(Debug, Clone, Copy)]
pub(super) struct Failover {
    /// The time at which the former primary was revoked.
    pub revoked: Duration,
    /// The time at which the next primary was appointed.
    pub appointed: Duration,
}

impl Failover {
    fn interrupts(&self, call: &Call) -> bool {
        call.began <= self.appointed && call.ended >= self.revoked
    }

    /// Returns the attempt that the lost server may have executed before a call was repeated.
    fn first_attempt(&self, call: &Call) -> Option<Call> {
        (self.interrupts(call) && call.command.is_repeatable()).then(|| Call {
            outcome: Outcome::Unknown("a possible attempt at the lost server".to_owned()),
            ended: call.ended.min(self.appointed),
            ..call.clone()
        })
    }

    /// Removes the reads of one key at the former primary, from the first interrupted write on.
    fn excuse_reads(&self, calls: &mut Vec<Call>) {
        let writes = calls
            .iter()
            .filter(|it| it.may_have_written() && self.interrupts(it));
        if let Some(since) = writes.map(|write| write.began).min() {
            let period = since..=self.appointed;
            calls.retain(|call| call.command != Command::Get || !period.contains(&call.ended));
        }
    }
}

/// Returns a counterexample for each key whose calls no single Redis explains.
pub(super) fn check(history: &[Call], failovers: &[Failover]) -> Vec<String> {
    let mut by_key: BTreeMap<_, Vec<Call>> = BTreeMap::new();
    for call in history {
        let calls = by_key.entry(call.key).or_default();
        calls.extend(failovers.iter().filter_map(|it| it.first_attempt(call)));
        calls.push(call.clone());
    }

    let results = by_key.values_mut().map(|calls| {
        for failover in failovers {
            failover.excuse_reads(calls);
        }
        check_conflicts(calls)?;
        Search::new(calls).run()
    });
    results.filter_map(Result::err).collect()
}

/// Requires a concurrent write for each conflict.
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

/// Each variant has the index of its call. Simultaneous events happen in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Begin(usize),
    End(usize),
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    content: Content,
    /// The open calls that have taken effect.
    applied: BTreeSet<usize>,
}

struct Search<'h> {
    calls: &'h [Call],
    open: BTreeSet<usize>,
    possible: BTreeSet<Configuration>,
}

impl<'h> Search<'h> {
    fn new(calls: &'h [Call]) -> Self {
        Self {
            calls,
            open: BTreeSet::new(),
            possible: [Configuration::default()].into(),
        }
    }

    fn run(mut self) -> Result<(), String> {
        for (_, event) in self.events() {
            match event {
                Event::Begin(call) => {
                    self.open.insert(call);
                }
                Event::End(call) => {
                    self.advance();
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
        events.sort();
        events
    }

    /// Lets the open calls take effect in every order that agrees with their replies.
    fn advance(&mut self) {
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
        lines.join("\n")
    }
}
