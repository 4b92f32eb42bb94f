//! Progress display for a running drill.

use crate::progress::ProgressLine;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::AbortHandle;
use twinsite_lab::engine::DrillProgress;

/// Refresh interval of the progress line on a terminal.
const EVERY: Duration = Duration::from_millis(250);

/// Shows the current step and client counters on a terminal. Without a terminal it prints one line
/// per change.
pub(super) struct ProgressDisplay {
    progress: ProgressLine,
    scenario: String,
    began: Instant,
    now: Arc<Mutex<Option<DrillProgress>>>,
    ticking: Option<AbortHandle>,
}

impl ProgressDisplay {
    /// Starts the display. Needs a tokio runtime.
    pub(super) fn new(progress: ProgressLine, scenario: &str) -> Self {
        let now: Arc<Mutex<Option<DrillProgress>>> = Arc::default();
        let mut watching = Self {
            progress,
            scenario: scenario.to_owned(),
            began: Instant::now(),
            now,
            ticking: None,
        };
        if watching.progress.is_on_terminal() {
            watching.ticking = Some(watching.tick());
        }
        watching
    }

    fn tick(&self) -> AbortHandle {
        let progress = self.progress.clone();
        let scenario = self.scenario.clone();
        let now = Arc::clone(&self.now);
        let ticking = tokio::spawn(async move {
            loop {
                tokio::time::sleep(EVERY).await;
                let at = now.lock().clone();
                if let Some(at) = at {
                    progress.show(&with_clients(&scenario, &at));
                }
            }
        });
        ticking.abort_handle()
    }

    /// Updates the display with the current step.
    pub(super) fn update(&self, at: DrillProgress) {
        let line = line(&self.scenario, &at);
        if self.progress.is_on_terminal() {
            self.progress.show(&with_clients(&self.scenario, &at));
        } else {
            self.progress.show(&format!(
                "{:>6.1} s  {line}",
                self.began.elapsed().as_secs_f64()
            ));
        }
        *self.now.lock() = Some(at);
    }
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        if let Some(ticking) = &self.ticking {
            ticking.abort();
        }
    }
}

fn line(scenario: &str, at: &DrillProgress) -> String {
    format!("{scenario} run {}/{}: {}", at.run, at.runs, at.now)
}

fn with_clients(scenario: &str, at: &DrillProgress) -> String {
    let line = line(scenario, at);
    let Some(clients) = &at.clients else {
        return line;
    };
    let seen = clients.totals();
    format!("{line}; {} responses, {} failed", seen.answers, seen.failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_drill::measure::Recorder;

    #[test]
    fn client_counters_appear_once_clients_exist() {
        let at = DrillProgress {
            run: 2,
            runs: 3,
            now: "clients begin".to_owned(),
            clients: None,
        };
        assert_eq!(
            with_clients("switchover", &at),
            "switchover run 2/3: clients begin"
        );

        let clients = Arc::new(Recorder::default());
        clients.request_ok(false);
        clients.connect(Ok(()));
        let at = DrillProgress {
            clients: Some(clients),
            ..at
        };
        assert_eq!(
            with_clients("switchover", &at),
            "switchover run 2/3: clients begin; 2 responses, 0 failed"
        );
    }
}
