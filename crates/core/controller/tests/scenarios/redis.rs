//! The managed Redis: two primaries are never in use together, and the server with the most data
//! takes over.

mod barrier;
mod busy;
mod copies;
mod impaired;

use crate::cluster::{Cluster, GRA_1, GRA_2, SBG_1, SBG_2, move_request};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use twinsite_controller::report::{
    BarrierView, RedisAccess, RedisAccessFailure, RedisCondition, RedisProgress,
};
use twinsite_controller::{
    Alarm, EndpointView, Input, NoMoveReason, Notice, OperatorAction, OperatorAnswer, RedisRole,
    RedisServerView, RedisView,
};
use twinsite_model::spec::{Failback, HumanDuration, RedisServerSpec};
use twinsite_model::{
    Command, MoveKind, MoveTarget, NodeId, PrimaryToken, RedisCommand, RedisIncarnation, RedisMode,
    State,
};

/// Fake Redis servers, as their nodes manage and observe them.
#[derive(Debug, Default)]
pub(crate) struct Servers {
    known: BTreeMap<NodeId, RedisServerView>,
    /// Servers whose process has exited.
    dead: BTreeSet<NodeId>,
    /// Servers that keep their node waiting, which then reports its last observation.
    busy: BTreeSet<NodeId>,
    /// Age of the newest write that a linked replica has.
    behind: Duration,
    /// Whether replication is broken.
    unlinked: bool,
    /// Servers that cannot write to their disk.
    full_disks: BTreeSet<NodeId>,
    /// Hosts, each with the node of a server that it does not reach.
    unreached: BTreeSet<(NodeId, NodeId)>,
    /// Hosts whose endpoint does not reach an external server.
    without_external: BTreeSet<NodeId>,
    /// Whether endpoints have no commands, and so do not notice a broken path.
    idle_endpoints: bool,
    /// Time of the last report of each server that was a linked replica.
    linked_at: BTreeMap<NodeId, Duration>,
    /// Nodes whose endpoint does not confirm a stop.
    deaf: BTreeSet<NodeId>,
    /// Nodes that know of no endpoint.
    without_endpoint: BTreeSet<NodeId>,
    /// Nodes with a stale state, which leave their server's role unchanged.
    outdated: BTreeSet<NodeId>,
    /// Whether the endpoints can hold back replies.
    is_synchronous: bool,
    /// Hosts whose endpoint cannot, although the others can.
    old_endpoints: BTreeSet<NodeId>,
    /// Hosts, each with a candidate that keeps its writes waiting.
    stalls: BTreeSet<(NodeId, NodeId)>,
}

impl Servers {
    fn is_primary(&self, node: NodeId) -> bool {
        !self.dead.contains(&node)
            && self
                .known
                .get(&node)
                .is_some_and(|server| matches!(server.part, RedisRole::Primary { .. }))
    }

    /// Returns a node's observations. Its faults have always lasted a minute.
    pub(crate) fn as_seen(&mut self, node: NodeId, state: &State, now: Duration) -> RedisView {
        let lasted = Duration::from_secs(60);
        let mut seen = self.reconcile(node, state);
        if let Some(server) = &mut seen.server {
            if self.busy.contains(&node) {
                server.age = Duration::from_secs(1);
            }
            server.condition.disk_failing = self.full_disks.contains(&node).then_some(lasted);
            if server.part == (RedisRole::Replica { linked: true }) {
                self.linked_at.insert(node, now);
            }
            if let (Some(progress), Some(at)) =
                (&mut server.condition.progress, self.linked_at.get(&node))
            {
                progress.behind += now.saturating_sub(*at);
            }
        }

        let reaches = |server: NodeId| {
            !self.unreached.contains(&(node, server)) && !self.busy.contains(&server)
        };
        let failed = RedisAccess::Failed {
            cause: RedisAccessFailure::Connection,
            lasted,
        };
        let access = |server: &NodeId| {
            (
                *server,
                if reaches(*server) {
                    RedisAccess::Reached
                } else {
                    failed
                },
            )
        };

        seen.access = self.known.keys().map(access).collect();
        seen.endpoint_waits = !self.idle_endpoints
            && state
                .redis
                .usable()
                .is_some_and(|primary| !reaches(primary.node));
        seen.endpoint_waits |= self.without_external.contains(&node);

        seen.ignores_barrier = self.old_endpoints.contains(&node);
        seen.supports_barrier = self.is_synchronous && !seen.ignores_barrier;
        let primary = state.redis.primary.as_ref();
        seen.barrier = primary.and_then(|it| it.barrier.as_ref()).map(|barrier| {
            let candidates = barrier.candidates().map(|(replica, _)| replica);
            BarrierView {
                version: barrier.version,
                stalled: candidates
                    .filter(|it| self.stalls.contains(&(node, *it)))
                    .collect(),
                has_caught_up: true,
                word: None,
            }
        });
        seen
    }

    /// Reconciles the role of a node's server, and returns the state of server and endpoint.
    fn reconcile(&mut self, node: NodeId, state: &State) -> RedisView {
        let redis = &state.redis;
        let stopped = redis.switch.is_some() && !self.deaf.contains(&node);
        let endpoint = match redis.token() {
            _ if self.without_endpoint.contains(&node) => EndpointView::None,
            Some(token) if stopped => EndpointView::Stopped(token),
            _ => EndpointView::InUse,
        };
        let hands_over = redis
            .switch
            .as_ref()
            .filter(|switch| switch.fenced)
            .and_then(|switch| switch.to);

        let hands_over = if self.unlinked || !self.busy.is_empty() {
            None
        } else {
            hands_over
        };
        let leads = hands_over.filter(|to| self.is_primary(*to) && !self.outdated.contains(to));
        let leads = leads.or(redis.primary.as_ref().map(|primary| primary.node));
        let followed = leads.filter(|node| self.is_primary(*node) && !self.unlinked);
        let replicas = self
            .known
            .keys()
            .filter(|other| **other != node && !self.dead.contains(other))
            .count();
        let replicas = if self.unlinked {
            0
        } else {
            u32::try_from(replicas).unwrap()
        };

        let server = match self.known.get_mut(&node) {
            Some(server) if !self.dead.contains(&node) => server,
            _ => {
                return RedisView {
                    endpoint,
                    server: None,
                    ..RedisView::default()
                };
            }
        };

        if self.outdated.contains(&node) || self.busy.contains(&node) {
            return RedisView {
                endpoint,
                server: Some(*server),
                ..RedisView::default()
            };
        }

        let is_wanted = match hands_over {
            Some(to) => to == node,
            None => redis
                .primary
                .as_ref()
                .is_some_and(|last| (last.node, last.incarnation) == (node, server.incarnation)),
        };

        if is_wanted {
            server.part = RedisRole::Primary { replicas };
            server.offset = 1_000;
        } else if followed.is_some_and(|followed| followed != node) {
            server.part = RedisRole::Replica { linked: true };
            server.silence = Some(Duration::from_secs(1));
            server.offset = 1_000;
            server.condition.progress = redis.token().map(|token| RedisProgress {
                token,
                behind: self.behind,
            });
            server.keys = 10;
        } else if let RedisRole::Replica { linked } = &mut server.part {
            *linked = false;
        }

        RedisView {
            endpoint,
            server: Some(*server),
            ..RedisView::default()
        }
    }

    /// Restarts a server with this many keys on its disk.
    fn restart(&mut self, node: NodeId, keys: u64) {
        let server = self.known.get_mut(&node).unwrap();
        let incarnation = RedisIncarnation(server.incarnation.0 + 1);
        *server = started_server(incarnation, keys);
        self.dead.remove(&node);
    }
}

/// Returns the view of a server that has just started.
fn started_server(incarnation: RedisIncarnation, keys: u64) -> RedisServerView {
    let part = RedisRole::Replica { linked: false };
    RedisServerView {
        incarnation,
        part,
        offset: 0,
        keys,
        age: Duration::ZERO,
        silence: None,
        condition: RedisCondition::default(),
    }
}

/// Returns a cluster whose servers have just started.
fn starting() -> Cluster {
    let mut cluster = Cluster::unplaced(|spec| {
        let server = |node: usize| RedisServerSpec {
            node: spec.nodes[node].name.clone(),
            address: ([10, 0, 0, node as u8], 6_380).into(),
        };
        spec.redis.servers = vec![server(0), server(2)];
    });
    for (node, keys) in [(GRA_1, 10), (SBG_1, 3)] {
        cluster
            .redis
            .known
            .insert(node, started_server(RedisIncarnation(node.0 * 100), keys));
    }
    cluster
}

pub(crate) fn managed() -> Cluster {
    let mut cluster = starting();
    cluster.run_until("a pair", |cluster| {
        cluster.is_settled()
            && mode(cluster) == Some(RedisMode::Paired)
            && primary(cluster).is_some()
    });
    cluster
}

/// Returns the usable primary and its token.
fn primary(cluster: &Cluster) -> Option<(NodeId, PrimaryToken)> {
    cluster
        .core
        .state
        .redis
        .usable()
        .map(|primary| (primary.node, primary.token))
}

fn mode(cluster: &Cluster) -> Option<RedisMode> {
    cluster
        .core
        .state
        .redis
        .usable()
        .map(|primary| primary.mode)
}

fn permit(cluster: &Cluster) -> Duration {
    cluster.core.state.redis.primary.as_ref().unwrap().permit
}

#[test]
fn the_server_with_the_data_is_the_first_primary() {
    let cluster = managed();
    assert_eq!(primary(&cluster), Some((GRA_1, PrimaryToken::new(1, 1))));
    assert_eq!(cluster.core.state.redis.moves.len(), 0);
}

#[test]
fn a_replica_replaces_a_dead_server_before_permits_expire() {
    let mut cluster = managed();
    cluster.redis.behind = Duration::from_secs(70);
    cluster.run(Duration::from_secs(1));
    let began = cluster.now;
    cluster.redis.dead.insert(GRA_1);
    cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    assert!(
        cluster.since(began) < permit(&cluster),
        "{:?}",
        cluster.since(began)
    );

    let moved = cluster.core.state.redis.moves.back().unwrap();
    assert_eq!(moved.from, Some(GRA_1));
    assert!(
        moved.loss.unwrap().last.unwrap() > cluster.redis.behind,
        "{moved:?}"
    );
    assert_eq!(mode(&cluster), Some(RedisMode::Solo));
}

#[test]
fn the_permit_of_a_silent_endpoint_is_waited_out() {
    for silent in [true, false] {
        let mut cluster = managed();
        let began = cluster.now;
        if silent {
            cluster.silent.insert(GRA_1);
        } else {
            cluster.redis.dead.insert(GRA_1);
            cluster.redis.deaf.insert(GRA_1);
        }

        cluster.run_until("another one", |cluster| {
            primary(cluster).is_some_and(|(node, _)| node == SBG_1)
        });
        assert!(
            cluster.since(began) > permit(&cluster),
            "{:?}",
            cluster.since(began)
        );
    }
}

#[test]
fn a_briefly_silent_primary_continues_under_a_new_token() {
    let mut cluster = managed();
    cluster.silent.insert(GRA_1);
    cluster.run_until("doubt", |cluster| primary(cluster).is_none());
    cluster.silent.clear();
    cluster.run_until("an end of it", |cluster| primary(cluster).is_some());
    assert_eq!(primary(&cluster), Some((GRA_1, PrimaryToken::new(1, 2))));
    assert_eq!(cluster.core.state.redis.moves.back().unwrap().loss, None);
}

/// An empty primary would empty its replicas.
#[test]
fn a_restarted_server_loses_its_primary_role() {
    let mut cluster = managed();
    cluster.redis.restart(GRA_1, 0);
    cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });

    // A restarted server continues with the data on its disk if it is the only one.
    cluster.redis.dead.insert(GRA_1);
    cluster.run(Duration::from_secs(1));
    cluster.redis.restart(SBG_1, 10);
    cluster.run_until("its return", |cluster| {
        primary(cluster).is_some_and(|(_, token)| token.epoch.0 == 3)
    });
    assert_eq!(primary(&cluster).unwrap().0, SBG_1);
}

/// A replica that has not followed for an hour has the logins of an hour ago.
#[test]
fn a_solo_primarys_disk_is_preferred_to_stale_replicas() {
    let mut cluster = managed();
    cluster.redis.dead.insert(SBG_1);
    cluster.run_until("loneliness", |cluster| {
        mode(cluster) == Some(RedisMode::Solo)
    });
    cluster.redis.dead.insert(GRA_1);
    cluster.redis.dead.remove(&SBG_1);
    cluster.run(Duration::from_secs(1));
    assert_eq!(primary(&cluster), None, "it may come back");
    cluster.redis.restart(GRA_1, 10);
    cluster.run_until("its return", |cluster| primary(cluster).is_some());
    assert_eq!(primary(&cluster).unwrap().0, GRA_1);

    // The replica was in step a few seconds ago.
    cluster.redis.dead.extend([GRA_1, SBG_1]);
    cluster.run(Duration::from_secs(1));
    cluster.redis.dead.remove(&SBG_1);
    cluster.run_until("the other one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
}

#[test]
fn a_redis_outage_prevents_a_switchover_and_no_failover() {
    let mut cluster = managed();
    cluster.redis.dead.extend([GRA_1, SBG_1]);
    cluster.run(Duration::from_secs(7));
    let request =
        |overrides| move_request(MoveKind::Switchover, MoveTarget::Node(SBG_1), overrides);
    let refusal = cluster
        .request(OperatorAction::Move(request(&[])))
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("would be thrown out"), "{refusal}");

    let plan = cluster.plan(&request(&[twinsite_model::SafetyRule::TargetReachesStore]));
    assert_eq!(plan.refusal, None);
    assert!(
        plan.rules
            .iter()
            .any(|rule| rule.overridden && rule.detail.contains("every participant"))
    );

    cluster.silent.insert(GRA_1);
    cluster.run_until("a failover", |cluster| {
        cluster.owner_node().is_some_and(|node| node != GRA_1)
    });
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn an_outage_of_an_external_redis_postpones_a_failback() {
    let minute = Duration::from_mins(1);
    for (serve_stale, owner_in_outage) in [(None, SBG_1), (Some(HumanDuration(minute)), GRA_1)] {
        let mut cluster = Cluster::new(|spec| {
            spec.floating_ips[0].failback = Failback::After(HumanDuration(minute));
            spec.redis.url = Some("redis://10.3.0.9:6379".to_owned());
            spec.redis.serve_stale = serve_stale;
        });
        cluster.silent.extend([GRA_1, GRA_2]);
        cluster.run_until("a failover", |cluster| {
            cluster.owner_node() == Some(SBG_1) && cluster.is_settled()
        });
        cluster.silent.clear();
        cluster.redis.without_external.insert(SBG_1);
        cluster.run(3 * minute);
        assert_eq!(cluster.owner_node(), Some(owner_in_outage));

        cluster.redis.without_external.clear();
        cluster.run(minute);
        assert_eq!(cluster.owner_node(), Some(GRA_1));
    }
}

#[test]
fn an_endpoint_without_its_external_redis_is_an_alarm_and_moves_nothing() {
    let mut cluster = Cluster::new(|spec| {
        spec.redis.url = Some("redis://10.3.0.9:6379".to_owned());
    });
    let is_about_standby = |notice: &Notice| matches!(notice, Notice::AlarmRaised(Alarm::NodeDegraded { node: SBG_1, why, .. }) if why.contains("reaches no primary"));
    let outage = Notice::AlarmRaised(Alarm::RedisMissing);

    cluster.redis.without_external.insert(SBG_1);
    cluster.run_until("a warning", |cluster| {
        cluster.notices.iter().any(is_about_standby)
    });
    assert!(!cluster.notices.contains(&outage));

    cluster.redis.without_external.insert(GRA_1);
    cluster.run_until("an outage", |cluster| cluster.notices.contains(&outage));
    assert_eq!(cluster.owner_node(), Some(GRA_1));

    cluster.redis.without_external.clear();
    let end = Notice::AlarmCleared(Alarm::RedisMissing);
    cluster.run_until("its end", |cluster| cluster.notices.contains(&end));
}

#[test]
fn the_primary_follows_the_floating_ip_without_loss() {
    let mut cluster = managed();
    cluster
        .request(OperatorAction::Move(move_request(
            MoveKind::Switchover,
            MoveTarget::Node(SBG_1),
            &[],
        )))
        .unwrap();

    cluster.run_until("the move", |cluster| {
        cluster.is_settled() && cluster.owner_node() == Some(SBG_1)
    });
    cluster.run_until("the sessions", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    assert_eq!(cluster.core.state.redis.moves.back().unwrap().loss, None);
    cluster.run_until("a pair", |cluster| mode(cluster) == Some(RedisMode::Paired));
}

/// A node that was partitioned keeps its server as primary until it learns that there has been
/// another one.
#[test]
fn a_stale_primary_is_not_mistaken_for_a_handover() {
    let mut cluster = managed();
    cluster.silent.insert(GRA_1);
    cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    cluster.silent.clear();
    cluster.redis.outdated.insert(GRA_1);

    let from = cluster.core.state.redis.token();
    let why = "asked by anna".to_owned();
    cluster.commit(Command::Redis(RedisCommand::Begin {
        from,
        to: Some(GRA_1),
        kind: twinsite_model::RedisSwitchKind::Ordinary,
        why,
    }));
    cluster.run_until("the end of it", |cluster| primary(cluster).is_some());
    assert_eq!(
        primary(&cluster).unwrap().0,
        SBG_1,
        "it has what was written meanwhile"
    );
}

#[test]
fn a_failed_switch_returns_to_the_old_primary() {
    let mut cluster = managed();
    cluster
        .request(OperatorAction::SwitchRedis {
            to: SBG_1,
            why: "asked by anna".to_owned(),
        })
        .unwrap();
    cluster.redis.dead.insert(SBG_1);
    cluster.run_until("the return", |cluster| primary(cluster).is_some());
    assert_eq!(primary(&cluster), Some((GRA_1, PrimaryToken::new(1, 2))));
}

/// Returns a cluster whose leader changed after the fence of a planned switch to `SBG_1`.
fn elected_during_a_switch() -> Cluster {
    let mut cluster = managed();
    cluster
        .request(OperatorAction::SwitchRedis {
            to: SBG_1,
            why: "asked by anna".to_owned(),
        })
        .unwrap();
    while !cluster.core.state.redis.switch.as_ref().unwrap().fenced {
        for node in [GRA_1, SBG_1, GRA_2, SBG_2] {
            send_report(&mut cluster, node);
        }
    }
    cluster.elect();
    cluster
}

fn send_report(cluster: &mut Cluster, node: NodeId) {
    let report = cluster.report(node);
    cluster.send(Input::Report(Box::new(report)));
}

#[test]
fn a_new_leader_completes_a_switch_without_loss_in_any_order_of_reports() {
    for first in [SBG_1, GRA_1] {
        let mut cluster = elected_during_a_switch();
        send_report(&mut cluster, first);
        cluster.send(Input::Tick);
        let took = cluster.run_until("the end of it", |cluster| primary(cluster).is_some());
        let change = cluster.core.state.redis.moves.back().unwrap();
        assert_eq!(
            (change.to, change.loss),
            (SBG_1, None),
            "{first} reported first"
        );
        assert!(took < permit(&cluster) / 2, "{took:?}");
    }
}

#[test]
fn a_new_leader_ends_a_switch_within_a_lease_if_one_node_is_lost() {
    for (lost, left) in [(GRA_1, SBG_1), (SBG_1, GRA_1)] {
        let mut cluster = elected_during_a_switch();
        cluster.silent.insert(lost);
        let took = cluster.run_until("the end of it", |cluster| primary(cluster).is_some());
        assert_eq!(primary(&cluster).unwrap().0, left);
        assert!(
            took < cluster.core.state.spec.as_ref().unwrap().timing().lease,
            "{took:?}"
        );
    }
}

#[test]
fn a_healthy_primary_is_switched_only_to_a_linked_replica() {
    let mut cluster = managed();
    let switch_to = |to| OperatorAction::SwitchRedis {
        to,
        why: "asked by anna".to_owned(),
    };
    let before = primary(&cluster);
    assert!(matches!(
        cluster.request(switch_to(GRA_1)),
        Ok(OperatorAnswer::Unchanged { .. })
    ));
    cluster.redis.dead.insert(SBG_1);
    cluster.run(Duration::from_secs(1));
    let refusal = cluster.request(switch_to(SBG_1)).unwrap_err();
    assert!(
        refusal
            .to_string()
            .contains("sbg-1 cannot become primary now: it does not respond"),
        "{refusal}"
    );
    assert_eq!(primary(&cluster), before, "commands did not have to wait");

    // Automatic changes wait for the end of a pause, but an operator's request does not.
    cluster.redis.dead.remove(&SBG_1);
    cluster.run(Duration::from_secs(1));
    let reason = "kernel update".to_owned();
    cluster
        .request(OperatorAction::Pause {
            duration: Some(Duration::from_secs(60)),
            reason,
        })
        .unwrap();
    cluster.redis.dead.insert(GRA_1);
    cluster.run(Duration::from_secs(1));
    cluster.request(switch_to(SBG_1)).unwrap();
    cluster.run_until("the other one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
}

#[test]
fn a_pause_blocks_redis_failovers() {
    let mut cluster = managed();
    let reason = "kernel update".to_owned();
    cluster
        .request(OperatorAction::Pause {
            duration: Some(Duration::from_secs(60)),
            reason,
        })
        .unwrap();
    cluster.redis.dead.insert(GRA_1);
    cluster.run(Duration::from_secs(10));
    assert_eq!(primary(&cluster).unwrap().0, GRA_1);

    cluster
        .request(OperatorAction::Propose(Command::Resume { expired: false }))
        .unwrap();
    cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
}

#[test]
fn a_lone_primary_and_none_at_all_are_alarms() {
    let mut cluster = managed();
    let alone = Alarm::RedisAlone { node: GRA_1 };
    let missing = Alarm::RedisMissing;
    let has_notice = |cluster: &Cluster, notice: Notice| cluster.notices.contains(&notice);
    cluster.redis.dead.insert(SBG_1);
    cluster.run_until("an alarm", |cluster| {
        has_notice(cluster, Notice::AlarmRaised(alone.clone()))
    });
    cluster.redis.dead.insert(GRA_1);

    cluster.run_until("another one", |cluster| {
        has_notice(cluster, Notice::AlarmRaised(missing.clone()))
    });
    cluster.redis.restart(GRA_1, 10);
    cluster.redis.dead.remove(&SBG_1);
    cluster.run_until("the end of both", |cluster| {
        has_notice(cluster, Notice::AlarmCleared(alone.clone()))
            && has_notice(cluster, Notice::AlarmCleared(missing.clone()))
    });
}

#[test]
#[ignore = "slow; `cargo xtask test` runs it"]
fn the_primary_follows_an_automatic_move_after_ten_minutes() {
    let mut cluster = managed();
    cluster.fail_upstreams("gra");
    cluster.run_until("the move", |cluster| cluster.owner_node() == Some(SBG_1));
    let took = cluster.run_until_within("the primary", Duration::from_mins(11), |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    assert!(took > Duration::from_secs(599), "{took:?}");
    assert_eq!(cluster.core.state.redis.moves.back().unwrap().loss, None);
}

#[test]
fn the_loss_covers_the_time_that_reports_waited_for_a_frozen_leader() {
    let frozen = Duration::from_secs(2);
    let mut cluster = managed();
    cluster.run(Duration::from_secs(5));
    let queued = [GRA_1, SBG_1].map(|node| cluster.report(node));
    cluster.silent.insert(GRA_1);
    cluster.redis.unlinked = true;
    cluster.now += frozen;
    for report in queued {
        cluster.send(Input::Report(Box::new(report)));
    }
    cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    let loss = cluster.core.state.redis.moves.back().unwrap().loss.unwrap();
    assert!(loss.last.unwrap() > frozen, "{loss:?}");
}

/// Found by seed 12001247 of the simulation.
#[test]
fn the_loss_covers_the_delay_of_a_slow_link() {
    let mut cluster = managed();
    cluster.run(Duration::from_secs(1));
    cluster.redis.dead.insert(GRA_1);
    cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    let loss = cluster.core.state.redis.moves.back().unwrap().loss.unwrap();
    assert!(
        loss.last.unwrap() > cluster.core.state.spec.as_ref().unwrap().timing().lease,
        "{loss:?}"
    );
}

#[test]
fn a_node_that_knows_of_no_endpoint_does_not_shorten_the_fence() {
    let mut cluster = managed();
    cluster.redis.without_endpoint.insert(SBG_1);
    cluster.redis.dead.insert(GRA_1);
    let took = cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    assert!(took > permit(&cluster), "{took:?}");
}

#[test]
fn a_redis_outage_moves_no_address_until_the_instances_had_time_to_recover() {
    let mut cluster = managed();
    cluster.site_reachable = true;
    cluster.redis.dead.extend([GRA_1, SBG_1]);
    cluster.fail_upstreams("gra");
    cluster.run(Duration::from_secs(30));
    assert_eq!(cluster.explain().quiet, [NoMoveReason::RedisOutage]);
    cluster.redis.restart(GRA_1, 10);
    cluster.run(Duration::from_secs(9));
    assert_eq!(cluster.owner_node(), Some(GRA_1));
    cluster.run(Duration::from_secs(15));
    assert_eq!(cluster.owner_node(), Some(SBG_1), "Redis was not the cause");
}

#[test]
fn open_tunnels_keep_the_address_until_their_upstreams_are_gone() {
    let mut cluster = Cluster::new(|_| ());
    cluster.site_reachable = true;
    cluster.tunnels = 12;
    cluster.fail_upstreams("gra");
    cluster.run(Duration::from_secs(30));
    assert_eq!(cluster.explain().quiet, [NoMoveReason::OpenTunnels]);
    cluster.site_reachable = false;
    cluster.run_until("a move", |cluster| cluster.owner_node() == Some(SBG_1));
}

#[test]
fn the_permit_of_a_removed_node_is_waited_out() {
    let mut cluster = managed();
    cluster.silent.insert(SBG_2);
    cluster.commit(Command::RetireNode { node: SBG_2 });
    cluster.redis.dead.insert(GRA_1);
    let took = cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    assert!(took > permit(&cluster), "{took:?}");
}

#[test]
fn a_stopping_node_hands_its_primary_over_without_loss() {
    let mut cluster = managed();
    cluster.emptied.insert(GRA_1);
    cluster.run_until("another one", |cluster| {
        primary(cluster).is_some_and(|(node, _)| node == SBG_1)
    });
    cluster.run(Duration::from_secs(5));
    assert_eq!(
        cluster
            .core
            .state
            .redis
            .moves
            .iter()
            .map(|change| change.loss)
            .collect::<Vec<_>>(),
        [None]
    );
}
