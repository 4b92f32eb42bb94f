//! How a node's last incarnations ended. A node that keeps failing sends faultless reports after
//! each start, so its latest report alone would hide that.

use crate::report::NodeReport;
use std::time::Duration;
use twinsite_model::BootTime;

/// Time for which an incarnation must report until earlier failures no longer count. A node's own
/// checks find a lasting fault within this time.
const STABLE_UPTIME: Duration = Duration::from_secs(5);
/// Number of crashes without a stable incarnation between them that make a crash loop.
const LOOP_CRASHES: u32 = 3;

/// The failures of one node since its last stable incarnation.
#[derive(Debug, Clone, Default)]
pub(crate) struct RestartHistory {
    /// Arrival of the first report of the newest incarnation, if the leader knew an earlier one.
    restarted_at: BootTime,
    crashes: u32,
    /// The fault with which the node has stopped.
    pub(super) fatal_fault: Option<String>,
}

impl RestartHistory {
    /// Records a report, which follows `previous`.
    pub(super) fn record(
        &mut self,
        now: BootTime,
        previous: Option<&NodeReport>,
        report: &NodeReport,
    ) {
        if let Some(previous) = previous
            && previous.incarnation != report.incarnation
        {
            self.restarted_at = now;
            // An orderly shutdown or a reload begins with a drain.
            self.crashes += u32::from(!previous.draining);
        }

        if let Some(fault) = report.fatal_fault() {
            self.fatal_fault = Some(fault.to_owned());
        } else if now >= self.restarted_at + STABLE_UPTIME {
            self.crashes = 0;
            self.fatal_fault = None;
        }
    }

    pub(super) const fn is_crash_loop(&self) -> bool {
        self.crashes >= LOOP_CRASHES
    }
}
