//! Converts failover statistics to their wire form.

use super::names::{step_to_pb, way_to_pb};
use super::state::millis;
use crate::v1;
use twinsite_model::FailoverStats;
use twinsite_model::state::failover_stats::DurationPercentiles;

/// Returns the wire rows of the failover statistics.
pub fn failover_stats_to_pb(failover_stats: &FailoverStats) -> Vec<v1::LedgerRow> {
    let rows = failover_stats.rows().map(|(way, row)| v1::LedgerRow {
        way: way_to_pb(way).into(),
        steps: row
            .steps
            .iter()
            .map(|(step, spread)| v1::LedgerStep {
                step: step_to_pb(*step).into(),
                spread: Some(percentiles_to_pb(*spread)),
            })
            .collect(),
        handover: row.handover.map(percentiles_to_pb),
        outage: row.outage.map(percentiles_to_pb),
        whole: Some(percentiles_to_pb(row.whole)),
    });
    rows.collect()
}

fn percentiles_to_pb(spread: DurationPercentiles) -> v1::Spread {
    v1::Spread {
        count: u32::try_from(spread.count).unwrap_or(u32::MAX),
        median_ms: millis(spread.median),
        p90_ms: millis(spread.p90),
        p99_ms: millis(spread.p99),
        max_ms: millis(spread.max),
    }
}
