//! Measures a simulated cluster with many edge nodes.

use super::measure::{IDLE, ScaleRow, millis};
use super::series::Series;
use crate::accounting;
use crate::error::BenchError;
use twinsite_sim::cluster::simulate_edges;

/// Number of voters beside the edge nodes.
const VOTERS: usize = 5;

/// Times are simulated. Processor time and memory are those of this process, divided by the nodes.
pub(super) fn measure(edges: usize) -> Result<ScaleRow, BenchError> {
    let me = [std::process::id()].into();
    let mut samples = Vec::new();
    let count = u16::try_from(edges)
        .map_err(|_| BenchError::Unexpected(format!("{edges} nodes are too many")))?;
    let observe = || samples.push((accounting::cpu_time(&me), accounting::anonymous_memory(&me)));
    let times = simulate_edges(count, IDLE, observe).map_err(BenchError::Unexpected)?;
    let (before, _) = samples[0];
    let (after, memory) = samples[1];
    let nodes = (edges + VOTERS) as f64;
    Ok(ScaleRow {
        series: Series::SimulatedEdges,
        size: edges,
        killed_ms: millis(times.takeover),
        start_ms: millis(times.start),
        cpu_percent: after.saturating_sub(before).div_duration_f64(IDLE) * 100.0 / nodes,
        memory_mb: memory as f64 / 1e6 / nodes,
        apply_ms: None,
        decide_ms: None,
        spread_ms: None,
        spread_max_ms: None,
        frozen_ms: None,
        traffic_kb_per_second: None,
    })
}
