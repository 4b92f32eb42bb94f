//! Reconciles the role of the local Redis server and records its status.

use super::control::{RedisControl, RedisObservation, RedisRoleChange};
use super::probes;
use super::status::LocalRedisStatus;
use crate::peer::quorum::{QuorumWatch, wait_while_state};
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use crate::timing::timing;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_controller::RedisRole;
use twinsite_controller::report::{REDIS_BUSY_MAX, REDIS_SILENCE_MAX};
use twinsite_model::{DisabledRule, Incarnation, NodeId, RedisMode, State};

/// Bounds of the time between two inspections.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Task that keeps the local Redis server in its assigned role, and probes all servers.
pub struct RedisRoleReconciler<M: NodeRuntime, C: RedisControl> {
    pub me: NodeId,
    pub incarnation: Incarnation,
    pub raft: Consensus<M>,
    pub quorum: QuorumWatch,
    /// Client for the server.
    pub control: C,
    /// The latest observations, which this node's reports carry to the leader.
    pub status: LocalRedisStatus,
    /// Notified when the status changes.
    pub changed: Arc<Notify>,
}

impl<M: NodeRuntime, C: RedisControl> RedisRoleReconciler<M, C> {
    /// Reconciles until cancelled.
    pub async fn run(self, stop: CancellationToken) {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = self.follow_state() => {}
            () = self.follow_endpoint() => {}
            () = self.follow_barrier() => {}
            () = probes::run(self.me, &self.raft, &self.control, &self.status, &self.changed) => {}
        }
    }

    /// Records the state of the endpoint, the local proxy through which applications reach the
    /// primary. A host may have one without a server, and a busy server must not delay the record.
    async fn follow_endpoint(&self) {
        loop {
            self.status.record_endpoint(self.control.endpoint());
            M::sleep(self.inspection_interval()).await;
        }
    }

    /// Scales with the cluster's timing. `renew` is the interval between renewals of a lease.
    pub(super) fn inspection_interval(&self) -> Duration {
        (timing(&self.raft).renew * 2).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }

    /// Keeps the local server in the role that the replicated state assigns, and its status current
    /// for the leader. A pass runs after each change of the agreed Redis roles. It also runs
    /// periodically, because the server may fail or restart at any time.
    async fn follow_state(&self) {
        let (_, mut changes) = self.raft.subscribe();
        loop {
            let state = self.raft.state();
            let server_address = state
                .spec
                .as_ref()
                .and_then(|spec| spec.redis_server(self.me))
                .map(|server| server.address);
            if let Some(server_address) = server_address {
                self.reconcile(&state, server_address).await;
            } else {
                // The specification gives this node no server, so it reports none.
                self.status.clear_server();
            }
            record_task_progress();

            // In a planned switch, primary and replica swap roles once the old primary is fenced,
            // which means that no endpoint uses it any more. Only a planned switch names its target
            // in `to`. The applications' Redis commands wait until the leader has seen both new
            // roles, so frequent inspections shorten that wait.
            let is_swapping = state
                .redis
                .switch
                .as_ref()
                .is_some_and(|switch| switch.fenced && switch.to.is_some());
            let inspection_interval = if is_swapping {
                INTERVAL_MIN
            } else {
                self.inspection_interval()
            };

            let is_redis_unchanged = |newest: &State| newest.redis == state.redis;
            tokio::select! {
                biased;
                () = wait_while_state(&self.raft, &mut changes, is_redis_unchanged) => {}
                () = M::sleep(inspection_interval) => {}
            }
        }
    }

    /// Inspects the server, changes its role if the state requires that, and records the result.
    async fn reconcile(&self, state: &State, at: SocketAddr) {
        let seen = self.inspect(state, at).await;
        let is_current = state
            .nodes
            .get(&self.me)
            .is_some_and(|known| known.incarnation == self.incarnation);
        let decides_alone = self.decides_alone(state);
        let order = seen.and_then(|seen| {
            let resumption = resumption(state, self.me, &seen).filter(|_| decides_alone);
            permitted(state, self.me, &seen, is_current).or(resumption)
        });
        let Some(order) = order else {
            return;
        };

        // A busy server delays each step, and must get no further command of an outdated order.
        let (_, mut changes) = self.raft.subscribe();
        let is_redis_unchanged = |newest: &State| newest.redis == state.redis;
        let change = async {
            tracing::info!(?order, "this node is changing the role of its local Redis");
            self.control.change_role(at, order).await;
        };
        let has_finished = tokio::select! {
            biased;
            () = wait_while_state(&self.raft, &mut changes, is_redis_unchanged) => false,
            result = M::timeout(REDIS_SILENCE_MAX, change) => result.is_ok(),
        };
        if has_finished {
            self.inspect(state, at).await;
        }
    }

    /// Whether this node may resume a restarted primary. The replicas then copy its disk, so none of
    /// them may stay a candidate.
    fn decides_alone(&self, state: &State) -> bool {
        let barrier = state.redis.usable().and_then(|it| it.barrier.as_ref());
        let awaits_replicas = barrier.is_some_and(|barrier| {
            !barrier.replicas.is_empty() && !self.quorum.long_leases.is_alone_in(barrier.period)
        });
        self.quorum.decides_alone::<M>(&timing(&self.raft)) && !awaits_replicas
    }

    /// Inspects the server and records the result. While a busy server delays that, the reports
    /// carry the last observation with its growing age.
    async fn inspect(&self, state: &State, at: SocketAddr) -> Option<RedisObservation> {
        let inspected_at = M::boot_now();
        let seen = M::timeout(inspection_timeout(state), self.control.inspect(at))
            .await
            .ok()
            .flatten();
        let inspected = seen.map(|seen| (self.me, seen.server.incarnation));
        let primary = state
            .redis
            .primary
            .as_ref()
            .filter(|primary| Some((primary.node, primary.incarnation)) == inspected);

        if self.status.record(
            inspected_at,
            seen.as_ref(),
            primary.map(|primary| primary.token),
        ) {
            let role = seen
                .as_ref()
                .map_or("not responding", |seen| match seen.server.part {
                    RedisRole::Primary { .. } => "primary",
                    RedisRole::Replica { linked: true } => "replica",
                    RedisRole::Replica { linked: false } => "replica without a link",
                });
            tracing::info!(role, "local Redis changed state");
            tracing::debug!(?seen, "state of the local Redis");
            self.changed.notify_one();
        }
        seen
    }
}

/// Returns the time after which a server that is not silent, but stays busy, counts as lost. An
/// inspection has two commands, and each may wait behind a client's slow command.
fn inspection_timeout(state: &State) -> Duration {
    let command_timeout = state.spec.as_ref().map(|spec| spec.redis.timeout.0);
    REDIS_SILENCE_MAX
        .saturating_add(command_timeout.unwrap_or_default())
        .min(REDIS_BUSY_MAX)
}

/// Returns the role change to make now. `is_current` is whether the state is newer than this node's
/// start. An older state may name a former primary, whose stale data would replace that of the real
/// one.
fn permitted(
    state: &State,
    me: NodeId,
    seen: &RedisObservation,
    is_current: bool,
) -> Option<RedisRoleChange> {
    let order = wanted(state, me, seen)?;
    let has_present_data = seen.server.part != RedisRole::Replica { linked: false };
    let replaces_data = has_present_data && matches!(order, RedisRoleChange::Follow(_));
    (is_current || !replaces_data).then_some(order)
}

/// Returns the order with which a restarted primary continues from its disk, if no replica can have
/// a better copy. A leader would appoint that server again.
fn resumption(state: &State, me: NodeId, seen: &RedisObservation) -> Option<RedisRoleChange> {
    let last = state.redis.usable()?;
    let has_restarted = last.node == me && last.incarnation != seen.server.incarnation;
    let leads = matches!(seen.server.part, RedisRole::Primary { .. });
    let has_best_copy = last.mode != RedisMode::Paired && seen.server.keys > 0;

    (has_restarted && !leads && has_best_copy).then_some(RedisRoleChange::Lead { paired: false })
}

/// Returns the role change that the server needs, if any.
fn wanted(state: &State, me: NodeId, seen: &RedisObservation) -> Option<RedisRoleChange> {
    let spec = state.spec.as_ref()?;
    let address = |node| spec.redis_server(node).map(|server| server.address);
    let last = state.redis.primary.as_ref()?;
    let leads = matches!(seen.server.part, RedisRole::Primary { .. });
    let is_same_incarnation = last.incarnation == seen.server.incarnation;
    let is_same_incarnation = DisabledRule::RedisIncarnationIgnored.hook(is_same_incarnation, true);
    let is_last = last.node == me && is_same_incarnation;

    if let Some(switch) = &state.redis.switch {
        // Until the next primary is chosen, all roles stay as they are, so that the replicas keep
        // receiving the old primary's data.
        let to = switch.to?;
        let must_hand_over = switch.fenced && is_last && leads && to != me;
        if !must_hand_over {
            return None;
        }
        return address(to).map(RedisRoleChange::HandOver);
    }

    if is_last {
        let paired = match last.mode {
            // The endpoints hold the replies, so the server need not refuse any write.
            _ if last.barrier.is_some() => false,
            RedisMode::Paired => true,
            RedisMode::Solo => false,
            RedisMode::Followed => matches!(seen.server.part, RedisRole::Primary { replicas: 1.. }),
        };
        return (!leads || seen.paired != paired).then_some(RedisRoleChange::Lead { paired });
    }

    if last.node == me {
        return None; // The server has restarted; the leader decides on its role.
    }
    let primary = address(last.node)?;
    (leads || seen.follows != Some(primary)).then_some(RedisRoleChange::Follow(primary))
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_controller::RedisServerView;
    use twinsite_controller::report::RedisCondition;
    use twinsite_model::spec::RedisServerSpec;
    use twinsite_model::{PrimaryToken, RedisIncarnation, RedisPrimary, RedisSwitch, WallTime};

    fn at(node: u8) -> SocketAddr {
        ([10, 0, 0, node], 6_380).into()
    }

    /// Returns a state with servers on nodes 1 and 3. The first is the primary.
    fn state(mode: RedisMode) -> State {
        let text = include_str!("../../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(text).unwrap();
        let server = |index: usize, node| RedisServerSpec {
            node: spec.nodes[index].name.clone(),
            address: at(node),
        };
        spec.redis.servers = vec![server(0, 1), server(2, 3)];

        let mut state = State {
            spec: Some(Arc::new(spec)),
            ..State::default()
        };
        state.redis.primary = Some(RedisPrimary {
            node: NodeId(1),
            incarnation: RedisIncarnation(1),
            token: PrimaryToken::new(1, 1),
            since: WallTime(0),
            mode,
            permit: Duration::from_millis(500),
            barrier: None,
        });
        state
    }

    fn seen(incarnation: u64, part: RedisRole, follows: Option<SocketAddr>) -> RedisObservation {
        let server = RedisServerView {
            incarnation: RedisIncarnation(incarnation),
            part,
            offset: 0,
            keys: 0,
            age: Duration::ZERO,
            silence: None,
            condition: RedisCondition::default(),
        };
        RedisObservation {
            follows,
            ..RedisObservation::of(server)
        }
    }

    const LEADS: RedisRole = RedisRole::Primary { replicas: 0 };
    const FOLLOWS: RedisRole = RedisRole::Replica { linked: true };

    #[test]
    fn each_server_gets_its_assigned_role() {
        let state = state(RedisMode::Solo);
        let wanted = |me, seen: &RedisObservation| wanted(&state, NodeId(me), seen);
        assert_eq!(
            wanted(1, &seen(1, FOLLOWS, None)),
            Some(RedisRoleChange::Lead { paired: false })
        );
        assert_eq!(wanted(1, &seen(1, LEADS, None)), None);
        assert_eq!(
            wanted(3, &seen(3, LEADS, None)),
            Some(RedisRoleChange::Follow(at(1)))
        );

        assert_eq!(
            wanted(3, &seen(3, FOLLOWS, Some(at(9)))),
            Some(RedisRoleChange::Follow(at(1)))
        );
        assert_eq!(wanted(3, &seen(3, FOLLOWS, Some(at(1)))), None);
        assert_eq!(
            wanted(1, &seen(2, FOLLOWS, None)),
            None,
            "another incarnation has other data"
        );
    }

    #[test]
    fn a_followed_primary_needs_its_replica_until_its_node_sees_the_loss() {
        let state = state(RedisMode::Followed);
        let order = |replicas, paired| {
            let seen = seen(1, RedisRole::Primary { replicas }, None);
            wanted(&state, NodeId(1), &RedisObservation { paired, ..seen })
        };

        assert_eq!(
            order(1, false),
            Some(RedisRoleChange::Lead { paired: true })
        );
        assert_eq!(order(1, true), None);
        assert_eq!(
            order(0, true),
            Some(RedisRoleChange::Lead { paired: false })
        );
    }

    #[test]
    fn a_restarted_primary_resumes_only_with_the_best_copy() {
        let resumes = |mode, me, keys| {
            let mut seen = seen(2, RedisRole::Replica { linked: false }, None);
            seen.server.keys = keys;
            resumption(&state(mode), NodeId(me), &seen).is_some()
        };

        assert!(resumes(RedisMode::Followed, 1, 5));
        assert!(resumes(RedisMode::Solo, 1, 5));
        assert!(!resumes(RedisMode::Solo, 1, 0), "it has lost its data");
        assert!(!resumes(RedisMode::Paired, 1, 5), "its replica has more");
        assert!(!resumes(RedisMode::Solo, 3, 5), "it was a replica");
    }

    #[test]
    fn a_state_from_before_the_start_demotes_no_primary() {
        let order = |is_current| {
            permitted(
                &state(RedisMode::Solo),
                NodeId(3),
                &seen(3, LEADS, None),
                is_current,
            )
        };
        assert_eq!(
            (order(false), order(true)),
            (None, Some(RedisRoleChange::Follow(at(1))))
        );
    }

    #[test]
    fn only_a_planned_change_moves_a_server_before_the_next_is_named() {
        let mut state = state(RedisMode::Solo);
        let mut switch = RedisSwitch {
            kind: twinsite_model::RedisSwitchKind::Ordinary,
            to: Some(NodeId(3)),
            why: String::new(),
            by: String::new(),
            since: WallTime(0),
            fenced: false,
        };
        state.redis.switch = Some(switch.clone());
        assert_eq!(
            wanted(&state, NodeId(1), &seen(1, LEADS, None)),
            None,
            "a host may still write"
        );

        switch.fenced = true;
        state.redis.switch = Some(switch.clone());
        assert_eq!(
            wanted(&state, NodeId(1), &seen(1, LEADS, None)),
            Some(RedisRoleChange::HandOver(at(3)))
        );
        assert_eq!(
            wanted(&state, NodeId(1), &seen(1, FOLLOWS, Some(at(3)))),
            None,
            "it has"
        );
        assert_eq!(wanted(&state, NodeId(3), &seen(3, LEADS, None)), None);

        switch.to = None;
        state.redis.switch = Some(switch);
        assert_eq!(wanted(&state, NodeId(1), &seen(1, LEADS, None)), None);
    }
}
