//! Decides when a server must rewrite its append-only file.
//!
//! After a failed write, Redis may continue a file that it cannot load any more. Only a rewrite
//! that begins after the fault repairs that. Redis also never repeats a failed manual rewrite, and
//! delays automatic ones by up to an hour.

use super::RedisServerInfo;
use std::time::{Duration, Instant};

/// Bounds of the pause between two rewrites. Each one forks the server, so the pause doubles.
const REWRITE_PAUSE_MIN: Duration = Duration::from_secs(2);
const REWRITE_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum FileState {
    #[default]
    Intact,
    Damaged,
    /// The server has accepted a rewrite since the last fault.
    Rewriting,
}

#[derive(Debug, Default)]
pub(super) struct FileRepair {
    incarnation: u64,
    state: FileState,
    /// The server's last count of rejected commands. The count reveals a fault from before this
    /// node's start, at the price of one rewrite that may be needless.
    disk_rejections: u64,
    /// Time of the last attempt, and the pause after it.
    last_attempt: Option<(Instant, Duration)>,
}

impl FileRepair {
    /// Records the server's status, and returns whether to request a rewrite now.
    pub(super) fn observe(&mut self, seen: &RedisServerInfo, now: Instant) -> bool {
        // A restarted server has loaded its file.
        if self.incarnation != seen.incarnation {
            *self = Self {
                incarnation: seen.incarnation,
                ..Self::default()
            };
        }

        let has_fault = seen.write_failed || seen.disk_rejections > self.disk_rejections;
        self.disk_rejections = seen.disk_rejections;
        self.state = match self.state {
            _ if !seen.has_file => FileState::Intact,
            _ if has_fault => FileState::Damaged,
            FileState::Rewriting if seen.persistent => FileState::Intact,
            state => state,
        };
        if !self.is_pending() && !seen.disk_fails {
            self.last_attempt = None;
        }

        let is_needed = seen.needs_rewrite || (self.is_pending() && !has_fault);
        let is_possible = !seen.rewrites && !seen.partial && !seen.hands_over;
        let has_paused = self
            .last_attempt
            .is_none_or(|(at, pause)| now >= at + pause);
        let is_due = is_needed && is_possible && has_paused;
        if is_due {
            let pause = self
                .last_attempt
                .map_or(REWRITE_PAUSE_MIN, |(_, pause)| 2 * pause);
            self.last_attempt = Some((now, pause.min(REWRITE_PAUSE_MAX)));
        }
        is_due
    }

    /// Records that the server has accepted the request for a rewrite.
    pub(super) fn record_rewrite(&mut self) {
        if self.is_pending() {
            self.state = FileState::Rewriting;
        }
    }

    /// Whether the file may still be damaged.
    pub(super) fn is_pending(&self) -> bool {
        self.state != FileState::Intact
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: &str = "aof_last_write_status:err";
    const RUNNING: &str = "aof_rewrite_in_progress:1";
    const FAILED: &str = "aof_last_bgrewrite_status:err";

    /// Observes a primary once a second. Returns a letter for each status: `R` for a requested
    /// rewrite, `d` for a damaged file, and `-` for an intact one.
    fn steps(statuses: &[&str]) -> String {
        let mut repair = FileRepair::default();
        let mut now = Instant::now();
        let step = |status: &&str| {
            now += Duration::from_secs(1);
            let seen = RedisServerInfo::read(&format!("aof_enabled:1\nrole:master\n{status}"));
            if repair.observe(&seen, now) {
                repair.record_rewrite();
                return 'R';
            }
            if repair.is_pending() { 'd' } else { '-' }
        };
        statuses.iter().map(step).collect()
    }

    #[test]
    fn only_a_successful_rewrite_after_the_fault_ends_the_damage() {
        assert_eq!(steps(&["", FULL, FULL, "", RUNNING, ""]), "-ddRd-");
        assert_eq!(steps(&[FULL, RUNNING, "", ""]), "ddR-");
        assert_eq!(steps(&[FULL, "", FAILED, FAILED, ""]), "dRdR-");
    }

    #[test]
    fn a_rewrite_that_fills_the_disk_again_backs_off() {
        assert_eq!(steps(&[FULL, "", FULL, "", FULL, "", "", ""]), "dRdRdddR");
    }

    #[test]
    fn a_restarted_node_repairs_an_earlier_fault_once() {
        assert_eq!(steps(&["errorstat_MISCONF:count=7"; 5]), "dR---");
    }

    #[test]
    fn a_restarted_server_needs_no_repair() {
        assert_eq!(steps(&[FULL, "run_id:00000000000000ff"]), "d-");
    }

    /// A rewrite needs space, so it could make a primary reject writes.
    #[test]
    fn failed_rewrites_back_off_and_spare_primaries_and_full_disks() {
        let start = Instant::now();
        let failed = |more| RedisServerInfo::read(&format!("aof_enabled:1\n{FAILED}\n{more}"));
        for more in ["role:master", FULL, RUNNING, "aof_enabled:0"] {
            assert!(
                !FileRepair::default().observe(&failed(more), start),
                "{more}"
            );
        }

        let mut repair = FileRepair::default();
        let seen = failed("aof_rewrite_scheduled:1");
        let retries: Vec<_> = (0..200)
            .filter(|second| repair.observe(&seen, start + Duration::from_secs(*second)))
            .collect();
        assert_eq!(retries, [0, 2, 6, 14, 30, 62, 122, 182]);
    }
}
