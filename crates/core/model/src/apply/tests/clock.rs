//! Corrections of the cluster's time.

use super::*;
use crate::arbitrary;
use proptest::prelude::*;
use std::time::Duration;

const YEAR: u64 = 365 * 24 * 3_600_000;

fn paused_cluster(ahead: u64) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.move_to(OperationKind::Placement, 1);
    cluster.wall += 60_000 + ahead;
    cluster.done(Command::Pause {
        until: WallTime(cluster.wall + 5_020),
        reason: String::new(),
    });
    cluster
}

fn rest_of_pause(state: &State) -> Duration {
    state.pause.as_ref().unwrap().until.since(state.wall)
}

#[test]
fn a_correction_backwards_keeps_the_pause_and_earlier_records() {
    let mut cluster = paused_cluster(YEAR);
    let history = cluster.state.history.clone();
    let from = WallTime(cluster.wall + 10);
    let to = WallTime(from.0 - YEAR);
    let events = cluster.done(Command::CorrectClock { after: 0, to });
    assert_eq!(events, [Event::ClockCorrected { from, to }]);
    assert_eq!(cluster.state.wall, to);
    assert_eq!(rest_of_pause(&cluster.state), Duration::from_secs(5));
    assert_eq!(
        cluster.state.pause.as_ref().unwrap().since,
        WallTime(to.0 - 10)
    );
    assert_eq!(cluster.state.history, history);
}

#[test]
fn a_correction_forwards_keeps_the_pause_and_all_records() {
    let mut cluster = paused_cluster(0);
    let history = cluster.state.history.clone();
    let to = WallTime(YEAR);
    cluster.done(Command::CorrectClock { after: 0, to });
    assert_eq!(cluster.state.wall, to);
    assert_eq!(rest_of_pause(&cluster.state), Duration::from_secs(5));
    assert_eq!(cluster.state.history, history);
}

#[test]
fn a_repeated_correction_changes_nothing() {
    let mut cluster = paused_cluster(YEAR);
    let correction = Command::CorrectClock {
        after: 0,
        to: WallTime(100_000),
    };
    cluster.done(correction.clone());
    let before = cluster.state.clone();
    assert_eq!(cluster.propose(correction).result, Ok(Effect::Unchanged));
    assert_eq!(cluster.state, before);
}

proptest! {
    /// The debug output shows every stored time, so this test fails for a field that the correction
    /// omits.
    #[test]
    fn a_correction_backwards_reaches_every_stored_time(state in arbitrary::state()) {
        let mut state = State { format: Format(14), revision: Revision(0), ..state };
        let correction = Command::CorrectClock { after: state.clock_corrections, to: WallTime(0) };
        state.apply(1, &Proposal::by_controller(WallTime(u64::MAX), correction));
        let text = format!("{state:?}");
        prop_assert_eq!(text.matches("WallTime(").count(), text.matches("WallTime(0)").count());
    }
}
