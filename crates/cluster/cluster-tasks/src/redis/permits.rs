//! Permits to use the primary Redis. Each permit follows a quorum round that confirmed the primary
//! after the request. It therefore expires a known time after the primary is revoked, even if a
//! node is partitioned or stalled.
//!
//! Under a long lease, the owner's keepers stand in for that quorum.

use super::holder::PermitGrant;
use crate::address::long_lease::LongLeaseWatch;
use crate::peer::peers::PeerRpc;
use crate::peer::quorum::{confirmed_state, wait_while_state};
use crate::runtime::NodeRuntime;
use crate::supervise::record_task_progress;
use crate::timing::timing;
use parking_lot::{Mutex, MutexGuard};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_controller::EndpointView;
use twinsite_model::{
    BarrierTerms, BootTime, DisabledRule, Incarnation, NodeId, PrimaryToken, State,
};

/// Number of renewals per permit duration.
pub(super) const RENEWALS: u32 = 8;

/// An instruction to the Redis endpoint on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RedisRouteUpdate {
    /// Use no server.
    Stop {
        /// Primaries up to this token must not be used, regardless of earlier permits.
        upto: Option<PrimaryToken>,
    },
    /// Use a server.
    Use {
        /// Address of the server.
        server: SocketAddr,
        token: PrimaryToken,
        /// End of the permit, on this machine's clock.
        until: BootTime,
        /// `None` with asynchronous replication.
        barrier: Option<BarrierTerms>,
    },
}

/// Issues permits to this host's endpoint. Clones share the state.
#[derive(Clone)]
pub struct PermitIssuer(Arc<IssuerState>);

struct IssuerState {
    route_update: watch::Sender<RedisRouteUpdate>,
    known: Mutex<StoppedTokens>,
    /// Notified when a report to the leader is due.
    changed: Arc<Notify>,
}

struct StoppedTokens {
    /// No more permits are issued for primaries up to this token.
    stopped: Option<PrimaryToken>,
    /// The endpoint has confirmed that it stopped using primaries up to this token.
    confirmed: Option<PrimaryToken>,
}

impl PermitIssuer {
    /// `changed` is notified when a report is due.
    pub fn new(changed: Arc<Notify>) -> Self {
        let known = StoppedTokens {
            stopped: None,
            confirmed: None,
        };
        let route_update = watch::Sender::new(RedisRouteUpdate::Stop { upto: None });
        Self(Arc::new(IssuerState {
            route_update,
            known: Mutex::new(known),
            changed,
        }))
    }

    fn stopped_tokens(&self) -> MutexGuard<'_, StoppedTokens> {
        self.0.known.lock()
    }

    /// Subscribes to the instructions for the endpoint.
    pub fn subscribe(&self) -> watch::Receiver<RedisRouteUpdate> {
        self.0.route_update.subscribe()
    }

    /// Records that the endpoint has permanently stopped using primaries up to this token.
    pub fn confirm_stopped(&self, upto: PrimaryToken) {
        let mut known = self.stopped_tokens();
        known.confirmed = known.confirmed.max(Some(upto));
        self.0.changed.notify_one();
    }

    /// State for the leader. Only the endpoint's confirmation counts, because other nodes grant
    /// permits too.
    pub fn view(&self) -> EndpointView {
        let known = self.stopped_tokens();
        let stopped = DisabledRule::EndpointNotWaitedFor.hook(known.confirmed, known.stopped);
        stopped.map_or(EndpointView::InUse, EndpointView::Stopped)
    }

    fn stop(&self, upto: Option<PrimaryToken>) {
        let mut known = self.stopped_tokens();
        if known.stopped < upto {
            self.0.changed.notify_one();
        }
        known.stopped = known.stopped.max(upto);
        self.publish(RedisRouteUpdate::Stop {
            upto: known.stopped,
        });
    }

    fn issue(&self, grant: PermitGrant, requested_at: BootTime) {
        let known = self.stopped_tokens();
        if known.stopped.is_some_and(|stopped| grant.token <= stopped) {
            return;
        }
        self.publish(RedisRouteUpdate::Use {
            server: grant.server,
            token: grant.token,
            until: requested_at + grant.duration,
            barrier: grant.barrier,
        });
    }

    fn publish(&self, route_update: RedisRouteUpdate) {
        self.0.route_update.send_if_modified(|known| {
            let is_new = *known != route_update;
            *known = route_update;
            is_new
        });
    }

    /// Renews permits while there is a primary, until cancelled. `me` is this node and its
    /// incarnation.
    pub async fn run<M: NodeRuntime, P: PeerRpc>(
        self,
        me: (NodeId, Incarnation),
        raft: Consensus<M>,
        peers: P,
        long_leases: LongLeaseWatch,
        stop: CancellationToken,
    ) {
        let (_, mut changes) = raft.subscribe();
        loop {
            let state = raft.state();
            let primary = state.redis.usable().cloned();
            let pause = primary
                .as_ref()
                .map_or_else(|| timing(&raft).lease, |primary| primary.permit / RENEWALS);
            let work = async {
                match &primary {
                    None => self.stop(state.redis.token()),
                    Some(primary) => {
                        self.renew(me, &raft, &peers, &long_leases, primary.permit)
                            .await;
                    }
                }
                record_task_progress();
                M::sleep(pause).await;
            };

            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = wait_while_state(&raft, &mut changes, |now| now.redis == state.redis) => {}
                () = work => {}
                () = self.renew_under_long_lease(&raft, &long_leases) => {}
            }
        }
    }

    /// Issues permits while the request to a lost quorum times out. Never returns.
    async fn renew_under_long_lease<M: NodeRuntime>(
        &self,
        raft: &Consensus<M>,
        long_leases: &LongLeaseWatch,
    ) {
        while let Some((state, confirmed_at)) = confirmed_by_keepers(raft, long_leases)
            && let Some(grant) = grant_of(&state, long_leases)
        {
            let pause = grant.duration / RENEWALS;
            self.issue(grant, confirmed_at);
            M::sleep(pause).await;
        }
        std::future::pending::<()>().await;
    }

    async fn renew<M: NodeRuntime, P: PeerRpc>(
        &self,
        (me, incarnation): (NodeId, Incarnation),
        raft: &Consensus<M>,
        peers: &P,
        long_leases: &LongLeaseWatch,
        timeout: Duration,
    ) {
        let requested_at = M::boot_now();
        let Some(state) = confirmed_state(raft, peers, me, timeout).await else {
            return;
        };

        let requested_at = DisabledRule::PermitFromReceipt.hook(requested_at, M::boot_now());

        // Until this incarnation is committed, the leader may still rely on the previous
        // incarnation's report about the endpoint.
        let is_known = state
            .nodes
            .get(&me)
            .is_some_and(|known| known.incarnation == incarnation);
        if is_known && let Some(grant) = grant_of(&state, long_leases) {
            self.issue(grant, requested_at);
        }
    }
}

/// Returns the state with the time at which the keepers of a long lease confirmed it, if that is
/// recent enough for a permit.
fn confirmed_by_keepers<M: NodeRuntime>(
    raft: &Consensus<M>,
    long_leases: &LongLeaseWatch,
) -> Option<(Arc<State>, BootTime)> {
    let confirmed_at = long_leases.confirmed_at()?;
    let state = raft.state();
    let permit = state.redis.usable()?.permit;
    (M::boot_now() < confirmed_at + permit).then_some((state, confirmed_at))
}

/// Grants a permit to the endpoint on the host of `node`. The quorum round starts with this call.
pub(crate) async fn grant<M: NodeRuntime, P: PeerRpc>(
    raft: &Consensus<M>,
    peers: &P,
    long_leases: &LongLeaseWatch,
    me: NodeId,
    node: NodeId,
) -> Option<PermitGrant> {
    let requested_at = M::boot_now();
    let (state, confirmed_at) = match confirmed_by_keepers(raft, long_leases) {
        Some(confirmed) => confirmed,
        None => {
            let timeout = raft.state().redis.usable()?.permit;
            (
                confirmed_state(raft, peers, me, timeout).await?,
                requested_at,
            )
        }
    };

    if !state.spec.as_ref()?.node(node)?.kind.serves() {
        return None;
    }

    let mut grant = grant_of(&state, long_leases)?;
    grant.duration = grant
        .duration
        .saturating_sub(requested_at.since(confirmed_at));
    Some(grant)
}

/// Returns the permit that follows from a confirmed state, with its full validity.
fn grant_of(state: &State, long_leases: &LongLeaseWatch) -> Option<PermitGrant> {
    let spec = state.spec.as_ref()?;
    let primary = state.redis.usable()?;

    let mut terms = None;
    if let Some(barrier) = &primary.barrier {
        let terms = terms.insert(barrier.terms(spec)?);
        if long_leases.is_alone_in(barrier.period) {
            terms.replicas.clear();
        }
    }

    Some(PermitGrant {
        server: spec.redis_server(primary.node)?.address,
        token: primary.token,
        duration: primary.permit,
        barrier: terms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_consensus::TokioRuntime;

    type M = TokioRuntime;

    fn primary(epoch: u64, duration: Duration) -> PermitGrant {
        PermitGrant {
            server: ([10, 0, 0, 1], 6_380).into(),
            token: PrimaryToken::new(1, epoch),
            duration,
            barrier: None,
        }
    }

    #[test]
    fn an_endpoint_counts_as_stopped_only_after_confirming() {
        let permits = PermitIssuer::new(Arc::default());
        permits.issue(primary(1, Duration::ZERO), M::boot_now());
        permits.stop(Some(PrimaryToken::new(1, 1)));
        assert_eq!(
            permits.view(),
            EndpointView::InUse,
            "another node may have renewed the expired permit"
        );
        permits.confirm_stopped(PrimaryToken::new(1, 1));
        assert_eq!(
            permits.view(),
            EndpointView::Stopped(PrimaryToken::new(1, 1))
        );
    }

    /// A quorum round may complete after the primary was revoked.
    #[test]
    fn a_stopped_primary_gets_no_further_permits() {
        let long = Duration::from_secs(600);
        let permits = PermitIssuer::new(Arc::default());
        permits.stop(Some(PrimaryToken::new(1, 1)));
        permits.issue(primary(1, long), M::boot_now());
        assert_eq!(
            *permits.subscribe().borrow(),
            RedisRouteUpdate::Stop {
                upto: Some(PrimaryToken::new(1, 1))
            }
        );

        permits.issue(primary(2, long), M::boot_now());
        assert!(matches!(
            *permits.subscribe().borrow(),
            RedisRouteUpdate::Use { .. }
        ));
    }
}
