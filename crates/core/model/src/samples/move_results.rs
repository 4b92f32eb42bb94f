//! Samples of the results of moves.

use super::{spec, state_with_writer};
use crate::{Command, Format, MoveResult, NodeId, State, WallTime};
use std::time::Duration;

const FAILURE: &str = "waited in vain for the provider to route the address to sbg-1";

pub(crate) fn state_with_move_results() -> State {
    let mut state = state_with_writer();
    state.format = Format::MOVE_RESULTS;

    let passed = MoveResult {
        at: WallTime(1_000),
        took: Some(Duration::from_secs(41)),
        failure: None,
    };
    let failed = MoveResult {
        at: WallTime(2_000),
        took: None,
        failure: Some(FAILURE.to_owned()),
    };
    let ip = &spec().floating_ips[0].name;
    state.floating_ips[ip].move_results = [(NodeId(1), passed), (NodeId(3), failed)].into();
    state
}

pub(crate) fn commands_of_format_19() -> [(&'static str, Command); 2] {
    let record = |took, failure| Command::RecordMoveResult {
        ip: spec().floating_ips[0].name.clone(),
        node: NodeId(3),
        took,
        failure,
    };
    let passed = record(Some(Duration::from_secs(41)), None);
    let failed = record(None, Some(FAILURE.to_owned()));
    [
        ("record-passed-move", passed),
        ("record-failed-move", failed),
    ]
}
