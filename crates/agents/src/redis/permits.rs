//! Permits to use the primary Redis. Each permit follows a quorum round that confirmed the primary after the
//! request. It therefore expires a known time after the primary is revoked, even if a node is partitioned or
//! stalled.

use super::holder::PermitGrant;
use crate::machine::Machine;
use crate::peers::Peers;
use crate::quorum::{confirmed, differs};
use crate::timing::timing;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_controller::EndpointView;
use twinsite_model::{BootTime, Fault, Faults, Format, Incarnation, NodeId, RedisPrimary, State, Token};

/// Number of renewals per permit duration.
pub(super) const RENEWALS: u32 = 8;

/// An instruction to the Redis endpoint on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Guidance {
    /// Use no server.
    Stop {
        /// Primaries up to this token must not be used, regardless of earlier permits.
        upto: Option<Token>,
    },
    /// Use a server.
    Use {
        /// Address of the server.
        server: SocketAddr,
        /// Token of the primary.
        token: Token,
        /// End of the permit, on this machine's clock.
        until: BootTime,
    },
}

/// Issues permits to this host's endpoint. Clones share the state.
#[derive(Clone)]
pub struct Permits(Arc<Shared>);

struct Shared {
    guidance: watch::Sender<Guidance>,
    known: Mutex<Known>,
    /// Notified when a report to the leader is due.
    changed: Arc<Notify>,
}

struct Known {
    /// No more permits are issued for primaries up to this token.
    stopped: Option<Token>,
    /// The endpoint has confirmed that it stopped using primaries up to this token.
    obeyed: Option<Token>,
}

impl Permits {
    /// `changed` is notified when a report is due.
    pub fn new(changed: Arc<Notify>) -> Self {
        let known = Known { stopped: None, obeyed: None };
        let guidance = watch::Sender::new(Guidance::Stop { upto: None });
        Self(Arc::new(Shared { guidance, known: Mutex::new(known), changed }))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes to the instructions for the endpoint.
    pub fn guidance(&self) -> watch::Receiver<Guidance> {
        self.0.guidance.subscribe()
    }

    /// Records that the endpoint has permanently stopped using primaries up to this token.
    pub fn obeyed(&self, upto: Token) {
        let mut known = self.known();
        known.obeyed = known.obeyed.max(Some(upto));
        self.0.changed.notify_one();
    }

    /// State for the leader. Only the endpoint's confirmation counts, because other nodes grant permits too.
    pub fn view(&self) -> EndpointView {
        let known = self.known();
        let stopped =
            if Faults::here().has(Fault::EndpointNotWaitedFor) { known.stopped } else { known.obeyed };
        stopped.map_or(EndpointView::InUse, EndpointView::Stopped)
    }

    fn stop(&self, upto: Option<Token>) {
        let mut known = self.known();
        if known.stopped < upto {
            self.0.changed.notify_one();
        }
        known.stopped = known.stopped.max(upto);
        self.tell(Guidance::Stop { upto: known.stopped });
    }

    fn give(&self, server: SocketAddr, primary: &RedisPrimary, asked: BootTime) {
        let known = self.known();
        let (token, until) = (primary.token, asked + primary.permit);
        if known.stopped.is_some_and(|stopped| token <= stopped) {
            return;
        }
        self.tell(Guidance::Use { server, token, until });
    }

    fn tell(&self, guidance: Guidance) {
        self.0.guidance.send_if_modified(|known| {
            let is_new = *known != guidance;
            *known = guidance;
            is_new
        });
    }

    /// Renews permits while there is a primary, until cancelled. `me` is this node and its incarnation.
    pub async fn run<M: Machine, P: Peers>(
        self,
        me: (NodeId, Incarnation),
        raft: Consensus<M>,
        peers: P,
        stop: CancellationToken,
    ) {
        let (_, mut changes) = raft.subscribe();
        loop {
            let state = raft.state();
            let primary = state.redis.usable().cloned();
            let again =
                primary.as_ref().map_or_else(|| timing(&raft).lease, |primary| primary.permit / RENEWALS);
            let work = async {
                match &primary {
                    None => self.stop(state.redis.token()),
                    Some(primary) => self.ask(me, &raft, &peers, primary).await,
                }
                M::sleep(again).await;
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = differs(&raft, &mut changes, |now| now.redis == state.redis) => {}
                () = work => {}
            }
        }
    }

    async fn ask<M: Machine, P: Peers>(
        &self,
        (me, life): (NodeId, Incarnation),
        raft: &Consensus<M>,
        peers: &P,
        primary: &RedisPrimary,
    ) {
        let asked = M::boot_now();
        let Some(state) = confirmed(raft, peers, me, primary.permit).await else { return };
        let asked = if Faults::here().has(Fault::PermitFromReceipt) { M::boot_now() } else { asked };
        // Until this incarnation is committed, the leader may still rely on the previous incarnation's report
        // about the endpoint.
        let is_known = state.nodes.get(&me).is_some_and(|known| known.incarnation == life);
        if is_known
            && let Some(primary) = state.redis.usable()
            && let Some(server) = address(&state, primary.node)
        {
            self.give(server, primary, asked);
        }
    }
}

/// Grants a permit to the endpoint on the host of `node`. The quorum round starts with this call.
pub(crate) async fn grant<M: Machine, P: Peers>(
    raft: &Consensus<M>,
    peers: &P,
    me: NodeId,
    node: NodeId,
) -> Option<PermitGrant> {
    let timeout = raft.state().redis.usable()?.permit;
    let state = confirmed(raft, peers, me, timeout).await?;
    // An older node reports its endpoint as stopped when its own permits have expired.
    let is_allowed = state.format >= Format::MEETINGS && state.spec.as_ref()?.node(node)?.kind.serves();
    let primary = state.redis.usable().filter(|_| is_allowed)?;
    Some(PermitGrant {
        server: address(&state, primary.node)?,
        token: primary.token,
        duration: primary.permit,
    })
}

fn address(state: &State, node: NodeId) -> Option<SocketAddr> {
    Some(state.spec.as_ref()?.redis_server(node)?.address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use twinsite_consensus::TokioRuntime;
    use twinsite_model::{RedisLife, RedisMode, WallTime};

    type M = TokioRuntime;

    fn primary(epoch: u64, permit: Duration) -> RedisPrimary {
        RedisPrimary {
            node: NodeId(1),
            life: RedisLife(1),
            token: Token::new(1, epoch),
            since: WallTime(0),
            mode: RedisMode::Solo,
            permit,
        }
    }

    fn server() -> SocketAddr {
        ([10, 0, 0, 1], 6_380).into()
    }

    #[test]
    fn an_endpoint_has_stopped_only_when_it_says_so() {
        let permits = Permits::new(Arc::default());
        permits.give(server(), &primary(1, Duration::ZERO), M::boot_now());
        permits.stop(Some(Token::new(1, 1)));
        assert_eq!(permits.view(), EndpointView::InUse, "another node may have renewed the expired permit");
        permits.obeyed(Token::new(1, 1));
        assert_eq!(permits.view(), EndpointView::Stopped(Token::new(1, 1)));
    }

    /// A quorum round may complete after the primary was revoked.
    #[test]
    fn what_was_stopped_is_never_permitted_again() {
        let long = Duration::from_secs(600);
        let permits = Permits::new(Arc::default());
        permits.stop(Some(Token::new(1, 1)));
        permits.give(server(), &primary(1, long), M::boot_now());
        assert_eq!(*permits.guidance().borrow(), Guidance::Stop { upto: Some(Token::new(1, 1)) });
        permits.give(server(), &primary(2, long), M::boot_now());
        assert!(matches!(*permits.guidance().borrow(), Guidance::Use { .. }));
    }
}
