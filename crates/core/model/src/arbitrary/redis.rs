//! Arbitrary commands and states of the managed Redis, for property tests.

use super::values::{node, text, token, wall};
use crate::ids::Epoch;
use crate::redis::{
    RedisCommand, RedisIncarnation, RedisLoss, RedisMode, RedisMove, RedisPrimary, RedisState,
    RedisSwitch, RedisSwitchKind,
};
use proptest::collection::vec_deque;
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
            of(loss())
        )
            .prop_map(|(after, node, incarnation, mode, permit, loss)| {
                RedisCommand::Appoint {
                    after,
                    node,
                    incarnation,
                    mode,
                    permit,
                    loss,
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
    )
        .prop_map(
            |(node, incarnation, token, since, mode, permit)| RedisPrimary {
                node,
                incarnation,
                token,
                since,
                mode,
                permit,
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
