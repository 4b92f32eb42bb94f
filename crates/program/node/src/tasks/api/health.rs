//! Health in the public API: this node's view of the cluster, and the standard gRPC health service.

use super::NodeBackend;
use super::{headline, reported};
use crate::tasks::monitor::readiness::ReadinessState;
use std::sync::Arc;
use std::time::Duration;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use twinsite_api::convert::{headline_to_pb, problems_to_pb, quorum_loss_to_pb};
use twinsite_api::{service_names, v1};
use twinsite_cluster_tasks::{NodeRuntime, record_task_progress};
use twinsite_consensus::{MemberRole, TokioRuntime};
use twinsite_controller::wording::{NodeNameLookup, consequence, describe_alarm};
use twinsite_controller::{
    Alarm, Contact, Contacts, Controller, NodeReport, Severity, Summary, VoterCount, VoterFault,
};
use twinsite_model::{NodeId, State};

/// Interval at which the health service follows the quorum.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

impl NodeBackend {
    /// Returns this node's view of the cluster's health.
    ///
    /// Any node responds, even without a quorum. Only the leader knows the nodes' reports and
    /// `matched`, each member's last log index.
    pub(crate) async fn cluster_health(&self) -> v1::ClusterHealth {
        // A follower, or a controller that does not answer, gives an empty summary. The rest of the
        // response is still useful then.
        let (state, summary) = headline::summary_after_first_reports(&self.shared).await;
        let contacts = self.contacts().await.unwrap_or_default();
        let alarms = self
            .shared
            .node
            .controller_task
            .inspect(Controller::alarms)
            .await
            .unwrap_or_default();

        let voter_count = self.voter_count(Arc::clone(&state)).await;
        let status = self.shared.node.raft.status().borrow().clone();
        let name = |node: NodeId| state.node_name(node);
        let voter_fault = |node: NodeId| {
            let fault = voter_count.as_ref()?.unsound.get(&node)?;
            (*fault != VoterFault::Missing).then(|| fault.describe(&name))
        };

        let members = status.members.iter().map(|(node, member)| v1::Member {
            id: node.0,
            name: name(*node),
            address: member.address.clone(),
            votes: member.role == MemberRole::Voter,
            leads: status.leader == Some(*node),
            heard: self.is_heard(&contacts, *node),
            carried_connections: fresh_report(&contacts, *node).map(|report| report.load.carried),
            voter_fault: voter_fault(*node),
            matched: member.matched.map(|index| index.0),
        });

        let voters: Vec<_> = status.voters().collect();
        let tolerated = voter_count.as_ref().map(VoterCount::tolerated_failures);

        let leader = status
            .leader
            .and_then(|leader| state.spec.as_ref()?.node(leader).cloned());
        let mut peers = self.shared.node.reachable_nodes();
        peers.remove(&self.shared.node.me);
        let link = |node: &NodeId| {
            let round_trip_us =
                u64::try_from(self.shared.node.peers.round_trip(*node)?.as_micros()).ok()?;
            Some(v1::Link {
                node: node.0,
                node_name: name(*node),
                round_trip_us,
            })
        };

        // Without a quorum, no leader can tell why the others refuse this node. So the node adds
        // the problem that its own readiness check has found.
        let isolation = match self.shared.readiness.get() {
            ReadinessState::NotReady(why) if !self.has_quorum() => Some(why),
            _ => None,
        };

        let mut health = reported_health(&state, &contacts, summary.as_ref(), &alarms);
        // The lost quorum replaces all other problems, because the observations behind those are
        // stale.
        if !self.has_quorum() {
            let (headline, problem) =
                quorum_loss_to_pb(&headline::quorum_loss(&self.shared, &state));
            health.headline = Some(headline);
            // A node that has joined no cluster knows no voters.
            health.problems = if voters.is_empty() {
                Vec::new()
            } else {
                vec![problem]
            };
        }

        v1::ClusterHealth {
            node: self.shared.node.me.0,
            node_name: self.shared.name.to_string(),
            leader: status.leader.map(|leader| leader.0),
            leader_name: status.leader.map(name).unwrap_or_default(),
            leader_address: leader
                .map(|leader| leader.api.to_string())
                .unwrap_or_default(),
            term: status.term,
            members: members.collect(),
            tolerated_failures: tolerated,
            hears: peers.iter().map(|node| node.0).collect(),
            links: peers.iter().filter_map(link).collect(),
            diagnosis: self
                .shared
                .node
                .faults
                .all()
                .into_values()
                .chain(isolation)
                .collect(),
            ..health
        }
    }

    /// Whether a node reports to this leader. `None` means unknown: a follower has no contacts, and
    /// a new leader awaits first reports.
    fn is_heard(&self, contacts: &Contacts, node: NodeId) -> Option<bool> {
        if contacts.is_empty() {
            return None;
        }
        if node == self.shared.node.me {
            return Some(true);
        }

        match contacts.get(&node) {
            Some(Contact::Heard(_)) => Some(true),
            Some(Contact::Awaited { .. }) => None,
            Some(Contact::Silent) | None => Some(false),
        }
    }

    /// Returns the leader's judgement of the voters; `None` on a follower.
    async fn voter_count(&self, state: Arc<State>) -> Option<VoterCount> {
        let count = move |controller: &Controller| {
            controller.voter_count(TokioRuntime::boot_now(), TokioRuntime::wall_now(), &state)
        };
        self.shared.node.controller_task.inspect(count).await.ok()?
    }
}

fn fresh_report(contacts: &Contacts, node: NodeId) -> Option<&NodeReport> {
    match contacts.get(&node) {
        Some(Contact::Heard(report)) => Some(report),
        _ => None,
    }
}

/// Returns the parts of the health that follow from the controller's summary. Only the leader has
/// any.
pub fn reported_health(
    state: &State,
    contacts: &Contacts,
    summary: Option<&Summary>,
    alarms: &[Alarm],
) -> v1::ClusterHealth {
    let reports: Vec<_> = contacts
        .values()
        .cloned()
        .filter_map(Contact::heard)
        .collect();
    let unknown = || v1::Headline {
        severity: v1::Severity::Unknown.into(),
        text: "Only the leader knows whether clients are served".to_owned(),
    };

    // A raised alarm outlasts its condition by a moment, and must not contradict the headline.
    let is_good = summary.is_some_and(|it| it.headline.severity() == Severity::Good);
    let alarms = if is_good { &[] } else { alarms };

    v1::ClusterHealth {
        headline: Some(summary.map_or_else(unknown, |summary| headline_to_pb(state, summary))),
        problems: summary
            .map(|summary| problems_to_pb(state, summary, alarms))
            .unwrap_or_default(),
        alarms: alarms
            .iter()
            .map(|alarm| alarm_to_pb(alarm, &|node| state.node_name(node)))
            .collect(),
        truths: reported::truths(state, &reports, summary),
        redis_problems: reported::redis_problems(state, contacts),
        redis: reported::redis_servers(state, &reports),
        format_held_until_ms: summary.and_then(|it| Some(it.format_held_until?.0)),
        ..v1::ClusterHealth::default()
    }
}

fn alarm_to_pb(alarm: &Alarm, name: NodeNameLookup<'_>) -> v1::Alarm {
    let (title, remedy) = describe_alarm(alarm, name);
    let consequence = consequence(alarm).to_owned();
    let remedy = remedy.to_owned();
    let severity = if alarm.is_critical() {
        v1::Severity::Critical
    } else {
        v1::Severity::Warning
    };
    v1::Alarm {
        name: alarm.as_str().to_owned(),
        title,
        consequence,
        remedy,
        severity: severity.into(),
    }
}

/// Reports the server and each service as serving while this node has a quorum. Never returns.
pub(crate) async fn report_serving_status(backend: Arc<NodeBackend>, reporter: HealthReporter) {
    let names = service_names();
    let mut reported = None;
    loop {
        let status = if backend.has_quorum() {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        if reported.replace(status) != Some(status) {
            for name in names.iter().map(String::as_str).chain([""]) {
                reporter.set_service_status(name, status).await;
            }
        }
        record_task_progress();
        TokioRuntime::next_round(STATUS_INTERVAL).await;
    }
}
