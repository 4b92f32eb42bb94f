//! The headline of the cluster as this node knows it, for the API, the metrics and the notifications.

use crate::tasks::monitor::alarm_text::describe_alarm;
use crate::tasks::shared::NodeShared;
use std::sync::Arc;
use twinsite_api::v1;
use twinsite_cluster_tasks::{ControllerHandle, NodeRuntime, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::{Controller, Headline, Severity, Summary};
use twinsite_model::State;

/// Returns the controller's summary; `None` unless this node leads.
pub(crate) async fn summary(controller_task: &ControllerHandle, state: Arc<State>) -> Option<Summary> {
    let look = move |controller: &Controller| {
        controller.summary(TokioRuntime::boot_now(), TokioRuntime::wall_now(), &state)
    };
    controller_task.inspect(look).await.ok()?
}

/// Returns the headline if this node leads.
pub(crate) async fn of_leader(shared: &NodeShared) -> Option<v1::Headline> {
    if !shared.node.raft.status().borrow().is_leader {
        return None;
    }
    let state = shared.node.raft.state();
    let summary = summary(&shared.node.controller_task, Arc::clone(&state)).await?;
    let has_quorum = shared.node.quorum.is_known::<TokioRuntime>(&timing(&shared.node.raft));
    Some(headline(&state, has_quorum, Some(&summary)))
}

/// Words the headline.
pub(crate) fn headline(state: &State, has_quorum: bool, summary: Option<&Summary>) -> v1::Headline {
    let (severity, text) = match summary {
        _ if !has_quorum => (Severity::Critical, "No quorum: the cluster cannot fail over".to_owned()),
        Some(Summary { headline, .. }) => (headline.severity(), text(state, headline)),
        None => (Severity::Unknown, "Only the leader knows whether clients are served".to_owned()),
    };
    let severity = match severity {
        Severity::Good => v1::Severity::Good,
        Severity::Unknown => v1::Severity::Unknown,
        Severity::Warning => v1::Severity::Warning,
        Severity::Critical => v1::Severity::Critical,
    };
    v1::Headline { severity: severity.into(), text }
}

fn text(state: &State, headline: &Headline) -> String {
    match headline {
        Headline::NotServed(ip) => format!("{ip} is not served"),
        Headline::NoCertificate => {
            "HTTPS is not served: there is no certificate; see `twinsite certificate list`".to_owned()
        }
        Headline::Moving(ip, to) => format!("{ip} is moving to {}", state.node_name(*to)),
        Headline::Alarm(alarm) => describe_alarm(alarm, &|node| state.node_name(node)).0,
        Headline::Lossy(ip) => format!("{ip} is served only in part: many probes fail"),
        Headline::Unconfirmed => "No external probe confirms the service now".to_owned(),
        Headline::NoFailover => "Served, but a failover is not possible now".to_owned(),
        Headline::Problems(1) => "Served, with 1 problem".to_owned(),
        Headline::Problems(count) => format!("Served, with {count} problems"),
        Headline::Ready => "Served, and ready to fail over".to_owned(),
        Headline::Healthy => "The cluster is healthy".to_owned(),
    }
}
