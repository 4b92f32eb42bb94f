//! Selection of the managed Redis primary.

use super::{Cluster, Command, Event, NodeId, Refusal, Token, samples};
use crate::ids::{Epoch, Generation};
use crate::redis::{REDIS_MOVES_MAX, RedisCommand, RedisIncarnation, RedisLoss, RedisMode};
use std::sync::Arc;
use std::time::Duration;

fn managed() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.done(Command::ApplySpec {
        spec: samples::state_with_redis().spec.unwrap(),
    });
    cluster
}

fn appoint(after: Option<u64>, node: u64) -> Command {
    appoint_with(after, node, None)
}

fn appoint_with(after: Option<u64>, node: u64, loss: Option<RedisLoss>) -> Command {
    Command::Redis(RedisCommand::Appoint {
        after: after.map(|epoch| Token::new(1, epoch)),
        node: NodeId(node),
        incarnation: RedisIncarnation(node),
        mode: RedisMode::Solo,
        permit: Duration::from_millis(1_600),
        loss,
        barrier: None,
    })
}

fn begin(from: u64, to: Option<u64>) -> Command {
    let from = Some(Token::new(1, from));
    let to = to.map(NodeId);
    Command::Redis(RedisCommand::Begin {
        from,
        to,
        kind: crate::RedisSwitchKind::Ordinary,
        why: "asked".to_owned(),
    })
}

fn fence(epoch: u64) -> Command {
    Command::Redis(RedisCommand::Fence {
        token: Token::new(1, epoch),
    })
}

#[test]
fn a_late_proposal_restores_no_removed_candidate() {
    use crate::{BarrierReplica, RedisBarrier, ReplicaStage, Revision};
    let set = |after: Option<u64>, version, stage: Option<ReplicaStage>| {
        let incarnation = RedisIncarnation(3);
        let replica = stage.map(|stage| (NodeId(3), BarrierReplica { incarnation, stage }));
        Command::Redis(RedisCommand::SetBarrier {
            token: Token::new(1, 1),
            after: after.map(Revision),
            barrier: Some(RedisBarrier {
                version: Revision(version),
                replicas: replica.into_iter().collect(),
                ..RedisBarrier::default()
            }),
        })
    };
    let mut cluster = managed();
    cluster.done(appoint(None, 1));

    cluster.done(set(None, 10, Some(ReplicaStage::CatchingUp)));
    cluster.done(set(Some(10), 11, None));
    let late = set(Some(10), 12, Some(ReplicaStage::Candidate));
    cluster.refused(late, &Refusal::RedisSwitching);
    assert_eq!(cluster.state.redis.usable().unwrap().mode, RedisMode::Solo);
}

#[test]
fn no_new_primary_before_the_old_one_is_fenced() {
    let mut cluster = managed();
    cluster.done(appoint(None, 1));
    assert_eq!(cluster.state.redis.usable().unwrap().node, NodeId(1));
    cluster.refused(appoint(Some(1), 3), &Refusal::RedisInUse);
    cluster.refused(fence(1), &Refusal::RedisInUse);

    cluster.done(begin(1, Some(3)));
    assert_eq!(cluster.state.redis.usable(), None);
    cluster.refused(begin(1, None), &Refusal::RedisSwitching);
    cluster.refused(appoint(Some(1), 3), &Refusal::RedisInUse);
    let mode = RedisCommand::SetMode {
        token: Token::new(1, 1),
        mode: RedisMode::Paired,
    };
    cluster.refused(Command::Redis(mode), &Refusal::RedisSwitching);

    cluster.done(fence(1));
    cluster.unchanged(fence(1));
    let events = cluster.done(appoint(Some(1), 3));
    let token = Token::new(1, 2);
    let appointed = Event::RedisAppointed {
        node: NodeId(3),
        token,
        mode: RedisMode::Solo,
        loss: None,
    };
    assert_eq!(events, [appointed]);
    let moved = cluster.state.redis.moves.back().unwrap();
    assert_eq!(
        (moved.token, moved.from, moved.to),
        (token, Some(NodeId(1)), NodeId(3))
    );
}

#[test]
fn decisions_about_an_earlier_primary_are_refused() {
    let mut cluster = managed();
    cluster.done(appoint(None, 1));
    let current = Some(Token::new(1, 1));
    cluster.refused(
        appoint(None, 3),
        &Refusal::OwnerChanged {
            given: None,
            current,
        },
    );

    let given = Some(Token::new(1, 9));
    cluster.refused(begin(9, None), &Refusal::OwnerChanged { given, current });
    cluster.refused(begin(1, Some(2)), &Refusal::NoRedis(NodeId(2)));
    cluster.done(begin(1, None));
    cluster.done(fence(1));
    cluster.refused(appoint(Some(1), 2), &Refusal::NoRedis(NodeId(2)));
}

#[test]
fn a_forced_recovery_starts_a_primary_switch() {
    let mut cluster = managed();
    cluster.done(appoint(None, 1));
    cluster.done(Command::RaiseGeneration {
        generation: Generation(2),
        statement: String::new(),
    });
    assert_eq!(cluster.state.redis.usable(), None);
    cluster.done(fence(1));
    cluster.done(appoint(Some(1), 3));
    assert_eq!(cluster.state.redis.token(), Some(Token::new(2, 2)));
}

#[test]
fn the_primary_stays_in_the_specification_and_tokens_outlive_the_servers() {
    let mut cluster = managed();
    cluster.done(appoint(None, 1));
    let mut without = (*cluster.state.spec.clone().unwrap()).clone();
    without.redis.servers.remove(0);
    cluster.refused(
        Command::ApplySpec {
            spec: Arc::new(without),
        },
        &Refusal::RedisPrimaryMissing(NodeId(1)),
    );

    cluster.done(Command::ApplySpec {
        spec: Arc::new(samples::spec()),
    });
    assert_eq!(
        (
            cluster.state.redis.epoch,
            cluster.state.redis.primary.clone()
        ),
        (Epoch(1), None)
    );
}

#[test]
fn the_newest_moves_are_retained_with_their_loss() {
    let mut cluster = managed();
    cluster.done(appoint(None, 1));
    let loss = RedisLoss {
        last: Some(Duration::from_millis(9)),
        bytes: 7,
    };
    for epoch in 1..=REDIS_MOVES_MAX as u64 + 2 {
        cluster.done(begin(epoch, None));
        cluster.done(fence(epoch));
        cluster.done(appoint_with(Some(epoch), 1 + 2 * (epoch % 2), Some(loss)));
    }
    assert_eq!(cluster.state.redis.moves.len(), REDIS_MOVES_MAX);
    assert_eq!(cluster.state.redis.moves[0].loss, Some(loss));
}

/// A replacement machine joins with a new id and the old name.
#[test]
fn a_node_with_a_redis_server_can_be_replaced() {
    let mut cluster = managed();
    cluster.done(appoint(None, 1));
    let former = cluster
        .state
        .spec
        .as_ref()
        .unwrap()
        .node(NodeId(1))
        .unwrap()
        .clone();
    cluster.done(Command::RetireNode { node: NodeId(1) });

    let spec = cluster.state.spec.clone().unwrap();
    assert_eq!(
        (spec.redis.servers.len(), spec.redis_server(NodeId(1))),
        (2, None)
    );

    // The removed node's primary no longer blocks a specification.
    let mut other = crate::ClusterSpec::clone(&spec);
    other.policy.failovers_max += 1;
    cluster.done(Command::ApplySpec {
        spec: Arc::new(other),
    });

    let new = NodeId(90);
    cluster.done(Command::PutNode {
        node: crate::spec::NodeSpec { id: new, ..former },
    });
    assert!(cluster.state.spec.unwrap().redis_server(new).is_some());
}
