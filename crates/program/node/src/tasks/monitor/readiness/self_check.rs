//! Finds this node's own lesser faults: its disk, its clock, its descriptors, its links to the
//! voters, and its stalls.

mod clock;
mod descriptors;
mod disk;
mod links;
mod space;
mod timing;

use crate::tasks::shared::NodeShared;
use clock::{ClockVerdict, StepDetector};
use disk::DiskCheck;
use std::path::Path;
use std::time::Duration;
use twinsite_controller::FaultKind;
use twinsite_node_config::config::NodeConfig;

/// Interval between the checks that are very cheap.
const INTERVAL: Duration = Duration::from_secs(1);
/// Number of recent checks that count. A fault ends when all of them pass.
const WINDOW: u32 = 5;
/// Number of failed checks in the window at which a fault begins.
const FAILURES_MIN: u32 = 3;

/// Repeats all checks. Never returns.
pub(super) async fn run(shared: &NodeShared, config: &NodeConfig) {
    tokio::join!(
        check_host(shared, &config.data),
        links::run(shared, &config.dial),
        timing::run(shared, &config.data)
    );
}

async fn check_host(shared: &NodeShared, data: &Path) {
    let disk_check = DiskCheck::start(data);
    let [mut disk, mut space, mut clock, mut descriptors] = <[FaultFilter; 4]>::default();
    let mut steps = StepDetector::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let disk_fault = disk.update(disk_check.problem());
        // A fault of the disk replaces the warning.
        let warning = space
            .update(disk_check.low_space())
            .filter(|_| disk_fault.is_none());
        shared.node.faults.set(FaultKind::Disk, disk_fault);
        shared.node.faults.set(FaultKind::DiskSpace, warning);

        let problem = descriptors::problem();
        shared
            .node
            .faults
            .set(FaultKind::Descriptors, descriptors.update(problem));

        let verdict = clock::check(shared, &mut steps);
        if verdict != ClockVerdict::Unknown {
            shared
                .node
                .faults
                .set(FaultKind::Clock, clock.update(verdict.problem()));
        }
    }
}

/// Turns the results of single checks into a fault that does not flap and keeps its text.
#[derive(Debug, Default)]
struct FaultFilter {
    /// One bit for each check in the window, set if it failed.
    failures: u32,
    fault: Option<String>,
}

impl FaultFilter {
    /// Records a check's result, and returns the current fault.
    fn update(&mut self, problem: Option<String>) -> Option<String> {
        self.failures = (self.failures << 1 | u32::from(problem.is_some())) & ((1 << WINDOW) - 1);
        if self.failures == 0 {
            self.fault = None;
        } else if self.fault.is_none() && self.failures.count_ones() >= FAILURES_MIN {
            self.fault = problem;
        }
        self.fault.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the fault after each check. A letter is a problem, and a dot is none.
    fn faults(checks: &str) -> String {
        let mut filter = FaultFilter::default();
        let fault = |check: char| {
            filter
                .update((check != '.').then(|| check.into()))
                .unwrap_or(".".into())
        };
        checks.chars().map(fault).collect()
    }

    #[test]
    fn a_short_problem_is_no_fault() {
        assert_eq!(faults("aa...aa...a"), "...........");
    }

    #[test]
    fn a_fault_keeps_its_text_until_all_checks_pass() {
        assert_eq!(faults("a.a.ab....b.....ccc"), "....aaaaaaaaaaa...c");
    }
}
