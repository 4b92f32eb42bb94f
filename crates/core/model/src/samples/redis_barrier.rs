//! Samples of synchronous replication.

use super::{spec_with_redis, state_with_redis};
use crate::{
    BarrierReplica, Command, Format, NodeId, RedisBarrier, RedisCommand, RedisIncarnation,
    RedisMode, ReplicaStage, Revision, State, Token, WallTime,
};
use std::time::Duration;

fn barrier() -> RedisBarrier {
    let replica = |node: u64, stage| {
        let incarnation = RedisIncarnation(70 + node);
        (NodeId(node), BarrierReplica { incarnation, stage })
    };
    let replicas = [
        replica(2, ReplicaStage::Announced),
        replica(3, ReplicaStage::Candidate),
        replica(4, ReplicaStage::CatchingUp),
    ];

    RedisBarrier {
        version: Revision(41),
        period: Revision(37),
        replicas: replicas.into(),
        deputies: [(NodeId(1), Revision(39))].into(),
        failed_joins: 2,
        joins_from: WallTime(1_800_000_004_000),
        has_all_writes: true,
    }
}

pub(crate) fn state() -> State {
    let mut state = state_with_redis();
    state.format = Format(20);
    state.redis.primary.as_mut().unwrap().barrier = Some(barrier());
    state
}

pub(crate) fn commands() -> [(&'static str, Command); 3] {
    let mut spec = spec_with_redis();
    spec.redis.asynchronous = true;

    let set = RedisCommand::SetBarrier {
        token: Token::new(2, 4),
        after: Some(Revision(40)),
        barrier: Some(barrier()),
    };
    let appoint = RedisCommand::Appoint {
        after: None,
        node: NodeId(1),
        incarnation: RedisIncarnation(77),
        mode: RedisMode::Solo,
        permit: Duration::from_millis(1_600),
        loss: None,
        barrier: Some(barrier()),
    };
    [
        ("set-redis-barrier", Command::Redis(set)),
        ("appoint-redis-with-barrier", Command::Redis(appoint)),
        (
            "apply-spec-with-asynchronous-redis",
            Command::ApplySpec { spec: spec.into() },
        ),
    ]
}
