//! The managed Redis.

use super::fields::{WireEnum, read_nanos, read_token, required_token, write_nanos, write_token};
use super::wire::log_proposal::Command as Wire;
use super::{DecodeError, wire};
use crate::ids::{Epoch, NodeId, Revision};
use crate::redis::{
    BarrierReplica, RedisBarrier, RedisCommand, RedisIncarnation, RedisLoss, RedisMode, RedisMove,
    RedisPrimary, RedisState, RedisSwitch, RedisSwitchKind, ReplicaStage,
};
use crate::time::WallTime;

pub(super) fn write_command(command: &RedisCommand) -> Wire {
    match command {
        RedisCommand::Begin {
            from,
            to,
            kind,
            why,
        } => Wire::BeginRedisSwitch(wire::BeginRedisSwitch {
            from: from.map(write_token),
            to: to.map(|to| to.0),
            kind: write_kind(*kind),
            why: why.clone(),
        }),
        RedisCommand::Fence { token } => Wire::FenceRedis(wire::FenceRedis {
            token: Some(write_token(*token)),
        }),
        RedisCommand::Appoint {
            after,
            node,
            incarnation,
            mode,
            permit,
            loss,
            barrier,
        } => Wire::AppointRedis(wire::AppointRedis {
            after: after.map(write_token),
            node: node.0,
            life: incarnation.0,
            mode: mode.write(),
            permit_ns: write_nanos(*permit),
            loss: loss.map(write_loss),
            barrier: barrier.as_ref().map(write_barrier),
        }),
        RedisCommand::SetBarrier {
            token,
            after,
            barrier,
        } => Wire::SetRedisBarrier(wire::SetRedisBarrier {
            token: Some(write_token(*token)),
            after: after.map(|after| after.0),
            barrier: barrier.as_ref().map(write_barrier),
        }),
        RedisCommand::SetMode { token, mode } => Wire::SetRedisMode(wire::SetRedisMode {
            token: Some(write_token(*token)),
            mode: mode.write(),
        }),
    }
}

pub(super) fn read_begin(c: wire::BeginRedisSwitch) -> Result<RedisCommand, DecodeError> {
    Ok(RedisCommand::Begin {
        from: c.from.map(read_token),
        to: c.to.map(NodeId),
        kind: read_kind(c.kind)?,
        why: c.why,
    })
}

pub(super) fn read_fence(c: wire::FenceRedis) -> Result<RedisCommand, DecodeError> {
    Ok(RedisCommand::Fence {
        token: required_token(c.token)?,
    })
}

pub(super) fn read_appoint(c: wire::AppointRedis) -> Result<RedisCommand, DecodeError> {
    Ok(RedisCommand::Appoint {
        after: c.after.map(read_token),
        node: NodeId(c.node),
        incarnation: RedisIncarnation(c.life),
        mode: RedisMode::read_required(c.mode, "mode")?,
        permit: read_nanos(c.permit_ns),
        loss: c.loss.map(read_loss),
        barrier: c.barrier.map(read_barrier).transpose()?,
    })
}

pub(super) fn read_set_barrier(c: wire::SetRedisBarrier) -> Result<RedisCommand, DecodeError> {
    Ok(RedisCommand::SetBarrier {
        token: required_token(c.token)?,
        after: c.after.map(Revision),
        barrier: c.barrier.map(read_barrier).transpose()?,
    })
}

fn write_barrier(barrier: &RedisBarrier) -> wire::LogRedisBarrier {
    let replica = |(node, replica): (&NodeId, &BarrierReplica)| {
        let stage = match replica.stage {
            ReplicaStage::Announced => wire::LogReplicaStage::Unspecified,
            ReplicaStage::CatchingUp => wire::LogReplicaStage::CatchingUp,
            ReplicaStage::Candidate => wire::LogReplicaStage::Candidate,
        };
        wire::LogBarrierReplica {
            node: node.0,
            life: replica.incarnation.0,
            stage: stage.into(),
        }
    };
    let deputy = |(node, lease): (&NodeId, &Revision)| wire::LogBarrierDeputy {
        node: node.0,
        lease: lease.0,
    };

    wire::LogRedisBarrier {
        version: barrier.version.0,
        period: barrier.period.0,
        replicas: barrier.replicas.iter().map(replica).collect(),
        deputies: barrier.deputies.iter().map(deputy).collect(),
        failed_joins: barrier.failed_joins,
        joins_from_ms: barrier.joins_from.0,
        has_all_writes: barrier.has_all_writes,
    }
}

fn read_barrier(barrier: wire::LogRedisBarrier) -> Result<RedisBarrier, DecodeError> {
    let replica = |replica: wire::LogBarrierReplica| {
        let stage = match wire::LogReplicaStage::try_from(replica.stage) {
            Ok(wire::LogReplicaStage::Unspecified) => ReplicaStage::Announced,
            Ok(wire::LogReplicaStage::CatchingUp) => ReplicaStage::CatchingUp,
            Ok(wire::LogReplicaStage::Candidate) => ReplicaStage::Candidate,
            Err(_) => {
                return Err(DecodeError::newer(format!(
                    "ReplicaStage {}",
                    replica.stage
                )));
            }
        };
        let incarnation = RedisIncarnation(replica.life);
        Ok((NodeId(replica.node), BarrierReplica { incarnation, stage }))
    };
    let deputy = |deputy: wire::LogBarrierDeputy| (NodeId(deputy.node), Revision(deputy.lease));

    Ok(RedisBarrier {
        version: Revision(barrier.version),
        period: Revision(barrier.period),
        replicas: barrier
            .replicas
            .into_iter()
            .map(replica)
            .collect::<Result<_, _>>()?,
        deputies: barrier.deputies.into_iter().map(deputy).collect(),
        failed_joins: barrier.failed_joins,
        joins_from: WallTime(barrier.joins_from_ms),
        has_all_writes: barrier.has_all_writes,
    })
}

pub(super) fn read_mode(c: wire::SetRedisMode) -> Result<RedisCommand, DecodeError> {
    let mode = RedisMode::read_required(c.mode, "mode")?;
    Ok(RedisCommand::SetMode {
        token: required_token(c.token)?,
        mode,
    })
}

fn write_kind(kind: RedisSwitchKind) -> i32 {
    let kind = match kind {
        RedisSwitchKind::Ordinary => wire::LogRedisSwitchKind::Unspecified,
        RedisSwitchKind::Takeover => wire::LogRedisSwitchKind::Takeover,
        RedisSwitchKind::Discard => wire::LogRedisSwitchKind::Discard,
    };
    kind.into()
}

fn read_kind(number: i32) -> Result<RedisSwitchKind, DecodeError> {
    match wire::LogRedisSwitchKind::try_from(number) {
        Ok(wire::LogRedisSwitchKind::Unspecified) => Ok(RedisSwitchKind::Ordinary),
        Ok(wire::LogRedisSwitchKind::Takeover) => Ok(RedisSwitchKind::Takeover),
        Ok(wire::LogRedisSwitchKind::Discard) => Ok(RedisSwitchKind::Discard),
        Err(_) => Err(DecodeError::newer(format!("RedisSwitchKind {number}"))),
    }
}

fn write_loss(loss: RedisLoss) -> wire::LogRedisLoss {
    wire::LogRedisLoss {
        bytes: loss.bytes,
        last_ns: loss.last.map(write_nanos),
    }
}

fn read_loss(loss: wire::LogRedisLoss) -> RedisLoss {
    RedisLoss {
        last: loss.last_ns.map(read_nanos),
        bytes: loss.bytes,
    }
}

/// Returns `None` for the default state, as older formats require.
pub(super) fn write(state: &RedisState) -> Option<wire::SnapshotRedis> {
    if *state == RedisState::default() {
        return None;
    }

    Some(wire::SnapshotRedis {
        epoch: state.epoch.0,
        primary: state
            .primary
            .as_ref()
            .map(|primary| wire::SnapshotRedisPrimary {
                node: primary.node.0,
                life: primary.incarnation.0,
                token: Some(write_token(primary.token)),
                since_ms: primary.since.0,
                mode: primary.mode.write(),
                permit_ns: write_nanos(primary.permit),
                barrier: primary.barrier.as_ref().map(write_barrier),
            }),
        switch: state
            .switch
            .as_ref()
            .map(|switch| wire::SnapshotRedisSwitch {
                to: switch.to.map(|to| to.0),
                kind: write_kind(switch.kind),
                why: switch.why.clone(),
                by: switch.by.clone(),
                since_ms: switch.since.0,
                fenced: switch.fenced,
            }),
        moves: state.moves.iter().map(write_move).collect(),
    })
}

pub(super) fn read(state: wire::SnapshotRedis) -> Result<RedisState, DecodeError> {
    let primary = |primary: wire::SnapshotRedisPrimary| {
        Ok::<_, DecodeError>(RedisPrimary {
            node: NodeId(primary.node),
            incarnation: RedisIncarnation(primary.life),
            token: required_token(primary.token)?,
            since: WallTime(primary.since_ms),
            mode: RedisMode::read_required(primary.mode, "mode")?,
            permit: read_nanos(primary.permit_ns),
            barrier: primary.barrier.map(read_barrier).transpose()?,
        })
    };

    let switch = |switch: wire::SnapshotRedisSwitch| {
        Ok::<_, DecodeError>(RedisSwitch {
            to: switch.to.map(NodeId),
            kind: read_kind(switch.kind)?,
            why: switch.why,
            by: switch.by,
            since: WallTime(switch.since_ms),
            fenced: switch.fenced,
        })
    };

    Ok(RedisState {
        epoch: Epoch(state.epoch),
        primary: state.primary.map(primary).transpose()?,
        switch: state.switch.map(switch).transpose()?,
        moves: state
            .moves
            .into_iter()
            .map(read_move)
            .collect::<Result<_, _>>()?,
    })
}

fn write_move(change: &RedisMove) -> wire::SnapshotRedisMove {
    wire::SnapshotRedisMove {
        token: Some(write_token(change.token)),
        from: change.from.map(|from| from.0),
        to: change.to.0,
        kind: write_kind(change.kind),
        why: change.why.clone(),
        by: change.by.clone(),
        began_ms: change.began.0,
        ended_ms: change.ended.0,
        loss: change.loss.map(write_loss),
    }
}

fn read_move(change: wire::SnapshotRedisMove) -> Result<RedisMove, DecodeError> {
    Ok(RedisMove {
        token: required_token(change.token)?,
        from: change.from.map(NodeId),
        to: NodeId(change.to),
        kind: read_kind(change.kind)?,
        why: change.why,
        by: change.by,
        began: WallTime(change.began_ms),
        ended: WallTime(change.ended_ms),
        loss: change.loss.map(read_loss),
    })
}
