//! Records of running and past drills on the live cluster.
//!
//! One node, the runner, runs a drill and requests moves as an operator does. The record prevents a
//! second drill from starting, and makes the drill visible to all nodes. Real failovers ignore it.
//! If the runner dies, the drill ends automatically.

use crate::ids::{DrillId, Incarnation, NodeId};
use crate::time::WallTime;
use std::time::Duration;
use strum::IntoStaticStr;

/// Maximum number of finished drills that the state retains.
pub const DRILLS_MAX: usize = 32;
/// Maximum duration of a drill.
pub const DRILL_LENGTH_MAX: Duration = Duration::from_hours(2);
/// Maximum size of a drill's summary, in bytes.
pub const SUMMARY_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of a drill's name, its requester's name and a stop reason, in bytes.
pub const DRILL_TEXT_BYTES_MAX: usize = 256;

/// The drill that runs now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningDrill {
    /// Its id: the revision at which it began.
    pub id: DrillId,
    /// The scenario's name.
    pub name: String,
    /// The requester.
    pub by: String,
    /// The node that runs the drill.
    pub runner: NodeId,
    /// The runner's incarnation. A restarted runner does not know the drill.
    pub incarnation: Incarnation,
    /// Start time.
    pub since: WallTime,
    /// Deadline. A live runner ends the drill earlier.
    pub until: WallTime,
    /// The request to stop the drill, if any.
    pub stop: Option<DrillStop>,
}

/// An operator's request to stop a drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillStop {
    /// The requester.
    pub by: String,
    pub reason: String,
}

/// How a drill ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum DrillOutcome {
    /// Every limit and expectation held.
    Passed,
    /// The drill completed, but a limit or expectation did not hold.
    Failed,
    /// The drill was stopped early: a limit was exceeded, the cluster was unhealthy, or an operator
    /// requested it.
    Aborted,
    /// No outcome was reported: the runner is gone, or the deadline passed.
    Abandoned,
}

impl DrillOutcome {
    pub const ALL: [Self; 4] = [Self::Passed, Self::Failed, Self::Aborted, Self::Abandoned];

    /// Returns the name used in output and logs.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

/// A finished drill.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrillRecord {
    /// Its id: the revision at which it began.
    pub id: DrillId,
    /// The scenario's name.
    pub name: String,
    /// The requester.
    pub by: String,
    /// The node that ran the drill.
    pub runner: NodeId,
    /// Start time.
    pub since: WallTime,
    pub ended: WallTime,
    pub outcome: DrillOutcome,
    /// The report as JSON, at most [`SUMMARY_BYTES_MAX`]; empty if there is none.
    pub summary: String,
}
