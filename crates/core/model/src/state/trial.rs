//! A trial: a change of the specification that the cluster undoes if the service fails.

use crate::ids::Revision;
use crate::time::WallTime;
use strum::IntoStaticStr;

/// The running trial, or the last one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trial {
    /// The revision at which its specification was applied.
    pub revision: Revision,
    /// The requester.
    pub by: String,
    /// Time at which a change that works is kept, or an unconfirmed one is undone.
    pub until: WallTime,
    /// Whether the change stays only if an operator confirms it.
    pub needs_confirmation: bool,
    /// `None` while it runs.
    pub outcome: Option<TrialOutcome>,
    /// How the service failed, in one line; empty if it did not.
    pub failure: String,
}

/// How a trial ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum TrialOutcome {
    /// The service worked, and the change stays.
    Kept,
    /// The service failed or the confirmation is missing, and the former specification is back.
    Undone,
    /// The service failed, but the former specification no longer fits the cluster.
    Failed,
    /// A rollback or a further trial ended the trial. Before format 18, any later change did.
    Superseded,
}

impl TrialOutcome {
    /// Returns the name used in output.
    pub const fn as_str(self) -> &'static str {
        self.into_str()
    }
}

/// The author of the change that undoes a trial.
pub const TRIAL_AUTHOR: &str = "the trial";
