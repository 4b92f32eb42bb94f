//! Samples of the kinds that no sentence repeats.

use super::{commands_of_format_16, state_with_redis};
use crate::{Command, Format, NodeId, RedisCommand, RedisSwitchKind, State};
use std::sync::Arc;

pub(crate) fn state() -> State {
    let mut state = state_with_redis();
    state.format = Format(20);
    Arc::make_mut(&mut state.history[0]).is_attempt = true;
    state.redis.switch.as_mut().unwrap().kind = RedisSwitchKind::Discard;
    state.redis.moves[0].kind = RedisSwitchKind::Takeover;
    state
}

pub(crate) fn commands() -> [(&'static str, Command); 3] {
    let mut earlier = commands_of_format_16().into_iter().map(|(_, it)| it);
    let mut attempt = earlier
        .find(|it| matches!(it, Command::BeginOperation { .. }))
        .unwrap();
    if let Command::BeginOperation { is_attempt, .. } = &mut attempt {
        *is_attempt = true;
    }

    let discard = Command::Redis(RedisCommand::Begin {
        from: None,
        to: Some(NodeId(3)),
        kind: RedisSwitchKind::Discard,
        why: "the host has burnt".to_owned(),
    });
    [
        ("begin-attempt", attempt),
        ("begin-redis-discard", discard),
        (
            "retire-lost-node",
            Command::RetireLostNode { node: NodeId(4) },
        ),
    ]
}
