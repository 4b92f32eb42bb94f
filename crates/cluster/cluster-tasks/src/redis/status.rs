//! A node's observations of the managed Redis, shared between its tasks and its reports.

use super::condition::ConditionTracker;
use super::control::{RedisEndpointStatus, RedisObservation};
use crate::runtime::NodeRuntime;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use twinsite_controller::report::{BarrierView, RedisAccess, RedisAccessFailure};
use twinsite_controller::{RedisServerView, RedisView};
use twinsite_model::{BootTime, NodeId, PrimaryToken};

/// Latest observations of the local Redis server, the local endpoint and the paths to all servers.
/// Clones share them.
#[derive(Debug, Clone, Default)]
pub struct LocalRedisStatus(Arc<Mutex<RedisObservations>>);

#[derive(Debug, Default)]
struct RedisObservations {
    server: Option<(BootTime, RedisServerView)>,
    /// The last time at which the server was found to have been busy.
    busy_at: Option<BootTime>,
    tracker: ConditionTracker,
    endpoint: RedisEndpointStatus,
    supports_barrier: bool,
    barrier: Option<BarrierView>,
    /// The result of the last probe of each server, and the time at which it first occurred.
    access: BTreeMap<NodeId, (BootTime, RedisAccess)>,
}

impl LocalRedisStatus {
    fn known(&self) -> MutexGuard<'_, RedisObservations> {
        self.0.lock()
    }

    /// Returns the status from the last inspection.
    pub fn latest<M: NodeRuntime>(&self) -> Option<RedisServerView> {
        let (inspected_at, server) = self.known().server?;
        Some(RedisServerView {
            age: M::boot_now().since(inspected_at),
            ..server
        })
    }

    /// Whether the server is busy, or has been since `since`.
    pub(crate) fn was_busy<M: NodeRuntime>(&self, since: BootTime) -> bool {
        self.latest::<M>()
            .is_some_and(|server| server.is_busy() || self.known().busy_at >= Some(since))
    }

    /// Returns these observations as part of a report. Paths matter only on a host with an
    /// endpoint.
    pub fn view<M: NodeRuntime>(&self) -> RedisView {
        let server = self.latest::<M>();
        let known = self.known();
        let mut view = RedisView {
            server,
            endpoint_waits: known.endpoint == RedisEndpointStatus::Waiting,
            endpoint_silent: known.endpoint == RedisEndpointStatus::Silent,
            supports_barrier: known.supports_barrier,
            barrier: known.barrier.clone(),
            ..RedisView::default()
        };

        if known.endpoint != RedisEndpointStatus::Absent {
            view.access = known
                .access
                .iter()
                .map(|(node, (_, access))| (*node, *access))
                .collect();
        }
        view
    }

    /// Stores the result of an inspection that started at `inspected_at`. Returns whether it must
    /// be reported immediately. `token` is set if the inspected incarnation is the primary.
    pub(super) fn record(
        &self,
        inspected_at: BootTime,
        seen: Option<&RedisObservation>,
        token: Option<PrimaryToken>,
    ) -> bool {
        let known = &mut *self.known();
        let seen = seen.map(|seen| known.tracker.observe(inspected_at, seen, token));
        let kind = |server: RedisServerView| {
            (
                server.incarnation,
                server.part,
                server.condition.disk_failing.is_some(),
                server.condition.memory,
            )
        };
        let before = std::mem::replace(&mut known.server, seen.map(|seen| (inspected_at, seen)));

        let was_busy = before.is_some_and(|(at, before)| {
            let age = inspected_at.since(at);
            RedisServerView { age, ..before }.is_busy()
        });
        if was_busy {
            known.busy_at = Some(inspected_at);
        }
        was_busy || before.map(|(_, before)| kind(before)) != seen.map(kind)
    }

    /// Forgets the last inspection of the local server.
    pub(super) fn clear_server(&self) {
        self.known().server = None;
    }

    pub(super) fn record_endpoint(&self, endpoint: RedisEndpointStatus) {
        self.known().endpoint = endpoint;
    }

    /// Returns whether anything has changed.
    pub(super) fn record_barrier(&self, is_supported: bool, view: Option<BarrierView>) -> bool {
        let mut known = self.known();
        let has_changed = (known.supports_barrier, &known.barrier) != (is_supported, &view);
        known.supports_barrier = is_supported;
        known.barrier = view;
        has_changed
    }

    /// Records the offset of the primary on another host. `at` is a time before the request.
    pub(super) fn record_primary(
        &self,
        token: PrimaryToken,
        history: u64,
        at: BootTime,
        offset: u64,
    ) {
        self.known()
            .tracker
            .record_primary(token, history, at, offset);
    }

    /// Stores the result of a probe that ended at `now`. Returns whether a failure has ended.
    pub(super) fn record_access(
        &self,
        node: NodeId,
        now: BootTime,
        failure: Option<RedisAccessFailure>,
    ) -> bool {
        let access = &mut self.known().access;
        let failing = access
            .get(&node)
            .filter(|(_, last)| *last != RedisAccess::Reached);
        let has_recovered = failing.is_some() && failure.is_none();
        let since = failing.map_or(now, |(since, _)| *since);
        let failed = |cause| RedisAccess::Failed {
            cause,
            lasted: now.since(since),
        };
        access.insert(node, (since, failure.map_or(RedisAccess::Reached, failed)));
        has_recovered
    }

    /// Discards the results for servers that are no longer probed.
    pub(super) fn retain_access(&self, is_probed: impl Fn(NodeId) -> bool) {
        self.known().access.retain(|node, _| is_probed(*node));
    }
}
