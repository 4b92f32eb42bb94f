//! Waits for conditions.

use super::actions::list;
use super::health::{POLL, is_routed_to_its_owner, unhealthy};
use super::run::Run;
use std::time::{Duration, Instant};
use twinsite_drill::audit::reporting::OperatorView;
use twinsite_drill::cluster_api::ClusterStatus;
use twinsite_drill::measure::ResponderIdentity;
use twinsite_drill::process_name::ProcessName;
use twinsite_drill::scenario::Condition;
use twinsite_model::{SiteName, Verdict};

/// The address counts as responding if the last response is more recent than this.
const RECENT: Duration = Duration::from_millis(300);

/// The start of a timeline's entry about processes that have exited by themselves.
pub const UNORDERED_EXIT: &str = "exit that no step ordered";

impl Run<'_> {
    /// Returns the cluster's status if it is available, and updates the roles.
    pub(super) async fn status(&mut self) -> Option<ClusterStatus> {
        let status = self.api.status().await.ok()?;
        self.roles.update(&status);
        Some(status)
    }

    /// Waits for a condition. Returns false on timeout or abort.
    pub(super) async fn wait(&mut self, condition: Condition, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            self.tend();
            if self.holds(condition).await {
                return true;
            }
            if Instant::now() >= deadline || self.is_aborted() {
                return false;
            }
            self.pause(POLL).await;
        }
    }

    /// Restarts processes that exited on their own. A failed restart is ignored here, because the
    /// health checks detect it.
    pub(super) fn tend(&mut self) {
        let exits = self.backend.take_unordered_exits();
        if !exits.is_empty() {
            self.record_action(format!("{UNORDERED_EXIT}: {}", list(&exits)));
        }

        let started = self.backend.tend().unwrap_or_default();
        if !started.is_empty() {
            self.record_action(format!(
                "start of processes that had ended: {}",
                list(&started)
            ));
        }
        self.record_conditions();
    }

    fn site_of(&self, identity: Option<ResponderIdentity>) -> Option<&SiteName> {
        self.layout.node(&identity?.node).map(|node| &node.site)
    }

    async fn holds(&mut self, condition: Condition) -> bool {
        let newest = self.recorder.last_identity();
        let recent = newest
            .filter(|(at, _)| at.elapsed() < RECENT)
            .map(|(_, identity)| identity);

        match condition {
            Condition::Answering => recent.is_some(),
            Condition::Silent => recent.is_none(),
            Condition::OwnerChanged => recent
                .and_then(|identity| identity.token)
                .is_some_and(|token| token > self.roles.token),
            Condition::OwnerAtOtherSite => self.site_of(recent) == Some(&self.roles.other_site),
            Condition::OwnerAtOwnerSite => self.site_of(recent) == Some(&self.roles.owner_site),
            Condition::ParticipantsBack => {
                self.recorder.tunnels_up() >= self.scenario.load.participants
            }
            Condition::VictimsUnhealthy => {
                let Some(status) = self.status().await else {
                    return false;
                };
                let mut hit = self.roles.instances_hit.iter();
                hit.all(|name| status.verdicts.get(name) != Some(&Verdict::Healthy))
            }
            Condition::VictimsEnded => {
                let mut hit = self.roles.nodes_hit.iter();
                hit.all(|name| !self.backend.runs(&ProcessName::Node(name.clone())))
            }
            Condition::Healthy => {
                let Some(status) = self.status().await else {
                    return false;
                };
                unhealthy(&status, &self.layout).is_none()
            }
            Condition::Led => {
                let leader = self.status().await.and_then(|status| status.leader);
                leader.is_some_and(|leader| self.backend.runs(&ProcessName::Node(leader)))
            }
            Condition::MovesEnded => {
                let Some(status) = self.status().await else {
                    return false;
                };
                !status.moving && is_routed_to_its_owner(self.backend, &status)
            }
            Condition::AlarmSent => self
                .operator_view()
                .await
                .is_some_and(OperatorView::shows_problem),
            Condition::RedisPaired => {
                let redis = self.status().await.and_then(|status| status.redis);
                redis.is_some_and(|redis| redis.paired)
            }
            Condition::RedisAtOtherSite => {
                let redis = self.status().await.and_then(|status| status.redis);
                let node = redis
                    .as_ref()
                    .and_then(|redis| self.layout.node(&redis.node));
                node.is_some_and(|node| node.site == self.roles.other_site)
            }
        }
    }
}
