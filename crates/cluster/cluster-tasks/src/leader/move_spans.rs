//! Tracing spans for moves. A move is a series of log entries and not a task, so its span follows
//! the replicated state.

use std::collections::BTreeMap;
use tracing::Span;
use twinsite_model::{OperationId, State, Step};

/// The span and the last logged step of each move in progress.
#[derive(Default)]
pub(crate) struct MoveSpans(BTreeMap<OperationId, (Span, Option<Step>)>);

impl MoveSpans {
    /// Opens the spans of new moves, logs their steps, and closes the spans of ended moves. A span
    /// closes when it is dropped. A step that begins and ends between two calls is not logged.
    pub(crate) fn follow(&mut self, state: &State) {
        // Each running move takes its span back, so only the ended ones remain here.
        let mut ended = std::mem::take(&mut self.0);
        for operation in state
            .floating_ips
            .values()
            .filter_map(|entry| entry.operation.as_ref())
        {
            let (span, logged) = ended.remove(&operation.id).unwrap_or_else(|| {
                let kind = operation.kind.as_str();
                let target = operation.target;
                (
                    tracing::debug_span!(
                        "move",
                        ip = %operation.ip,
                        id = %operation.id,
                        kind,
                        %target
                    ),
                    None,
                )
            });

            if let Some(step) = operation.current().filter(|step| Some(*step) != logged) {
                tracing::debug!(parent: &span, step = step.as_str(), "move step started");
            }
            self.0.insert(operation.id, (span, operation.current()));
        }

        for (span, _) in ended.into_values() {
            tracing::debug!(parent: &span, "move ended");
        }
    }
}
