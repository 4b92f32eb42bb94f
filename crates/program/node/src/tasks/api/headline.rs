//! The headline of the cluster as this node knows it, for the API, the metrics and the
//! notifications.

use crate::tasks::shared::NodeShared;
use std::sync::Arc;
use std::time::Duration;
use twinsite_api::convert::{headline_to_pb, quorum_loss_to_pb};
use twinsite_api::v1;
use twinsite_cluster_tasks::{ControllerHandle, NodeRuntime, timing};
use twinsite_consensus::TokioRuntime;
use twinsite_controller::wording::{QuorumLoss, QuorumLossText};
use twinsite_controller::{Controller, Headline, Summary};
use twinsite_model::State;

/// Longest time until a probe shows that an address has fallen silent.
const PROBE_AGE_MAX: Duration = Duration::from_secs(3);
/// Longest time for which a caller waits until the nodes have reported to a new leader.
const FIRST_REPORTS_WAIT: Duration = Duration::from_millis(300);
/// Time between two looks at those reports.
const FIRST_REPORTS_POLL: Duration = Duration::from_millis(20);

/// Returns the controller's summary; `None` unless this node leads.
pub(crate) async fn summary(
    controller_task: &ControllerHandle,
    state: Arc<State>,
) -> Option<Summary> {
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

    let (state, summary) = summary_after_first_reports(shared).await;
    let summary = summary?;
    let has_quorum = shared
        .node
        .quorum
        .is_known::<TokioRuntime>(&timing(&shared.node.raft));
    Some(if has_quorum {
        headline_to_pb(&state, &summary)
    } else {
        quorum_loss_to_pb(&quorum_loss(shared, &state)).0
    })
}

/// Returns what follows from a lost quorum, by this node's own observations.
pub(crate) fn quorum_loss(shared: &NodeShared, state: &State) -> QuorumLossText {
    let node = &shared.node;
    let results = Arc::clone(&shared.outside.answers().borrow());
    let probes = state.cluster().into_iter().flat_map(|cluster| {
        results
            .iter()
            .map(|(ip, it)| (ip.clone(), it.view(cluster)))
    });

    let voters = node.raft.status().borrow().voters().collect();
    let loss = QuorumLoss {
        me: node.me,
        voters,
        heard: node.reachable_nodes(),
        probes: probes.collect(),
        quorum_age: node.quorum.age::<TokioRuntime>(),
        long_leases: node
            .quorum
            .long_leases
            .time_left(TokioRuntime::boot_now(), &timing(&node.raft)),
        have_leases_ended: node
            .quorum
            .age::<TokioRuntime>()
            .is_none_or(|age| age > timing(&node.raft).lease + PROBE_AGE_MAX),
    };
    loss.text(state)
}

/// Returns the summary with its state. Running nodes report to a new leader within a moment, so a
/// short wait keeps an election from turning a sound headline into an unknown one.
pub(super) async fn summary_after_first_reports(
    shared: &NodeShared,
) -> (Arc<State>, Option<Summary>) {
    let began = tokio::time::Instant::now();
    loop {
        let state = shared.node.raft.state();
        let summary = summary(&shared.node.controller_task, Arc::clone(&state)).await;

        let headline = summary.as_ref().map(|it| &it.headline);
        let awaits_reports = matches!(headline, Some(Headline::NewLeader(_)));
        if !awaits_reports || began.elapsed() >= FIRST_REPORTS_WAIT {
            return (state, summary);
        }
        tokio::time::sleep(FIRST_REPORTS_POLL).await;
    }
}
