//! Writes incident reports to the node's data directory.
//!
//! An *incident* is an unplanned failover, including one that was blocked or nearly happened. Its
//! report has the format of a drill's report.

use super::recorder::{IncidentObservation, IncidentRecorder, LocalIncarnation, is_reportable};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{broadcast, mpsc, watch};
use tokio_util::sync::CancellationToken;
use twinsite_cluster_tasks::{ExternalProbeResults, NodeRuntime, record_task_progress};
use twinsite_consensus::{StateChange, TokioRuntime};
use twinsite_controller::Notice;
use twinsite_drill::archive::Archive;
use twinsite_drill::report::DrillReport;
use twinsite_model::State;

/// Name of the report folder in the data directory.
const FOLDER: &str = "reports";
/// Capacity of the queue of changes. Further changes are dropped, because reporting must never
/// burden the node.
const WAITING_MAX: usize = 1_024;

/// Handle that sends changes to the report writer.
#[derive(Clone)]
pub(crate) struct IncidentSender {
    seen: mpsc::Sender<IncidentObservation>,
}

impl IncidentSender {
    /// Creates the handle and its writer.
    pub(crate) fn new(
        data: &Path,
        local: LocalIncarnation,
        state: Arc<State>,
    ) -> (Self, IncidentWriter) {
        let (seen, inbox) = mpsc::channel(WAITING_MAX);
        let writer = IncidentWriter {
            folder: data.join(FOLDER),
            inbox,
            recorder: IncidentRecorder::new(local, state),
        };
        (Self { seen }, writer)
    }

    /// Queues a change without blocking.
    pub(crate) fn send_change(&self, change: &StateChange) {
        if !change.events.iter().any(is_reportable) {
            return;
        }
        let seen = IncidentObservation::Change {
            events: change.events.clone(),
            state: Arc::clone(&change.state),
        };
        if self.seen.try_send(seen).is_err() {
            tracing::debug!("incident queue full; change dropped");
        }
    }
}

/// Turns observations into reports and saves them.
pub(crate) struct IncidentWriter {
    folder: PathBuf,
    inbox: mpsc::Receiver<IncidentObservation>,
    recorder: IncidentRecorder,
}

impl IncidentWriter {
    /// Gives state changes, probe results and notices to the recorder, and writes each report when
    /// it is due.
    ///
    /// A report is due shortly after its incident, so that the timeline shows what followed.
    /// Pending reports are lost when `stop` is cancelled or `notices` closes, which ends the task.
    pub(crate) async fn run(
        mut self,
        mut outside: watch::Receiver<ExternalProbeResults>,
        mut notices: broadcast::Receiver<Notice>,
        stop: CancellationToken,
    ) {
        loop {
            record_task_progress();
            let due = self
                .recorder
                .next_due()
                .map(|at| at.since(TokioRuntime::wall_now()));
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
                Ok(()) = outside.changed() => {
                    IncidentObservation::Outside(outside.borrow_and_update().clone())
                }
                notice = notices.recv() => match notice {
                    Ok(notice) => IncidentObservation::Notice(notice),
                    // The missed notices cannot be recovered, and the reports do without them.
                    Err(broadcast::error::RecvError::Lagged(_)) => continue,
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                () = sleep => {
                    while let Some(report) = self.recorder.take_due(TokioRuntime::wall_now()) {
                        self.write(report).await;
                    }
                    continue;
                }
            };

            // The recorder returns a report early if too many are pending.
            if let Some(report) = self.recorder.observe(TokioRuntime::wall_now(), seen) {
                self.write(report).await;
            }
        }
    }

    /// Saves a report. On failure the report is dropped and the error is logged.
    async fn write(&self, report: DrillReport) {
        let archive = Archive::at(&self.folder);
        let what = report.scenario.clone();
        let description = report.description.clone();
        metrics::counter!("twinsite_reports_total", "of" => what.clone()).increment(1);

        let written = tokio::task::spawn_blocking(move || archive.keep(&report, None)).await;
        match written {
            Ok(Ok(path)) => {
                tracing::warn!(
                    of = %what,
                    %description,
                    path = %path.display(),
                    "incident report written"
                );
            }
            Ok(Err(error)) => {
                tracing::error!(
                    of = %what,
                    %description,
                    %error,
                    "incident report could not be written"
                );
            }
            Err(error) => {
                tracing::error!(of = %what, %error, "incident report could not be written");
            }
        }
    }
}
