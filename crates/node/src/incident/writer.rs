//! Writes incident reports to the node's data directory.

use super::lookout::{Life, Lookout, Seen, is_told};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{broadcast, mpsc, watch};
use tokio_util::sync::CancellationToken;
use twinsite_agents::Machine;
use twinsite_consensus::{Change, TokioRuntime};
use twinsite_controller::Notice;
use twinsite_drill::archive::Archive;
use twinsite_drill::engine::Report;
use twinsite_health::OutsideAnswers;
use twinsite_model::State;

/// Name of the report folder in the data directory.
const FOLDER: &str = "reports";
/// Capacity of the queue of changes. Further changes are dropped, because reporting must never burden the node.
const WAITING_MAX: usize = 1_024;

/// Handle that sends changes to the report writer.
#[derive(Clone)]
pub(crate) struct Incidents {
    seen: mpsc::Sender<Seen>,
}

impl Incidents {
    /// Creates the handle and its writer.
    pub(crate) fn new(data: &Path, life: Life, state: Arc<State>) -> (Self, Writer) {
        let (seen, inbox) = mpsc::channel(WAITING_MAX);
        let writer = Writer { folder: data.join(FOLDER), inbox, lookout: Lookout::new(life, state) };
        (Self { seen }, writer)
    }

    /// Queues a change without blocking.
    pub(crate) fn tell(&self, change: &Change) {
        if !change.events.iter().any(is_told) {
            return;
        }
        let seen = Seen::Change { events: change.events.clone(), state: Arc::clone(&change.state) };
        if self.seen.try_send(seen).is_err() {
            tracing::debug!("incident queue full; change dropped");
        }
    }
}

/// Turns observations into reports and saves them.
pub(crate) struct Writer {
    folder: PathBuf,
    inbox: mpsc::Receiver<Seen>,
    lookout: Lookout,
}

impl Writer {
    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(
        mut self,
        mut outside: watch::Receiver<OutsideAnswers>,
        mut notices: broadcast::Receiver<Notice>,
        stop: CancellationToken,
    ) {
        loop {
            let due = self.lookout.next_due().map(|at| at.since(TokioRuntime::wall_now()));
            let sleep = async {
                match due {
                    Some(pause) => tokio::time::sleep(pause).await,
                    None => std::future::pending().await,
                }
            };
            let seen = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(seen) = self.inbox.recv() => seen,
                Ok(()) = outside.changed() => Seen::Outside(outside.borrow_and_update().clone()),
                notice = notices.recv() => match notice {
                    Ok(notice) => Seen::Notice(notice),
                    Err(broadcast::error::RecvError::Lagged(_)) => continue,
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                () = sleep => {
                    while let Some(report) = self.lookout.take_due(TokioRuntime::wall_now()) {
                        self.write(report).await;
                    }
                    continue;
                }
            };
            if let Some(report) = self.lookout.see(TokioRuntime::wall_now(), seen) {
                self.write(report).await;
            }
        }
    }

    /// Saves a report. On failure the report is dropped and the error is logged.
    async fn write(&self, report: Report) {
        let archive = Archive::at(&self.folder);
        let (what, description) = (report.scenario.clone(), report.description.clone());
        metrics::counter!("twinsite_reports_total", "of" => what.clone()).increment(1);
        let written = tokio::task::spawn_blocking(move || archive.keep(&report, None)).await;
        match written {
            Ok(Ok(path)) => {
                tracing::warn!(of = %what, %description, path = %path.display(), "incident report written");
            }
            Ok(Err(error)) => tracing::error!(of = %what, %description, %error, "incident report could not be written"),
            Err(error) => tracing::error!(of = %what, %error, "incident report could not be written"),
        }
    }
}
