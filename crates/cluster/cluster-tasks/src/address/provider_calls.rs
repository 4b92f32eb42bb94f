//! Polls the provider of a routed address, and makes the provider calls that the leader assigns to
//! this node.
//!
//! Before each call, a quorum confirms that the call is still wanted. This node may have been
//! partitioned or stalled, so its state may be stale. [`ProviderCall::timeout`] counts from before
//! that check. After it, no call starts and a running one is abandoned. A leader that recalls the
//! call and waits that long therefore knows that none is in flight.
//!
//! A *view* is the result of one read of the route. Its `after` is the last call that had ended
//! before that read.
//!
//! Each node sends its newest view and its last call's outcome to the leader in its reports, and
//! the responses bring the views of other nodes.

mod schedule;
mod status;
#[cfg(test)]
mod tests;

pub use status::{ProviderCallStatus, ProviderStatusMap};

use crate::peer::peers::PeerRpc;
use crate::peer::quorum::{confirmed_state, wait_while_state};
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use crate::timing::timing;
use schedule::{PollIntervals, PollSchedule};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use twinsite_consensus::Consensus;
use twinsite_controller::RoutingView;
use twinsite_model::{
    BootTime, DisabledRule, FloatingIpName, Incarnation, NodeId, ProviderCall, ProviderCallId,
    ProviderCallOutcome, State,
};
use twinsite_providers::{RoutedApi, RoutedError};

/// Shortest idle polling interval, as a divisor of the provider call timeout.
const IDLE_POLL_DIVISOR: u32 = 2;
/// Shortest polling interval while a routing change is expected, as a divisor of the provider call
/// timeout.
const AWAITED_POLL_DIVISOR: u32 = 8;
/// Time allowed for a read at a provider with a rate limit, before the next node takes over.
const READ_ALLOWANCE: Duration = Duration::from_secs(1);

/// The part of the replicated state on which the calls and reads for one address depend.
#[derive(PartialEq, Eq)]
struct CallState {
    /// The newest call; zero before the first. It has ended unless it is also `pending_call`.
    last_call: ProviderCallId,
    pending_call: Option<ProviderCallId>,
    owner: Option<NodeId>,
}

/// Makes the provider calls for one address during one incarnation of a node.
pub struct ProviderCallRunner<M: NodeRuntime, P: PeerRpc> {
    pub ip: FloatingIpName,
    pub me: NodeId,
    pub incarnation: Incarnation,
    pub raft: Consensus<M>,
    /// Peer client, used to reach the leader.
    pub peers: P,
    /// Client for the provider's API.
    pub api: Arc<dyn RoutedApi>,
    /// Stores the status for this node's reports.
    pub provider_statuses: ProviderStatusMap,
    /// Notified when the status changes.
    pub changed: Arc<Notify>,
}

impl<M: NodeRuntime, P: PeerRpc> ProviderCallRunner<M, P> {
    /// Polls the provider and makes assigned calls until cancelled. `stop` takes effect only while
    /// the loop sleeps between two passes, so it interrupts no call or read.
    pub async fn run(self, stop: CancellationToken) {
        let (_, mut changes) = self.raft.subscribe();
        let mut schedule = PollSchedule::new(M::boot_now());

        // The empty update creates this address's entry. Only an address with an entry adopts the
        // routing that other nodes have read.
        self.update_status(|_| {});

        loop {
            let state = self.raft.state();
            if let Some(call) = self.assigned_call(&state) {
                let span = tracing::debug_span!("provider_call", ip = %self.ip, call = %call.id);
                let end = self.make_call(&call).instrument(span).await;
                tracing::info!(
                    ip = %self.ip,
                    errand = %call.id,
                    end = end.as_str(),
                    "provider call ended"
                );

                // The next report tells the leader the outcome. `assigned_call` now skips this
                // call.
                self.update_status(|status| status.call = Some((call.id, end)));
                continue;
            }

            let calls = self.call_state(&state);
            let until_next_pass = self.follow_routing(&state, &calls, &mut schedule).await;

            // A pass counts only while the provider can be read.
            if self
                .provider_statuses
                .of::<M>(&self.ip)
                .read_error
                .is_none()
            {
                record_task_progress();
            }

            let has_same_calls_and_owner = |newest: &State| {
                newest.spec.is_some() == state.spec.is_some() && self.call_state(newest) == calls
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = wait_while_state(&self.raft, &mut changes, has_same_calls_and_owner) => {}
                () = M::sleep(until_next_pass) => {}
            }
        }
    }

    /// Keeps the status current between calls: clears an obsolete call error, and reads the routing
    /// if it is this node's turn. Returns the time until the next pass.
    async fn follow_routing(
        &self,
        state: &State,
        calls: &CallState,
        schedule: &mut PollSchedule,
    ) -> Duration {
        // Another node's view may change the schedule, and does not wake this task. So no sleep
        // outlasts the pause between reads during a move, or the gap between two nodes' turns.
        let intervals = self.intervals();
        let sleep_max = intervals.awaited.min(intervals.stagger);

        // Without a committed specification, the timeout of a read is unknown. A read during a call
        // would not show the call's result.
        if state.spec.is_none() || calls.pending_call.is_some() {
            return sleep_max;
        }

        self.clear_obsolete_call_error(calls);
        let credentials_at = self.api.credentials_modified();
        self.update_status(|status| status.credentials_at = credentials_at);

        let status = self.provider_statuses.of::<M>(&self.ip);
        let now = M::boot_now();
        update_schedule(schedule, calls.last_call, &status, now);

        // One node reads for the whole cluster, which saves requests to the provider.
        let view = status.routing.as_ref();
        let read_at = schedule.next_read_at(view, self.rank(state, &status), intervals, now);
        if now < read_at {
            return read_at.since(now).min(sleep_max);
        }

        let has_result = self
            .poll_routing(calls.last_call, schedule.is_awaited(view))
            .await;
        schedule.record_read(now, has_result);

        // `status` and `now` predate the read, so a new pass must work out the sleep.
        Duration::ZERO
    }

    /// Clears the error of this node's last call, once a later view shows the address at its owner.
    /// Until then, this node reports that it cannot move the address.
    fn clear_obsolete_call_error(&self, calls: &CallState) {
        let is_at_owner = |view: &RoutingView| {
            view.after >= calls.last_call && view.to.is_some() && view.to == calls.owner
        };
        self.update_status(|status| {
            if status.routing.as_ref().is_some_and(is_at_owner) {
                status.call_error = None;
            }
        });
    }

    fn intervals(&self) -> PollIntervals {
        let timing = timing(&self.raft);
        let idle = self.api.poll_interval(false);
        let after_call = self.api.poll_interval(true);
        let shortest = timing.provider_call / AWAITED_POLL_DIVISOR;
        PollIntervals {
            idle: idle.max(timing.provider_call / IDLE_POLL_DIVISOR),
            awaited: if after_call.is_zero() {
                shortest
            } else {
                after_call
            },
            after_call,
            stagger: timing.lease / 2 + idle.min(READ_ALLOWANCE),
        }
    }

    /// Returns this node's place in the order of readers. The last caller or reader is first.
    fn rank(&self, state: &State, status: &ProviderCallStatus) -> u32 {
        let last_call = self.call_state(state).last_call;
        let is_reader = match &status.routing {
            Some(view) if view.after >= last_call => view.by == self.me,
            Some(_) | None => status.call.is_some_and(|(call, _)| call == last_call),
        };
        let voters_first = [true, false].into_iter().flat_map(|votes| {
            state
                .spec
                .iter()
                .flat_map(|spec| &spec.nodes)
                .filter(move |node| node.kind.votes() == votes)
        });

        let earlier = voters_first.take_while(|node| node.id != self.me).count();
        let has_reader = status.routing.is_some() || last_call > ProviderCallId(0);
        if is_reader {
            0
        } else {
            u32::try_from(earlier)
                .unwrap_or(u32::MAX)
                .saturating_add(has_reader.into())
        }
    }

    fn update_status(&self, change: impl FnOnce(&mut ProviderCallStatus)) {
        if self.provider_statuses.update(&self.ip, change) {
            self.changed.notify_one();
        }
    }

    /// Returns the call that is assigned to this incarnation and has not been made yet.
    fn assigned_call(&self, state: &State) -> Option<ProviderCall> {
        let call = state.floating_ips.get(&self.ip)?.call.as_ref()?;
        let is_mine = (call.by, call.incarnation) == (self.me, self.incarnation);
        let is_made = self
            .provider_statuses
            .of::<M>(&self.ip)
            .call
            .is_some_and(|(last, _)| last >= call.id);
        (is_mine && !is_made).then(|| call.clone())
    }

    fn call_state(&self, state: &State) -> CallState {
        let entry = state.floating_ips.get(&self.ip);
        let pending_call = entry
            .and_then(|entry| entry.call.as_ref())
            .map(|call| call.id);
        let owner = entry
            .and_then(|entry| entry.owner.as_ref())
            .map(|owner| owner.node);
        CallState {
            last_call: entry.map_or(ProviderCallId(0), |entry| entry.last_call),
            pending_call,
            owner,
        }
    }

    /// Reads the routing after the call `after`, and stores the view or the error for this node's
    /// reports. Returns whether the read gave a result.
    ///
    /// `is_awaited` means that the view is missing, predates the last call, or shows a running
    /// move. The provider's client may then use the reserve of its rate limit, and may just check
    /// whether the move still runs.
    async fn poll_routing(&self, after: ProviderCallId, is_awaited: bool) -> bool {
        let timeout = timing(&self.raft).provider_call;
        let started = M::boot_now();

        // The view stays valid long enough for this read, the pause, a call and the next read. An
        // expired view no longer decides which address a site announces to its clients.
        let lifetime = 3 * timeout + self.intervals().idle;
        let read = async {
            if is_awaited {
                self.api.follow_move(after).await
            } else {
                self.api.routing().await.map(Some)
            }
        };

        let timeout_error =
            || RoutedError::Unanswered(format!("within {} ms", timeout.as_millis()));
        let read = M::timeout(timeout, read)
            .await
            .unwrap_or_else(|_| Err(timeout_error()));

        self.update_status(|status| match &read {
            Ok(routing) => {
                // A `routing` of `None` means that the move still runs. The address then stays at
                // its last known server. A `to` of `None` means that no node of the cluster is
                // known as the target.
                let last = status.routing.as_ref().and_then(|view| view.to);
                let to = routing.as_ref().map_or(last, |routing| routing.to);
                let is_moving = routing.as_ref().is_none_or(|routing| routing.busy);

                let view = RoutingView {
                    to,
                    busy: is_moving,
                    after,
                    by: self.me,
                    age: Duration::ZERO,
                    lifetime,
                    ttl: self.api.ttl(),
                };
                status.routing = Some(view);
                // The view ages from `routing_at`. The provider may have answered from its state at
                // the start of the request.
                status.routing_at = started;
                status.read_error = None;

                // A failed task counts like a refused call. Routine reads would find it for ever.
                if is_awaited
                    && !is_moving
                    && let Some(why) = self.api.task_failure()
                {
                    status.call_error = Some(why);
                }
            }
            Err(error) => self.record_read_error(status, after, error),
        });
        read.is_ok()
    }

    /// Records that the read after the call `after` gave no result.
    fn record_read_error(
        &self,
        status: &mut ProviderCallStatus,
        after: ProviderCallId,
        error: &RoutedError,
    ) {
        // A refused call has not changed the route, so the earlier view still holds.
        if status.call == Some((after, ProviderCallOutcome::Refused)) {
            keep_routing(status, after);
        }

        // The request budget held the read back, which is no fault of the provider.
        if matches!(error, RoutedError::Deferred(_)) {
            return;
        }

        // Log only the first failure, because the error text may differ each time.
        let previous_error = status.read_error.replace(error.to_string());
        if previous_error.is_none() {
            tracing::warn!(
                ip = %self.ip,
                why = %error,
                "cannot read the route of a floating IP from its provider"
            );
        }
    }

    /// Asks the provider to move the address, if a quorum confirms that the call is still wanted.
    /// `Accepted` does not mean that the address has arrived. After `Refused` and `NotMade` the
    /// route is unchanged, and after `Unanswered` the route may have changed.
    async fn make_call(&self, call: &ProviderCall) -> ProviderCallOutcome {
        // The timeout includes the quorum check, so a leader that recalls the call can wait it out.
        let until = M::boot_now() + call.timeout;
        let must_recheck = DisabledRule::ProviderCallWithoutRecheck.hook(true, false);
        if must_recheck && !self.is_still_wanted(call, until).await {
            return self.skip(call);
        }

        // The seeded bug lets a call last far longer than the leader waits.
        let until = DisabledRule::ProviderCallWithoutEnd.hook(until, until + 20 * call.timeout);
        let time_left = until.since(M::boot_now());
        if time_left.is_zero() {
            return self.skip(call);
        }

        let timeout_error =
            || RoutedError::Unanswered(format!("within {} ms", call.timeout.as_millis()));
        // The client also checks `until` before each write. A stalled process must not send the
        // request when it resumes.
        let called = M::timeout(time_left, self.api.route(call, until))
            .await
            .unwrap_or_else(|_| Err(timeout_error()));
        if let Err(error) = &called {
            tracing::warn!(ip = %self.ip, errand = %call.id, %error, "provider call failed");
        }
        self.update_status(|status| {
            status.call_error = called.as_ref().err().map(ToString::to_string);
        });

        match called {
            Ok(()) => ProviderCallOutcome::Accepted,
            Err(RoutedError::Refused(_)) => ProviderCallOutcome::Refused,
            Err(RoutedError::Unanswered(_)) => ProviderCallOutcome::Unanswered,
            // The client has held the request back, for example to stay within the rate limit.
            Err(RoutedError::Deferred(_)) => self.skip(call),
        }
    }

    /// Ends a call that sent no request, and therefore needs no read.
    fn skip(&self, call: &ProviderCall) -> ProviderCallOutcome {
        self.update_status(|status| keep_routing(status, call.id));
        ProviderCallOutcome::NotMade
    }

    /// Checks through a fresh quorum round that the call is not cancelled and that its token is
    /// still the owner's.
    async fn is_still_wanted(&self, call: &ProviderCall, until: BootTime) -> bool {
        let timeout = until.since(M::boot_now());
        let Some(state) = confirmed_state(&self.raft, &self.peers, self.me, timeout).await else {
            return false;
        };
        let Some(entry) = state.floating_ips.get(&self.ip) else {
            return false;
        };

        let known = entry
            .call
            .as_ref()
            .is_some_and(|known| known.id == call.id && !known.recalled);
        let owned = entry
            .owner
            .as_ref()
            .is_some_and(|owner| owner.token == call.token && !owner.revoked);
        known && owned
    }
}

/// Tells the schedule which call has ended last, and whether reads still fail.
fn update_schedule(
    schedule: &mut PollSchedule,
    last_call: ProviderCallId,
    status: &ProviderCallStatus,
    now: BootTime,
) {
    let is_own_call = status.call.is_some_and(|(call, _)| call == last_call);
    schedule.record_ended_call(last_call, is_own_call, now);

    // Only a failing provider needs growing pauses. A read that the request budget has deferred
    // sets no error. The schedule repeats it no sooner than the interval `awaited`.
    if status.read_error.is_none() {
        schedule.end_back_off();
    }
}

/// Marks the known routing as still valid after a call without effect. Its age stays.
fn keep_routing(status: &mut ProviderCallStatus, call: ProviderCallId) {
    if let Some(view) = status
        .routing
        .as_mut()
        .filter(|view| view.after.0 + 1 == call.0)
    {
        view.after = call;
    }
}
