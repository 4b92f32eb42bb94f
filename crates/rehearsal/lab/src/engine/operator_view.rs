//! Samples the status and the notifications, as input for the reporting rule.

use super::run::Run;
use std::time::{Duration, Instant};
use twinsite_drill::audit::reporting::{OperatorView, REPORT_LIMIT};
use twinsite_drill::http_client::REQUEST_TIMEOUT;
use twinsite_drill::measure::downloads::failing_periods;

/// Interval between samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Maximum age of the last recorded failure while clients still fail. A download may take its
/// timeout to fail.
const STILL_FAILING: Duration = REQUEST_TIMEOUT.saturating_mul(2);

impl Run<'_> {
    /// Returns the information that an operator has now, or `None` without a quorum.
    pub(super) async fn operator_view(&mut self) -> Option<OperatorView> {
        let api = self.api;
        let at = Instant::now();
        let status = self.await_supervised(api.status()).await.ok()?;

        // If no voter reaches the webhook, the cluster can only raise its alarms.
        let is_cut = |node| {
            self.backend
                .network_faults(node)
                .iter()
                .any(|fault| fault.cuts_uplink())
        };

        let mut voters = self
            .backend
            .layout()
            .nodes
            .iter()
            .filter(|node| node.kind.votes());
        let notified = if voters.all(|node| is_cut(&node.name)) {
            status.alarms.clone()
        } else {
            self.backend.notified_alarms()
        };

        Some(OperatorView::new(
            at,
            status.is_green,
            &status.alarms,
            &notified,
        ))
    }

    /// Takes a sample if one is due. Samples are taken only during a long failure, so that they
    /// delay no other step.
    pub(super) async fn sample_operator_view(&mut self) {
        if self
            .operator_views
            .checked
            .is_some_and(|at| at.elapsed() < SAMPLE_EVERY)
        {
            return;
        }

        let last = failing_periods(&self.recorder.downloads()).pop();
        if last.is_some_and(|last| {
            last.from.elapsed() > REPORT_LIMIT && last.to.elapsed() < STILL_FAILING
        }) {
            let view = self.operator_view().await;
            self.operator_views.samples.extend(view);
        }
        self.operator_views.checked = Some(Instant::now());
    }
}
