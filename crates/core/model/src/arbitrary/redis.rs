//! Arbitrary commands and states of the managed Redis, for property tests.

use super::values::{node, text, token, wall};
use crate::ids::{Epoch, Revision};
use crate::redis::{
    BarrierReplica, RedisBarrier, RedisCommand, RedisIncarnation, RedisLoss, RedisMode, RedisMove,
    RedisPrimary, RedisState, RedisSwitch, RedisSwitchKind, ReplicaStage,
};
use proptest::collection::{btree_map, vec_deque};
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::select;
use std::time::Duration;

fn mode() -> impl Strategy<Value = RedisMode> {
    select(vec![RedisMode::Paired, RedisMode::Solo])
}

fn loss() -> impl Strategy<Value = RedisLoss> {
    (any::<Option<u64>>(), any::<u64>()).prop_map(|(last, bytes)| RedisLoss {
        last: last.map(Duration::from_nanos),
        bytes,
    })
}

fn permit() -> impl Strategy<Value = Duration> {
    any::<u64>().prop_map(Duration::from_nanos)
}

fn redis_incarnation() -> impl Strategy<Value = RedisIncarnation> {
    any::<u64>().prop_map(RedisIncarnation)
}

fn version() -> impl Strategy<Value = Revision> {
    (0..3_u64).prop_map(Revision)
}

fn barrier() -> BoxedStrategy<RedisBarrier> {
    let stage = select(vec![
        ReplicaStage::Announced,
        ReplicaStage::CatchingUp,
        ReplicaStage::Candidate,
    ]);
    let replica = (redis_incarnation(), stage)
        .prop_map(|(incarnation, stage)| BarrierReplica { incarnation, stage });
    let members = (
        btree_map(node(), replica, 0..3),
        btree_map(node(), version(), 0..2),
    );

    (
        version(),
        version(),
        members,
        any::<u32>(),
        wall(),
        any::<bool>(),
    )
        .prop_map(
            |(version, period, (replicas, deputies), failed_joins, joins_from, has_all_writes)| {
                RedisBarrier {
                    version,
                    period,
                    replicas,
                    deputies,
                    failed_joins,
                    joins_from,
                    has_all_writes,
                }
            },
        )
        .boxed()
}

fn switch_kind() -> impl Strategy<Value = RedisSwitchKind> {
    prop_oneof![
        Just(RedisSwitchKind::Ordinary),
        Just(RedisSwitchKind::Takeover),
        Just(RedisSwitchKind::Discard),
    ]
}

pub(super) fn command() -> BoxedStrategy<RedisCommand> {
    prop_oneof![
        (of(token()), of(node()), switch_kind(), text()).prop_map(|(from, to, kind, why)| {
            RedisCommand::Begin {
                from,
                to,
                kind,
                why,
            }
        }),
        token().prop_map(|token| RedisCommand::Fence { token }),
        (
            of(token()),
            node(),
            redis_incarnation(),
            mode(),
            permit(),
            of(loss()),
            of(barrier())
        )
            .prop_map(|(after, node, incarnation, mode, permit, loss, barrier)| {
                RedisCommand::Appoint {
                    after,
                    node,
                    incarnation,
                    mode,
                    permit,
                    loss,
                    barrier,
                }
            }),
        (token(), of(version()), of(barrier())).prop_map(|(token, after, barrier)| {
            RedisCommand::SetBarrier {
                token,
                after,
                barrier,
            }
        }),
        (token(), mode()).prop_map(|(token, mode)| RedisCommand::SetMode { token, mode }),
    ]
    .boxed()
}

/// Any state of the managed Redis. The parts are independent, so they may contradict each other.
pub(super) fn state() -> impl Strategy<Value = RedisState> {
    let primary = (
        node(),
        redis_incarnation(),
        token(),
        wall(),
        mode(),
        permit(),
        of(barrier()),
    )
        .prop_map(
            |(node, incarnation, token, since, mode, permit, barrier)| RedisPrimary {
                node,
                incarnation,
                token,
                since,
                mode,
                permit,
                barrier,
            },
        );

    let switch = (
        of(node()),
        switch_kind(),
        text(),
        text(),
        wall(),
        any::<bool>(),
    )
        .prop_map(|(to, kind, why, by, since, fenced)| RedisSwitch {
            to,
            kind,
            why,
            by,
            since,
            fenced,
        });

    let change = (
        token(),
        of(node()),
        node(),
        (switch_kind(), text(), text()),
        (wall(), wall()),
        of(loss()),
    )
        .prop_map(
            |(token, from, to, (kind, why, by), (began, ended), loss)| RedisMove {
                token,
                from,
                to,
                kind,
                why,
                by,
                began,
                ended,
                loss,
            },
        );

    (
        any::<u64>(),
        of(primary),
        of(switch),
        vec_deque(change, 0..3),
    )
        .prop_map(|(epoch, primary, switch, moves)| RedisState {
            epoch: Epoch(epoch),
            primary,
            switch,
            moves,
        })
}
