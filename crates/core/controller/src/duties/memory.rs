//! What the duties remember from one evaluation to the next.

use super::entrances::EntranceJudge;
use super::leadership::TransferPlanner;
use super::outages::OutageMeter;
use super::trials::TrialJudge;
use twinsite_model::BootTime;

/// It lies beside the evidence, so a duty can read the view and change its own part at once.
#[derive(Debug, Clone, Default)]
pub(crate) struct DutyMemory {
    pub(crate) outages: OutageMeter,
    pub(crate) trial: TrialJudge,
    pub(crate) entrances: EntranceJudge,
    /// The time since which another site would serve the application better.
    pub(crate) application_worse_since: Option<BootTime>,
    pub(crate) rooms_maintained_at: BootTime,
    /// Only this part outlasts a term.
    pub(crate) transfers: TransferPlanner,
}

impl DutyMemory {
    /// Forgets the last term.
    pub(crate) fn begin_term(&mut self, now: BootTime) {
        *self = Self {
            rooms_maintained_at: now,
            transfers: std::mem::take(&mut self.transfers),
            ..Self::default()
        };
    }
}
