//! Makes the server beside this node what it should be, and says what it is.

use crate::machine::Machine;
use crate::quorum::differs;
use crate::timing::timing;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use twinsite_consensus::Consensus;
use twinsite_controller::{RedisPart, RedisServerView};
use twinsite_model::{BootTime, Fault, Faults, NodeId, RedisMode, State};

/// How long the server may take to answer. One that hangs is as good as none.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// Bounds of the time between two inspections.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_millis(250);

/// A server, as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    /// What the leader is told.
    pub server: RedisServerView,
    /// Whom it follows or tries to.
    pub follows: Option<SocketAddr>,
    /// Whether it takes writes only with a replica.
    pub paired: bool,
}

/// What a server is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Be the primary.
    Lead {
        /// And take writes only with a replica.
        paired: bool,
    },
    /// Be a replica of this server.
    Follow(SocketAddr),
    /// Make this replica primary, without losing anything, and follow it.
    HandOver(SocketAddr),
}

/// The way to a server beside this node.
pub trait RedisControl: Send + Sync + 'static {
    /// Looks at it. None: it does not answer, or has not all its data.
    fn look(&self, at: SocketAddr) -> impl Future<Output = Option<Seen>> + Send;

    /// Has it do something. Whether it did is seen.
    fn order(&self, at: SocketAddr, order: Order) -> impl Future<Output = ()> + Send;
}

/// What is known of the server beside this node, and since when. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ServerBeside(Arc<Mutex<Option<(BootTime, RedisServerView)>>>);

impl ServerBeside {
    /// What it was when it was last looked at.
    pub fn now<M: Machine>(&self) -> Option<RedisServerView> {
        let (looked, server) = (*self.0.lock().unwrap_or_else(PoisonError::into_inner))?;
        Some(RedisServerView { age: M::boot_now().since(looked), ..server })
    }

    /// Whether the leader should hear of it at once. `looked`: when the question began.
    fn note(&self, looked: BootTime, seen: Option<RedisServerView>) -> bool {
        let known = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let kind = |server: RedisServerView| (server.life, server.part);
        let before = std::mem::replace(known, seen.map(|seen| (looked, seen)));
        before.map(|(_, before)| kind(before)) != seen.map(kind)
    }
}

/// Keeps the server.
pub struct ServerKeeper<M: Machine, C: RedisControl> {
    /// This node.
    pub me: NodeId,
    /// The consensus.
    pub raft: Consensus<M>,
    /// The way to the server.
    pub control: C,
    /// Where it is put down what was seen.
    pub beside: ServerBeside,
    /// Told when there is something new to report.
    pub changed: Arc<Notify>,
}

impl<M: Machine, C: RedisControl> ServerKeeper<M, C> {
    /// Keeps it until cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let (_, mut changes) = self.raft.subscribe();
        loop {
            let state = self.raft.state();
            let at =
                state.spec.as_ref().and_then(|spec| spec.redis_server(self.me)).map(|server| server.address);
            if let Some(at) = at {
                self.tend(&state, at).await;
            } else {
                self.beside.note(M::boot_now(), None);
            }
            // Commands wait until the leader has seen both new roles.
            let is_swapping =
                state.redis.switch.as_ref().is_some_and(|switch| switch.fenced && switch.to.is_some());
            let again = if is_swapping {
                INTERVAL_MIN
            } else {
                (timing(&self.raft).renew * 2).clamp(INTERVAL_MIN, INTERVAL_MAX)
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = differs(&self.raft, &mut changes, |now| now.redis == state.redis) => {}
                () = M::sleep(again) => {}
            }
        }
    }

    async fn tend(&self, state: &State, at: SocketAddr) {
        let seen = self.look(at).await;
        let Some(order) = seen.and_then(|seen| wanted(state, self.me, &seen)) else { return };
        tracing::info!(?order, "the Redis beside this node is told");
        if M::timeout(2 * ANSWER_WITHIN, self.control.order(at, order)).await.is_err() {
            return; // looked at again soon
        }
        self.look(at).await;
    }

    async fn look(&self, at: SocketAddr) -> Option<Seen> {
        let looked = M::boot_now();
        let seen = M::timeout(ANSWER_WITHIN, self.control.look(at)).await.ok().flatten();
        if self.beside.note(looked, seen.map(|seen| seen.server)) {
            tracing::info!(?seen, "the Redis beside this node");
            self.changed.notify_one();
        }
        seen
    }
}

/// What a server is to do, if it is not as it should be.
fn wanted(state: &State, me: NodeId, seen: &Seen) -> Option<Order> {
    let spec = state.spec.as_ref()?;
    let address = |node| spec.redis_server(node).map(|server| server.address);
    let last = state.redis.primary.as_ref()?;
    let leads = matches!(seen.server.part, RedisPart::Primary { .. });
    let ignores_life = Faults::here().has(Fault::RedisLifeIgnored);
    let is_last = last.node == me && (last.life == seen.server.life || ignores_life);
    if let Some(switch) = &state.redis.switch {
        // While it is open which is next, all stay as they are: the last one's replicas still get what it has.
        let to = switch.to.filter(|to| switch.fenced && *to != me && is_last && leads)?;
        return address(to).map(Order::HandOver);
    }
    if is_last {
        let paired = last.mode == RedisMode::Paired;
        return (!leads || seen.paired != paired).then_some(Order::Lead { paired });
    }
    if last.node == me {
        return None; // it was started anew: the leader decides what comes of it
    }
    let primary = address(last.node)?;
    (leads || seen.follows != Some(primary)).then_some(Order::Follow(primary))
}

#[cfg(test)]
mod tests {
    use super::*;
    use twinsite_model::spec::RedisServerSpec;
    use twinsite_model::{RedisLife, RedisPrimary, RedisSwitch, Token, WallTime};

    fn at(node: u8) -> SocketAddr {
        ([10, 0, 0, node], 6_380).into()
    }

    /// Beside nodes 1 and 3; the first is primary.
    fn state(mode: RedisMode) -> State {
        let text = include_str!("../../../../deploy/example/cluster.toml");
        let mut spec = twinsite_model::spec::from_toml(text).unwrap();
        let server =
            |index: usize, node| RedisServerSpec { node: spec.nodes[index].name.clone(), address: at(node) };
        spec.redis.servers = vec![server(0, 1), server(2, 3)];
        let mut state = State { spec: Some(Arc::new(spec)), ..State::default() };
        state.redis.primary = Some(RedisPrimary {
            node: NodeId(1),
            life: RedisLife(1),
            token: Token::new(1, 1),
            since: WallTime(0),
            mode,
            permit: ANSWER_WITHIN,
        });
        state
    }

    fn seen(life: u64, part: RedisPart, follows: Option<SocketAddr>) -> Seen {
        Seen {
            server: RedisServerView {
                life: RedisLife(life),
                part,
                offset: 0,
                keys: 0,
                age: Duration::ZERO,
                silence: None,
            },
            follows,
            paired: false,
        }
    }

    const LEADS: RedisPart = RedisPart::Primary { replicas: 0 };
    const FOLLOWS: RedisPart = RedisPart::Replica { linked: true };

    #[test]
    fn each_server_plays_its_part() {
        let state = state(RedisMode::Solo);
        let wanted = |me, seen: &Seen| wanted(&state, NodeId(me), seen);
        assert_eq!(wanted(1, &seen(1, FOLLOWS, None)), Some(Order::Lead { paired: false }));
        assert_eq!(wanted(1, &seen(1, LEADS, None)), None);
        assert_eq!(wanted(3, &seen(3, LEADS, None)), Some(Order::Follow(at(1))));
        assert_eq!(wanted(3, &seen(3, FOLLOWS, Some(at(9)))), Some(Order::Follow(at(1))));
        assert_eq!(wanted(3, &seen(3, FOLLOWS, Some(at(1)))), None);
        assert_eq!(wanted(1, &seen(2, FOLLOWS, None)), None, "another life has other data");
    }

    #[test]
    fn only_a_planned_change_moves_a_server_before_the_next_is_named() {
        let mut state = state(RedisMode::Solo);
        let mut switch = RedisSwitch {
            to: Some(NodeId(3)),
            why: String::new(),
            by: String::new(),
            since: WallTime(0),
            fenced: false,
        };
        state.redis.switch = Some(switch.clone());
        assert_eq!(wanted(&state, NodeId(1), &seen(1, LEADS, None)), None, "somebody may still write");
        switch.fenced = true;
        state.redis.switch = Some(switch.clone());
        assert_eq!(wanted(&state, NodeId(1), &seen(1, LEADS, None)), Some(Order::HandOver(at(3))));
        assert_eq!(wanted(&state, NodeId(1), &seen(1, FOLLOWS, Some(at(3)))), None, "it has");
        assert_eq!(wanted(&state, NodeId(3), &seen(3, LEADS, None)), None);
        switch.to = None;
        state.redis.switch = Some(switch);
        assert_eq!(wanted(&state, NodeId(1), &seen(1, LEADS, None)), None);
    }
}
