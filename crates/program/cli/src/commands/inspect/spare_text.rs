//! A spare address and its rehearsals, as text and as JSON.

use crate::format;
use serde_json::{Value, json};
use twinsite_api::v1;
use twinsite_api::view::address_or_records;

/// Returns the lines of a spare in `status`. `obstacle` says what the rehearsals wait for.
pub(super) fn lines(spare: &v1::Spare, obstacle: &str) -> String {
    let mut text = format!(
        "  spare      {} {}\n",
        address_or_records(&spare.address, &spare.records),
        spare.place()
    );
    for rehearsal in &spare.rehearsals {
        let label = if rehearsal.failure.is_empty() {
            "rehearsal"
        } else {
            "REHEARSAL"
        };
        text.push_str(&format!("  {label}  {}\n", result(rehearsal)));
    }

    let is_due = spare.operation.is_some() || spare.rehearsals.iter().any(|it| it.pending);
    if is_due && !obstacle.is_empty() {
        text.push_str(&format!("  rehearsal  waits: {obstacle}\n"));
    }
    text
}

pub(crate) fn result(rehearsal: &v1::Rehearsal) -> String {
    twinsite_diagnostics::one_line(&rehearsal.text(format::ago))
}

pub(crate) fn json(spare: &v1::Spare, obstacle: &str) -> Value {
    let rehearsals = spare.rehearsals.iter().map(|rehearsal| {
        json!({
            "node": rehearsal.node_name,
            "passed_ms": rehearsal.passed_ms,
            "took_ms": rehearsal.took_ms,
            "failure": (!rehearsal.failure.is_empty()).then_some(&rehearsal.failure),
            "pending": rehearsal.pending,
        })
    });

    json!({
        "name": spare.name,
        "address": spare.address,
        "records": spare.records,
        "node": spare.owner.as_ref().map(|owner| &owner.node_name),
        "moving_to": spare.operation.as_ref().map(|operation| &operation.target_name),
        "obstacle": (!obstacle.is_empty()).then_some(obstacle),
        "rehearsals": rehearsals.collect::<Vec<_>>(),
    })
}
